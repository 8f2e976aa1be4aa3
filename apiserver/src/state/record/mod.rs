//! Collects the facts about a request for the audit log and the metrics. Every response passes through
//! [`RequestRecord::finish`] last, and the record has no influence on its content. With a blocking audit webhook, it delays the request.

mod response;
pub(crate) mod token_use;

use self::response::AuditedBody;
use crate::filters::audit::{
    self, AuditEventDraft, AuditLevel, AuditStage, AuditedRequest, AuditedResponse, DeliveryReceipt,
    SourceAddresses, redact,
};
use crate::filters::bodies::{MemoryShare, RequestMemory, StreamedResponse};
use crate::filters::flow_control::{ActiveFlowSchema, SeatGuard, WatchGuard};
use crate::filters::metrics::activity::ClientActivity;
use crate::filters::metrics::{RequestLabels, RequestLatency};
use crate::filters::parties::ShareGuard;
use crate::filters::traces::RequestTrace;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::encoding::negotiate;
use crate::resources::encoding::negotiate::MediaFormat;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::request::info::RequestInfo;
use crate::resources::request::query::QueryParams;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use access::{UserInfo, rbac};
use axum::body::Body;
use bytes::Bytes;
use http::header::{HeaderValue, USER_AGENT};
use http::{HeaderMap, Uri};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt as _;
use schema::Tree;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_util::task::AbortOnDropHandle;

/// Longest time that a response keeps its seats while it is sent, so that clients that do not read cannot hold all of them.
const SENDING_SEATS_MAX: Duration = Duration::from_secs(10);

/// Keeps a request recorded as running while its upgraded connection is open. The task that serves the
/// connection holds one clone, another is in the extensions of the response.
#[derive(Clone, Default)]
pub(crate) struct ConnectionRecord(Arc<Mutex<Option<StreamRecord>>>);

/// A request body, for the audit log.
struct RequestBody {
    bytes: Bytes,
    format: Option<MediaFormat>,
    kind: Arc<ServedKind>,
}

/// The facts about one request that the audit log and the metrics report.
pub(crate) struct RequestRecord {
    server: Arc<ApiServerState>,
    audit_id: HeaderValue,
    began: Duration,
    labels: Option<RequestLabels>,
    /// `Some(mutating)` while the request counts as in flight.
    in_flight: Option<bool>,
    is_stream: bool,
    /// How long the request waited for its seats.
    waited: Duration,
    is_answered: bool,
    draft: Option<AuditEventDraft>,
    /// That of the last event, if the audit webhook is blocking.
    receipt: Option<DeliveryReceipt>,
    /// An event was not delivered, so the request does not wait for the later ones.
    has_missed_webhook: bool,
    sent: Option<RequestBody>,
    /// The kind of the response, if the audit log may record it. Other pages have sign-in codes, tokens and keys.
    shown: Option<Arc<ServedKind>>,
    granted: Option<SeatGuard>,
    /// The memory for the body, which the audit log parses again.
    pub(crate) share: MemoryShare,
    /// `None` for a request of this process and for an item of a transaction.
    pub(crate) connection: Option<listener::TrackedConnection>,
    /// Count the request as open, and as a stream to its node, until its response has ended.
    pub(crate) memory: Option<Arc<RequestMemory>>,
    pub(crate) node_stream: Option<ShareGuard>,
    /// The flow schema and priority level that admitted or rejected the request.
    flows: Option<Arc<ActiveFlowSchema>>,
    /// Counts the request as a watch until it ends.
    watched: Option<WatchGuard>,
    /// The sender, and whether it asks for a list.
    client: Option<(Arc<ClientActivity>, bool)>,
    traced: Option<(Arc<RequestTrace>, Arc<RequestInfo>, Arc<UserInfo>)>,
}

impl RequestRecord {
    /// The record is boxed, because it is large and passes through several futures.
    pub(crate) fn new(server: Arc<ApiServerState>, audit_id: HeaderValue) -> Box<Self> {
        let began = server.env.clock.now();

        Box::new(Self {
            server,
            audit_id,
            began,
            labels: None,
            in_flight: None,
            is_stream: false,
            waited: Duration::ZERO,
            is_answered: false,
            draft: None,
            receipt: None,
            has_missed_webhook: false,
            sent: None,
            shown: None,
            granted: None,
            share: MemoryShare::default(),
            connection: None,
            memory: None,
            node_stream: None,
            flows: None,
            watched: None,
            client: None,
            traced: None,
        })
    }

