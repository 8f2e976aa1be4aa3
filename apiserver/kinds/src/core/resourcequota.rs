//! ResourceQuotas: limits for the total resources in a namespace.
//!
//! Upstream: `pkg/registry/core/resourcequota`, `pkg/apis/core/validation`.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use api_objects::pod_resources::is_huge_page;
use api_objects::pod_resources::quantities::resources_at;
use json_tree::{Value, json};

use super::pod::defaults::round_quantities;
use super::pod::internal;
use super::pod::resource_names::is_counted;
use super::pod::validate::resources::{STANDARD, resource_name};
use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::meta::{self, NOT_NEGATIVE};
use crate::names::subdomain_rule;
use crate::quantity::{self, Quantity};
use crate::tree::{at, at_mut, carry_over, list_at, map_at, set, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// The scopes to which a quota can be restricted, in alphabetical order.
const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];

/// Pairs of scopes that cannot be combined.
const OPPOSITES: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

const EXISTS_ONLY: &str = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Request", "Used and allowed amount of requests and objects."),
    TableColumn::text("Limit", "Used and allowed amount of limits."),
    TableColumn::AGE,
];

pub(super) struct ResourceQuotaStrategy;

impl Strategy for ResourceQuotaStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("", "v1", "resourcequotas")
    }

    fn default(&self, obj: &mut Value) {
        for list in ["spec.hard", "status.hard", "status.used"] {
            if let Some(quantities) = at_mut(obj, list) {
                round_quantities(quantities);
            }
        }
    }

    fn prepare_create(&self, obj: &mut Value) {
        set(obj, "status", json!({}));
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        carry_over(
            new,
            old,
            if sub == Subresource::Status {
                "spec"
            } else {
                "status"
            },
        );
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate(obj, true, subdomain_rule);
        errors.extend(spec_errors(obj));
        errors.extend(status_errors(obj));
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            errors.extend(status_errors(new));
            return errors;
        }

        errors.extend(spec_errors(new));

        let scopes = |quota| {
            strings_at(quota, "spec.scopes")
                .into_iter()
                .collect::<BTreeSet<_>>()
        };

        if scopes(new) != scopes(old) {
            errors.push(field::invalid(
                &FieldPath::new("spec.scopes"),
                at(new, "spec.scopes"),
                meta::IMMUTABLE,
            ));
        }

        errors
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        if old.is_some() {
            return Vec::new();
        }

        let hard = resources_at(new, "spec.hard");
        let mut warnings = Vec::new();

        for name in ["cpu", "memory", "storage", "ephemeral-storage"] {
            let requests = format!("requests.{name}");
            let limits = format!("limits.{name}");

            let short = hard
                .get_key_value(name)
                .filter(|_| matches!(name, "cpu" | "memory"));

            let request = hard.get_key_value(&requests).or(short);

            if let (Some((name, request)), Some(limit)) = (request, hard.get(&limits))
                && request > limit
            {
                warnings.push(format!(
                    "ResourceQuota {name} ({request}) should be less than {limits} ({limit})"
                ));
            }
        }

        warnings
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        let used = resources_at(obj, "status.used");

        let cell = |of_limits: bool| {
            let hard = map_at(obj, "status.hard").into_iter().flatten();
            let shown = hard.filter(|(name, _)| name.starts_with("limits.") == of_limits);

            let texts = shown.map(|(name, hard)| {
                let used = used.get(name).unwrap_or(&Quantity::ZERO);
                format!("{name}: {used}/{}", quantity::of(hard))
            });

            texts.collect::<Vec<_>>().join(", ")
        };

        vec![
            columns::name(obj),
            json!(cell(false)),
            json!(cell(true)),
            columns::age(obj, now),
        ]
    }

    fn returns_deleted_object(&self) -> bool {
        true
    }
}

fn spec_errors(obj: &Value) -> FieldErrors {
    let mut errors = quantities(obj, "spec.hard");
    errors.extend(scopes(obj, &FieldPath::new("spec.scopes")));

    if at(obj, "spec.scopeSelector").is_some() {
        errors.extend(scope_selector(
            obj,
            &FieldPath::new("spec.scopeSelector.matchExpressions"),
        ));
    }

    errors
}

fn status_errors(obj: &Value) -> FieldErrors {
    let mut errors = quantities(obj, "status.hard");
    errors.extend(quantities(obj, "status.used"));
    errors
}

