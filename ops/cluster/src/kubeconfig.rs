//! Clients for the server of a kubeconfig. The `kube` crate reads and merges the files, and runs `exec` plugins.
//!
//! This module adds what kubectl does and the crate does not: an empty `current-context` selects nothing, the file of a
//! token may end with a newline, and the server is verified by the rules of upstream, see [`access::pki::trusting`].
//!
//! Upstream: `k8s.io/client-go/tools/clientcmd`.

mod error;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use access::text_file;
use apiserver::proxy::EgressRoute;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::{Bytes, Incoming};
use json_tree::{Value, json};
use kube::client::middleware::{AuthLayer, ExtraHeadersLayer};
use kube::client::{Body, ConfigExt as _};
use kube::config::{AuthInfo, Cluster, ExecInteractiveMode, Kubeconfig};
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};

pub use error::KubeconfigError;
use error::first_line;

/// The user agent of commands.
pub const COMMAND: &str = concat!("kontiki/", env!("CARGO_PKG_VERSION"));
/// Somewhat longer than a server takes to give up.
pub const ANSWER_MAX: Duration = Duration::from_secs(70);
const ANSWER_BYTES_MAX: usize = 1 << 30;
/// How long a command repeats a request that the server has refused with 429: the ten pauses of kubectl.
const BUSY_MAX: Duration = Duration::from_secs(10);

/// A server, and the user as whom it is asked. Clones share the connections and the credentials.
#[derive(Clone)]
pub struct KubeconfigClient {
    namespace: String,
    authority: String,
    transport: apiserver::RemoteApiClient,
    /// Connections that show no client certificate.
    anonymous: apiserver::RemoteApiClient,
    user: Arc<UserCredentials>,
}

/// What is added to each request.
#[derive(Default)]
struct UserCredentials {
    /// A token or a password. The crate runs a plugin again before its token expires.
    credential: Option<AuthLayer>,
    /// It is read for each request, because such tokens are replaced often.
    token_file: Option<PathBuf>,
    impersonation: Option<ExtraHeadersLayer>,
}

/// What the command line prefers to the files.
#[derive(Clone, Copy, Default)]
pub struct KubeconfigOverrides<'a> {
    /// The context to use instead of the current one.
    pub context: Option<&'a str>,
    /// The URL to use instead of that of the context's cluster.
    pub server: Option<&'a str>,
}

impl KubeconfigClient {
    /// Merges kubeconfigs, of which the first that sets a value wins, and runs the plugin of the selected user.
    ///
    /// # Errors
    /// A file is missing or invalid, or the plugin fails.
    pub fn read(files: &[PathBuf], overrides: KubeconfigOverrides<'_>) -> Result<Self, Failure> {
        merge(files)
            .and_then(|merged| Self::of(merged, overrides))
            .map_err(|why| {
                let names: Vec<String> = files.iter().map(|path| path.display().to_string()).collect();

                Failure::new(
                    FailureCode::Usage,
                    format!("cannot use the kubeconfig {}", names.join(", ")),
                )
                .why(why)
                .fix("correct it, or name another one with --kubeconfig FILE")
            })
    }

    /// A client with an authority, a certificate and its key, all in PEM. It is for the host of a server, and uses no proxy.
    ///
    /// # Errors
    /// One of them is invalid.
    pub fn with_keys(url: &str, [authority, certificate, key]: [&[u8]; 3]) -> Result<Self, KubeconfigError> {
        let cluster = json!({"server": url, "certificate-authority-data": STANDARD.encode(authority)});
        let user = json!({"client-certificate-data": STANDARD.encode(certificate), "client-key-data": STANDARD.encode(key)});

        Self::direct(&cluster, &user, "")
    }

    /// The client of a pod. `folder` has the files of its service account. It uses no proxy.
    ///
    /// # Errors
    /// One of the files is missing or invalid.
    pub fn with_service_account(url: &str, folder: &Path) -> Result<Self, Failure> {
        let failure = |why: &dyn std::fmt::Display| {
            Failure::new(FailureCode::Usage, "cannot use the service account of this pod").why(why)
        };

        let namespace = text_file::read(&folder.join("namespace")).map_err(|error| failure(&error))?;
        let cluster =
            json!({"server": url, "certificate-authority": folder.join("ca.crt").display().to_string()});
        let user = json!({"tokenFile": folder.join("token").display().to_string()});

        Self::direct(&cluster, &user, namespace.trim()).map_err(|error| failure(&error))
    }

    fn direct(cluster: &Value, user: &Value, namespace: &str) -> Result<Self, KubeconfigError> {
        let context = json!({"cluster": "own", "user": "own", "namespace": namespace});

        let file = json!({
            "current-context": "own", "contexts": [{"name": "own", "context": context}],
            "clusters": [{"name": "own", "cluster": cluster}], "users": [{"name": "own", "user": user}],
        });

        let file = json_tree::from_value(file).map_err(|error| KubeconfigError::Decode(error.into()))?;
        let mut client = Self::of(file, KubeconfigOverrides::default())?;
        client.transport = client.transport.with_route(EgressRoute::Direct);
        Ok(client)
    }

