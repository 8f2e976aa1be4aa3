//! Validation of object metadata, the same for every kind: names, labels, annotations, finalizers, owners,
//! managed fields, and the fields that an update may not change. The syntax of the name depends on the kind
//! and is passed as a [`NameRule`].
//!
//! Upstream: `k8s.io/apimachinery/pkg/api/validation`, `k8s.io/apimachinery/pkg/apis/meta/v1/validation`.

use std::collections::BTreeSet;

use jiff::Timestamp;
use json_tree::Value;

use crate::field::{self, BadValue, Error, Errors, Path};
use crate::names::{NameRule, label_rule, label_value, qualified_name};
use crate::tree::{at, bool_at, carry_over, entries_at, int_at, list_at, same_at, set, str_at, strings_at};

/// Maximum total size of all annotation keys and values of an object.
const ANNOTATIONS_BYTES_MAX: usize = 256 * 1024;

/// Maximum size of a field manager's name.
const FIELD_MANAGER_BYTES_MAX: usize = 128;

/// Maximum size of the subresource in a managed fields entry.
const MANAGED_SUBRESOURCE_BYTES_MAX: usize = 256;

/// The finalizer that keeps the dependents when their owner is deleted.
pub const ORPHAN: &str = "orphan";

/// The finalizer that deletes the dependents before their owner.
pub const FOREGROUND: &str = "foregroundDeletion";

/// The error text for a change of an immutable field.
pub(crate) const IMMUTABLE: &str = "field is immutable";

/// The error text for a negative number.
pub(crate) const NOT_NEGATIVE: &str = "must be greater than or equal to 0";

/// Validates the metadata of a new object by the rules of the built-in groups, which require qualified
/// finalizer names.
pub fn validate(obj: &Value, namespaced: bool, name_rule: NameRule) -> Errors {
    let mut errors = validate_plain(obj, namespaced, name_rule);
    let path = Path::new("metadata.finalizers");
    let finalizers = strings_at(obj, "metadata.finalizers").into_iter().enumerate();
    errors.extend(finalizers.filter_map(|(index, name)| validate_legacy_finalizer(name, &path.index(index))));
    errors
}

/// Validates a finalizer's name: one without a domain must be one of the well-known names from before
/// qualified names.
pub(crate) fn validate_legacy_finalizer(name: &str, path: &Path) -> Option<Error> {
    let is_known = name.contains('/') || ["kubernetes", ORPHAN, FOREGROUND].contains(&name);
    (!is_known).then(|| {
        field::invalid(path, name, "name is neither a standard finalizer name nor is it fully qualified")
    })
}

/// Validates the metadata of a new object by the rules that all groups share.
pub(crate) fn validate_plain(obj: &Value, namespaced: bool, name_rule: NameRule) -> Errors {
    validate_at(obj, "metadata", namespaced, name_rule)
}

/// Like [`validate_plain`], for metadata at another path.
pub(crate) fn validate_at(obj: &Value, path: &str, namespaced: bool, name_rule: NameRule) -> Errors {
    let empty = Value::Null;
    let meta = at(obj, path).unwrap_or(&empty);
    let path = Path::new(path);

    let mut errors = validate_names(meta, &path, name_rule);
    errors.extend(validate_namespace(meta, &path, namespaced));
    let generation = int_at(meta, "generation").unwrap_or(0);
    if generation < 0 {
        errors.push(field::invalid(&path.child("generation"), generation, NOT_NEGATIVE));
    }
    errors.extend(validate_labels(meta, "labels", &path.child("labels")));
    errors.extend(validate_annotations(meta, &path.child("annotations")));
    errors.extend(validate_owners(meta, &path.child("ownerReferences")));
    errors.extend(validate_finalizers(meta, &path.child("finalizers")));
    errors.extend(validate_managed_fields(meta, &path.child("managedFields")));
    errors
}

fn validate_names(meta: &Value, path: &Path, name_rule: NameRule) -> Errors {
    let mut errors = Errors::new();
    let (name, generate_name) = (str_at(meta, "name"), str_at(meta, "generateName"));
    if !generate_name.is_empty() {
        let at = path.child("generateName");
        errors.extend(field::invalid_each(&at, generate_name, name_rule(generate_name, true)));
    }
    let at = path.child("name");
    if name.is_empty() {
        errors.push(field::required(&at, "name or generateName is required"));
    } else {
        errors.extend(field::invalid_each(&at, name, name_rule(name, false)));
    }
    errors
}

fn validate_namespace(meta: &Value, path: &Path, namespaced: bool) -> Errors {
    let (namespace, path) = (str_at(meta, "namespace"), path.child("namespace"));
    match (namespaced, namespace.is_empty()) {
        (true, true) => field::required(&path, "").into(),
        (true, false) => field::invalid_each(&path, namespace, label_rule(namespace, false)),
        (false, true) => Errors::new(),
        (false, false) => field::forbidden(&path, "not allowed on this type").into(),
    }
}