    /// Records what the request asks for, and counts it as in flight.
    pub(crate) fn is_about(
        &mut self,
        info: &RequestInfo,
        kind: Option<&Arc<ServedKind>>,
        query: &QueryParams,
    ) {
        self.is_stream = info.is_long_running();

        // A report about the history is no object, and shows values in other places.
        self.shown = kind
            .filter(|_| self.server.config.audit.is_some() && query.first("history").is_none())
            .cloned();

        self.labels = Some(RequestLabels::of(info, kind, query.first("dryRun").is_some()));

        if !self.is_stream {
            let mutating = matches!(
                &*info.verb,
                "create" | "update" | "patch" | "delete" | "deletecollection" | "post" | "put"
            );

            self.server.metrics.in_flight(mutating, 1);
            self.in_flight = Some(mutating);
        }
    }

    /// Records the user, or an anonymous one if authentication failed, and starts the audit record.
    pub(crate) fn set_user(
        &mut self,
        user: &Arc<UserInfo>,
        info: &Arc<RequestInfo>,
        uri: &Uri,
        headers: &HeaderMap,
        peer: Option<IpAddr>,
    ) {
        let agent = headers
            .get(USER_AGENT)
            .and_then(|agent| agent.to_str().ok())
            .unwrap_or_default();

        self.client = Some((
            self.server.metrics.activity.client(&user.name, agent),
            info.verb == "list",
        ));

        let program = agent.split(['/', ' ']).next().unwrap_or_default();

        if peer.is_some() && may_be_polling(info, uri, program) {
            self.server
                .metrics
                .activity
                .lists
                .count(&[&user.name, program, &info.resource, &info.namespace]);
        }

        let Some(audit) = &self.server.config.audit else {
            return;
        };

        let arrival = AuditedRequest {
            audit_id: self.audit_id.clone(),
            uri: uri.clone(),
            info: info.clone(),
            user: user.clone(),
            sources: sources(headers, peer),
            user_agent: headers.get(USER_AGENT).cloned(),
            at: clock::timestamp(self.began),
        };

        self.draft = audit.begin(arrival, peer.is_none());

        if let Some(draft) = &self.draft {
            self.receipt = audit.record(draft, AuditStage::RequestReceived, None, draft.received());
        }
    }

    /// Waits until a blocking audit webhook has the event of the request's arrival.
    ///
    /// # Errors
    /// It has not got the event, and its mode is strict.
    pub(crate) async fn confirm_arrival(&mut self) -> ApiResult<()> {
        self.await_webhook().await;
        let audit = self.server.config.audit.as_ref();

        if self.has_missed_webhook
            && let Some(webhook) = audit.and_then(|audit| audit.webhook.as_ref())
            && webhook.refuse_unaudited()
        {
            return Err(ApiError::Internal("failed to store audit event".to_owned()));
        }

        Ok(())
    }

    /// Waits until a blocking audit webhook has the last event.
    async fn await_webhook(&mut self) {
        let server = &self.server;

        if let Some(receipt) = self.receipt.take()
            && !self.has_missed_webhook
            && let Some(audit) = &server.config.audit
            && let Some(webhook) = &audit.webhook
        {
            let stopping = server
                .has_tasks
                .load(Ordering::Acquire)
                .then_some(&server.stopping);
            self.has_missed_webhook = !Box::pin(webhook.confirm(receipt, stopping)).await;
        }
    }

    pub(crate) fn audit_id(&self) -> &HeaderValue {
        &self.audit_id
    }

    /// Sends a trace with the response.
    pub(crate) fn set_trace(
        &mut self,
        trace: &Arc<RequestTrace>,
        info: &Arc<RequestInfo>,
        user: &Arc<UserInfo>,
    ) {
        self.traced = Some((trace.clone(), info.clone(), user.clone()));
    }

    /// Records that the request is made in the name of `user`.
    pub(crate) fn set_impersonated(&mut self, user: &Arc<UserInfo>) {
        if let Some(draft) = &mut self.draft {
            draft.set_impersonated(user.clone());
        }
    }

