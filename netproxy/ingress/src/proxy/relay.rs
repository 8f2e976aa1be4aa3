//! Answers one request. This file orders the steps, `admit` applies the restrictions, `rewrite` builds URLs,
//! `forward` asks the backend, and `retry` asks it again.

mod admit;
mod forward;
mod retry;
mod rewrite;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use futures::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, SERVER};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use listener::{ConnectionTracker, share_of_files};
use netproxy::challenges::AcmeChallenges;
use netproxy::shares::{CapacityHold, CapacityPool, FairSemaphore, MemoryCharge, network};

use super::body::ProxyBody;
use super::client_tls::PresentedChain;
use super::counts::IngressMetrics;
use super::drain::ConnectionDrain;
use super::effort::{self, WorkBudget};
use super::endpoints::{BackendAddresses, EndpointTable};
use super::forwarded::ForwardedClient;
use super::memory::{self, HEAD_BYTES_MAX, REQUEST_BYTES};
use super::refusal::{self, BUSY, CLOSED, INVALID, ProxyRefusal, TOO_LARGE};
use super::resolver::{self, ExternalResolver};
use super::routing::{PathReadings, RequestPlace, SelectedRule};
use super::rule::{ActiveBackend, ActiveRule};
use super::stream::{ResponseGuard, StreamState};
use super::table::RoutingTable;
use super::workers::ProxyWorker;
use super::{cors, edit};
use crate::config::{ACME_PATH, INGRESS, ListenerAddress, ListenerSettings};

/// Highest number of connections of clients. It is also limited to a quarter of the open files, which the proxy shares with the
/// rest of the process. A sixteenth fewer requests run at a time, so that those of one namespace cannot occupy all connections.
const CLIENTS_MAX: usize = 17_500;
/// The memory and the number of mirrored requests at a time.
const MIRRORED_MAX: (usize, usize) = (32 << 20, 512);
/// The clients of UDP at a time. Each has a socket of its own.
const FLOWS_MAX: usize = 8192;
/// hyper's window for the uploads of a connection in HTTP/2.
const WINDOW_BYTES: usize = 1 << 20;
/// The longest name of DNS with a port. Each of its domains is looked up.
const HOST_BYTES_MAX: usize = 260;

/// What all connections share.
pub struct IngressProxy {
    pub table: Arc<RoutingTable>,
    pub endpoints: EndpointTable,
    pub resolver: ExternalResolver,
    pub challenges: AcmeChallenges,
    pub counts: IngressMetrics,
    pub connections: ConnectionTracker,
    pub drain: ConnectionDrain,
    /// The memory of connections and requests, and the slots of requests.
    pub capacity: CapacityPool,
    /// The threads for costly work.
    pub semaphore: FairSemaphore,
    mirrors: CapacityPool,
    /// The slots of the clients of UDP.
    pub flows: CapacityPool,
    logs_requests: bool,
}

/// The connection of a client.
pub struct ClientSession {
    pub proxy: Arc<IngressProxy>,
    pub worker: Arc<ProxyWorker>,
    pub address: ListenerAddress,
    pub settings: Arc<ListenerSettings>,
    pub peer: ForwardedClient,
    /// The name in the handshake; empty if there is none.
    pub server_name: String,
    /// `None` if the handshake has not asked for a certificate.
    pub chain: Option<PresentedChain>,
    pub state: Arc<StreamState>,
    pub hold: CapacityHold,
}

/// What a request holds from its arrival on.
struct RequestResources {
    client: ForwardedClient,
    hold: CapacityHold,
    /// The memory of its head.
    charge: MemoryCharge,
    answering: Option<ResponseGuard>,
}

/// A request that has a rule.
struct RoutedRequest<'a, 'h> {
    session: &'h ClientSession,
    client: &'h ForwardedClient,
    head: &'h mut Parts,
    /// In lower case, and without a port.
    host: &'h str,
    rule: &'a ActiveRule,
    routed: &'a SelectedRule,
    effort: &'h WorkBudget<'h>,
    hold: &'h CapacityHold,
    /// The Service that the request counts for.
    service: &'a str,
    /// Further headers of the response, whichever step makes it.
    added: HeaderMap,
    /// Whether it has been sent before, and therefore to the mirrors too.
    is_repeated: bool,
}

