//! The context of one request, which all handlers share: its user, resource, options and headers.

use super::confirmation::ViewConfirmation;
use crate::credentials::Credential;
use crate::filters::audit::ObjectIdentity;
use crate::filters::authentication::AuthenticationMethod;
use crate::filters::bodies::{MemoryShare, PieceReceiver, RequestMemory, ResponseSender};
use crate::filters::flow_control::InitialSeats;
use crate::filters::parties::party;
use crate::filters::revocation::ConnectionCredentials;
use crate::filters::scans::{ScanBudget, ScanRequester};
use crate::filters::traces::{RequestTrace, TraceSpan};
use crate::resources::catalog::{Catalog, ConversionCache, ServedKind};
use crate::resources::clock;
use crate::resources::encoding::negotiate::{self, AcceptedMedia, MediaFormat, OfferedMedia};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::info::RequestInfo;
use crate::resources::request::query::QueryParams;
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::empties::SentEmpty;
use crate::resources::storage::objects::StoredObjectView;
use crate::resources::storage::staging::TransactionStaging;
use crate::state::ApiServerState;
use access::UserInfo;
use access::rbac::RequestAttributes;
use access::tokens::TokenSigningKey;
use bytes::Bytes;
use flate2::Compression;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue};
use hyper::upgrade::OnUpgrade;
use jiff::Timestamp;
use mvcc::View;
use raft_store::{RewindEpoch, Term};
use schema::Tree;
use std::borrow::Cow;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};

/// The term in which an in-process writer leads. In the extensions of a request
/// it makes the store refuse the write in any other term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence(pub u64);

/// The sender of a request, as its connection and its credential identify it.
#[derive(Clone, Default)]
pub(crate) struct Requester {
    /// The user before impersonation; `None` if there is no request.
    pub(crate) user: Option<Arc<UserInfo>>,
    /// Address of the client; `None` for requests of this process.
    pub(crate) peer: Option<IpAddr>,
    /// When its client certificate expires.
    pub(crate) expiry: Option<Timestamp>,
    pub(crate) proof: AuthenticationMethod,
    /// Its session, or else its client certificate.
    pub(crate) credential: Option<Arc<Credential>>,
    /// `None` for requests of this process.
    pub(crate) connection: Option<Arc<ConnectionCredentials>>,
}

/// The warnings for a response.
#[derive(Clone, Default)]
pub(crate) struct ResponseWarnings(Arc<Mutex<Vec<String>>>);

/// Characters of all warnings above which each is cut short, because clients limit the size of headers. Once the short ones
/// reach it as well, further ones are dropped, as in upstream.
const WARNING_CHARS_MAX: usize = 4096;
/// Characters of the name of a user or a client that the log keeps with each write.
const ORIGIN_CHARS_MAX: usize = 256;
/// Characters of a field manager, as in upstream.
const MANAGER_CHARS_MAX: usize = 128;
/// Characters of a warning that is cut short.
const WARNING_SHORT: usize = 256;

impl ResponseWarnings {
    /// Adds a warning, unless the same text was added before or there are too many.
    pub(crate) fn add(&self, text: impl Into<String>) {
        let text: String = text.into().chars().take(WARNING_CHARS_MAX + 1).collect();
        let mut list = self.0.lock().expect("no panic while the lock is held");

        let short = || {
            list.iter()
                .map(|text| text.chars().take(WARNING_SHORT).count())
                .sum::<usize>()
        };

        if !text.is_empty() && !list.contains(&text) && short() < WARNING_CHARS_MAX {
            list.push(text);
        }
    }

    /// Removes all warnings and returns them as header values.
    pub(crate) fn headers(&self) -> Vec<String> {
        let list = std::mem::take(&mut *self.0.lock().expect("no panic while the lock is held"));

        if list.is_empty() {
            return list;
        }

        let long = list.iter().map(|text| text.chars().count()).sum::<usize>() > WARNING_CHARS_MAX;

        list.iter()
            .map(|text| {
                if long {
                    text.chars().take(WARNING_SHORT).collect()
                } else {
                    text.clone()
                }
            })
            .map(|text| format!("299 - \"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")))
            .collect()
    }
}

/// The annotations of admission for the audit log.
#[derive(Clone, Default)]
pub(crate) struct AuditAnnotations(Arc<Mutex<Vec<(String, String)>>>);

impl AuditAnnotations {
    /// Adds annotations. As in upstream, the first value of a key stays.
    pub(crate) fn add(&self, more: Vec<(String, String)>) {
        if more.is_empty() {
            return;
        }

        let mut list = self.0.lock().expect("no panic while the lock is held");

        if list.is_empty() && more.len() == 1 {
            *list = more;
            return;
        }

        let mut keys: HashSet<String> = list.iter().map(|(key, _)| key.clone()).collect();
        list.extend(more.into_iter().filter(|(key, _)| keys.insert(key.clone())));
    }

