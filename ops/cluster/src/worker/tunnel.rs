//! Decides whether this node needs a tunnel, keeps it open to the server in use, and says so in the Node object.
//!
//! A node that needs none sends one request at its start, and one after each interruption.
//!
//! The request names the source address of its connection, which reqwest does not tell before it sends.

use std::net::SocketAddr;
use std::time::Duration;

use apiserver::tunnel::{ANNOTATION, PATH, PROTOCOL, SOURCE};
use axum::body::Body;
use clap::ValueEnum;
use dialer::Http1Client;
use http::header::{CONNECTION, HOST, UPGRADE, USER_AGENT};
use http::{Request, StatusCode};
use hyper::upgrade::Upgraded;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tower::BoxError;

use crate::annotation;
use crate::servers::{SERVER_NAME, ServerPool};

/// The pause before the next attempt. It doubles while no server answers.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// The pause after a refusal. Only an administrator can remove its cause.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);
/// How long a server may take to answer after it has accepted the connection.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// When a node opens a tunnel, through which the servers reach its agent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
#[expect(
    missing_docs,
    reason = "clap would add the comments of the values to the help"
)]
pub enum TunnelMode {
    #[default]
    Auto,
    Always,
    Never,
}

pub(super) struct NodeTunnel {
    mode: TunnelMode,
    /// The address of the node agent, to which every stream leads.
    agent: SocketAddr,
    /// `None` until a server has answered.
    is_needed: watch::Sender<Option<bool>>,
}

enum TunnelResponse {
    Opened(Upgraded),
    /// The server sees the address that this host sends from. The token is that of [`ServerPool::steady`].
    NotNeeded(CancellationToken),
    Refused(StatusCode, CancellationToken),
}

impl NodeTunnel {
    pub(super) fn new(mode: TunnelMode, agent: SocketAddr) -> Self {
        Self {
            mode,
            agent,
            is_needed: watch::Sender::new(None),
        }
    }

    /// Keeps the tunnel and its annotation for as long as it is polled.
    pub(super) async fn keep(&self, servers: &ServerPool, client: kube::Client, name: &str) {
        tokio::join!(self.keep_open(servers), self.publish(client, name));
    }

    /// Returns as soon as the servers reach this node through the tunnel.
    pub(super) async fn needed(&self) {
        // The sender lives as long as `self`.
        let _ = self
            .is_needed
            .subscribe()
            .wait_for(|is_needed| *is_needed == Some(true))
            .await;
    }

    /// Whether it is known that the servers reach this node directly.
    pub(super) fn is_unneeded(&self) -> bool {
        *self.is_needed.borrow() == Some(false)
    }

    async fn keep_open(&self, servers: &ServerPool) {
        if self.mode == TunnelMode::Never {
            return self.set_needed(false);
        }

        let mut pause = PAUSE_MIN;
        let mut was_refused = false;

        loop {
            match self.ask(servers).await {
                Ok(TunnelResponse::Opened(tunnel)) => {
                    self.set_needed(true);
                    tracing::info!("opened a tunnel, through which the servers reach the agent of this node");
                    let error = apiserver::tunnel::serve(tunnel, self.agent).await.err();

                    tracing::info!(
                        error = error.map(tracing::field::display),
                        "the tunnel has closed, opening it again"
                    );

                    pause = PAUSE_MIN;
                }
                Ok(TunnelResponse::NotNeeded(left)) => {
                    self.set_needed(false);
                    left.cancelled().await;
                }
                Ok(TunnelResponse::Refused(status, left)) => {
                    if !std::mem::replace(&mut was_refused, true) {
                        tracing::info!(%status, "the server accepts no tunnel; a node behind NAT needs upgraded servers");
                    }

                    left.run_until_cancelled(tokio::time::sleep(REFUSED_PAUSE)).await;
                }
                Err(error) => tracing::debug!(%error, "cannot ask for a tunnel, retrying"),
            }

            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    async fn ask(&self, servers: &ServerPool) -> Result<TunnelResponse, BoxError> {
        let stream = servers.connect().await?;
        let source = stream.source()?;
        let left = servers.steady();
        let mut sender = Http1Client::open(stream).await?.sender;

        let mut request = Request::post(PATH)
            .header(HOST, SERVER_NAME)
            .header(USER_AGENT, "kubelet");

        request = request.header(CONNECTION, "upgrade").header(UPGRADE, PROTOCOL);

        if self.mode == TunnelMode::Auto {
            request = request.header(SOURCE, source.to_string());
        }

        let asking = sender.send_request(request.body(Body::empty())?);
        let answer = tokio::time::timeout(ANSWER_MAX, asking).await??;

        Ok(match answer.status() {
            StatusCode::SWITCHING_PROTOCOLS => TunnelResponse::Opened(hyper::upgrade::on(answer).await?),
            StatusCode::NO_CONTENT => TunnelResponse::NotNeeded(left),
            status => TunnelResponse::Refused(status, left),
        })
    }

    fn set_needed(&self, is_needed: bool) {
        self.is_needed
            .send_if_modified(|known| known.replace(is_needed) != Some(is_needed));
    }

    async fn publish(&self, client: kube::Client, name: &str) {
        let mut changes = self.is_needed.subscribe();

        loop {
            let is_needed = *changes.borrow_and_update();

            let publishing = async {
                match is_needed {
                    Some(true) => annotation::keep(client.clone(), name, ANNOTATION, "true").await,
                    Some(false) => annotation::remove(client.clone(), name, ANNOTATION).await,
                    None => {}
                }

                std::future::pending().await
            };

            tokio::select! {
                _ = changes.changed() => {}
                () = publishing => {}
            }
        }
    }
}
