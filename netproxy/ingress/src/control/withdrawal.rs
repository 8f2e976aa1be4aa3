//! Takes back the status of objects that Kontiki has stopped serving, so that none keeps addresses at which nothing answers.
//!
//! The managed fields show which controller has written the addresses. Those of another controller are never removed.

use controller_runtime::{
    Client, EventRecorder, EventType, ObjectMetadata, ObjectPath, ObjectReference, PatchKind, failure,
};
use jiff::Timestamp;
use json_tree::{Value, json};
use netproxy::model::INGRESS_NAMESPACE;
use netproxy::views::{self, SERVICES, items, text};

use super::attach::ROUTES;
use super::context::PlanInputKind;
use super::plan::{CLASS, CONTROLLER};

/// The annotation of an Ingress with the time at which Kontiki stopped serving it. It stays until the Ingress is served again.
pub const NOT_SERVED_SINCE: &str = "kontiki.local/not-served-since";
/// The reason of the event, and of the condition Programmed of a Gateway.
pub const NO_LONGER_SERVED: &str = "NoLongerServed";
/// The user agent of the controller's client, and therefore the manager of the status that it writes.
pub const STATUS_MANAGER: &str = "kontiki-network";

/// Why an object is not served, and whether it has compiled rules.
#[derive(Clone, Copy)]
pub struct WithdrawalCause<'a> {
    pub why: &'a str,
    pub was_compiled: bool,
}

/// Withdraws the status of one object as the API returns it, and records an event if that changes it.
pub async fn withdraw(
    (client, recorder): (&Client, &EventRecorder),
    kind: PlanInputKind,
    object: &Value,
    cause: WithdrawalCause<'_>,
) -> Result<(), kube::Error> {
    let Some(mut patch) = patch(kind, object, cause, Timestamp::now()) else {
        return Ok(());
    };

    let [namespace, name, uid] =
        ["namespace", "name", "uid"].map(|field| text(&object["metadata"][field]).to_owned());

    let metadata = ObjectMetadata {
        namespace,
        name,
        uid,
        ..ObjectMetadata::default()
    };

    let resource = kind.resource();
    patch["metadata"]["resourceVersion"] = object["metadata"]["resourceVersion"].clone();

    client
        .patch(&resource, metadata.path().status(), PatchKind::Merge, &patch)
        .await?;

    let message = format!(
        "Kontiki no longer serves this {}, because {}",
        resource.kind, cause.why
    );

    recorder.event(
        ObjectReference::new(&resource, &metadata),
        EventType::Warning,
        NO_LONGER_SERVED,
        message,
    );

    Ok(())
}

/// Withdraws the status of all objects, in a cluster whose controller is switched off. One failure does not stop the others.
pub async fn withdraw_all(client: &Client, recorder: &EventRecorder) -> Result<(), kube::Error> {
    let cause = WithdrawalCause {
        why: "the servers run with --disable ingress",
        was_compiled: false,
    };

    let mut result = Ok(());
    let balancers = [("fieldSelector", "spec.type=LoadBalancer")];
    let balancers = client.list::<Value>(&SERVICES, "", &balancers).await?.items;

    for kind in [PlanInputKind::Ingress, PlanInputKind::Gateway]
        .into_iter()
        .chain(ROUTES)
    {
        let objects = match client.list::<Value>(&kind.resource(), "", &[]).await {
            Err(error) if failure::is_not_found(&error) => continue,
            listed => listed?.items,
        };

        for object in &objects {
            let written = if kind == PlanInputKind::Ingress && is_taken_over(object, &balancers) {
                unmark(client, object).await
            } else {
                withdraw((client, recorder), kind, object, cause).await
            };

            result = result.and(written);
        }
    }

    result
}

/// Whether an Ingress has the addresses of another controller. A controller whose load balancer has the addresses that Kontiki
/// had finds the status correct and writes nothing, so the managed fields still name Kontiki.
fn is_taken_over(ingress: &Value, balancers: &[Value]) -> bool {
    let addresses = items(&ingress["status"]["loadBalancer"]["ingress"]);

    let serves_them = |service: &Value| {
        let own = items(&service["status"]["loadBalancer"]["ingress"]);
        let is_web = |port: &Value| matches!(views::port(&port["port"]), Some(80 | 443));

        service["metadata"]["namespace"] != INGRESS_NAMESPACE
            && items(&service["spec"]["ports"]).iter().any(is_web)
            && addresses
                .iter()
                .all(|address| own.iter().any(|entry| entry["ip"] == address["ip"]))
    };

    let is_written_by_kontiki = patch(
        PlanInputKind::Ingress,
        ingress,
        WithdrawalCause {
            why: "",
            was_compiled: false,
        },
        Timestamp::UNIX_EPOCH,
    )
    .is_some();

    let is_shared = ingress["spec"]["ingressClassName"] != CLASS && balancers.iter().any(serves_them);
    !addresses.is_empty() && (!is_written_by_kontiki || is_shared)
}

async fn unmark(client: &Client, ingress: &Value) -> Result<(), kube::Error> {
    let metadata = &ingress["metadata"];

    if metadata["annotations"][NOT_SERVED_SINCE].is_null() {
        return Ok(());
    }

    let version = text(&metadata["resourceVersion"]);
    let patch = json!({"metadata": {"resourceVersion": version, "annotations": {NOT_SERVED_SINCE: null}}});
    let target = ObjectPath::namespaced(text(&metadata["namespace"]), text(&metadata["name"])).status();

    client
        .patch(
            &PlanInputKind::Ingress.resource(),
            target,
            PatchKind::Merge,
            &patch,
        )
        .await
        .map(drop)
}

