//! Kinds of the authorization.k8s.io group. Their objects are requests: they are validated and answered, but
//! not stored.
//!
//! Upstream: `pkg/registry/authorization`, `pkg/apis/authorization/validation`.

use json_tree::{Value, json};

use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::selector::{SelectorValidationOptions, validate_field_requirement, validate_label_requirement};
use crate::tree::{at, list_at, str_at};
use crate::{ResourceDescriptor, Strategy, Subresource, meta};

/// As upstream, the errors of this group do not name a kind.
const ERROR_KIND: (&str, &str) = ("", "authorization.k8s.io");

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &SubjectAccessReviewStrategy,
        &LocalSubjectAccessReviewStrategy,
        &SelfSubjectAccessReviewStrategy,
        &SelfSubjectRulesReviewStrategy,
    ]
}

struct SubjectAccessReviewStrategy;

impl Strategy for SubjectAccessReviewStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("authorization.k8s.io", "v1", "subjectaccessreviews")
    }

    fn error_kind(&self) -> (&'static str, &'static str) {
        ERROR_KIND
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors: FieldErrors = validate_attributes(obj).into_iter().collect();
        errors.extend(validate_subject(obj));
        errors.extend(validate_selectors(obj));
        errors.extend(validate_metadata(obj, &[], "must be empty"));
        errors
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }
}

struct LocalSubjectAccessReviewStrategy;

impl Strategy for LocalSubjectAccessReviewStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("authorization.k8s.io", "v1", "localsubjectaccessreviews")
    }

    fn error_kind(&self) -> (&'static str, &'static str) {
        ERROR_KIND
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors: FieldErrors = validate_attributes(obj).into_iter().collect();
        errors.extend(validate_subject(obj));
        errors.extend(validate_selectors(obj));

        errors.extend(validate_metadata(
            obj,
            &["namespace"],
            "must be empty except for namespace",
        ));

        let namespace = str_at(obj, "spec.resourceAttributes.namespace");

        if at(obj, "spec.resourceAttributes").is_some() && namespace != str_at(obj, "metadata.namespace") {
            let path = FieldPath::new("spec.resourceAttributes.namespace");
            errors.push(field::invalid(&path, namespace, "must match metadata.namespace"));
        }

        if let Some(attributes) = at(obj, "spec.nonResourceAttributes") {
            let path = FieldPath::new("spec.nonResourceAttributes");
            let printed = print_non_resource(Some(attributes));

            errors.push(field::invalid(
                &path,
                printed,
                "disallowed on this kind of request",
            ));
        }

        errors
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }
}

struct SelfSubjectAccessReviewStrategy;

impl Strategy for SelfSubjectAccessReviewStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("authorization.k8s.io", "v1", "selfsubjectaccessreviews")
    }

    fn error_kind(&self) -> (&'static str, &'static str) {
        ERROR_KIND
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors: FieldErrors = validate_attributes(obj).into_iter().collect();
        errors.extend(validate_selectors(obj));
        errors.extend(validate_metadata(obj, &[], "must be empty"));
        errors
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }
}

struct SelfSubjectRulesReviewStrategy;

impl Strategy for SelfSubjectRulesReviewStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("authorization.k8s.io", "v1", "selfsubjectrulesreviews")
    }

    fn bad_request(&self, obj: &Value) -> Option<String> {
        str_at(obj, "spec.namespace")
            .is_empty()
            .then(|| "no namespace on request".to_owned())
    }

    fn validate(&self, _obj: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }
}

/// A review must contain either resource attributes or non-resource attributes.
fn validate_attributes(obj: &Value) -> Option<FieldError> {
    let spec = FieldPath::new("spec");
    let non_resource = at(obj, "spec.nonResourceAttributes");

    match (
        at(obj, "spec.resourceAttributes").is_some(),
        non_resource.is_some(),
    ) {
        (true, true) => {
            let text = "cannot be specified in combination with resourceAttributes";

            Some(field::invalid(
                &spec.child("nonResourceAttributes"),
                print_non_resource(non_resource),
                text,
            ))
        }
        (false, false) => {
            let text = "exactly one of nonResourceAttributes or resourceAttributes must be specified";

            Some(field::invalid(
                &spec.child("resourceAttributes"),
                print_non_resource(None),
                text,
            ))
        }
        _ => None,
    }
}

fn print_non_resource(attributes: Option<&Value>) -> BadValue {
    let Some(attributes) = attributes else {
        return BadValue::Json(Value::Null);
    };

    let json = |name: &str| field::go_json(&json!(str_at(attributes, name)));
    BadValue::Printed(format!("{{\"Path\":{},\"Verb\":{}}}", json("path"), json("verb")))
}

fn validate_subject(obj: &Value) -> Option<FieldError> {
    let has_no_subject = str_at(obj, "spec.user").is_empty() && list_at(obj, "spec.groups").is_empty();
    let text = "at least one of user or group must be specified";
    has_no_subject.then(|| field::invalid(&FieldPath::new("spec.user"), "", text))
}

fn validate_selectors(obj: &Value) -> FieldErrors {
    // Unknown operators may come from a newer client and are ignored; they never deny a request.
    let leniency = SelectorValidationOptions {
        any_operator: true,
        any_values: false,
    };

    let path = FieldPath::new("spec.resourceAttributes");
    let mut errors = FieldErrors::new();

    for (name, rule) in [
        (
            "fieldSelector",
            validate_field_requirement as fn(&Value, SelectorValidationOptions, &FieldPath) -> FieldErrors,
        ),
        ("labelSelector", validate_label_requirement),
    ] {
        let path = path.child(name);

        let Some(selector) = at(&obj["spec"]["resourceAttributes"], name) else {
            continue;
        };

        let requirements = list_at(selector, "requirements");
        let raw = str_at(selector, "rawSelector");

        match (raw.is_empty(), requirements.is_empty()) {
            (false, false) => {
                let text = "may not specified at the same time as requirements";
                errors.push(field::invalid(&path.child("rawSelector"), raw, text));
            }
            (true, true) => {
                let text = format!("when {path} is specified, requirements or rawSelector is required");
                errors.push(field::required(&path.child("requirements"), text));
            }
            _ => {}
        }

        for (index, requirement) in requirements.iter().enumerate() {
            errors.extend(rule(
                requirement,
                leniency,
                &path.child("requirements").index(index),
            ));
        }
    }

    errors
}

/// A review must have no metadata. `managedFields`, which the server adds, are ignored.
fn validate_metadata(obj: &Value, allowed: &[&str], text: &str) -> Option<FieldError> {
    let metadata = at(obj, "metadata")?.as_object()?;

    let empty = |value: &Value| {
        matches!(value, Value::Null) || *value == json!("") || *value == json!({}) || *value == json!([])
    };

    let is_empty = metadata
        .iter()
        .all(|(name, value)| name == "managedFields" || allowed.contains(&name.as_str()) || empty(value));

    (!is_empty).then(|| {
        field::invalid(
            &FieldPath::new("metadata"),
            BadValue::Printed(meta::print(obj)),
            text,
        )
    })
}
