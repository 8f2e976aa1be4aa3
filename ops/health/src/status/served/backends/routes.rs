//! Finds the Ingresses and routes that a change has cut off from a Service or from its port.

use std::collections::BTreeMap;

use controller_runtime::{ObjectKey, ObjectMetadata, ResourceType};
use json_tree::Value;
use netproxy::views::{SERVICES, UntypedObject, items, text};
use raft_store::Key;

use super::super::changes::breaking_change;
use super::super::outcome::{FindingObject, GRACE, quoted};
use super::super::past::{self, BudgetedHistory};
use super::super::sources::{CheckError, CheckSources, has_lasted};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, PrecedingChange};

const INGRESS: &str = "ingress";
const GATEWAY_API: &str = "gateway.networking.k8s.io";

static KINDS: [(&str, ResourceType); 3] = [
    (
        INGRESS,
        ResourceType::namespaced("networking.k8s.io", "v1", "ingresses", "Ingress"),
    ),
    (
        "httproute",
        ResourceType::namespaced(GATEWAY_API, "v1", "httproutes", "HTTPRoute"),
    ),
    (
        "grpcroute",
        ResourceType::namespaced(GATEWAY_API, "v1", "grpcroutes", "GRPCRoute"),
    ),
];

/// An Ingress or a route.
pub(super) struct Route {
    kind: &'static str,
    key: Key,
    metadata: ObjectMetadata,
    backends: Vec<Backend>,
}

/// A Service in the namespace of the route.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Backend {
    service: String,
    /// A number or a name.
    port: String,
}

pub(super) async fn read(sources: &CheckSources) -> Result<Vec<Route>, CheckError> {
    let mut routes = Vec::new();

    for (kind, resource) in &KINDS {
        let stored = format!("{}.{}", resource.plural, resource.group);

        let route = |UntypedObject { metadata, spec, .. }| {
            (!metadata.deleting()).then(|| Route {
                kind,
                key: Key::new(&*stored, &*metadata.namespace, &*metadata.name),
                backends: backends(&spec, &metadata.namespace),
                metadata,
            })
        };

        routes.extend(sources.list(resource, "", "", route).await?);
    }

    Ok(routes)
}

pub(super) async fn check(
    sources: &CheckSources,
    routes: Vec<Route>,
) -> Result<Vec<HealthFinding>, CheckError> {
    let services = sources.services().await?;
    let mut broken = Vec::new();

    for route in routes {
        let namespace = &route.metadata.namespace;

        let spec_of = |backend: &Backend| {
            let service = services.get(&ObjectKey::new(namespace, &backend.service));
            service.map(|service| &service.spec)
        };

        let lost = route
            .backends
            .iter()
            .find(|backend| !spec_of(backend).is_some_and(|spec| backend.is_in(spec)));

        if let Some(lost) = lost.cloned()
            && !sources.is_partial(&SERVICES, namespace)
        {
            let exists = spec_of(&lost).is_some();
            broken.push((route, lost, exists));
        }
    }

    let searched = past::read_each(
        sources,
        broken,
        |(route, ..)| &route.metadata.namespace,
        |history, (route, lost, _)| culprit(history, route, lost),
    );

    let mut findings = Vec::new();

    for ((route, lost, exists), change) in searched.await? {
        let about = FindingObject::new(route.kind, &route.metadata);
        let service = quoted(&lost.service);

        let state = match exists {
            true => format!(
                "names the port {}, which the Service {service} does not have",
                quoted(&lost.port)
            ),
            false => format!("names the Service {service}, which does not exist"),
        };

        // Other checks report a Service that has never existed, and a route that was never served.
        let (name, since) = match &change {
            Some(change) => (FindingName::BackendLost, Some(change.time)),
            None if exists && route.kind == INGRESS => (
                FindingName::IngressBackendMissing,
                route.metadata.creation_timestamp,
            ),
            None => continue,
        };

        if has_lasted(since, GRACE, sources.now()) {
            findings.push(HealthFinding {
                changes: change.into_iter().collect(),
                ..about.finding(name, state, about.describe())
            });
        }
    }

    Ok(findings)
}

