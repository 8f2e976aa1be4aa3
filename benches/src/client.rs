//! A minimal client: one TLS connection, bodies that are already encoded, and answers that are read but not
//! decoded. The CPU time of the client is not part of the results.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tests::hosts::Hosts;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::kubeconfig::KubeconfigAccess;

/// Flow control windows as large as those of Go's client, so that the server never waits for an update.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 1 << 30;
/// Number of bytes of an answer that are kept: enough for an error message and for the metadata of a list.
const HEAD_BYTES: usize = 2048;

/// One request, encoded before the measurement begins.
#[derive(Debug, Clone)]
pub struct EncodedRequest {
    pub method: Method,
    /// The path with the query.
    pub path: String,
    pub content_type: &'static str,
    pub accept: &'static str,
    pub gzip: bool,
    pub body: Bytes,
}

impl EncodedRequest {
    /// A GET that accepts JSON.
    pub fn get(path: impl Into<String>) -> Self {
        Self::with_body(Method::GET, path, "", Bytes::new())
    }

    /// A request with a body that accepts JSON.
    pub fn with_body(
        method: Method,
        path: impl Into<String>,
        content_type: &'static str,
        body: impl Into<Bytes>,
    ) -> Self {
        Self {
            method,
            path: path.into(),
            content_type,
            accept: "application/json",
            gzip: false,
            body: body.into(),
        }
    }
}

/// The kept part of an answer.
#[derive(Debug)]
pub struct ResponseSummary {
    /// Length of the body.
    pub bytes: usize,
    /// Beginning of the body.
    pub head: Vec<u8>,
}

/// A server and the credentials for it.
#[derive(Clone)]
pub struct LoadTarget {
    address: String,
    tls: Arc<rustls::ClientConfig>,
    name: ServerName<'static>,
    token: Option<HeaderValue>,
    /// The administrator that the requests impersonate.
    impersonated: Option<&'static str>,
    /// The network namespace of the clients, if it is not that of this process.
    network: Option<PathBuf>,
}

impl LoadTarget {
    pub fn new(access: &KubeconfigAccess) -> anyhow::Result<Self> {
        let address = access
            .server
            .trim_start_matches("https://")
            .trim_end_matches('/')
            .to_owned();

        let host = address
            .rsplit_once(':')
            .context("the server has no port")?
            .0
            .trim_matches(['[', ']'])
            .to_owned();

        let mut roots = rustls::RootCertStore::empty();

        for certificate in CertificateDer::pem_slice_iter(&access.authority) {
            roots.add(certificate?)?;
        }

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);

        let mut config = match &access.client {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>()?;
                builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key)?)?
            }
        };

        config.alpn_protocols = vec![b"h2".to_vec()];

        let token = access
            .token
            .as_ref()
            .map(|token| HeaderValue::try_from(format!("Bearer {token}")))
            .transpose()?;

        Ok(Self {
            address,
            tls: Arc::new(config),
            name: ServerName::try_from(host)?,
            token,
            impersonated: None,
            network: None,
        })
    }

    /// The server of a kubeconfig, without its credentials.
    pub fn anonymous(access: KubeconfigAccess) -> anyhow::Result<Self> {
        Self::new(&KubeconfigAccess {
            client: None,
            token: None,
            ..access
        })
    }

    /// The same server, for clients in a network namespace.
    pub fn through(self, network: &Path) -> Self {
        Self {
            network: Some(network.to_owned()),
            ..self
        }
    }

    /// The same server with another token.
    pub fn with_token(&self, token: &str) -> anyhow::Result<Self> {
        Ok(Self {
            token: Some(HeaderValue::try_from(format!("Bearer {token}"))?),
            ..self.clone()
        })
    }

    async fn dial(&self, config: Arc<rustls::ClientConfig>) -> anyhow::Result<TlsStream<TcpStream>> {
        let connected = match &self.network {
            Some(network) => Hosts::connect_through(network, &self.address).await,
            None => TcpStream::connect(&self.address).await.map_err(Into::into),
        };

        let tcp = connected.with_context(|| format!("connecting to {}", self.address))?;
        tcp.set_nodelay(true)?;

        TlsConnector::from(config)
            .connect(self.name.clone(), tcp)
            .await
            .context("TLS")
    }

    /// Opens a connection with HTTP/1.1, which carries one request at a time.
    pub async fn connect_http1(&self) -> anyhow::Result<LoadConnection> {
        let mut config = rustls::ClientConfig::clone(&self.tls);
        config.alpn_protocols.clear();
        let (sender, connection) = http1::handshake(TokioIo::new(self.dial(Arc::new(config)).await?)).await?;
        tokio::spawn(connection);

        Ok(LoadConnection {
            sender: RequestSender::Http1(Arc::new(sender.into())),
            target: self.clone(),
        })
    }

    /// Opens a connection with HTTP/2.
    pub async fn connect(&self) -> anyhow::Result<LoadConnection> {
        let tls = self.dial(self.tls.clone()).await?;

        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(tls))
            .await?;

        tokio::spawn(async move {
            // If the connection breaks, the requests on it fail.
            let _ = connection.await;
        });

        Ok(LoadConnection {
            sender: RequestSender::Http2(sender),
            target: self.clone(),
        })
    }
}

