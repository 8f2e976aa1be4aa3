//! Asks a registry which digest a name has, and whether a credential may pull it. It reads no layer, and a manifest only if its
//! digest is new.
//!
//! Upstream: `github.com/containerd/containerd/core/remotes/docker`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use api_objects::images::manifest;
use dialer::proxy::Proxies;
use http::{Method, StatusCode, header};
use nodeagent::{ImageName, ImageSources, ManifestSource, PullLogin, RegistryLogin, RegistryTls};
use reqwest::{Client, RequestBuilder, Response, Url};
use sha2::{Digest as _, Sha256};
use values::percent::component;

use crate::addresses::{self, AddressScope, ScopedResolver};

/// The time for all requests about one name, and for one connection. A pull waits for them.
const RESOLVE_MAX: Duration = Duration::from_secs(10);
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Size of the response of a token service.
const TOKEN_BYTES_MAX: u64 = 64 << 10;
/// Number of redirects that a request for a manifest follows.
const REDIRECTS_MAX: usize = 5;

/// Asks registries with the mirrors, certificates and logins of the server's host.
pub struct DigestResolver {
    /// `None` if the settings cannot be read. Without its mirrors, the server might ask the wrong host.
    sources: Option<ImageSources>,
    /// The hosts in registries.yaml.
    named: Vec<String>,
    proxies: Proxies,
    /// One for each of the TLS settings in registries.yaml, and for each reach, from its first use on.
    clients: Mutex<Vec<(RegistryTls, AddressScope, Client)>>,
}

/// The requests to one registry or mirror.
struct RegistrySession<'a> {
    resolver: &'a DigestResolver,
    tls: &'a RegistryTls,
    /// The URL of the manifest.
    url: Url,
}

/// The answer to the challenge of one host.
enum RegistryGrant<'a> {
    Token(String),
    Password(&'a RegistryLogin),
}

/// What a registry has said about a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DigestResolution {
    /// `login` is the index of the accepted one; `None` if the image needs no pull secret.
    Found { digest: String, login: Option<usize> },
    /// It does not have the image, or gives it to none of the logins.
    Refused,
    /// It cannot be reached, or has failed.
    Unavailable,
}

/// Why a request has not returned a digest.
enum DigestError {
    Refused,
    Unavailable(String),
}

impl<E: std::error::Error> From<E> for DigestError {
    fn from(error: E) -> Self {
        let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
        Self::Unavailable(cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}")))
    }
}

impl DigestResolver {
    /// It opens no connection yet.
    pub fn new(sources: Option<ImageSources>, proxies: Proxies) -> Self {
        let named = sources
            .as_ref()
            .map(ImageSources::named_hosts)
            .unwrap_or_default();

        Self {
            sources,
            named,
            proxies,
            clients: Mutex::default(),
        }
    }

    /// Tries the mirrors and the registry in their order, first without the logins of the pod. The registry has to show the manifest
    /// of a digest that is not `known`. The list then has that digest, and those of the entries of an index.
    pub(crate) async fn resolve(
        &self,
        name: &ImageName,
        logins: &[PullLogin],
        known: &[String],
    ) -> (DigestResolution, Vec<String>) {
        // A refusal counts also if another address of the registry is silent.
        let mut failed = DigestResolution::Unavailable;

        let asking = async {
            for source in self
                .sources
                .as_ref()
                .map(|sources| sources.manifest_sources(name))
                .unwrap_or_default()
            {
                let of_pod = logins.iter().enumerate().filter(|_| source.is_registry);

                let mut attempts: Vec<_> = source
                    .logins
                    .iter()
                    .map(|login| (None, Some(login.clone())))
                    .collect();

                attempts.extend(source.logins.is_empty().then_some((None, None)));
                attempts.extend(of_pod.map(|(index, entry)| (Some(index), Some(entry.login.clone()))));

                for (index, login) in attempts {
                    match self.ask(&source, login.as_ref(), known).await {
                        Ok((digest, new))
                            if name
                                .version
                                .strip_prefix('@')
                                .is_none_or(|wanted| wanted == digest) =>
                        {
                            return Some((DigestResolution::Found { digest, login: index }, new));
                        }
                        Ok(_) | Err(DigestError::Refused) if source.is_registry => {
                            failed = DigestResolution::Refused
                        }
                        Ok(_) | Err(DigestError::Refused) => {}
                        Err(DigestError::Unavailable(why)) => {
                            tracing::info!(image = %name, why, "a registry or a mirror does not respond");

                            // The author of a pod can make its login fail, which must not undo the refusal before it.
                            if index.is_none() {
                                failed = DigestResolution::Unavailable;
                                break;
                            }
                        }
                    }
                }
            }

            None
        };

        let found = tokio::time::timeout(RESOLVE_MAX, asking).await;
        found.ok().flatten().unwrap_or((failed, Vec::new()))
    }

