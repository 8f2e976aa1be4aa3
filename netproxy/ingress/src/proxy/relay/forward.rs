//! Sends a request to its backend, and copies of it to the mirrors.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::header::{CONNECTION, HOST, SET_COOKIE, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Body as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use netproxy::shares::CapacityHold;
use tokio::time::{Instant, sleep_until};

use super::{IngressProxy, RoutedRequest, head_bytes, is_grpc};
use crate::proxy::body::{FrameSource as _, ProxyBody, RequestUpload, UploadProgress, UploadState};
use crate::proxy::endpoints::{BackendAddresses, fingerprint};
use crate::proxy::limits::RequestPermit;
use crate::proxy::memory::LAYER_BYTES;
use crate::proxy::pool::{BackendResponse, BackendTransport, CONNECT_MAX};
use crate::proxy::refusal::{BROKEN, FAILED, LATE, NO_BACKEND, NO_ENDPOINT, ProxyRefusal, TOO_LARGE};
use crate::proxy::rule::ActiveBackend;
use crate::proxy::workers::ProxyWorker;
use crate::proxy::{edit, http1};

/// How long an upload may pause, and a backend may then take to begin its response, unless the rule says otherwise. Clients of
/// gRPC set their own deadline. It also limits a mirrored request.
pub const RESPONSE_MAX: Duration = Duration::from_secs(60);

/// The connection of a client that asks for another protocol, and the name of that.
pub type ClientUpgrade = (OnUpgrade, HeaderValue);

