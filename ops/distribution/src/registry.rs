//! Asks a registry which digest a name has, and whether a credential may pull it. It reads no layer, and a manifest only if the
//! registry does not name its digest.
//!
//! Upstream: `github.com/containerd/containerd/core/remotes/docker`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use api_objects::images::{is_digest, manifest};
use http::{Method, StatusCode, header};
use nodeagent::{ImageName, ImageSources, ManifestSource, PullLogin, RegistryLogin, RegistryTls};
use reqwest::{Client, RequestBuilder, Response, Url};
use sha2::{Digest as _, Sha256};
use values::percent::component;

/// The time for all requests about one name, and for one connection. A pull waits for them.
const RESOLVE_MAX: Duration = Duration::from_secs(10);
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Size of the response of a token service.
const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// The proxies of the server's environment.
#[derive(Clone, Debug, Default)]
pub struct Proxies {
    /// `HTTP_PROXY`.
    pub http: Option<String>,
    /// `HTTPS_PROXY`.
    pub https: Option<String>,
    /// The hosts that are reached without them, as in `NO_PROXY`.
    pub exceptions: String,
}

/// Asks registries with the mirrors, certificates and logins of the server's host.
pub struct Resolver {
    /// `None` if the settings cannot be read. Without its mirrors, the server might ask the wrong host.
    sources: Option<ImageSources>,
    proxies: Proxies,
    /// One for each of the TLS settings in registries.yaml, from its first use on.
    clients: Mutex<Vec<(RegistryTls, Client)>>,
}

/// What a registry has said about a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `login` is the index of the accepted one; `None` if the image needs no pull secret.
    Found { digest: String, login: Option<usize> },
    /// It does not have the image, or gives it to none of the logins.
    Refused,
    /// It cannot be reached, or has failed.
    Away,
}

/// Why a request has not returned a digest.
enum Failure {
    Refused,
    Away(String),
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::Away(error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")))
    }
}

impl Resolver {
    /// It opens no connection yet.
    pub fn new(sources: Option<ImageSources>, proxies: Proxies) -> Self {
        Self { sources, proxies, clients: Mutex::default() }
    }

    /// Tries the mirrors and the registry in their order, first without the logins of the pod.
    pub(crate) async fn resolve(&self, name: &ImageName, logins: &[PullLogin]) -> Answer {
        // A refusal counts also if another address of the registry is silent.
        let mut failed = Answer::Away;
        let asking = async {
            for source in
                self.sources.as_ref().map(|sources| sources.manifest_sources(name)).unwrap_or_default()
            {
                let of_pod = logins.iter().enumerate().filter(|_| source.is_registry);
                let mut attempts =
                    Vec::from_iter(source.logins.iter().map(|login| (None, Some(login.clone()))));
                attempts.extend(source.logins.is_empty().then_some((None, None)));
                attempts.extend(of_pod.map(|(index, entry)| (Some(index), Some(entry.login.clone()))));
                let mut is_refused = source.is_registry;
                for (index, login) in attempts {
                    match self.ask(&source, login.as_ref()).await {
                        Ok(digest)
                            if name.version.strip_prefix('@').is_none_or(|wanted| wanted == digest) =>
                        {
                            return Some(Answer::Found { digest, login: index });
                        }
                        Ok(_) | Err(Failure::Refused) => {}
                        Err(Failure::Away(why)) => {
                            tracing::info!(image = %name, why, "a registry or a mirror does not respond");
                            is_refused = false;
                            break;
                        }
                    }
                }
                if is_refused {
                    failed = Answer::Refused;
                }
            }
            None
        };
        let found = tokio::time::timeout(RESOLVE_MAX, asking).await;
        found.ok().flatten().unwrap_or(failed)
    }

