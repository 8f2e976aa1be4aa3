//! The client for token issuers, webhooks, extenders, trace collectors and commands, with limits for time and size. It behaves
//! as Go's client, except where a redirect would leave TLS, reveal a credential or drop a request unnoticed.
//!
//! reqwest cannot expect another name in a certificate than that of the URL, and it fails where Go accepts the end of TLS without
//! an alert.
//!
//! Upstream: `net/http`, `k8s.io/client-go/rest`.

mod connections;

use super::credential::{self, HeaderCredential};
use super::proxy::EgressRoute;
use super::{host_roots, url};
use access::pki::trusting;
use bytes::Bytes;
use connections::{DialTarget, HttpsPool};
use http::header::{
    ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_TYPE, HOST, HeaderName, HeaderValue,
    LOCATION, RETRY_AFTER, USER_AGENT,
};
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

/// Time limit of a request, as upstream.
const ANSWER_SECONDS_MAX: u64 = 30;
/// Largest answer, unless a client sets another limit. It is that of any document, and has room for a patch that replaces
/// the largest body in base64.
pub(crate) const ANSWER_BYTES_MAX: usize = values::budget::DOCUMENT.bytes;
/// Number of requests for one call that is redirected, as in Go.
const REQUESTS_MAX: usize = 10;
/// The body of a redirect is read up to this size, so that its connection can be used again.
const REDIRECT_BYTES_MAX: usize = 2 << 10;
/// Number of times that a request is repeated because its answer asks for it, as upstream.
pub(super) const RETRIES_MAX: usize = 10;

/// Why a request got no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HttpsError {
    /// The PEM contains no usable certificate.
    #[error("{0}")]
    Certificates(String),
    /// The URL is not `https://HOST…`.
    #[error("not an https URL: {0:?}")]
    Url(String),
    /// The server or its proxy has accepted no connection.
    #[error("{0}")]
    Dial(String),
    /// The server has closed the connection before the end of its answer.
    #[error("{0}")]
    Lost(String),
    /// The TLS handshake or the transfer failed for another reason.
    #[error("{0}")]
    Transport(String),
    /// The body exceeds the limit, before or after it is decompressed.
    #[error("the response has more than {0} bytes")]
    TooLarge(usize),
    /// The time limit was exceeded.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// A client with its trusted authorities and credentials.
#[derive(Clone)]
pub(crate) struct HttpsClient {
    connections: HttpsPool,
    credential: Option<HeaderCredential>,
    /// Whether it has a client certificate.
    has_certificate: bool,
    /// Size limit of an answer.
    answer_max: usize,
    /// Whether a URL may begin with `http://`.
    allows_plain: bool,
    /// Firewalls in front of public servers refuse a request without one.
    user_agent: &'static str,
}

/// The status and the whole body of a response.
pub(crate) struct HttpsResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
    /// The target of a redirect.
    location: Option<String>,
    /// The pause after which an overloaded or failing server wants the request again.
    pub(super) retry_after: Option<Duration>,
}

/// A request, and the redirects that it follows.
struct HttpsCall<'a> {
    url: &'a str,
    /// Where the server of the URL is, if its name does not say that.
    address: Option<(String, u16)>,
    /// The document of a POST; `None` for a GET.
    body: Option<Bytes>,
    /// A token for the host of the URL and its subdomains.
    bearer: Option<HeaderValue>,
    /// Whether it follows redirects to other servers. Upstream's client would present its credentials to any.
    may_leave: bool,
    /// Whether it follows 301, 302 and 303, which turn a POST into a GET. The caller must then notice an answer that has
    /// nothing to do with what was posted.
    may_get: bool,
}