impl<'a> RoutedRequest<'a, '_> {
    /// Sets the headers for the backend. A connection cannot be upgraded to HTTP or TLS: further requests would bypass the rules.
    pub(super) fn prepare(&mut self) -> Option<ClientUpgrade> {
        let carries_requests = |name: &[u8]| {
            let name = name
                .split(|byte| matches!(byte, b'/' | b' ' | b'\t' | b';'))
                .next()
                .unwrap_or_default()
                .to_ascii_lowercase();

            name.starts_with(b"h2") || name == b"http" || name == b"tls"
        };

        let headers = &mut self.head.headers;

        let upgrade = self.head.extensions.remove::<OnUpgrade>().and_then(|client| {
            Some((
                client,
                headers
                    .get(UPGRADE)
                    .filter(|names| !edit::items(names).any(carries_requests))?
                    .clone(),
            ))
        });

        edit::remove_hop_headers(headers);
        edit::join_cookies(headers);
        let host = headers[HOST].clone();
        self.client.describe(headers, &host);
        upgrade
    }

    pub(super) async fn forward(
        &mut self,
        body: ProxyBody,
        upgrade: Option<ClientUpgrade>,
        running: Option<RequestPermit>,
    ) -> Result<Response<ProxyBody>, ProxyRefusal> {
        let policy = &self.rule.policy.config;
        let session = self.session;
        let (backend, addresses) = self.select().await?;

        let mut upload =
            (!body.is_end_stream()).then(|| Box::new(RequestUpload::new(body, policy.body_bytes_max)));

        if !self.is_repeated {
            self.mirror(upload.as_deref_mut());
        }

        if let Some(edits) = &backend.config.request_headers {
            edit::apply(edits, &mut self.head.headers);
        }

        if let Some((_, protocol)) = &upgrade {
            name_protocol(&mut self.head.headers, protocol.clone());
        }

        if let Some(seconds) = policy.read_seconds.max(policy.send_seconds) {
            session.state.silence_seconds.fetch_max(seconds, Relaxed);
        }

        let transport = BackendTransport {
            is_http2: (backend.config.is_http2 || is_grpc(self.head)) && upgrade.is_none(),
            tls: backend.tls.as_deref(),
            connect_max: duration(policy.connect_seconds).unwrap_or(CONNECT_MAX),
            namespace: &self.rule.policy.tenant.name,
            hold: self.hold,
            semaphore: &session.proxy.semaphore,
        };

        let progress = upload.as_deref().map(RequestUpload::progress);
        let body = upload.map_or(ProxyBody::default(), |upload| ProxyBody::Streamed(upload));

        let sent = tokio::select! {
            biased;
            sent = session.worker.pool.send(&addresses, &transport, self.head, body) => sent,
            () = self.until_late(progress.as_deref()) => return Err(LATE),
        };

        let BackendResponse {
            mut response,
            address,
            upgraded,
        } = sent.map_err(|error| {
            tracing::debug!(service = self.service, %error, "request to a backend failed");

            match progress.map(|progress| progress.get().0) {
                Some(UploadState::TooLarge) => TOO_LARGE,
                Some(UploadState::Broken) => BROKEN,
                _ => FAILED,
            }
        })?;

        self.set_cookie(backend, address);

        let agreed = upgraded
            .as_ref()
            .and_then(|_| response.headers().get(UPGRADE).cloned());

        edit::remove_hop_headers(response.headers_mut());

        if let Some(edits) = &backend.config.response_headers {
            edit::apply(edits, response.headers_mut());
        }

        let Some(connection) = upgraded else {
            return Ok(response.map(|body| body.timed(duration(policy.read_seconds)).holding(running)));
        };

        let (client, asked) = upgrade.ok_or(FAILED)?;
        name_protocol(response.headers_mut(), agreed.unwrap_or(asked));
        session.state.may_have_unread.store(false, Relaxed);
        session.state.meter.add_layer(0, 0);
        let held = (running, self.hold.charge(LAYER_BYTES));

        tasks::spawn(
            self.hold
                .eviction()
                .clone()
                .run_until_cancelled_owned(tunnel(client, connection, held)),
        );

        Ok(response)
    }

    /// The endpoint in the client's cookie precedes the weights. A canary without endpoints gets no requests.
    async fn select(&mut self) -> Result<(&'a ActiveBackend, BackendAddresses), ProxyRefusal> {
        let rule = self.rule;
        let proxy = &self.session.proxy;

        let pinned = self.pinned().and_then(|wanted| {
            let mut backends = rule.backends.iter().chain(rule.canary.as_deref());

            backends.find_map(|backend| {
                Some((
                    backend,
                    proxy
                        .endpoints
                        .of(&backend.config)?
                        .beginning_at(&backend.config, wanted)?,
                ))
            })
        });

        if let Some((backend, addresses)) = pinned {
            self.service = &backend.config.service;
            return Ok((backend, addresses));
        }

        // Ingress controllers answer 503 for a missing Service, and the Gateway API prescribes 500.
        let chosen = rule
            .choose(&self.head.headers, self.effort)
            .await?
            .filter(|backend| !backend.config.service.is_empty() || !self.routed.is_of_gateway);

        self.service = "";

        for backend in [
            Some(chosen.ok_or(NO_BACKEND)?),
            rule.canary.as_ref().and(rule.backends.first()),
        ] {
            let Some(backend) = backend else { break };
            self.service = &backend.config.service;

            if let Some(addresses) = proxy.addresses(&rule.policy.tenant.name, backend).await {
                return Ok((backend, addresses));
            }
        }

        Err(NO_ENDPOINT)
    }

    fn pinned(&self) -> Option<u64> {
        let value = edit::cookie(
            &self.head.headers,
            &self.rule.policy.config.affinity.as_ref()?.cookie,
        )?;

        u64::from_str_radix(str::from_utf8(value).ok()?, 16).ok()
    }

    fn set_cookie(&mut self, backend: &ActiveBackend, address: SocketAddr) {
        let Some(affinity) = &self.rule.policy.config.affinity else {
            return;
        };

        let value = fingerprint(&backend.config, address);

        if self.pinned() != Some(value) {
            let matched = self.routed.matched();

            let own = Some(matched.path.as_str())
                .filter(|path| !path.is_empty() && !path.contains(';') && matched.pattern.is_none());

            let path = affinity.path.as_deref().or(own).unwrap_or("/");

            let secure = if affinity.is_secure || self.client.is_https {
                "; Secure"
            } else {
                ""
            };

            let cookie = format!(
                "{}={value:016x}; Path={path}{}{secure}; HttpOnly",
                affinity.cookie, affinity.attributes
            );

            self.added.extend(
                HeaderValue::try_from(cookie)
                    .ok()
                    .map(|cookie| (SET_COOKIE, cookie)),
            );
        }
    }

    async fn until_late(&self, progress: Option<&UploadProgress>) {
        let policy = &self.rule.policy.config;
        let began = Instant::now();

        // An upload may take longer while it makes progress, unless the rule limits the whole time.
        let ([sending, reading], progress) = match self.rule.config.timeout_ms {
            Some(0) => return std::future::pending().await,
            Some(ms) => ([Duration::from_millis(ms); 2], None),
            None if policy.read_seconds.is_none() && is_grpc(self.head) => {
                return std::future::pending().await;
            }
            None => {
                let limits = [policy.send_seconds.or(policy.read_seconds), policy.read_seconds];

                (
                    limits.map(|seconds| duration(seconds).unwrap_or(RESPONSE_MAX)),
                    progress,
                )
            }
        };

        let mut now = began;

        loop {
            let (state, moved) = progress.map_or((UploadState::Complete, began), UploadProgress::get);

            let deadline = moved
                + if state == UploadState::Running {
                    sending
                } else {
                    reading
                };

            if deadline <= now {
                return;
            }

            sleep_until(deadline.min(now + reading)).await;
            now = Instant::now();
        }
    }

    fn mirror(&self, mut upload: Option<&mut RequestUpload>) {
        for (backend, ..) in self
            .rule
            .mirrors
            .iter()
            .filter(|(_, share, sequence)| sequence.is_next_in(*share))
        {
            let namespace = self.rule.policy.tenant.name.clone();
            let hold = self.session.proxy.mirrors.enter(self.hold.client(), None);
            hold.assign(&namespace);
            hold.take_slot();
            let charge = hold.charge(head_bytes(self.head));
            let eviction = hold.eviction().clone();

            if eviction.is_cancelled() {
                return;
            }

            let proxy = self.session.proxy.clone();
            let worker = self.session.worker.clone();
            let backend = backend.clone();

            let body = upload
                .as_deref_mut()
                .map(|upload| upload.mirror(&hold))
                .unwrap_or_default();

            let head = self.head.clone();

            let mirroring = tokio::time::timeout(RESPONSE_MAX, async move {
                let _charge = charge;

                let mut body = send((&proxy, &worker), (&namespace, &hold), &backend, &head, body)
                    .await
                    .map(Response::into_body)
                    .unwrap_or_default();

                while let Some(Ok(_)) = std::future::poll_fn(|context| body.poll_next(context)).await {}
            });

            tasks::spawn(eviction.run_until_cancelled_owned(mirroring));
        }
    }
}

