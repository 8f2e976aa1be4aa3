//! Determines which IP addresses and node ports must be allocated for a Service, and infers fields from given
//! addresses.
//!
//! This module knows the IP families of the cluster, but not the pools. The caller allocates free values or
//! checks the requested ones, and assigns them with the items of [`AllocationNeeds`]. [`released`] returns the values
//! that a service no longer uses after a write.
//!
//! Upstream: `pkg/registry/core/service/storage`.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::{Value, json};

use super::validate::cluster_ips;
use super::{allocates_node_ports, needs_cluster_ip, needs_health_check, node_port, node_ports};
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::network::{is_ipv4, is_ipv6};
use crate::tree::{
    at, by_text, carry_over, int_at, list_at, list_at_mut, map_at, remove, set, str_at, strings_at,
};

/// The error text of an address pool for an address that is in use.
pub const ADDRESS_TAKEN: &str = "provided IP is already allocated";

/// The error text of the port pool for a port that is in use.
pub const PORT_TAKEN: &str = "provided port is already allocated";

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ServiceIpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl ServiceIpFamily {
    /// The name in `ipFamilies`.
    pub fn as_str(self) -> &'static str {
        match self {
            ServiceIpFamily::V4 => "IPv4",
            ServiceIpFamily::V6 => "IPv6",
        }
    }

    fn other(self) -> ServiceIpFamily {
        match self {
            ServiceIpFamily::V4 => ServiceIpFamily::V6,
            ServiceIpFamily::V6 => ServiceIpFamily::V4,
        }
    }

    fn parse(name: &str) -> Option<ServiceIpFamily> {
        [ServiceIpFamily::V4, ServiceIpFamily::V6]
            .into_iter()
            .find(|family| family.as_str() == name)
    }

    fn of(ip: &str) -> Option<ServiceIpFamily> {
        match () {
            () if is_ipv4(ip) => Some(ServiceIpFamily::V4),
            () if is_ipv6(ip) => Some(ServiceIpFamily::V6),
            () => None,
        }
    }
}

/// An address that must be allocated for the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressNeed {
    /// The family of the pool.
    pub family: ServiceIpFamily,
    /// The requested address, or `None` for any address.
    pub requested: Option<String>,
    index: usize,
}

impl AddressNeed {
    /// Sets the allocated address in the service.
    pub fn assign(&self, service: &mut Value, ip: &str) {
        let mut ips: Vec<String> = strings_at(service, "spec.clusterIPs")
            .into_iter()
            .map(str::to_owned)
            .collect();

        ips.resize(ips.len().max(self.index + 1), String::new());
        ips[self.index] = ip.to_owned();
        set(service, "spec.clusterIPs", json!(ips));

        if self.index == 0 {
            set(service, "spec.clusterIP", ip);
        }
    }

    /// The error for an address that could not be allocated.
    pub fn refused(&self, service: &Value, reason: &str) -> FieldError {
        // Addresses that have not been allocated yet are printed as empty strings.
        let mut ips = strings_at(service, "spec.clusterIPs");
        ips.resize(ips.len().max(list_at(service, "spec.ipFamilies").len()), "");

        let text = match &self.requested {
            Some(ip) => format!("failed to allocate IP {ip}: {reason}"),
            None => format!("failed to allocate IP: {reason}"),
        };

        field::invalid(&FieldPath::new("spec.clusterIPs"), json!(ips), text)
    }
}

/// A node port that must be allocated for the service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortNeed {
    /// The requested port, or `None` for any port.
    pub requested: Option<i64>,
    indexes: Vec<usize>,
}

impl PortNeed {
    /// Sets the allocated port in the service.
    pub fn assign(&self, service: &mut Value, port: i64) {
        let ports = list_at_mut(service, "spec.ports");

        for &index in &self.indexes {
            set(&mut ports[index], "nodePort", port);
        }
    }

    /// The error for a port that could not be allocated.
    pub fn refused(&self, reason: &str) -> FieldError {
        let index = self.indexes.first().copied().unwrap_or(0);
        let path = FieldPath::new("spec.ports");
        let path = path.index(index);
        let path = path.child("nodePort");
        field::invalid(&path, self.requested.unwrap_or(0), reason)
    }
}

