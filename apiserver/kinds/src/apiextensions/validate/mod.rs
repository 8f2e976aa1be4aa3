//! Validation of definitions. As in upstream, a field that is the same in all versions is reported once, at the path of the
//! older API (`spec.validation`), and otherwise at its version.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/validation`.

mod conversion;
mod defaults;
mod rules;
mod schema;
mod sizes;
mod structural;
mod version;

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;
use schema::SchemaValidationOptions;

use super::status::is_true;
use super::{approval, effort};
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::meta;
use crate::names::{dns_1035_label, dns_subdomain, subdomain_rule};
use crate::tree::{at, bool_at, by_text, list_at, same, str_at, strings_at};

/// Validates a new definition.
pub(super) fn definition(obj: &Value) -> FieldErrors {
    let mut errors = meta::validate(obj, false, subdomain_rule);
    let name = str_at(obj, "metadata.name");

    if name
        != format!(
            "{}.{}",
            str_at(obj, "spec.names.plural"),
            str_at(obj, "spec.group")
        )
    {
        let named = errors
            .iter()
            .take_while(|error| error.field == "metadata.name")
            .count();

        let text = "must be spec.names.plural+\".\"+spec.group";

        errors.insert(
            named,
            field::invalid(&FieldPath::new("metadata.name"), name, text),
        );
    }

    errors.extend(spec(obj, None));
    errors.extend(rest(obj, None));
    errors
}

/// Validates an update of a definition, except its metadata.
pub(super) fn update(new: &Value, old: &Value) -> FieldErrors {
    let mut errors = spec(new, Some(old));
    let mut fixed = Vec::new();

    if is_true(old, "Established") {
        fixed.extend(["spec.scope", "spec.names.kind"]);
    }

    fixed.extend(["spec.group", "spec.names.plural"]);

    errors.extend(
        fixed
            .into_iter()
            .filter_map(|path| meta::validate_immutable(new, old, path)),
    );

    errors.extend(rest(new, Some(old)));
    errors
}

/// Validates the status.
pub(super) fn status(obj: &Value) -> FieldErrors {
    let accepted = at(obj, "status.acceptedNames");

    accepted.map_or_else(FieldErrors::new, |names| {
        self::names(names, &FieldPath::new("status.acceptedNames"))
    })
}

fn rest(new: &Value, old: Option<&Value>) -> FieldErrors {
    let mut errors = status(new);
    errors.extend(stored_versions(new));
    errors.extend(approval::validate(new, old));
    let preserves = |obj: &Value| bool_at(obj, "spec.preserveUnknownFields") == Some(true);

    if preserves(new) && !old.is_some_and(preserves) {
        let text = "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";

        errors.push(field::invalid(
            &FieldPath::new("spec.preserveUnknownFields"),
            true,
            text,
        ));
    }

    errors
}

fn stored_versions(obj: &Value) -> FieldErrors {
    let path = FieldPath::new("status.storedVersions");
    let stored = strings_at(obj, "status.storedVersions");

    if stored.is_empty() {
        return field::invalid(&path, None, "must have at least one stored version").into();
    }

    let versions = list_at(obj, "spec.versions");
    let by_name = by_text(versions, "name");
    let listed: BTreeSet<_> = stored.iter().collect();
    let mut errors = FieldErrors::new();

    for version in versions {
        let name = str_at(version, "name");

        if bool_at(version, "storage") == Some(true) && !listed.contains(&name) && !errors.is_full() {
            let value = at(obj, "status.storedVersions");

            errors.push(field::invalid(
                &path,
                value,
                format!("must have the storage version {name}"),
            ));
        }
    }

    for (index, name) in stored.iter().enumerate() {
        if !by_name.contains_key(name) {
            let text = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );

            errors.push(field::invalid(&path.index(index), *name, text));
        }
    }

    errors
}

/// A field that each version has, such as `schema`.
struct VersionField<'a> {
    /// The value, if all versions have the same one.
    shared: Option<Option<&'a Value>>,
    name: &'static str,
}

impl<'a> VersionField<'a> {
    fn of(versions: &'a [Value], name: &'static str) -> Self {
        let first = versions.first().map(|version| at(version, name));
        let shared = first.filter(|first| versions.iter().all(|version| same(at(version, name), *first)));
        Self { shared, name }
    }