    fn of(mut file: Kubeconfig, overrides: KubeconfigOverrides<'_>) -> Result<Self, KubeconfigError> {
        let name = overrides
            .context
            .map(str::to_owned)
            .or(file.current_context.take());

        let name = name.ok_or(KubeconfigError::NoCurrentContext)?;

        let context = file
            .contexts
            .iter()
            .find(|one| one.name == name)
            .and_then(|one| one.context.clone());

        let context = context.ok_or_else(|| KubeconfigError::no_such("context", &name))?;
        let cluster = file.clusters.iter_mut().find(|one| one.name == context.cluster);
        let cluster = cluster.and_then(|one| one.cluster.as_mut());
        let cluster = cluster.ok_or_else(|| KubeconfigError::no_such("cluster", &context.cluster))?;
        let (url, authority) = prepare_cluster(cluster, overrides.server)?;
        let route = route(cluster)?;
        let mut token_file = None;

        if let Some(user) = context.user.as_deref().filter(|user| !user.is_empty()) {
            let found = file.auth_infos.iter_mut().find(|one| one.name == user);
            let found = found.ok_or_else(|| KubeconfigError::no_such("user", user))?;
            token_file = prepare_user(found.auth_info.get_or_insert_default())?;
        }

        file.current_context = Some(name);
        let mut config =
            kube::Config::try_from(file).map_err(|error| KubeconfigError::Resolve(Box::new(error)))?;

        let credential = config
            .auth_layer()
            .map_err(|error| KubeconfigError::of_credential(&config.auth_info, error))?;

        if credential.is_some() {
            // The crate would run the plugin again, to see whether it returns a certificate.
            config.auth_info.exec = None;
            config.auth_info.auth_provider = None;
        }

        let impersonation = Some(config.extra_headers_layer().map_err(KubeconfigError::of_client)?);

        let [transport, anonymous] =
            transports(&url, &authority, &mut config)?.map(|client| client.with_route(route.clone()));

        Ok(Self {
            namespace: context
                .namespace
                .filter(|name| !name.is_empty())
                .unwrap_or("default".to_owned()),
            authority,
            transport,
            anonymous,
            user: Arc::new(UserCredentials {
                credential,
                token_file,
                impersonation,
            }),
        })
    }

    /// The URL of the server.
    pub fn server(&self) -> &str {
        self.transport.server()
    }

    /// The namespace of the context.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The authorities of the server in PEM; empty if the kubeconfig names none.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// A client for the same server that shows no credentials but those in its requests.
    pub fn anonymous(&self) -> Self {
        Self {
            transport: self.anonymous.clone(),
            user: Arc::default(),
            ..self.clone()
        }
    }

    /// A client for the objects of the API. It needs a runtime.
    pub fn client(&self, user_agent: &'static str) -> kube::Client {
        let remote = self.clone();

        kube::Client::new(
            tower::service_fn(move |request| remote.send(request, user_agent)),
            "default",
        )
    }

    /// Sends a request, and returns when the answer begins.
    pub fn send(&self, request: Request<Body>, user_agent: &'static str) -> PendingResponse {
        let sending = self.send_unlimited(request, user_agent, transmit);
        let server = self.server().to_owned();

        Box::pin(async move {
            match tokio::time::timeout(ANSWER_MAX, sending).await {
                Ok(answer) => answer,
                Err(_) => Err(format!("{server}: no response within {ANSWER_MAX:?}").into()),
            }
        })
    }

    /// Sends a request of a command, and reads the whole answer.
    ///
    /// # Errors
    /// The server does not answer, or not `within` the time.
    pub async fn ask(
        &self,
        request: Request<Body>,
        within: Option<Duration>,
    ) -> Result<Response<Bytes>, Failure> {
        self.read_answer(self.clone().send_until_accepted(request).boxed(), within)
            .await
    }

    /// As [`Self::ask`] without a time limit, for a body that is produced while it is sent.
    ///
    /// # Errors
    /// The server does not answer, or the body fails.
    pub async fn upload(&self, request: Request<StreamedBody>) -> Result<Response<Bytes>, Failure> {
        let transmit = |transport: apiserver::RemoteApiClient, request| -> PendingResponse {
            Box::pin(async move { Ok(transport.upload(request).await?) })
        };

        self.read_answer(self.send_unlimited(request, COMMAND, transmit), None)
            .await
    }

