//! Writes the addresses of load balancers into the status of their Services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::events::EventApi;
use controller_runtime::{
    Cache, Client, EventRecorder, EventType, ObjectKey, ObjectPath, ObjectReference, PatchKind, WatchSource,
};
use futures::future::BoxFuture;
use json_tree::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::contest::AddressContests;
use super::plan::{self, BalancerAssignment, BalancerInputs};
use super::pool::AddressPool;
use super::survey::PoolSurvey;
use crate::model::BALANCER_CONDITION;
use crate::views::{self, CacheGroup, EndpointSlice, NODES, Node, SERVICES, SLICES, UntypedObject, items};

/// Begins the message in the condition of a Service that has had an address, and has none now.
pub const ADDRESS_LOST: &str = "address lost: ";

/// How long changes are collected. Each plan looks at all load balancers.
const COALESCE: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_secs(1);

/// Assigns addresses until `stop`. It must run only once in a cluster. No Service gets the `server_ports` of a node.
pub fn assign(client: Client, server_ports: Vec<u16>, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let recorder = EventRecorder::start(
            client.clone(),
            "service-controller",
            EventApi::Count,
            stop.clone(),
        );

        stop.run_until_cancelled(run(client, &server_ports, recorder))
            .await;
    })
}

/// Takes back what [`assign`] has written, so that another load balancer finds the Services as new ones, and the nodes announce
/// nothing beside it.
pub async fn withdraw(client: Client) {
    loop {
        let listed = client
            .list::<UntypedObject>(&SERVICES, "", &[("fieldSelector", "spec.type=LoadBalancer")])
            .await;

        let mut is_done = listed.is_ok();

        for service in listed.iter().flat_map(|list| &list.items) {
            let Some(patch) = withdrawal(service) else {
                continue;
            };

            let key = service.metadata.key();
            let addresses: Vec<_> = plan::present(service).collect();
            tracing::info!(service = %key, ?addresses, "the built-in load balancer is disabled and leaves a Service");
            is_done &= write(&client, &key, &patch).await.is_some();
        }

        if is_done {
            return;
        }

        tokio::time::sleep(RETRY).await;
    }
}

fn withdrawal(service: &UntypedObject) -> Option<Value> {
    plan::own_condition(service)?;
    let mut status = json!({"conditions": [{"type": BALANCER_CONDITION, "$patch": "delete"}]});

    if plan::is_ours(service) {
        status["loadBalancer"] = json!({"ingress": []});
    }

    Some(json!({"metadata": {"resourceVersion": service.metadata.resource_version}, "status": status}))
}

async fn run(client: Client, server_ports: &[u16], recorder: EventRecorder) {
    let mut caches = CacheGroup::new(client.clone());

    let services = caches.follow::<UntypedObject>(
        WatchSource::all(&SERVICES).fields("spec.type=LoadBalancer"),
        |_| true,
    );

    // A cluster without load balancers does not pay for the other caches.
    caches.changed().await;
    let settings = caches.follow::<UntypedObject>(views::settings("load-balancer"), |_| true);
    let of_cluster = caches.follow::<UntypedObject>(views::settings("kontiki-settings"), |_| true);
    let nodes = caches.follow(WatchSource::all(&NODES), Node::matters);
    let owners = services.clone();

    let slices = caches.follow::<EndpointSlice>(WatchSource::all(&SLICES), move |change| {
        owners
            .get(&change.latest().service())
            .is_some_and(|service| service.spec["externalTrafficPolicy"] == "Local")
    });

    caches.listed().await;
    let mut ours = BTreeSet::new();
    let mut contests = AddressContests::default();
    let mut survey = PoolSurvey::default();

    loop {
        let all = services.all();

        let reserved: Vec<u16> = server_ports
            .iter()
            .copied()
            .chain(node_ports(&of_cluster).into_iter().flatten())
            .collect();

        let plan = |occupied: &_| outcomes(&all, &reserved, occupied, &settings, &nodes, &slices);
        let mut outcomes = survey.settle(assigned(&all), plan).await;
        contests.refuse(&all, &mut outcomes, Instant::now());
        let mut written = 0;
        let mut has_failed = false;

        let current = all
            .iter()
            .filter(|service| plan::is_ours(service))
            .map(|service| service.metadata.key());

        let mut former = std::mem::replace(&mut ours, current.collect());

        former.extend(
            all.iter()
                .filter(|service| plan::own_condition(service).is_some())
                .map(|service| service.metadata.key()),
        );

        for key in former.difference(&ours) {
            let patch = json!({"status": {"conditions": [{"type": BALANCER_CONDITION, "$patch": "delete"}]}});
            has_failed |= write(&client, key, &patch).await.is_none();
        }

        for service in &all {
            let key = service.metadata.key();

            let Some(outcome) = outcomes.get(&key) else {
                continue;
            };

            let Some(patch) = patch(service, outcome) else {
                continue;
            };

            let position = write(&client, &key, &patch).await;
            written = written.max(position.unwrap_or(0));
            has_failed = has_failed || position.is_none();

            if let Some((reason, message)) = position.and_then(|_| warning(service, outcome)) {
                recorder.event(
                    ObjectReference::new(&SERVICES, &service.metadata),
                    EventType::Warning,
                    reason,
                    message,
                );
            }
        }

        if has_failed {
            tokio::time::sleep(RETRY).await
        } else if let Some(end) = contests
            .next_attempt()
            .into_iter()
            .chain(survey.next_attempt())
            .min()
        {
            drop(tokio::time::timeout_at(end, caches.changed()).await);
        } else {
            caches.changed().await
        }

        tokio::time::sleep(COALESCE).await;

        // A plan that does not see the last writes could assign an address twice.
        while services.position() < written {
            tokio::time::sleep(COALESCE).await;
        }
    }
}

