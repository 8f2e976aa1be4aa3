//! ValidatingAdmissionPolicies: CEL expressions that accept or refuse requests.
//!
//! Upstream: `pkg/registry/admissionregistration/validatingadmissionpolicy`.

use std::collections::HashSet;

use cel_k8s::{CelEnvironment, CelType};
use json_tree::{Value, json};

use super::{expression, params, policy};
use crate::apiextensions::JsonPath;
use crate::columns::{self, TableColumn};
use crate::conditions;
use crate::field::{self, BadValue, FieldErrors, FieldPath};
use crate::names::qualified_name;
use crate::tree::{at, carry_over, list_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

const ANNOTATIONS_MAX: usize = 20;
/// Longest expression for the value of an audit annotation, in bytes.
const ANNOTATION_BYTES_MAX: usize = 5 * 1024;
const REASONS: [&str; 3] = ["Forbidden", "Invalid", "RequestEntityTooLarge"];

const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::integer("Validations", "Number of validations."),
    TableColumn::text("ParamKind", "Kind of the parameters."),
    TableColumn::AGE,
];

pub(super) struct ValidatingPolicyStrategy;

impl Strategy for ValidatingPolicyStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!(
            "admissionregistration.k8s.io",
            "v1",
            "validatingadmissionpolicies"
        )
    }

    fn default(&self, obj: &mut Value) {
        policy::default(obj);
    }

    fn prepare_create(&self, obj: &mut Value) {
        policy::start(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            carry_over(new, old, "spec");
            meta::keep_for_status(new, old);
        } else {
            carry_over(new, old, "status");
            policy::count_generation(new, old);
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        validate(obj, None)
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        if sub == Subresource::Status {
            validate_status(new)
        } else {
            validate(new, Some(old))
        }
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
        let validations = list_at(obj, "spec.validations").len();

        vec![
            columns::name(obj),
            json!(validations),
            json!(params::print_kind(obj)),
            columns::age(obj, now),
        ]
    }
}

fn validate(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let mut errors = policy::validate(obj);
    errors.extend(policy::validate_conditions(obj, old));
    let mut environment = policy::environment(obj);

    if !list_at(obj, "spec.variables").is_empty() {
        environment = environment.composed();
    }

    errors.extend(policy::validate_variables(obj, &mut environment));
    let path = FieldPath::new("spec");
    let validations = list_at(obj, "spec.validations");
    let annotations = list_at(obj, "spec.auditAnnotations");

    if validations.is_empty() && annotations.is_empty() {
        let text = "validations or auditAnnotations must contain at least one item";

        errors
            .extend(["validations", "auditAnnotations"].map(|name| field::required(&path.child(name), text)));

        return errors;
    }

    let messages = environment.clone().without_authorizer();

    for (index, validation) in validations.iter().enumerate() {
        let path = path.item("validations", index);
        errors.extend(validate_validation(validation, &environment, &messages, &path));
    }

    errors.extend(validate_annotations(
        obj,
        &environment,
        &path.child("auditAnnotations"),
    ));

    errors
}

fn validate_validation(
    validation: &Value,
    environment: &CelEnvironment,
    messages: &CelEnvironment,
    path: &FieldPath,
) -> FieldErrors {
    const BLANK: &str = "must be non-empty if specified";
    let is_blank = |text: &str| !text.is_empty() && text.trim().is_empty();
    let text = |name: &str| str_at(validation, name);
    let mut errors = FieldErrors::new();
    let source = text("expression");
    let place = path.child("expression");

    if source.trim().is_empty() {
        errors.push(field::required(&place, "expression is not specified"));
    } else {
        errors.extend(expression::check(
            environment,
            source,
            source,
            &[CelType::Bool],
            &place,
        ));
    }

    let source = text("messageExpression");
    let place = path.child("messageExpression");

    if is_blank(source) {
        errors.push(field::invalid(&place, source, BLANK));
    } else if !source.is_empty() {
        errors.extend(expression::check(
            messages,
            source,
            source,
            &[CelType::String],
            &place,
        ));
    }

    let message = text("message");
    let place = path.child("message");

    if is_blank(message) {
        errors.push(field::invalid(&place, message, BLANK));
    } else if message.trim().contains(['\n', '\r']) {
        errors.push(field::invalid(&place, message, "must not contain line breaks"));
    }

    if let Some(reason) = at(validation, "reason").and_then(Value::as_str)
        && !REASONS.contains(&reason)
    {
        errors.push(field::not_supported(&path.child("reason"), reason, &REASONS));
    }

    errors
}

fn validate_annotations(obj: &Value, environment: &CelEnvironment, path: &FieldPath) -> FieldErrors {
    let name = str_at(obj, "metadata.name");
    let annotations = list_at(obj, "spec.auditAnnotations");
    let mut errors = FieldErrors::new();
    let mut keys = HashSet::new();

    if annotations.len() > ANNOTATIONS_MAX {
        let text = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.push(field::invalid(path, BadValue::Json(json!(annotations)), text));
    }

    for (index, annotation) in annotations.iter().enumerate() {
        let path = path.index(index);
        let key = str_at(annotation, "key");
        let place = path.child("key");

        if name.is_empty() {
            errors.push(field::invalid(&place, key, "requires metadata.name be non-empty"));
        } else {
            let full = format!("{name}/{key}");
            errors.extend(field::invalid_each(&place, &full, qualified_name(&full)));
        }

        let source = str_at(annotation, "valueExpression");
        let value = path.child("valueExpression");

        match source.trim() {
            "" => errors.push(field::required(&value, "valueExpression is not specified")),
            trimmed if trimmed.len() > ANNOTATION_BYTES_MAX => {
                let text = format!("must not exceed {ANNOTATION_BYTES_MAX} bytes in length");
                errors.push(field::required(&value, text));
            }
            trimmed => {
                let types = [CelType::String, CelType::Null];
                errors.extend(expression::check(environment, trimmed, source, &types, &value));
            }
        }

        if !keys.insert(key) {
            errors.push(field::duplicate(&place, key));
        }
    }

    errors
}

fn validate_status(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("status");
    let mut errors = FieldErrors::new();

    for (index, warning) in list_at(obj, "status.typeChecking.expressionWarnings")
        .iter()
        .enumerate()
    {
        let path = path.item("typeChecking.expressionWarnings", index);

        if str_at(warning, "warning").is_empty() {
            errors.push(field::required(&path.child("warning"), ""));
        }

        let place = str_at(warning, "fieldRef").trim();
        let path = path.child("fieldRef");

        if place.is_empty() {
            errors.push(field::required(&path, ""));
        } else if JsonPath::parse(&format!(".{place}")).is_none() {
            errors.push(field::invalid(&path, place, "invalid JSONPath"));
        }
    }

    let status = at(obj, "status").unwrap_or(&Value::Null);
    errors.extend(conditions::validate(status, &path.child("conditions")));
    errors
}