    /// A server that answers 429 has not executed the request, and says when to send it again.
    async fn send_until_accepted(self, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (head, body) = request.into_parts();
        let began = tokio::time::Instant::now();
        let body = body.collect().await?.to_bytes();

        loop {
            let request = Request::from_parts(head.clone(), Body::from(body.clone()));
            let answer = self.send_unlimited(request, COMMAND, transmit).await?;

            match pause_after(&answer).filter(|pause| began.elapsed() + *pause < BUSY_MAX) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => return Ok(answer),
            }
        }
    }

    async fn read_answer(
        &self,
        sending: PendingResponse,
        within: Option<Duration>,
    ) -> Result<Response<Bytes>, Failure> {
        let asking = async {
            let (head, body) = sending.await?.into_parts();
            let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?;
            Ok::<_, BoxError>(Response::from_parts(head, body.to_bytes()))
        };

        let within = within.unwrap_or(Duration::MAX);

        let why = match tokio::time::timeout(within, asking).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => match error.downcast_ref::<apiserver::RemoteRequestError>() {
                Some(failed) if failed.url == self.server() => first_line(&failed.reason),
                _ => first_line(&error),
            },
            Err(_) => format!("no response within {within:?}"),
        };

        Err(Failure::new(
            FailureCode::Unavailable,
            format!("{} does not answer", self.server()),
        )
        .why(why)
        .fix("see `kontiki status` on a server"))
    }

    fn send_unlimited<B: hyper::body::Body + Send + 'static>(
        &self,
        mut request: Request<B>,
        user_agent: &'static str,
        transmit: fn(apiserver::RemoteApiClient, Request<B>) -> PendingResponse,
    ) -> PendingResponse {
        request
            .headers_mut()
            .insert(header::USER_AGENT, HeaderValue::from_static(user_agent));

        if let Some(path) = &self.user.token_file {
            match bearer(path) {
                Ok(token) => {
                    request.headers_mut().insert(header::AUTHORIZATION, token);
                }
                Err(why) => return std::future::ready(Err(why.into())).boxed(),
            }
        }

        let transport = self.transport.clone();
        let send = tower::service_fn(move |request| transmit(transport.clone(), request));

        let layers = ServiceBuilder::new()
            .option_layer(self.user.credential.as_ref())
            .option_layer(self.user.impersonation.as_ref());

        layers.service(send).oneshot(request).boxed()
    }
}

/// The body of an upload.
pub type StreamedBody = UnsyncBoxBody<Bytes, std::io::Error>;
/// An answer that has not begun yet.
pub type PendingResponse = BoxFuture<'static, Result<Response<Incoming>, BoxError>>;

fn merge(files: &[PathBuf]) -> Result<Kubeconfig, KubeconfigError> {
    let mut merged = Kubeconfig::default();

    for path in files {
        let failed = |error| KubeconfigError::Load {
            path: path.clone(),
            error: Box::new(error),
        };

        let mut next = Kubeconfig::read_from(path).map_err(failed)?;
        next.current_context.take_if(|name| name.is_empty());
        merged = merged.merge(next).map_err(failed)?;
    }

    Ok(merged)
}

fn transmit(transport: apiserver::RemoteApiClient, request: Request<Body>) -> PendingResponse {
    Box::pin(async move {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok(transport.stream(Request::from_parts(head, body)).await?)
    })
}

fn pause_after(answer: &Response<Incoming>) -> Option<Duration> {
    let seconds = answer
        .headers()
        .get(header::RETRY_AFTER)
        .filter(|_| answer.status() == 429)?;

    Some(Duration::from_secs(
        seconds.to_str().ok()?.parse::<u16>().ok()?.max(1).into(),
    ))
}

/// The connections with and without the certificate of the user.
fn transports(
    url: &str,
    authority: &str,
    config: &mut kube::Config,
) -> Result<[apiserver::RemoteApiClient; 2], KubeconfigError> {
    // Only the client's certificate is taken from the crate, and its verifier that accepts every server.
    config.root_cert = Some(Vec::new());
    let version_1 = take_version_1_identity(&mut config.auth_info);

    let identified = config
        .rustls_client_config()
        .map_err(KubeconfigError::of_client)?;

    let mut anonymous = apiserver::RemoteApiClient::trusting(authority).map_err(KubeconfigError::Tls)?;

    if config.accept_invalid_certs {
        let without = anonymous.client_auth_cert_resolver;
        anonymous = identified.clone();
        anonymous.client_auth_cert_resolver = without;
    }

    let mut tls = anonymous.clone();
    tls.client_auth_cert_resolver = version_1.unwrap_or(identified.client_auth_cert_resolver);

    // A resumed session has the identity of the first connection.
    tls.resumption = Resumption::default();
    let name = config.tls_server_name.as_deref().unwrap_or_default();

    Ok([
        apiserver::RemoteApiClient::new(url, name, tls).map_err(KubeconfigError::Tls)?,
        apiserver::RemoteApiClient::new(url, name, anonymous).map_err(KubeconfigError::Tls)?,
    ])
}