/// An open connection. Clones share it.
#[derive(Clone)]
pub struct LoadConnection {
    sender: RequestSender,
    target: LoadTarget,
}

#[derive(Clone)]
enum RequestSender {
    Http1(Arc<tokio::sync::Mutex<http1::SendRequest<Full<Bytes>>>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl LoadConnection {
    /// Sends the next requests as another administrator, or again as the user of the connection.
    pub fn impersonate(&mut self, user: Option<&'static str>) {
        self.target.impersonated = user;
    }

    /// Sends a request and reads the complete answer. Fails if the status is 400 or higher.
    pub async fn send(&mut self, call: &EncodedRequest) -> anyhow::Result<ResponseSummary> {
        let response = self.open(call).await?;
        let status = response.status();
        let answer = read(response.into_body()).await?;

        if status.as_u16() >= 400 {
            bail!(
                "{} {}: {status}: {}",
                call.method,
                call.path,
                String::from_utf8_lossy(&answer.head)
            );
        }

        Ok(answer)
    }

    /// Sends a request and returns the status and the whole body.
    pub async fn fetch(&mut self, call: &EncodedRequest) -> anyhow::Result<(u16, Bytes)> {
        let response = self.open(call).await?;

        Ok((
            response.status().as_u16(),
            response.into_body().collect().await?.to_bytes(),
        ))
    }

    /// Repeats a write while the server is busy or has no leader. An object that exists or is gone counts as success, because an
    /// earlier attempt may have had an effect.
    pub async fn settle(&mut self, call: &EncodedRequest) -> anyhow::Result<()> {
        loop {
            match self.fetch(call).await? {
                (200..300 | 404 | 409, _) => return Ok(()),
                (429 | 503 | 504, _) => tokio::time::sleep(std::time::Duration::from_secs(1)).await,
                (status, body) => {
                    bail!(
                        "{} {}: {status}: {}",
                        call.method,
                        call.path,
                        String::from_utf8_lossy(&body)
                    )
                }
            }
        }
    }

    /// Sends a request and returns the answer before its body is read.
    pub async fn open(&mut self, call: &EncodedRequest) -> anyhow::Result<Response<Incoming>> {
        let mut request = Request::builder()
            .method(&call.method)
            .header(header::ACCEPT, call.accept)
            .header(header::USER_AGENT, "benches/1");

        if !call.content_type.is_empty() {
            request = request.header(header::CONTENT_TYPE, call.content_type);
        }

        if call.gzip {
            request = request.header(header::ACCEPT_ENCODING, "gzip");
        }

        if let Some(token) = &self.target.token {
            request = request.header(header::AUTHORIZATION, token);
        }

        if let Some(user) = self.target.impersonated {
            request = request
                .header("impersonate-user", user)
                .header("impersonate-group", "system:masters");
        }

        let address = &self.target.address;
        let body = Full::new(call.body.clone());

        match &mut self.sender {
            RequestSender::Http1(sender) => {
                let request = request.uri(&call.path).header(header::HOST, address).body(body)?;
                let mut sender = sender.lock().await;
                sender.ready().await?;
                Ok(sender.send_request(request).await?)
            }
            RequestSender::Http2(sender) => {
                sender.ready().await?;

                Ok(sender
                    .send_request(
                        request
                            .uri(format!("https://{address}{}", call.path))
                            .body(body)?,
                    )
                    .await?)
            }
        }
    }
}

async fn read(mut body: Incoming) -> anyhow::Result<ResponseSummary> {
    let mut answer = ResponseSummary {
        bytes: 0,
        head: Vec::new(),
    };

    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        let wanted = HEAD_BYTES.saturating_sub(answer.head.len()).min(data.len());
        answer.head.extend_from_slice(&data[..wanted]);
        answer.bytes += data.len();
    }

    Ok(answer)
}
