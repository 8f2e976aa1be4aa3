//! Decides whether two Services can have the same address of the pool.
//!
//! Upstream: `go.universe.tf/metallb/internal/allocator`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::model::{INGRESS_NAMESPACE, stored_address};
use crate::views::{UntypedObject, items, port, text};

/// The annotations with a sharing key. Charts set those of MetalLB.
const KEYS: [&str; 2] = [
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
];

/// Returns why a Service cannot join another one at its address.
pub fn obstacle(service: &UntypedObject, holder: &UntypedObject, address: IpAddr) -> Option<&'static str> {
    let both = [service, holder];
    let namespace = &service.metadata.namespace;

    // The Services in the namespace of the ingress proxy belong to the Gateways of all namespaces.
    if *namespace != holder.metadata.namespace || namespace == INGRESS_NAMESPACE {
        return Some("only the Services of one namespace can share an address, and Gateways cannot");
    }

    let agree = match both.map(key) {
        [None, None] => both
            .iter()
            .all(|one| stored_address(text(&one.spec["loadBalancerIP"])) == Some(address)),
        [one, other] => one == other,
    };

    if !agree {
        return Some("to share it, give both Services the same annotation metallb.io/allow-shared-ip");
    }

    if !ports(service).is_disjoint(&ports(holder)) {
        return Some("another Service has the same port and protocol there");
    }

    // One node receives all packets for the address.
    let selector = &service.spec["selector"];

    match both.map(|one| one.spec["externalTrafficPolicy"] == "Local") {
        [false, false] => None,
        [true, true] if selector.is_object() && *selector == holder.spec["selector"] => None,
        _ => Some(
            "to share it, both Services need the same externalTrafficPolicy, and with Local the same selector",
        ),
    }
}

fn key(service: &UntypedObject) -> Option<&String> {
    KEYS.iter()
        .find_map(|name| service.metadata.annotations.get(*name))
        .filter(|key| !key.is_empty())
}

fn ports(service: &UntypedObject) -> BTreeSet<(&str, Option<u16>)> {
    items(&service.spec["ports"])
        .iter()
        .map(|entry| (text(&entry["protocol"]), port(&entry["port"])))
        .collect()
}