    /// Returns this version's value, unless all versions share it.
    fn own(&self, version: &'a Value) -> Option<&'a Value> {
        if self.shared.is_some() {
            None
        } else {
            at(version, self.name)
        }
    }

    /// Returns the value that all versions share, if there is one.
    fn common(&self) -> Option<&'a Value> {
        self.shared.flatten()
    }
}

fn has_status(version: &Value) -> bool {
    at(version, "subresources.status").is_some()
}

/// Whether an update keeps the schema of a version.
fn keeps_schema(version: &Value, old: &BTreeMap<&str, &Value>) -> bool {
    old.get(name(version))
        .is_some_and(|before| same(at(before, "schema"), at(version, "schema")))
}

fn spec(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let checked = effort::limited(effort::STEPS_MAX, &FieldPath::new("spec"), || {
        spec_fields(obj, old)
    });

    let mut errors = checked.unwrap_or_else(|excess| excess);
    errors.extend(sizes::lists(obj, old));
    errors
}

fn spec_fields(obj: &Value, old: Option<&Value>) -> FieldErrors {
    let path = FieldPath::new("spec");

    let old = &by_text(
        old.into_iter().flat_map(|old| list_at(old, "spec.versions")),
        "name",
    );

    let versions = list_at(obj, "spec.versions");

    let [schema, subresources, columns, selectable] = [
        "schema",
        "subresources",
        "additionalPrinterColumns",
        "selectableFields",
    ]
    .map(|name| VersionField::of(versions, name));

    let mut errors = group_and_scope(obj);

    for (index, version) in versions.iter().enumerate() {
        if at(version, "schema.openAPIV3Schema").is_none() {
            errors.push(field::required(
                &path
                    .child("versions")
                    .index(index)
                    .child("schema.openAPIV3Schema"),
                "",
            ));
        }
    }

    for (index, version) in versions.iter().enumerate() {
        let place = path.item("versions", index);
        errors.extend(label(str_at(version, "name"), &place.child("name")));
        errors.extend(version::deprecation(version, &place.child("deprecationWarning")));

        if let Some(own) = schema.own(version) {
            let options = SchemaValidationOptions {
                has_status: has_status(version),
                unchanged: keeps_schema(version, old),
            };

            errors.extend(schema::validate(own, &options, &place.child("schema")));
        }

        errors.extend(version::subresources(
            subresources.own(version),
            &place.child("subresources"),
        ));

        errors.extend(version::columns(
            columns.own(version),
            &place.child("additionalPrinterColumns"),
        ));

        let fields = selectable.own(version);

        errors.extend(version::selectable(
            fields,
            version,
            &place.child("selectableFields"),
        ));
    }

    errors.extend(version_list(versions, &path));
    errors.extend(required_names(obj));

    errors
        .extend(at(obj, "spec.names").map_or_else(FieldErrors::new, |all| names(all, &path.child("names"))));

    if let Some(common) = schema.common() {
        let unchanged = versions.first().is_some_and(|first| keeps_schema(first, old));

        let options = SchemaValidationOptions {
            has_status: versions.iter().any(has_status),
            unchanged,
        };

        errors.extend(schema::validate(common, &options, &path.child("validation")));
    }

    errors.extend(version::subresources(
        subresources.common(),
        &path.child("subresources"),
    ));

    errors.extend(version::columns(
        columns.common(),
        &path.child("additionalPrinterColumns"),
    ));

    if let Some(first) = versions.first() {
        errors.extend(version::selectable(
            selectable.common(),
            first,
            &path.child("selectableFields"),
        ));
    }

    errors.extend(conversion::validate(
        at(obj, "spec.conversion"),
        &path.child("conversion"),
    ));

    errors
}

