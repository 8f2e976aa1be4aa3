//! Finds writes of Kontiki's own components that the API server refused. A component that sends invalid writes works
//! only by luck, and its log is the only place where anybody sees it.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

/// The names of components, or their beginnings.
const COMPONENTS: [&str; 6] = [
    "system:apiserver",
    "system:kube-controller-manager",
    "system:kube-scheduler",
    "system:kube-proxy",
    "system:node:",
    "system:serviceaccount:kube-system:",
];

const WRITES: [&str; 5] = ["create", "update", "patch", "delete", "deletecollection"];

/// Returns a line for each refused write in the audit logs below a folder.
///
/// Three refusals are part of normal operation, because another client was faster: a conflict, after which the component
/// tries again, a write to an object that was deleted meanwhile, and a create in a namespace that is being deleted.
pub fn refused_writes(folder: &Path) -> Result<Vec<String>> {
    let mut refused = Vec::new();

    for log in logs(folder) {
        let text = std::fs::read_to_string(&log).with_context(|| format!("reading {}", log.display()))?;
        refused.extend(refused_in(&text));
    }

    Ok(refused)
}

fn logs(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();

    entries
        .flat_map(|entry| match entry.file_type() {
            Ok(kind) if kind.is_dir() => logs(&entry.path()),
            Ok(_) if entry.file_name() == "audit.log" => vec![entry.path()],
            _ => Vec::new(),
        })
        .collect()
}

fn refused_in(log: &str) -> Vec<String> {
    // The last line is incomplete if the server was killed.
    let events: Vec<Value> = log
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();

    // The deletion of a collection is recorded at its end, after the refusals that follow from it.
    let deletions = events
        .iter()
        .filter(|event| text(event, "/verb").starts_with("delete") && code(event) < 300);

    let deleted: HashSet<[&str; 3]> = deletions.map(object).collect();

    let is_refused = |event: &&Value| {
        let own = COMPONENTS
            .iter()
            .any(|component| text(event, "/user/username").starts_with(component));

        own && WRITES.contains(&text(event, "/verb")) && (400..500).contains(&code(event))
    };

    let was_slower = |event: &Value| match code(event) {
        409 => true,
        404 => {
            let [resource, namespace, name] = object(event);
            deleted.contains(&[resource, namespace, name]) || deleted.contains(&[resource, namespace, ""])
        }
        403 => text(event, "/responseStatus/message").contains("because it is being terminated"),
        _ => false,
    };

    let refused = events
        .iter()
        .filter(is_refused)
        .filter(|event| !was_slower(event));

    refused
        .map(|event| {
            let [user, verb, uri, message] = [
                "/user/username",
                "/verb",
                "/requestURI",
                "/responseStatus/message",
            ]
            .map(|part| text(event, part));

            format!("{user} {verb} {uri}: {} {message}", code(event))
        })
        .collect()
}

fn text<'a>(event: &'a Value, pointer: &str) -> &'a str {
    event.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn code(event: &Value) -> u64 {
    event
        .pointer("/responseStatus/code")
        .and_then(Value::as_u64)
        .unwrap_or_default()
}

/// Resource, namespace and name; a collection has no name.
fn object(event: &Value) -> [&str; 3] {
    ["/objectRef/resource", "/objectRef/namespace", "/objectRef/name"].map(|part| text(event, part))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn event(user: &str, verb: &str, name: &str, code: u16, message: &str) -> String {
        let object = json!({"resource": "pods", "namespace": "n", "name": name});

        json!({"user": {"username": user}, "verb": verb, "objectRef": object, "requestURI": format!("/{name}"),
            "responseStatus": {"code": code, "message": message}})
        .to_string()
    }

    #[test]
    fn only_invalid_writes_of_components_are_found() {
        let log = [
            event("system:node:a", "patch", "p", 422, "invalid"),
            event("jane", "patch", "p", 422, "invalid"),
            event("system:node:a", "get", "p", 404, "not found"),
            event("system:node:a", "patch", "p", 409, "modified"),
            event("system:node:a", "patch", "never", 404, "not found"),
            event("jane", "delete", "p", 200, ""),
            event("system:node:a", "patch", "p", 404, "not found"),
            event(
                "system:kube-scheduler",
                "create",
                "b",
                403,
                "unable to create new content in namespace n because it is being terminated",
            ),
            "{\"user\":".to_owned(),
        ];

        assert_eq!(
            refused_in(&log.join("\n")),
            [
                "system:node:a patch /p: 422 invalid",
                "system:node:a patch /never: 404 not found"
            ]
        );
    }
}
