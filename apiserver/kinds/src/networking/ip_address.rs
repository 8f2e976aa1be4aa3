//! IPAddresses: allocated addresses of the Service ranges. The name of the object is the address.
//!
//! Upstream: `pkg/registry/networking/ipaddress`, `pkg/apis/networking/validation`.

use json_tree::{Value, json};

use super::ingress::validate_segment;
use crate::columns::{self, TableColumn};
use crate::core::pod::internal;
use crate::field::{self, FieldErrors, FieldPath};
use crate::meta::IMMUTABLE;
use crate::names::{dns_subdomain, path_segment_rule};
use crate::network::validate_ip;
use crate::tree::{at, same_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// As upstream, the age column is not declared, although the rows have a cell for it.
const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("ParentRef", "Object that uses the address."),
];

pub(super) struct IpAddressStrategy;

impl Strategy for IpAddressStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("networking.k8s.io", "v1", "ipaddresses")
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, false, address_rule);
        errors.extend(validate_parent(obj));
        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = self.validate(new);
        errors.extend(meta::validate_update(new, old));

        if !same_at(new, old, "spec.parentRef") {
            let value = internal::bad_value("*ParentReference", at(new, "spec.parentRef"));

            errors.push(field::invalid(
                &FieldPath::new("spec.parentRef"),
                value,
                IMMUTABLE,
            ));
        }

        errors
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        vec![
            columns::name(obj),
            json!(parent_cell(obj)),
            columns::age(obj, now),
        ]
    }
}

/// Validates the name, which must be an address in canonical form. A prefix is not supported.
fn address_rule(name: &str, _prefix: bool) -> Vec<String> {
    validate_ip(&FieldPath::root(), name)
        .into_iter()
        .map(|error| error.detail)
        .collect()
}

fn validate_parent(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("spec.parentRef");

    let Some(parent) = at(obj, "spec.parentRef") else {
        return field::required(&path, "").into();
    };

    let optional = |name: &str, rule: &dyn Fn(&str) -> Vec<String>| {
        let value = str_at(parent, name);
        let path = path.child(name);
        let texts = if value.is_empty() { Vec::new() } else { rule(value) };
        field::invalid_each(&path, value, texts)
    };

    let mut errors = optional("group", &dns_subdomain);

    for name in ["resource", "name"] {
        errors.extend(validate_segment(str_at(parent, name), &path.child(name)));
    }

    errors.extend(optional("namespace", &|value| path_segment_rule(value, false)));
    errors
}

fn parent_cell(obj: &Value) -> String {
    let Some(parent) = at(obj, "spec.parentRef") else {
        return "<none>".to_owned();
    };

    let part = |name: &str, mark: &str| match str_at(parent, name) {
        "" => String::new(),
        value => format!("{mark}{value}"),
    };

    let resource = format!("{}{}", str_at(parent, "resource"), part("group", ".")).to_lowercase();
    format!("{resource}{}/{}", part("namespace", "/"), str_at(parent, "name"))
}