    /// Records the result of authorization.
    pub(crate) fn set_authorization(&mut self, decision: rbac::AuthorizationDecision) {
        if let Some(draft) = &mut self.draft {
            draft.set_authorization(decision);
        }
    }

    /// Records the flow schema and priority level, if the request has them.
    pub(crate) fn set_flows(&mut self, flows: Option<Arc<ActiveFlowSchema>>) {
        self.flows = flows;
    }

    /// Counts the request as a watch: each write costs time for the watches that it is sent to.
    pub(crate) fn set_watched(&mut self, watched: Option<WatchGuard>) {
        self.watched = watched;
    }

    /// Keeps the seats until the response is sent.
    pub(crate) fn hold_seats(&mut self, granted: SeatGuard) {
        self.waited = granted.waited();
        self.granted = Some(granted);
    }

    /// Keeps the request body if the audit policy records it.
    pub(crate) fn sends(&mut self, kind: &Arc<ServedKind>, content_type: &str, bytes: &Bytes) {
        let wanted = self
            .draft
            .as_ref()
            .is_some_and(|draft| draft.decision.level >= AuditLevel::Request);

        if wanted && !self.is_stream && !bytes.is_empty() {
            let is_apply = content_type.starts_with("application/apply-patch+yaml");

            let format = if is_apply {
                Some(MediaFormat::Yaml)
            } else {
                negotiate::body_format(content_type).ok()
            };

            self.sent = Some(RequestBody {
                bytes: bytes.clone(),
                format,
                kind: kind.clone(),
            });
        }
    }

    /// Records the annotations that admission has added.
    pub(crate) fn set_annotations(&mut self, mut annotations: Vec<(String, String)>) {
        if let Some(draft) = &mut self.draft {
            if draft.decision.level < AuditLevel::Request {
                annotations.retain(|(key, _)| !key.starts_with(redact::PATCH_PREFIX));
            }

            draft.set_annotations(annotations);
        }
    }

    /// Records which object the request body has, and the name of a created object.
    pub(crate) fn set_object(&mut self, sent: Option<audit::ObjectIdentity>, created: Option<Arc<str>>) {
        if let Some(draft) = &mut self.draft {
            draft.set_object(sent.unwrap_or_default(), created);
        }
    }

    /// Records that the request got no seats.
    pub(crate) fn set_refused(&self) {
        if let Some(labels) = &self.labels {
            self.server.metrics.refused(labels);
        }
    }

    /// Records the response in metrics and audit log, and returns it.
    pub(crate) async fn finish(
        mut self: Box<Self>,
        mut reply: ApiResponse,
        failure: Option<Tree>,
        panicked: bool,
    ) -> ApiResponse {
        let code = reply.status().as_u16();
        let ended = self.server.env.clock.now();
        let granted = self.granted.take();
        let share = std::mem::take(&mut self.share);
        self.is_answered = true;

        if let Some(flows) = &self.flows {
            flows.add_headers(reply.headers_mut());
        }

        if let Some(labels) = &self.labels {
            let whole = ended.saturating_sub(self.began);

            let took = RequestLatency {
                whole,
                waited: self.waited,
            };

            self.server
                .metrics
                .answered(labels, code, (!self.is_stream).then_some(took));

            reply = self.charge(reply, whole);
        }

        self.send_trace(code);
        let streams = self.is_stream && failure.is_none();

        if streams {
            self.write_event(AuditStage::ResponseStarted, code, None, None, ended);

            if let Some(labels) = &self.labels {
                self.server.metrics.streams(labels, 1);
            }

            let mut streaming = StreamRecord { record: self, code };
            streaming.record.await_webhook().await;

            if let Some(ConnectionRecord(kept)) = reply.extensions_mut().remove() {
                *kept.lock().expect("no panic while the lock is held") = Some(streaming);
                return reply;
            }

            return reply.map(|body| {
                Body::new(GuardedBody {
                    body,
                    _kept: streaming,
                })
            });
        }

        let stage = if panicked {
            AuditStage::Panic
        } else {
            AuditStage::ResponseComplete
        };

        if self
            .draft
            .as_ref()
            .is_some_and(|draft| draft.decision.level >= AuditLevel::Request)
        {
            let server = self.server.clone();
            let writing = Box::pin(self.write_with_bodies(stage, &share, reply, failure.as_ref()));
            reply = server.bodies.run(&share, writing).await;
        } else {
            self.write_event(stage, code, failure.as_ref(), None, ended);
        }

        let is_streamed = reply.extensions().get::<StreamedResponse>().is_some()
            && reply.body().size_hint().exact().is_none();

        let connection = self.connection.take().filter(|_| !is_streamed);
        let reply = reply.map(|body| self.server.bodies.send(&share, connection, body));

        // A response of unknown length holds its seats while it is sent.
        let reply = match granted {
            Some(granted) if reply.body().size_hint().exact().is_none() => reply.map(|body| {
                Body::new(GuardedBody {
                    body,
                    _kept: for_a_time(granted),
                })
            }),
            seats => {
                drop(seats);
                reply
            }
        };

        self.await_webhook().await;
        reply
    }

