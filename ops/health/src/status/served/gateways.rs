//! Finds the Gateways and routes that are not served. The status of the Gateway API says so for every controller.

use controller_runtime::{ObjectKey, ResourceType};
use jiff::Timestamp;
use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};

use super::certificates::{self, CertificateUse, RenewedBy};
use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, quoted};
use super::sources::{CheckError, CheckSources, condition, dated, has_lasted, said, time};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const GROUP: &str = "gateway.networking.k8s.io";
const CLASSES: ResourceType = ResourceType::cluster(GROUP, "v1", "gatewayclasses", "GatewayClass");
const GATEWAYS: ResourceType = ResourceType::namespaced(GROUP, "v1", "gateways", "Gateway");

const ROUTES: [(&str, ResourceType); 5] = [
    (
        "httproute",
        ResourceType::namespaced(GROUP, "v1", "httproutes", "HTTPRoute"),
    ),
    (
        "grpcroute",
        ResourceType::namespaced(GROUP, "v1", "grpcroutes", "GRPCRoute"),
    ),
    (
        "tlsroute",
        ResourceType::namespaced(GROUP, "v1", "tlsroutes", "TLSRoute"),
    ),
    (
        "tcproute",
        ResourceType::namespaced(GROUP, "v1", "tcproutes", "TCPRoute"),
    ),
    (
        "udproute",
        ResourceType::namespaced(GROUP, "v1", "udproutes", "UDPRoute"),
    ),
];

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let gateways = sources.list(&GATEWAYS, "", "", dated).await?;
    let now = sources.now();

    let own = |class: UntypedObject| {
        (class.spec["controllerName"] == ingress::CONTROLLER).then_some(class.metadata.name)
    };

    let classes = sources.list(&CLASSES, "", "", own).await?;
    let mut findings = Vec::new();
    let mut uses = Vec::new();

    for (gateway, changed) in gateways
        .iter()
        .filter(|(gateway, _)| !gateway.metadata.deleting())
    {
        findings.extend(of_gateway(gateway, *changed, now));

        let is_served = classes
            .iter()
            .any(|name| gateway.spec["gatewayClassName"] == *name);

        uses.extend(secrets((gateway, *changed), is_served));
    }

    findings.extend(certificates::check(sources, &uses).await?);

    for (kind, resource) in ROUTES {
        let judge = |route: Value| {
            let (route, _) = dated(route).filter(|(_, changed)| has_lasted(*changed, GRACE, now))?;
            of_route(kind, &route)
        };

        findings.extend(sources.list(&resource, "", "", judge).await?);
    }

    Ok(CheckOutput::of(findings))
}

fn of_gateway(
    UntypedObject { metadata, status, .. }: &UntypedObject,
    changed: Option<Timestamp>,
    now: Timestamp,
) -> Option<HealthFinding> {
    let about = FindingObject::new("gateway", metadata);
    let programmed = condition(status, "Programmed");
    let since = time(&programmed["lastTransitionTime"]);

    if programmed["reason"] == ingress::NO_LONGER_SERVED {
        let state = format!("is no longer served: {}", quoted(text(&programmed["message"])));
        let fix = "start the controller of its class, or create the class again: kubectl get gatewayclasses";

        return has_lasted(since, SHORT_GRACE, now)
            .then(|| about.finding(FindingName::GatewayNoLongerServed, state, fix));
    }

    let of_listener = |listener: &Value| {
        let why = refusal(listener, &["Accepted", "ResolvedRefs", "Programmed"])?;

        Some(format!(
            "does not serve its listener {}: {why}",
            text(&listener["name"])
        ))
    };

    let state = match programmed["status"] == "True" {
        true => items(&status["listeners"]).iter().find_map(of_listener)?,
        false => format!(
            "is not served: {}",
            refusal(status, &["Accepted", "Programmed"]).unwrap_or("no controller has taken it")
        ),
    };

    has_lasted(changed.max(since), GRACE, now)
        .then(|| about.finding(FindingName::GatewayNotServed, quoted(&state), about.describe()))
}

fn of_route(
    kind: &str,
    UntypedObject {
        metadata,
        spec,
        status,
        ..
    }: &UntypedObject,
) -> Option<HealthFinding> {
    let parents = items(&status["parents"]);

    let why = match parents {
        _ if metadata.deleting() || items(&spec["parentRefs"]).is_empty() => return None,
        [] => "its Gateway does not exist, or no controller serves it",
        _ => parents
            .iter()
            .find_map(|parent| refusal(parent, &["Accepted", "ResolvedRefs"]))?,
    };

    let about = FindingObject::new(kind, metadata);

    Some(about.finding(
        FindingName::RouteNotServed,
        format!("is not served as it asks: {}", quoted(why)),
        about.describe(),
    ))
}

/// What the first of these conditions says that is false.
fn refusal<'a>(status: &'a Value, kinds: &[&str]) -> Option<&'a str> {
    kinds
        .iter()
        .map(|kind| condition(status, kind))
        .find(|found| found["status"] == "False")
        .and_then(said)
}

fn secrets(
    (gateway, changed): (&UntypedObject, Option<Timestamp>),
    is_served: bool,
) -> Vec<CertificateUse<'_>> {
    let metadata = &gateway.metadata;

    let listeners = items(&gateway.spec["listeners"])
        .iter()
        .filter(|listener| listener["protocol"] == "HTTPS");

    // Kontiki uses only the first certificate of a listener.
    let count = if is_served { 1 } else { usize::MAX };

    let references =
        listeners.flat_map(|listener| items(&listener["tls"]["certificateRefs"]).iter().take(count));

    let uses = references
        .filter(|reference| reference["kind"] == "Secret")
        .map(|reference| CertificateUse {
            about: FindingObject::new("gateway", metadata),
            secret: ObjectKey::new(
                reference["namespace"].as_str().unwrap_or(&metadata.namespace),
                text(&reference["name"]),
            ),
            hosts: Vec::new(),
            changed,
            renewer: RenewedBy::of(metadata),
            is_served,
        });

    uses.collect()
}
