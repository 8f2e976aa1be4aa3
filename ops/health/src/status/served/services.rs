//! Finds the Services without ready pods, and the load balancers without their addresses.

use controller_runtime::ObjectKey;
use jiff::Timestamp;
use netproxy::balancer::ADDRESS_LOST;
use netproxy::model::{BALANCER_CONDITION, INGRESS_NAMESPACE};
use netproxy::views::{SLICES, UntypedObject, items, text};

use super::outcome::{CheckOutput, FindingObject, GRACE, SHORT_GRACE, quoted};
use super::sources::{
    CONFIG_MAPS, CheckError, CheckSources, EndpointSummary, condition, has_lasted, said, time,
};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const POOL: &str = "kubectl -n kube-system edit configmap load-balancer";

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let services = sources.services().await?;
    let backends = sources.backends().await?;
    let now = sources.now();
    let mut findings = Vec::new();

    for (key, service) in services
        .iter()
        .filter(|(_, service)| !service.metadata.deleting())
    {
        if !sources.is_partial(&SLICES, &key.namespace) {
            findings.extend(of_endpoints(
                service,
                backends.get(key).copied().unwrap_or_default(),
                now,
            ));
        }

        findings.extend(of_balancer(service, now));
    }

    if let Some(pool) = sources
        .get::<UntypedObject>(&CONFIG_MAPS, &ObjectKey::new("kube-system", "load-balancer"))
        .await?
        && let Err(why) = netproxy::balancer::check_pool(&pool)
    {
        let state = format!(
            "cannot be used, so load balancers get no new addresses: {}",
            quoted(&why)
        );

        findings.push(FindingObject::new("configmap", &pool.metadata).finding(
            FindingName::LoadBalancerPoolInvalid,
            state,
            POOL,
        ));
    }

    Ok(CheckOutput::of(findings))
}

/// Whether a Service has been without ready endpoints for longer than pods usually take to start.
pub(super) fn is_deserted(service: &UntypedObject, backends: EndpointSummary, now: Timestamp) -> bool {
    service.spec["type"] != "ExternalName"
        && !backends.has_ready
        && has_lasted(
            service.metadata.creation_timestamp.max(backends.changed),
            GRACE,
            now,
        )
}

fn of_endpoints(service: &UntypedObject, backends: EndpointSummary, now: Timestamp) -> Option<HealthFinding> {
    let selector = service.spec["selector"]
        .as_object()
        .filter(|labels| !labels.is_empty())?;

    let about = FindingObject::new("service", &service.metadata);

    is_deserted(service, backends, now).then(|| {
        let labels: Vec<_> = selector
            .iter()
            .map(|(name, value)| format!("{name}={}", text(value)))
            .collect();

        let state = format!(
            "has no endpoints: its selector {} matches no ready pod",
            quoted(&labels.join(","))
        );

        about.finding(
            FindingName::ServiceWithoutEndpoints,
            state,
            format!("{} get pods --show-labels", about.kubectl_alone()),
        )
    })
}

fn of_balancer(
    UntypedObject {
        metadata,
        spec,
        status,
        ..
    }: &UntypedObject,
    now: Timestamp,
) -> Option<HealthFinding> {
    if spec["type"] != "LoadBalancer" {
        return None;
    }

    let about = FindingObject::new("service", metadata);
    let own = condition(status, BALANCER_CONDITION);
    let addresses = items(&status["loadBalancer"]["ingress"]);
    let since = time(&own["lastTransitionTime"]);

    if !addresses.is_empty() {
        let wanted = text(&spec["loadBalancerIP"]).parse::<std::net::IpAddr>().ok()?;
        let is_of_nodes = own["status"] == "True" && addresses.iter().all(|entry| entry["ipMode"] == "Proxy");

        let has_it = addresses
            .iter()
            .any(|entry| text(&entry["ip"]).parse() == Ok(wanted));

        let state = format!(
            "has the addresses of nodes and not its loadBalancerIP {wanted}, because the cluster has no pool"
        );

        let fix = "create the pool as in docs/operate/services.md, or remove spec.loadBalancerIP";

        return (is_of_nodes && !has_it)
            .then(|| about.finding(FindingName::LoadBalancerAddressLost, state, fix));
    }

    let Some(why) = said(own).filter(|_| own["status"] == "False") else {
        let state = "has no address: no load balancer has taken it";
        let is_due = has_lasted(metadata.creation_timestamp, GRACE, now);
        return is_due.then(|| about.finding(FindingName::LoadBalancerPending, state, about.describe()));
    };

    let (was_assigned, why) = why
        .strip_prefix(ADDRESS_LOST)
        .map_or((false, why), |why| (true, why));

    let (name, state) = match () {
        () if metadata.key() == ObjectKey::new(INGRESS_NAMESPACE, "ingress") => (
            FindingName::IngressProxyWithoutAddress,
            "has no address, so no Ingress has one",
        ),
        () if was_assigned => (FindingName::LoadBalancerAddressLost, "has lost its address"),
        () => (FindingName::LoadBalancerPending, "has no address"),
    };

    let fix = match text(&own["reason"]) {
        "PoolExhausted" | "InvalidPool" | "AddressUnavailable" => POOL.to_owned(),
        "NoNodes" => "kubectl get nodes --show-labels".to_owned(),
        _ => "kubectl get services -A --field-selector spec.type=LoadBalancer".to_owned(),
    };

    // The first node of a cluster becomes Ready within the longer period.
    let grace = if own["reason"] == "NoNodes" {
        GRACE
    } else {
        SHORT_GRACE
    };

    has_lasted(since, grace, now).then(|| about.finding(name, format!("{state}: {}", quoted(why)), fix))
}

#[test]
fn only_a_service_that_had_an_address_has_lost_it() {
    for (prefix, expected) in [
        ("", FindingName::LoadBalancerPending),
        (ADDRESS_LOST, FindingName::LoadBalancerAddressLost),
    ] {
        let message = format!("{prefix}the port is taken");
        let since = "1970-01-01T01:00:00Z";
        let own = json_tree::json!({"type": BALANCER_CONDITION, "status": "False", "message": message, "lastTransitionTime": since});
        let spec = json_tree::json!({"type": "LoadBalancer"});
        let status = json_tree::json!({"conditions": [own]});

        let mut service = UntypedObject {
            spec,
            status,
            ..UntypedObject::default()
        };

        service.metadata.creation_timestamp = Some(Timestamp::UNIX_EPOCH);
        let found = of_balancer(&service, Timestamp::constant(86_400, 0)).expect("a finding");
        assert_eq!(FindingName::of(&found.name), Some(expected));
        assert!(found.what.ends_with("address: the port is taken"), "{found:?}");
    }
}