    async fn ask(
        &self,
        source: &ManifestSource,
        login: Option<&RegistryLogin>,
        known: &[String],
    ) -> Result<(String, Vec<String>), DigestError> {
        let session = RegistrySession {
            resolver: self,
            tls: &source.tls,
            url: Url::parse(&source.url)?,
        };

        let mut response = session.manifest(Method::HEAD, &[]).await?;
        let mut grants: Vec<(Url, RegistryGrant<'_>)> = Vec::new();

        // A host to which the registry redirects may have a challenge of its own. Each host is answered once.
        while response.status() == StatusCode::UNAUTHORIZED && grants.len() <= REDIRECTS_MAX {
            let origin = response.url().origin();

            if grants.iter().any(|(answered, _)| answered.origin() == origin) {
                break;
            }

            // As on a node, credentials go only to their host and to the token service that it names.
            let login = login.filter(|_| origin == session.url.origin());
            let challenges = response.headers().get_all(header::WWW_AUTHENTICATE).into_iter();

            let challenge = challenges
                .filter_map(|value| value.to_str().ok())
                .find_map(bearer_challenge);

            let grant = match challenge {
                Some(challenge) => RegistryGrant::Token(session.token(&challenge, login).await?),
                None => RegistryGrant::Password(login.ok_or(DigestError::Refused)?),
            };

            grants.push((response.url().clone(), grant));
            response = session.manifest(Method::HEAD, &grants).await?;
        }

        if response.status() != StatusCode::METHOD_NOT_ALLOWED {
            let named = checked(response)?.headers().get("docker-content-digest").cloned();

            // Registries count a GET as a pull.
            if let Some(digest) = known
                .iter()
                .find(|digest| named.as_ref().is_some_and(|named| named == digest.as_str()))
            {
                return Ok((digest.clone(), Vec::new()));
            }
        }

        let response = checked(session.manifest(Method::GET, &grants).await?)?;
        let bytes = body(response, manifest::BYTES_MAX).await?;

        // A proxy may respond with a page of its own.
        let root = manifest::ImageManifest::parse(&bytes)
            .map_err(|why| DigestError::Unavailable(why.to_string()))?;
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));

        let entries = root
            .parts
            .iter()
            .filter(|_| root.config.is_none())
            .map(|entry| entry.digest.clone());

        let new = entries
            .chain([digest.clone()])
            .filter(|_| !known.contains(&digest))
            .collect();

