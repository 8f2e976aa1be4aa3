//! EndpointSlices: a subset of a Service's endpoints, whose addresses have the same type.
//!
//! Upstream: `pkg/registry/discovery/endpointslice`, `pkg/apis/discovery/validation`.

use std::net::Ipv4Addr;

use json_tree::{Value, json};

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::members::{SeenSet, change_items, members, only_if};
use crate::meta::validate_labels;
use crate::names::{dns_label, dns_subdomain, label_value, qualified_name, subdomain_rule};
use crate::network::{
    AddressStrictness, ip_warning, is_ipv4, is_ipv6, validate_endpoint_ip, validate_endpoint_range,
    validate_ip, validate_legacy_ip,
};
use crate::tree::{at, int_at, list_at, remove, same_at, set_default, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const ENDPOINTS_MAX: usize = 1000;
const ADDRESSES_MAX: usize = 100;
const PORTS_MAX: usize = 20_000;
const TOPOLOGY_LABELS_MAX: usize = 16;
const HINTS_MAX: usize = 8;

/// Number of entries that a cell shows; it only counts the others.
const SHOWN_MAX: usize = 3;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("AddressType", "Type of the addresses: IPv4, IPv6 or FQDN."),
    TableColumn::text("Ports", "Ports of the endpoints."),
    TableColumn::text("Endpoints", "Addresses of the endpoints."),
    TableColumn::AGE,
];

members! {
    struct Endpoint {
        addresses: "addresses",
        hints: "hints",
        hostname: "hostname",
        node_name: "nodeName",
        topology: "deprecatedTopology",
    }
}

pub(super) struct EndpointSliceStrategy;