fn assigned(services: &[Arc<UntypedObject>]) -> BTreeSet<IpAddr> {
    let ours = services.iter().filter(|service| plan::is_ours(service));
    ours.flat_map(|service| plan::present(service)).collect()
}

/// The range of node ports, if the cluster has another one than the default. Services may still have ports of both.
fn node_ports(settings: &Cache<UntypedObject>) -> Option<std::ops::RangeInclusive<u16>> {
    let settings = settings.all();

    let (first, last) = settings
        .first()?
        .data
        .get("service-node-port-range")?
        .trim()
        .split_once('-')?;

    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn outcomes(
    services: &[Arc<UntypedObject>],
    server_ports: &[u16],
    occupied: &BTreeSet<IpAddr>,
    settings: &Cache<UntypedObject>,
    nodes: &Cache<Node>,
    slices: &Cache<EndpointSlice>,
) -> BTreeMap<ObjectKey, BalancerAssignment> {
    let backends = |service: &ObjectKey| {
        let slices = slices.group(&service.to_string());
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());

        endpoints
            .filter(|endpoint| endpoint.conditions.ready != Some(false))
            .map(|endpoint| endpoint.node_name.clone())
            .collect()
    };

    let pool = settings
        .all()
        .first()
        .map_or(Ok(AddressPool::default()), |settings| pool_of(settings));

    match pool {
        Ok(pool) => plan::plan(
            services,
            &BalancerInputs {
                pool: &pool,
                occupied,
                server_ports,
                nodes: &nodes.all(),
                backends: &backends,
            },
        ),
        // A mistake in the pool takes no address away.
        Err(why) => {
            let message = format!("cannot use the ConfigMap kube-system/load-balancer: {why}");
            tracing::warn!(%why, "cannot use the ConfigMap kube-system/load-balancer");

            let pending = services
                .iter()
                .filter(|service| plan::is_ours(service) && plan::present(service).next().is_none());

            pending
                .map(|service| (service.metadata.key(), Err(("InvalidPool", message.clone()))))
                .collect()
        }
    }
}

/// Checks the ConfigMap kube-system/load-balancer.
///
/// # Errors
/// Why its pool cannot be used.
pub fn check_pool(settings: &UntypedObject) -> Result<(), String> {
    pool_of(settings).map(drop)
}

fn pool_of(settings: &UntypedObject) -> Result<AddressPool, String> {
    AddressPool::parse(
        settings
            .data
            .get("addresses")
            .ok_or("the key addresses is missing")?,
    )
}

/// The reason and the message of the event for an outcome that changes the status.
fn warning(service: &UntypedObject, outcome: &BalancerAssignment) -> Option<(&'static str, String)> {
    let Ok(addresses) = outcome else {
        return outcome.clone().err();
    };

    let is_kept = |entry: &Value| {
        addresses
            .iter()
            .any(|(address, _)| entry["ip"] == address.to_string())
    };

    let mut entries = items(&service.status["loadBalancer"]["ingress"]).iter();
    let lost = views::text(&entries.find(|entry| entry["ipMode"] == "VIP" && !is_kept(entry))?["ip"]);
    let assigned = plan::message(addresses.iter().map(|(address, _)| *address));

    Some((
        "AddressChanged",
        format!("this Service no longer has the address {lost} of the pool; {assigned}"),
    ))
}

