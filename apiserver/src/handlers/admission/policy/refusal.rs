//! Builds the errors for requests that policies refuse.

use crate::handlers::admission::form;
use crate::resources::status::ApiError;
use crate::state::reviewers::ReviewedWrite;
use json_tree::json;
use kinds::tree;
use schema::Tree;

/// The response of a ValidatingAdmissionPolicy with upstream's status code for the reason.
pub(super) fn of_validation(
    write: &ReviewedWrite<'_>,
    object: &Tree,
    message: &str,
    reason: &str,
) -> ApiError {
    let reason = if reason.is_empty() { "Invalid" } else { reason };
    let mut status = forbidden(write, object, message);
    status["reason"] = json!(reason);

    status["code"] = json!(match reason {
        "Forbidden" => 403,
        "Unauthorized" => 401,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    });

    status["details"]["causes"] = json!([{"message": message}]);
    ApiError::Refused(Box::new(status))
}

/// The response of MutatingAdmissionPolicies: the first failure, and all of them as causes.
pub(super) fn of_mutations(
    write: &ReviewedWrite<'_>,
    object: &Tree,
    failures: &[(String, &str)],
) -> ApiError {
    let mut status = forbidden(write, object, "");

    if let Some((message, reason)) = failures.first() {
        status["message"] = json!(message);
        status["reason"] = json!(reason);
    }

    let causes: Vec<Tree> = failures
        .iter()
        .map(|(message, _)| json!({"message": message}))
        .collect();

    status["details"]["causes"] = json!(causes);
    ApiError::Refused(Box::new(status))
}

fn forbidden(write: &ReviewedWrite<'_>, object: &Tree, message: &str) -> Tree {
    let names = [
        form::name(write, object),
        tree::str_at(object, "metadata.name"),
        tree::str_at(object, "metadata.generateName"),
        "Unknown",
    ];

    let name = names
        .into_iter()
        .find(|name| !name.is_empty())
        .unwrap_or_default();

    ApiError::forbidden(&write.target.kind.group_resource, name, message).status()
}
