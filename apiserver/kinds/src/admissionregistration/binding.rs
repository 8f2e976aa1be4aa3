//! ValidatingAdmissionPolicyBindings and MutatingAdmissionPolicyBindings: for which requests and with which parameters a policy
//! is effective.

use std::collections::HashSet;

use json_tree::{Value, json};

use super::{match_resources, params, policy};
use crate::columns::{self, TableColumn};
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::names::{dns_subdomain, subdomain_rule};
use crate::tree::{at, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const ACTIONS: [&str; 3] = ["Audit", "Deny", "Warn"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("PolicyName", "Name of the policy."),
    TableColumn::text("ParamRef", "The parameters of the policy."),
    TableColumn::AGE,
];

pub(super) struct ValidatingBindingStrategy;
pub(super) struct MutatingBindingStrategy;

impl Strategy for ValidatingBindingStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!(
            "admissionregistration.k8s.io",
            "v1",
            "validatingadmissionpolicybindings"
        )
    }

    fn default(&self, obj: &mut Value) {
        match_resources::default(obj, "spec.matchResources");
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = validate(obj);

        errors.extend(validate_actions(
            obj,
            &FieldPath::new("spec").child("validationActions"),
        ));

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, _old: &Value) -> FieldErrors {
        self.validate(new)
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        policy::warn_of_name(new)
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        row(obj, now)
    }
}

impl Strategy for MutatingBindingStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!(
            "admissionregistration.k8s.io",
            "v1",
            "mutatingadmissionpolicybindings"
        )
    }

    fn default(&self, obj: &mut Value) {
        match_resources::default(obj, "spec.matchResources");
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        meta::count_generation(new, old, &["spec"]);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = validate(obj);
        let path = FieldPath::new("spec.matchResources");

        errors.extend(match_resources::validate_operations(
            at(obj, "spec.matchResources"),
            &path,
        ));

        errors
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, _old: &Value) -> FieldErrors {
        self.validate(new)
    }

    fn warnings(&self, new: &Value, _old: Option<&Value>) -> Vec<String> {
        policy::warn_of_name(new)
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [TableColumn] {
        COLUMNS
    }

    fn row(&self, obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
        row(obj, now)
    }
}

fn row(obj: &Value, now: jiff::Timestamp) -> Vec<Value> {
    let policy = str_at(obj, "spec.policyName");

    vec![
        columns::name(obj),
        json!(policy),
        json!(params::print_ref(obj)),
        columns::age(obj, now),
    ]
}

/// Validates what both kinds have.
fn validate(obj: &Value) -> FieldErrors {
    let mut errors = meta::validate(obj, false, subdomain_rule);
    let spec = at(obj, "spec").unwrap_or(&Value::Null);
    let path = FieldPath::new("spec");
    let name = str_at(spec, "policyName");
    let name_path = path.child("policyName");

    if name.is_empty() {
        errors.push(field::required(&name_path, ""));
    } else {
        errors.extend(field::invalid_each(&name_path, name, dns_subdomain(name)));
    }

    errors.extend(params::validate_ref(spec, &path));

    if let Some(resources) = at(spec, "matchResources") {
        errors.extend(match_resources::validate(
            resources,
            &path.child("matchResources"),
        ));
    }

    errors
}

fn validate_actions(obj: &Value, path: &FieldPath) -> FieldErrors {
    let actions = strings_at(obj, "spec.validationActions");

    if actions.is_empty() {
        return field::required(path, "at least one validation action is required").into();
    }

    let mut errors = FieldErrors::new();
    let mut known = HashSet::new();

    for (index, action) in actions.iter().enumerate() {
        let path = path.index(index);

        if !ACTIONS.contains(action) {
            errors.push(field::not_supported(&path, *action, &ACTIONS));
        }

        if !known.insert(*action) {
            errors.push(field::duplicate(&path, *action));
        }
    }

    if known.contains("Deny") && known.contains("Warn") {
        let text = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        errors.push(field::invalid(path, BadValue::Json(json!(actions)), text));
    }

    errors
}