    async fn ask(&self, source: &ManifestSource, login: Option<&RegistryLogin>) -> Result<String, Failure> {
        let (client, url) = (self.client(&source.tls)?, Url::parse(&source.url)?);
        let request = |method| {
            client.request(method, url.clone()).header(header::ACCEPT, manifest::MEDIA_TYPES.join(", "))
        };
        let (mut response, mut token, mut basic) = (request(Method::HEAD).send().await?, None, None);
        // As on a node, credentials go only to their host and to the token service that it names.
        if response.status() == StatusCode::UNAUTHORIZED && response.url().origin() == url.origin() {
            let challenges = response.headers().get_all(header::WWW_AUTHENTICATE).into_iter();
            let challenge = challenges.filter_map(|value| value.to_str().ok()).find_map(bearer_challenge);
            match challenge {
                Some(challenge) => token = Some(token_of(&client, &url, &challenge, login).await?),
                None => basic = Some(login.ok_or(Failure::Refused)?),
            }
        }
        let authorized = |method| match (&token, basic) {
            (Some(token), _) => request(method).bearer_auth(token),
            (None, login) => with_password(request(method), login),
        };
        if token.is_some() || basic.is_some() {
            response = authorized(Method::HEAD).send().await?;
        }
        if response.status() != StatusCode::METHOD_NOT_ALLOWED {
            let named = checked(response)?.headers().get("docker-content-digest").cloned();
            if let Some(digest) =
                named.as_ref().and_then(|value| value.to_str().ok()).filter(|text| is_digest(text))
            {
                return Ok(digest.to_owned());
            }
        }
        let bytes = body(checked(authorized(Method::GET).send().await?)?, manifest::BYTES_MAX).await?;
        // A proxy may respond with a page of its own.
        manifest::Manifest::parse(&bytes).map_err(Failure::Away)?;
        Ok(format!("sha256:{:x}", Sha256::digest(&bytes)))
    }

    fn client(&self, tls: &RegistryTls) -> Result<Client, Failure> {
        let mut clients = self.clients.lock().expect("no panic while held");
        if let Some((_, client)) = clients.iter().find(|(settings, _)| settings == tls) {
            return Ok(client.clone());
        }
        let roots = match &tls.authority {
            Some(file) => reqwest::Certificate::from_pem_bundle(&std::fs::read(file)?)?,
            None => Vec::new(),
        };
        let client = match self.builder(tls)?.tls_certs_merge(roots.clone()).build() {
            Ok(client) => client,
            // The host has no CA certificates.
            Err(_) => self.builder(tls)?.tls_certs_only(roots).build()?,
        };
        clients.push((tls.clone(), client.clone()));
        Ok(client)
    }

    fn builder(&self, tls: &RegistryTls) -> Result<reqwest::ClientBuilder, Failure> {
        let builder = Client::builder().no_proxy().connect_timeout(CONNECT_MAX).pool_max_idle_per_host(0);
        let mut builder =
            builder.user_agent("kontiki").tls_danger_accept_invalid_certs(tls.skips_verification);
        if let Some((chain, key)) = &tls.client {
            let pem = [std::fs::read(chain)?, std::fs::read(key)?].join(&b'\n');
            builder = builder.identity(reqwest::Identity::from_pem(&pem)?);
        }
        let Proxies { http, https, exceptions } = &self.proxies;
        for proxy in http.iter().map(reqwest::Proxy::http).chain(https.iter().map(reqwest::Proxy::https)) {
            builder = builder.proxy(proxy?.no_proxy(reqwest::NoProxy::from_string(exceptions)));
        }
        Ok(builder)
    }
}

/// Gets a token from the service that the registry at `registry` has named.
async fn token_of(
    client: &Client,
    registry: &Url,
    challenge: &BTreeMap<String, String>,
    login: Option<&RegistryLogin>,
) -> Result<String, Failure> {
    if let Some(login) = login.filter(|login| !login.registry_token.is_empty()) {
        return Ok(login.registry_token.clone());
    }
    let mut realm = Url::parse(challenge.get("realm").map_or("", String::as_str))?;
    if realm.scheme() != "https" && registry.scheme() == "https" {
        return Err(Failure::Away("its token service does not use HTTPS".to_owned()));
    }
    let repository =
        registry.path().rsplit_once("/manifests/").unwrap_or_default().0.trim_start_matches("/v2/");
    let scope = challenge.get("scope").cloned().unwrap_or_else(|| format!("repository:{repository}:pull"));
    let service = challenge.get("service").map_or("", String::as_str);
    let request = match login.filter(|login| !login.identity_token.is_empty()) {
        Some(login) => {
            let [token, service, scope] = [login.identity_token.as_str(), service, &scope].map(component);
            let form = format!(
                "grant_type=refresh_token&client_id=kontiki&refresh_token={token}&service={service}&scope={scope}"
            );
            client.post(realm).header(header::CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
        }
        None => {
            realm.query_pairs_mut().append_pair("service", service).append_pair("scope", &scope);
            with_password(client.get(realm), login)
        }
    };
    let granted: json_tree::Value =
        serde_json::from_slice(&body(checked(request.send().await?)?, TOKEN_BYTES_MAX).await?)?;
    let token = ["token", "access_token"]
        .into_iter()
        .find_map(|field| granted[field].as_str().filter(|text| !text.is_empty()));
    token.map(str::to_owned).ok_or_else(|| Failure::Away("its token service has sent no token".to_owned()))
}

fn with_password(request: RequestBuilder, login: Option<&RegistryLogin>) -> RequestBuilder {
    match login {
        Some(login) => request.basic_auth(&login.username, Some(&login.password)),
        None => request,
    }
}

fn checked(response: Response) -> Result<Response, Failure> {
    match response.status() {
        StatusCode::OK => Ok(response),
        StatusCode::BAD_REQUEST
        | StatusCode::UNAUTHORIZED
        | StatusCode::FORBIDDEN
        | StatusCode::NOT_FOUND => Err(Failure::Refused),
        status => Err(Failure::Away(format!("it responds with {status}"))),
    }
}

async fn body(mut response: Response, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        bytes.extend_from_slice(&chunk);
        if bytes.len() as u64 > bytes_max {
            return Err(Failure::Away(format!("its response has more than {bytes_max} bytes")));
        }
    }
    Ok(bytes)
}

