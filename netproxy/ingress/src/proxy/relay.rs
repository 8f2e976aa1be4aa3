//! Answers one request. This file finds its rule and orders the steps, `admit` applies the restrictions, `rewrite` builds URLs,
//! and `forward` asks the backend.

mod admit;
mod forward;
mod rewrite;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use http::header::{CONNECTION, CONTENT_TYPE, HOST, SERVER};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use listener::{Connections, share_of_files};
use netproxy::challenges::Challenges;
use tokio::sync::Semaphore;

use super::body::Body;
use super::client_tls::PresentedChain;
use super::counts::Counts;
use super::drain::Drain;
use super::endpoints::{Addresses, Endpoints};
use super::forwarded::Client;
use super::refusal::{self, BUSY, CLOSED, INVALID, NO_RULE, Refusal, TOO_LARGE};
use super::resolver::{self, Resolver};
use super::rule::{ActiveBackend, ActiveRule};
use super::stream::{Answering, StreamState};
use super::table::{MatchedRule, Table};
use super::workers::Worker;
use super::{cors, edit};
use crate::config::{ACME_PATH, INGRESS, ListenerAddress, ListenerSettings, Match};

/// Highest number of connections of clients, and of requests at a time. Each is also limited to a quarter of the open files,
/// which the proxy shares with the rest of the process.
const CLIENTS_MAX: usize = 16_384;
/// The longest name of DNS with a port. Each of its domains is looked up.
const HOST_BYTES_MAX: usize = 260;

/// What all connections share.
pub struct Proxy {
    pub table: Arc<Table>,
    pub endpoints: Endpoints,
    pub resolver: Resolver,
    pub challenges: Challenges,
    pub counts: Counts,
    pub connections: Connections,
    pub drain: Drain,
    requests: Arc<Semaphore>,
    logs_requests: bool,
}

/// The connection of a client.
pub struct Session {
    pub proxy: Arc<Proxy>,
    pub worker: Arc<Worker>,
    pub address: ListenerAddress,
    pub settings: Arc<ListenerSettings>,
    pub peer: Client,
    /// `None` if the handshake has not asked for a certificate.
    pub chain: Option<PresentedChain>,
    pub state: Arc<StreamState>,
}

/// A request that has a rule.
struct Exchange<'a, 'h> {
    session: &'a Session,
    client: &'a Client,
    head: &'h mut Parts,
    /// In lower case, and without a port.
    host: &'a str,
    rule: &'a ActiveRule,
    matched: &'a Match,
    /// The Service that the request counts for.
    service: &'a str,
    /// Further headers of the response, whichever step makes it.
    added: HeaderMap,
}

impl Proxy {
    pub fn new(table: Arc<Table>, logs_requests: bool) -> Self {
        let clients_max = share_of_files(CLIENTS_MAX, 4);
        let (connections, requests) =
            (Connections::public("ingress", clients_max), Arc::new(Semaphore::new(clients_max)));
        let ((endpoints, challenges, counts, drain), resolver) =
            (Default::default(), Resolver::new(resolver::is_remote));
        Self { table, endpoints, resolver, challenges, counts, connections, drain, requests, logs_requests }
    }

    pub async fn addresses(&self, backend: &ActiveBackend) -> Option<Addresses> {
        match &backend.config.external {
            Some(host) => Box::pin(self.resolver.resolve(host)).await,
            None => self.endpoints.of(&backend.config),
        }
    }
}