fn group_and_scope(obj: &Value) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let path = FieldPath::new("spec.group");
    let group = str_at(obj, "spec.group");
    let problems = dns_subdomain(group);

    if group.is_empty() {
        errors.push(field::required(&path, ""));
    } else if !problems.is_empty() {
        errors.push(field::invalid(&path, group, problems.join(",")));
    } else if !group.contains('.') {
        errors.push(field::invalid(
            &path,
            group,
            "should be a domain with at least one dot",
        ));
    }

    match str_at(obj, "spec.scope") {
        "" => errors.push(field::required(&FieldPath::new("spec.scope"), "")),
        "Cluster" | "Namespaced" => {}
        other => errors.push(field::not_supported(
            &FieldPath::new("spec.scope"),
            other,
            &["Cluster", "Namespaced"],
        )),
    }

    errors
}

fn name(version: &Value) -> &str {
    str_at(version, "name")
}

/// The names and flags of the versions.
fn version_list(versions: &[Value], path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let value = || BadValue::Json(Value::Array(versions.to_vec()));
    let place = path.child("versions");

    if by_text(versions, "name").len() < versions.len() {
        errors.push(with_value(&place, value(), "must contain unique version names"));
    }

    if versions
        .iter()
        .filter(|version| bool_at(version, "storage") == Some(true))
        .count()
        != 1
    {
        errors.push(with_value(
            &place,
            value(),
            "must have exactly one version marked as storage version",
        ));
    }

    if let Some(first) = versions.first().filter(|first| !name(first).is_empty()) {
        errors.extend(label(name(first), &path.child("version")));
    }

    errors
}

fn with_value(path: &FieldPath, value: BadValue, detail: &str) -> FieldError {
    FieldError {
        bad_value: value,
        ..field::invalid(path, "", detail)
    }
}

fn required_names(obj: &Value) -> FieldErrors {
    let missing = |name: &&str| str_at(obj, &format!("spec.names.{name}")).is_empty();

    let names = ["plural", "singular", "kind", "listKind"]
        .into_iter()
        .filter(missing);

    names
        .map(|name| field::required(&FieldPath::new("spec.names").child(name), ""))
        .collect()
}

/// A name that must be a label which starts with a letter.
fn label(value: &str, path: &FieldPath) -> Option<FieldError> {
    let problems = dns_1035_label(value);
    (!problems.is_empty()).then(|| field::invalid(path, value, problems.join(",")))
}

fn names(names: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let text = |name: &str| str_at(names, name);

    for name in ["plural", "singular"]
        .into_iter()
        .filter(|name| !text(name).is_empty())
    {
        errors.extend(label(text(name), &path.child(name)));
    }

    for name in ["kind", "listKind"]
        .into_iter()
        .filter(|name| !text(name).is_empty())
    {
        let problems = dns_1035_label(&text(name).to_lowercase());

        if !problems.is_empty() {
            let detail = format!(
                "may have mixed case, but should otherwise match: {}",
                problems.join(",")
            );

            errors.push(field::invalid(&path.child(name), text(name), detail));
        }
    }

    let listed = |name: &'static str| {
        let values = strings_at(names, name).into_iter().enumerate();
        values.filter_map(move |(index, value)| label(value, &path.child(name).index(index)))
    };

    errors.extend(listed("shortNames"));

    if !text("kind").is_empty() && text("kind") == text("listKind") {
        let detail = "kind and listKind may not be the same";
        errors.push(field::invalid(&path.child("listKind"), text("listKind"), detail));
    }

    errors.extend(listed("categories"));
    errors
}

/// The schemas directly below a schema, with their paths in errors.
pub(super) fn children(schema: &Value) -> Vec<(String, &Value)> {
    let mut found = Vec::new();

    if let Some(other) = at(schema, "additionalProperties").filter(|other| other.is_object()) {
        found.push(("additionalProperties".to_owned(), other));
    }

    for (name, property) in at(schema, "properties")
        .and_then(Value::as_object)
        .into_iter()
        .flatten()
    {
        found.push((format!("properties[{name}]"), property));
    }

    if let Some(not) = at(schema, "not") {
        found.push(("not".to_owned(), not));
    }

    for name in ["allOf", "oneOf", "anyOf"] {
        let parts = list_at(schema, name).iter().enumerate();
        found.extend(parts.map(|(index, part)| (format!("{name}[{index}]"), part)));
    }

    if let Some(items) = at(schema, "items").filter(|items| items.is_object()) {
        found.push(("items".to_owned(), items));
    }

    found
}
