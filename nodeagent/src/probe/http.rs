//! HTTP GET as probes and hooks send it: one request per connection, without verification of the certificate.
//!
//! reqwest would normalize the path, and fail where Go accepts the end of TLS without an alert.
//!
//! Upstream: `pkg/probe/http`.

mod location;

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use dialer::Http1Client;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::{HeaderName, HeaderValue};
use k8s_openapi::api::core::v1::{Container, HTTPGetAction};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Bytes of a body that are read.
const BODY_MAX: usize = 10 * 1024;
/// Number of redirects that are followed; the limit of Go's client.
const REDIRECTS_MAX: usize = 10;
/// Headers that the client computes itself.
const COMPUTED: [&str; 3] = ["content-length", "transfer-encoding", "trailer"];

const BODY_TIMEOUT: &str =
    "context deadline exceeded (Client.Timeout or context cancellation while reading body)";

/// The purpose of a request, which decides its user agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestPurpose {
    Probe,
    Hook,
}

/// The GET request of a probe or a hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpRequest {
    pub purpose: RequestPurpose,
    pub https: bool,
    /// Address or name.
    pub host: String,
    pub port: u16,
    /// Path and query.
    pub path: String,
    /// Additional headers.
    pub headers: Vec<(String, String)>,
}

impl HttpRequest {
    /// Returns the request for an action on a container whose pod has this address.
    pub fn new(
        action: &HTTPGetAction,
        container: &Container,
        pod_ip: &str,
        purpose: RequestPurpose,
    ) -> Result<Self, String> {
        let headers = action.http_headers.iter().flatten();

        Ok(HttpRequest {
            purpose,
            https: action
                .scheme
                .as_deref()
                .is_some_and(|scheme| scheme.eq_ignore_ascii_case("https")),
            host: action
                .host
                .clone()
                .filter(|host| !host.is_empty())
                .unwrap_or_else(|| pod_ip.to_owned()),
            port: super::port(&action.port, container)?,
            path: location::escaped(action.path.as_deref().unwrap_or_default()),
            headers: headers
                .map(|header| (header.name.clone(), header.value.clone()))
                .collect(),
        })
    }

    fn authority(&self) -> String {
        let host = if self.host.contains(':') {
            format!("[{}]", self.host)
        } else {
            self.host.clone()
        };

        format!("{host}:{}", self.port)
    }

    fn url(&self) -> String {
        format!(
            "{}://{}{}",
            if self.https { "https" } else { "http" },
            self.authority(),
            self.path
        )
    }
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    pub status: u16,
    /// The beginning of the body.
    pub body: String,
}

/// A failed request. The texts have the wording of Go's client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HttpError {
    /// There was no response.
    Request(String),
    /// The server speaks HTTP without TLS.
    NoTls(String),
    /// The response ended before its body was complete.
    Body(String),
}

impl HttpError {
    /// Returns the explanation for users.
    pub fn text(self) -> String {
        match self {
            HttpError::Request(text) | HttpError::NoTls(text) | HttpError::Body(text) => text,
        }
    }
}

/// The reason why a request got no response, in the words of Go's client.
#[derive(Debug, thiserror::Error)]
enum HttpSendError {
    #[error("dial tcp {authority}: {}", dial_error(.error))]
    Dial {
        authority: String,
        error: std::io::Error,
    },
    #[error("{0}")]
    ServerName(rustls::pki_types::InvalidDnsNameError),
    #[error("http: server gave HTTP response to HTTPS client")]
    NoTls,
    #[error("{0}")]
    Tls(std::io::Error),
    /// The path or a header cannot be sent.
    #[error("{0}")]
    InvalidRequest(String),
    #[error("{0}")]
    Protocol(hyper::Error),
    #[error("EOF")]
    Closed,
    #[error("context deadline exceeded (Client.Timeout exceeded while awaiting headers)")]
    Timeout,
}

/// Sends a request and follows redirects on the same host. The response to a redirect to another host is returned as it
/// is.
pub async fn get(target: &HttpRequest, timeout: Duration) -> Result<HttpResponse, HttpError> {
    let deadline = Instant::now() + timeout;
    let mut target = target.clone();

    for _ in 0..REDIRECTS_MAX {
        let (response, _connection) = response(&target, deadline).await?;
        let status = response.status().as_u16();

        let location = response
            .headers()
            .get("location")
            .filter(|value| !value.is_empty());

        match location
            .and_then(|value| location::resolve(&target, &String::from_utf8_lossy(value.as_bytes())))
        {
            Some(next) if matches!(status, 301 | 302 | 303 | 307 | 308) => target = next,
            _ => {
                let body = tokio::time::timeout_at(deadline, read(response.into_body())).await;

                let body = body
                    .unwrap_or_else(|_| Err(BODY_TIMEOUT.to_owned()))
                    .map_err(HttpError::Body)?;

                return Ok(HttpResponse { status, body });
            }
        }
    }

    Err(HttpError::Request(format!(
        "Get {:?}: stopped after {REDIRECTS_MAX} redirects",
        target.url()
    )))
}