impl HttpsClient {
    /// Trusts the authorities in `roots` (PEM), or those of the host if it is empty. Presents `client` (PEM of certificate
    /// and key), if set. It uses the proxy of the server.
    pub(crate) fn new(roots: &str, client: Option<(&str, &str)>) -> Result<Self, HttpsError> {
        let wrong = |error: &dyn std::fmt::Display| HttpsError::Certificates(error.to_string());

        let client = match client {
            None => None,
            Some((chain, key)) => {
                let chain = CertificateDer::pem_slice_iter(chain.as_bytes()).collect::<Result<Vec<_>, _>>();
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|error| wrong(&error))?;
                Some((chain.map_err(|error| wrong(&error))?, key))
            }
        };

        let config = trusting(authorities(roots)?, client).map_err(|error| wrong(&error))?;
        Ok(Self::of(config).with_route(EgressRoute::ServerProxy))
    }

    /// A client for a server without TLS, which it reaches directly. It trusts no authority.
    pub(crate) fn plain() -> Result<Self, HttpsError> {
        let config = trusting([], None).map_err(|error| HttpsError::Certificates(error.to_string()))?;

        Ok(Self {
            allows_plain: true,
            ..Self::of(config)
        })
    }

    /// A client that uses no proxy.
    pub(super) fn of(config: rustls::ClientConfig) -> Self {
        Self {
            has_certificate: config.client_auth_cert_resolver.has_certs(),
            connections: HttpsPool::new(TlsConnector::from(Arc::new(config))),
            credential: None,
            answer_max: ANSWER_BYTES_MAX,
            allows_plain: false,
            user_agent: super::USER_AGENT,
        }
    }

    pub(super) fn with_route(mut self, route: EgressRoute) -> Self {
        self.connections.route = route;
        self
    }

    /// Adds a credential to each request.
    pub(super) fn with_credential(self, credential: Option<HeaderCredential>) -> Self {
        Self { credential, ..self }
    }

    pub(super) fn with_user_agent(self, user_agent: &'static str) -> Self {
        Self { user_agent, ..self }
    }

    /// Keeps connections open for the next requests.
    pub(super) fn keeping_connections(mut self) -> Self {
        self.connections.keep_idle();
        self
    }

    /// Accepts answers of this size in bytes.
    pub(super) fn with_answer_max(self, answer_max: usize) -> Self {
        Self { answer_max, ..self }
    }

    /// Expects this name in the server's certificate. The empty name stands for the host of the URL.
    pub(super) fn with_server_name(mut self, name: &str) -> Result<Self, HttpsError> {
        let name = (!name.is_empty())
            .then(|| ServerName::try_from(name.to_owned()))
            .transpose();

        self.connections.server_name = name.map_err(|error| HttpsError::Certificates(error.to_string()))?;
        Ok(self)
    }

    /// Sends a GET request, with a bearer token unless that is empty.
    pub(crate) async fn get(&self, url: &str, token: &str) -> Result<HttpsResponse, HttpsError> {
        let bearer = (!token.is_empty()).then(|| credential::bearer(token)).transpose();
        let bearer = bearer.map_err(|error| failed(&error))?;
        let may_leave = self.is_anonymous();

        let call = HttpsCall {
            url,
            address: None,
            body: None,
            bearer,
            may_leave,
            may_get: true,
        };

        within(Duration::from_secs(ANSWER_SECONDS_MAX), self.ask(&call)).await
    }

    /// Posts a JSON document that only the server of the URL may get. Repeats it if the answer asks for a pause that ends
    /// within the time limit.
    pub(crate) async fn post(
        &self,
        url: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<HttpsResponse, HttpsError> {
        let call = HttpsCall {
            url,
            address: None,
            body: Some(body),
            bearer: None,
            may_leave: false,
            may_get: false,
        };

        let began = Instant::now();
        let mut retries = 0;

        let attempts = async {
            loop {
                let answer = self.ask(&call).await?;
                let left = timeout.saturating_sub(began.elapsed());

                match answer
                    .retry_after
                    .filter(|pause| retries < RETRIES_MAX && *pause < left)
                {
                    Some(pause) => tokio::time::sleep(pause).await,
                    None => return Ok(answer),
                }

                retries += 1;
            }
        };

        within(timeout, attempts).await
    }

    /// Posts a review whose answer repeats its uid, to the server at an address; without one, to the host of the URL. A client
    /// without credentials also follows redirects to other servers. The caller sets the time limit.
    pub(super) async fn post_review(
        &self,
        address: Option<(String, u16)>,
        url: &str,
        body: Bytes,
    ) -> Result<HttpsResponse, HttpsError> {
        let may_leave = self.is_anonymous();

        self.ask(&HttpsCall {
            url,
            address,
            body: Some(body),
            bearer: None,
            may_leave,
            may_get: true,
        })
        .await
    }

    /// Sends a request to the server of its URL, and returns as soon as the answer begins. The body may last for ever.
    pub(crate) async fn stream(&self, request: Request<Bytes>) -> Result<Response<Incoming>, HttpsError> {
        self.send(None, request).await
    }

    /// Like [`Self::stream`] for a body that is produced while it is sent. It cannot be sent twice, so it gets a new connection.
    pub(super) async fn upload(
        &self,
        mut request: Request<UnsyncBoxBody<Bytes, std::io::Error>>,
    ) -> Result<Response<Incoming>, HttpsError> {
        let destination = self.prepare(&mut request)?;
        self.connections.send_once(&destination, request).await
    }

    fn is_anonymous(&self) -> bool {
        self.credential.is_none() && !self.has_certificate
    }

    async fn ask(&self, call: &HttpsCall<'_>) -> Result<HttpsResponse, HttpsError> {
        let mut url = call.url.to_owned();
        let mut body = call.body.clone();
        let mut bearer = call.bearer.clone();

        for _ in 0..REQUESTS_MAX {
            let address = call
                .address
                .clone()
                .filter(|_| url::is_same_origin(call.url, &url));

            let request = self.request(&url, body.clone(), bearer.clone()).await?;
            let answer = self.read(self.send(address, request).await?).await?;

            let Some(location) = &answer.location else {
                return Ok(answer);
            };

            url = url::redirected(&url, location);

            let repeats = matches!(
                answer.status,
                StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT
            );

            if !((repeats || call.may_get) && (call.may_leave || url::is_same_origin(call.url, &url))) {
                return Ok(answer);
            }

            body = body.filter(|_| repeats);
            bearer = bearer.filter(|_| url::is_within_domain(call.url, &url));
        }

        Err(HttpsError::Transport(format!(
            "stopped after {REQUESTS_MAX} redirects"
        )))
    }

    async fn request(
        &self,
        url: &str,
        body: Option<Bytes>,
        bearer: Option<HeaderValue>,
    ) -> Result<Request<Bytes>, HttpsError> {
        let uri: Uri = url
            .parse()
            .map_err(|_| HttpsError::Url(url::without_login(url)))?;

        let mut request = Request::builder()
            .uri(uri)
            .header(ACCEPT, "application/json, */*")
            .header(ACCEPT_ENCODING, "gzip");

        if body.is_some() {
            request = request
                .method(Method::POST)
                .header(CONTENT_TYPE, "application/json");
        }

        let authorization = match &self.credential {
            Some(credential) => Some(credential.value().await.map_err(HttpsError::Transport)?),
            None => bearer,
        };

        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }

        request
            .body(body.unwrap_or_default())
            .map_err(|error| failed(&error))
    }

    async fn send(
        &self,
        address: Option<(String, u16)>,
        mut request: Request<Bytes>,
    ) -> Result<Response<Incoming>, HttpsError> {
        let mut destination = self.prepare(&mut request)?;
        destination.address = address.unwrap_or(destination.address);
        self.connections.send(destination, request.map(Full::new)).await
    }

    /// Turns the URL of a request into its target and its headers, and returns its server.
    fn prepare<B>(&self, request: &mut Request<B>) -> Result<DialTarget, HttpsError> {
        let uri = std::mem::take(request.uri_mut());
        let is_plain = self.allows_plain && uri.scheme_str() == Some("http");

        let authority = uri
            .authority()
            .filter(|_| is_plain || uri.scheme_str() == Some("https"));

        let authority = authority.ok_or_else(|| HttpsError::Url(url::without_login(&uri.to_string())))?;
        let (login, shown) = url::split_login(authority.as_str());

        let target = format!(
            "{}{}",
            uri.path(),
            uri.query().map_or(String::new(), |query| format!("?{query}"))
        );

        *request.uri_mut() = Uri::try_from(target).map_err(|error| failed(&error))?;
        let headers = request.headers_mut();

        headers.insert(
            HOST,
            HeaderValue::from_str(shown).map_err(|error| failed(&error))?,
        );

        headers
            .entry(USER_AGENT)
            .or_insert(HeaderValue::from_static(self.user_agent));

        if let Some([user, password]) = login {
            headers
                .entry(AUTHORIZATION)
                .or_insert(credential::basic(&user, &password));
        }

        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let port = authority.port_u16().unwrap_or(if is_plain { 80 } else { 443 });

        Ok(DialTarget {
            secured_host: (!is_plain).then(|| host.clone()),
            address: (host, port),
        })
    }

    async fn read(&self, response: Response<Incoming>) -> Result<HttpsResponse, HttpsError> {
        let (head, body) = response.into_parts();

        let header = |name: HeaderName| {
            head.headers
                .get(name)
                .map(|value| String::from_utf8_lossy(value.as_bytes()))
        };

        let status = head.status;
        let is_redirect = matches!(status.as_u16(), 301..=303 | 307 | 308);

        if let Some(location) = header(LOCATION).filter(|location| is_redirect && !location.is_empty()) {
            // A failure costs only the connection.
            let _ = Limited::new(body, REDIRECT_BYTES_MAX).collect().await;
            let location = Some(location.into_owned());

            return Ok(HttpsResponse {
                status,
                body: Bytes::new(),
                location,
                retry_after: None,
            });
        }

        let body = Limited::new(body, self.answer_max)
            .collect()
            .await
            .map_err(|error| {
                if error.is::<LengthLimitError>() {
                    HttpsError::TooLarge(self.answer_max)
                } else {
                    error
                        .downcast_ref::<hyper::Error>()
                        .map_or_else(|| failed(&error), connections::unanswered)
                }
            });

        let mut body = body?.to_bytes();

        if !body.is_empty() && header(CONTENT_ENCODING).is_some_and(|name| name.eq_ignore_ascii_case("gzip"))
        {
            body = decompressed(&body, self.answer_max)?;
        }

        let may_pass = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();

        let seconds = header(RETRY_AFTER)
            .filter(|_| may_pass)
            .and_then(|seconds| seconds.parse().ok());

        Ok(HttpsResponse {
            status,
            body,
            location: None,
            retry_after: seconds.map(Duration::from_secs),
        })
    }
}

fn decompressed(body: &[u8], bytes_max: usize) -> Result<Bytes, HttpsError> {
    let mut plain = Vec::new();

    let read = flate2::bufread::MultiGzDecoder::new(body)
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut plain);

    read.map_err(|error| failed(&format!("cannot decompress the response: {error}")))?;

    if plain.len() > bytes_max {
        Err(HttpsError::TooLarge(bytes_max))
    } else {
        Ok(plain.into())
    }
}

async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, HttpsError>>,
) -> Result<T, HttpsError> {
    tokio::time::timeout(timeout, call)
        .await
        .unwrap_or(Err(HttpsError::TimedOut(timeout)))
}

fn failed(error: &dyn std::fmt::Display) -> HttpsError {
    HttpsError::Transport(error.to_string())
}

pub(super) fn authorities(roots: &str) -> Result<Vec<CertificateDer<'static>>, HttpsError> {
    if roots.is_empty() {
        return Ok(host_roots::read());
    }

    let found: Vec<_> = CertificateDer::pem_slice_iter(roots.as_bytes())
        .flatten()
        .collect();

    if found.is_empty() {
        return Err(HttpsError::Certificates(
            "data does not contain any valid RSA or ECDSA certificates".into(),
        ));
    }

    Ok(found)
}
