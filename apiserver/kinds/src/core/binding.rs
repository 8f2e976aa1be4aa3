//! Bindings, a subresource of pods that assigns a pod to a node.

use json_tree::Value;

use crate::field::{self, FieldErrors, FieldPath};
use crate::tree::str_at;

/// Returns why the request is malformed. `name` is the name of the pod in the URL.
pub fn bad_request(binding: &Value, name: &str) -> Option<String> {
    (str_at(binding, "metadata.name") != name)
        .then(|| "name in URL does not match name in Binding object".to_owned())
}

/// Validates the target. Upstream returns these errors as status 500 with their summary as the message.
pub fn validate(binding: &Value) -> FieldErrors {
    let path = FieldPath::new("target");
    let kind = str_at(binding, "target.kind");
    let mut errors = FieldErrors::new();

    if !kind.is_empty() && kind != "Node" {
        errors.push(field::not_supported(
            &path.child("kind"),
            kind,
            &["Node", "<empty>"],
        ));
    }

    if str_at(binding, "target.name").is_empty() {
        errors.push(field::required(&path.child("name"), ""));
    }

    errors
}