    /// Removes all annotations and returns them.
    pub(crate) fn take(&self) -> Vec<(String, String)> {
        std::mem::take(&mut *self.0.lock().expect("no panic while the lock is held"))
    }
}

/// The state of a request.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) server: Arc<ApiServerState>,
    /// What is served, as it was when the request came.
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) method: http::Method,
    /// The target of the request.
    pub(crate) info: Arc<RequestInfo>,
    pub(crate) query: QueryParams,
    pub(crate) headers: HeaderMap,
    /// The values of all `Accept` headers.
    pub(crate) accept: Arc<str>,
    /// The media type of the body.
    pub(crate) content_type: Box<str>,
    /// The sender, or the user that it impersonates.
    pub(crate) user: Arc<UserInfo>,
    pub(crate) sender: Requester,
    /// The term of a component in this process that is the leader.
    pub(crate) fence: Option<Term>,
    pub(crate) confirmation: ViewConfirmation,
    /// The time between two resets in which the request began, on a server that saves states.
    pub(crate) epoch: Option<RewindEpoch>,
    /// The connection of the request, if it asks for a WebSocket.
    pub(crate) upgrade: Option<OnUpgrade>,
    /// The seats of a watch, released when its first state is sent.
    pub(crate) initial_seats: Option<InitialSeats>,
    /// `None` for a request of this process and for an item of a transaction.
    pub(crate) memory: Option<Arc<RequestMemory>>,
    /// Set in the context that [`RequestContext::scan`] passes to its work.
    pub(crate) scan_budget: Option<Arc<ScanBudget>>,
    pub(crate) warnings: ResponseWarnings,
    pub(crate) annotations: AuditAnnotations,
    /// What a conversion webhook has answered.
    pub(crate) translated: ConversionCache,
    /// Empty lists and maps of the body.
    pub(crate) empties: SentEmpty,
    /// Identity of the object in the body, once the body is read.
    pub(crate) sent: OnceLock<ObjectIdentity>,
    /// The name of the object that the request has created, which its path does not contain.
    pub(crate) created: OnceLock<Arc<str>>,
    pub(crate) audit_id: HeaderValue,
    /// The session of the web page that has sent the request.
    pub(crate) visit: Option<Arc<crate::filters::sessions::WebSession>>,
    /// The transaction that collects the writes of this request.
    pub(crate) staging: Option<Arc<TransactionStaging>>,
    /// The trace that the client has asked for.
    pub(crate) trace: Option<Arc<RequestTrace>>,
    /// When the request came.
    pub(crate) now: Timestamp,
}

/// The error of a request whose handler has panicked.
pub(crate) fn panicked() -> ApiError {
    ApiError::Internal("the request handler panicked; see the log of the API server".into())
}

/// Joins the values of all `Accept` headers.
pub(crate) fn accept(headers: &HeaderMap) -> Arc<str> {
    let mut values = headers
        .get_all(ACCEPT)
        .into_iter()
        .filter_map(|value| value.to_str().ok());

    match (values.next(), values.next()) {
        (None, _) => Arc::default(),
        (Some(only), None) => only.into(),
        (Some(first), Some(second)) => [first, second]
            .into_iter()
            .chain(values)
            .collect::<Vec<_>>()
            .join(",")
            .into(),
    }
}

pub(crate) fn content_type(headers: &HeaderMap) -> Box<str> {
    headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .into()
}

/// The name of the program in a user agent, without control characters.
fn manager(agent: &[u8]) -> Cow<'_, str> {
    let name = &agent[..memchr::memchr(b'/', agent).unwrap_or(agent.len())];

    let is_plain =
        |name: &&str| name.len() <= MANAGER_CHARS_MAX && name.bytes().all(|byte| matches!(byte, b' '..=b'~'));

    let name: Cow<'_, str> = match str::from_utf8(name).ok().filter(is_plain) {
        Some(name) => name.into(),
        None => String::from_utf8_lossy(name)
            .chars()
            .filter(|c| !c.is_control())
            .take(MANAGER_CHARS_MAX)
            .collect(),
    };

    if name.is_empty() { "unknown".into() } else { name }
}