/// Sends a request whose response the client does not get.
pub async fn send(
    (proxy, worker): (&IngressProxy, &ProxyWorker),
    (namespace, hold): (&Arc<str>, &CapacityHold),
    backend: &ActiveBackend,
    head: &Parts,
    body: ProxyBody,
) -> Option<Response<ProxyBody>> {
    let transport = BackendTransport {
        is_http2: backend.config.is_http2 || is_grpc(head),
        tls: backend.tls.as_deref(),
        connect_max: CONNECT_MAX,
        namespace,
        hold,
        semaphore: &proxy.semaphore,
    };

    let sent = worker
        .pool
        .send(
            &proxy.addresses(namespace, backend).await?,
            &transport,
            head,
            body,
        )
        .await;

    let report = |error: &std::io::Error| tracing::debug!(service = backend.config.service, %error, "request to a backend failed");
    Some(sent.inspect_err(report).ok()?.response)
}

fn duration(seconds: Option<u32>) -> Option<Duration> {
    seconds.map(|seconds| Duration::from_secs(seconds.into()))
}

fn name_protocol(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, protocol);
}

async fn tunnel(client: OnUpgrade, backend: Box<http1::Http1Connection>, _held: impl Send) {
    let backend = tokio::time::timeout(RESPONSE_MAX, backend.into_tunnel());

    if let (Ok(client), Ok(Ok(backend))) = tokio::join!(client, backend) {
        listener::relay(TokioIo::new(client), backend).await;
    }
}
