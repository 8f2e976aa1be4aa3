//! Validation of access reviews. Unlike for other objects, the Status with the errors contains no kind.
//!
//! Upstream: `pkg/apis/authorization/validation`.

use crate::Tree;

/// The kind of an error, which determines how its message begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReviewErrorKind {
    /// `Invalid value: VALUE: DETAIL`
    Invalid,
    /// `Required value: DETAIL`
    Required,
    /// `Forbidden: DETAIL`
    Forbidden,
}

/// An error in a review. Together they form a 422 response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviewFieldError {
    /// The path of the field.
    pub field: String,
    /// The kind of the error.
    pub kind: ReviewErrorKind,
    /// The value in the message, which is null unless the kind is `Invalid`.
    pub value: Tree,
    /// The description of the error.
    pub detail: String,
}

impl ReviewFieldError {
    fn invalid(field: &str, value: Tree, detail: &str) -> ReviewFieldError {
        ReviewFieldError {
            field: field.to_owned(),
            kind: ReviewErrorKind::Invalid,
            value,
            detail: detail.to_owned(),
        }
    }

    fn required(field: String, detail: &str) -> ReviewFieldError {
        ReviewFieldError {
            field,
            kind: ReviewErrorKind::Required,
            value: Tree::Null,
            detail: detail.to_owned(),
        }
    }
}

/// Returns the errors of a SubjectAccessReview, SelfSubjectAccessReview or LocalSubjectAccessReview in upstream's
/// order. `namespace` is that of the request.
pub fn review_faults(kind: &str, review: &Tree, namespace: &str) -> Vec<ReviewFieldError> {
    let spec = &review["spec"];
    let resource = &spec["resourceAttributes"];
    let path = &spec["nonResourceAttributes"];
    let mut faults = Vec::new();

    if resource.is_object() && path.is_object() {
        let detail = "cannot be specified in combination with resourceAttributes";

        faults.push(ReviewFieldError::invalid(
            "spec.nonResourceAttributes",
            path_value(path),
            detail,
        ));
    }

    if !resource.is_object() && !path.is_object() {
        let detail = "exactly one of nonResourceAttributes or resourceAttributes must be specified";

        faults.push(ReviewFieldError::invalid(
            "spec.resourceAttributes",
            Tree::Null,
            detail,
        ));
    }

    let has_user = spec["user"].as_str().is_some_and(|user| !user.is_empty());
    let has_groups = spec["groups"].as_array().is_some_and(|groups| !groups.is_empty());

    if kind != "SelfSubjectAccessReview" && !has_user && !has_groups {
        faults.push(ReviewFieldError::invalid(
            "spec.user",
            "".into(),
            "at least one of user or group must be specified",
        ));
    }

    for selector in ["fieldSelector", "labelSelector"] {
        selector_faults(selector, &resource[selector], &mut faults);
    }

    metadata_faults(kind, review, namespace, &mut faults);

    if kind == "LocalSubjectAccessReview" {
        let asked = resource["namespace"].as_str().unwrap_or_default();

        if resource.is_object() && asked != namespace {
            let field = "spec.resourceAttributes.namespace";

            faults.push(ReviewFieldError::invalid(
                field,
                asked.into(),
                "must match metadata.namespace",
            ));
        }

        if path.is_object() {
            let detail = "disallowed on this kind of request";

            faults.push(ReviewFieldError::invalid(
                "spec.nonResourceAttributes",
                path_value(path),
                detail,
            ));
        }
    }

    faults
}

/// Checks the metadata, which may contain only managed fields and, for a LocalSubjectAccessReview, the namespace.
fn metadata_faults(kind: &str, review: &Tree, namespace: &str, faults: &mut Vec<ReviewFieldError>) {
    let is_local = kind == "LocalSubjectAccessReview";

    let allowed = |(field, value): (&String, &Tree)| match field.as_str() {
        "managedFields" | "creationTimestamp" => true,
        "namespace" => is_local && *value == namespace,
        _ => value.is_null(),
    };

    if !review["metadata"]
        .as_object()
        .is_none_or(|fields| fields.iter().all(allowed))
    {
        let detail = if is_local {
            "must be empty except for namespace"
        } else {
            "must be empty"
        };

        faults.push(ReviewFieldError::invalid(
            "metadata",
            review["metadata"].clone(),
            detail,
        ));
    }
}

fn selector_faults(name: &str, selector: &Tree, faults: &mut Vec<ReviewFieldError>) {
    if !selector.is_object() {
        return;
    }

    let path = format!("spec.resourceAttributes.{name}");
    let raw = selector["rawSelector"].as_str().unwrap_or_default();

    let requirements = selector["requirements"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();

    if !raw.is_empty() && !requirements.is_empty() {
        let detail = "may not specified at the same time as requirements";

        faults.push(ReviewFieldError::invalid(
            &format!("{path}.rawSelector"),
            raw.into(),
            detail,
        ));
    }

    if raw.is_empty() && requirements.is_empty() {
        let detail = format!("when {path} is specified, requirements or rawSelector is required");

        faults.push(ReviewFieldError::required(
            format!("{path}.requirements"),
            &detail,
        ));
    }

    for (index, requirement) in requirements.iter().enumerate() {
        requirement_faults(&format!("{path}.requirements[{index}]"), requirement, faults);
    }
}

/// Checks a requirement of a selector. Unknown operators are accepted, because newer clients may use them.
fn requirement_faults(path: &str, requirement: &Tree, faults: &mut Vec<ReviewFieldError>) {
    if requirement["key"].as_str().is_none_or(str::is_empty) {
        faults.push(ReviewFieldError::required(
            format!("{path}.key"),
            "must be specified",
        ));
    }

    let has_values = requirement["values"]
        .as_array()
        .is_some_and(|values| !values.is_empty());

    match requirement["operator"].as_str().unwrap_or_default() {
        "In" | "NotIn" if !has_values => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            faults.push(ReviewFieldError::required(format!("{path}.values"), detail));
        }
        "Exists" | "DoesNotExist" if has_values => faults.push(ReviewFieldError {
            field: format!("{path}.values"),
            kind: ReviewErrorKind::Forbidden,
            value: Tree::Null,
            detail: "may not be specified when `operator` is 'Exists' or 'DoesNotExist'".to_owned(),
        }),
        _ => {}
    }
}

/// Returns the attributes as upstream's message prints them, with the field names of the internal type.
fn path_value(path: &Tree) -> Tree {
    let field = |name: &str| path[name].as_str().unwrap_or_default().to_owned();
    json_tree::json!({"Path": field("path"), "Verb": field("verb")})
}