impl RequestContext {
    /// The context of a create request of the API server itself.
    pub(crate) fn of_server(server: &Arc<ApiServerState>, info: RequestInfo) -> Self {
        let headers = HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static("kube-apiserver"))]);

        Self {
            server: server.clone(),
            catalog: server.catalog(),
            method: http::Method::POST,
            info: Arc::new(info),
            query: QueryParams::default(),
            accept: Arc::default(),
            content_type: Box::default(),
            headers,
            user: Arc::new(UserInfo::authenticated(
                access::users::APISERVER,
                &[access::groups::MASTERS],
            )),
            sender: Requester::default(),
            fence: None,
            confirmation: ViewConfirmation::default(),
            epoch: None,
            upgrade: None,
            initial_seats: None,
            memory: None,
            scan_budget: None,
            warnings: ResponseWarnings::default(),
            annotations: AuditAnnotations::default(),
            translated: ConversionCache::default(),
            empties: SentEmpty::default(),
            sent: OnceLock::new(),
            created: OnceLock::new(),
            audit_id: HeaderValue::from_static(""),
            visit: None,
            staging: None,
            trace: None,
            now: clock::now(&server.env),
        }
    }

    /// Whether the response goes to another process.
    pub(crate) fn has_connection(&self) -> bool {
        self.memory.is_some()
    }

    pub(crate) fn header(&self, name: http::HeaderName) -> &str {
        self.headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    }

    /// The values of all `Accept` headers.
    pub(crate) fn accept(&self) -> &str {
        &self.accept
    }

    /// The signing key of service account tokens. It is generated while the server starts; a request waits for it.
    pub(crate) async fn signing_key(&self) -> ApiResult<Arc<TokenSigningKey>> {
        self.server
            .config
            .signer
            .wait()
            .await
            .map_err(|error| ApiError::Unavailable(error.to_string()))
    }

    /// Notes the identity of the object in the body for the audit log.
    pub(crate) fn was_sent(&self, object: &Tree) {
        if self.server.config.audit.is_some() {
            self.sent.get_or_init(|| ObjectIdentity::read(object));
        }
    }

    /// An empty share of the memory for bodies.
    pub(crate) fn share(&self) -> MemoryShare {
        MemoryShare::of(self.sender.peer.map(|_| self.user.clone()))
    }

    /// Sets the size of what only this request keeps in memory. Fails if its party has no room.
    pub(crate) fn keep(&self, bytes: usize) -> ApiResult<()> {
        self.memory.as_ref().map_or(Ok(()), |memory| memory.keep(bytes))
    }

    /// The two ends of a response that is encoded while it is sent.
    pub(crate) fn outlet(&self) -> (ResponseSender, PieceReceiver) {
        self.server.bodies.outlet(self.memory.clone())
    }

    /// Runs a step of such a response. A costly one for a client waits for a processor, and does not delay other requests.
    pub(crate) async fn step<T>(&self, is_costly: bool, step: impl FnOnce() -> T + Send) -> T {
        match self.memory.as_ref().filter(|_| is_costly) {
            Some(memory) => Box::pin(self.server.bodies.processors.compute(Some(&memory.party), step)).await,
            None => step(),
        }
    }

    /// Runs the validation of an object, which stored schemas and rules can make long, without delaying other requests.
    pub(crate) fn validating<T>(&self, kind: &ServedKind, validate: impl Fn() -> T) -> ApiResult<T> {
        self.server
            .bodies
            .processors
            .repeatable(party(&self.user), kind.id, validate)
    }

    /// Adds a step to the trace, which lasts until the result is dropped.
    pub(crate) fn span(&self, name: &'static str) -> Option<TraceSpan> {
        self.trace.as_ref().map(|trace| trace.span(name))
    }

    /// Fails unless the user has a permission.
    pub(crate) fn check(&self, attributes: &RequestAttributes) -> ApiResult<()> {
        if !self.user.is_privileged() {
            self.server
                .permissions()
                .authorizer()
                .check(&self.user, attributes)?;
        }

        Ok(())
    }

    /// Fails unless the user has every permission for every resource.
    pub(crate) fn check_administrator(&self) -> ApiResult<()> {
        self.check(&RequestAttributes::resource("*", "*", "*"))
    }

    /// The origin of a write of this request, for the history.
    pub(crate) fn origin(&self) -> mvcc::WriteOrigin {
        let info = &self.info;
        let manager = self.query.text("fieldManager");
        let is_apply = info.verb == "patch" && self.content_type().starts_with("application/apply-patch");

        let verb = match info.is_resource {
            true if is_apply => "apply",
            true => &info.verb,
            false => info.path.rsplit('/').next().unwrap_or_default(),
        };

        let clipped = |text: &str| {
            let beyond = (text.len() > ORIGIN_CHARS_MAX).then(|| text.char_indices().nth(ORIGIN_CHARS_MAX));
            let end = beyond.flatten().map_or(text.len(), |(end, _)| end);
            Arc::from(&text[..end])
        };

        mvcc::WriteOrigin {
            time_us: clock::now(&self.server.env).as_microsecond(),
            user: clipped(&self.user.name),
            client: if manager.is_empty() {
                self.user_agent_manager().into()
            } else {
                clipped(manager)
            },
            request: if info.subresource.is_empty() {
                verb.into()
            } else {
                [verb, " ", &info.subresource].concat().into()
            },
        }
    }

    /// Runs work that reads the disk or many objects on a thread of its own. The work calls [`RequestContext::spend`] as it goes.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce(&RequestContext) -> ApiResult<T> + Send + 'static,
    ) -> ApiResult<T> {
        let is_administrator = self.check_administrator().is_ok();

        let scanner = ScanRequester {
            party: party(&self.user),
            is_administrator,
            memory: self.memory.clone(),
        };

        let context = self.clone();

        let scanning = self.server.scans.run(scanner, move |budget| {
            work(&Self {
                scan_budget: Some(budget),
                ..context
            })
        });

        scanning.await.unwrap_or_else(|| Err(panicked()))
    }

    /// Fails if the scan has to stop. `kept_bytes` is the memory that it adds to its result.
    pub(crate) fn spend(&self, kept_bytes: usize) -> ApiResult<()> {
        self.scan_budget
            .as_ref()
            .map_or(Ok(()), |budget| budget.spend(kept_bytes))
    }

    /// Objects of a view.
    pub(crate) fn objects<'a>(&'a self, view: &'a View) -> StoredObjectView<'a> {
        StoredObjectView {
            codec: &self.server.codec,
            catalog: &self.catalog,
            view,
        }
    }

    /// The media type of the request body.
    pub(crate) fn content_type(&self) -> &str {
        &self.content_type
    }

    /// The manager that is recorded in managedFields if the client names none.
    pub(crate) fn user_agent_manager(&self) -> Cow<'_, str> {
        manager(
            self.headers
                .get(USER_AGENT)
                .map(HeaderValue::as_bytes)
                .unwrap_or_default(),
        )
    }

    /// Whether the client accepts gzip.
    pub(crate) fn accepts_gzip(&self) -> bool {
        self.header(ACCEPT_ENCODING)
            .split(',')
            .any(|coding| coding.split(';').next().unwrap_or_default().trim() == "gzip")
    }

    /// Creates a response in an accepted format. Large bodies are compressed if the client accepts that.
    pub(crate) fn reply(&self, code: u16, accepted: AcceptedMedia, body: Bytes) -> ApiResponse {
        if body.len() < reply::GZIP_FROM || !self.accepts_gzip() {
            return reply::bytes(code, accepted.format.media_type(), body);
        }

        let packed = reply::packed(&body, Compression::new(1));
        reply::bytes_packed(code, accepted.format.media_type(), packed)
    }

    /// Negotiates the format of the response.
    pub(crate) fn negotiate(&self, offer: OfferedMedia) -> ApiResult<AcceptedMedia> {
        let mut accepted = negotiate::negotiate(self.accept(), offer)?;

        if accepted.format == MediaFormat::Protobuf
            && self.is_about_custom()
            && self.accept().contains("protobuf")
        {
            accepted = negotiate::negotiate_custom(self.accept(), offer)?;
        }

        accepted.pretty |= self.wants_pretty();
        Ok(accepted)
    }

    /// Whether the target is a custom resource.
    fn is_about_custom(&self) -> bool {
        let found = self
            .catalog
            .find(&self.info.group, &self.info.version, &self.info.resource);

        found.is_some_and(|kind| kind.custom.is_some()) && self.info.subresource != "scale"
    }

    /// Whether the JSON is indented: on request, or for user agents of people.
    pub(crate) fn wants_pretty(&self) -> bool {
        if self.query.first("pretty").is_some() {
            return self.query.flag("pretty");
        }

        let Some(agent) = self.headers.get(USER_AGENT) else {
            return false;
        };

        let name = agent.as_bytes();

        (name.starts_with(b"curl") || name.starts_with(b"Wget") || name.starts_with(b"Mozilla/5.0"))
            && agent.to_str().is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manager_is_the_printable_start_of_the_user_agent() {
        assert_eq!(manager(b"kubectl/v1.36 (linux/amd64)"), "kubectl");
        assert_eq!(manager(b"a\tb \xc3\xa4\xc3/c"), "ab \u{e4}\u{fffd}");
        assert_eq!([manager(b""), manager(b"\t/a")], ["unknown"; 2]);

        assert_eq!(
            [manager(&[b'a'; 128]).len(), manager(&[b'a'; 129]).len()],
            [128; 2]
        );
    }

    #[test]
    fn many_warnings_are_cut_short_and_then_dropped() {
        let warnings = ResponseWarnings::default();
        (0..1000).for_each(|number| warnings.add(format!("{number} {}", "x".repeat(1000))));
        let lengths: Vec<usize> = warnings.headers().iter().map(String::len).collect();
        assert_eq!(lengths, [WARNING_SHORT + "299 - \"\"".len(); 16]);
    }
}
