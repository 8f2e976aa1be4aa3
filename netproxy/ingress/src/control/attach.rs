//! Decides which listeners a Gateway has, to which of them a route belongs, and for which hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller_runtime::{LabelSelector, ObjectKey};
use json_tree::Value;
use netproxy::views::{UntypedObject, items, port, text};
use serde::Deserialize as _;

use super::context::{CachedObject, GATEWAY_GROUP, PlanContext, PlanInputKind, target};
use super::fields::check_known;
use super::plan::{self, CONTROLLER, PlanProblem};
use super::protocols::{ListenerProtocol, ProtocolFamily};
use crate::config::{ListenerConfig, ListenerMode, udp_address};

pub const ROUTES: [PlanInputKind; 5] = [
    PlanInputKind::HttpRoute,
    PlanInputKind::GrpcRoute,
    PlanInputKind::TlsRoute,
    PlanInputKind::TcpRoute,
    PlanInputKind::UdpRoute,
];

/// A Gateway of our classes, or a ListenerSet that names one.
pub struct ListenerOwner {
    pub kind: PlanInputKind,
    pub object: Arc<CachedObject>,
    pub gateway: Arc<CachedObject>,
}

pub fn is_ours(context: &PlanContext<'_>, gateway: &UntypedObject) -> bool {
    let class = context.get(
        PlanInputKind::GatewayClass,
        &ObjectKey::new("", text(&gateway.spec["gatewayClassName"])),
    );

    class.is_some_and(|class| class.spec["controllerName"] == CONTROLLER)
}

impl ListenerOwner {
    pub fn of_gateway(gateway: &Arc<CachedObject>) -> Self {
        Self {
            kind: PlanInputKind::Gateway,
            object: gateway.clone(),
            gateway: gateway.clone(),
        }
    }

    pub fn of_set(context: &PlanContext<'_>, set: &Arc<CachedObject>) -> Option<Self> {
        let gateway = context.get(PlanInputKind::Gateway, &gateway_of(set)?)?;

        is_ours(context, &gateway).then(|| Self {
            kind: PlanInputKind::ListenerSet,
            object: set.clone(),
            gateway,
        })
    }

    /// The object that an entry of the `parentRefs` of a route names.
    pub fn of_parent(context: &PlanContext<'_>, parent: &Value, route: &UntypedObject) -> Option<Self> {
        let key = target(parent, route);

        match (text(&parent["group"]), text(&parent["kind"])) {
            (GATEWAY_GROUP, "Gateway") => {
                let gateway = context.get(PlanInputKind::Gateway, &key)?;
                is_ours(context, &gateway).then(|| Self::of_gateway(&gateway))
            }
            (GATEWAY_GROUP, "ListenerSet") => {
                Self::of_set(context, &context.get(PlanInputKind::ListenerSet, &key)?)
            }
            _ => None,
        }
    }

    pub fn listeners(&self) -> &[Value] {
        items(&self.object.spec["listeners"])
    }

    pub fn entrance(&self) -> String {
        plan::name_of(PlanInputKind::Gateway, &self.gateway.metadata.key())
    }

    /// Whether the Gateway takes these listeners.
    pub fn is_allowed(&self, context: &PlanContext<'_>) -> bool {
        self.kind == PlanInputKind::Gateway || self.allows_set(context, &self.object)
    }

    /// The ListenerSets in a group that the Gateway takes, in the order of their precedence.
    pub fn allowed_sets(&self, context: &PlanContext<'_>, group: &str) -> Vec<Arc<CachedObject>> {
        let mut sets = context.group(PlanInputKind::ListenerSet, group);
        sets.retain(|set| gateway_of(set).is_some() && self.allows_set(context, set));
        sets.sort_by_cached_key(|set| seniority(set));
        sets
    }

    fn allows_set(&self, context: &PlanContext<'_>, set: &UntypedObject) -> bool {
        let allowed = &self.gateway.spec["allowedListeners"]["namespaces"];
        allowed["from"].is_string() && admits(context, allowed, &self.gateway, &set.metadata.namespace)
    }

    pub fn compiled(&self, listener: &Value) -> Option<ListenerConfig> {
        let protocol = ListenerProtocol::of(listener)?;
        let port = port(&listener["port"])?;

        let mode = match protocol {
            ListenerProtocol::Tcp | ListenerProtocol::Udp => ListenerMode::Plain,
            ListenerProtocol::Tls if listener["tls"]["mode"] != "Passthrough" => ListenerMode::Decrypted,
            _ => ListenerMode::Web,
        };

        Some(ListenerConfig {
            address: match protocol {
                ListenerProtocol::Udp => udp_address(&self.entrance(), port),
                _ => (self.entrance(), port),
            },
            host: protocol.host(listener).to_owned(),
            is_tls: protocol.family() == ProtocolFamily::Tls,
            mode,
        })
    }

