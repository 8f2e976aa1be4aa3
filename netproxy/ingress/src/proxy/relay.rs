//! Answers one request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use http::header::{CONNECTION, CONTENT_TYPE, FORWARDED, HOST, LOCATION, SERVER, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use listener::{Connections, share_of_files};
use tokio::sync::Semaphore;

use super::body::Body;
use super::counts::Counts;
use super::edit;
use super::endpoints::Endpoints;
use super::pool::Pool;
use super::table::{CountedRule, MatchedRule, Table};
use crate::config::{Backend, INGRESS, ListenerAddress, Rule};

/// Highest number of connections of clients, and of requests at a time. Each is also limited to a quarter of the open files,
/// which the proxy shares with the rest of the process.
const CLIENTS_MAX: usize = 16_384;
/// How long a backend may take to begin its response, unless the rule says otherwise. Clients of gRPC set their own deadline.
const RESPONSE_MAX_MS: u64 = 60_000;

/// The longest name of DNS with a port. Each of its domains is looked up.
const HOST_BYTES_MAX: usize = 260;

/// An answer of the proxy itself.
type Refusal = (StatusCode, &'static str);
const INVALID: Refusal = (StatusCode::BAD_REQUEST, "the request has an invalid host, path or method\n");
const NO_RULE: Refusal = (StatusCode::NOT_FOUND, "no rule matches the host and path of this request\n");
const NO_BACKEND: Refusal =
    (StatusCode::INTERNAL_SERVER_ERROR, "the rule for this request has no valid backend\n");
const NO_ENDPOINT: Refusal = (StatusCode::SERVICE_UNAVAILABLE, "the backend has no ready endpoints\n");
const BUSY: Refusal = (StatusCode::SERVICE_UNAVAILABLE, "the proxy has too many requests\n");
const FAILED: Refusal = (StatusCode::BAD_GATEWAY, "the connection to the backend failed\n");
const LATE: Refusal = (StatusCode::GATEWAY_TIMEOUT, "the backend did not answer in time\n");

/// What all connections share.
pub struct Proxy {
    pub table: Table,
    pub endpoints: Endpoints,
    pub pool: Pool,
    pub counts: Counts,
    pub connections: Connections,
    requests: Arc<Semaphore>,
    logs_requests: bool,
}

impl Proxy {
    pub fn new(logs_requests: bool) -> Self {
        let clients_max = share_of_files(CLIENTS_MAX, 4);
        let (connections, requests) =
            (Connections::public("ingress", clients_max), Arc::new(Semaphore::new(clients_max)));
        let (table, endpoints, pool, counts) = Default::default();
        Self { table, endpoints, pool, counts, connections, requests, logs_requests }
    }
}

/// The connection of a client.
pub struct Session {
    pub proxy: Arc<Proxy>,
    pub address: ListenerAddress,
    pub scheme: &'static str,
    /// The client's address.
    pub client: HeaderValue,
}

impl Session {
    pub async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let (began, (mut head, body)) = (Instant::now(), request.into_parts());
        let (is_grpc, routed) = (is_grpc(&head), self.route(&mut head));
        let logged = self
            .proxy
            .logs_requests
            .then(|| (head.method.clone(), head.headers.get(HOST).cloned(), head.uri.clone()));
        let backend = routed.as_ref().ok().and_then(|((rule, _), _)| choose(rule));
        let answered = match &routed {
            Ok((found, host)) => self.apply(found, backend, host, (head, body)).await,
            Err(refusal) => Err(*refusal),
        };
        let status = answered.as_ref().map_or_else(|(status, _)| *status, Response::status).as_u16();
        let (service, took) = (backend.map_or("", |backend| &backend.service), began.elapsed());
        self.proxy.counts.answered(service, status, took);
        if let Some((method, host, uri)) = logged {
            let [client, host] =
                [Some(&self.client), host.as_ref()].map(|value| value.and_then(|value| value.to_str().ok()));
            tracing::info!(client, %method, host, path = uri.path(), status, service, ?took, "ingress request");
        }
        let mut response = answered.unwrap_or_else(|refusal| refused(refusal, is_grpc));
        response.headers_mut().entry(SERVER).or_insert(HeaderValue::from_static("kontiki"));
        response
    }

    /// Brings a request into the form of HTTP/1.1, and returns its rule and its host.
    fn route(&self, head: &mut Parts) -> Result<(MatchedRule, String), Refusal> {
        if head.method == Method::CONNECT || head.headers.get_all(HOST).iter().count() > 1 {
            return Err(INVALID);
        }
        if let Some(authority) = head.uri.authority() {
            head.headers.insert(HOST, authority.as_str().parse().map_err(|_| INVALID)?);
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
        Ok((self.proxy.table.rule(&self.address, &host, head).ok_or(NO_RULE)?, host))
    }

    async fn apply(
        &self,
        (counted, index): &MatchedRule,
        backend: Option<&Backend>,
        host: &str,
        (mut head, body): (Parts, Incoming),
    ) -> Result<Response<Body>, Refusal> {
        let (rule, matched) = (&counted.0, &counted.0.matches[*index]);
        let mut response = if let Some(target) = &rule.redirect {
            let location = edit::origin(target, (self.scheme, host, self.address.1))
                + &edit::replaced(target, matched, &head.uri);
            let response =
                Response::builder().status(target.status_code.unwrap_or(302)).header(LOCATION, location);
            response.body(Body::default()).map_err(|_| NO_BACKEND)?
        } else {
            // Ingress controllers answer 503 for a missing Service, and the Gateway API prescribes 500.
            let backend = backend
                .filter(|backend| !backend.service.is_empty() || self.address.0 == INGRESS)
                .ok_or(NO_BACKEND)?;
            let upgrade = self.prepare(&mut head);
            if let Some(target) = &rule.rewrite {
                head.uri = edit::replaced(target, matched, &head.uri).parse().map_err(|_| NO_BACKEND)?;
                if let Some(host) = &target.hostname {
                    head.headers.insert(HOST, host.parse().map_err(|_| NO_BACKEND)?);
                }
            }
            edit::apply(&rule.request_headers, &mut head.headers);
            self.forward(rule, backend, (head, body), upgrade).await?
        };
        edit::apply(&rule.response_headers, response.headers_mut());
        Ok(response)
    }

    /// Sets the headers for the backend. What a client says about its own address is replaced. Only WebSocket may upgrade a
    /// connection: after `h2c`, further requests would bypass the rules.
    fn prepare(&self, head: &mut Parts) -> Option<OnUpgrade> {
        let (headers, upgrade) = (&mut head.headers, head.extensions.remove::<OnUpgrade>());
        let upgrade = upgrade.filter(|_| {
            headers.get(UPGRADE).is_some_and(|wanted| wanted.as_bytes().eq_ignore_ascii_case(b"websocket"))
        });
        let host = headers[HOST].clone();
        edit::remove_hop_headers(headers);
        edit::join_cookies(headers);
        headers.remove(FORWARDED);
        headers.insert(HOST, host.clone());
        headers.insert("x-forwarded-host", host);
        headers.insert("x-forwarded-for", self.client.clone());
        headers.insert("x-real-ip", self.client.clone());
        headers.insert("x-forwarded-proto", HeaderValue::from_static(self.scheme));
        upgrade.inspect(|_| ask_for_websocket(headers))
    }

    async fn forward(
        &self,
        rule: &Rule,
        backend: &Backend,
        (mut head, body): (Parts, Incoming),
        upgrade: Option<OnUpgrade>,
    ) -> Result<Response<Body>, Refusal> {
        let addresses = self.proxy.endpoints.of(backend).ok_or(NO_ENDPOINT)?;
        let permit = self.proxy.requests.clone().try_acquire_owned().map_err(|_| BUSY)?;
        let limit = Duration::from_millis(rule.timeout_ms.unwrap_or(if is_grpc(&head) {
            0
        } else {
            RESPONSE_MAX_MS
        }));
        let is_http2 = (backend.is_http2 || is_grpc(&head)) && upgrade.is_none();
        head.version = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
        if is_http2 {
            let host = head.headers.remove(HOST).ok_or(INVALID)?;
            head.uri = format!("http://{}{}", host.to_str().unwrap_or_default(), head.uri)
                .parse()
                .map_err(|_| INVALID)?;
        }
        let moved = (!body.is_end_stream()).then(Arc::<AtomicBool>::default);
        let body = Body { relayed: moved.is_some().then_some(body), moved: moved.clone(), ..Body::default() };
        let late = async {
            tokio::time::sleep(limit).await;
            // An upload may take longer while it makes progress.
            while rule.timeout_ms.is_none() && moved.as_ref().is_some_and(|moved| moved.swap(false, Relaxed))
            {
                tokio::time::sleep(limit).await;
            }
        };
        let sent = tokio::select! {
            sent = self.proxy.pool.send(addresses, is_http2, Request::from_parts(head, body)) => sent,
            () = late, if !limit.is_zero() => return Err(LATE),
        };
        let (mut response, lease) = sent.map_err(|error| {
            tracing::debug!(service = backend.service, %error, "request to a backend failed");
            FAILED
        })?;
        edit::remove_hop_headers(response.headers_mut());
        *response.version_mut() = Version::HTTP_11;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            tokio::spawn(tunnel(upgrade.ok_or(FAILED)?, hyper::upgrade::on(&mut response)));
            ask_for_websocket(response.headers_mut());
        }
        Ok(response.map(|body| Body {
            relayed: Some(body),
            held: Some(Box::new((lease, permit))),
            ..Body::default()
        }))
    }
}