/// The change of the route or of the Service that has broken the link last.
fn culprit(history: &mut BudgetedHistory, route: &Route, lost: &Backend) -> Option<PrecedingChange> {
    let namespace = &*route.metadata.namespace;
    let created = history.now().entry(&route.key)?.created;

    let service = Key::new("services", namespace, &*lost.service);
    let of_service = breaking_change(history, &service, &mut |service| lost.is_in(&service["spec"]));

    let mut earlier = Vec::new();

    // The search for the change cannot read the Services itself.
    breaking_change(history, &route.key, &mut |version| {
        earlier.extend(backends(&version["spec"], namespace));
        false
    });

    let mut services = BTreeMap::new();

    for backend in earlier {
        services
            .entry(backend.service)
            .or_insert_with_key(|name: &String| {
                let key = Key::new("services", namespace, &**name);
                history.present(&key).unwrap_or_default()
            });
    }

    let is_served = |backend: &&Backend| {
        let service = services.get(&backend.service);
        service.is_some_and(|service| backend.is_in(&service["spec"]))
    };

    let served = route.backends.iter().filter(is_served).count();

    let of_route = breaking_change(history, &route.key, &mut |version| {
        backends(&version["spec"], namespace)
            .iter()
            .filter(is_served)
            .count()
            > served
    });

    [of_service, of_route]
        .into_iter()
        .flatten()
        .filter(|change| change.revision > created.0)
        .max_by_key(|change| change.revision)
}

/// The backends in the spec of an Ingress or of a route.
fn backends(spec: &Value, namespace: &str) -> Vec<Backend> {
    let rules = items(&spec["rules"]);
    let mut all = Vec::new();

    let of_paths = rules.iter().flat_map(|rule| items(&rule["http"]["paths"]));

    for backend in of_paths
        .map(|path| &path["backend"])
        .chain([&spec["defaultBackend"]])
    {
        let port = &backend["service"]["port"];

        if let Some(service) = backend["service"]["name"].as_str() {
            all.push(Backend {
                service: service.to_owned(),
                port: port["name"]
                    .as_str()
                    .map_or_else(|| port["number"].to_string(), str::to_owned),
            });
        }
    }

    for reference in rules.iter().flat_map(|rule| items(&rule["backendRefs"])) {
        let is_service = reference["kind"].as_str().is_none_or(|kind| kind == "Service");
        let is_near = reference["namespace"]
            .as_str()
            .is_none_or(|other| other == namespace);

        if is_service && is_near && reference["weight"] != 0 {
            all.push(Backend {
                service: text(&reference["name"]).to_owned(),
                port: reference["port"].to_string(),
            });
        }
    }

    all
}

impl Route {
    pub(super) fn services(&self) -> impl Iterator<Item = ObjectKey> {
        let namespace = &self.metadata.namespace;
        self.backends
            .iter()
            .map(move |backend| ObjectKey::new(namespace, &backend.service))
    }
}

impl Backend {
    /// Whether the spec of its Service has the port.
    fn is_in(&self, spec: &Value) -> bool {
        let number = self.port.parse::<u64>().ok();
        let is_meant = |port: &Value| port["name"] == self.port.as_str() || port["port"].as_u64() == number;

        spec["type"] == "ExternalName" || items(&spec["ports"]).iter().any(is_meant)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_backend_names_a_port_of_its_service_by_number_or_by_name() {
        let ingress = |port: Value| json!({"defaultBackend": {"service": {"name": "web", "port": port}}});
        let route = |reference: Value| json!({"rules": [{"backendRefs": [reference]}]});
        let service = json!({"ports": [{"name": "http", "port": 80, "targetPort": 8080}]});

        for (spec, expected) in [
            (ingress(json!({"number": 80})), Some(true)),
            (ingress(json!({"number": 8080})), Some(false)),
            (ingress(json!({"name": "http"})), Some(true)),
            (ingress(json!({"name": "web"})), Some(false)),
            (route(json!({"name": "web", "port": 81})), Some(false)),
            (route(json!({"name": "web", "port": 81, "weight": 0})), None),
            (
                route(json!({"name": "web", "port": 81, "namespace": "other"})),
                None,
            ),
        ] {
            let found = backends(&spec, "shop")
                .first()
                .map(|backend| backend.is_in(&service));
            assert_eq!(found, expected, "{spec}");
        }
    }
}