/// Everything that must be allocated, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllocationNeeds {
    /// The cluster IP addresses.
    pub addresses: Vec<AddressNeed>,
    /// The node ports.
    pub node_ports: Vec<PortNeed>,
    /// The port of the health check: `None` if the service does not need one, `Some(None)` for any port.
    pub health_check: Option<Option<i64>>,
}

/// The reason why a write is rejected.
#[derive(Debug, Clone, PartialEq)]
pub enum AllocationError {
    /// Fields are invalid.
    Invalid(FieldErrors),
    /// The service would use a node port twice. Upstream returns this error with status 500.
    DuplicateNodePort(String),
}

/// Sets the fields that follow from others, and returns what must be allocated. `families` are the IP
/// families of the cluster, starting with the default.
pub fn begin(
    new: &mut Value,
    old: Option<&Value>,
    families: &[ServiceIpFamily],
) -> Result<AllocationNeeds, AllocationError> {
    if let Some(old) = old {
        keep_allocated(new, old);
    }

    mirror_cluster_ip(new, old);
    complete_families(new, old, families).map_err(AllocationError::Invalid)?;
    let addresses = address_needs(new, old);

    let (node_ports, health_check) = match old {
        None => (
            new_port_needs(new),
            needs_health_check(new).then(|| requested_health_check(new)),
        ),
        Some(old) => {
            let is_first = needs_health_check(new) && !needs_health_check(old);

            (
                changed_port_needs(new, old)?,
                is_first.then(|| requested_health_check(new)),
            )
        }
    };

    Ok(AllocationNeeds {
        addresses,
        node_ports,
        health_check,
    })
}

/// Allocated addresses and node ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceAllocations {
    /// The cluster IP addresses.
    pub addresses: Vec<String>,
    /// The node ports, including the port of the health check.
    pub ports: Vec<i64>,
}

/// The addresses and ports that a service uses.
pub fn held(service: &Value) -> ServiceAllocations {
    let mut held = ServiceAllocations::default();

    if needs_cluster_ip(service) {
        let ips = strings_at(service, "spec.clusterIPs");

        held.addresses = ips
            .into_iter()
            .filter(|ip| !ip.is_empty() && *ip != "None")
            .map(str::to_owned)
            .collect();
    }

    held.ports = node_ports(service);

    if needs_health_check(service) {
        held.ports.extend(requested_health_check(service));
    }

    held.ports.sort_unstable();
    held.ports.dedup();
    held
}

/// The addresses and ports that `old` used and `new` does not use. If `new` is absent, these are all of them.
pub fn released(new: Option<&Value>, old: &Value) -> ServiceAllocations {
    let before = held(old);
    let after = new.map(held).unwrap_or_default();

    ServiceAllocations {
        addresses: before
            .addresses
            .into_iter()
            .filter(|ip| !after.addresses.contains(ip))
            .collect(),
        ports: before
            .ports
            .into_iter()
            .filter(|port| !after.ports.contains(port))
            .collect(),
    }
}

/// The error text of an address pool for an address outside of its range.
pub fn address_out_of_range(ip: &str, range: &str) -> String {
    format!("the provided IP ({ip}) is not in the valid range. The range of valid IPs is {range}")
}

/// The error text of the port pool for a port outside of its range.
pub fn port_out_of_range(range: &str) -> String {
    format!("provided port is not in the valid range. The range of valid ports is {range}")
}

fn requested_health_check(service: &Value) -> Option<i64> {
    int_at(service, "spec.healthCheckNodePort").filter(|port| *port != 0)
}

/// Keeps the allocated values if the client omits them, so that the same manifest can be applied again.
fn keep_allocated(new: &mut Value, old: &Value) {
    if needs_cluster_ip(old) && needs_cluster_ip(new) {
        if str_at(new, "spec.clusterIP").is_empty() {
            carry_over(new, old, "spec.clusterIP");
        }

        if list_at(new, "spec.clusterIPs").is_empty() {
            carry_over(new, old, "spec.clusterIPs");
        }
    }

    if allocates_node_ports(old) && allocates_node_ports(new) {
        keep_node_ports(new, old);
    }

    if needs_health_check(old) && needs_health_check(new) && requested_health_check(new).is_none() {
        carry_over(new, old, "spec.healthCheckNodePort");
    }
}

