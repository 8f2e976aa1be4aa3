//! What annotations, filters and policies add to rules.

use std::net::IpAddr;

use netproxy::model::IpRange;
use serde::{Deserialize, Serialize};

use super::BackendConfig;

/// What applies to all rules of an Ingress.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressPolicy {
    pub access: AccessRules,
    /// Whether hosts with a certificate are redirected to HTTPS.
    pub prefers_https: bool,
    /// The status, and a template of the URL.
    pub redirect: Option<(u16, String)>,
    /// A template of the path for the backend.
    pub rewrite: Option<String>,
    /// A template of the host for the backend.
    pub host: Option<String>,
    pub forwarded_prefix: Option<String>,
    pub body_bytes_max: Option<u64>,
    pub connect_seconds: Option<u32>,
    pub send_seconds: Option<u32>,
    pub read_seconds: Option<u32>,
    pub cors: Option<Cors>,
    pub affinity: Option<CookieAffinity>,
}

/// Which requests are admitted.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessRules {
    pub allowed: Option<SourceRanges>,
    pub denied: SourceRanges,
    pub basic: Option<BasicAuth>,
    pub external: Option<ExternalAuth>,
    /// Whether one of the address, the password and the external service is enough.
    pub satisfies_any: bool,
    pub rates: Vec<RateLimit>,
    /// Number of requests of one client at a time.
    pub requests_max: Option<u32>,
    /// The clients to which `rates` and `requests_max` do not apply.
    pub unlimited: SourceRanges,
}

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BasicAuth {
    pub realm: String,
    /// The hashes of the passwords, by user.
    pub users: std::collections::BTreeMap<String, String>,
}

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExternalAuth {
    /// The service and its host. `None` if the rules for the host of the request select it.
    pub backend: Option<(BackendConfig, String)>,
    /// A template of the path and query.
    pub path: String,
    pub method: Option<String>,
    /// A template of the URL for clients that are not signed in.
    pub sign_in: Option<String>,
    /// A template of the header `X-Auth-Request-Redirect`.
    pub return_to: Option<String>,
    /// The headers of its response that the backend gets, in lower case.
    pub headers: Vec<String>,
    pub always_sets_cookies: bool,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RateLimit {
    /// The mean time between two requests.
    pub interval_ns: u64,
    /// Number of requests that may come early.
    pub burst: u64,
}

/// Certificates and revocation lists are PEM.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientAuth {
    pub authorities: String,
    pub revoked: String,
    pub intermediates_max: usize,
    pub admits_missing: bool,
    pub admits_invalid: bool,
    /// A pattern for the subject.
    pub subject: Option<String>,
    pub passes_certificate: bool,
    pub error_page: Option<String>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendTls {
    /// The name in the handshake, if it is not empty.
    pub name: String,
    /// PEM, or empty for the authorities of the node. With `None`, every certificate is accepted.
    pub authorities: Option<String>,
    /// Hosts and URIs, one of which the certificate must have instead of `name`.
    pub alternatives: Vec<String>,
    /// The certificate of the proxy, as in a Secret.
    pub pair: Option<[String; 2]>,
}

/// The lists are the values of headers.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cors {
    pub origins: Vec<String>,
    pub methods: String,
    pub headers: String,
    pub exposed: String,
    pub allows_credentials: bool,
    pub age_seconds: u64,
    /// The Gateway API answers `*` with what was asked for, and its wildcards stand for several labels.
    pub is_of_gateway: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CookieAffinity {
    pub cookie: String,
    pub path: Option<String>,
    pub is_secure: bool,
    /// Further attributes of the cookie, each after `; `.
    pub attributes: String,
}

/// A second backend, and the requests that it gets.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct Canary {
    pub backend: BackendConfig,
    pub header: Option<String>,
    pub header_value: Option<String>,
    pub header_pattern: Option<String>,
    pub cookie: Option<String>,
    pub share: Fraction,
}

/// A numerator and a denominator.
pub type Fraction = (u32, u32);

/// The settings of the cluster for the connections of clients.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenerSettings {
    pub trusted_proxies: SourceRanges,
    /// The peers that begin each connection with a header of the PROXY protocol.
    pub proxy_protocol: SourceRanges,
    /// Whether names without a certificate get a self-signed one.
    pub has_fallback_certificate: bool,
}

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SourceRanges(Vec<IpRange>);

impl AccessRules {
    pub fn restricts(&self) -> bool {
        self.refuses() || self.needs_requests()
    }

    /// Whether some clients are refused however few requests they send.
    pub fn refuses(&self) -> bool {
        self.allowed.is_some() || !self.denied.0.is_empty() || self.authenticates()
    }

    pub fn authenticates(&self) -> bool {
        self.basic.is_some() || self.external.is_some()
    }

    /// Whether it cannot be applied to a connection that stays encrypted.
    pub fn needs_requests(&self) -> bool {
        self.authenticates() || !self.rates.is_empty() || self.requests_max.is_some()
    }

    pub fn admits(&self, client: IpAddr) -> bool {
        !self.denied.contains(client) && self.allowed.as_ref().is_none_or(|ranges| ranges.contains(client))
    }
}

impl SourceRanges {
    /// Each request is compared with all of them.
    const COUNT_MAX: usize = 4096;

    /// Reads addresses and ranges between commas.
    pub fn parse(text: &str) -> Result<Self, String> {
        let range = |text: &str| match text.parse::<IpAddr>() {
            Ok(address) => Ok(IpRange::around(address, if address.is_ipv4() { 32 } else { 128 })),
            Err(_) => IpRange::parse(text)
                .ok_or_else(|| format!("{text:.64} is not an address, or a range such as 10.0.0.0/8")),
        };

        let texts = text.split(',').map(str::trim).filter(|text| !text.is_empty());

        match texts.map(range).collect::<Result<Vec<_>, _>>()? {
            ranges if ranges.len() > Self::COUNT_MAX => {
                Err(format!("use at most {} ranges", Self::COUNT_MAX))
            }
            ranges => Ok(Self(ranges)),
        }
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(address))
    }

    pub fn contains_all(&self) -> bool {
        let has = |is_ipv4| {
            self.0
                .iter()
                .any(|range| range.bits() == 0 && range.first().is_ipv4() == is_ipv4)
        };

        has(true) && has(false)
    }
}

impl TryFrom<String> for SourceRanges {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<SourceRanges> for String {
    fn from(ranges: SourceRanges) -> Self {
        ranges
            .0
            .iter()
            .map(IpRange::to_string)
            .collect::<Vec<_>>()
            .join(",")
    }
}
