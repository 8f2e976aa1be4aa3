//! Validation of object metadata, the same for every kind: names, labels, annotations, finalizers, owners,
//! managed fields, and the fields that an update may not change. The syntax of the name depends on the kind
//! and is passed as a [`NameRule`].
//!
//! Upstream: `k8s.io/apimachinery/pkg/api/validation`, `k8s.io/apimachinery/pkg/apis/meta/v1/validation`.

mod valid;

use std::collections::BTreeSet;

use jiff::Timestamp;
use json_tree::{Map, Value};

use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::members::{OptionalValue, members, only_if};
use crate::names::{NameRule, label_rule, label_value, qualified_name};
use crate::tree::{at, bool_at, carry_over, int_at, list_at, map_at, same, same_at, set, str_at};

pub(crate) use valid::with_accepted;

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

members! {
    /// The metadata of an object.
    pub(crate) struct ObjectMeta {
        annotations: "annotations",
        created: "creationTimestamp",
        deleted: "deletionTimestamp",
        finalizers: "finalizers",
        generate_name: "generateName",
        generation: "generation",
        grace: "deletionGracePeriodSeconds",
        labels: "labels",
        managed_fields: "managedFields",
        name: "name",
        namespace: "namespace",
        owners: "ownerReferences",
        resource_version: "resourceVersion",
        uid: "uid",
    }
}

members! {
    struct OwnerReference {
        api_version: "apiVersion",
        controller: "controller",
        kind: "kind",
        name: "name",
        uid: "uid",
    }
}

members! {
    struct ManagedEntry {
        fields_type: "fieldsType",
        manager: "manager",
        operation: "operation",
        subresource: "subresource",
    }
}

/// Validates the metadata of a new object by the rules of the built-in groups, which require qualified
/// finalizer names.
pub fn validate(obj: &Value, namespaced: bool, name_rule: NameRule) -> FieldErrors {
    let mut errors = validate_plain(obj, namespaced, name_rule);
    let path = FieldPath::new("metadata.finalizers");

    let finalizers = list_at(obj, "metadata.finalizers")
        .iter()
        .filter_map(Value::as_str)
        .enumerate();

    errors.extend(finalizers.filter_map(|(index, name)| validate_legacy_finalizer(name, &path.index(index))));
    errors
}

/// Validates a finalizer's name: one without a domain must be one of the well-known names from before
/// qualified names.
pub(crate) fn validate_legacy_finalizer(name: &str, path: &FieldPath) -> Option<FieldError> {
    let is_known = name.contains('/') || ["kubernetes", ORPHAN, FOREGROUND].contains(&name);

    (!is_known).then(|| {
        field::invalid(
            path,
            name,
            "name is neither a standard finalizer name nor is it fully qualified",
        )
    })
}

/// Validates the metadata of a new object by the rules that all groups share.
pub(crate) fn validate_plain(obj: &Value, namespaced: bool, name_rule: NameRule) -> FieldErrors {
    validate_at(obj, "metadata", namespaced, name_rule)
}

/// Like [`validate_plain`], for metadata at another path.
pub(crate) fn validate_at(obj: &Value, path: &str, namespaced: bool, name_rule: NameRule) -> FieldErrors {
    let meta = at(obj, path).unwrap_or(&Value::Null);
    let has = ObjectMeta::of(meta);
    let path = FieldPath::new(path);
    let mut errors = validate_names(&has, &path, name_rule);
    errors.extend(validate_namespace(has.namespace.text(), &path, namespaced));

    errors.extend(only_if(!valid::is_accepted(meta), || {
        validate_content(&has, &path)
    }));

    errors
}

fn validate_content(has: &ObjectMeta<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if has.generation.int() < 0 {
        errors.push(field::invalid(
            &path.child("generation"),
            has.generation.int(),
            NOT_NEGATIVE,
        ));
    }

    errors.extend(validate_labels_and_owners(has, path));
    errors.extend(validate_finalizers(has.finalizers, &path.child("finalizers")));

    errors.extend(validate_managed_fields(
        has.managed_fields.items(),
        &path.child("managedFields"),
    ));

    errors
}