    async fn write_with_bodies(
        &mut self,
        stage: AuditStage,
        share: &MemoryShare,
        reply: ApiResponse,
        failure: Option<&Tree>,
    ) -> ApiResponse {
        let (parts, mut body) = reply.into_parts();
        let mut tree = None;

        let draft = self
            .draft
            .as_mut()
            .filter(|draft| draft.decision.level == AuditLevel::RequestResponse);

        if let Some((draft, kind)) = draft.zip(self.shown.as_ref()) {
            let count = |read| self.server.bodies.send(share, self.connection.clone(), read);
            let content;
            (body, content) = response::read(&parts.headers, body, count).await;

            match content {
                AuditedBody::Whole(whole) => tree = Some(redact::body(&kind.resource.plural, whole)),
                AuditedBody::TooLarge => draft.mark_truncated(),
                AuditedBody::Unreadable => {}
            }
        }

        self.write_event(
            stage,
            parts.status.as_u16(),
            failure,
            tree.as_ref(),
            self.server.env.clock.now(),
        );

        ApiResponse::from_parts(parts, body)
    }

    /// Counts the request for its client. A list of unknown length is counted while it is sent.
    fn charge(&mut self, reply: ApiResponse, took: Duration) -> ApiResponse {
        let Some((client, is_list)) = self.client.take() else {
            return reply;
        };

        client.answered(reply.status().as_u16(), took, is_list);

        if !is_list {
            return reply;
        }

        let count = move |bytes| client.list_bytes.fetch_add(bytes, Ordering::Relaxed);

        if let Some(bytes) = reply.body().size_hint().exact() {
            count(bytes);
            return reply;
        }

        let counted = move |frame: Frame<Bytes>| {
            count(frame.data_ref().map_or(0, |data| data.len() as u64));
            frame
        };

        reply.map(|body| Body::new(body.map_frame(counted)))
    }

    fn send_trace(&self, code: u16) {
        let config = &self.server.config;

        if let (Some((trace, info, user)), Some(collector)) = (&self.traced, &config.collector) {
            let id = self.audit_id.to_str().unwrap_or_default();

            let attributes = [
                ("url.path", &*info.path),
                ("user.name", &user.name),
                ("audit-id", id),
            ];

            collector.send(
                trace,
                format!("{} {}", info.verb, info.resource).trim_end(),
                code,
                &attributes,
                &config.hostname,
            );
        }
    }

    fn write_event(
        &mut self,
        stage: AuditStage,
        code: u16,
        status: Option<&Tree>,
        response: Option<&Tree>,
        at: Duration,
    ) {
        let Some(audit) = &self.server.config.audit else {
            return;
        };

        let Some(draft) = &self.draft else {
            return;
        };

        let request = self.sent.as_ref().and_then(RequestBody::tree);

        let outcome = AuditedResponse {
            code,
            status,
            request: request.as_ref(),
            response,
        };

        self.receipt = audit.record(draft, stage, Some(&outcome), clock::timestamp(at));
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        if let Some(mutating) = self.in_flight {
            self.server.metrics.in_flight(mutating, -1);
        }

        if let Some(labels) = self.labels.as_ref().filter(|_| !self.is_answered) {
            self.server.metrics.aborted(labels);
        }
    }
}

