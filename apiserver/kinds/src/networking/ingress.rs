//! Ingresses: route external HTTP requests to Services.
//!
//! Upstream: `pkg/registry/networking/ingress`, `pkg/apis/networking/validation`.

use std::collections::BTreeSet;

use json_tree::{Value, json};
use values::cidr::parse_address_sloppy;

use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{
    dns_label, dns_subdomain, path_segment_rule, port_name, port_number, subdomain_rule, wildcard_subdomain,
};
use crate::network::{AddressStrictness, ip_warning, validate_legacy_ip};
use crate::tree::{at, carry_over, int_at, list_at, set, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// The annotation that specified the class before the field existed.
pub(crate) const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";

const NO_ADDRESS: &str = "must be a DNS name, not an IP address";
const NOT_ABSOLUTE: &str = "must be an absolute path";

/// Sequences that a path of type `Exact` or `Prefix` must not contain.
const BAD_SEQUENCES: &[&str] = &["//", "/./", "/../", "%2f", "%2F"];
/// Suffixes that such a path must not have.
const BAD_SUFFIXES: &[&str] = &["/..", "/."];

/// Number of hosts that a cell shows; it only counts the others.
const HOSTS_SHOWN_MAX: usize = 3;
/// Maximum length of the address cell.
const ADDRESS_CELL_MAX: usize = 16;

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Class", "Name of the IngressClass."),
    TableColumn::text("Hosts", "Hosts of the rules."),
    TableColumn::text("Address", "Addresses of the load balancer."),
    TableColumn::text("Ports", "Ports on which requests are accepted."),
    TableColumn::AGE,
];

pub(super) struct IngressStrategy;

impl Strategy for IngressStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("networking.k8s.io", "v1", "ingresses")
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({"loadBalancer": {}}));
        meta::start_generation(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            return;
        }

        carry_over(new, old, "status");
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(validate_spec(obj, IngressValidationOptions::default()));
        let class = at(obj, "spec.ingressClassName").and_then(Value::as_str);

        if let (Some(old_style), Some(class)) = (class_annotation(obj), class)
            && old_style != class
        {
            let path = FieldPath::new("annotations");
            let path = path.child(CLASS_ANNOTATION);
            let text = "must match `ingressClassName` when both are specified";
            errors.push(field::invalid(&path, old_style, text));
        }

        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(validate_status(new, old));
            return errors;
        }

        errors.extend(meta::validate(new, true, subdomain_rule));
        errors.extend(validate_spec(new, IngressValidationOptions::of(old)));
        errors
    }

    fn status_warns(&self) -> bool {
        true
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some() {
            return address_warnings(new);
        }

        if class_annotation(new).is_some() && at(new, "spec.ingressClassName").is_none() {
            let text = "is deprecated, please use 'spec.ingressClassName' instead";
            return vec![format!("annotation \"{CLASS_ANNOTATION}\" {text}")];
        }

        Vec::new()
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let has_tls = !list_at(obj, "spec.tls").is_empty();
        let class = at(obj, "spec.ingressClassName").and_then(Value::as_str);

        vec![
            columns::name(obj),
            json!(class.unwrap_or("<none>")),
            json!(hosts_cell(obj)),
            json!(address_cell(obj)),
            json!(if has_tls { "80, 443" } else { "80" }),
            columns::age(obj, now),
        ]
    }
}

/// The class in the deprecated annotation of an Ingress.
pub fn class_annotation(obj: &Value) -> Option<&str> {
    meta::annotation(obj, CLASS_ANNOTATION)
}

fn hosts_cell(obj: &Value) -> String {
    let rules = list_at(obj, "spec.rules");
    let mut hosts: Vec<&str> = Vec::new();
    let mut hides_some = false;

    for rule in rules {
        hides_some |= hosts.len() == HOSTS_SHOWN_MAX;
        let host = str_at(rule, "host");

        if !hides_some && !host.is_empty() {
            hosts.push(host);
        }
    }

    match hosts.join(",") {
        none if none.is_empty() => "*".to_owned(),
        shown if hides_some => format!("{shown} + {} more...", rules.len() - HOSTS_SHOWN_MAX),
        shown => shown,
    }
}

fn address_cell(obj: &Value) -> String {
    let text = columns::balancer_addresses(obj).join(",");

    if text.len() <= ADDRESS_CELL_MAX {
        return text;
    }

    let short: String = text.chars().take(ADDRESS_CELL_MAX - 3).collect();
    format!("{short}...")
}