impl Session {
    /// hyper looks for the end of the connection before it polls the result, and moves the result several times.
    pub fn answer(self: &Arc<Self>, request: Request<Incoming>) -> BoxFuture<'static, Response<Body>> {
        let answering =
            (request.version() < Version::HTTP_2).then(|| self.state.answering(!request.is_end_stream()));
        Box::pin(self.clone().respond(request, answering))
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
        answering: Option<Answering>,
    ) -> Response<Body> {
        let (began, (mut head, body)) = (Instant::now(), request.into_parts());
        let (client, host) =
            (self.peer.of_request(&head.headers, &self.settings.trusted_proxies), normalize(&mut head));
        let logged =
            self.proxy.logs_requests.then(|| Box::new((head.headers.get(HOST).cloned(), head.uri.clone())));
        let routed = host.as_deref().map_err(|refusal| *refusal).and_then(|host| self.route(host, &head));
        let host = host.as_deref().unwrap_or_default();
        let challenge =
            self.proxy.challenges.answer(host, head.uri.path()).filter(|_| self.address.0 == INGRESS);
        let (mut response, service) = match (challenge, &routed) {
            (Some(text), _) => (refusal::text(StatusCode::OK, text), ""),
            (None, Err(refused)) => (refusal::response(*refused, is_grpc(&head)), ""),
            (None, Ok((rule, index))) => {
                let service = rule.backends.first().map_or("", |backend| &backend.config.service);
                let (matched, added) = (&rule.config.matches[*index], HeaderMap::new());
                let mut exchange = Exchange {
                    session: &self,
                    client: &client,
                    head: &mut head,
                    host,
                    rule,
                    matched,
                    service,
                    added,
                };
                (exchange.answer(body).await, exchange.service)
            }
        };
        let (status, took) = (response.status().as_u16(), began.elapsed());
        self.proxy.counts.answered(service, status, took);
        if let Some((host, uri)) = logged.as_deref() {
            let (client, host) =
                (client.address.to_string(), host.as_ref().and_then(|host| host.to_str().ok()));
            tracing::info!(client, method = %head.method, host, path = uri.path(), status, service, ?took, "ingress request");
        }
        response.headers_mut().entry(SERVER).or_insert(HeaderValue::from_static("kontiki"));
        // In HTTP/1.0, only the end of the connection can end a body of unknown length.
        let is_old = head.version == Version::HTTP_10;
        let closes = self.proxy.drain.has_begun() || (is_old && response.size_hint().exact().is_none());
        *response.version_mut() = if is_old && closes { Version::HTTP_10 } else { Version::HTTP_11 };
        if closes && answering.is_some() {
            response.headers_mut().entry(CONNECTION).or_insert(HeaderValue::from_static("close"));
        }
        values::http_date::dated(response, jiff::Timestamp::now()).map(|body| body.holding(answering))
    }

    /// Backends read some paths in several ways. If one reading leads to a rule with restrictions, that rule applies.
    fn route(&self, host: &str, head: &Parts) -> Result<MatchedRule, Refusal> {
        let find = |path: &str| self.proxy.table.rule(&self.address, host, path, head);
        let path: Cow<'_, str> = edit::merged(head.uri.path());
        let mut chosen = find(&path);
        if self.address.0 != INGRESS {
            return chosen.ok_or(NO_RULE);
        }
        let mut readings = edit::other_readings(&path);
        // A pattern ignores case, and must not take `/ADMIN` from a protected `/admin`.
        let ignores_case =
            chosen.as_ref().is_some_and(|(rule, index)| rule.config.matches[*index].pattern.is_some());
        if ignores_case && path.bytes().any(|byte| byte.is_ascii_uppercase()) {
            readings.extend(readings.iter().map(|other| other.to_ascii_lowercase()).collect::<Vec<_>>());
            readings.push(path.to_ascii_lowercase());
        }
        for (index, other) in
            readings.iter().enumerate().filter_map(|(index, path)| Some((index, find(path)?)))
        {
            match &chosen {
                // nginx selects rules by the first reading.
                None if index == 0 => chosen = Some(other),
                Some((rule, _)) if other.0.restricts() && (!rule.restricts() || other.0.config.is_closed) => {
                    chosen = Some(other)
                }
                Some((rule, _)) if other.0.restricts() && !Arc::ptr_eq(&rule.policy, &other.0.policy) => {
                    return Err(INVALID);
                }
                _ => {}
            }
        }
        chosen.ok_or(NO_RULE)
    }
}

impl Exchange<'_, '_> {
    async fn answer(&mut self, body: Incoming) -> Response<Body> {
        let cors = self.rule.config.cors.as_deref().or(self.rule.policy.config.cors.as_ref());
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
    async fn apply(&mut self, body: Incoming, has_cors: bool) -> Result<Response<Body>, Refusal> {
        let (rule, policy) = (&self.rule.config, &self.rule.policy.config);
        if rule.is_closed {
            return Err(CLOSED);
        }
        let is_secured = || {
            policy.prefers_https
                && self.session.proxy.table.is_secured(self.host, &self.rule.policy.namespace)
        };
        if !self.client.is_https
            && (rule.redirects_to_https || is_secured())
            && !self.head.uri.path().starts_with(ACME_PATH)
        {
            return refusal::redirect(308, self.expand("https://$host$request_uri"));
        }
        let upgrade = self.prepare();
        self.check_certificate()?;
        if has_cors && cors::is_preflight(self.head) {
            return Ok(refusal::text(StatusCode::NO_CONTENT, ""));
        }
        if let Some((status, location)) = self.redirection() {
            return refusal::redirect(status, location);
        }
        if policy.body_bytes_max.is_some_and(|limit| body.size_hint().lower() > limit) {
            return Err(TOO_LARGE);
        }
        let permit = self.session.proxy.requests.clone().try_acquire_owned().map_err(|_| BUSY)?;
        let running = if policy.access.restricts() { Box::pin(self.admit()).await? } else { None };
        self.rewrite()?;
        Ok(self.forward(body, upgrade, running).await?.map(|body| body.holding(permit)))
    }

    fn refuse(&self, refused: Refusal) -> Response<Body> {
        let page = match refused {
            refusal::UNAUTHORIZED => {
                self.rule.policy.config.access.external.as_ref().and_then(|auth| auth.sign_in.as_ref())
            }
            refusal::CERTIFICATE => {
                self.rule.verifier.as_ref().and_then(|verifier| verifier.config.error_page.as_ref())
            }
            _ => None,
        };
        let redirect = page
            .filter(|_| !is_grpc(self.head))
            .and_then(|page| refusal::redirect(302, self.expand(page)).ok());
        redirect.unwrap_or_else(|| refusal::response(refused, is_grpc(self.head)))
    }
}

/// Brings a request into the form of HTTP/1.1, and returns its host.
fn normalize(head: &mut Parts) -> Result<String, Refusal> {
    if head.method == Method::CONNECT || head.headers.get_all(HOST).iter().count() > 1 {
        return Err(INVALID);
    }
    if let Some(authority) = head.uri.authority() {
        head.headers.insert(HOST, authority.as_str().parse().map_err(|_| INVALID)?);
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

fn is_grpc(head: &Parts) -> bool {
    let rest = || head.headers.get(CONTENT_TYPE)?.as_bytes().strip_prefix(b"application/grpc");
    head.version == Version::HTTP_2 && rest().is_some_and(|rest| !rest.starts_with(b"-"))
}
