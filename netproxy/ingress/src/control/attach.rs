//! Decides to which listeners of a Gateway a route belongs, and for which hosts.

use controller_runtime::{LabelSelector, ObjectKey};
use json_tree::Value;
use netproxy::views::{UntypedObject, items, port, text};
use serde::Deserialize as _;

use super::context::{GATEWAY_GROUP, PlanContext, PlanInputKind};
use super::plan::{self, CONTROLLER, PlanProblem};
use crate::config::ListenerConfig;

pub const ROUTES: [PlanInputKind; 3] = [
    PlanInputKind::HttpRoute,
    PlanInputKind::GrpcRoute,
    PlanInputKind::TlsRoute,
];

pub fn is_ours(context: &PlanContext<'_>, gateway: &UntypedObject) -> bool {
    let class = context.get(
        PlanInputKind::GatewayClass,
        &ObjectKey::new("", text(&gateway.spec["gatewayClassName"])),
    );

    class.is_some_and(|class| class.spec["controllerName"] == CONTROLLER)
}

/// The references of a route to Gateways.
pub fn parents(route: &UntypedObject) -> impl Iterator<Item = &Value> {
    items(&route.spec["parentRefs"])
        .iter()
        .filter(|parent| parent["group"] == GATEWAY_GROUP && parent["kind"] == "Gateway")
}

pub fn is_http(listener: &Value) -> bool {
    matches!(text(&listener["protocol"]), "HTTP" | "HTTPS")
}

pub fn is_passthrough(listener: &Value) -> bool {
    listener["protocol"] == "TLS" && listener["tls"]["mode"] == "Passthrough"
}

/// Whether another listener has the port of this one. HTTPS and TLS can share a port if their hosts differ.
pub fn conflicts(gateway: &UntypedObject, listener: &Value) -> bool {
    let mut others = items(&gateway.spec["listeners"])
        .iter()
        .filter(|other| is_http(other) && other["port"] == listener["port"]);

    match is_passthrough(listener) {
        true => others.any(|other| other["protocol"] == "HTTP" || other["hostname"] == listener["hostname"]),
        false => is_http(listener) && others.any(|other| other["protocol"] != listener["protocol"]),
    }
}

pub fn compiled(gateway: &UntypedObject, listener: &Value) -> ListenerConfig {
    let address = (
        plan::name_of(PlanInputKind::Gateway, &gateway.metadata.key()),
        port(&listener["port"]).unwrap_or_default(),
    );

    ListenerConfig {
        address,
        host: text(&listener["hostname"]).to_owned(),
        is_tls: listener["protocol"] != "HTTP",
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

    let fits = |kind: &PlanInputKind| {
        if *kind == PlanInputKind::TlsRoute {
            is_passthrough(listener)
        } else {
            is_http(listener)
        }
    };

    ROUTES
        .into_iter()
        .filter(|kind| fits(kind) && (wanted.is_empty() || is_wanted(kind)))
        .collect()
}

/// Returns the listeners that one reference of a route selects, and that have one of its hosts.
pub fn attach<'a>(
    context: &PlanContext<'_>,
    gateway: &'a UntypedObject,
    (kind, route): (PlanInputKind, &UntypedObject),
    parent: &Value,
) -> Result<Vec<&'a Value>, PlanProblem> {
    let fits = |wanted: &Value, present: &Value| wanted.is_null() || wanted == present;
    let all = items(&gateway.spec["listeners"]);
    let namespace = &route.metadata.namespace;
    let mut listeners: Vec<(usize, &Value)> = all.iter().enumerate().collect();

    listeners.retain(|(_, listener)| {
        fits(&parent["sectionName"], &listener["name"]) && fits(&parent["port"], &listener["port"])
    });

    if listeners.is_empty() {
        return Err((
            "NoMatchingParent",
            "the Gateway has no listener with this name and port".to_owned(),
        ));
    }

    let mut known = context.admitted.borrow_mut();
    let admitted = known.entry((gateway.metadata.key(), namespace.clone()));

    let admitted = admitted.or_insert_with(|| {
        let is_open = |listener| !(is_passthrough(listener) && conflicts(gateway, listener));

        all.iter()
            .map(|listener| is_open(listener) && admits(context, gateway, listener, namespace))
            .collect()
    });

    listeners.retain(|(at, listener)| admitted[*at] && kinds(listener).contains(&kind));

    if listeners.is_empty() {
        return Err((
            "NotAllowedByListeners",
            "allowedRoutes of the listeners exclude the kind or the namespace of this route".to_owned(),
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

fn admits(context: &PlanContext<'_>, gateway: &UntypedObject, listener: &Value, namespace: &str) -> bool {
    let allowed = &listener["allowedRoutes"]["namespaces"];

    match text(&allowed["from"]) {
        "All" => true,
        "Selector" => {
            let both = LabelSelector::deserialize(&allowed["selector"])
                .ok()
                .zip(context.get(PlanInputKind::Namespace, &ObjectKey::new("", namespace)));

            both.is_some_and(|(selector, namespace)| selector.matches(&namespace.metadata.labels))
        }
        "" | "Same" => namespace == gateway.metadata.namespace,
        _ => false,
    }
}

fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty()
        || wide == narrow
        || wide
            .strip_prefix('*')
            .is_some_and(|domain| narrow.ends_with(domain))
}