        Ok((digest, new))
    }

    fn client(&self, tls: &RegistryTls, reach: AddressScope) -> Result<Client, DigestError> {
        let mut clients = self.clients.lock().expect("no panic while held");

        if let Some((.., client)) = clients
            .iter()
            .find(|(settings, own, _)| settings == tls && *own == reach)
        {
            return Ok(client.clone());
        }

        let roots = match &tls.authority {
            Some(file) => reqwest::Certificate::from_pem_bundle(&std::fs::read(file)?)?,
            None => Vec::new(),
        };

        let client = match self.builder(tls, reach)?.tls_certs_merge(roots.clone()).build() {
            Ok(client) => client,
            // The host has no CA certificates.
            Err(_) => self.builder(tls, reach)?.tls_certs_only(roots).build()?,
        };

        clients.push((tls.clone(), reach, client.clone()));
        Ok(client)
    }

    fn builder(&self, tls: &RegistryTls, reach: AddressScope) -> Result<reqwest::ClientBuilder, DigestError> {
        let builder = Client::builder()
            .connect_timeout(CONNECT_MAX)
            .pool_max_idle_per_host(0);

        let builder = builder.redirect(reqwest::redirect::Policy::none());

        let mut builder = builder
            .user_agent("kontiki")
            .tls_danger_accept_invalid_certs(tls.skips_verification);

        if let Some((chain, key)) = &tls.client {
            let pem = [std::fs::read(chain)?, std::fs::read(key)?].join(&b'\n');
            builder = builder.identity(reqwest::Identity::from_pem(&pem)?);
        }

        let proxies = self.proxies.urls().filter_map(addresses::proxy_host).collect();

        Ok(self
            .proxies
            .apply(builder)?
            .dns_resolver(ScopedResolver { reach, proxies }))
    }
}

