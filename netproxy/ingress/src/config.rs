//! The compiled configuration: what one Ingress, Gateway or route contributes to the proxies. Nodes of other versions read this
//! format, so every field has a default and keeps its serialized name.

mod policy;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::ResourceType;
use netproxy::views::UntypedObject;
use serde::{Deserialize, Serialize};

pub use netproxy::challenges::PATH as ACME_PATH;
pub use policy::*;

pub const SECRETS: ResourceType = ResourceType::namespaced("", "v1", "secrets", "Secret");
/// The key of a configuration in its Secret.
pub const KEY: &str = "part.json";
/// The annotation with the object that a configuration or an entrance was made for.
pub const SOURCE: &str = "kontiki.local/source";
/// The entrance of all Ingresses.
pub const INGRESS: &str = "ingress";

/// The type of an entrance that is only for the cluster. It still needs node ports, because the proxy listens on them.
pub const INTERNAL_TYPE: &str = "NodePort";

const UDP_SUFFIX: &str = "/udp";

/// Bytes of JSON in a configuration, which is the limit of a Secret.
pub const BYTES_MAX: usize = 1 << 20;
/// Limit of [`CompiledConfig::matches`]. Each takes about 150 bytes on every node. A route with 16 hosts and 128 matches, the limits of the
/// Gateway API, fits on two Gateways with 64 listeners.
pub const MATCHES_MAX: usize = 1 << 18;

/// The host of a route that precedes all others of its listener. It closes a route whose hosts do not fit into its configuration.
pub const EVERY_HOST: &str = "!";

/// The name of an entrance, and one of its ports.
pub type ListenerAddress = (String, u16);

/// The listeners, certificates and routes of one object, with all references resolved.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CompiledConfig {
    /// The time of creation and the name of the object. Where configurations disagree, the lowest one wins.
    pub age: String,
    pub listeners: Vec<ListenerConfig>,
    pub certificates: Vec<CertificateConfig>,
    /// The certificates of ports that demand certificates of clients. A node uses them only together with `client_auths`.
    ///
    /// Upgrade from 0.5.0: its nodes know neither, and would serve ordinary certificates to every client.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub guarded_certificates: Vec<CertificateConfig>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub client_auths: Vec<(ListenerAddress, Arc<ClientAuth>)>,
    pub routes: Vec<RouteConfig>,
    /// The hosts that an object of the Gateway API names on the ports that its Gateways share with others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub shared_hosts: Vec<SharedHost>,
    /// The hosts that an Ingress names although another namespace has them. It has all other hosts of its configuration.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub contested: Vec<String>,
    /// Whether a request for one of its hosts never goes to a wider rule of another namespace, such as one without a host.
    /// Another namespace has rules for the host itself only if the controller has admitted it.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_hosts: bool,
    /// Upgrade from 0.5.0: like `keeps_hosts`, but its nodes then also ignore the rules of admitted namespaces.
    #[serde(skip_serializing_if = "is_default")]
    pub is_exclusive: bool,
    /// The routes of connections and datagrams that are passed on without being read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub streams: Vec<RouteConfig>,
    #[serde(skip_serializing_if = "is_default")]
    pub policy: IngressPolicy,
    #[serde(skip_serializing_if = "is_default")]
    pub settings: ListenerSettings,
    /// Whether rules are left out, because their host belongs to another namespace. Only the leader reads it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_refused: bool,
    /// The bytes that it counts against the limit of its namespace. Only the leader reads it.
    #[serde(skip_serializing_if = "is_default")]
    pub weight: usize,
}