impl IngressProxy {
    pub fn new(table: Arc<RoutingTable>, logs_requests: bool) -> Self {
        let clients_max = share_of_files(CLIENTS_MAX, 4);

        Self {
            table,
            endpoints: EndpointTable::default(),
            resolver: ExternalResolver::new(resolver::is_remote),
            challenges: AcmeChallenges::default(),
            counts: IngressMetrics::default(),
            connections: ConnectionTracker::public("ingress", clients_max),
            drain: ConnectionDrain::default(),
            capacity: CapacityPool::new(memory::room_bytes(), clients_max - clients_max / 16),
            semaphore: effort::semaphore(),
            mirrors: CapacityPool::new(MIRRORED_MAX.0, share_of_files(MIRRORED_MAX.1, 16)),
            flows: CapacityPool::new(usize::MAX, share_of_files(FLOWS_MAX, 8)),
            logs_requests,
        }
    }

    pub async fn addresses(&self, namespace: &Arc<str>, backend: &ActiveBackend) -> Option<BackendAddresses> {
        match &backend.config.external {
            Some(host) => Box::pin(self.resolver.resolve(namespace, host)).await,
            None => self.endpoints.of(&backend.config),
        }
    }
}

impl ClientSession {
    fn place<'a>(&'a self, host: &'a str) -> RequestPlace<'a> {
        RequestPlace {
            address: &self.address,
            host,
            server_name: &self.server_name,
        }
    }

    /// hyper looks for the end of the connection before it polls the result, and moves the result several times.
    pub fn answer(self: &Arc<Self>, request: Request<Incoming>) -> BoxFuture<'static, Response<ProxyBody>> {
        let (mut head, body) = request.into_parts();
        let answering = (head.version < Version::HTTP_2).then(|| self.state.answering(!body.is_end_stream()));

        if answering.is_none() && !self.state.is_http2.swap(true, Relaxed) {
            self.state.meter.add_layer(HEAD_BYTES_MAX, WINDOW_BYTES);
        }

        let body = ProxyBody::arriving(body, &self.state);

        let client = self
            .peer
            .of_request(&head.headers, &self.settings.trusted_proxies)
            .into_owned();

        let hold = self
            .proxy
            .capacity
            .enter(network(client.address), Some(&self.hold));
        let charge = hold.charge(head_bytes(&head));

        // The requests of all connections can arrive before the first task runs, so an evicted one frees its head at once.
        if hold.eviction().is_cancelled() {
            let kind = head.headers.remove(CONTENT_TYPE).filter(|kind| kind.len() < 64);
            let kind = kind.and_then(|kind| HeaderValue::from_bytes(kind.as_bytes()).ok());
            head.uri = Default::default();
            head.headers = kind.map(|kind| (CONTENT_TYPE, kind)).into_iter().collect();
        }