/// Keeps the node ports of ports with the same name, unless another port uses the number now.
fn keep_node_ports(new: &mut Value, old: &Value) {
    let after: BTreeSet<_> = node_ports(new).into_iter().collect();

    let used: BTreeSet<i64> = node_ports(old)
        .into_iter()
        .filter(|port| after.contains(port))
        .collect();

    let stored = by_text(list_at(old, "spec.ports").iter().rev(), "name");

    for port in list_at_mut(new, "spec.ports") {
        if node_port(port) != 0 {
            continue;
        }

        let number = stored.get(str_at(port, "name")).copied().map_or(0, node_port);

        if number != 0 && !used.contains(&number) {
            set(port, "nodePort", number);
        }
    }
}

/// Derives `clusterIPs` from `clusterIP`, because older clients only set the latter.
fn mirror_cluster_ip(new: &mut Value, old: Option<&Value>) {
    let ip = str_at(new, "spec.clusterIP").to_owned();
    let has_plural = !list_at(new, "spec.clusterIPs").is_empty();

    let Some(old) = old else {
        if !ip.is_empty() && !has_plural {
            set(new, "spec.clusterIPs", json!([ip]));
        }

        return;
    };

    let old_ip = str_at(old, "spec.clusterIP");

    if ip == old_ip {
        if !has_plural && !list_at(old, "spec.clusterIPs").is_empty() {
            carry_over(new, old, "spec.clusterIPs");
        }
    } else if same_list(new, old, "spec.clusterIPs") {
        if ip.is_empty() {
            remove(new, "spec.clusterIPs");
        } else {
            set(new, "spec.clusterIPs", json!([ip]));
        }
    }
}

fn same_list(left: &Value, right: &Value, path: &str) -> bool {
    list_at(left, path) == list_at(right, path)
}

fn policy(service: &Value) -> &str {
    str_at(service, "spec.ipFamilyPolicy")
}

/// Whether the update leaves the preference for two families and everything related unchanged. The service
/// then keeps its families, even if those of the cluster have changed.
fn keeps_preference(new: &Value, old: &Value) -> bool {
    let old_policy = policy(old);

    policy(new) == "PreferDualStack"
        && (old_policy.is_empty() || old_policy == "PreferDualStack")
        && str_at(new, "spec.type") == str_at(old, "spec.type")
        && matches!(
            str_at(new, "spec.type"),
            "ClusterIP" | "NodePort" | "LoadBalancer"
        )
        && same_list(new, old, "spec.clusterIPs")
        && same_list(new, old, "spec.ipFamilies")
}

fn is_selectorless_headless(service: &Value) -> bool {
    str_at(service, "spec.clusterIP") == "None"
        && map_at(service, "spec.selector").is_none_or(json_tree::Map::is_empty)
}

fn complete_families(
    new: &mut Value,
    old: Option<&Value>,
    families: &[ServiceIpFamily],
) -> Result<(), FieldErrors> {
    if !needs_cluster_ip(new) || old.is_some_and(|old| keeps_preference(new, old)) {
        return Ok(());
    }

    infer_policy(new, old);
    reject(cluster_ips(new, old))?;

    let mut errors = old.map(|old| follow_policy(new, old)).unwrap_or_default();
    errors.extend(needs_dual_stack(new));
    errors.extend(infer_families(new, families));
    reject(errors)?;

    let default = families.first().copied().unwrap_or(ServiceIpFamily::V4);

    if is_selectorless_headless(new) {
        // The client that creates the endpoints determines their families, so those of the cluster are
        // irrelevant.
        let wants_two = policy(new) != "SingleStack";
        fill_families(new, default, wants_two);
        return Ok(());
    }

    reject(unconfigured(new, families))?;
    let wants_two = policy(new) != "SingleStack" && families.len() == 2;
    fill_families(new, default, wants_two);
    Ok(())
}

