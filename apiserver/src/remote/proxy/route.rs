//! The ways to a host: directly, or through a proxy that speaks HTTP or SOCKS5.

use super::for_host;
use crate::remote::{USER_AGENT, credential, host_roots, url};
use dialer::proxy::{HTTPS_PROXY, is_direct, variable};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tower::Service as _;

/// Largest head of a proxy's answer, in bytes.
const HEAD_MAX: usize = 16 << 10;
/// How long a proxy that is only preferred may take before the host is tried directly, and how long that may take. The first
/// is shorter than the default time limit of an extender.
const PREFERRED_MAX: Duration = Duration::from_secs(3);
const DIRECT_MAX: Duration = Duration::from_secs(5);

/// A connection, with or without TLS.
pub(crate) trait EgressStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> EgressStream for T {}

/// How a client reaches its servers.
#[derive(Clone)]
pub enum EgressRoute {
    /// Without a proxy.
    Direct,
    /// Through the proxy of this server, unless the host is an exception.
    ServerProxy,
    /// Through this proxy, whatever the host is.
    Through(EgressProxy),
    /// Through this proxy, unless the host is an exception or the proxy opens no connection to it. Earlier versions ignored
    /// the proxy for some clients, whose hosts may therefore be missing from `NO_PROXY`. The flag says that the last
    /// connection had to bypass the proxy.
    Preferring(EgressProxy, Arc<AtomicBool>),
}

/// A server that opens connections for its clients.
#[derive(Clone)]
pub struct EgressProxy {
    host: String,
    port: u16,
    protocol: EgressProtocol,
    /// User and password.
    login: Option<[Vec<u8>; 2]>,
}

#[derive(Clone)]
enum EgressProtocol {
    Http,
    Https(TlsConnector),
    Socks,
}

impl EgressRoute {
    /// Prefers the proxy in `HTTPS_PROXY`. As in Go, a value that is not a URL has no effect.
    pub fn of_environment() -> Self {
        let proxy = variable(HTTPS_PROXY).and_then(|url| url.parse().ok());
        proxy.map_or(Self::Direct, |proxy| Self::Preferring(proxy, Arc::default()))
    }

    pub(in crate::remote) async fn connect(
        &self,
        host: &str,
        port: u16,
    ) -> Result<Box<dyn EgressStream>, String> {
        let advice = |why: String| format!("{why}; to bypass it, add {host} to NO_PROXY");

        let proxy = match self {
            Self::Preferring(proxy, was_bypassed) if !is_direct(host, port) => {
                return proxy
                    .tunnel_or_direct(host, port, was_bypassed)
                    .await
                    .map_err(advice);
            }
            Self::Direct | Self::Preferring(..) => None,
            Self::ServerProxy => for_host(host, port),
            Self::Through(proxy) => return proxy.tunnel(host, port).await,
        };

        match proxy {
            Some(proxy) => proxy.tunnel(host, port).await.map_err(advice),
            None => Ok(Box::new(
                dial(host, port).await.map_err(|error| error.to_string())?,
            )),
        }
    }
}

impl std::str::FromStr for EgressProxy {
    /// It does not contain the text, which may have a password.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("http", text.trim()));
        let (login, address) = url::split_login(rest);
        let address = address.split(['/', '?', '#']).next().unwrap_or_default();
        let address = address.parse::<http::uri::Authority>().ok();

        let address =
            address.filter(|address| address.port().is_some() || address.host() == address.as_str());

        let address = address.ok_or("expected a URL such as http://proxy.example:3128")?;

        let (protocol, port) = match &*scheme.to_ascii_lowercase() {
            "http" => (EgressProtocol::Http, 80),
            "https" => {
                let config = access::pki::trusting(host_roots::read(), None);
                let config = config.map_err(|_| "the host trusts no authority")?;
                (EgressProtocol::Https(TlsConnector::from(Arc::new(config))), 443)
            }
            // In Go, the proxy resolves the name with both schemes.
            "socks5" | "socks5h" => (EgressProtocol::Socks, 1080),
            _ => return Err("the URL must begin with http://, https:// or socks5://"),
        };

        let host = address.host().trim_matches(['[', ']']).to_owned();

        Ok(Self {
            host,
            port: address.port_u16().unwrap_or(port),
            protocol,
            login,
        })
    }
}

/// Host and port, without the login.
impl std::fmt::Display for EgressProxy {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&url::authority(&self.host, self.port))
    }
}

