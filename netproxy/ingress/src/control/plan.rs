//! The result of planning one object, and the references that Ingresses and the Gateway API resolve alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{self, UntypedObject, items, text};
use sha2::{Digest as _, Sha256};

use super::context::{CachedObject, GATEWAY_GROUP, PlanContext, PlanInputKind};
use super::settings;
use crate::config::{BackendConfig, CompiledConfig, INGRESS, is_internal};

/// The controller in the classes that Kontiki serves.
pub const CONTROLLER: &str = "kontiki.local/ingress";
/// The name of the classes that Kontiki creates.
pub const CLASS: &str = "kontiki";

/// What has to exist for one object.
#[derive(Default)]
pub struct ConfigPlan {
    pub config: Option<CompiledConfig>,
    /// The TCP and the UDP ports of its entrance, if it has one.
    pub ports: BTreeSet<u16>,
    pub udp_ports: BTreeSet<u16>,
    /// The address that its entrance asks for.
    pub address: Value,
    /// Whether its entrance is only for the cluster.
    pub is_internal: bool,
    /// The fields of its status that this controller sets.
    pub status: Value,
    pub warnings: Vec<PlanProblem>,
    /// The message of the first warning about rules of an Ingress that answer 503.
    pub closed_because: Option<String>,
    /// Why an Ingress or a Gateway is not served. What its status has from an earlier plan is then withdrawn.
    pub disowned: Option<String>,
}

impl ConfigPlan {
    /// The ports that its entrance can have together with other entrances.
    pub fn shareable_ports(&self) -> BTreeSet<u16> {
        if self.is_internal {
            return BTreeSet::new();
        }

        let listeners = self.config.iter().flat_map(|config| &config.listeners);
        let shareable = listeners.filter(|listener| listener.is_shareable());
        shareable.map(|listener| listener.address.1).collect()
    }
}