    /// Why another listener has the port or the host of this one. The Gateway precedes its ListenerSets, and older ones the younger.
    pub fn conflict(&self, context: &PlanContext<'_>, listener: &Value) -> Option<PlanProblem> {
        let protocol = ListenerProtocol::of(listener)?;
        let is_peer = |other: &&Value| {
            ListenerProtocol::of(other).is_some_and(|other| other.precedence() >= protocol.precedence())
        };
        let siblings = self
            .listeners()
            .iter()
            .filter(|other| !std::ptr::eq(*other, listener));

        let own = clash(protocol, listener, siblings.filter(is_peer));

        if own.is_some() || self.kind == PlanInputKind::Gateway {
            return own;
        }

        let of_gateway = items(&self.gateway.spec["listeners"]);

        clash(protocol, listener, of_gateway.iter())
            .or_else(|| self.clash_with_sets(context, protocol, listener))
    }

    /// The groups are small, so that a plan does not read all ListenerSets of the Gateway.
    fn clash_with_sets(
        &self,
        context: &PlanContext<'_>,
        protocol: ListenerProtocol,
        listener: &Value,
    ) -> Option<PlanProblem> {
        let gateway = self.gateway.metadata.key().to_string();
        let family = protocol.family();
        let own = seniority(&self.object);
        let first = |group: String| {
            self.allowed_sets(context, &group)
                .first()
                .map(|set| seniority(set))
        };

        let is_settled = items(&self.gateway.spec["listeners"]).iter().any(|other| {
            other["port"] == listener["port"]
                && ListenerProtocol::of(other).is_some_and(|other| other.family() == family)
        });

        // Unless the Gateway has the port, the oldest ListenerSet decides about its protocol.
        let rivals = ProtocolFamily::ALL
            .into_iter()
            .filter(|other| other.excludes(family) && !is_settled);
        let rival = rivals
            .filter_map(|other| first(other.port_group(&gateway, listener)))
            .min();

        if let Some(rival) = rival.filter(|rival| *rival < own)
            && first(family.port_group(&gateway, listener)).is_none_or(|ally| ally >= rival)
        {
            return Some(protocol_conflict());
        }

        let holder = first(family.host_group(&gateway, listener, protocol.host(listener)))?;
        (holder < own).then(hostname_conflict)
    }

    /// Returns the listeners that one reference of a route selects, and that have one of its hosts.
    pub fn attach(
        &self,
        context: &PlanContext<'_>,
        (kind, route): (PlanInputKind, &UntypedObject),
        parent: &Value,
    ) -> Result<Vec<&Value>, PlanProblem> {
        let fits = |wanted: &Value, present: &Value| wanted.is_null() || wanted == present;
        let namespace = &route.metadata.namespace;
        let mut listeners: Vec<(usize, &Value)> = self.listeners().iter().enumerate().collect();

        listeners.retain(|(_, listener)| {
            fits(&parent["sectionName"], &listener["name"]) && fits(&parent["port"], &listener["port"])
        });

        if listeners.is_empty() {
            return Err((
                "NoMatchingParent",
                "the parent has no listener with this name and port".to_owned(),
            ));
        }

        let mut known = context.admitted.borrow_mut();
        let admitted = known.entry(((self.kind, self.object.metadata.key()), namespace.clone()));

        let admitted = admitted.or_insert_with(|| {
            let all = self.listeners().iter();
            all.map(|listener| self.takes_routes(context, listener, namespace))
                .collect()
        });

        listeners.retain(|(at, listener)| admitted[*at] && kinds(listener).contains(&kind));

        if listeners.is_empty() {
            return Err((
                "NotAllowedByListeners",
                "the listeners are not accepted, or their allowedRoutes exclude the kind or the namespace of this route".to_owned(),
            ));
        }

        listeners.retain(|(_, listener)| hosts(route, text(&listener["hostname"])).next().is_some());

        if listeners.is_empty() {
            return Err((
                "NoMatchingListenerHostname",
                "no listener has one of the hostnames of this route".to_owned(),
            ));
        }

        Ok(listeners.into_iter().map(|(_, listener)| listener).collect())
    }

    /// The routes of a listener that has lost a conflict would be served by the listener that has won it.
    fn takes_routes(&self, context: &PlanContext<'_>, listener: &Value, namespace: &str) -> bool {
        admits(
            context,
            &listener["allowedRoutes"]["namespaces"],
            &self.object,
            namespace,
        ) && self.is_allowed(context)
            && self.check_fields(listener).is_ok()
            && self.conflict(context, listener).is_none()
    }

    pub fn check_fields(&self, listener: &Value) -> Result<(), PlanProblem> {
        if self.kind == PlanInputKind::ListenerSet {
            check_known(&self.object.spec, &["parentRef", "listeners"])?;
        }

        check_known(
            listener,
            &["name", "hostname", "port", "protocol", "tls", "allowedRoutes"],
        )?;
        check_known(&listener["allowedRoutes"], &["namespaces", "kinds"])
    }

