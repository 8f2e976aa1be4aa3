//! The first start of a worker node: it reads the settings of the cluster and gets its client certificate with the token.
//!
//! Upstream: `cmd/kubeadm/app/discovery/token`, `pkg/kubelet/certificate/bootstrap`.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use access::pki::AgentToken;
use apiserver::label_names::subdomain_problems;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use controller_runtime::ResourceType;
use k8s::k8s_openapi::api::core::v1::ConfigMap;
use rustls::{CertificateError, Error as TlsError};

use super::certificates::{CertificateRequestError, NodeCertificate, NodeCertificateKind};
use super::host_key;
use crate::config::cluster;
use crate::servers::ServerPool;
use crate::skew::{self, JoiningRole};
use crate::{clock, joining, node_name, transport};

/// The certificate of the cluster's authority in the data directory. It is written last, so that its presence means that the
/// node has joined.
pub(super) const AUTHORITY: &str = "ca.crt";
/// How long a server may take to answer. It may still be starting.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// How long a server that answers may take to create its first objects.
const STARTING_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How long a node whose host has lost its data may still be Ready: the default grace period, with a margin.
const READY_MAX: Duration = Duration::from_secs(60);
const READY_PAUSE: Duration = Duration::from_secs(5);

const NEW_TOKEN: &str = "create one on a server: kontiki token create";

/// The server that a new worker node contacts, and the token that the node presents to it.
pub struct JoinTarget {
    /// `HOST:PORT` of a server.
    server: String,
    token: AgentToken,
}