/// Validates the label map at `name` of `parent`.
pub(crate) fn validate_labels(parent: &Value, name: &str, path: &Path) -> Errors {
    let mut errors = Errors::new();
    for (key, value) in entries_at(parent, name) {
        errors.extend(validate_label_name(key, path));
        errors.extend(field::invalid_each(path, value, label_value(value)));
    }
    errors
}

/// Validates a label key.
pub(crate) fn validate_label_name(key: &str, path: &Path) -> Errors {
    field::invalid_each(path, key, qualified_name(key))
}

/// Validates the annotations of `meta`.
pub(crate) fn validate_annotations(meta: &Value, path: &Path) -> Errors {
    let mut errors = Errors::new();
    let mut bytes = 0;
    for (key, value) in entries_at(meta, "annotations") {
        bytes += key.len() + value.len();
        errors.extend(field::invalid_each(path, key, qualified_name(&key.to_lowercase())));
    }
    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.push(field::too_long(path, ANNOTATIONS_BYTES_MAX));
    }
    errors
}

fn validate_owners(meta: &Value, path: &Path) -> Errors {
    let mut errors = Errors::new();
    let mut controller: Option<String> = None;
    for owner in list_at(meta, "ownerReferences") {
        errors.extend(validate_owner(owner, path));
        if bool_at(owner, "controller") != Some(true) {
            continue;
        }
        let name = format!("{}/{}", str_at(owner, "kind"), str_at(owner, "name"));
        match &controller {
            _ if errors.is_full() => break,
            Some(first) => {
                let text = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first} and {name}"
                );
                errors.push(field::invalid(path, print_owners(list_at(meta, "ownerReferences")), text));
            }
            None => controller = Some(name),
        }
    }
    errors
}

fn validate_owner(owner: &Value, path: &Path) -> Errors {
    let mut errors = Errors::new();
    let api_version = str_at(owner, "apiVersion");
    // Either `group/version` or `version`. With more than one slash, upstream reads no version.
    let version = match api_version.split('/').collect::<Vec<_>>().as_slice() {
        [version] | [_, version] => *version,
        _ => "",
    };
    if version.is_empty() {
        errors.push(field::invalid(&path.child("apiVersion"), api_version, "version must not be empty"));
    }
    for name in ["kind", "name", "uid"] {
        if str_at(owner, name).is_empty() {
            errors.push(field::invalid(&path.child(name), "", "must not be empty"));
        }
    }
    if api_version == "v1" && str_at(owner, "kind") == "Event" {
        let text = "/v1, Kind=Event is disallowed from being an owner";
        errors.push(field::invalid(path, BadValue::Printed(print_owner(owner)), text));
    }
    errors
}

/// Prints an owner reference as Go does: in the declared order of the fields, not in alphabetical order.
fn print_owner(owner: &Value) -> String {
    let mut fields = Vec::new();
    for name in ["apiVersion", "kind", "name", "uid"] {
        fields.push(format!("\"{name}\":{}", field::go_json(&str_at(owner, name).into())));
    }
    for name in ["controller", "blockOwnerDeletion"] {
        if let Some(value) = bool_at(owner, name) {
            fields.push(format!("\"{name}\":{value}"));
        }
    }
    format!("{{{}}}", fields.join(","))
}

fn print_owners(owners: &[Value]) -> BadValue {
    let owners: Vec<String> = owners.iter().map(print_owner).collect();
    BadValue::Printed(format!("[{}]", owners.join(",")))
}

fn validate_finalizers(meta: &Value, path: &Path) -> Errors {
    let finalizers = strings_at(meta, "finalizers");
    let mut errors = Errors::new();
    for finalizer in &finalizers {
        errors.extend(validate_label_name(finalizer, path));
    }
    if finalizers.contains(&ORPHAN) && finalizers.contains(&FOREGROUND) {
        let text = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(field::invalid(path, at(meta, "finalizers"), text));
    }
    errors
}

fn validate_managed_fields(meta: &Value, path: &Path) -> Errors {
    let mut errors = Errors::new();
    for (index, entry) in list_at(meta, "managedFields").iter().enumerate() {
        let path = path.index(index);
        let operation = str_at(entry, "operation");
        if operation != "Apply" && operation != "Update" {
            errors.push(field::invalid(&path.child("operation"), operation, "must be `Apply` or `Update`"));
        }
        let fields_type = str_at(entry, "fieldsType");
        if !fields_type.is_empty() && fields_type != "FieldsV1" {
            errors.push(field::invalid(&path.child("fieldsType"), fields_type, "must be `FieldsV1`"));
        }
        errors.extend(validate_field_manager(str_at(entry, "manager"), &path.child("manager")));
        if str_at(entry, "subresource").len() > MANAGED_SUBRESOURCE_BYTES_MAX {
            errors.push(field::too_long(&path.child("subresource"), MANAGED_SUBRESOURCE_BYTES_MAX));
        }
    }
    errors
}