/// A response, and its connection, which ends when it is dropped.
type OpenResponse = (hyper::Response<Incoming>, AbortOnDropHandle<()>);

async fn response(target: &HttpRequest, deadline: Instant) -> Result<OpenResponse, HttpError> {
    let result = tokio::time::timeout_at(deadline, get_once(target)).await;

    let error = match result.unwrap_or(Err(HttpSendError::Timeout)) {
        Ok(exchange) => return Ok(exchange),
        Err(error) => error,
    };

    let text = format!("Get {:?}: {error}", target.url());

    Err(if matches!(error, HttpSendError::NoTls) {
        HttpError::NoTls(text)
    } else {
        HttpError::Request(text)
    })
}

async fn get_once(target: &HttpRequest) -> Result<OpenResponse, HttpSendError> {
    let authority = target.authority();

    let stream = dialer::connect((target.host.as_str(), target.port))
        .await
        .map_err(|error| HttpSendError::Dial { authority, error })?;

    if target.https {
        let name = ServerName::try_from(target.host.clone()).map_err(HttpSendError::ServerName)?;
        let connector = tokio_rustls::TlsConnector::from(trusting());
        let stream = connector.connect(name, stream).await.map_err(tls_error)?;
        exchange(target, dialer::LenientTlsStream(stream)).await
    } else {
        exchange(target, stream).await
    }
}

fn tls_error(error: std::io::Error) -> HttpSendError {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>());

    match cause {
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            HttpSendError::NoTls
        }
        _ => HttpSendError::Tls(error),
    }
}

/// Returns the text of Go's client for a connection error.
pub fn dial_error(error: &std::io::Error) -> String {
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => "connect: connection refused".into(),
        std::io::ErrorKind::HostUnreachable => "connect: no route to host".into(),
        std::io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".into(),
        std::io::ErrorKind::TimedOut => "i/o timeout".into(),
        _ => error.to_string(),
    }
}

async fn exchange<S>(target: &HttpRequest, stream: S) -> Result<OpenResponse, HttpSendError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let Http1Client { mut sender, task } =
        Http1Client::open(stream).await.map_err(HttpSendError::Protocol)?;
    let connection = AbortOnDropHandle::new(task);

    let response = sender
        .send_request(request(target).map_err(HttpSendError::InvalidRequest)?)
        .await;

    let response = response.map_err(|error| match error.is_incomplete_message() {
        true => HttpSendError::Closed,
        false => HttpSendError::Protocol(error),
    })?;

    Ok((response, connection))
}

/// Reads the beginning of a body.
async fn read(mut body: Incoming) -> Result<String, String> {
    let mut read = Vec::new();

    while read.len() < BODY_MAX {
        match body.frame().await {
            Some(Ok(frame)) => {
                read.extend_from_slice(frame.data_ref().map(Bytes::as_ref).unwrap_or_default());
            }
            Some(Err(error)) if error.is_incomplete_message() => return Err("unexpected EOF".into()),
            Some(Err(error)) => return Err(error.to_string()),
            None => break,
        }
    }

    read.truncate(BODY_MAX);
    Ok(String::from_utf8_lossy(&read).into_owned())
}

fn request(target: &HttpRequest) -> Result<hyper::Request<Body>, String> {
    let mut request = hyper::Request::get(&target.path)
        .body(Body::empty())
        .map_err(|error| error.to_string())?;

    let headers = request.headers_mut();
    let value = |text: &str| HeaderValue::from_str(text).map_err(|error| error.to_string());
    headers.insert("host", value(&target.authority())?);
    headers.insert("connection", HeaderValue::from_static("close"));

    for (name, text) in &target.headers {
        let name: HeaderName = name
            .parse()
            .map_err(|_| format!("invalid header name {name:?}"))?;

        match name.as_str() {
            ignored if COMPUTED.contains(&ignored) => {}
            "host" if text.is_empty() => {}
            "host" => drop(headers.insert(name, value(text)?)),
            // A header can be given several times.
            _ => {
                headers.append(name, value(text)?);
            }
        }
    }

    let agent = match target.purpose {
        RequestPurpose::Probe => k8s::version::PROBE_USER_AGENT,
        RequestPurpose::Hook => k8s::version::HOOK_USER_AGENT,
    };

    // An empty value removes the header.
    for (name, default) in [("user-agent", agent), ("accept", "*/*")] {
        match headers.get(name) {
            None => drop(headers.insert(name, HeaderValue::from_static(default))),
            Some(given) if given.is_empty() => drop(headers.remove(name)),
            Some(_) => {}
        }
    }

    Ok(request)
}

/// Accepts every certificate: a probe tests whether the server answers, not its identity.
#[derive(Debug)]
struct TrustAll(Arc<rustls::crypto::CryptoProvider>);

fn trusting() -> Arc<rustls::ClientConfig> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

    let config = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(TrustAll(provider)))
        .with_no_client_auth();

    Arc::new(config)
}