fn quantities(obj: &Value, list: &str) -> FieldErrors {
    let path = FieldPath::new(list);
    let mut errors = FieldErrors::new();

    for (name, amount) in map_at(obj, list).into_iter().flatten() {
        let path = path.key(name);
        let amount = quantity::of(amount);
        errors.extend(resource_name(name, &path));

        if !name.contains('/') && !is_standard(name) {
            errors.push(field::invalid(
                &path,
                name,
                "must be a standard resource for quota",
            ));
        }

        if quantity::is_negative(&amount) {
            errors.push(field::invalid(&path, amount.to_string(), NOT_NEGATIVE));
        }

        if is_counted(name) && !quantity::is_whole(&amount) {
            errors.push(field::invalid(&path, amount.to_string(), "must be an integer"));
        }
    }

    errors
}

/// Whether quotas support this resource name without a domain.
fn is_standard(name: &str) -> bool {
    (STANDARD.contains(&name) && name != "storage")
        || is_huge_page(name)
        || name.starts_with("requests.hugepages-")
}

/// Whether a scope supports this resource. Validation rejects unknown scopes elsewhere.
fn fits(scope: &str, resource: &str) -> bool {
    let computed = [
        "cpu",
        "memory",
        "limits.cpu",
        "limits.memory",
        "requests.cpu",
        "requests.memory",
    ]
    .contains(&resource);

    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        scope if SCOPES.contains(&scope) => resource == "pods" || computed,
        _ => true,
    }
}

/// The number of the quota's resources that each known scope does not support.
fn misfits(obj: &Value) -> BTreeMap<&'static str, usize> {
    let hard = || {
        map_at(obj, "spec.hard")
            .into_iter()
            .flatten()
            .map(|(name, _)| name)
    };

    SCOPES
        .iter()
        .map(|scope| {
            (
                *scope,
                hard()
                    .filter(|name| is_standard(name) && !fits(scope, name))
                    .count(),
            )
        })
        .collect()
}

fn scopes(obj: &Value, path: &FieldPath) -> FieldErrors {
    let listed = strings_at(obj, "spec.scopes");
    let invalid = |text: &str| field::invalid(path, at(obj, "spec.scopes"), text);
    let mut errors = FieldErrors::new();
    let misfits = LazyCell::new(|| misfits(obj));

    for scope in &listed {
        let (count, text) = misfits.get(scope).map_or((1, "unsupported scope"), |count| {
            (*count, "unsupported scope applied to resource")
        });

        errors.extend((0..count).map(|_| invalid(text)));
    }

    let opposed = OPPOSITES
        .iter()
        .filter(|pair| pair.iter().all(|scope| listed.contains(scope)));

    errors.extend(opposed.map(|_| invalid("conflicting scopes")));
    errors
}

fn scope_selector(obj: &Value, path: &FieldPath) -> FieldErrors {
    let requirements = list_at(obj, "spec.scopeSelector.matchExpressions");
    let mut errors = FieldErrors::new();
    let misfits = misfits(obj);

    for requirement in requirements {
        let scope = str_at(requirement, "scopeName");

        if !SCOPES.contains(&scope) {
            errors.push(field::invalid(
                &path.child("scopeName"),
                scope,
                "unsupported scope",
            ));
        }

        let selector = || internal::bad_value("ScopeSelector", at(obj, "spec.scopeSelector"));

        errors.extend(
            (0..misfits.get(scope).copied().unwrap_or(0))
                .map(|_| field::invalid(path, selector(), "unsupported scope applied to resource")),
        );

        errors.extend(requirement_errors(requirement, path));
    }

    let names: Vec<&str> = requirements
        .iter()
        .map(|requirement| str_at(requirement, "scopeName"))
        .collect();

    let opposed = OPPOSITES
        .iter()
        .filter(|pair| pair.iter().all(|scope| names.contains(scope)));

    errors.extend(opposed.map(|_| field::invalid(path, at(obj, "spec.scopes"), "conflicting scopes")));
    errors
}

fn requirement_errors(requirement: &Value, path: &FieldPath) -> FieldErrors {
    let scope = str_at(requirement, "scopeName");
    let operator = str_at(requirement, "operator");
    let values = strings_at(requirement, "values");
    let mut errors = FieldErrors::new();
    let takes_values = matches!(scope, "PriorityClass" | "VolumeAttributesClass");

    if !takes_values && SCOPES.contains(&scope) && operator != "Exists" {
        errors.push(field::invalid(&path.child("operator"), operator, EXISTS_ONLY));
    }

    match operator {
        "In" | "NotIn" if values.is_empty() => {
            let text = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
            errors.push(field::required(&path.child("values"), text));
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let text = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";

            errors.push(field::invalid(
                &path.child("values"),
                BadValue::Json(json!(values)),
                text,
            ));
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => errors.push(field::invalid(
            &path.child("operator"),
            other,
            "not a valid selector operator",
        )),
    }

    errors
}