/// The parameters of `Bearer realm="…",service="…",scope="…"`. A value in quotes may contain commas.
fn bearer_challenge(header: &str) -> Option<BTreeMap<String, String>> {
    let (_, mut rest) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;
    let mut parameters = BTreeMap::new();
    while let Some((name, tail)) = rest.split_once('=') {
        let value;
        (value, rest) = match tail.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => tail.split_once(',').unwrap_or((tail, "")),
        };
        parameters.insert(name.trim_matches([',', ' ']).to_ascii_lowercase(), value.to_owned());
    }
    Some(parameters)
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    /// A registry with a token service, which gives `private` only to the user `ann`.
    async fn respond(request: axum::extract::Request) -> axum::response::Response {
        let header =
            |name| request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let (path, credential) = (request.uri().path(), header(header::AUTHORIZATION));
        let challenge = format!(
            r#"Bearer realm="http://{}/token", service=r,scope="a:b:pull,push""#,
            header(header::HOST)
        );
        match (path.split('/').nth(2).unwrap_or(path), credential) {
            ("/token", _) if request.uri().query() != Some("service=r&scope=a%3Ab%3Apull%2Cpush") => {
                StatusCode::IM_A_TEAPOT.into_response()
            }
            ("/token", "") => r#"{"token": "anonymous"}"#.into_response(),
            ("/token", "Basic YW5uOmFubg==") => r#"{"access_token": "ann"}"#.into_response(),
            ("busy", _) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
            ("page", _) => "a page of a proxy".into_response(),
            ("public", "Bearer anonymous") | ("private", "Bearer ann") => {
                [("docker-content-digest", format!("sha256:{}", "a".repeat(64)))].into_response()
            }
            _ => (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)]).into_response(),
        }
    }

    #[tokio::test]
    async fn a_refusal_differs_from_an_outage() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
        let resolver = Resolver::new(Some(ImageSources::default()), Proxies::default());
        let found = |login| Answer::Found { digest: format!("sha256:{}", "a".repeat(64)), login };
        let other = format!("public@sha256:{}", "b".repeat(64));
        for (image, users, expected) in [
            ("public:1", "ann", found(None)),
            ("private:1", "eve ann", found(Some(1))),
            ("private:1", "eve", Answer::Refused),
            ("private:1", "", Answer::Refused),
            (other.as_str(), "", Answer::Refused),
            ("busy:1", "ann", Answer::Away),
            ("page:1", "", Answer::Away),
        ] {
            let login = |user: &str| PullLogin {
                login: RegistryLogin {
                    username: user.into(),
                    password: user.into(),
                    ..RegistryLogin::default()
                },
                secret: user.into(),
                hash: user.into(),
            };
            let (name, logins) =
                (ImageName::parse(&format!("{address}/{image}")), users.split_whitespace().map(login));
            assert_eq!(
                resolver.resolve(&name.unwrap(), &Vec::from_iter(logins)).await,
                expected,
                "{image} {users}"
            );
        }
    }
}