impl ServerCertVerifier for TrustAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Serves one response per connection, in this order. Returns the port and the requests.
    async fn serve(responses: Vec<String>) -> (u16, tokio::task::JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();

        let task = tokio::spawn(async move {
            let mut requests = Vec::new();

            for response in responses {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut buffer = vec![0; 4096];
                let length = stream.read(&mut buffer).await.expect("a request");
                requests.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
                stream.write_all(response.as_bytes()).await.expect("a response");
            }

            requests
        });

        (port, task)
    }

    fn target(port: u16, headers: &[(&str, &str)]) -> HttpRequest {
        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();

        let host = "127.0.0.1".to_owned();
        let path = "/a/b".to_owned();

        HttpRequest {
            purpose: RequestPurpose::Probe,
            https: false,
            host,
            port,
            path,
            headers,
        }
    }

    const LIMIT: Duration = Duration::from_secs(20);

    fn with_body(status: &str, body: &str) -> String {
        format!(
            "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    /// A relative redirect was once read as the name of a host, so that a failing page counted as healthy.
    #[tokio::test]
    async fn redirects_are_followed_on_the_same_host_only() {
        let moved = |location: &str| {
            format!("HTTP/1.1 302 Found\r\nLocation: {location}\r\nContent-Length: 0\r\n\r\n")
        };

        let (port, requests) = serve(vec![moved("healthz"), with_body("500 Error", "broken")]).await;
        let answer = get(&target(port, &[]), LIMIT).await;

        assert_eq!(
            answer,
            Ok(HttpResponse {
                status: 500,
                body: "broken".into()
            })
        );

        assert!(requests.await.expect("requests")[1].starts_with("GET /a/healthz HTTP/1.1\r\n"));
        let (port, _) = serve(vec![moved("http://0.0.0.0/")]).await;

        assert_eq!(
            get(&target(port, &[]), LIMIT).await.map(|answer| answer.status),
            Ok(302)
        );

        let (port, _) = serve(vec![moved("/"); 10]).await;
        let error = format!("Get \"http://127.0.0.1:{port}/\": stopped after 10 redirects");

        assert_eq!(
            get(&target(port, &[]), LIMIT).await,
            Err(HttpError::Request(error))
        );
    }

    /// Go's client accepts all of these. Each row has the first response, and the status that the probe gets.
    #[tokio::test]
    async fn unusual_responses_are_read_as_by_go() {
        for (head, expected) in [
            (format!("200 OK\r\n{}", "Set-Cookie: a\r\n".repeat(500)), 200),
            ("200 OK\r\nFolded: a\r\n b\r\nSpaced : c\r\n".to_owned(), 200),
            ("302 Found\r\nLocation: \r\n".to_owned(), 302),
            ("302 Found\r\nLocation: /\u{e4}\r\n".to_owned(), 500),
        ] {
            let (port, server) =
                serve(vec![format!("HTTP/1.1 {head}\r\n"), with_body("500 Error", "")]).await;

            let answer = get(&target(port, &[]), LIMIT).await;
            assert_eq!(answer.map(|answer| answer.status), Ok(expected), "{head:.40}");
            server.abort();
        }
    }

    #[tokio::test]
    async fn headers_of_the_specification_replace_the_defaults() {
        let check = async |headers: &[(&str, &str)], expected: &str| {
            let (port, requests) = serve(vec![with_body("200 OK", "")]).await;
            get(&target(port, headers), LIMIT).await.expect("a response");

            let requests = requests
                .await
                .expect("requests")
                .concat()
                .replace(&port.to_string(), "PORT");

            let mut lines: Vec<&str> = requests.lines().skip(1).filter(|line| !line.is_empty()).collect();
            lines.sort_unstable();
            assert_eq!(lines.join(", "), expected);
        };

        let agent = k8s::version::PROBE_USER_AGENT;

        check(
            &[],
            &format!("Accept: */*, Connection: close, Host: 127.0.0.1:PORT, User-Agent: {agent}"),
        )
        .await;

        check(
            &[
                ("host", "shop"),
                ("Accept", ""),
                ("user-agent", "me"),
                ("x-a", "1"),
                ("X-A", "2"),
                ("Trailer", "x"),
            ],
            "Connection: close, Host: shop, User-Agent: me, X-A: 1, X-A: 2",
        )
        .await;
    }

    #[tokio::test]
    async fn bodies_are_limited_and_must_be_complete() {
        let (port, _) = serve(vec![with_body("200 OK", &"x".repeat(BODY_MAX + 1))]).await;
        let answer = get(&target(port, &[]), LIMIT).await.expect("a response");
        assert_eq!(answer.body.len(), BODY_MAX);
        let (port, _) = serve(vec!["HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nx".into()]).await;
        let failure = get(&target(port, &[]), LIMIT).await;
        assert!(matches!(failure, Err(HttpError::Body(_))), "{failure:?}");
    }

    #[tokio::test]
    async fn a_server_without_tls_is_recognized() {
        let (port, _) = serve(vec![with_body("400 Bad Request", "")]).await;

        let failure = get(
            &HttpRequest {
                https: true,
                ..target(port, &[])
            },
            LIMIT,
        )
        .await;

        assert!(matches!(failure, Err(HttpError::NoTls(_))), "{failure:?}");
    }
}