/// Selects a backend by weight. Steps of the golden ratio spread the requests evenly, also over short times.
fn choose((rule, requests): &CountedRule) -> Option<&Backend> {
    let total: u128 = rule.backends.iter().map(|backend| u128::from(backend.weight)).sum();
    let (point, mut sum) =
        ((u128::from(requests.fetch_add(1, Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15)) * total) >> 64, 0);
    rule.backends.iter().find(|backend| {
        sum += u128::from(backend.weight);
        point < sum
    })
}

fn is_grpc(head: &Parts) -> bool {
    let rest =
        head.headers.get(CONTENT_TYPE).and_then(|kind| kind.as_bytes().strip_prefix(b"application/grpc"));
    head.version == Version::HTTP_2 && rest.is_some_and(|rest| !rest.starts_with(b"-"))
}

fn ask_for_websocket(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
}

async fn tunnel(client: OnUpgrade, backend: OnUpgrade) {
    if let (Ok(client), Ok(backend)) = tokio::join!(client, backend) {
        // Both sides notice the end of their connection.
        let _ = tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(backend)).await;
    }
}

fn refused((status, text): Refusal, is_grpc: bool) -> Response<Body> {
    const UNIMPLEMENTED: u16 = 12;
    const UNAVAILABLE: u16 = 14;
    let response = if is_grpc {
        let code = if status == StatusCode::NOT_FOUND { UNIMPLEMENTED } else { UNAVAILABLE };
        Response::builder()
            .header(CONTENT_TYPE, "application/grpc")
            .header("grpc-status", code)
            .header("grpc-message", text.trim_end())
            .body(Body::default())
    } else {
        Response::builder()
            .status(status)
            .header(CONTENT_TYPE, "text/plain")
            .body(Body { text, ..Body::default() })
    };
    response.expect("constant headers")
}
