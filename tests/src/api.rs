//! A client of the Kubernetes API for tests that need more than kubectl: one HTTP/1.1 connection, JSON in and out, and
//! no retries, so that the test sees every answer and every broken connection.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::time_provider::TimeProvider;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The address of an API and the credentials for it.
#[derive(Clone)]
pub struct ApiAccess {
    address: String,
    config: rustls::ClientConfig,
    /// Used instead of a client certificate.
    token: Option<String>,
}

/// One connection to an API.
pub struct ApiConnection {
    sender: SendRequest<Full<Bytes>>,
    address: String,
    token: Option<String>,
}

impl ApiAccess {
    /// Reads a kubeconfig as kontiki writes it, with one cluster and one user, who has a certificate or a token.
    pub fn read(kubeconfig: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(kubeconfig).context("reading the kubeconfig")?;

        let field = |name: &str| {
            let line = text
                .lines()
                .find_map(|line| line.trim().strip_prefix(name)?.strip_prefix(": "));

            line.map(|value| value.trim_matches('"').to_owned())
                .with_context(|| format!("no {name}"))
        };

        let pem = |name: &str| -> Result<Vec<u8>> {
            Ok(base64::engine::general_purpose::STANDARD.decode(field(name)?)?)
        };

        let mut roots = rustls::RootCertStore::empty();

        for authority in CertificateDer::pem_slice_iter(&pem("certificate-authority-data")?) {
            roots.add(authority?)?;
        }

        let token = field("token").ok();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);

        let config = if token.is_some() {
            config.with_no_client_auth()
        } else {
            let chain = vec![CertificateDer::from_pem_slice(&pem("client-certificate-data")?)?];
            let key = PrivateKeyDer::from_pem_slice(&pem("client-key-data")?)?;
            config.with_client_auth_cert(chain, key)?
        };

        let server = field("server")?;

        let address = server
            .strip_prefix("https://")
            .context("an https server")?
            .to_owned();

        Ok(Self {
            address,
            config,
            token,
        })
    }

    pub async fn connect(&self) -> Result<ApiConnection> {
        self.over(TcpStream::connect(&self.address).await?).await
    }

    /// Verifies the server as a client whose clock is ahead of that of this machine.
    pub fn ahead(mut self, ahead: Duration) -> Self {
        self.config.time_provider = Arc::new(ShiftedClock(ahead));
        self
    }

    /// The address as `HOST:PORT`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Uses an open TCP connection, for example one from another network namespace.
    pub async fn over(&self, tcp: TcpStream) -> Result<ApiConnection> {
        let (sender, connection) = http1::handshake(TokioIo::new(self.secure(tcp, &[]).await?)).await?;

        // If the connection breaks, the pending request fails.
        tokio::spawn(connection);

        Ok(ApiConnection {
            sender,
            address: self.address.clone(),
            token: self.token.clone(),
        })
    }

    /// Only makes the TLS handshake, in which it offers these protocols.
    pub async fn secure(&self, tcp: TcpStream, protocols: &[&str]) -> Result<TlsStream<TcpStream>> {
        tcp.set_nodelay(true)?;

        let host = self
            .address
            .rsplit_once(':')
            .map_or(self.address.as_str(), |(host, _)| host);

        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
        let mut config = self.config.clone();

        config.alpn_protocols = protocols
            .iter()
            .map(|protocol| protocol.as_bytes().to_vec())
            .collect();

        Ok(TlsConnector::from(Arc::new(config)).connect(name, tcp).await?)
    }
}

#[derive(Debug)]
struct ShiftedClock(Duration);

impl TimeProvider for ShiftedClock {
    fn current_time(&self) -> Option<UnixTime> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
        Some(UnixTime::since_unix_epoch(now + self.0))
    }
}

impl ApiConnection {
    /// Sends this token with the following requests.
    pub fn with_token(self, token: &str) -> Self {
        Self {
            token: Some(token.to_owned()),
            ..self
        }
    }

    /// Sends a request and reads the complete answer. After an error, it is unknown whether the request took effect.
    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value)> {
        let (status, bytes) = self.fetch(method, path, body).await?;

        let not_json = || {
            format!(
                "{path}: {status} is not JSON: {}",
                String::from_utf8_lossy(&bytes)
            )
        };

        Ok((status, serde_json::from_slice(&bytes).with_context(not_json)?))
    }

    /// Like [`ApiConnection::send`], for an answer that is not JSON.
    pub async fn fetch(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Bytes)> {
        let answer = self.begin(method, path, body).await?;
        Ok((answer.status(), answer.into_body().collect().await?.to_bytes()))
    }

    /// Begins a watch, which uses the connection for itself. Fails if the status is not 200.
    pub async fn watch(mut self, path: &str) -> Result<ApiWatch> {
        let answer = self.begin(Method::GET, path, None).await?;

        if answer.status() != StatusCode::OK {
            bail!("{path}: {}", answer.status());
        }

        Ok(ApiWatch {
            _api: self,
            body: answer.into_body(),
            buffer: Vec::new(),
        })
    }

    async fn begin(
        &mut self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response<Incoming>> {
        let bytes = body.map_or_else(Bytes::new, |body| Bytes::from(body.to_string()));

        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(bytes))?;

        self.start(request).await
    }

    /// Sends a request with the given headers, plus host and token, and returns the complete answer with its headers.
    pub async fn exchange(&mut self, request: Request<Full<Bytes>>) -> Result<Response<Bytes>> {
        let (parts, body) = self.start(request).await?.into_parts();
        Ok(Response::from_parts(parts, body.collect().await?.to_bytes()))
    }

    async fn start(&mut self, mut request: Request<Full<Bytes>>) -> Result<Response<Incoming>> {
        self.sender.ready().await?;
        request.headers_mut().insert(header::HOST, self.address.parse()?);

        if let Some(token) = &self.token {
            request
                .headers_mut()
                .insert(header::AUTHORIZATION, format!("Bearer {token}").parse()?);
        }

        Ok(self.sender.send_request(request).await?)
    }
}

/// The events of a watch.
pub struct ApiWatch {
    _api: ApiConnection,
    body: Incoming,
    buffer: Vec<u8>,
}

impl ApiWatch {
    /// Waits for the next event. Returns `None` when the server ends the watch.
    pub async fn next(&mut self) -> Result<Option<Value>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Ok(Some(serde_json::from_slice(&line)?));
            }

            match self.body.frame().await {
                None => return Ok(None),
                Some(frame) => self.buffer.extend(frame?.data_ref().into_iter().flatten()),
            }
        }
    }
}