fn reject(errors: FieldErrors) -> Result<(), FieldErrors> {
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

fn infer_policy(new: &mut Value, old: Option<&Value>) {
    if at(new, "spec.ipFamilyPolicy").is_some() {
        return;
    }

    let stored = old.map(policy).filter(|policy| !policy.is_empty());

    let fallback = if is_selectorless_headless(new) {
        "RequireDualStack"
    } else {
        "SingleStack"
    };

    set(new, "spec.ipFamilyPolicy", stored.unwrap_or(fallback));
}

fn follow_policy(new: &mut Value, old: &Value) -> FieldErrors {
    if policy(new) == "SingleStack" {
        for path in ["spec.clusterIPs", "spec.ipFamilies"] {
            if same_list(new, old, path) && list_at(new, path).len() > 1 {
                let first = list_at(new, path)[0].clone();
                set(new, path, json!([first]));
            }
        }

        return FieldErrors::new();
    }

    let lists = [
        ("spec.clusterIPs", "cluster IP"),
        ("spec.ipFamilies", "IP family"),
    ];

    let is_reduced = |path: &str| {
        let after = list_at(new, path).len();
        after != 0 && after < list_at(old, path).len()
    };

    let reduced = lists.into_iter().filter(|(path, _)| is_reduced(path));

    reduced
        .map(|(_, what)| {
            policy_error(
                new,
                format!("must be 'SingleStack' to release the secondary {what}"),
            )
        })
        .collect()
}

fn policy_error(service: &Value, text: impl Into<String>) -> FieldError {
    field::invalid(
        &FieldPath::new("spec.ipFamilyPolicy"),
        at(service, "spec.ipFamilyPolicy"),
        text,
    )
}

fn needs_dual_stack(new: &Value) -> FieldErrors {
    if policy(new) != "SingleStack" {
        return FieldErrors::new();
    }

    let lists = [
        ("spec.clusterIPs", "cluster IPs"),
        ("spec.ipFamilies", "IP families"),
    ];

    let doubled = lists
        .into_iter()
        .filter(|(path, _)| list_at(new, path).len() == 2);

    doubled
        .map(|(_, what)| {
            policy_error(
                new,
                format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified"),
            )
        })
        .collect()
}

/// Adds the families of the given addresses.
fn infer_families(new: &mut Value, families: &[ServiceIpFamily]) -> FieldErrors {
    let ips: Vec<String> = strings_at(new, "spec.clusterIPs")
        .into_iter()
        .map(str::to_owned)
        .collect();

    let mut named: Vec<String> = strings_at(new, "spec.ipFamilies")
        .into_iter()
        .map(str::to_owned)
        .collect();

    let before = named.len();
    let mut errors = FieldErrors::new();

    for (index, ip) in ips.iter().enumerate().take_while(|(_, ip)| *ip != "None") {
        if index < named.len() {
            continue;
        }

        match ServiceIpFamily::of(ip).filter(|family| families.contains(family)) {
            Some(family) => named.push(family.as_str().to_owned()),
            None => {
                let family = ServiceIpFamily::of(ip).map_or("unknown", ServiceIpFamily::as_str);
                let path = FieldPath::new("spec.clusterIPs");
                let path = path.index(index);

                errors.push(field::invalid(
                    &path,
                    json!(ips),
                    format!("{family} is not configured on this cluster"),
                ));
            }
        }
    }

    if named.len() > before {
        set(new, "spec.ipFamilies", json!(named));
    }

    errors
}

fn unconfigured(new: &Value, families: &[ServiceIpFamily]) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if policy(new) == "RequireDualStack" && families.len() < 2 {
        errors.push(policy_error(
            new,
            "this cluster is not configured for dual-stack services",
        ));
    }

    for (index, name) in strings_at(new, "spec.ipFamilies").into_iter().enumerate() {
        if !ServiceIpFamily::parse(name).is_some_and(|family| families.contains(&family)) {
            let path = FieldPath::new("spec.ipFamilies");
            let path = path.index(index);

            errors.push(field::invalid(
                &path,
                BadValue::from(name),
                "not configured on this cluster",
            ));
        }
    }

    errors
}

fn fill_families(new: &mut Value, default: ServiceIpFamily, wants_two: bool) {
    let mut families: Vec<ServiceIpFamily> = strings_at(new, "spec.ipFamilies")
        .into_iter()
        .filter_map(ServiceIpFamily::parse)
        .collect();

    if families.is_empty() {
        families.push(default);
    }

    if wants_two && families.len() == 1 {
        families.push(families[0].other());
    }

    let names: Vec<&str> = families.into_iter().map(ServiceIpFamily::as_str).collect();
    set(new, "spec.ipFamilies", json!(names));
}