fn patch(kind: PlanInputKind, object: &Value, cause: WithdrawalCause<'_>, now: Timestamp) -> Option<Value> {
    let status = &object["status"];

    match kind {
        PlanInputKind::Ingress => {
            let path = ["f:status", "f:loadBalancer", "f:ingress"];

            is_due(object, &status["loadBalancer"]["ingress"], &path, cause).then(|| {
                let annotations = json!({NOT_SERVED_SINCE: format!("{now:.0}")});
                json!({"metadata": {"annotations": annotations}, "status": {"loadBalancer": {"ingress": null}}})
            })
        }
        PlanInputKind::Gateway => is_due(object, &status["addresses"], &["f:status", "f:addresses"], cause).then(|| {
            let conditions = ["Accepted", "Programmed"].map(|kind| {
                let mut condition = views::condition(&Value::Null, kind, (false, NO_LONGER_SERVED, cause.why), now);
                condition["observedGeneration"] = object["metadata"]["generation"].clone();
                condition
            });

            json!({"metadata": {}, "status": {"addresses": null, "listeners": null, "conditions": conditions}})
        }),
        _ => {
            let parents = items(&status["parents"]);
            let others: Vec<_> = parents.iter().filter(|parent| parent["controllerName"] != CONTROLLER).collect();
            (others.len() < parents.len()).then(|| json!({"metadata": {}, "status": {"parents": others}}))
        }
    }
}

/// Whether the object shows that Kontiki serves it. `path` leads to its `addresses` in the managed fields.
fn is_due(object: &Value, addresses: &Value, path: &[&str], cause: WithdrawalCause<'_>) -> bool {
    let owns = |entry: &&Value| {
        path.iter()
            .fold(&entry["fieldsV1"], |fields, name| &fields[*name])
            .is_object()
    };

    let owners: Vec<_> = items(&object["metadata"]["managedFields"])
        .iter()
        .filter(owns)
        .collect();

    if items(addresses).is_empty() || owners.is_empty() {
        return cause.was_compiled;
    }

    // A restore may have written the addresses that the controller would have written.
    let is_restore = |manager: &str| cause.was_compiled && manager.starts_with("kontiki");

    owners
        .iter()
        .map(|owner| text(&owner["manager"]))
        .all(|manager| manager == STATUS_MANAGER || is_restore(manager))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ingress_keeps_the_addresses_at_which_another_controller_listens() {
        let status = |ip: &str| json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
        let fields = json!({"f:status": {"f:loadBalancer": {"f:ingress": {}}}});

        // The manager and the class of the Ingress, then the namespace, the port and the address of a load balancer.
        for (manager, class, namespace, port, ip, expected) in [
            (STATUS_MANAGER, "nginx", "nginx", 443, "192.0.2.1", true),
            (STATUS_MANAGER, CLASS, "nginx", 443, "192.0.2.1", false),
            (
                STATUS_MANAGER,
                "nginx",
                INGRESS_NAMESPACE,
                443,
                "192.0.2.1",
                false,
            ),
            (STATUS_MANAGER, "nginx", "database", 5432, "192.0.2.1", false),
            (STATUS_MANAGER, "nginx", "nginx", 443, "192.0.2.2", false),
            ("nginx", "nginx", "nginx", 443, "192.0.2.2", true),
        ] {
            let metadata = json!({"managedFields": [{"manager": manager, "fieldsV1": fields}]});
            let spec = json!({"ingressClassName": class});
            let own = status("192.0.2.1");
            let ingress = json!({"metadata": metadata, "spec": spec, "status": own});
            let spec = json!({"ports": [{"port": port}]});
            let own = status(ip);
            let service = json!({"metadata": {"namespace": namespace}, "spec": spec, "status": own});

            assert_eq!(
                is_taken_over(&ingress, &[service]),
                expected,
                "{manager} {class} {namespace} {ip}"
            );
        }
    }

    #[test]
    fn only_the_addresses_that_kontiki_has_written_are_removed() {
        // The managers of the addresses, whether there are any, whether the object has compiled rules, and the result.
        for (managers, has_address, was_compiled, expected) in [
            (&[STATUS_MANAGER][..], true, true, true),
            (&[STATUS_MANAGER], true, false, true),
            (&["nginx"], true, true, false),
            (&[STATUS_MANAGER, "nginx"], true, true, false),
            (&[], true, true, true),
            (&[], true, false, false),
            (&[], false, true, true),
            (&[STATUS_MANAGER], false, false, false),
        ] {
            let fields = json!({"f:status": {"f:addresses": {}, "f:loadBalancer": {"f:ingress": {}}}});

            let entries: Vec<_> = managers
                .iter()
                .map(|name| json!({"manager": name, "fieldsV1": fields}))
                .collect();

            let addresses: Vec<_> = has_address
                .then(|| json!({"ip": "192.0.2.1"}))
                .into_iter()
                .collect();

            let status = json!({"addresses": addresses, "loadBalancer": {"ingress": addresses}});
            let object = json!({"metadata": {"managedFields": entries}, "status": status});

            for kind in [PlanInputKind::Ingress, PlanInputKind::Gateway] {
                let patch = patch(
                    kind,
                    &object,
                    WithdrawalCause {
                        why: "",
                        was_compiled,
                    },
                    Timestamp::UNIX_EPOCH,
                );

                assert_eq!(patch.is_some(), expected, "{kind:?} {was_compiled} {object}");
            }
        }
    }
}