/// Removes a certificate of X.509 version 1 from a user, because the crate refuses it.
fn take_version_1_identity(user: &mut AuthInfo) -> Option<Arc<dyn ResolvesClientCert>> {
    let fields = json!(user);
    let certificate = material(&fields, "client-certificate").ok()??;
    let key = material(&fields, "client-key").ok()??;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).ok()?;
    let identity = access::pki::version_1_identity(&access::pki::certificates(&certificate), &key)?;

    user.client_certificate_data = None;
    user.client_key_data = None;
    Some(identity)
}

/// The way to the server. The field is removed, because the crate knows fewer forms of it.
fn route(cluster: &mut Cluster) -> Result<EgressRoute, KubeconfigError> {
    match cluster.proxy_url.take().filter(|url| !url.is_empty()) {
        Some(url) => match url.parse() {
            Ok(proxy) => Ok(EgressRoute::Through(proxy)),
            Err(error) => Err(KubeconfigError::ProxyUrl(Box::from(error))),
        },
        None => Ok(EgressRoute::of_environment()),
    }
}

/// Checks a cluster, and returns its URL and its authorities.
fn prepare_cluster(cluster: &mut Cluster, server: Option<&str>) -> Result<(String, String), KubeconfigError> {
    let url = server
        .or(cluster.server.as_deref())
        .unwrap_or_default()
        .to_owned();

    // Credentials are sent there.
    if !url.starts_with("https://") {
        return Err(KubeconfigError::NotHttps { url });
    }

    let authority = material(&json!(cluster), "certificate-authority")?;

    if authority.is_some() && cluster.insecure_skip_tls_verify == Some(true) {
        return Err(KubeconfigError::AuthorityAndInsecure);
    }

    cluster.server = Some(url.clone());
    cluster.certificate_authority = None;
    cluster.certificate_authority_data = authority.as_ref().map(|pem| STANDARD.encode(pem));
    Ok((url, authority.unwrap_or_default()))
}

/// Reads the files of a user, and returns that of the token. As in kubectl, it precedes a token, and a token a password.
fn prepare_user(user: &mut AuthInfo) -> Result<Option<PathBuf>, KubeconfigError> {
    let fields = json!(user);
    let certificate = material(&fields, "client-certificate")?;
    let key = material(&fields, "client-key")?;

    if certificate.is_some() != key.is_some() {
        return Err(KubeconfigError::IncompleteKeyPair);
    }

    user.client_certificate = None;
    user.client_key = None;
    user.client_certificate_data = certificate.map(|pem| STANDARD.encode(pem));
    user.client_key_data = key.map(|pem| STANDARD.encode(pem).into());

    let token = fields["token"]
        .as_str()
        .map(str::trim)
        .filter(|token| !token.is_empty());

    let token_file = user
        .token_file
        .take()
        .filter(|path| !path.is_empty())
        .map(PathBuf::from);

    user.token = token
        .filter(|_| token_file.is_none())
        .map(|token| token.to_owned().into());

    if token.is_some() || token_file.is_some() {
        user.username = None;
        user.exec = None;
        user.auth_provider = None;
    }

    if let Some(exec) = &mut user.exec
        && exec.interactive_mode != Some(ExecInteractiveMode::Always)
        && !std::io::stdin().is_terminal()
        && !std::io::stderr().is_terminal()
    {
        exec.interactive_mode = Some(ExecInteractiveMode::Never);
    }

    token_file.as_deref().map(bearer).transpose()?;
    Ok(token_file)
}

/// PEM from the kubeconfig (`NAME-data`) or from another file (`NAME`), also as editors and Windows save it.
fn material(fields: &Value, name: &'static str) -> Result<Option<String>, KubeconfigError> {
    let text = |name: &str| fields[name].as_str().filter(|text| !text.is_empty());

    let Some(inline) = text(&format!("{name}-data")) else {
        return text(name)
            .map(|path| text_file::read(path.as_ref()).map_err(KubeconfigError::ReadFile))
            .transpose();
    };

    let decoded = STANDARD
        .decode(inline.split_whitespace().collect::<String>())
        .ok();

    let pem = decoded.and_then(|bytes| text_file::decode(&bytes).ok());

    pem.map(Some).ok_or(KubeconfigError::NotPem { field: name })
}

fn bearer(path: &Path) -> Result<HeaderValue, KubeconfigError> {
    let token = text_file::read(path).map_err(KubeconfigError::ReadFile)?;
    let value = HeaderValue::from_str(&format!("Bearer {}", token.trim()));
    let mut value = value.map_err(|_| KubeconfigError::NotToken {
        path: path.to_owned(),
    })?;
    value.set_sensitive(true);
    Ok(value)
}