fn address_warnings(obj: &Value) -> Vec<String> {
    let path = FieldPath::new("status.loadBalancer.ingress");
    let ingresses = list_at(obj, "status.loadBalancer.ingress").iter().enumerate();

    ingresses
        .filter_map(|(index, ingress)| ip_warning(&path.index(index), str_at(ingress, "ip")))
        .collect()
}

/// Rules that are relaxed on update because the stored object already violates them.
#[derive(Debug, Clone, Copy, Default)]
struct IngressValidationOptions {
    secret_names: bool,
    wildcard_rules: bool,
}

impl IngressValidationOptions {
    fn of(old: &Value) -> IngressValidationOptions {
        let is_broken_wildcard = |rule: &Value| {
            str_at(rule, "host").contains('*') && !validate_rule_value(rule, &FieldPath::root()).is_empty()
        };

        IngressValidationOptions {
            secret_names: list_at(old, "spec.tls")
                .iter()
                .any(|tls| !secret_name(str_at(tls, "secretName")).is_empty()),
            wildcard_rules: list_at(old, "spec.rules").iter().any(is_broken_wildcard),
        }
    }
}

fn secret_name(name: &str) -> Vec<String> {
    if name.is_empty() {
        Vec::new()
    } else {
        dns_subdomain(name)
    }
}

fn validate_spec(obj: &Value, leniency: IngressValidationOptions) -> FieldErrors {
    let path = FieldPath::new("spec");
    let rules = list_at(obj, "spec.rules");
    let backend = at(obj, "spec.defaultBackend");
    let mut errors = FieldErrors::new();

    if rules.is_empty() && backend.is_none() {
        let rules = at(obj, "spec.rules");

        errors.push(field::invalid(
            &path,
            rules,
            "either `defaultBackend` or `rules` must be specified",
        ));
    }

    if let Some(backend) = backend {
        errors.extend(validate_backend(backend, &path.child("defaultBackend")));
    }

    for (index, rule) in rules.iter().enumerate() {
        errors.extend(validate_rule(rule, leniency, &path.child("rules").index(index)));
    }

    for (index, tls) in list_at(obj, "spec.tls").iter().enumerate() {
        errors.extend(validate_tls(tls, leniency, &path.child("tls").index(index)));
    }

    if let Some(class) = at(obj, "spec.ingressClassName").and_then(Value::as_str) {
        errors.extend(field::invalid_each(
            &path.child("ingressClassName"),
            class,
            subdomain_rule(class, false),
        ));
    }

    errors
}

fn validate_host(host: &str, path: &FieldPath) -> FieldErrors {
    let texts = if host.contains('*') {
        wildcard_subdomain(host)
    } else {
        dns_subdomain(host)
    };

    field::invalid_each(path, host, texts)
}

fn validate_rule(rule: &Value, leniency: IngressValidationOptions, path: &FieldPath) -> FieldErrors {
    let host = str_at(rule, "host");
    let mut errors = FieldErrors::new();

    if !host.is_empty() {
        let path = path.child("host");

        if parse_address_sloppy(host).is_some() {
            errors.push(field::invalid(&path, host, NO_ADDRESS));
        }

        errors.extend(validate_host(host, &path));
    }

    if !(host.contains('*') && leniency.wildcard_rules) {
        errors.extend(validate_rule_value(rule, path));
    }

    errors
}

fn validate_rule_value(rule: &Value, path: &FieldPath) -> FieldErrors {
    let Some(http) = at(rule, "http") else {
        return FieldErrors::new();
    };

    let path = path.child("http.paths");
    let paths = list_at(http, "paths");
    let mut errors = FieldErrors::new();

    if paths.is_empty() {
        errors.push(field::required(&path, ""));
    }

    for (index, entry) in paths.iter().enumerate() {
        errors.extend(validate_http_path(entry, &path.index(index)));
    }

    errors
}

fn validate_http_path(entry: &Value, path: &FieldPath) -> FieldErrors {
    let Some(path_type) = at(entry, "pathType").and_then(Value::as_str) else {
        return field::required(&path.child("pathType"), "pathType must be specified").into();
    };

    let text = str_at(entry, "path");
    let text_path = path.child("path");

    let mut errors = match path_type {
        "Exact" | "Prefix" => validate_segments(text, &text_path),
        "ImplementationSpecific" if text.is_empty() || text.starts_with('/') => FieldErrors::new(),
        "ImplementationSpecific" => field::invalid(&text_path, text, NOT_ABSOLUTE).into(),
        other => {
            let known = &["Exact", "ImplementationSpecific", "Prefix"];
            field::not_supported(&path.child("pathType"), other, known).into()
        }
    };

    let backend = at(entry, "backend").unwrap_or(&Value::Null);
    errors.extend(validate_backend(backend, &path.child("backend")));
    errors
}

