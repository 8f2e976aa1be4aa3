//! BackendTLSPolicies: which one applies to the port of a Service, and their status.

use std::collections::BTreeSet;
use std::sync::Arc;

use controller_runtime::ObjectKey;
use json_tree::{Value, json};
use netproxy::views::{UntypedObject, items, text};

use super::attach::{ListenerOwner, ROUTES};
use super::context::{CachedObject, GATEWAY_GROUP, PlanContext, PlanInputKind};
use super::plan::{self, ConfigPlan, PlanProblem};
use crate::config::BackendTls;

/// The limit of the API.
const ANCESTORS_MAX: usize = 16;

/// The TLS for a port of a Service, if it has a policy.
pub fn of_port(
    context: &PlanContext<'_>,
    service: &ObjectKey,
    port: &str,
) -> Option<Result<BackendTls, PlanProblem>> {
    let policy = oldest(context, service, port).or_else(|| oldest(context, service, ""))?;
    Some(compiled(context, &policy))
}

pub fn policy(context: &PlanContext<'_>, policy: &UntypedObject) -> ConfigPlan {
    let mut gateways = BTreeSet::new();
    let mut refusal = None;

    for reference in items(&policy.spec["targetRefs"])
        .iter()
        .filter(|reference| reference["kind"] == "Service")
    {
        let service = ObjectKey::new(&policy.metadata.namespace, text(&reference["name"]));

        for route in ROUTES
            .into_iter()
            .flat_map(|kind| context.group(kind, &format!("backend={service}")))
        {
            let parents = items(&route.spec["parentRefs"]).iter();
            let owners = parents.filter_map(|parent| ListenerOwner::of_parent(context, parent, &route));
            gateways.extend(owners.map(|owner| owner.gateway.metadata.key()));
        }

        let first = oldest(context, &service, text(&reference["sectionName"]));

        if let Some(first) = first.filter(|first| first.metadata.name != policy.metadata.name) {
            refusal = Some((
                "Conflicted",
                format!("the older policy {} applies to {service}", first.metadata.name),
            ));
        }
    }

    let ancestors: Vec<Value> = gateways
        .iter()
        .take(ANCESTORS_MAX)
        .map(|key| json!({"group": GATEWAY_GROUP, "kind": "Gateway", "namespace": key.namespace, "name": key.name}))
        .collect();

    let unresolved = compiled(context, policy).err();
    let refusal = refusal.or(unresolved.clone().map(|(_, why)| ("NoValidCACertificate", why)));
    let ancestors = ancestors.iter().map(|ancestor| (ancestor, None)).collect();

    let status = plan::status_by_parent(
        context,
        policy,
        ["ancestors", "ancestorRef"],
        ancestors,
        [refusal, unresolved, None],
    );

    ConfigPlan {
        status,
        ..ConfigPlan::default()
    }
}

fn oldest(context: &PlanContext<'_>, service: &ObjectKey, section: &str) -> Option<Arc<CachedObject>> {
    let policies = context.group(
        PlanInputKind::BackendTlsPolicy,
        &format!("target={service}/{section}"),
    );

    policies.into_iter().min_by_key(|policy| policy.age())
}

fn compiled(context: &PlanContext<'_>, policy: &UntypedObject) -> Result<BackendTls, PlanProblem> {
    let validation = &policy.spec["validation"];
    let mut authorities = String::new();

    for reference in items(&validation["caCertificateRefs"]) {
        if reference["group"] != "" || reference["kind"] != "ConfigMap" {
            return Err(("InvalidKind", "caCertificateRefs must name ConfigMaps".to_owned()));
        }

        let key = ObjectKey::new(&policy.metadata.namespace, text(&reference["name"]));
        let found = plan::authorities(context, &key)?;
        authorities.extend([found.authorities().unwrap_or_default(), "\n"]);
    }

    if authorities.is_empty() && validation["wellKnownCACertificates"] != "System" {
        return Err((
            "InvalidCACertificateRef",
            "set caCertificateRefs, or wellKnownCACertificates: System".to_owned(),
        ));
    }

    let name = |entry: &Value| text(entry.get("uri").unwrap_or(&entry["hostname"])).to_owned();

    Ok(BackendTls {
        name: text(&validation["hostname"]).to_owned(),
        authorities: Some(authorities),
        alternatives: items(&validation["subjectAltNames"]).iter().map(name).collect(),
        pair: None,
    })
}
