//! Decides which IPAddress objects do not match the Services. Pure.

use crate::handlers::admission::service_addresses::{ALLOCATOR, FAMILY_LABEL, MANAGED_BY_LABEL};
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use kinds::core::service::allocation;
use kinds::tree::str_at;
use schema::Tree;
use std::collections::{HashMap, HashSet};

/// Age from which on an address is deleted if its Service is missing or has type ExternalName.
const GRACE: SignedDuration = SignedDuration::from_secs(60);
/// Age from which on an address that is missing in its Service is deleted.
const SETTLE: SignedDuration = SignedDuration::from_secs(5);

/// The content of an Event.
#[derive(Debug, PartialEq)]
pub(super) struct RepairEvent {
    pub(super) reason: &'static str,
    pub(super) action: &'static str,
    pub(super) text: String,
    /// A reference to the object that the event is about.
    pub(super) about: Tree,
}

/// A repair of one address.
#[derive(Debug, PartialEq)]
pub(super) struct AddressRepair {
    note: RepairEvent,
    removed: Option<Tree>,
    made: Option<(Tree, String)>,
}

impl AddressRepair {
    pub(super) fn note(&self) -> &RepairEvent {
        &self.note
    }

    /// The object to delete.
    pub(super) fn removed(&self) -> Option<&Tree> {
        self.removed.as_ref()
    }

    /// The Service and the address for which an object is created.
    pub(super) fn made(&self) -> Option<(&Tree, &str)> {
        self.made
            .as_ref()
            .map(|(service, address)| (service, address.as_str()))
    }
}

/// The repairs for all Services and addresses of one view.
pub(super) fn plan(services: &[Tree], addresses: &[Tree], now: Timestamp) -> Vec<AddressRepair> {
    let known: HashMap<&str, &Tree> = addresses
        .iter()
        .map(|address| (str_at(address, "metadata.name"), address))
        .collect();

    let named: HashMap<(&str, &str), &Tree> = services
        .iter()
        .map(|service| {
            (
                (
                    str_at(service, "metadata.namespace"),
                    str_at(service, "metadata.name"),
                ),
                service,
            )
        })
        .collect();

    let mut repairs: Vec<AddressRepair> = services
        .iter()
        .flat_map(|service| of_service(service, &known, &named))
        .collect();

    // An address that is created again for its Service is not checked a second time.
    let anew: HashSet<String> = repairs
        .iter()
        .filter_map(|repair| Some(str_at(repair.removed()?, "metadata.name").to_owned()))
        .collect();

    let others = addresses
        .iter()
        .filter(|address| !anew.contains(str_at(address, "metadata.name")));

    repairs.extend(others.filter_map(|address| of_address(address, &named, now)));
    repairs
}

/// The repairs of the addresses of a Service that have no object or a wrong one.
fn of_service(
    service: &Tree,
    known: &HashMap<&str, &Tree>,
    named: &HashMap<(&str, &str), &Tree>,
) -> Vec<AddressRepair> {
    let namespace = str_at(service, "metadata.namespace");
    let name = str_at(service, "metadata.name");

    let repair = |ip: String| {
        let family = family(&ip);

        let wrong = || {
            format!(
                "the ClusterIP [{family}]: {ip} for Service {namespace}/{name} has a wrong reference; repairing"
            )
        };

        let text = match known.get(ip.as_str()) {
            None => format!("Cluster IP [{family}]: {ip} is not allocated; repairing"),
            Some(address) if !is_of_services(address) => wrong(),
            Some(address) if parent(address) != (namespace, name) => {
                // If another existing Service has the object, that Service keeps the address.
                if named.contains_key(&parent(address)) {
                    return None;
                }

                wrong()
            }
            Some(address) if has_labels(address) => return None,
            Some(_) => wrong(),
        };

        Some(AddressRepair {
            note: RepairEvent {
                reason: "ClusterIPNotAllocated",
                action: "ClusterIPAllocation",
                text,
                about: reference("v1", "Service", service),
            },
            removed: known.get(ip.as_str()).map(|address| Tree::clone(address)),
            made: Some((service.clone(), ip)),
        })
    };

    allocation::held(service)
        .addresses
        .into_iter()
        .filter_map(repair)
        .collect()
}

/// The repair of an allocated address that no Service has.
fn of_address(address: &Tree, named: &HashMap<(&str, &str), &Tree>, now: Timestamp) -> Option<AddressRepair> {
    if !is_managed(address) {
        return None;
    }

    let ip = str_at(address, "metadata.name");
    let (namespace, name) = parent(address);
    let age = age(address, now);

    let cleanup = |reason, text| {
        let about = reference("networking.k8s.io/v1", "IPAddress", address);

        let note = RepairEvent {
            reason,
            action: "IPAddressAllocation",
            text,
            about,
        };

        Some(AddressRepair {
            note,
            removed: Some(address.clone()),
            made: None,
        })
    };

    if !is_of_services(address) {
        let parent = &address["spec"]["parentRef"];

        let text = format!(
            "IPAddress {ip} appears to have been modified, not referencing a Service {parent}: cleaning up"
        );

        return cleanup("IPAddressNotAllocated", text);
    }

    let Some(service) = named.get(&(namespace, name)) else {
        let text =
            format!("IPAddress: {ip} for Service {namespace}/{name} appears to have leaked: cleaning up");

        return if age > GRACE {
            cleanup("IPAddressNotAllocated", text)
        } else {
            None
        };
    };

    if allocation::held(service).addresses.iter().any(|held| held == ip) {
        return None;
    }

    let was_external = str_at(service, "spec.type") == "ExternalName" && age < GRACE;
    let is_new = age < SETTLE && created(address) > created(service);

    if was_external || is_new {
        return None;
    }

    let text = format!("IPAddress: {ip} for Service {namespace}/{name} has a wrong reference; cleaning up");
    cleanup("IPAddressWrongReference", text)
}