/// A host is a name, `*.` and a domain, or empty for all names.
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenerConfig {
    #[serde(rename = "door")]
    pub address: ListenerAddress,
    pub host: String,
    pub is_tls: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub mode: ListenerMode,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ListenerMode {
    /// HTTP, or TLS that a route passes on without decrypting it.
    #[default]
    Web,
    /// TLS that the proxy decrypts for a route of connections.
    Decrypted,
    /// TCP or UDP.
    Plain,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedHost {
    pub entrance: String,
    pub host: String,
    /// Whether another namespace has the host.
    #[serde(skip_serializing_if = "is_default")]
    pub is_contested: bool,
    /// Whether an Ingress of that namespace admits this one.
    #[serde(skip_serializing_if = "is_default")]
    pub is_admitted: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateConfig {
    #[serde(rename = "door")]
    pub address: ListenerAddress,
    pub hosts: Vec<String>,
    /// The names in the certificate, if its Ingress lists no hosts for it. Unlike `hosts`, they claim nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
    /// Chain and key as in a Secret: PEM in base64.
    pub pair: [String; 2],
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteConfig {
    /// The listeners and hosts for which the rules apply.
    pub places: Vec<(ListenerConfig, String)>,
    pub rules: Vec<RouteRule>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_auth: Option<Arc<ClientAuth>>,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRule {
    pub matches: Vec<RouteMatch>,
    pub backends: Vec<BackendConfig>,
    pub request_headers: HeaderEdits,
    pub response_headers: HeaderEdits,
    pub redirect: Option<UrlChange>,
    pub rewrite: Option<UrlChange>,
    /// How long a backend may take to begin its response; 0 for no limit.
    pub timeout_ms: Option<u64>,
    /// Upgrade from 0.5.0: its leader puts the backends of a protected rule here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withheld: Option<Vec<BackendConfig>>,
    /// Upgrade from 0.5.0: the backends after [`RouteRule::reserve`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved: Option<Vec<BackendConfig>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<Box<RetryConfig>>,
    /// Whether it answers 503, because it cannot be served as its object demands.
    #[serde(skip_serializing_if = "is_default")]
    pub is_closed: bool,
    /// Whether the policy and the client certificates do not apply.
    #[serde(skip_serializing_if = "is_default")]
    pub is_exempt: bool,
    /// Whether the rewrite of the policy does not apply.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_path: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub redirects_to_https: bool,
    /// A template of the path to which all requests are redirected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_root: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<Box<Canary>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cors: Option<Box<Cors>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub mirrors: Vec<(BackendConfig, Fraction)>,
}

/// When a request is sent again. A failed connection and a late response always count.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct RetryConfig {
    pub codes: Vec<u16>,
    /// The attempts after the first.
    pub attempts: u32,
    pub backoff_ms: u64,
    /// The time for all attempts together; 0 for no limit.
    pub total_ms: u64,
}

#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteMatch {
    pub kind: PathKind,
    /// A prefix has no slash at its end.
    pub path: String,
    pub method: Option<String>,
    pub headers: Vec<ValueMatch>,
    pub query: Vec<ValueMatch>,
    /// A pattern for the path, and the length of a prefix with the same precedence. It replaces `kind` and `path`, which are then
    /// an approximation for nodes that cannot use it. An empty pattern leaves the decision to them, and gives only the precedence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pattern: Option<(String, usize)>,
    /// Whether a prefix may end within a segment.
    #[serde(skip_serializing_if = "is_default")]
    pub is_partial: bool,
    /// Whether it stands for a match that cannot be compiled. It precedes the matches that this one might have preceded: those with
    /// the same path, or all if it has a pattern.
    #[serde(skip_serializing_if = "is_default")]
    pub is_widened: bool,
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

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
pub struct ValueMatch {
    pub name: String,
    pub value: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_pattern: bool,
}

/// Changes of headers, as in the Gateway API.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderEdits {
    pub set: Vec<ValueMatch>,
    pub add: Vec<ValueMatch>,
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

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendConfig {
    /// `NAMESPACE/NAME`, or empty if the reference is invalid.
    pub service: String,
    /// The name of the Service's port.
    pub port: String,
    pub weight: u32,
    pub is_http2: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<Box<BackendTls>>,
    /// A host and a port that replace the endpoints.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<(String, u16)>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_headers: Option<Box<HeaderEdits>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_headers: Option<Box<HeaderEdits>>,
}

/// The address of a UDP port, which is another one than that of the TCP port with the same number.
pub fn udp_address(entrance: &str, port: u16) -> ListenerAddress {
    (format!("{entrance}{UDP_SUFFIX}"), port)
}

pub fn is_udp(address: &ListenerAddress) -> bool {
    address.0.ends_with(UDP_SUFFIX)
}

/// Whether an entrance is that of a Gateway that is only for the cluster.
pub fn is_internal(entrance: &UntypedObject) -> bool {
    entrance.spec["type"] == INTERNAL_TYPE
}

impl ListenerConfig {
    /// Whether other entrances can have its port at the same address, because each connection names its host.
    pub fn is_shareable(&self) -> bool {
        let usual_port = if self.is_tls { 443 } else { 80 };
        self.address.1 == usual_port && self.mode != ListenerMode::Plain
    }
}

impl RouteMatch {
    /// The sources of its patterns.
    pub fn patterns(&self) -> impl Iterator<Item = &String> {
        let pairs = self
            .headers
            .iter()
            .chain(&self.query)
            .filter(|pair| pair.is_pattern);

        pairs
            .map(|pair| &pair.value)
            .chain(self.pattern.iter().map(|(source, _)| source))
            .filter(|source| !source.is_empty())
    }
}

impl RouteRule {
    /// A rule that answers 503.
    pub fn closed(matches: Vec<RouteMatch>) -> Self {
        let missing = BackendConfig {
            weight: 1,
            ..BackendConfig::default()
        };

        Self {
            matches,
            backends: vec![missing],
            is_closed: true,
            ..Self::default()
        }
    }

    /// Upgrade from 0.5.0: hides the backends from its nodes. These still select the rule, so that no wider one takes its requests,
    /// and answer as for a missing Service.
    pub fn reserve(&mut self) {
        let missing = BackendConfig {
            weight: 1,
            ..BackendConfig::default()
        };

        self.reserved = Some(std::mem::replace(&mut self.backends, vec![missing]));
    }
}

impl CompiledConfig {
    pub fn of(object: &UntypedObject) -> Self {
        let age = format!(
            "{} {}",
            object.metadata.creation_timestamp.unwrap_or_default(),
            object.metadata.key()
        );

        Self {
            age,
            ..Self::default()
        }
    }

    /// The namespace of its object.
    pub fn namespace(&self) -> &str {
        self.age.split([' ', '/']).nth(1).unwrap_or_default()
    }

    pub fn all_certificates(&self) -> impl Iterator<Item = &CertificateConfig> {
        self.certificates.iter().chain(&self.guarded_certificates)
    }

    /// The number of entries that its rules take in the table of a proxy: one for each listener, host and match.
    pub fn matches(&self) -> usize {
        let of_route = |route: &RouteConfig| {
            route
                .places
                .len()
                .saturating_mul(route.rules.iter().map(|rule| rule.matches.len()).sum())
        };

        self.routes
            .iter()
            .chain(&self.streams)
            .map(of_route)
            .fold(0, usize::saturating_add)
    }

    pub fn encode(&self) -> String {
        STANDARD.encode(serde_json::to_vec(self).expect("plain data"))
    }

    pub fn decode(secret: &UntypedObject) -> Option<Self> {
        serde_json::from_slice(&STANDARD.decode(secret.data.get(KEY)?).ok()?).ok()
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
