//! The objects that plans read. Each read is recorded, so that a change repeats only the plans that depend on it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Cache, ObjectKey, ObjectMetadata, ObjectView, ResourceType, WatchSource};
use json_tree::Value;
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{self, NAMESPACES, SERVICES, UntypedObject, items, text};
use serde::Deserialize;

use super::claims::{self, HostClaim, HostClaims};
use super::protocols::ListenerProtocol;
use crate::certificates;
use crate::config::{KEY, SECRETS};

pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";
/// The ConfigMap in kube-system with the settings of the cluster.
pub const SETTINGS: &str = "kontiki-settings";
/// The prefix of the annotations of ingress-nginx.
pub const NGINX: &str = "nginx.ingress.kubernetes.io/";
/// The keys of Secrets and ConfigMaps that plans read. Other values are cached only if they can be the hash of a password.
const READ_KEYS: [&str; 6] = ["auth", "ca.crl", "ca.crt", "tls.crt", "tls.key", KEY];
const HASH_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlanInputKind {
    Settings,
    Namespace,
    Service,
    Secret,
    CompiledConfig,
    IngressClass,
    Ingress,
    GatewayClass,
    Gateway,
    HttpRoute,
    GrpcRoute,
    Grant,
    TlsRoute,
    TcpRoute,
    UdpRoute,
    ListenerSet,
    BackendTlsPolicy,
    ConfigMap,
}

impl PlanInputKind {
    pub const BUILT_IN: [Self; 7] = [
        Self::Settings,
        Self::Namespace,
        Self::Service,
        Self::Secret,
        Self::CompiledConfig,
        Self::IngressClass,
        Self::Ingress,
    ];

    pub const CUSTOM: [Self; 5] = [
        Self::GatewayClass,
        Self::Gateway,
        Self::HttpRoute,
        Self::GrpcRoute,
        Self::Grant,
    ];

    /// The kinds that older releases of the Gateway API lack.
    pub const OPTIONAL: [Self; 5] = [
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
        Self::ListenerSet,
        Self::BackendTlsPolicy,
    ];

    /// The kinds whose objects have a plan.
    pub const PLANNED: [Self; 11] = [
        Self::TlsRoute,
        Self::TcpRoute,
        Self::UdpRoute,
        Self::ListenerSet,
        Self::BackendTlsPolicy,
        Self::IngressClass,
        Self::Ingress,
        Self::GatewayClass,
        Self::Gateway,
        Self::HttpRoute,
        Self::GrpcRoute,
    ];

    pub fn all() -> impl Iterator<Item = Self> {
        Self::BUILT_IN
            .into_iter()
            .chain(Self::CUSTOM)
            .chain(Self::OPTIONAL)
            .chain([Self::ConfigMap])
    }

    pub fn resource(self) -> ResourceType {
        match self {
            Self::Settings | Self::ConfigMap => ResourceType::namespaced("", "v1", "configmaps", "ConfigMap"),
            Self::Namespace => NAMESPACES,
            Self::Service => SERVICES,
            Self::Secret | Self::CompiledConfig => SECRETS,
            Self::IngressClass => {
                ResourceType::cluster("networking.k8s.io", "v1", "ingressclasses", "IngressClass")
            }
            Self::Ingress => ResourceType::namespaced("networking.k8s.io", "v1", "ingresses", "Ingress"),
            Self::GatewayClass => {
                ResourceType::cluster(GATEWAY_GROUP, "v1", "gatewayclasses", "GatewayClass")
            }
            Self::Gateway => ResourceType::namespaced(GATEWAY_GROUP, "v1", "gateways", "Gateway"),
            Self::HttpRoute => ResourceType::namespaced(GATEWAY_GROUP, "v1", "httproutes", "HTTPRoute"),
            Self::GrpcRoute => ResourceType::namespaced(GATEWAY_GROUP, "v1", "grpcroutes", "GRPCRoute"),
            Self::TlsRoute => ResourceType::namespaced(GATEWAY_GROUP, "v1", "tlsroutes", "TLSRoute"),
            Self::TcpRoute => ResourceType::namespaced(GATEWAY_GROUP, "v1", "tcproutes", "TCPRoute"),
            Self::UdpRoute => ResourceType::namespaced(GATEWAY_GROUP, "v1", "udproutes", "UDPRoute"),
            Self::ListenerSet => ResourceType::namespaced(GATEWAY_GROUP, "v1", "listenersets", "ListenerSet"),
            Self::BackendTlsPolicy => {
                ResourceType::namespaced(GATEWAY_GROUP, "v1", "backendtlspolicies", "BackendTLSPolicy")
            }
            Self::Grant => {
                ResourceType::namespaced(GATEWAY_GROUP, "v1beta1", "referencegrants", "ReferenceGrant")
            }
        }
    }

    pub fn source(self) -> WatchSource {
        let all = WatchSource::all(&self.resource());

        match self {
            Self::Settings => views::settings(SETTINGS),
            Self::Secret => all.fields("type!=helm.sh/release.v1,type!=kubernetes.io/service-account-token"),
            Self::CompiledConfig => all.namespace(INGRESS_NAMESPACE),
            _ => all,
        }
    }
}

