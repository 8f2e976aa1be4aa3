//! Endpoints, the deprecated list of a Service's addresses.
//!
//! Upstream: `pkg/registry/core/endpoint`, `pkg/apis/core/validation`.

use std::net::Ipv4Addr;

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_label, dns_subdomain, port_number, qualified_name, subdomain_rule};
use crate::network::{
    AddressStrictness, ip_warning, is_ipv6, validate_endpoint_ip, validate_endpoint_range, validate_legacy_ip,
};
use crate::tree::{at, entries_at, int_at, list_at, list_at_mut, same_at, set, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// Number of addresses that a cell shows; it only counts the others.
const SHOWN_MAX: usize = 3;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Endpoints", "Ready addresses and their ports."),
    TableColumn::AGE,
];

pub(super) struct EndpointsStrategy;

impl Strategy for EndpointsStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "endpoints")
    }

    fn default(&self, obj: &mut Value) {
        for subset in list_at_mut(obj, "subsets") {
            for port in list_at_mut(subset, "ports") {
                if str_at(port, "protocol").is_empty() {
                    set(port, "protocol", "TCP");
                }
            }
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(validate_subsets(obj));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);
        errors.extend(meta::validate(new, true, subdomain_rule));

        // Errors in a stored object are ignored until the client changes the subsets.
        let subsets = validate_subsets(new);

        if !subsets.is_empty() && !same_at(new, old, "subsets") {
            errors.extend(subsets);
        }

        errors
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        let labels = entries_at(new, "metadata.labels");

        if labels.contains(&("endpoints.kubernetes.io/managed-by", "endpoint-controller")) {
            return Vec::new();
        }

        let mut warnings = Vec::new();
        let path = FieldPath::new("subsets");

        for (index, subset) in list_at(new, "subsets").iter().enumerate() {
            let subset_path = path.index(index);

            for name in ["addresses", "notReadyAddresses"] {
                let path = subset_path.child(name);

                for (index, address) in list_at(subset, name).iter().enumerate() {
                    warnings.extend(ip_warning(&path.index(index).child("ip"), str_at(address, "ip")));
                }
            }
        }

        warnings
    }

    fn deprecation(&self) -> Option<&'static str> {
        Some("v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice")
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(print_endpoints(obj)),
            columns::age(obj, now),
        ]
    }

    fn create_on_update(&self) -> bool {
        true
    }
}

fn print_endpoints(obj: &Value) -> String {
    let subsets = list_at(obj, "subsets");

    if subsets.is_empty() {
        return "<none>".to_owned();
    }

    // Each address counts once for each port, so there can be far more than the object has bytes.
    let count = |subset: &Value| list_at(subset, "addresses").len() * list_at(subset, "ports").len().max(1);

    let shown: Vec<String> = subsets
        .iter()
        .flat_map(subset_addresses)
        .take(SHOWN_MAX)
        .collect();

    columns::some_of(&shown, subsets.iter().map(count).sum(), ",")
}

fn subset_addresses(subset: &Value) -> impl Iterator<Item = String> {
    let addresses = list_at(subset, "addresses");
    let ports = list_at(subset, "ports");
    let numbers = ports.iter().map(|port| Some(int_at(port, "port").unwrap_or(0)));

    numbers
        .chain(ports.is_empty().then_some(None))
        .flat_map(move |port| {
            addresses
                .iter()
                .map(move |address| match (str_at(address, "ip"), port) {
                    (ip, None) => ip.to_owned(),
                    (ip, Some(port)) if is_ipv6(ip) => format!("[{ip}]:{port}"),
                    (ip, Some(port)) => format!("{ip}:{port}"),
                })
        })
}

fn validate_subsets(obj: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, subset) in list_at(obj, "subsets").iter().enumerate() {
        let path = FieldPath::new("subsets");
        let path = path.index(index);
        let lists = ["addresses", "notReadyAddresses"];

        if lists.iter().all(|name| list_at(subset, name).is_empty()) {
            errors.push(field::required(
                &path,
                "must specify `addresses` or `notReadyAddresses`",
            ));
        }

        for name in lists {
            for (index, address) in list_at(subset, name).iter().enumerate() {
                errors.extend(validate_address(address, &path.child(name).index(index)));
            }
        }

        let ports = list_at(subset, "ports");

        for (index, port) in ports.iter().enumerate() {
            errors.extend(validate_port(
                port,
                ports.len() > 1,
                &path.child("ports").index(index),
            ));
        }
    }

    errors
}

fn validate_address(address: &Value, path: &FieldPath) -> FieldErrors {
    let ip = str_at(address, "ip");
    let hostname = str_at(address, "hostname");
    let ip_path = path.child("ip");

    let (mut errors, range_errors) = match ip.parse::<Ipv4Addr>() {
        Ok(parsed) => (
            FieldErrors::new(),
            validate_endpoint_range(&ip_path, ip, parsed.into()),
        ),
        Err(_) => (
            validate_legacy_ip(&ip_path, ip, AddressStrictness::Strict, &Default::default()),
            validate_endpoint_ip(&ip_path, ip),
        ),
    };

    if !hostname.is_empty() {
        let path = path.child("hostname");
        errors.extend(field::invalid_each(&path, hostname, dns_label(hostname)));
    }

    if let Some(node) = at(address, "nodeName").and_then(Value::as_str) {
        let path = path.child("nodeName");
        errors.extend(field::invalid_each(&path, node, dns_subdomain(node)));
    }

    errors.extend(range_errors);
    errors
}

fn validate_port(port: &Value, needs_name: bool, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    match str_at(port, "name") {
        "" if needs_name => errors.push(field::required(&path.child("name"), "")),
        "" => {}
        name => errors.extend(field::invalid_each(&path.child("name"), name, dns_label(name))),
    }

    let number = int_at(port, "port").unwrap_or(0);
    errors.extend(port_number(number).map(|text| field::invalid(&path.child("port"), number, text)));
    errors.extend(validate_protocol(port, path));
    errors
}

/// Validates the protocols of a port.
fn validate_protocol(port: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    match str_at(port, "protocol") {
        "" => errors.push(field::required(&path.child("protocol"), "")),
        "TCP" | "UDP" | "SCTP" => {}
        other => errors.push(field::not_supported(
            &path.child("protocol"),
            other,
            &["SCTP", "TCP", "UDP"],
        )),
    }

    if let Some(protocol) = at(port, "appProtocol").and_then(Value::as_str) {
        let path = path.child("appProtocol");
        errors.extend(field::invalid_each(&path, protocol, qualified_name(protocol)));
    }

    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_counts_the_addresses_that_it_does_not_show() {
        let subset = |ip: &str, addresses: usize, ports: usize| {
            let address = json!({"ip": ip});
            let port = json!({"port": 80});
            json!({"addresses": vec![address; addresses], "ports": vec![port; ports]})
        };

        let subsets = [
            subset("", 0, 2),
            subset("10.0.0.1", 1, 0),
            subset("fd00::1", 1, 1),
        ];

        assert_eq!(
            print_endpoints(&json!({"subsets": subsets})),
            "10.0.0.1,[fd00::1]:80"
        );

        let large = json!({"subsets": [subset("10.0.0.1", 2, 0), subset("10.0.0.2", 50_000, 50_000)]});

        assert_eq!(
            print_endpoints(&large),
            "10.0.0.1,10.0.0.1,10.0.0.2:80 + 2499999999 more..."
        );
    }
}