impl Strategy for EndpointSliceStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("discovery.k8s.io", "v1", "endpointslices")
    }

    fn default(&self, obj: &mut Value) {
        change_items(obj, "ports", |port| {
            set_default(port, "name", "");
            set_default(port, "protocol", "TCP");
        });
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
        drop_topology(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(
            new,
            old,
            &["addressType", "endpoints", "ports", "metadata.labels"],
        );

        if has_topology(new) && !same_at(new, old, "endpoints") {
            drop_topology(new);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = validate_fields(obj);
        errors.extend(validate_endpoints(obj));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = validate_fields(new);

        // Errors in a stored object are ignored until the client changes the endpoints.
        let endpoints = validate_endpoints(new);

        if !endpoints.is_empty() && !same_at(new, old, "endpoints") {
            errors.extend(endpoints);
        }

        errors.extend(meta::validate_immutable(new, old, "addressType"));
        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = Vec::new();

        if old.is_none() && str_at(new, "addressType") == "FQDN" {
            warnings.push("spec.addressType: FQDN endpoints are deprecated".to_owned());
        }

        warnings.extend(address_warnings(new));
        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let ports: Vec<String> = list_at(obj, "ports").iter().map(print_port).collect();

        let addresses = list_at(obj, "endpoints")
            .iter()
            .flat_map(|endpoint| strings_at(endpoint, "addresses"));

        let addresses: Vec<String> = addresses.map(str::to_owned).collect();

        vec![
            columns::name(obj),
            json!(str_at(obj, "addressType")),
            json!(shortened(&ports)),
            json!(shortened(&addresses)),
            columns::age(obj, now),
        ]
    }
}

fn print_port(port: &Value) -> String {
    match (int_at(port, "port"), at(port, "name").and_then(Value::as_str)) {
        (Some(number), _) => number.to_string(),
        (None, Some(name)) => name.to_owned(),
        (None, None) => "*".to_owned(),
    }
}

fn shortened(all: &[String]) -> String {
    if all.is_empty() {
        "<unset>".to_owned()
    } else {
        columns::first(all, SHOWN_MAX, ",")
    }
}

/// Removes a field of an older API version, which cannot be set through this one.
fn drop_topology(obj: &mut Value) {
    if has_topology(obj) {
        change_items(obj, "endpoints", |endpoint| {
            drop(remove(endpoint, "deprecatedTopology"))
        });
    }
}

fn has_topology(obj: &Value) -> bool {
    list_at(obj, "endpoints")
        .iter()
        .any(|endpoint| endpoint.get("deprecatedTopology").is_some())
}

fn address_warnings(obj: &Value) -> Vec<String> {
    const CONTROLLERS: &[&str] = &[
        "endpointslice-controller.k8s.io",
        "endpointslicemirroring-controller.k8s.io",
    ];

    let manager = obj["metadata"]["labels"]["endpointslice.kubernetes.io/managed-by"].as_str();

    if manager.is_some_and(|name| CONTROLLERS.contains(&name)) {
        return Vec::new();
    }

    let mut warnings = Vec::new();

    for (index, endpoint) in list_at(obj, "endpoints").iter().enumerate() {
        let path = FieldPath::new("endpoints");
        let path = path.index(index);
        let path = path.child("addresses");
        let addresses = strings_at(endpoint, "addresses").into_iter().enumerate();
        warnings.extend(addresses.filter_map(|(index, address)| ip_warning(&path.index(index), address)));
    }

    warnings
}

fn validate_fields(obj: &Value) -> FieldErrors {
    let mut errors = meta::validate(obj, true, subdomain_rule);
    let path = FieldPath::new("addressType");

    match str_at(obj, "addressType") {
        "" => errors.push(field::required(&path, "")),
        "IPv4" | "IPv6" | "FQDN" => {}
        other => errors.push(field::not_supported(&path, other, &["FQDN", "IPv4", "IPv6"])),
    }

    errors.extend(validate_ports(obj, &FieldPath::new("ports")));
    errors
}

fn validate_ports(obj: &Value, path: &FieldPath) -> FieldErrors {
    let ports = list_at(obj, "ports");

    if ports.len() > PORTS_MAX {
        return field::too_many(path, ports.len(), PORTS_MAX).into();
    }

    let mut names = SeenSet::new();
    let mut errors = FieldErrors::new();

    for (index, port) in ports.iter().enumerate() {
        let path = path.index(index);
        let name = str_at(port, "name");

        if !name.is_empty() {
            errors.extend(field::invalid_each(&path.child("name"), name, dns_label(name)));
        }

        if !names.insert(name) {
            errors.push(field::duplicate(&path.child("name"), name));
        }

        match at(port, "protocol").and_then(Value::as_str) {
            None => errors.push(field::required(&path.child("protocol"), "")),
            Some("TCP" | "UDP" | "SCTP") => {}
            Some(other) => errors.push(field::not_supported(
                &path.child("protocol"),
                other,
                &["SCTP", "TCP", "UDP"],
            )),
        }

        if let Some(protocol) = at(port, "appProtocol").and_then(Value::as_str) {
            let path = path.child("appProtocol");
            errors.extend(field::invalid_each(&path, protocol, qualified_name(protocol)));
        }
    }

    errors
}

fn validate_endpoints(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("endpoints");
    let endpoints = list_at(obj, "endpoints");

    if endpoints.len() > ENDPOINTS_MAX {
        return field::too_many(&path, endpoints.len(), ENDPOINTS_MAX).into();
    }

    let family = str_at(obj, "addressType");
    let each = endpoints.iter().enumerate();

    each.flat_map(|(index, endpoint)| validate_endpoint(endpoint, family, &path.index(index)))
        .collect()
}

fn validate_endpoint(endpoint: &Value, family: &str, path: &FieldPath) -> FieldErrors {
    let addresses_path = path.child("addresses");
    let has = Endpoint::of(endpoint);
    let addresses = has.addresses.items().iter().filter_map(Value::as_str);
    let mut errors = FieldErrors::new();
    let count = addresses.clone().count();

    if count == 0 {
        errors.push(field::required(
            &addresses_path,
            "must contain at least 1 address",
        ));
    } else if count > ADDRESSES_MAX {
        errors.push(field::too_many(&addresses_path, count, ADDRESSES_MAX));
    }

    for (index, address) in addresses.enumerate() {
        errors.extend(validate_address(address, family, &addresses_path, index));
    }

    if let Some(node) = has.node_name.value().as_str() {
        let path = path.child("nodeName");
        errors.extend(field::invalid_each(&path, node, dns_subdomain(node)));
    }

    let topology = path.child("deprecatedTopology");
    let labels = has.topology.map().map_or(0, json_tree::Map::len);

    if labels > TOPOLOGY_LABELS_MAX {
        errors.push(field::too_many(&topology, labels, TOPOLOGY_LABELS_MAX));
    }

    errors.extend(only_if(labels > 0, || {
        validate_labels(endpoint, "deprecatedTopology", &topology)
    }));

    if let Some(hostname) = has.hostname.value().as_str() {
        let path = path.child("hostname");
        errors.extend(field::invalid_each(&path, hostname, dns_label(hostname)));
    }

    errors.extend(only_if(has.hints.is_set(), || {
        validate_hints(has.hints.value(), &path.child("hints"))
    }));

    errors
}

fn validate_address(address: &str, family: &str, path: &FieldPath, index: usize) -> FieldErrors {
    let at_index = path.index(index);

    if family == "IPv4"
        && let Ok(ip) = address.parse::<Ipv4Addr>()
    {
        return validate_endpoint_range(&at_index, address, ip.into());
    }

    let (syntax, fits) = match family {
        "IPv4" => (
            validate_legacy_ip(&at_index, address, AddressStrictness::Strict, &Default::default()),
            is_ipv4(address),
        ),
        "IPv6" => (validate_ip(&at_index, address), is_ipv6(address)),
        "FQDN" => return validate_domain(address, &at_index),
        _ => return FieldErrors::new(),
    };

    if !syntax.is_empty() {
        return syntax;
    }

    let mut errors = FieldErrors::new();

    if !fits {
        errors.push(field::invalid(
            path,
            address,
            format!("must be an {family} address"),
        ));
    }

    errors.extend(validate_endpoint_ip(&at_index, address));
    errors
}

fn validate_domain(name: &str, path: &FieldPath) -> FieldErrors {
    if name.is_empty() {
        return field::required(path, "").into();
    }

    let name = name.strip_suffix('.').unwrap_or(name);
    let subdomain = dns_subdomain(name);

    if !subdomain.is_empty() {
        return field::invalid(path, name, subdomain.join(",")).into();
    }

    if !name.contains('.') {
        return field::invalid(
            path,
            name,
            "should be a domain with at least two segments separated by dots",
        )
        .into();
    }

    let bad = name
        .split('.')
        .map(|label| (label, dns_label(label)))
        .find(|(_, texts)| !texts.is_empty());

    bad.map(|(label, texts)| field::invalid(path, label, texts.join(",")))
        .into_iter()
        .collect()
}

fn validate_hints(all: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (list, rule) in [
        ("forZones", label_value as fn(&str) -> Vec<String>),
        ("forNodes", dns_subdomain),
    ] {
        let path = path.child(list);
        let hints = list_at(all, list);

        if hints.len() > HINTS_MAX {
            errors.push(field::too_many(&path, hints.len(), HINTS_MAX));
            return errors;
        }

        let mut names = SeenSet::new();

        for (index, hint) in hints.iter().enumerate() {
            let name = str_at(hint, "name");
            let path = path.index(index);
            let path = path.child("name");

            if !names.insert(name) {
                errors.push(field::duplicate(&path, name));
            }

            errors.extend(field::invalid_each(&path, name, rule(name)));
        }
    }

    errors
}