/// A reason and a message.
pub type PlanProblem = (&'static str, String);

/// The name of the configuration and of the entrance of an object.
pub fn name_of(kind: PlanInputKind, key: &ObjectKey) -> String {
    if kind == PlanInputKind::IngressClass {
        return INGRESS.to_owned();
    }

    let hash = hex::encode(Sha256::digest(key.to_string()));

    format!(
        "{}-{:.36}-{hash:.16}",
        kind.resource().kind.to_lowercase(),
        key.name.replace('.', "-")
    )
}

/// The entries of an entrance's `status.loadBalancer.ingress`, or why it has none. An internal one has its cluster IPs instead.
pub fn addresses(context: &PlanContext<'_>, entrance: &str) -> Result<Vec<Value>, Option<String>> {
    let service = context
        .get(
            PlanInputKind::Service,
            &ObjectKey::new(INGRESS_NAMESPACE, entrance),
        )
        .ok_or(None)?;

    if is_internal(&service) {
        let cluster_ips = items(&service.spec["clusterIPs"]).iter();
        return Ok(cluster_ips.map(|address| json!({"ip": address})).collect());
    }

    match items(&service.status["loadBalancer"]["ingress"]) {
        [] => {
            let failed = items(&service.status["conditions"])
                .iter()
                .find(|one| one["status"] == "False");

            Err(failed.and_then(|one| one["message"].as_str()).map(str::to_owned))
        }
        entries => Ok(entries.to_vec()),
    }
}

/// Resolves a Service and the name or number of a port.
pub fn backend(
    context: &PlanContext<'_>,
    key: &ObjectKey,
    port: &Value,
) -> Result<BackendConfig, PlanProblem> {
    let service = context
        .get(PlanInputKind::Service, key)
        .ok_or_else(|| missing(key, "does not exist"))?;

    if service.spec["type"] != "ExternalName" {
        return backend_at(&service, port);
    }

    settings::check_external_names(context)
        .map_err(|why| missing(key, &format!("has the type ExternalName, {why}")))?;

    let number = service
        .tcp_port(port)
        .map_or(port, |found| match &found["targetPort"] {
            target if views::port(target).is_some() => target,
            _ => &found["port"],
        });

    let number = views::port(number).ok_or_else(|| missing(key, &format!("has no TCP port {port}")))?;
    let name = text(&service.spec["externalName"]);

    if let Some(other) = service_of(name) {
        // A Service of another namespace would be published without the restrictions of its own Ingresses.
        let found = (other.namespace == key.namespace)
            .then(|| context.get(PlanInputKind::Service, &other))
            .flatten();

        let found = found.ok_or_else(|| {
            missing(
                key,
                &format!("names {other}, which is not a Service of its namespace"),
            )
        })?;

        return backend_at(&found, &number.into());
    }

    let declared = backend_at(&service, port).unwrap_or_default();

    Ok(BackendConfig {
        service: key.to_string(),
        weight: 1,
        external: Some((name.to_owned(), number)),
        ..declared
    })
}

/// Resolves a Service and the number of a UDP port.
pub fn udp_backend(
    context: &PlanContext<'_>,
    key: &ObjectKey,
    port: &Value,
) -> Result<BackendConfig, PlanProblem> {
    let service = context
        .get(PlanInputKind::Service, key)
        .ok_or_else(|| missing(key, "does not exist"))?;

    if service.spec["type"] == "ExternalName" {
        return Err(missing(
            key,
            "has the type ExternalName, which is not supported for UDP",
        ));
    }

    let found = items(&service.spec["ports"])
        .iter()
        .find(|found| found["protocol"] == "UDP" && found["port"] == *port)
        .ok_or_else(|| missing(key, &format!("has no UDP port {port}")))?;

    Ok(BackendConfig {
        service: key.to_string(),
        port: text(&found["name"]).to_owned(),
        ..BackendConfig::default()
    })
}

fn backend_at(service: &CachedObject, port: &Value) -> Result<BackendConfig, PlanProblem> {
    let key = service.metadata.key();

    let found = service
        .tcp_port(port)
        .ok_or_else(|| missing(&key, &format!("has no TCP port {port}")))?;

    let protocol = text(&found["appProtocol"]).to_lowercase();

    Ok(BackendConfig {
        service: key.to_string(),
        port: text(&found["name"]).to_owned(),
        weight: 1,
        is_http2: matches!(protocol.as_str(), "kubernetes.io/h2c" | "grpc"),
        tls: matches!(protocol.as_str(), "https" | "kubernetes.io/wss").then(Box::default),
        ..BackendConfig::default()
    })
}

fn missing(service: &ObjectKey, why: &str) -> PlanProblem {
    ("BackendNotFound", format!("the Service {service} {why}"))
}

/// The Service behind a name of the cluster's DNS, which the resolver of a node does not know.
pub fn service_of(host: &str) -> Option<ObjectKey> {
    let host = host.trim_end_matches('.');

    let (name, namespace) = host
        .strip_suffix(".cluster.local")
        .unwrap_or(host)
        .strip_suffix(".svc")?
        .split_once('.')?;

    Some(ObjectKey::new(namespace, name))
}

/// Resolves a Secret with a certificate and its key.
pub fn certificate(context: &PlanContext<'_>, key: &ObjectKey) -> Result<Arc<CachedObject>, PlanProblem> {
    let invalid = |why: &str| {
        (
            "InvalidCertificateRef",
            format!("cannot use the Secret {key}: {why}"),
        )
    };

    let secret = context
        .get(PlanInputKind::Secret, key)
        .ok_or_else(|| invalid("it does not exist"))?;

    secret.key_problem().map(invalid).map_or(Ok(secret), Err)
}

/// Resolves a ConfigMap with CAs.
pub fn authorities(context: &PlanContext<'_>, key: &ObjectKey) -> Result<Arc<CachedObject>, PlanProblem> {
    let invalid = |why: &str| {
        (
            "InvalidCACertificateRef",
            format!("cannot use the ConfigMap {key}: {why}"),
        )
    };

    let found = context
        .get(PlanInputKind::ConfigMap, key)
        .ok_or_else(|| invalid("it does not exist"))?;

    found.authorities().map_err(invalid)?;
    Ok(found)
}

/// Checks that a ReferenceGrant allows a reference to another namespace.
pub fn permitted(
    context: &PlanContext<'_>,
    (kind, from): (PlanInputKind, &UntypedObject),
    (to_kind, to): (&str, &ObjectKey),
) -> Result<(), PlanProblem> {
    let kind = kind.resource().kind;
    let namespace = &from.metadata.namespace;

    let is_from = |entry: &Value| {
        entry["group"] == GATEWAY_GROUP && entry["kind"] == *kind && entry["namespace"] == *namespace
    };

    let is_to = |entry: &Value| {
        entry["group"] == ""
            && entry["kind"] == to_kind
            && (entry["name"].is_null() || entry["name"] == to.name)
    };

    let allows = |grant: &UntypedObject| {
        items(&grant.spec["from"]).iter().any(is_from) && items(&grant.spec["to"]).iter().any(is_to)
    };

    if *namespace == to.namespace
        || context
            .group(PlanInputKind::Grant, &format!("namespace={}", to.namespace))
            .iter()
            .any(|grant| allows(grant))
    {
        return Ok(());
    }

    Err((
        "RefNotPermitted",
        format!("no ReferenceGrant lets a {kind} in {namespace} refer to the {to_kind} {to}"),
    ))
}

/// The status of a route or a policy, or null if it has it already. Each parent comes with the reason why the route is not attached to it.
/// `partial` says why some of its rules are not served.
pub fn status_by_parent(
    context: &PlanContext<'_>,
    route: &UntypedObject,
    [list, reference]: [&str; 2],
    parents: Vec<(&Value, Option<PlanProblem>)>,
    [refusal, unresolved, partial]: [Option<PlanProblem>; 3],
) -> Value {
    let old = items(&route.status[list]);
    let mut own = Vec::new();

    for (parent, detached) in parents {
        let is_same =
            |status: &&Value| status["controllerName"] == CONTROLLER && status[reference] == *parent;

        let before = (route, old.iter().find(is_same).unwrap_or(&Value::Null));

        let mut conditions = vec![
            condition(
                context,
                before,
                "Accepted",
                detached.as_ref().or(refusal.as_ref()),
            ),
            condition(context, before, "ResolvedRefs", unresolved.as_ref()),
        ];

        if detached.is_none()
            && let Some((reason, why)) = &partial
        {
            conditions.push(stated(context, before, "PartiallyInvalid", (true, reason, why)));
        }

        own.push(json!({(reference): parent, "controllerName": CONTROLLER, "conditions": conditions}));
    }

    // Other controllers have their own entries, and may sort the list.
    let (ours, others): (Vec<Value>, Vec<Value>) = old
        .iter()
        .cloned()
        .partition(|status| status["controllerName"] == CONTROLLER);

    let is_shown = ours.len() == own.len() && own.iter().all(|status| ours.contains(status));
    let parents = [others, own].concat();

    if is_shown {
        Value::Null
    } else {
        json!({(list): parents})
    }
}

/// A condition of `object` that is true unless there is a problem. `old` is the status that contains it now.
pub fn condition(
    context: &PlanContext<'_>,
    (object, old): (&UntypedObject, &Value),
    kind: &str,
    problem: Option<&PlanProblem>,
) -> Value {
    let said = problem.map_or((true, kind, ""), |(reason, message)| {
        (false, *reason, message.as_str())
    });

    stated(context, (object, old), kind, said)
}

/// A condition with any status, reason and message.
pub fn stated(
    context: &PlanContext<'_>,
    (object, old): (&UntypedObject, &Value),
    kind: &str,
    said: (bool, &str, &str),
) -> Value {
    let mut condition = views::condition(&old["conditions"], kind, said, context.now);
    condition["observedGeneration"] = object.metadata.generation.into();
    condition
}