/// Validates a field manager's name, in an object or in the options of a request.
pub(crate) fn validate_field_manager(manager: &str, path: &Path) -> Errors {
    let mut errors = Errors::new();
    if manager.len() > FIELD_MANAGER_BYTES_MAX {
        errors.push(field::too_long(path, FIELD_MANAGER_BYTES_MAX));
    }
    for (position, character) in manager.char_indices() {
        if !field::is_printable(character) {
            let code = format!("U+{:04X}", u32::from(character));
            let text = format!("invalid character {code} (at position {position})");
            errors.push(field::invalid(path, manager, text));
        }
    }
    errors
}

/// Drops owner references that repeat an earlier one, and returns the warning for the client.
pub fn dedup_owners(obj: &mut Value) -> Option<String> {
    without_repeated_owners(obj, "")
}

/// Like [`dedup_owners`], for the result of a patch or of mutating admission.
pub fn dedup_admitted_owners(obj: &mut Value) -> Option<String> {
    without_repeated_owners(obj, " after mutating admission happens")
}

fn without_repeated_owners(obj: &mut Value, when: &str) -> Option<String> {
    let owners = list_at(obj, "metadata.ownerReferences");
    if owners.len() < 2 {
        return None;
    }
    let (mut kept, mut seen) = (Vec::with_capacity(owners.len()), BTreeSet::new());
    let mut repeated: Vec<&str> = Vec::new();
    for owner in owners {
        if !seen.insert(owner.to_string()) {
            repeated.push(str_at(owner, "uid"));
        } else {
            kept.push(owner.clone());
        }
    }
    if repeated.is_empty() {
        return None;
    }
    let warning = format!(
        ".metadata.ownerReferences contains duplicate entries{when}; API server dedups owner references in 1.20+, and may reject such requests as early as 1.24; please fix your requests; duplicate UID(s) observed: {}",
        repeated.join(", ")
    );
    set(obj, "metadata.ownerReferences", Value::Array(kept));
    Some(warning)
}

/// Validates replacing the metadata of `old` by that of `new`.
pub fn validate_update(new: &Value, old: &Value) -> Errors {
    let path = Path::new("metadata");
    let mut errors = Errors::new();
    if at(old, "metadata.deletionTimestamp").is_some() {
        errors.extend(validate_no_new_finalizers(new, old, &path.child("finalizers")));
    }
    if str_at(new, "metadata.resourceVersion").is_empty() {
        errors.push(field::invalid(&path.child("resourceVersion"), "", "must be specified for an update"));
    }
    let generation = int_at(new, "metadata.generation").unwrap_or(0);
    if generation < int_at(old, "metadata.generation").unwrap_or(0) {
        errors.push(field::invalid(&path.child("generation"), generation, "must not be decremented"));
    }
    for name in ["name", "namespace", "uid"] {
        let value = str_at(new, &format!("metadata.{name}"));
        if value != str_at(old, &format!("metadata.{name}")) {
            errors.push(field::invalid(&path.child(name), value, IMMUTABLE));
        }
    }
    for name in ["creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds"] {
        errors.extend(validate_immutable(new, old, &format!("metadata.{name}")));
    }
    let empty = Value::Null;
    let meta = at(new, "metadata").unwrap_or(&empty);
    errors.extend(validate_labels(meta, "labels", &path.child("labels")));
    errors.extend(validate_annotations(meta, &path.child("annotations")));
    errors.extend(validate_owners(meta, &path.child("ownerReferences")));
    errors.extend(validate_managed_fields(meta, &path.child("managedFields")));
    errors
}

fn validate_no_new_finalizers(new: &Value, old: &Value, path: &Path) -> Errors {
    let before = BTreeSet::from_iter(strings_at(old, "metadata.finalizers"));
    let mut extra: Vec<&str> = strings_at(new, "metadata.finalizers")
        .into_iter()
        .filter(|finalizer| !before.contains(finalizer))
        .collect();
    if extra.is_empty() {
        return Errors::new();
    }
    extra.sort_unstable();
    extra.dedup();
    let extra: Vec<String> = extra.into_iter().map(field::quote).collect();
    let text = "no new finalizers can be added if the object is being deleted, found new finalizers";
    field::forbidden(path, format!("{text} []string{{{}}}", extra.join(", "))).into()
}