/// An object in a cache, indexed by its namespace, and by the objects and hosts that it affects. It memoizes the values that each of
/// thousands of references to the object would otherwise compute again.
#[derive(Debug, Deserialize)]
#[serde(from = "UntypedObject")]
pub struct CachedObject {
    object: UntypedObject,
    /// The positions of the TCP ports of a Service, by their names and numbers as JSON.
    ports: OnceLock<BTreeMap<String, usize>>,
    key_problem: OnceLock<Option<String>>,
    authority_problem: OnceLock<Option<String>>,
    names: OnceLock<Vec<String>>,
}

impl From<UntypedObject> for CachedObject {
    fn from(mut object: UntypedObject) -> Self {
        object
            .metadata
            .annotations
            .remove("kubectl.kubernetes.io/last-applied-configuration");

        if object.metadata.name != SETTINGS {
            object
                .data
                .retain(|key, value| value.len() <= HASH_BYTES_MAX || READ_KEYS.contains(&key.as_str()));
        }

        Self {
            object,
            ports: OnceLock::new(),
            key_problem: OnceLock::new(),
            authority_problem: OnceLock::new(),
            names: OnceLock::new(),
        }
    }
}

impl CachedObject {
    /// The TCP port of a Service with this name or number.
    pub fn tcp_port(&self, port: &Value) -> Option<&Value> {
        let all = items(&self.spec["ports"]);

        let positions = self.ports.get_or_init(|| {
            let mut positions = BTreeMap::new();

            for (at, found) in all
                .iter()
                .enumerate()
                .rev()
                .filter(|(_, found)| found["protocol"] == "TCP")
            {
                positions.extend(
                    ["name", "port"]
                        .iter()
                        .filter_map(|field| Some((found.get(field)?.to_string(), at))),
                );
            }

            positions
        });

        all.get(*positions.get(&port.to_string())?)
    }

    /// The oldest object has the lowest.
    pub fn age(&self) -> (Option<jiff::Timestamp>, String) {
        (self.metadata.creation_timestamp, self.metadata.name.clone())
    }

    /// A value of a Secret; empty if it is missing.
    pub fn decoded(&self, key: &str) -> String {
        let bytes = self.data.get(key).and_then(|value| STANDARD.decode(value).ok());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    /// The chain and the key in a Secret.
    pub fn pair(&self) -> [&str; 2] {
        ["tls.crt", "tls.key"].map(|name| self.data.get(name).map_or("", String::as_str))
    }

    /// The hosts and wildcards of the certificate in a Secret.
    pub fn names(&self) -> &[String] {
        self.names.get_or_init(|| certificates::names(&self.object))
    }

    /// The CAs in a ConfigMap, or why they cannot be used.
    pub fn authorities(&self) -> Result<&str, &str> {
        let pem = self.data.get("ca.crt").map_or("", String::as_str);
        let problem = self
            .authority_problem
            .get_or_init(|| certificates::authorities(pem).err());
        problem.as_deref().map_or(Ok(pem), Err)
    }

    /// Why the pair of a Secret cannot be used.
    pub fn key_problem(&self) -> Option<&str> {
        self.key_problem
            .get_or_init(|| certificates::certified(&self.pair().map(str::to_owned)).err())
            .as_deref()
    }
}

impl Deref for CachedObject {
    type Target = UntypedObject;

    fn deref(&self) -> &UntypedObject {
        &self.object
    }
}

impl ObjectView for CachedObject {
    fn metadata(&self) -> &ObjectMetadata {
        &self.object.metadata
    }