/// Returns the patch for a status that does not show the outcome yet.
fn patch(service: &UntypedObject, outcome: &BalancerAssignment) -> Option<Value> {
    let ingress: Vec<Value> = outcome
        .iter()
        .flatten()
        .map(|(ip, mode)| json!({"ip": ip, "ipMode": if *mode == plan::JOINED { "Proxy" } else { *mode }}))
        .collect();

    let has_joined = outcome.iter().flatten().any(|(_, mode)| *mode == plan::JOINED);

    let (reason, message) = match outcome {
        Ok(addresses) => (
            if has_joined { plan::JOINED } else { "Assigned" },
            plan::message(addresses.iter().map(|(address, _)| *address)),
        ),
        Err((reason, why)) if has_had_address(service) => (*reason, format!("{ADDRESS_LOST}{why}")),
        Err(why) => why.clone(),
    };

    let now = jiff::Timestamp::now();

    let mut condition = views::condition(
        &service.status["conditions"],
        BALANCER_CONDITION,
        (outcome.is_ok(), reason, &message),
        now,
    );

    // Upgrade from 0.5.0: its nodes would send all hosts of the port to one entrance. With this status, they leave it to the first.
    if has_joined {
        condition["status"] = "Unknown".into();

        if let Some(old) = plan::own_condition(service).filter(|old| old["status"] == "Unknown") {
            condition["lastTransitionTime"] = old["lastTransitionTime"].clone();
        }
    }

    let is_shown = plan::own_condition(service) == Some(&condition)
        && items(&service.status["loadBalancer"]["ingress"]) == ingress;

    let status = json!({"loadBalancer": {"ingress": ingress}, "conditions": [condition]});

    (!is_shown).then(
        || json!({"metadata": {"resourceVersion": service.metadata.resource_version}, "status": status}),
    )
}

fn has_had_address(service: &UntypedObject) -> bool {
    let is_lost = |condition: &Value| views::text(&condition["message"]).starts_with(ADDRESS_LOST);
    plan::present(service).next().is_some() || plan::own_condition(service).is_some_and(is_lost)
}

/// Returns the position of the write, or `None` if it has to be repeated.
async fn write(client: &Client, service: &ObjectKey, patch: &Value) -> Option<u64> {
    match client
        .patch(
            &SERVICES,
            ObjectPath::namespaced(&service.namespace, &service.name).status(),
            PatchKind::Strategic,
            patch,
        )
        .await
    {
        Ok(written) => Some(written.metadata.position()),
        Err(error) if controller_runtime::failure::is_not_found(&error) => Some(0),
        Err(error) => {
            tracing::debug!(%service, %error, "failed to write the status of a load balancer, retrying");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawal_removes_only_our_addresses() {
        let mut service = UntypedObject::default();
        assert_eq!(withdrawal(&service), None);
        let outcome = Ok(vec![([192, 0, 2, 1].into(), "VIP")]);
        service.status = patch(&service, &outcome).expect("a change")["status"].clone();

        assert_eq!(
            withdrawal(&service).expect("a change")["status"]["loadBalancer"],
            json!({"ingress": []})
        );

        service.status["loadBalancer"] = json!({"ingress": [{"ip": "192.0.2.2"}]});
        let status = withdrawal(&service).expect("a change")["status"].clone();

        assert_eq!(
            status,
            json!({"conditions": [{"type": BALANCER_CONDITION, "$patch": "delete"}]})
        );
    }

    #[test]
    fn the_condition_says_whether_an_address_was_lost() {
        let refused = |why: &str| -> BalancerAssignment { Err(("PortUnavailable", why.to_owned())) };
        let mut service = UntypedObject::default();

        for (outcome, expected) in [
            (refused("a"), "a"),
            (refused("b"), "b"),
            (Ok(vec![([192, 0, 2, 1].into(), "VIP")]), "assigned 192.0.2.1"),
            (refused("a"), "address lost: a"),
            (refused("b"), "address lost: b"),
        ] {
            service.status = patch(&service, &outcome).expect("a change")["status"].clone();
            assert_eq!(service.status["conditions"][0]["message"], expected);
            assert!(patch(&service, &outcome).is_none(), "{expected}");
        }
    }
}