/// Returns an error when the number at `name` of `owner` is negative.
pub(crate) fn not_negative(owner: &Value, name: &str, path: &Path) -> Option<Error> {
    let number = int_at(owner, name)?;
    (number < 0).then(|| field::invalid(&path.child(name), number, NOT_NEGATIVE))
}

/// Returns an error when the value at a path differs between the two objects.
pub(crate) fn validate_immutable(new: &Value, old: &Value, path: &str) -> Option<Error> {
    (!same_at(new, old, path)).then(|| field::invalid(&Path::new(path), at(new, path), IMMUTABLE))
}

/// Like [`validate_immutable`], for a string field whose absence means the empty string.
pub(crate) fn validate_immutable_text(new: &Value, old: &Value, path: &str) -> Option<Error> {
    (!same_at(new, old, path)).then(|| field::invalid(&Path::new(path), str_at(new, path), IMMUTABLE))
}

/// The error for an update without a resourceVersion, for kinds that require one.
pub fn missing_resource_version() -> Error {
    let path = Path::new("metadata.resourceVersion");
    field::invalid(&path, 0i64, "must be specified for an update")
}

/// Prints the metadata as Go does: in the declared order of the fields.
pub(crate) fn print(obj: &Value) -> String {
    const ORDER: &[&str] = &[
        "name",
        "generateName",
        "namespace",
        "selfLink",
        "uid",
        "resourceVersion",
        "generation",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "labels",
        "annotations",
        "ownerReferences",
        "finalizers",
        "managedFields",
    ];
    const ENTRY_ORDER: &[&str] =
        &["manager", "operation", "apiVersion", "time", "fieldsType", "fieldsV1", "subresource"];
    let empty = Value::Null;
    let metadata = at(obj, "metadata").unwrap_or(&empty);
    print_fields(metadata, ORDER, |name, value| match (name, value) {
        ("managedFields", Value::Array(entries)) => {
            let print_entry = |entry| print_fields(entry, ENTRY_ORDER, |_, value| field::go_json(value));
            let entries: Vec<String> = entries.iter().map(print_entry).collect();
            format!("[{}]", entries.join(","))
        }
        ("ownerReferences", Value::Array(owners)) => {
            let owners: Vec<String> = owners.iter().map(print_owner).collect();
            format!("[{}]", owners.join(","))
        }
        (_, value) => field::go_json(value),
    })
}

fn print_fields(obj: &Value, order: &[&str], print_value: impl Fn(&str, &Value) -> String) -> String {
    let present = order.iter().filter_map(|name| at(obj, name).map(|value| (*name, value)));
    let fields: Vec<String> =
        present.map(|(name, value)| format!("\"{name}\":{}", print_value(name, value))).collect();
    format!("{{{}}}", fields.join(","))
}

/// A time in the format of the API, with a precision of one second.
pub(crate) fn print_time(time: Timestamp) -> String {
    Timestamp::from_second(time.as_second())
        .expect("whole seconds of a valid timestamp are in range")
        .to_string()
}

/// The value of the annotation with this name.
pub(crate) fn annotation<'a>(obj: &'a Value, name: &str) -> Option<&'a str> {
    at(obj, "metadata.annotations")?.get(name)?.as_str()
}

/// The metadata's generation, 0 when absent.
pub fn generation(obj: &Value) -> i64 {
    int_at(obj, "metadata.generation").unwrap_or(0)
}

/// Restores from `old` the metadata that a status update of some kinds may not change.
pub(crate) fn keep_for_status(new: &mut Value, old: &Value) {
    for name in ["labels", "annotations", "finalizers", "ownerReferences"] {
        carry_over(new, old, &format!("metadata.{name}"));
    }
}

/// Sets the generation a new object starts with.
pub(crate) fn start_generation(obj: &mut Value) {
    set(obj, "metadata.generation", 1);
}

/// Increments the generation when the value at one of `paths` differs between the two objects.
pub(crate) fn count_generation(new: &mut Value, old: &Value, paths: &[&str]) {
    if paths.iter().any(|path| !same_at(new, old, path)) {
        set(new, "metadata.generation", next(generation(old)));
    }
}

/// The generation that follows a given one. Some kinds start with the generation that the client sent, so it
/// can be the largest integer. As upstream, the addition then wraps around to the smallest, which validation
/// rejects.
pub fn next(generation: i64) -> i64 {
    generation.wrapping_add(1)
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::names::subdomain_rule;

    fn check(meta: Value, texts: &[&str]) {
        let errors: Vec<String> =
            validate(&json!({"metadata": meta}), true, subdomain_rule).iter().map(Error::to_string).collect();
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
        let errors: Vec<String> = validate_update(&new, &old).iter().map(Error::to_string).collect();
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
}