impl RegistrySession<'_> {
    /// Every request begins here, so that its address is checked.
    fn request(&self, method: Method, target: Url) -> Result<RequestBuilder, DigestError> {
        let reach = addresses::check(&self.resolver.named, &self.url, &target)
            .map_err(|refusal| DigestError::Unavailable(refusal.to_string()))?;

        Ok(self.resolver.client(self.tls, reach)?.request(method, target))
    }

    /// Follows redirects. Each host gets only the answer to its own challenge.
    async fn manifest(
        &self,
        method: Method,
        grants: &[(Url, RegistryGrant<'_>)],
    ) -> Result<Response, DigestError> {
        let mut target = self.url.clone();

        for _ in 0..=REDIRECTS_MAX {
            let request = self.request(method.clone(), target.clone())?;
            let request = request.header(header::ACCEPT, manifest::MEDIA_TYPES.join(", "));

            let request = match grants.iter().find(|(host, _)| host.origin() == target.origin()) {
                Some((_, RegistryGrant::Token(token))) => request.bearer_auth(token),
                Some((_, RegistryGrant::Password(login))) => with_password(request, Some(login)),
                None => request,
            };

            let response = send(request).await?;

            let location = response
                .headers()
                .get(header::LOCATION)
                .and_then(|value| value.to_str().ok());

            match location.filter(|_| response.status().is_redirection()) {
                Some(location) => target = target.join(location)?,
                None => return Ok(response),
            }
        }

        Err(DigestError::Unavailable(format!(
            "it redirects more than {REDIRECTS_MAX} times"
        )))
    }

    /// Gets a token from the service that the registry has named. It follows no redirect, because the registry gets the result.
    async fn token(
        &self,
        challenge: &BTreeMap<String, String>,
        login: Option<&RegistryLogin>,
    ) -> Result<String, DigestError> {
        if let Some(login) = login.filter(|login| !login.registry_token.is_empty()) {
            return Ok(login.registry_token.clone());
        }

        let mut realm = Url::parse(challenge.get("realm").map_or("", String::as_str))?;

        let repository = self
            .url
            .path()
            .rsplit_once("/manifests/")
            .unwrap_or_default()
            .0
            .trim_start_matches("/v2/");

        let scope = challenge
            .get("scope")
            .cloned()
            .unwrap_or_else(|| format!("repository:{repository}:pull"));

        let service = challenge.get("service").map_or("", String::as_str);

        let request = if let Some(login) = login.filter(|login| !login.identity_token.is_empty()) {
            let [token, service, scope] = [login.identity_token.as_str(), service, &scope].map(component);

            let form = format!(
                "grant_type=refresh_token&client_id=kontiki&refresh_token={token}&service={service}&scope={scope}"
            );

            self.request(Method::POST, realm)?
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(form)
        } else {
            realm
                .query_pairs_mut()
                .append_pair("service", service)
                .append_pair("scope", &scope);

            with_password(self.request(Method::GET, realm)?, login)
        };

        let granted: json_tree::Value =
            serde_json::from_slice(&body(checked(send(request).await?)?, TOKEN_BYTES_MAX).await?)?;

        let token = ["token", "access_token"]
            .into_iter()
            .find_map(|field| granted[field].as_str().filter(|text| !text.is_empty()));

        token
            .map(str::to_owned)
            .ok_or_else(|| DigestError::Unavailable("its token service has sent no token".to_owned()))
    }
}

/// A credential that fits into no request does not mean that the registry is away.
async fn send(request: RequestBuilder) -> Result<Response, DigestError> {
    request.send().await.map_err(|error| {
        if error.is_builder() {
            DigestError::Refused
        } else {
            error.into()
        }
    })
}

fn with_password(request: RequestBuilder, login: Option<&RegistryLogin>) -> RequestBuilder {
    match login {
        Some(login) => request.basic_auth(&login.username, Some(&login.password)),
        None => request,
    }
}

fn checked(response: Response) -> Result<Response, DigestError> {
    match response.status() {
        StatusCode::OK => Ok(response),
        StatusCode::BAD_REQUEST
        | StatusCode::UNAUTHORIZED
        | StatusCode::FORBIDDEN
        | StatusCode::NOT_FOUND => Err(DigestError::Refused),
        status => Err(DigestError::Unavailable(format!("it responds with {status}"))),
    }
}

async fn body(mut response: Response, bytes_max: u64) -> Result<Vec<u8>, DigestError> {
    let mut bytes = Vec::new();

    while let Some(chunk) = response.chunk().await? {
        bytes.extend_from_slice(&chunk);

        if bytes.len() as u64 > bytes_max {
            return Err(DigestError::Unavailable(format!(
                "its response has more than {bytes_max} bytes"
            )));
        }
    }

    Ok(bytes)
}

/// The parameters of `Bearer realm="…",service="…",scope="…"`. A value in quotes may contain commas.
fn bearer_challenge(header: &str) -> Option<BTreeMap<String, String>> {
    let (_, mut rest) = header
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))?;

    let mut parameters = BTreeMap::new();

    while let Some((name, tail)) = rest.split_once('=') {
        let value;

        (value, rest) = match tail.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => tail.split_once(',').unwrap_or((tail, "")),
        };

        parameters.insert(
            name.trim_matches([',', ' ']).to_ascii_lowercase(),
            value.to_owned(),
        );
    }

    Some(parameters)
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;

    use super::*;

    const INDEX: &str = r#"{"schemaVersion": 2, "manifests": []}"#;

    /// A registry with a token service, which gives `private` only to the user `ann`.
    async fn respond(request: axum::extract::Request) -> axum::response::Response {
        let header = |name| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };

        let path = request.uri().path();
        let credential = header(header::AUTHORIZATION);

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
            ("/token", "Basic YmFkOmJhZA==") => r#"{"token": "a\nb"}"#.into_response(),
            ("/token", "Basic b2RkOm9kZA==") => StatusCode::BAD_GATEWAY.into_response(),
            ("moved", "Bearer anonymous") => {
                axum::response::Redirect::temporary("/v2/public/manifests/1").into_response()
            }
            ("public", "Bearer anonymous") | ("private", "Bearer ann") => (
                [("docker-content-digest", format!("sha256:{}", "a".repeat(64)))],
                INDEX,
            )
                .into_response(),
            _ => (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, challenge)]).into_response(),
        }
    }

    async fn serve(router: axum::Router) -> std::net::SocketAddr {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, router).into_future());
        address
    }

    #[tokio::test]
    async fn a_redirect_leads_only_to_an_allowed_host_and_without_the_login() {
        let requests = std::sync::Arc::new(Mutex::new(0));
        let counter = requests.clone();

        let counting = move |request: axum::extract::Request| {
            *counter.lock().unwrap() += 1;
            respond(request)
        };

        let back = serve(axum::Router::new().fallback(counting)).await;

        let redirect = move |uri: http::Uri| async move {
            axum::response::Redirect::temporary(&format!("http://{back}{uri}"))
        };

        let front = serve(axum::Router::new().fallback(redirect)).await;
        let mut resolver = DigestResolver::new(Some(ImageSources::default()), Proxies::default());
        let name = |image: &str| ImageName::parse(&format!("{front}/{image}:1")).unwrap();
        resolver.named.push(front.to_string());

        assert_eq!(
            resolver.resolve(&name("public"), &[], &[]).await.0,
            DigestResolution::Unavailable
        );

        assert_eq!(*requests.lock().unwrap(), 0);
        resolver.named.push(back.to_string());

        assert!(matches!(
            resolver.resolve(&name("public"), &[], &[]).await.0,
            DigestResolution::Found { login: None, .. }
        ));

        assert_eq!(
            resolver.resolve(&name("private"), &[login("ann")], &[]).await.0,
            DigestResolution::Refused
        );
    }

    fn login(user: &str) -> PullLogin {
        let login = RegistryLogin {
            username: user.into(),
            password: user.into(),
            ..RegistryLogin::default()
        };

        PullLogin {
            login,
            secret: user.into(),
            hash: user.into(),
        }
    }

    #[tokio::test]
    async fn a_refusal_differs_from_an_outage() {
        let address = serve(axum::Router::new().fallback(respond)).await;
        let mut resolver = DigestResolver::new(Some(ImageSources::default()), Proxies::default());
        let public = ImageName::parse(&format!("{address}/public:1")).unwrap();

        assert_eq!(
            resolver.resolve(&public, &[], &[]).await.0,
            DigestResolution::Unavailable
        );

        resolver.named.push(address.to_string());

        // The digest in the header counts only if its manifest was read before.
        let claimed = format!("sha256:{}", "a".repeat(64));
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(INDEX)));

        let found = |login| DigestResolution::Found {
            digest: digest.clone(),
            login,
        };

        assert_eq!(
            resolver.resolve(&public, &[], &[]).await,
            (found(None), vec![digest.clone()])
        );

        let again = resolver
            .resolve(&public, &[], std::slice::from_ref(&claimed))
            .await;

        assert_eq!(
            again,
            (
                DigestResolution::Found {
                    digest: claimed,
                    login: None
                },
                Vec::new()
            )
        );

        let other = format!("public@sha256:{}", "b".repeat(64));

        for (image, users, expected) in [
            ("public:1", "ann", found(None)),
            ("private:1", "eve ann", found(Some(1))),
            ("private:1", "eve", DigestResolution::Refused),
            ("private:1", "bad", DigestResolution::Refused),
            ("private:1", "odd", DigestResolution::Refused),
            ("private:1", "odd ann", found(Some(1))),
            ("moved:1", "", found(None)),
            ("private:1", "", DigestResolution::Refused),
            (other.as_str(), "", DigestResolution::Refused),
            ("busy:1", "ann", DigestResolution::Unavailable),
            ("page:1", "", DigestResolution::Unavailable),
        ] {
            let name = ImageName::parse(&format!("{address}/{image}"));
            let logins = users.split_whitespace().map(login);

            assert_eq!(
                resolver
                    .resolve(&name.unwrap(), &logins.into_iter().collect::<Vec<_>>(), &[])
                    .await
                    .0,
                expected,
                "{image} {users}"
            );
        }
    }
}
