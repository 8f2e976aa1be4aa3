//! The objects that plans read. Each read is recorded, so that a change repeats only the plans that depend on it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{NAMESPACES, Object, SERVICES, items, text};
use runtime::{Cache, Key, Metadata, Resource, Source, View};
use serde::Deserialize;
use serde_json::Value;

use crate::part::SECRETS;

pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Namespace,
    Service,
    Certificate,
    Part,
    IngressClass,
    Ingress,
    GatewayClass,
    Gateway,
    HttpRoute,
    GrpcRoute,
    Grant,
}

impl Kind {
    pub const BUILT_IN: [Self; 6] =
        [Self::Namespace, Self::Service, Self::Certificate, Self::Part, Self::IngressClass, Self::Ingress];
    pub const CUSTOM: [Self; 5] =
        [Self::GatewayClass, Self::Gateway, Self::HttpRoute, Self::GrpcRoute, Self::Grant];
    /// The kinds whose objects have a plan.
    pub const PLANNED: [Self; 6] = [
        Self::IngressClass,
        Self::Ingress,
        Self::GatewayClass,
        Self::Gateway,
        Self::HttpRoute,
        Self::GrpcRoute,
    ];

    pub fn resource(self) -> Resource {
        match self {
            Self::Namespace => NAMESPACES,
            Self::Service => SERVICES,
            Self::Certificate | Self::Part => SECRETS,
            Self::IngressClass => {
                Resource::cluster("networking.k8s.io", "v1", "ingressclasses", "IngressClass")
            }
            Self::Ingress => Resource::namespaced("networking.k8s.io", "v1", "ingresses", "Ingress"),
            Self::GatewayClass => Resource::cluster(GATEWAY_GROUP, "v1", "gatewayclasses", "GatewayClass"),
            Self::Gateway => Resource::namespaced(GATEWAY_GROUP, "v1", "gateways", "Gateway"),
            Self::HttpRoute => Resource::namespaced(GATEWAY_GROUP, "v1", "httproutes", "HTTPRoute"),
            Self::GrpcRoute => Resource::namespaced(GATEWAY_GROUP, "v1", "grpcroutes", "GRPCRoute"),
            Self::Grant => {
                Resource::namespaced(GATEWAY_GROUP, "v1beta1", "referencegrants", "ReferenceGrant")
            }
        }
    }

    pub fn source(self) -> Source {
        let all = Source::all(&self.resource());
        match self {
            Self::Certificate => all.fields("type=kubernetes.io/tls"),
            Self::Part => all.namespace(INGRESS_NAMESPACE),
            _ => all,
        }
    }
}

/// An object that is found by its namespace, and a route also by its Gateways.
#[derive(Debug, Deserialize)]
pub struct Found(Object);

impl Deref for Found {
    type Target = Object;

    fn deref(&self) -> &Object {
        &self.0
    }
}

impl View for Found {
    fn metadata(&self) -> &Metadata {
        &self.0.metadata
    }

    fn groups(&self) -> Vec<String> {
        let parents =
            items(&self.spec["parentRefs"]).iter().map(|parent| format!("parent={}", target(parent, self)));
        parents.chain([format!("namespace={}", self.metadata.namespace)]).collect()
    }
}

/// The object that a reference in `from` names.
pub fn target(reference: &Value, from: &Object) -> Key {
    Key::new(reference["namespace"].as_str().unwrap_or(&from.metadata.namespace), text(&reference["name"]))
}

/// What was read of a kind: the key of an object, a group, or everything if the text is empty.
pub type Topic = (Kind, String);

pub struct World<'a> {
    pub caches: &'a BTreeMap<Kind, Cache<Found>>,
    pub read: RefCell<BTreeSet<Topic>>,
    pub now: jiff::Timestamp,
}

impl World<'_> {
    fn cache(&self, kind: Kind, topic: String) -> &Cache<Found> {
        self.read.borrow_mut().insert((kind, topic));
        &self.caches[&kind]
    }

    pub fn get(&self, kind: Kind, key: &Key) -> Option<Arc<Found>> {
        self.cache(kind, key.to_string()).get(key)
    }

    pub fn group(&self, kind: Kind, group: &str) -> Vec<Arc<Found>> {
        self.cache(kind, group.to_owned()).group(group)
    }

    pub fn all(&self, kind: Kind) -> Vec<Arc<Found>> {
        self.cache(kind, String::new()).all()
    }
}

/// Which plans have read what.
#[derive(Default)]
pub struct Readers {
    of_topic: BTreeSet<(Topic, Key)>,
    of_plan: BTreeMap<Key, BTreeSet<Topic>>,
}

impl Readers {
    pub fn set(&mut self, plan: &Key, topics: BTreeSet<Topic>) {
        for topic in self.of_plan.remove(plan).unwrap_or_default() {
            self.of_topic.remove(&(topic, plan.clone()));
        }
        self.of_topic.extend(topics.iter().map(|topic| (topic.clone(), plan.clone())));
        self.of_plan.extend((!topics.is_empty()).then(|| (plan.clone(), topics)));
    }

    /// The plans that a change of an object concerns.
    pub fn of(&self, kind: Kind, object: &Found) -> Vec<Key> {
        let mut plans = Vec::new();
        for topic in object.groups().into_iter().chain([object.metadata.key().to_string(), String::new()]) {
            let first = ((kind, topic), Key::default());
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