impl RequestBody {
    fn tree(&self) -> Option<Tree> {
        let tree = match self.format {
            Some(MediaFormat::Protobuf) => {
                crate::resources::encoding::protobuf::decode(&self.kind.schema, &self.bytes).ok()
            }
            Some(MediaFormat::Yaml) => schema::decode::yaml(&self.bytes).ok().map(|(tree, _)| tree),
            // Only what was weighed as YAML is read as YAML.
            _ => schema::decode::json(&self.bytes).ok().map(|(tree, _)| tree),
        };

        tree.map(|tree| redact::body(&self.kind.resource.plural, tree))
    }
}

/// A long-running request whose response has started. When it is dropped, the request has ended.
struct StreamRecord {
    record: Box<RequestRecord>,
    code: u16,
}

impl Drop for StreamRecord {
    fn drop(&mut self) {
        let now = self.record.server.env.clock.now();

        self.record
            .write_event(AuditStage::ResponseComplete, self.code, None, None, now);

        if let Some(labels) = &self.record.labels {
            self.record.server.metrics.streams(labels, -1);
        }
    }
}

/// A body together with a value that is dropped with it.
struct GuardedBody<T> {
    body: Body,
    _kept: T,
}

impl<T: Unpin> http_body::Body for GuardedBody<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // A list is encoded while it is sent.
        let polled = panics::contain("request", "response", || {
            Pin::new(&mut self.body).poll_frame(context)
        });

        polled.unwrap_or_else(|| {
            Poll::Ready(Some(Err(axum::Error::new(
                crate::state::context::panicked().to_string(),
            ))))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Keeps seats until the result is dropped or [`SENDING_SEATS_MAX`] has passed.
fn for_a_time(granted: SeatGuard) -> impl Unpin + Send {
    let kept = Arc::new(Mutex::new(Some(granted)));
    let seats = Arc::downgrade(&kept);

    let releasing = tasks::spawn(async move {
        tokio::time::sleep(SENDING_SEATS_MAX).await;
        drop(seats.upgrade().and_then(|seats| seats.lock().ok()?.take()));
    });

    (kept, AbortOnDropHandle::new(releasing))
}

/// The client addresses from the proxy headers, and the peer of the connection.
fn sources(headers: &HeaderMap, peer: Option<IpAddr>) -> SourceAddresses {
    // Requests of components in this process have no connection; upstream's components use the loopback
    // address.
    let peer = peer.unwrap_or(IpAddr::V6(Ipv6Addr::LOCALHOST));

    if !headers.keys().any(|name| name.as_str().starts_with("x-")) {
        return SourceAddresses {
            forwarded: Vec::new(),
            peer,
        };
    }

    let header = |name: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
    };

    let forwarded = header("x-forwarded-for")
        .split(',')
        .filter_map(|part| part.trim().parse().ok());

    SourceAddresses {
        forwarded: forwarded.chain(header("x-real-ip").parse().ok()).collect(),
        peer,
    }
}

/// Whether a request is a list that its program should not repeat. A further page is no list of its own, and a list of one name
/// costs no more than a read. A user cannot change how Kontiki's commands wait.
fn may_be_polling(info: &RequestInfo, uri: &Uri, program: &str) -> bool {
    let is_further_page = uri.query().is_some_and(|query| query.contains("continue="));

    info.verb == "list" && info.name.is_empty() && !is_further_page && program != "kontiki"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::request::info;

    #[test]
    fn only_whole_lists_of_other_programs_count_as_polling() {
        for (query, program, expected) in [
            ("labelSelector=a", "kubectl", true),
            ("labelSelector=a", "kontiki", false),
            ("continue=x", "kubectl", false),
            ("fieldSelector=metadata.name%3Da", "kubelet", false),
            ("watch=true", "kubectl", false),
        ] {
            let path = "/api/v1/namespaces/kube-system/configmaps";
            let info = info::parse("GET", path, &QueryParams::parse(query));
            let uri = format!("{path}?{query}").parse().expect("a URI");
            assert_eq!(
                may_be_polling(&info, &uri, program),
                expected,
                "{query} {program}"
            );
        }
    }
}