fn family(ip: &str) -> &'static str {
    if ip.contains(':') { "IPv6" } else { "IPv4" }
}

fn parent(address: &Tree) -> (&str, &str) {
    (
        str_at(address, "spec.parentRef.namespace"),
        str_at(address, "spec.parentRef.name"),
    )
}

fn is_of_services(address: &Tree) -> bool {
    str_at(address, "spec.parentRef.group").is_empty()
        && str_at(address, "spec.parentRef.resource") == "services"
}

fn label<'a>(address: &'a Tree, name: &str) -> Option<&'a str> {
    address["metadata"]["labels"][name].as_str()
}

fn is_managed(address: &Tree) -> bool {
    label(address, MANAGED_BY_LABEL) == Some(ALLOCATOR)
}

fn has_labels(address: &Tree) -> bool {
    is_managed(address) && label(address, FAMILY_LABEL) == Some(family(str_at(address, "metadata.name")))
}

fn created(object: &Tree) -> Option<Timestamp> {
    str_at(object, "metadata.creationTimestamp").parse().ok()
}

fn age(object: &Tree, now: Timestamp) -> SignedDuration {
    created(object).map_or(SignedDuration::MAX, |created| now.duration_since(created))
}

fn reference(api_version: &str, kind: &str, object: &Tree) -> Tree {
    let mut reference = json!({"apiVersion": api_version, "kind": kind});

    for field in ["namespace", "name", "uid", "resourceVersion"] {
        match str_at(object, &format!("metadata.{field}")) {
            "" => {}
            text => reference[field] = text.into(),
        }
    }

    reference
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(name: &str, ip: &str) -> Tree {
        json!({
            "metadata": {"name": name, "namespace": "a", "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"type": "ClusterIP", "clusterIP": ip, "clusterIPs": [ip]},
        })
    }

    fn address(ip: &str, parent: &str) -> Tree {
        let mut object = crate::handlers::admission::service_addresses::object(&service(parent, ip), ip);
        object["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
        object
    }

    /// Lists the repairs 61 seconds after all objects were created.
    fn check(services: &[Tree], addresses: &[Tree], want: &str, reason: &str) {
        let now: Timestamp = "2026-01-01T00:01:01Z".parse().expect("a time");
        let repairs = plan(services, addresses, now);

        let words = repairs.iter().flat_map(|repair| {
            let removed = repair
                .removed()
                .map(|old| format!("delete {}", str_at(old, "metadata.name")));

            removed
                .into_iter()
                .chain(repair.made().map(|(_, ip)| format!("create {ip}")))
        });

        assert_eq!(words.collect::<Vec<_>>().join(", "), want);
        assert_eq!(repairs.first().map_or("", |repair| repair.note().reason), reason);
    }

    #[test]
    fn matching_objects_are_kept() {
        check(&[service("s", "10.0.0.1")], &[address("10.0.0.1", "s")], "", "");
        let mut others = address("10.0.0.9", "another");
        others["metadata"]["labels"] = json!({});
        check(&[], &[others], "", "");
    }

    #[test]
    fn missing_and_foreign_objects_are_created_again() {
        let services = [service("s", "10.0.0.1")];
        check(&services, &[], "create 10.0.0.1", "ClusterIPNotAllocated");

        check(
            &services,
            &[address("10.0.0.1", "gone")],
            "delete 10.0.0.1, create 10.0.0.1",
            "ClusterIPNotAllocated",
        );

        let mut bare = address("10.0.0.1", "s");
        bare["metadata"]["labels"] = json!({});
        check(
            &services,
            &[bare],
            "delete 10.0.0.1, create 10.0.0.1",
            "ClusterIPNotAllocated",
        );
        let both = [service("s", "10.0.0.1"), service("t", "10.0.0.1")];
        check(&both, &[address("10.0.0.1", "t")], "", "");
    }

    #[test]
    fn objects_without_a_service_are_deleted() {
        check(
            &[],
            &[address("10.0.0.1", "gone")],
            "delete 10.0.0.1",
            "IPAddressNotAllocated",
        );

        check(
            &[service("s", "10.0.0.2")],
            &[address("10.0.0.2", "s"), address("10.0.0.1", "s")],
            "delete 10.0.0.1",
            "IPAddressWrongReference",
        );

        let mut young = address("10.0.0.1", "gone");
        young["metadata"]["creationTimestamp"] = "2026-01-01T00:00:30Z".into();
        check(&[], &[young], "", "");
        let mut odd = address("10.0.0.1", "s");
        odd["spec"]["parentRef"]["resource"] = "pods".into();
        check(&[], &[odd], "delete 10.0.0.1", "IPAddressNotAllocated");
    }
}
