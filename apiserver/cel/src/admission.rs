//! The declared fields of `request` and `namespaceObject`.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/cel`.

use std::sync::LazyLock;

use json_tree::{Value as Tree, json};

use crate::types::CelType;
use crate::types::schema::DeclType;

/// Returns the types of `request` and `namespaceObject`.
pub(crate) fn types() -> &'static [CelType; 2] {
    static TYPES: LazyLock<[CelType; 2]> = LazyLock::new(|| {
        [
            ("kubernetes.AdmissionRequest", request()),
            ("kubernetes.Namespace", namespace()),
        ]
        .map(|(name, schema)| DeclType::named(&schema, name).map_or(CelType::Dyn, |schema| schema.of))
    });

    &TYPES
}

fn object(fields: Tree) -> Tree {
    json!({"type": "object", "properties": fields})
}

fn list(items: Tree) -> Tree {
    json!({"type": "array", "items": items})
}

fn map(values: Tree) -> Tree {
    json!({"type": "object", "additionalProperties": values})
}

fn request() -> Tree {
    let text = json!({"type": "string"});
    let kind = object(json!({"group": text, "version": text, "kind": text}));
    let resource = object(json!({"group": text, "version": text, "resource": text}));

    let user = object(json!({
        "username": text, "uid": text, "groups": list(text.clone()), "extra": map(list(text.clone())),
    }));

    object(json!({
        "kind": kind,
        "resource": resource,
        "subResource": text,
        "requestKind": kind,
        "requestResource": resource,
        "requestSubResource": text,
        "name": text,
        "namespace": text,
        "operation": text,
        "userInfo": user,
        "dryRun": {"type": "boolean"},
        // Any value.
        "options": {"x-kubernetes-int-or-string": true},
    }))
}

fn namespace() -> Tree {
    let text = json!({"type": "string"});
    let time = json!({"type": "string", "format": "date-time"});
    let number = json!({"type": "integer"});

    let condition = object(json!({
        "status": text, "type": text, "lastTransitionTime": time, "message": text, "reason": text,
    }));

    let metadata = object(json!({
        "name": text,
        "generateName": text,
        "namespace": text,
        "labels": map(text.clone()),
        "annotations": map(text.clone()),
        "UID": text,
        "creationTimestamp": time,
        "deletionGracePeriodSeconds": number,
        "deletionTimestamp": time,
        "generation": number,
        "resourceVersion": text,
        "finalizers": list(text.clone()),
    }));

    object(json!({
        "metadata": metadata,
        "spec": object(json!({"finalizers": list(text.clone())})),
        "status": object(json!({"conditions": list(condition), "phase": text})),
    }))
}