        Box::pin(self.clone().respond(
            head,
            body,
            RequestResources {
                client,
                hold,
                charge,
                answering,
            },
        ))
    }

    async fn respond(
        self: Arc<Self>,
        mut head: Parts,
        body: ProxyBody,
        arrival: RequestResources,
    ) -> Response<ProxyBody> {
        let began = Instant::now();

        let RequestResources {
            client,
            hold,
            charge,
            answering,
        } = arrival;

        let host = normalize(&mut head);
        let mut routed = None;

        let logged = self
            .proxy
            .logs_requests
            .then(|| Box::new((head.headers.get(HOST).cloned(), head.uri.clone())));

        let answered = tokio::select! {
            biased;
            () = hold.eviction().cancelled() => Err(BUSY),
            answered = self.dispatch((&client, &hold), (host, &mut head, body), &mut routed) => answered,
        };

        let (mut response, service) =
            answered.unwrap_or_else(|refused| (refusal::response(refused, is_grpc(&head)), ""));

        edit::conform(&head.method, &mut response);
        let status = response.status().as_u16();
        let took = began.elapsed();
        self.proxy.counts.answered(service, status, took);

        if let Some((host, uri)) = logged.as_deref() {
            let client = client.address.to_string();
            let host = host.as_ref().and_then(|host| host.to_str().ok());
            tracing::info!(client, method = %head.method, host, path = uri.path(), status, service, ?took, "ingress request");
        }

        response
            .headers_mut()
            .entry(SERVER)
            .or_insert(HeaderValue::from_static("kontiki"));

        // In HTTP/1.0, only the end of the connection can end a body of unknown length.
        let is_old = head.version == Version::HTTP_10;

        // hyper closes a connection whose upload is not read to its end, but does not say so.
        let closes = self.proxy.drain.has_begun()
            || (is_old && response.size_hint().exact().is_none())
            || self.state.may_have_unread.load(Relaxed);

        *response.version_mut() = if is_old && closes {
            Version::HTTP_10
        } else {
            Version::HTTP_11
        };

        if closes && answering.is_some() {
            response
                .headers_mut()
                .entry(CONNECTION)
                .or_insert(HeaderValue::from_static("close"));
        }

        self.state.meter.sending(memory::header_bytes(response.headers()));

        values::http_date::dated(response, jiff::Timestamp::now()).map(|body| match body {
            body if hold.eviction().is_cancelled() && matches!(body, ProxyBody::Whole(_)) => body,
            body => body.leaving(&hold).holding((answering, charge)),
        })
    }

    /// Finds the rule and applies it. Returns the response, and the Service that it counts for.
    async fn dispatch<'a>(
        &self,
        (client, hold): (&ForwardedClient, &CapacityHold),
        (host, head, body): (Result<String, ProxyRefusal>, &mut Parts, ProxyBody),
        routed: &'a mut Option<SelectedRule>,
    ) -> Result<(Response<ProxyBody>, &'a str), ProxyRefusal> {
        let host = &host?;
        let effort = &WorkBudget::new(&self.proxy.semaphore, hold);

        if let Some(text) = self
            .proxy
            .challenges
            .answer(host, head.uri.path())
            .filter(|_| self.address.0 == INGRESS || self.proxy.table.is_shared(&self.address))
        {
            return Ok((refusal::text(StatusCode::OK, text), ""));
        }

        let found = SelectedRule::find(
            (&self.proxy.table, effort),
            self.place(host),
            head,
            PathReadings::All,
        )
        .await?;

        let routed = &*routed.insert(found);
        let rule = &*routed.rule;
        let added = HeaderMap::new();

        [hold, &self.hold]
            .into_iter()
            .for_each(|hold| hold.assign(&rule.policy.tenant.name));

        let service = rule
            .backends
            .first()
            .map_or("", |backend| &backend.config.service);

        let mut exchange = RoutedRequest {
            session: self,
            client,
            head,
            host,
            rule,
            routed,
            effort,
            hold,
            service,
            added,
            is_repeated: false,
        };

        Ok((exchange.answer(body).await, exchange.service))
    }
}

impl RoutedRequest<'_, '_> {
    async fn answer(&mut self, body: ProxyBody) -> Response<ProxyBody> {
        let cors = self
            .rule
            .config
            .cors
            .as_deref()
            .or(self.rule.policy.config.cors.as_ref());

        let granted = cors.map(|cors| cors::granted(cors, &self.head.headers));

        let mut response = match self.apply(body, cors.is_some()).await {
            Ok(mut response) => {
                edit::apply(&self.rule.config.response_headers, response.headers_mut());
                response
            }
            Err(refused) => self.refuse(refused),
        };

        if let Some(granted) = granted {
            cors::apply(granted, response.headers_mut());
        }

        for (name, value) in &self.added {
            response.headers_mut().append(name, value.clone());
        }

        response
    }