    /// The number of routes of each listener.
    pub fn attached_routes(&self, context: &PlanContext<'_>) -> BTreeMap<&str, usize> {
        let key = self.object.metadata.key();
        let own_kind = self.kind.resource().kind;
        let mut counts = BTreeMap::new();

        for kind in ROUTES {
            for route in context.group(kind, &format!("parent={key}")) {
                let mut names = BTreeSet::new();

                for parent in items(&route.spec["parentRefs"]) {
                    if parent["group"] == GATEWAY_GROUP
                        && parent["kind"] == *own_kind
                        && target(parent, &route) == key
                    {
                        let listeners = self.attach(context, (kind, &route), parent).unwrap_or_default();
                        names.extend(listeners.into_iter().map(|listener| text(&listener["name"])));
                    }
                }

                for name in names {
                    *counts.entry(name).or_default() += 1;
                }
            }
        }

        counts
    }
}

/// The kinds of routes that a listener takes.
pub fn kinds(listener: &Value) -> Vec<PlanInputKind> {
    let wanted = items(&listener["allowedRoutes"]["kinds"]);

    let is_wanted = |kind: &PlanInputKind| {
        wanted
            .iter()
            .any(|wanted| wanted["group"] == GATEWAY_GROUP && wanted["kind"] == *kind.resource().kind)
    };

    let mut kinds = match ListenerProtocol::of(listener) {
        Some(ListenerProtocol::Http | ListenerProtocol::Https) => {
            vec![PlanInputKind::HttpRoute, PlanInputKind::GrpcRoute]
        }
        Some(ListenerProtocol::Tls) => vec![PlanInputKind::TlsRoute],
        Some(ListenerProtocol::Tcp) => vec![PlanInputKind::TcpRoute],
        Some(ListenerProtocol::Udp) => vec![PlanInputKind::UdpRoute],
        None => Vec::new(),
    };

    kinds.retain(|kind| wanted.is_empty() || is_wanted(kind));
    kinds
}

/// The hosts for which a route applies on a listener with this host.
pub fn hosts<'a>(route: &'a UntypedObject, own: &'a str) -> impl Iterator<Item = &'a str> {
    let hosts = match items(&route.spec["hostnames"]) {
        [] => &[Value::Null],
        hosts => hosts,
    };

    // A request has to match the listener too, so the host of the route is kept for its precedence.
    let shared = hosts
        .iter()
        .map(text)
        .filter(move |host| covers(own, host) || covers(host, own));

    shared.map(move |host| if host.is_empty() { own } else { host })
}

pub fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty()
        || wide == narrow
        || wide
            .strip_prefix('*')
            .is_some_and(|domain| narrow.ends_with(domain))
}

fn gateway_of(set: &UntypedObject) -> Option<ObjectKey> {
    let parent = &set.spec["parentRef"];
    (parent["group"] == GATEWAY_GROUP && parent["kind"] == "Gateway").then(|| target(parent, set))
}

/// The ListenerSet with the lowest value precedes the others.
fn seniority(set: &UntypedObject) -> (Option<jiff::Timestamp>, String) {
    (set.metadata.creation_timestamp, set.metadata.key().to_string())
}

fn clash<'a>(
    protocol: ListenerProtocol,
    listener: &Value,
    others: impl Iterator<Item = &'a Value>,
) -> Option<PlanProblem> {
    let mut found = None;

    for other in others.filter(|other| other["port"] == listener["port"]) {
        let Some(theirs) = ListenerProtocol::of(other) else {
            continue;
        };

        if theirs.family().excludes(protocol.family()) {
            return Some(protocol_conflict());
        }

        if theirs.family() == protocol.family() && theirs.host(other) == protocol.host(listener) {
            found = Some(hostname_conflict());
        }
    }

    found
}

fn protocol_conflict() -> PlanProblem {
    (
        "ProtocolConflict",
        "a listener with another protocol has this port".to_owned(),
    )
}

fn hostname_conflict() -> PlanProblem {
    (
        "HostnameConflict",
        "another listener has this port and hostname".to_owned(),
    )
}

/// Whether a field `namespaces` of `owner` selects a namespace.
fn admits(context: &PlanContext<'_>, allowed: &Value, owner: &UntypedObject, namespace: &str) -> bool {
    match text(&allowed["from"]) {
        "All" => true,
        "Selector" => {
            let both = LabelSelector::deserialize(&allowed["selector"])
                .ok()
                .zip(context.get(PlanInputKind::Namespace, &ObjectKey::new("", namespace)));

            both.is_some_and(|(selector, namespace)| selector.matches(&namespace.metadata.labels))
        }
        "" | "Same" => namespace == owner.metadata.namespace,
        _ => false,
    }
}
