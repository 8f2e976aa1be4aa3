//! Validation of Evictions, a subresource of pods. [`crate::core::pod::eviction`] decides whether a budget
//! allows them.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::tree::{bool_at, str_at, strings_at};

/// Kind and group in the Status of an invalid eviction.
pub const ERROR_KIND: (&str, &str) = ("Eviction", "policy");

/// Returns why the request is malformed. `name` is the name of the pod in the URL.
pub fn bad_request(eviction: &Value, name: &str) -> Option<String> {
    (str_at(eviction, "metadata.name") != name)
        .then(|| "name in URL does not match name in Eviction object".to_owned())
}

/// Validates the options in the eviction.
pub fn validate(eviction: &Value) -> FieldErrors {
    let name = "ignoreStoreReadErrorWithClusterBreakingPotential";

    if bool_at(eviction, &format!("deleteOptions.{name}")) != Some(true) {
        return FieldErrors::new();
    }

    let text = "can not be set for pod eviction, try after removing the option";
    field::invalid(&FieldPath::new("deleteOptions").child(name), true, text).into()
}

/// Whether this is a dry run. The option can be in the request, in the eviction, or the same in both.
pub fn dry_run(eviction: &Value, request: &[&str]) -> Result<bool, String> {
    let inside = strings_at(eviction, "deleteOptions.dryRun");

    if !inside.is_empty() && !request.is_empty() && inside != request {
        let request = request.join(" ");
        let inside = inside.join(" ");

        return Err(format!(
            "Non-matching dry-run options in request and content: [{request}] and [{inside}]"
        ));
    }

    Ok(!inside.is_empty() || !request.is_empty())
}