fn validate_labels_and_owners(has: &ObjectMeta<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = label_errors(has.labels.map(), &path.child("labels"));

    errors.extend(annotation_errors(
        has.annotations.map(),
        &path.child("annotations"),
    ));

    errors.extend(validate_owners(
        has.owners.items(),
        &path.child("ownerReferences"),
    ));

    errors
}

fn validate_names(has: &ObjectMeta<'_>, path: &FieldPath, name_rule: NameRule) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let name = has.name.text();
    let generate_name = has.generate_name.text();

    if !generate_name.is_empty() {
        let at = path.child("generateName");

        errors.extend(field::invalid_each(
            &at,
            generate_name,
            name_rule(generate_name, true),
        ));
    }

    let at = path.child("name");

    if name.is_empty() {
        errors.push(field::required(&at, "name or generateName is required"));
    } else {
        errors.extend(field::invalid_each(&at, name, name_rule(name, false)));
    }

    errors
}

fn validate_namespace(namespace: &str, path: &FieldPath, namespaced: bool) -> FieldErrors {
    let path = path.child("namespace");

    match (namespaced, namespace.is_empty()) {
        (true, true) => field::required(&path, "").into(),
        (true, false) => field::invalid_each(&path, namespace, label_rule(namespace, false)),
        (false, true) => FieldErrors::new(),
        (false, false) => field::forbidden(&path, "not allowed on this type").into(),
    }
}

/// Validates the label map at `name` of `parent`.
pub(crate) fn validate_labels(parent: &Value, name: &str, path: &FieldPath) -> FieldErrors {
    label_errors(map_at(parent, name), path)
}

fn label_errors(labels: Option<&Map>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let Some(labels) = labels else { return errors };

    for (key, value) in labels {
        let value = value.as_str().unwrap_or("");
        errors.extend(validate_label_name(key, path));
        errors.extend(field::invalid_each(path, value, label_value(value)));
    }

    errors
}

/// Validates a label key.
pub(crate) fn validate_label_name(key: &str, path: &FieldPath) -> FieldErrors {
    field::invalid_each(path, key, qualified_name(key))
}

/// Validates the annotations of `meta`.
pub(crate) fn validate_annotations(meta: &Value, path: &FieldPath) -> FieldErrors {
    annotation_errors(map_at(meta, "annotations"), path)
}

fn annotation_errors(annotations: Option<&Map>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut bytes = 0;

    let Some(annotations) = annotations else {
        return errors;
    };

    for (key, value) in annotations {
        bytes += key.len() + value.as_str().map_or(0, str::len);

        // A key that is valid as it is, is also valid in lower case.
        if !qualified_name(key).is_empty() {
            errors.extend(field::invalid_each(
                path,
                key,
                qualified_name(&key.to_lowercase()),
            ));
        }
    }

    if bytes > ANNOTATIONS_BYTES_MAX {
        errors.push(field::too_long(path, ANNOTATIONS_BYTES_MAX));
    }

    errors
}

fn validate_owners(owners: &[Value], path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut controller = None;

    for owner in owners {
        let has = OwnerReference::of(owner);
        errors.extend(validate_owner(owner, &has, path));

        if !has.controller.is_true() {
            continue;
        }

        let kind = has.kind.text();
        let name = has.name.text();

        match controller {
            _ if errors.is_full() => break,
            Some((first_kind, first)) => {
                let text = format!(
                    "Only one reference can have Controller set to true. Found \"true\" in references for {first_kind}/{first} and {kind}/{name}"
                );

                errors.push(field::invalid(path, print_owners(owners), text));
            }
            None => controller = Some((kind, name)),
        }
    }

    errors
}