impl JoinTarget {
    /// Parses the URL of a server and a token.
    ///
    /// # Errors
    /// The URL or the token is invalid.
    pub fn new(url: &str, token: &str) -> Result<Self, Failure> {
        let server = crate::server_url::server_of(url)?;

        let token = AgentToken::parse(token).ok_or_else(|| {
            Failure::new(FailureCode::Usage, "the token is not complete")
                .why("a token for nodes has the form KT1.HEX.ID.SECRET")
                .fix(NEW_TOKEN)
        })?;

        Ok(Self { server, token })
    }

    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// Joins the cluster as the node `name`, and writes the data directory.
    ///
    /// # Errors
    /// No server answers, the token is not accepted, or the cluster has a node of this name.
    pub(super) async fn join(&self, dir: &Path, (name, address): (&str, IpAddr)) -> Result<(), Failure> {
        if let Some(problem) = subdomain_problems(name).first() {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("{name:?} cannot be the name of a node"),
            )
            .why(problem)
            .fix("choose another name with --name"));
        }

        let tls = self.token.client().step("cannot use the token")?;
        let servers = ServerPool::new(vec![self.server.clone()], tls);
        self.wait_for(&servers).await?;
        clock::check(&self.server).await?;
        let api = transport::client(&servers, "kontiki-agent", Some(self.token.bootstrap_token()));

        // A server that has just started may refuse the token, which is reported later.
        if let Ok(version) = api.apiserver_version().await {
            skew::check(JoiningRole::Node, &self.server, &version.git_version)?;
        }

        let api = controller_runtime::Client::new(api);
        let settings = self.settings(&api, &servers).await?;
        let data = settings.data.unwrap_or_default();

        if let Some(taken) = node_name::taken(&api, name, address)
            .await
            .map_err(|error| self.refused(&error))?
        {
            return Err(taken);
        }

        self.certificate(&api, dir, name).await?;

        for (key, file) in [(cluster::FILE, cluster::FILE), (joining::AUTHORITY, AUTHORITY)] {
            let text = data.get(key).ok_or_else(|| {
                Failure::new(FailureCode::Other, "the settings of the cluster are incomplete").why(format!(
                    "the ConfigMap kube-system/{} has no {key}",
                    joining::CONFIG_MAP
                ))
            })?;

            write_private(&dir.join(file), text)?;
        }

        Ok(())
    }

    /// Gets another client certificate for a node that has joined before. `used` is the server that the node talks to.
    ///
    /// # Errors
    /// The token is no longer valid, or another host has taken the name.
    pub(super) async fn join_again(&self, dir: &Path, name: &str, used: String) -> Result<(), Failure> {
        let tls = self.token.client().step("cannot use the token")?;
        let servers = ServerPool::new(vec![used, self.server.clone()], tls);
        let api = transport::client(&servers, "kontiki-agent", Some(self.token.bootstrap_token()));

        self.certificate(&controller_runtime::Client::new(api), dir, name)
            .await
    }

    /// Gets the first client certificate. A Ready node of this name has the address of this host, so it is probably this
    /// host before it lost its data, and is not Ready for long.
    async fn certificate(
        &self,
        api: &controller_runtime::Client,
        dir: &Path,
        name: &str,
    ) -> Result<(), Failure> {
        let key = host_key::load_or_create(dir)?;
        let deadline = tokio::time::Instant::now() + READY_MAX;

        loop {
            match NodeCertificate::request_for(api, dir, (NodeCertificateKind::Client, &key), (name, &[]))
                .await
            {
                Ok(_) => return Ok(()),
                Err(CertificateRequestError::NameTaken { is_ready: true, .. })
                    if tokio::time::Instant::now() < deadline =>
                {
                    tracing::info!(
                        node = name,
                        "a Ready node has this name, waiting until it is not Ready"
                    );

                    tokio::time::sleep(READY_PAUSE).await;
                }
                Err(error) => return Err(self.no_certificate(name, error)),
            }
        }
    }

    fn no_certificate(&self, name: &str, error: CertificateRequestError) -> Failure {
        match error {
            CertificateRequestError::NameTaken { .. } => Failure::new(
                FailureCode::Conflict,
                format!("the cluster already has a node {name}"),
            )
            .why(error)
            .fix("choose another name with --name, or free this one and start again"),
            CertificateRequestError::Api(error) => self.refused(&error),
            CertificateRequestError::File(failure) => failure,
            CertificateRequestError::Refused(why) => Failure::new(
                FailureCode::Permission,
                "the cluster refuses a certificate for this node",
            )
            .why(why)
            .fix(NEW_TOKEN),
            CertificateRequestError::TimedOut => Failure::new(
                FailureCode::TimedOut,
                "the cluster has not issued a certificate for this node",
            )
            .why(error)
            .fix("see the requests: kubectl get certificatesigningrequests"),
        }
    }

    /// Reads the settings of the cluster. A server that has just started may not have created the token and its permissions
    /// yet.
    async fn settings(
        &self,
        api: &controller_runtime::Client,
        servers: &ServerPool,
    ) -> Result<ConfigMap, Failure> {
        let resource = ResourceType::of::<ConfigMap>();
        let read = || api.get::<ConfigMap>(&resource, "kube-system", joining::CONFIG_MAP);

        repeat_while_starting(read, || servers.may_be_starting(&self.server))
            .await
            .map_err(|error| self.refused(&error))
    }

    /// Waits until the server is ready.
    async fn wait_for(&self, servers: &Arc<ServerPool>) -> Result<(), Failure> {
        let deadline = tokio::time::Instant::now() + ANSWER_MAX;
        let mut told = String::new();

        loop {
            let Err(error) = servers.connect().await else {
                // Before it is ready, it may not know the token.
                if servers.is_ready(&self.server, &mut None).await {
                    return Ok(());
                }

                if tokio::time::Instant::now() >= deadline {
                    return Err(
                        Failure::new(FailureCode::TimedOut, format!("{} is not ready", self.server))
                            .fix("see the log of the server"),
                    );
                }

                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            };

            match certificate_problem(&error) {
                Some(CertificateError::UnknownIssuer) => {
                    return Err(Failure::new(
                        FailureCode::Permission,
                        format!("the token is not for the cluster of {}", self.server),
                    )
                    .why("the server's certificate was not issued by the CA that the token names")
                    .fix("check the address, or copy the token again"));
                }
                Some(_) => {
                    clock::check(&self.server).await?;
                    let what = format!("the certificate of {} is not valid", self.server);

                    return Err(Failure::new(FailureCode::Permission, what)
                        .why(access::pki::connect_error(&error))
                        .fix("restart the server, which renews its certificate"));
                }
                None => {}
            }

            let why = access::pki::connect_error(&error);

            if tokio::time::Instant::now() >= deadline {
                return Err(
                    Failure::new(FailureCode::TimedOut, format!("{} does not answer", self.server))
                        .why(why)
                        .fix("check that the server runs, and that this host reaches its port"),
                );
            }

            if why != told {
                tracing::info!(server = self.server, reason = why, "waiting for the server");
                told = why;
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn refused(&self, error: &kube::Error) -> Failure {
        let code = match error {
            kube::Error::Api(status) => status.code,
            _ => 0,
        };

        match code {
            401 => Failure::new(FailureCode::Permission, "the cluster does not accept this token")
                .why("it is wrong, has expired or was revoked")
                .fix(NEW_TOKEN),
            403 => Failure::new(FailureCode::Permission, "the token does not let nodes join")
                .why(controller_runtime::failure::message(error))
                .fix(NEW_TOKEN),
            404 => Failure::new(
                FailureCode::Other,
                format!("{} does not support worker nodes", self.server),
            )
            .why(format!(
                "the ConfigMap kube-system/{} is missing",
                joining::CONFIG_MAP
            ))
            .fix("start all servers with this version of Kontiki first"),
            _ => Failure::new(FailureCode::Other, "the cluster has not answered")
                .why(command::failure::with_causes(error)),
        }
    }
}

/// Why the certificate of the server was refused, if it was.
fn certificate_problem(error: &std::io::Error) -> Option<&CertificateError> {
    let tls = error.get_ref()?.downcast_ref::<TlsError>()?;

    match tls {
        TlsError::InvalidCertificate(problem) => Some(problem),
        _ => None,
    }
}

/// Repeats a request until it succeeds. A failure is final a while after the server has started, or after [`ANSWER_MAX`].
async fn repeat_while_starting<T, E, Answer, Starting>(
    request: impl Fn() -> Answer,
    is_starting: impl Fn() -> Starting,
) -> Result<T, E>
where
    Answer: Future<Output = Result<T, E>>,
    Starting: Future<Output = bool>,
{
    let began = tokio::time::Instant::now();
    let mut starting_at = began;

    loop {
        let answer = request().await;

        if answer.is_ok() || began.elapsed() >= ANSWER_MAX {
            return answer;
        }

        if is_starting().await {
            starting_at = tokio::time::Instant::now();
        } else if starting_at.elapsed() >= STARTING_MAX {
            return answer;
        }

        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// A slow server needed more than five seconds for its first objects, and a node that joined gave up its valid token.
#[tokio::test(start_paused = true)]
async fn a_refusal_is_final_only_when_the_server_has_started() {
    let seconds = async |started: u64, accepted: u64| {
        let began = tokio::time::Instant::now();
        let now = || began.elapsed().as_secs();
        let request = || std::future::ready(if now() >= accepted { Ok(()) } else { Err(()) });

        (
            repeat_while_starting(request, || std::future::ready(now() < started))
                .await
                .is_ok(),
            now(),
        )
    };

    assert_eq!(seconds(20, 21).await, (true, 21));
    assert_eq!(seconds(0, u64::MAX).await, (false, 5));
    assert_eq!(seconds(u64::MAX, u64::MAX).await, (false, 60));
    assert_eq!(seconds(u64::MAX, 0).await, (true, 0));
}