    /// The steps have the order of nginx.
    async fn apply(&mut self, body: ProxyBody, has_cors: bool) -> Result<Response<ProxyBody>, ProxyRefusal> {
        let rule = &self.rule.config;
        let policy = &self.rule.policy.config;

        if rule.is_closed {
            return Err(CLOSED);
        }

        let is_secured = || {
            policy.prefers_https
                && self
                    .session
                    .proxy
                    .table
                    .is_secured(self.host, &self.rule.policy.namespace)
        };

        if !self.client.is_https
            && (rule.redirects_to_https || is_secured())
            && !self.head.uri.path().starts_with(ACME_PATH)
        {
            return refusal::redirect(308, self.expand("https://$host$request_uri")?);
        }

        let upgrade = self.prepare();

        if let Some(verifier) = &self.rule.verifier {
            Box::pin(self.check_certificate(verifier)).await?;
        }

        if let Some(verifier) = &self.routed.verifier {
            Box::pin(self.check_certificate_of_port(verifier)).await?;
        }

        if has_cors && cors::is_preflight(self.head) {
            return Ok(refusal::text(StatusCode::NO_CONTENT, ""));
        }

        if let Some((status, location)) = self.redirection()? {
            return refusal::redirect(status, location);
        }

        if policy
            .body_bytes_max
            .is_some_and(|limit| body.size_hint().lower() > limit)
        {
            return Err(TOO_LARGE);
        }

        self.hold.take_slot();

        if self.hold.eviction().is_cancelled() {
            return Err(BUSY);
        }

        let running = if policy.access.restricts() {
            Box::pin(self.admit()).await?
        } else {
            None
        };

        self.rewrite()?;

        match &rule.retry {
            Some(retry) => Box::pin(self.forward_with_retries(retry, body, upgrade)).await,
            None => self.forward(body, upgrade, running).await,
        }
    }

    fn refuse(&self, refused: ProxyRefusal) -> Response<ProxyBody> {
        let page = match refused {
            refusal::UNAUTHORIZED => self
                .rule
                .policy
                .config
                .access
                .external
                .as_ref()
                .and_then(|auth| auth.sign_in.as_ref()),
            refusal::CERTIFICATE => self
                .rule
                .verifier
                .as_ref()
                .and_then(|verifier| verifier.config.error_page.as_ref()),
            _ => None,
        };

        let redirect = page
            .filter(|_| !is_grpc(self.head))
            .and_then(|page| refusal::redirect(302, self.expand(page).ok()?).ok());

        redirect.unwrap_or_else(|| refusal::response(refused, is_grpc(self.head)))
    }
}

/// Brings a request into the form of HTTP/1.1, and returns its host.
fn normalize(head: &mut Parts) -> Result<String, ProxyRefusal> {
    if head.method == Method::CONNECT || head.headers.get_all(HOST).iter().count() > 1 {
        return Err(INVALID);
    }

    if let Some(authority) = head.uri.authority() {
        head.headers
            .insert(HOST, authority.as_str().parse().map_err(|_| INVALID)?);
    } else if head.version == Version::HTTP_10 {
        // The name of the default server in ingress-nginx. Only rules without a host match it.
        head.headers.entry(HOST).or_insert(HeaderValue::from_static("_"));
    }

    let given = head
        .headers
        .get(HOST)
        .map(HeaderValue::as_bytes)
        .filter(|host| host.len() <= HOST_BYTES_MAX && !host.contains(&b'@'));

    let host = Authority::try_from(given.ok_or(INVALID)?)
        .map_err(|_| INVALID)?
        .host()
        .trim_end_matches('.')
        .to_ascii_lowercase();

    head.uri = edit::normalized(&head.uri).ok_or(INVALID)?;
    Ok(host)
}

/// The memory of a request. A search on another thread, an authentication service or HTTP/2 gets a copy of its head.
fn head_bytes(head: &Parts) -> usize {
    let uri = head.uri.path_and_query().map_or(0, |uri| uri.as_str().len());
    REQUEST_BYTES + 2 * (uri + memory::header_bytes(&head.headers))
}

fn is_grpc(head: &Parts) -> bool {
    let rest = || {
        head.headers
            .get(CONTENT_TYPE)?
            .as_bytes()
            .strip_prefix(b"application/grpc")
    };

    head.version == Version::HTTP_2 && rest().is_some_and(|rest| !rest.starts_with(b"-"))
}