fn validate_owner(owner: &Value, has: &OwnerReference<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let api_version = has.api_version.text();

    // Either `group/version` or `version`. With more than one slash, upstream reads no version.
    let slashes = api_version.bytes().filter(|byte| *byte == b'/').count();

    if api_version.is_empty() || api_version.ends_with('/') || slashes > 1 {
        errors.push(field::invalid(
            &path.child("apiVersion"),
            api_version,
            "version must not be empty",
        ));
    }

    for (name, member) in [("kind", has.kind), ("name", has.name), ("uid", has.uid)] {
        if member.text().is_empty() {
            errors.push(field::invalid(&path.child(name), "", "must not be empty"));
        }
    }

    if api_version == "v1" && has.kind.text() == "Event" {
        let text = "/v1, Kind=Event is disallowed from being an owner";
        errors.push(field::invalid(path, BadValue::Printed(print_owner(owner)), text));
    }

    errors
}

/// Prints an owner reference as Go does: in the declared order of the fields, not in alphabetical order.
fn print_owner(owner: &Value) -> String {
    let mut fields = Vec::new();

    for name in ["apiVersion", "kind", "name", "uid"] {
        fields.push(format!(
            "\"{name}\":{}",
            field::go_json(&str_at(owner, name).into())
        ));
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

fn validate_finalizers(finalizers: OptionalValue<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut orphans = false;
    let mut waits = false;

    for finalizer in finalizers.items().iter().filter_map(Value::as_str) {
        errors.extend(validate_label_name(finalizer, path));
        orphans |= finalizer == ORPHAN;
        waits |= finalizer == FOREGROUND;
    }

    if orphans && waits {
        let text = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(field::invalid(path, finalizers.0, text));
    }

    errors
}

/// The sets of fields are not read.
fn validate_managed_fields(entries: &[Value], path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (index, entry) in entries.iter().map(ManagedEntry::of).enumerate() {
        let path = path.index(index);
        let operation = entry.operation.text();

        if operation != "Apply" && operation != "Update" {
            errors.push(field::invalid(
                &path.child("operation"),
                operation,
                "must be `Apply` or `Update`",
            ));
        }

        let fields_type = entry.fields_type.text();

        if !fields_type.is_empty() && fields_type != "FieldsV1" {
            errors.push(field::invalid(
                &path.child("fieldsType"),
                fields_type,
                "must be `FieldsV1`",
            ));
        }

        errors.extend(validate_field_manager(
            entry.manager.text(),
            &path.child("manager"),
        ));

        if entry.subresource.text().len() > MANAGED_SUBRESOURCE_BYTES_MAX {
            errors.push(field::too_long(
                &path.child("subresource"),
                MANAGED_SUBRESOURCE_BYTES_MAX,
            ));
        }
    }

    errors
}

/// Validates a field manager's name, in an object or in the options of a request.
pub(crate) fn validate_field_manager(manager: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if manager.len() > FIELD_MANAGER_BYTES_MAX {
        errors.push(field::too_long(path, FIELD_MANAGER_BYTES_MAX));
    }

    if manager.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return errors;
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

    let mut kept = Vec::with_capacity(owners.len());
    let mut seen = BTreeSet::new();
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
pub fn validate_update(new: &Value, old: &Value) -> FieldErrors {
    let new = &new["metadata"];
    let old = &old["metadata"];

    only_if(!valid::is_accepted_update(new, old), || {
        let has = ObjectMeta::of(new);
        let path = FieldPath::new("metadata");
        let mut errors = validate_changes(&has, &ObjectMeta::of(old), &path);
        errors.extend(validate_labels_and_owners(&has, &path));

        errors.extend(validate_managed_fields(
            has.managed_fields.items(),
            &path.child("managedFields"),
        ));

        errors
    })
}

/// The errors of [`validate_plain`], followed by those of [`validate_update`].
pub(crate) fn validate_plain_update(
    new: &Value,
    old: &Value,
    namespaced: bool,
    name_rule: NameRule,
) -> FieldErrors {
    let has = ObjectMeta::of(&new["metadata"]);
    let path = FieldPath::new("metadata");
    let mut errors = validate_names(&has, &path, name_rule);
    errors.extend(validate_namespace(has.namespace.text(), &path, namespaced));
    errors.extend(validate_content(&has, &path));

    if errors.is_empty() {
        return validate_changes(&has, &ObjectMeta::of(&old["metadata"]), &path);
    }

    errors.extend(validate_update(new, old));
    errors
}

fn validate_changes(new: &ObjectMeta<'_>, old: &ObjectMeta<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if old.deleted.is_set() {
        errors.extend(validate_no_new_finalizers(
            new.finalizers,
            old.finalizers,
            &path.child("finalizers"),
        ));
    }

    if new.resource_version.text().is_empty() {
        errors.push(field::invalid(
            &path.child("resourceVersion"),
            "",
            "must be specified for an update",
        ));
    }

    if new.generation.int() < old.generation.int() {
        errors.push(field::invalid(
            &path.child("generation"),
            new.generation.int(),
            "must not be decremented",
        ));
    }

    for (name, new, old) in [
        ("name", new.name, old.name),
        ("namespace", new.namespace, old.namespace),
        ("uid", new.uid, old.uid),
    ] {
        if new.text() != old.text() {
            errors.push(field::invalid(&path.child(name), new.text(), IMMUTABLE));
        }
    }

    for (name, new, old) in [
        ("creationTimestamp", new.created, old.created),
        ("deletionTimestamp", new.deleted, old.deleted),
        ("deletionGracePeriodSeconds", new.grace, old.grace),
    ] {
        if new != old && !same(new.0, old.0) {
            errors.push(field::invalid(&path.child(name), new.0, IMMUTABLE));
        }
    }

    errors
}

fn validate_no_new_finalizers(
    new: OptionalValue<'_>,
    old: OptionalValue<'_>,
    path: &FieldPath,
) -> FieldErrors {
    let before: BTreeSet<&str> = old.items().iter().filter_map(Value::as_str).collect();
    let names = new.items().iter().filter_map(Value::as_str);
    let mut extra: Vec<&str> = names.filter(|finalizer| !before.contains(finalizer)).collect();

    if extra.is_empty() {
        return FieldErrors::new();
    }

    extra.sort_unstable();
    extra.dedup();
    let extra: Vec<String> = extra.into_iter().map(field::quote).collect();
    let text = "no new finalizers can be added if the object is being deleted, found new finalizers";
    field::forbidden(path, format!("{text} []string{{{}}}", extra.join(", "))).into()
}

/// Returns an error when the number at `name` of `owner` is negative.
pub(crate) fn not_negative(owner: &Value, name: &str, path: &FieldPath) -> Option<FieldError> {
    let number = int_at(owner, name)?;
    (number < 0).then(|| field::invalid(&path.child(name), number, NOT_NEGATIVE))
}

/// Returns an error when the value at a path differs between the two objects.
pub(crate) fn validate_immutable(new: &Value, old: &Value, path: &str) -> Option<FieldError> {
    (!same_at(new, old, path)).then(|| field::invalid(&FieldPath::new(path), at(new, path), IMMUTABLE))
}

/// Like [`validate_immutable`], for a string field whose absence means the empty string.
pub(crate) fn validate_immutable_text(new: &Value, old: &Value, path: &str) -> Option<FieldError> {
    (!same_at(new, old, path)).then(|| field::invalid(&FieldPath::new(path), str_at(new, path), IMMUTABLE))
}

/// The error for an update without a resourceVersion, for kinds that require one.
pub fn missing_resource_version() -> FieldError {
    let path = FieldPath::new("metadata.resourceVersion");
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

    const ENTRY_ORDER: &[&str] = &[
        "manager",
        "operation",
        "apiVersion",
        "time",
        "fieldsType",
        "fieldsV1",
        "subresource",
    ];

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
    let present = order
        .iter()
        .filter_map(|name| at(obj, name).map(|value| (*name, value)));

    let fields: Vec<String> = present
        .map(|(name, value)| format!("\"{name}\":{}", print_value(name, value)))
        .collect();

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
    for path in [
        "metadata.labels",
        "metadata.annotations",
        "metadata.finalizers",
        "metadata.ownerReferences",
    ] {
        carry_over(new, old, path);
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
mod tests;