fn validate_segments(text: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if !text.starts_with('/') {
        errors.push(field::invalid(path, text, NOT_ABSOLUTE));
    }

    let sequences = BAD_SEQUENCES.iter().filter(|sequence| text.contains(**sequence));

    errors.extend(
        sequences.map(|sequence| field::invalid(path, text, format!("must not contain '{sequence}'"))),
    );

    let suffixes = BAD_SUFFIXES.iter().filter(|suffix| text.ends_with(**suffix));
    errors.extend(suffixes.map(|suffix| field::invalid(path, text, format!("cannot end with '{suffix}'"))));
    errors
}

fn validate_backend(backend: &Value, path: &FieldPath) -> FieldErrors {
    match (at(backend, "resource"), at(backend, "service")) {
        (Some(_), Some(_)) => {
            field::invalid(path, "", "cannot set both resource and service backends").into()
        }
        (Some(resource), None) => validate_reference(resource, &path.child("resource")),
        (None, Some(service)) => validate_service(service, path),
        (None, None) => field::invalid(path, "", "resource or service backend is required").into(),
    }
}

/// Validates the group, the kind and the name of another object.
pub(super) fn validate_reference(reference: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if let Some(group) = at(reference, "apiGroup").and_then(Value::as_str) {
        errors.extend(field::invalid_each(
            &path.child("apiGroup"),
            group,
            dns_subdomain(group),
        ));
    }

    for name in ["kind", "name"] {
        errors.extend(validate_segment(str_at(reference, name), &path.child(name)));
    }

    errors
}

/// Validates a required value that must be a valid path segment.
pub(super) fn validate_segment(value: &str, path: &FieldPath) -> FieldErrors {
    if value.is_empty() {
        return field::required(path, "").into();
    }

    field::invalid_each(path, value, path_segment_rule(value, false))
}

fn validate_service(service: &Value, path: &FieldPath) -> FieldErrors {
    let name = str_at(service, "name");
    let service_path = path.child("service");
    let name_path = service_path.child("name");
    let mut errors = FieldErrors::new();

    if name.is_empty() {
        errors.push(field::required(&name_path, ""));
    } else {
        errors.extend(field::invalid_each(&name_path, name, dns_label(name)));
    }

    let port = str_at(service, "port.name");
    let number = int_at(service, "port.number").unwrap_or(0);
    let port_path = service_path.child("port");

    match (port.is_empty(), number) {
        (true, 0) => errors.push(field::required(path, "port name or number is required")),
        (true, number) => errors
            .extend(port_number(number).map(|text| field::invalid(&port_path.child("number"), number, text))),
        (false, 0) => errors.extend(field::invalid_each(
            &port_path.child("name"),
            port,
            port_name(port),
        )),
        (false, _) => errors.push(field::invalid(
            path,
            "",
            "cannot set both port name & port number",
        )),
    }

    errors
}

fn validate_tls(tls: &Value, leniency: IngressValidationOptions, path: &FieldPath) -> FieldErrors {
    let hosts = strings_at(tls, "hosts").into_iter().enumerate();

    let mut errors: FieldErrors = hosts
        .flat_map(|(index, host)| validate_host(host, &path.child("hosts").index(index)))
        .collect();

    if !leniency.secret_names {
        let name = str_at(tls, "secretName");

        errors.extend(field::invalid_each(
            &path.child("secretName"),
            name,
            secret_name(name),
        ));
    }

    errors
}

fn validate_status(new: &Value, old: &Value) -> FieldErrors {
    const INGRESS: &str = "status.loadBalancer.ingress";

    let stored: BTreeSet<&str> = list_at(old, INGRESS)
        .iter()
        .map(|ingress| str_at(ingress, "ip"))
        .collect();

    let mut errors = FieldErrors::new();

    for (index, ingress) in list_at(new, INGRESS).iter().enumerate() {
        let path = FieldPath::new(INGRESS);
        let path = path.index(index);
        let ip = str_at(ingress, "ip");
        let hostname = str_at(ingress, "hostname");

        if !ip.is_empty() {
            errors.extend(validate_legacy_ip(
                &path.child("ip"),
                ip,
                AddressStrictness::Strict,
                &stored,
            ));
        }

        if !hostname.is_empty() {
            let path = path.child("hostname");
            errors.extend(field::invalid_each(&path, hostname, dns_subdomain(hostname)));

            if parse_address_sloppy(hostname).is_some() {
                errors.push(field::invalid(&path, hostname, NO_ADDRESS));
            }
        }
    }

    errors
}
