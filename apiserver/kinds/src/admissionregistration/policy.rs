//! What ValidatingAdmissionPolicies and MutatingAdmissionPolicies have in common.

use cel_k8s::{CelEnvironment, CelType};
use json_tree::{Value, json};

use super::{expression, match_conditions, match_resources, params};
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::meta;
use crate::names::subdomain_rule;
use crate::tree::{at, list_at, same_at, set, set_default, str_at};

/// The end of the names of webhooks and policies in files of the server.
pub const RESERVED_SUFFIX: &str = ".static.k8s.io";

/// Names that CEL does not accept as identifiers.
const RESERVED_WORDS: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

pub(super) fn default(obj: &mut Value) {
    set_default(obj, "spec.failurePolicy", "Fail");
    match_resources::default(obj, "spec.matchConstraints");
}

/// Warns of a name that the next release refuses.
pub(super) fn warn_of_name(obj: &Value) -> Vec<String> {
    match reserved_name_error(obj) {
        Some(error) => vec![format!("{}: {}", error.field, error.detail)],
        None => Vec::new(),
    }
}

/// The error for a name that only an object in a file may have.
pub(crate) fn reserved_name_error(obj: &Value) -> Option<FieldError> {
    let name = str_at(obj, "metadata.name");

    if !name.ends_with(RESERVED_SUFFIX) {
        return None;
    }

    let text = format!(
        "names ending with {} are reserved for static manifest-based configurations and cannot be managed via the API",
        field::quote(RESERVED_SUFFIX)
    );

    Some(field::invalid(&FieldPath::new("metadata.name"), name, text))
}

/// Validates everything up to the match conditions.
pub(super) fn validate(obj: &Value) -> FieldErrors {
    let mut errors = meta::validate(obj, false, subdomain_rule);
    let spec = at(obj, "spec").unwrap_or(&Value::Null);
    let path = FieldPath::new("spec");
    let policy = str_at(spec, "failurePolicy");

    if !["Fail", "Ignore"].contains(&policy) {
        errors.push(field::not_supported(
            &path.child("failurePolicy"),
            policy,
            &["Fail", "Ignore"],
        ));
    }

    errors.extend(params::validate_kind(spec, &path));
    errors.extend(match_resources::validate_constraints(spec, &path));
    errors
}

/// Validates the match conditions, unless they and the kind of the parameters are unchanged.
pub(super) fn validate_conditions(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let is_same = |old: &Value| {
        ["spec.paramKind", "spec.matchConditions"]
            .iter()
            .all(|place| same_at(obj, old, place))
    };

    if old.is_some_and(is_same) {
        return FieldErrors::new();
    }

    let conditions = list_at(obj, "spec.matchConditions");

    match_conditions::validate(
        conditions,
        has_params(obj),
        &FieldPath::new("spec").child("matchConditions"),
    )
}

fn has_params(obj: &Value) -> bool {
    at(obj, "spec.paramKind").is_some()
}

/// The environment of the expressions of a policy, before its variables are added.
pub(super) fn environment(obj: &Value) -> CelEnvironment {
    let environment = CelEnvironment::for_admission();

    if has_params(obj) {
        environment.with("params", CelType::Dyn)
    } else {
        environment
    }
}

/// Validates the variables and adds them to the environment, so that later expressions can use them.
pub(super) fn validate_variables(obj: &Value, environment: &mut CelEnvironment) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, variable) in list_at(obj, "spec.variables").iter().enumerate() {
        let path = FieldPath::new("spec.variables");
        let path = path.index(index);
        let name = str_at(variable, "name");
        let source = str_at(variable, "expression");

        if name.trim().is_empty() {
            errors.push(field::required(&path.child("name"), "name is not specified"));
        } else if !is_identifier(name) {
            errors.push(field::invalid(
                &path.child("name"),
                name,
                "must be a valid CEL identifier",
            ));
        }

        let path = path.child("expression");

        if source.trim().is_empty() {
            errors.push(field::required(&path, "expression is not specified"));
            continue;
        }

        let program = expression::compile(environment, source, source, &path);
        environment.compose(name, program.as_ref().ok().map(cel_k8s::Program::result_type));
        errors.extend(program.err());
    }

    errors
}

fn is_identifier(name: &str) -> bool {
    let is_letter = |letter: char| letter == '_' || letter.is_ascii_alphabetic();

    name.starts_with(is_letter)
        && name
            .chars()
            .all(|letter| is_letter(letter) || letter.is_ascii_digit())
        && !RESERVED_WORDS.contains(&name)
}

/// Counts a change of the spec.
pub(super) fn count_generation(new: &mut Value, old: &Value) {
    meta::count_generation(new, old, &["spec"]);
}

/// Gives a new policy an empty status and its first generation.
pub(super) fn start(obj: &mut Value) {
    set(obj, "status", json!({}));
    meta::start_generation(obj);
}
