//! The usage of one object, and the resources that objects of a kind can use.

use jiff::Timestamp;
use json_tree::Value;

use super::{QuotaAmounts, RelatedObjects, devices, pod};
use crate::core::claims;
use crate::quantity::{self, Quantity};
use crate::tree::{bool_at, int_at, list_at, map_at, str_at};

/// Separates the name of a storage class from a resource that is counted for this class.
const OF_CLASS: &str = ".storageclass.storage.k8s.io/";

/// The resources that claims use, in total and per storage class.
const OF_CLAIMS: [&str; 2] = ["persistentvolumeclaims", "requests.storage"];

const OF_SERVICES: [&str; 4] = [
    "count/services",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];

/// Kinds of the core group that are also counted by their plural name alone.
const ALIASED: [&str; 4] = [
    "configmaps",
    "replicationcontrollers",
    "resourcequotas",
    "secrets",
];

/// The group and plural of the kinds whose objects have individual amounts.
pub fn measured() -> [(&'static str, &'static str); 4] {
    [
        ("", "pods"),
        ("", "services"),
        ("", "persistentvolumeclaims"),
        ("resource.k8s.io", "resourceclaims"),
    ]
}

/// Returns the usage of an object.
pub fn usage(
    group: &str,
    plural: &str,
    object: &Value,
    related: &dyn RelatedObjects,
    now: Timestamp,
) -> QuotaAmounts {
    match (group, plural) {
        ("", "pods") => pod::usage(object, now),
        ("", "services") => service(object),
        ("", "persistentvolumeclaims") => claim(object),
        ("resource.k8s.io", "resourceclaims") => devices::usage(object, related, now),
        _ => names(group, plural).map(|name| (name, one())).collect(),
    }
}

/// Whether objects of a kind can use the resource with this name.
pub fn tracks(group: &str, plural: &str, resource: &str) -> bool {
    match (group, plural) {
        ("", "pods") => pod::tracks(resource),
        ("resource.k8s.io", "resourceclaims") => devices::tracks(resource),
        ("", "services") => OF_SERVICES.contains(&resource),
        ("", "persistentvolumeclaims") => {
            let own = resource.split_once(OF_CLASS).map_or(resource, |(_, own)| own);
            OF_CLAIMS.contains(&own) || resource == "count/persistentvolumeclaims"
        }
        _ => names(group, plural).any(|name| name == resource),
    }
}

/// The group and plural of the kind whose objects a resource counts, or `None` if it has individual amounts.
pub fn is_counted_alone(resource: &str) -> Option<(String, String)> {
    let name = match resource.strip_prefix("count/") {
        Some(name) => name,
        None => ALIASED.into_iter().find(|plural| *plural == resource)?,
    };

    let (plural, group) = name.split_once('.').unwrap_or((name, ""));
    (!measured().contains(&(group, plural))).then(|| (group.to_owned(), plural.to_owned()))
}

/// The names of the resources that count the objects of a kind.
fn names(group: &str, plural: &str) -> impl Iterator<Item = String> {
    let own = if group.is_empty() {
        format!("count/{plural}")
    } else {
        format!("count/{plural}.{group}")
    };

    let alias = (group.is_empty() && ALIASED.contains(&plural)).then(|| plural.to_owned());
    std::iter::once(own).chain(alias)
}

fn one() -> Quantity {
    number(1)
}

fn number(count: usize) -> Quantity {
    Quantity::new(i64::try_from(count).unwrap_or(i64::MAX), quantity::DECIMAL)
}

/// Counts the node ports that the service will get, because they are allocated after this check.
fn service(service: &Value) -> QuotaAmounts {
    let ports = list_at(service, "spec.ports");

    let (balancers, node_ports) = match str_at(service, "spec.type") {
        "NodePort" => (0, ports.len()),
        "LoadBalancer" if bool_at(service, "spec.allocateLoadBalancerNodePorts") == Some(false) => {
            let requested = ports
                .iter()
                .filter(|port| int_at(port, "nodePort").unwrap_or(0) != 0);

            (1, requested.count())
        }
        "LoadBalancer" => (1, ports.len()),
        _ => (0, 0),
    };

    let amounts = [1, 1, balancers, node_ports].map(number);

    OF_SERVICES
        .iter()
        .map(|name| (*name).to_owned())
        .zip(amounts)
        .collect()
}

fn claim(claim: &Value) -> QuotaAmounts {
    let mut used = QuotaAmounts::from(
        ["persistentvolumeclaims", "count/persistentvolumeclaims"].map(|name| (name.to_owned(), one())),
    );

    let class = claims::class(claim).filter(|class| !class.is_empty());

    if let Some(class) = class {
        used.insert(format!("{class}{OF_CLASS}persistentvolumeclaims"), one());
    }

    let asks =
        map_at(claim, "spec.resources.requests").is_some_and(|requests| requests.contains_key("storage"));

    if asks {
        let requested = claims::requested(claim);
        let allocated = claims::storage(claim, "status.allocatedResources");

        let storage = quantity::rounded_to_whole(if allocated > requested {
            &allocated
        } else {
            &requested
        });

        if let Some(class) = class {
            used.insert(format!("{class}{OF_CLASS}requests.storage"), storage.clone());
        }

        used.insert("requests.storage".to_owned(), storage);
    }

    used
}
