//! The compiled configuration: what one Ingress, Gateway or route contributes to the proxies. Nodes of other versions read this
//! format, so every field has a default and keeps its serialized name.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use netproxy::views::Object;
use runtime::Resource;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

pub const SECRETS: Resource = Resource::namespaced("", "v1", "secrets", "Secret");
/// The key of a configuration in its Secret.
pub const KEY: &str = "part.json";
/// The entrance of all Ingresses.
pub const INGRESS: &str = "ingress";

/// Bytes of JSON in a configuration, which is the limit of a Secret.
pub const BYTES_MAX: usize = 1 << 20;
/// Limit of [`CompiledConfig::matches`]. Each takes 24 bytes on every node. A route with 16 hosts and 128 matches, the limits of the
/// Gateway API, fits on two Gateways with 64 listeners.
pub const MATCHES_MAX: usize = 1 << 18;

/// The name of an entrance, and one of its ports.
pub type ListenerAddress = (String, u16);

/// The listeners, certificates and routes of one object, with all references resolved.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CompiledConfig {
    /// The time of creation and the name of the object. Where configurations disagree, the lowest one wins.
    pub age: String,
    pub listeners: Vec<Listener>,
    pub certificates: Vec<Certificate>,
    pub routes: Vec<Route>,
    /// The hosts that an Ingress names although another namespace has them. It has all other hosts of its configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub contested: Vec<String>,
    /// Whether a request for one of its hosts never goes to a rule of another namespace, such as one without a host.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_exclusive: bool,
}

/// A host is a name, `*.` and a domain, or empty for all names.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct Listener {
    #[serde(rename = "door")]
    pub address: ListenerAddress,
    pub host: String,
    pub is_tls: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    #[serde(rename = "door")]
    pub address: ListenerAddress,
    pub hosts: Vec<String>,
    /// Chain and key as in a Secret: PEM in base64.
    pub pair: [String; 2],
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// The listeners and hosts for which the rules apply.
    pub places: Vec<(Listener, String)>,
    pub rules: Vec<Rule>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct Rule {
    pub matches: Vec<Match>,
    pub backends: Vec<Backend>,
    pub request_headers: HeaderEdits,
    pub response_headers: HeaderEdits,
    pub redirect: Option<UrlChange>,
    pub rewrite: Option<UrlChange>,
    /// How long a backend may take to begin its response; 0 for no limit.
    pub timeout_ms: Option<u64>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct Match {
    pub kind: PathKind,
    /// A prefix has no slash at its end.
    pub path: String,
    pub method: Option<String>,
    pub headers: Vec<Pair>,
    pub query: Vec<Pair>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PathKind {
    Exact,
    /// Whole segments at the beginning.
    Prefix,
    /// The method of any gRPC service.
    Suffix,
    /// All requests that no other rule takes.
    #[default]
    Fallback,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub struct Pair {
    pub name: String,
    pub value: String,
}

/// Changes of headers, as in the Gateway API.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderEdits {
    pub set: Vec<Pair>,
    pub add: Vec<Pair>,
    pub remove: Vec<String>,
}

/// The replaced parts of a URL, as in the Gateway API.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UrlChange {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub port: Option<u16>,
    pub path: json_tree::Value,
    pub status_code: Option<u16>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct Backend {
    /// `NAMESPACE/NAME`, or empty if the reference is invalid.
    pub service: String,
    /// The name of the Service's port.
    pub port: String,
    pub weight: u32,
    pub is_http2: bool,
}

impl CompiledConfig {
    pub fn of(object: &Object) -> Self {
        let age =
            format!("{} {}", object.metadata.creation_timestamp.unwrap_or_default(), object.metadata.key());
        Self { age, ..Self::default() }
    }

    /// The namespace of its object.
    pub fn namespace(&self) -> &str {
        self.age.split([' ', '/']).nth(1).unwrap_or_default()
    }

    /// The number of entries that its rules take in the table of a proxy: one for each listener, host and match.
    pub fn matches(&self) -> usize {
        let of_route = |route: &Route| {
            route.places.len().saturating_mul(route.rules.iter().map(|rule| rule.matches.len()).sum())
        };
        self.routes.iter().map(of_route).fold(0, usize::saturating_add)
    }

    pub fn encode(&self) -> String {
        STANDARD.encode(serde_json::to_vec(self).expect("plain data"))
    }

    pub fn decode(secret: &Object) -> Option<Self> {
        serde_json::from_slice(&STANDARD.decode(secret.data.get(KEY)?).ok()?).ok()
    }
}

/// Reads the pair of a [`Certificate`].
pub fn certified([chain, key]: &[String; 2]) -> Result<Arc<CertifiedKey>, String> {
    let [chain, key] = [chain, key].map(|text| STANDARD.decode(text).unwrap_or_default());
    let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain).collect::<Result<_, _>>().unwrap_or_default();
    if chain.is_empty() {
        return Err("tls.crt contains no certificate in PEM".to_owned());
    }
    let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| "tls.key contains no private key in PEM")?;
    let certified = CertifiedKey::from_der(chain, key, &rustls::crypto::aws_lc_rs::default_provider());
    certified.map(Arc::new).map_err(|error| format!("tls.key cannot be used with tls.crt: {error}"))
}