    fn groups(&self) -> Vec<String> {
        let parents = items(&self.spec["parentRefs"])
            .iter()
            .map(|parent| format!("parent={}", target(parent, self)));

        let namespace = &self.metadata.namespace;
        let rules = items(&self.spec["rules"]);
        let mut groups: BTreeSet<String> = parents.chain([format!("namespace={namespace}")]).collect();
        let backends = rules.iter().flat_map(|rule| items(&rule["backendRefs"]));
        groups.extend(backends.map(|backend| format!("backend={}", target(backend, self))));

        for service in items(&self.spec["targetRefs"])
            .iter()
            .filter(|found| found["kind"] == "Service")
        {
            groups.insert(format!(
                "target={namespace}/{}/{}",
                text(&service["name"]),
                text(&service["sectionName"])
            ));
        }

        let names = self
            .metadata
            .annotations
            .keys()
            .filter_map(|name| name.strip_prefix(NGINX));

        for name in names.filter(|name| matches!(*name, "canary" | "auth-tls-secret")) {
            let hosts = rules
                .iter()
                .map(|rule| text(&rule["host"]))
                .chain(self.spec["defaultBackend"].is_object().then_some(""));

            groups.extend(hosts.map(|host| format!("{name}={namespace}/{host}")));
        }

        if self.spec["parentRef"].is_object() {
            let gateway = target(&self.spec["parentRef"], self).to_string();

            for listener in items(&self.spec["listeners"]) {
                if let Some(protocol) = ListenerProtocol::of(listener) {
                    let family = protocol.family();
                    groups.insert(family.port_group(&gateway, listener));
                    groups.insert(family.host_group(&gateway, listener, protocol.host(listener)));
                }
            }

            groups.insert(format!("gateway={gateway}"));
        }

        groups.into_iter().collect()
    }
}

/// The object that a reference in `from` names.
pub fn target(reference: &Value, from: &UntypedObject) -> ObjectKey {
    ObjectKey::new(
        reference["namespace"]
            .as_str()
            .unwrap_or(&from.metadata.namespace),
        text(&reference["name"]),
    )
}

/// What a plan has read of a kind: the key of an object, a group, or all objects if the text is empty.
pub type PlanDependency = (PlanInputKind, String);

/// A Gateway or a ListenerSet.
type ListenerSource = (PlanInputKind, ObjectKey);

/// Gives one plan access to the caches, and records its dependencies.
pub struct PlanContext<'a> {
    pub caches: &'a BTreeMap<PlanInputKind, Cache<CachedObject>>,
    pub claims: &'a HostClaims,
    pub read: RefCell<BTreeSet<PlanDependency>>,
    /// Whether an object was not found because it cannot be decoded.
    pub has_gap: Cell<bool>,
    /// Whether each listener of an object admits the routes of a namespace.
    pub admitted: RefCell<BTreeMap<(ListenerSource, String), Vec<bool>>>,
    /// The present configuration of the planned object, and the weight that its namespace leaves for a new one.
    pub stored: Option<Arc<CachedObject>>,
    pub weight_max: usize,
    /// Whether the new one is heavier.
    pub lacks_room: Cell<bool>,
    pub now: jiff::Timestamp,
}

impl PlanContext<'_> {
    /// The first claim of another namespace that overlaps a host.
    pub fn rival(&self, host: &str, namespace: &str) -> Option<&HostClaim> {
        let topics = claims::overlapping(host);

        let rival = topics
            .iter()
            .filter_map(|topic| self.claims.rival(topic, namespace))
            .min();

        self.read
            .borrow_mut()
            .extend(topics.map(|topic| (PlanInputKind::CompiledConfig, topic)));

        rival
    }

    fn cache(&self, kind: PlanInputKind, topic: String) -> &Cache<CachedObject> {
        self.read.borrow_mut().insert((kind, topic));
        &self.caches[&kind]
    }

    pub fn get(&self, kind: PlanInputKind, key: &ObjectKey) -> Option<Arc<CachedObject>> {
        let cache = self.cache(kind, key.to_string());
        let is_unreadable = cache.is_unreadable(key);
        let found = cache.get(key);

        self.has_gap
            .set(self.has_gap.get() || (found.is_none() && is_unreadable));

        found
    }

    pub fn group(&self, kind: PlanInputKind, group: &str) -> Vec<Arc<CachedObject>> {
        self.cache(kind, group.to_owned()).group(group)
    }

    /// Whether some object is wanted. While one is, changes of the others do not repeat the plan.
    pub fn any(&self, kind: PlanInputKind, is_wanted: impl Fn(&UntypedObject) -> bool) -> bool {
        let found = self.caches[&kind]
            .all()
            .into_iter()
            .find(|object| is_wanted(object));

        self.cache(
            kind,
            found
                .as_ref()
                .map(|object| object.metadata.key().to_string())
                .unwrap_or_default(),
        );

        found.is_some()
    }

    pub fn all(&self, kind: PlanInputKind) -> Vec<Arc<CachedObject>> {
        self.cache(kind, String::new()).all()
    }
}

/// Which plans have read what.
#[derive(Default)]
pub struct DependencyIndex {
    of_topic: BTreeSet<(PlanDependency, ObjectKey)>,
    of_plan: BTreeMap<ObjectKey, BTreeSet<PlanDependency>>,
}

impl DependencyIndex {
    pub fn set(&mut self, plan: &ObjectKey, topics: BTreeSet<PlanDependency>) {
        for topic in self.of_plan.remove(plan).unwrap_or_default() {
            self.of_topic.remove(&(topic, plan.clone()));
        }

        self.of_topic
            .extend(topics.iter().map(|topic| (topic.clone(), plan.clone())));

        self.of_plan
            .extend((!topics.is_empty()).then(|| (plan.clone(), topics)));
    }

    /// The plans that a change of an object concerns.
    pub fn of(&self, kind: PlanInputKind, object: &CachedObject) -> Vec<ObjectKey> {
        self.of_topics(
            kind,
            object
                .groups()
                .into_iter()
                .chain([object.metadata.key().to_string(), String::new()])
                .collect(),
        )
    }

    pub fn of_topics(&self, kind: PlanInputKind, topics: Vec<String>) -> Vec<ObjectKey> {
        let mut plans = Vec::new();

        for topic in topics {
            let first = ((kind, topic), ObjectKey::default());

            plans.extend(
                self.of_topic
                    .range(&first..)
                    .take_while(|(topic, _)| *topic == first.0)
                    .map(|(_, plan)| plan.clone()),
            );
        }

        plans
    }
}