impl EgressProxy {
    async fn tunnel_or_direct(
        &self,
        host: &str,
        port: u16,
        was_bypassed: &AtomicBool,
    ) -> Result<Box<dyn EgressStream>, String> {
        let direct = || async {
            let stream = timeout(DIRECT_MAX, dial(host, port)).await.ok()?.ok()?;
            was_bypassed.store(true, Ordering::Relaxed);
            Some(stream)
        };

        if was_bypassed.swap(false, Ordering::Relaxed)
            && let Some(stream) = direct().await
        {
            return Ok(Box::new(stream));
        }

        let mut tunnel = std::pin::pin!(self.tunnel(host, port));

        let refusal = match timeout(PREFERRED_MAX, &mut tunnel).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(why)) => Some(why),
            Err(_) => None,
        };

        if let Some(stream) = direct().await {
            tracing::warn!(proxy = %self, host, "the proxy has not reached a host, connecting directly; add it to NO_PROXY");
            return Ok(Box::new(stream));
        }

        match refusal {
            Some(why) => Err(why),
            None => tunnel.await,
        }
    }

    /// Opens a connection to a host.
    async fn tunnel(&self, host: &str, port: u16) -> Result<Box<dyn EgressStream>, String> {
        let opening = async {
            let stream = dial(&self.host, self.port).await?;

            match &self.protocol {
                EgressProtocol::Http => self.ask_http(Box::new(stream), host, port).await,
                EgressProtocol::Https(tls) => {
                    let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
                    let secured = tls.connect(name, stream).await?;
                    self.ask_http(Box::new(secured), host, port).await
                }
                EgressProtocol::Socks => {
                    let target = http::Uri::try_from(format!("https://{}", url::authority(host, port)));
                    self.ask_socks(stream, target.map_err(io::Error::other)?).await
                }
            }
        };

        opening.await.map_err(|error| format!("proxy {self}: {error}"))
    }

    async fn ask_http(
        &self,
        mut stream: Box<dyn EgressStream>,
        host: &str,
        port: u16,
    ) -> io::Result<Box<dyn EgressStream>> {
        let target = url::authority(host, port);

        let mut request =
            format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\nUser-Agent: {USER_AGENT}\r\n")
                .into_bytes();

        if let Some([user, password]) = &self.login {
            let login = credential::basic(user, password);
            request.extend([&b"Proxy-Authorization: "[..], login.as_bytes(), b"\r\n"].concat());
        }

        request.extend(b"\r\n");
        stream.write_all(&request).await?;
        stream.flush().await?;

        // Byte by byte, because what follows the head belongs to the host.
        let mut head = Vec::new();

        while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") && head.len() < HEAD_MAX {
            head.push(stream.read_u8().await?);
        }

        let code = head
            .split(|byte| *byte == b' ')
            .nth(1)
            .and_then(|code| code.get(..3));

        match code.and_then(|code| http::StatusCode::from_bytes(code).ok()) {
            Some(code) if code.is_success() && head.len() < HEAD_MAX => Ok(stream),
            Some(code) => Err(io::Error::other(code.to_string())),
            None => Err(io::Error::other("its answer is not HTTP")),
        }
    }

    fn ask_socks(
        &self,
        stream: TcpStream,
        target: http::Uri,
    ) -> BoxFuture<'static, io::Result<Box<dyn EgressStream>>> {
        let mut stream = Some(TokioIo::new(stream));

        let connected = tower::service_fn(move |_: http::Uri| {
            std::future::ready(
                stream
                    .take()
                    .ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected)),
            )
        });

        let mut socks = SocksV5::new(http::Uri::default(), connected);

        if let Some([user, password]) = &self.login {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            socks = socks.with_auth(text(user), text(password));
        }

        Box::pin(socks.call(target).map(|opened| match opened {
            Ok(stream) => Ok(Box::new(stream.into_inner()) as Box<dyn EgressStream>),
            Err(error) => Err(io::Error::other(error.to_string())),
        }))
    }
}

/// Opens a connection that fails half a minute after its server has gone, also if it is silent like that of a watch.
pub(in crate::remote) async fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = dialer::connect((host, port)).await?;
    let _ = keep_alive(&stream);
    Ok(stream)
}

fn keep_alive(stream: &TcpStream) -> rustix::io::Result<()> {
    use rustix::net::sockopt;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(15))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(5))?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    sockopt::set_socket_keepalive(stream, true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_is_shown_without_its_login() {
        let parsed = |text: &str| {
            text.parse::<EgressProxy>()
                .map(|proxy| (proxy.to_string(), proxy.login))
        };

        let login = Some([b"me".to_vec(), b"a@b+%".to_vec()]);

        assert_eq!(
            parsed("http://me:a%40b+%@p.example:3128/a?b"),
            Ok(("p.example:3128".to_owned(), login))
        );

        assert_eq!(parsed("[fd00::1]"), Ok(("[fd00::1]:80".to_owned(), None)));

        assert_eq!(
            parsed("SOCKS5H://p.example"),
            Ok(("p.example:1080".to_owned(), None))
        );

        for text in ["socks4://p.example", "http://", "http://p.example:x", "a b"] {
            assert!(parsed(text).is_err(), "{text}");
        }
    }
}
