//! Tests of the validation of metadata.

use json_tree::json;

use super::*;
use crate::names::subdomain_rule;

fn check(meta: Value, texts: &[&str]) {
    let errors: Vec<String> = validate(&json!({"metadata": meta}), true, subdomain_rule)
        .iter()
        .map(FieldError::to_string)
        .collect();

    assert_eq!(errors, texts);
}

#[test]
fn new_metadata() {
    check(json!({"name": "a", "namespace": "b"}), &[]);

    check(
        json!({}),
        &[
            "metadata.name: Required value: name or generateName is required",
            "metadata.namespace: Required value",
        ],
    );

    check(
        json!({"name": "a", "namespace": "b", "generation": -1}),
        &["metadata.generation: Invalid value: -1: must be greater than or equal to 0"],
    );

    check(
        json!({"name": "a", "namespace": "b", "finalizers": ["orphan", "foregroundDeletion"]}),
        &[
            "metadata.finalizers: Invalid value: [\"orphan\",\"foregroundDeletion\"]: finalizer orphan and foregroundDeletion cannot be both set",
        ],
    );

    check(
        json!({"name": "a", "namespace": "b", "ownerReferences": [{"apiVersion": "v1", "kind": "Event", "name": "e", "uid": "u"}]}),
        &[
            r#"metadata.ownerReferences: Invalid value: {"apiVersion":"v1","kind":"Event","name":"e","uid":"u"}: /v1, Kind=Event is disallowed from being an owner"#,
        ],
    );

    check(
        json!({"name": "a", "namespace": "b", "managedFields": [{"operation": "Eat", "fieldsType": "X"}]}),
        &[
            "metadata.managedFields[0].operation: Invalid value: \"Eat\": must be `Apply` or `Update`",
            "metadata.managedFields[0].fieldsType: Invalid value: \"X\": must be `FieldsV1`",
        ],
    );
}

#[test]
fn updated_metadata() {
    let old = json!({"metadata": {"name": "a", "uid": "1", "deletionTimestamp": "2024-01-01T00:00:00Z"}});
    let mut new = old.clone();
    new["metadata"]["finalizers"] = json!(["x/y"]);
    new["metadata"]["uid"] = json!("2");

    let errors: Vec<String> = validate_update(&new, &old)
        .iter()
        .map(FieldError::to_string)
        .collect();

    assert_eq!(
        errors,
        [
            "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being deleted, found new finalizers []string{\"x/y\"}",
            "metadata.resourceVersion: Invalid value: \"\": must be specified for an update",
            "metadata.uid: Invalid value: \"2\": field is immutable",
        ]
    );

    assert_eq!(
        missing_resource_version().to_string(),
        "metadata.resourceVersion: Invalid value: 0: must be specified for an update"
    );
}
