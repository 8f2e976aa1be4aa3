//! Parameters of policies: the kind that a policy names, and the objects that a binding selects.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::names::{dns_1035_label, dns_subdomain, path_segment_rule};
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, entries_at, list_at, str_at, strings_at};

/// What a column shows if there are no parameters.
const UNSET: &str = "<unset>";

/// Validates the `paramKind` of a policy. `path` is that of the spec.
pub(super) fn validate_kind(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(kind) = at(spec, "paramKind") else {
        return FieldErrors::new();
    };

    let path = path.child("paramKind");
    let mut errors = validate_api_version(str_at(kind, "apiVersion"), &path.child("apiVersion"));
    let name = str_at(kind, "kind");
    let path = path.child("kind");
    let problems = dns_1035_label(&name.to_lowercase());

    if name.is_empty() {
        errors.push(field::required(&path, ""));
    } else if !problems.is_empty() {
        let text = format!(
            "may have mixed case, but should otherwise match: {}",
            problems.join(",")
        );

        errors.push(field::invalid(&path, name, text));
    }

    errors
}

fn validate_api_version(text: &str, path: &FieldPath) -> FieldErrors {
    let (group, version) = match text.matches('/').count() {
        _ if text.is_empty() => return field::required(path, "").into(),
        0 => ("", text),
        1 => text.split_once('/').unwrap_or_default(),
        _ => return field::invalid(path, text, format!("unexpected GroupVersion string: {text}")).into(),
    };

    let invalid = |value: &str, problems: Vec<String>| {
        (!problems.is_empty()).then(|| field::invalid(path, value, problems.join(",")))
    };

    let mut errors = FieldErrors::new();

    if !group.is_empty() {
        errors.extend(invalid(group, dns_subdomain(group)));
    }

    if version.is_empty() {
        errors.push(field::invalid(path, text, "version must be specified"));
    } else {
        errors.extend(invalid(version, dns_1035_label(version)));
    }

    errors
}

/// Validates the `paramRef` of a binding. `path` is that of the spec.
pub(super) fn validate_ref(spec: &Value, path: &FieldPath) -> FieldErrors {
    const EXCLUSIVE: &str = "name and selector are mutually exclusive";

    let Some(reference) = at(spec, "paramRef") else {
        return FieldErrors::new();
    };

    let path = path.child("paramRef");
    let name = str_at(reference, "name");
    let has_selector = at(reference, "selector").is_some();
    let mut errors = field::invalid_each(&path.child("name"), name, path_segment_rule(name, false));
    let is_both = !name.is_empty() && has_selector;

    if is_both {
        errors.push(field::forbidden(&path.child("name"), EXCLUSIVE));
    }

    errors.extend(validate_label_selector(
        reference,
        "selector",
        SelectorValidationOptions::default(),
        &path.child("selector"),
    ));

    if is_both {
        errors.push(field::forbidden(&path.child("selector"), EXCLUSIVE));
    }

    if name.is_empty() && !has_selector {
        errors.push(field::required(
            &path,
            "one of name or selector must be specified",
        ));
    }

    let path = path.child("parameterNotFoundAction");

    match str_at(reference, "parameterNotFoundAction") {
        "" => errors.push(field::required(&path, "")),
        "Allow" | "Deny" => {}
        action => errors.push(field::not_supported(&path, action, &["Deny", "Allow"])),
    }

    errors
}

/// The cell of a policy's column ParamKind.
pub(super) fn print_kind(policy: &Value) -> String {
    at(policy, "spec.paramKind").map_or(UNSET.to_owned(), |kind| {
        format!("{}/{}", str_at(kind, "apiVersion"), str_at(kind, "kind"))
    })
}

/// The cell of a binding's column ParamRef.
pub(super) fn print_ref(binding: &Value) -> String {
    let Some(reference) = at(binding, "spec.paramRef") else {
        return UNSET.to_owned();
    };

    match (str_at(reference, "namespace"), str_at(reference, "name")) {
        (_, "") => at(reference, "selector").map_or(UNSET.to_owned(), print_selector),
        ("", name) => format!("*/{name}"),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

/// Prints a selector as Go prints the message.
fn print_selector(selector: &Value) -> String {
    let mut labels = entries_at(selector, "matchLabels");
    labels.sort_unstable();

    let labels: String = labels
        .into_iter()
        .map(|(key, value)| format!("{key}: {value},"))
        .collect();

    let expressions = list_at(selector, "matchExpressions").iter().map(|requirement| {
        let values = strings_at(requirement, "values").join(" ");
        let key = str_at(requirement, "key");
        let operator = str_at(requirement, "operator");
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });

    let expressions: String = expressions.collect();

    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
