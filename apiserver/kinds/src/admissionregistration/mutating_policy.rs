//! MutatingAdmissionPolicies: CEL expressions that change the objects of requests.
//!
//! Upstream: `pkg/registry/admissionregistration/mutatingadmissionpolicy`.

use cel_k8s::{CelEnvironment, CelType};
use json_tree::{Value, json};

use super::{expression, match_resources, params, policy};
use crate::columns::{self, TableColumn};
use crate::field::{self, FieldErrors, FieldPath};
use crate::tree::{at, list_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const PATCH_TYPES: [&str; 2] = ["ApplyConfiguration", "JSONPatch"];
const REINVOCATION_POLICIES: [&str; 2] = ["IfNeeded", "Never"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Mutations", "Number of mutations."),
    TableColumn::text("ParamKind", "Kind of the parameters."),
    TableColumn::AGE,
];

pub(super) struct MutatingPolicyStrategy;

impl Strategy for MutatingPolicyStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("admissionregistration.k8s.io", "v1", "mutatingadmissionpolicies")
    }

    fn default(&self, obj: &mut Value) {
        policy::default(obj);
    }

    fn prepare_create(&self, obj: &mut Value) {
        meta::start_generation(obj);
    }

    fn prepare_update(&self, _sub: Subresource, new: &mut Value, old: &Value) {
        policy::count_generation(new, old);
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, None)
    }

    fn validate_update(&self, _sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        validate(new, Some(old))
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
        let mutations = list_at(obj, "spec.mutations").len();

        vec![
            columns::name(obj),
            json!(mutations),
            json!(params::print_kind(obj)),
            columns::age(obj, now),
        ]
    }
}

fn validate(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let path = FieldPath::new("spec");
    let mut errors = policy::validate(obj);
    let constraints = at(obj, "spec.matchConstraints");

    errors.extend(match_resources::validate_operations(
        constraints,
        &path.child("matchConstraints"),
    ));

    errors.extend(policy::validate_conditions(obj, old));
    let mut environment = policy::environment(obj).composed();
    errors.extend(policy::validate_variables(obj, &mut environment));
    let environment = environment.with_mutations();
    let mutations = list_at(obj, "spec.mutations");

    if mutations.is_empty() {
        let text = "mutations must contain at least one item";
        errors.push(field::required(&path.child("mutations"), text));
    }

    for (index, mutation) in mutations.iter().enumerate() {
        errors.extend(validate_mutation(
            mutation,
            &environment,
            &path.child("mutations").index(index),
        ));
    }

    let path = path.child("reinvocationPolicy");

    match str_at(obj, "spec.reinvocationPolicy") {
        "" => errors.push(field::required(&path, "")),
        policy if REINVOCATION_POLICIES.contains(&policy) => {}
        policy => errors.push(field::not_supported(&path, policy, &REINVOCATION_POLICIES)),
    }

    errors
}

fn validate_mutation(mutation: &Value, environment: &CelEnvironment, path: &FieldPath) -> FieldErrors {
    let ty = str_at(mutation, "patchType");

    let (wanted, other, result) = match ty {
        "JSONPatch" => (
            "jsonPatch",
            "applyConfiguration",
            CelType::list(CelType::Open("JSONPatch".into())),
        ),
        "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", CelType::Open("Object".into())),
        "" => return field::required(&path.child("patchType"), "").into(),
        _ => return field::not_supported(&path.child("patchType"), ty, &PATCH_TYPES).into(),
    };

    let mut errors = FieldErrors::new();

    match at(mutation, wanted) {
        None => {
            let text = format!("must be specified when patchType is {ty}");
            errors.push(field::required(&path.child(wanted), text));
        }
        Some(patch) => {
            let path = path.child(wanted);
            let path = path.child("expression");

            match str_at(patch, "expression").trim() {
                "" => errors.push(field::required(&path, "")),
                source => errors.extend(expression::check(environment, source, source, &[result], &path)),
            }
        }
    }

    if at(mutation, other).is_some() {
        let text = format!("must not be specified when patchType is {ty}");
        errors.push(field::invalid(&path.child(other), format!("{{{other}}}"), text));
    }

    errors
}
