//! The headers that tell a backend about the client. Only a trusted proxy can supply them.
//!
//! Upstream: `github.com/traefik/traefik/pkg/middlewares/forwardedheaders`.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::{HeaderMap, HeaderName, HeaderValue};

use super::edit;
use crate::config::SourceRanges;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PORT: HeaderName = HeaderName::from_static("x-forwarded-port");

/// The headers that backends believe. CGI turns `Proxy` into the variable that selects an outgoing proxy.
const RESERVED: [&str; 24] = [
    "forwarded",
    "proxy",
    "ssl-client-cert",
    "ssl-client-issuer-dn",
    "ssl-client-subject-dn",
    "ssl-client-verify",
    "x-forwarded-client-cert",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-protocol",
    "x-forwarded-scheme",
    "x-forwarded-server",
    "x-forwarded-ssl",
    "x-forwarded-tls-client-cert",
    "x-forwarded-tls-client-cert-info",
    "x-forwarded-uri",
    "x-original-forwarded-for",
    "x-original-forwarded-host",
    "x-real-ip",
    "x-scheme",
];

#[derive(Clone)]
pub struct ForwardedClient {
    pub address: IpAddr,
    pub is_https: bool,
    /// Whether the connection is from a trusted proxy.
    is_proxied: bool,
    text: HeaderValue,
}

impl ForwardedClient {
    /// The other end of a connection.
    pub fn new(address: IpAddr, is_https: bool, trusted: &SourceRanges) -> Self {
        let address = address.to_canonical();

        let text = address
            .to_string()
            .try_into()
            .expect("an address is a valid header");

        Self {
            address,
            is_https,
            is_proxied: trusted.contains(address),
            text,
        }
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// The client of a request on this connection. Each proxy appends its peer, so that is the last address that is not trusted.
    pub fn of_request(&self, headers: &HeaderMap, trusted: &SourceRanges) -> Cow<'_, Self> {
        if !self.is_proxied {
            return Cow::Borrowed(self);
        }

        let mut address = self.address;

        for item in headers.get_all(FOR).iter().flat_map(edit::items).rev() {
            let text = str::from_utf8(item).unwrap_or_default();

            let parsed = text
                .parse::<IpAddr>()
                .or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip()));

            // An unknown client must not get the permissions of its proxy.
            address = parsed.map_or(Ipv4Addr::UNSPECIFIED.into(), |address| address.to_canonical());

            if !trusted.contains(address) {
                break;
            }
        }

        let scheme = headers.get_all(PROTO).iter().flat_map(edit::items).next_back();

        let is_https = scheme.map_or(self.is_https, |scheme| {
            scheme.eq_ignore_ascii_case(b"https") || scheme == b"wss"
        });

        Cow::Owned(Self {
            is_proxied: true,
            ..Self::new(address, is_https, trusted)
        })
    }

    /// Sets the headers of a request for `host`.
    pub fn describe(&self, headers: &mut HeaderMap, host: &HeaderValue) {
        edit::remove_where(headers, |name| {
            matches!(name.as_bytes()[0], b'f' | b'p' | b's' | b'x')
                && RESERVED
                    .iter()
                    .any(|reserved| edit::is_spelling_of(name, reserved))
                && (!self.is_proxied || name == "proxy" || !RESERVED.contains(&name))
        });

        headers.reserve(5);
        headers.insert(FOR, self.text.clone());
        headers.insert(REAL_IP, self.text.clone());
        headers.insert(PROTO, HeaderValue::from_static(self.scheme()));
        headers.entry(HOST).or_insert_with(|| host.clone());

        headers.entry(PORT).or_insert_with(|| {
            let port = host
                .to_str()
                .ok()
                .and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());

            port.map_or(
                HeaderValue::from_static(if self.is_https { "443" } else { "80" }),
                HeaderValue::from,
            )
        });
    }
}