fn address_needs(new: &Value, old: Option<&Value>) -> Vec<AddressNeed> {
    let is_headless = |service: &Value| strings_at(service, "spec.clusterIPs").first() == Some(&"None");

    if !needs_cluster_ip(new) {
        return Vec::new();
    }

    let old = old.filter(|old| needs_cluster_ip(old));

    let Some(old) = old else {
        // The service is new, or did not have a cluster IP before, so it needs all addresses.
        return if is_headless(new) {
            Vec::new()
        } else {
            family_needs(new, 0)
        };
    };

    if keeps_preference(new, old) || is_headless(old) {
        return Vec::new();
    }

    let grows = list_at(old, "spec.ipFamilies").len() == 1 && list_at(new, "spec.ipFamilies").len() == 2;
    if grows { family_needs(new, 1) } else { Vec::new() }
}

fn family_needs(new: &Value, from: usize) -> Vec<AddressNeed> {
    let ips = strings_at(new, "spec.clusterIPs");

    let families = strings_at(new, "spec.ipFamilies")
        .into_iter()
        .filter_map(ServiceIpFamily::parse)
        .enumerate()
        .skip(from);

    families
        .map(|(index, family)| {
            let requested = ips
                .get(index)
                .filter(|ip| !ip.is_empty())
                .map(|ip| (*ip).to_owned());

            AddressNeed {
                family,
                requested,
                index,
            }
        })
        .collect()
}

fn is_node_port_type(service: &Value) -> bool {
    matches!(str_at(service, "spec.type"), "NodePort" | "LoadBalancer")
}

/// Ports with the same number but different protocols share a node port.
fn new_port_needs(new: &mut Value) -> Vec<PortNeed> {
    if !is_node_port_type(new) {
        return Vec::new();
    }

    let allocates = allocates_node_ports(new);

    let ports: Vec<(i64, i64)> = list_at(new, "spec.ports")
        .iter()
        .map(|port| (int_at(port, "port").unwrap_or(0), node_port(port)))
        .collect();

    // The first node port that is requested for each number, and the position of its need.
    let requested: BTreeMap<i64, i64> = ports
        .iter()
        .rev()
        .copied()
        .filter(|(_, node)| *node != 0)
        .collect();

    let mut places: BTreeMap<i64, usize> = BTreeMap::new();
    let mut needs: Vec<PortNeed> = Vec::new();

    for (index, &(number, node)) in ports.iter().enumerate() {
        if node == 0 && !allocates {
            continue;
        }

        match places.get(&number).map(|place| &mut needs[*place]) {
            None => {
                places.insert(number, needs.len());

                needs.push(PortNeed {
                    requested: requested.get(&number).copied(),
                    indexes: vec![index],
                });
            }
            Some(need) if node == 0 || need.requested == Some(node) => need.indexes.push(index),
            Some(_) => {
                // If a second port with the same number requests a different node port, it is allocated
                // separately.
                needs.push(PortNeed {
                    requested: Some(node),
                    indexes: vec![index],
                });
            }
        }
    }

    for need in &needs {
        if let Some(port) = need.requested {
            need.assign(new, port);
        }
    }

    needs
}

fn changed_port_needs(new: &Value, old: &Value) -> Result<Vec<PortNeed>, AllocationError> {
    if !is_node_port_type(new) {
        return Ok(Vec::new());
    }

    let mut held: BTreeSet<_> = node_ports(old).into_iter().collect();
    let allocates = allocates_node_ports(new);
    let mut seen = BTreeSet::new();
    let mut needs: Vec<PortNeed> = Vec::new();

    for (index, port) in list_at(new, "spec.ports").iter().enumerate() {
        let number = node_port(port);

        if number == 0 {
            if allocates {
                needs.push(PortNeed {
                    requested: None,
                    indexes: vec![index],
                });
            }

            continue;
        }

        if held.insert(number) {
            needs.push(PortNeed {
                requested: Some(number),
                indexes: vec![index],
            });
        }

        let pair = (str_at(port, "protocol"), number);

        if !seen.insert(pair) {
            return Err(AllocationError::DuplicateNodePort(format!(
                "duplicate nodePort: {{{} {}}}",
                pair.0, pair.1
            )));
        }
    }

    Ok(needs)
}

#[cfg(test)]
mod tests;
