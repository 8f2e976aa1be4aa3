//! The strategy of custom resources.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/registry/customresource`.

use std::collections::BTreeSet;
use std::sync::Arc;

use jiff::Timestamp;
use json_tree::{Value, json};
use schema::budget::{DOCUMENT, FINDINGS_MAX, TreeBudget, TreeSize};
use schema::structural::StructuralSchema;

use super::read::{CustomDefinition, DefinitionVersion, ScalePaths};
use super::value::NOWHERE;
use super::{effort, embedded, lists, rules, value};
use crate::columns;
use crate::field::{self, FieldError, FieldErrorType, FieldErrors, FieldPath};
use crate::meta;
use crate::names::{qualified_name, subdomain_rule};
use crate::tree::{at, carry_over, remove, set, str_at, strings_at};
use crate::{ResourceDescriptor, Strategy, Subresource};

/// The strategy of one version of a custom resource.
pub struct CustomStrategy {
    /// The definition of the resource.
    pub definition: Arc<CustomDefinition>,
    /// The position of this version in the definition.
    pub place: usize,
    resource: ResourceDescriptor,
    columns: Value,
}

impl CustomStrategy {
    /// The strategy of the version at a position. `hash` is the storage version hash of discovery documents.
    pub fn new(definition: Arc<CustomDefinition>, place: usize, hash: String) -> Self {
        // Discovery shows the verbs in this order.
        const VERBS: [&str; 8] = [
            "delete",
            "deletecollection",
            "get",
            "list",
            "patch",
            "create",
            "update",
            "watch",
        ];

        let stored_as = format!("{}.{}", definition.plural, definition.group);

        let resource = ResourceDescriptor {
            group: definition.group.clone(),
            version: definition.versions[place].name.clone(),
            plural: definition.plural.clone(),
            singular: definition.singular.clone(),
            kind: definition.kind.clone(),
            namespaced: definition.namespaced,
            short_names: definition.short_names.clone(),
            categories: definition.categories.clone(),
            verbs: VERBS.map(str::to_owned).to_vec(),
            storage_hash: hash,
            position: 0,
            stored_as,
        };

        let name = columns::TableColumn::NAME;

        let mut all = vec![json!({
            "name": name.name, "type": name.r#type, "format": name.format, "description": name.description,
            "priority": name.priority,
        })];

        all.extend(definition.versions[place].columns.iter().cloned());

        Self {
            columns: Value::Array(all),
            definition,
            place,
            resource,
        }
    }

    /// This version.
    pub fn version(&self) -> &DefinitionVersion {
        &self.definition.versions[self.place]
    }

    fn structural(&self) -> &StructuralSchema {
        self.version().structural()
    }

    /// The version in which an object has this apiVersion.
    fn version_of(&self, api_version: &str) -> Option<(usize, &DefinitionVersion)> {
        let (group, name) = api_version.split_once('/')?;
        let mut versions = self.definition.versions.iter().enumerate();
        versions.find(|(_, version)| version.name == name && group == self.definition.group)
    }

    /// Why an object cannot be converted between this version and another one.
    fn needs_webhook(&self, other: usize) -> Option<String> {
        let definition = &self.definition;

        (definition.converted_by_webhook && other != self.place).then(|| {
            format!(
                "conversion webhook for {}/{}, Kind={} failed: it was not asked",
                definition.group, definition.versions[other].name, definition.kind
            )
        })
    }

    /// Checks an update against everything but the validation rules.
    fn check_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        let schema = self.structural();
        let mut errors = meta::validate_update(new, old);

        if sub == Subresource::Status {
            if let (Some(status), Some(schema)) = (new.get("status"), schema.property("status")) {
                errors.extend(value::validate(schema, status, old.get("status"), "status"));
            }
        } else {
            errors.extend(value::validate(schema, new, Some(old), ""));
        }

        errors.extend(scale(
            self.version().scale.as_ref(),
            new,
            sub != Subresource::Status,
        ));

        if sub != Subresource::Status {
            errors.extend(embedded::validate(schema, new, ""));
        }

        let repeated = lists::validate(schema, new);

        if !repeated.is_empty() && lists::validate(schema, old).is_empty() {
            errors.extend(repeated);
        }

        errors
    }

    /// Applies the validation rules, or adds that they were not checked because of another error. Returns warnings about
    /// violations in parts that an update does not change.
    fn check_rules(&self, new: &Value, old: Option<&Value>, errors: &mut FieldErrors) -> Vec<String> {
        let Some(rules) = self.version().rules() else {
            return Vec::new();
        };

        let blocks = |error: &FieldError| {
            matches!(
                error.ty,
                FieldErrorType::NotSupported
                    | FieldErrorType::Required
                    | FieldErrorType::TooLong
                    | FieldErrorType::TooMany
                    | FieldErrorType::TypeInvalid
            )
        };

        if errors.iter().any(blocks) {
            let text = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errors.push(field::invalid(&FieldPath::new(NOWHERE), None, text));
            return Vec::new();
        }

        let old = old.map(|old| (old, Some(self.structural())));
        let evaluate = || rules::evaluate(rules, &FieldPath::root(), new, old, rules::BUDGET);

        let evaluation = effort::limited(rules::STEPS_MAX, &FieldPath::new(NOWHERE), evaluate)
            .unwrap_or_else(|errors| rules::RuleEvaluation {
                errors,
                ..Default::default()
            });

        errors.extend(evaluation.errors);
        evaluation.ignored.iter().map(FieldError::to_string).collect()
    }
}

/// Validates the fields behind the subresource `scale`.
fn scale(scale: Option<&ScalePaths>, object: &Value, with_spec: bool) -> FieldErrors {
    let Some(scale) = scale else {
        return FieldErrors::new();
    };

    let count = |path: &str| {
        let replicas = at(object, path).and_then(Value::as_i64)?;

        let text = match replicas {
            ..0 => "should be a non-negative integer",
            2_147_483_648.. => "should be less than or equal to 2147483647",
            _ => return None,
        };

        Some(field::invalid(
            &FieldPath::new(&format!(".{path}")),
            replicas,
            text,
        ))
    };

    with_spec
        .then(|| count(&scale.replicas))
        .flatten()
        .into_iter()
        .chain(count(&scale.status))
        .collect()
}

/// Warnings about the names of new finalizers.
fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let known: BTreeSet<&str> = old
        .into_iter()
        .flat_map(|old| strings_at(old, "metadata.finalizers"))
        .collect();

    let mut added = strings_at(new, "metadata.finalizers");
    added.retain(|name| !known.contains(name));
    added.sort_unstable();
    added.dedup();
    let mut warnings = Vec::new();

    for name in added.into_iter().take(FINDINGS_MAX) {
        let place = format!("metadata.finalizers: {}", field::quote(name));

        warnings.extend(
            qualified_name(name)
                .into_iter()
                .map(|text| format!("{place}: {text}")),
        );

        if !name.contains('/') && !["kubernetes", meta::ORPHAN, meta::FOREGROUND].contains(&name) {
            let path = if name.contains('.') {
                " including a path (/)"
            } else {
                ""
            };

            warnings.push(format!(
                "{place}: prefer a domain-qualified finalizer name{path} to avoid accidental conflicts with other finalizer writers"
            ));
        }
    }

    warnings
}

/// Whether two objects differ outside of their metadata.
fn differs(new: &Value, old: &Value) -> bool {
    fn content(tree: &Value) -> impl Iterator<Item = (&String, &Value)> {
        tree.as_object()
            .into_iter()
            .flatten()
            .filter(|(key, _)| *key != "metadata")
    }

    !content(new).eq(content(old))
}

impl Strategy for CustomStrategy {
    fn resource(&self) -> &ResourceDescriptor {
        &self.resource
    }

    fn prepare_create(&self, obj: &mut Value) {
        if self.version().status {
            remove(obj, "status");
        }

        meta::start_generation(obj);
    }

    fn prepare_update(&self, sub: Subresource, new: &mut Value, old: &Value) {
        if sub == Subresource::Status {
            let mut updated = old.clone();

            match new.get_mut("status") {
                Some(status) => updated["status"] = status.take(),
                None => drop(remove(&mut updated, "status")),
            }

            for name in ["managedFields", "resourceVersion"] {
                carry_over(&mut updated, new, &format!("metadata.{name}"));
            }

            *new = updated;
            return;
        }

        if self.version().status {
            match old.get("status") {
                Some(status) => new["status"] = status.clone(),
                None => drop(remove(new, "status")),
            }
        }

        if differs(new, old) {
            set(new, "metadata.generation", meta::next(meta::generation(old)));
        }
    }

    fn validate(&self, obj: &Value) -> FieldErrors {
        let mut errors = meta::validate_plain(obj, self.resource.namespaced, subdomain_rule);

        let checked = effort::limited(effort::STEPS_MAX, &FieldPath::new(NOWHERE), || {
            errors.extend(value::validate(self.structural(), obj, None, ""));
            errors.extend(scale(self.version().scale.as_ref(), obj, true));
            errors.extend(embedded::validate(self.structural(), obj, ""));
            errors.extend(lists::validate(self.structural(), obj));
        });

        if let Err(excess) = checked {
            return excess;
        }

        self.check_rules(obj, None, &mut errors);
        errors
    }

    fn validate_update(&self, sub: Subresource, new: &Value, old: &Value) -> FieldErrors {
        self.review_update(sub, new, old).0
    }

    fn review_update(&self, sub: Subresource, new: &Value, old: &Value) -> (FieldErrors, Vec<String>) {
        let checks = || self.check_update(sub, new, old);

        let mut errors = match effort::limited(effort::STEPS_MAX, &FieldPath::new(NOWHERE), checks) {
            Ok(errors) => errors,
            Err(excess) => return (excess, Vec::new()),
        };

        let warnings = self.check_rules(new, Some(old), &mut errors);
        (errors, warnings)
    }

    fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        finalizer_warnings(new, old)
    }

    fn deprecation(&self) -> Option<&str> {
        self.version().deprecation.as_deref()
    }

    fn own_columns(&self) -> Option<&Value> {
        Some(&self.columns)
    }

    fn row(&self, obj: &Value, now: Timestamp) -> Vec<Value> {
        let mut budget = row_budget(obj, self.version().cells.len());

        let cells = self.version().cells.iter().map(|(ty, path)| {
            let found = path
                .as_ref()
                .map_or(Ok(None), |path| path.first(obj, &mut budget));

            match found.and_then(|found| {
                found
                    .map(|found| budget.tree(found, 0).map(|()| found))
                    .transpose()
            }) {
                Ok(found) => found.map_or(Value::Null, |found| cell(ty, found, now)),
                Err(_) => json!("<omitted>"),
            }
        });

        std::iter::once(columns::name(obj)).chain(cells).collect()
    }

    fn stored_field<'a>(&self, field: &'a str) -> Option<&'a str> {
        let is_meta = field == "metadata.name" || (field == "metadata.namespace" && self.resource.namespaced);
        (is_meta || self.version().fields.iter().any(|known| known == field)).then_some(field)
    }

    fn attributes(&self, obj: &Value) -> Vec<(&str, String)> {
        let selectable = self.definition.selectable.iter();

        selectable
            .map(|field| (field.stored.as_str(), text_of(field.path.as_ref(), obj)))
            .collect()
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn unreadable(&self, api_version: &str) -> Option<String> {
        match self.version_of(api_version) {
            None => Some(format!(
                "request to convert CR from an invalid group/version: {api_version}"
            )),
            Some((place, _)) => self.needs_webhook(place),
        }
    }

    fn unstorable(&self) -> Option<String> {
        self.needs_webhook(self.definition.storage)
    }

    fn to_stored(&self, mut obj: Value) -> Value {
        let storage = &self.definition.versions[self.definition.storage];

        if self.place != self.definition.storage {
            storage.structural().fit(&mut obj);
        }

        obj["apiVersion"] = Value::String([&*self.definition.group, "/", &storage.name].concat());
        obj
    }

    fn from_stored(&self, mut stored: Value) -> Value {
        let Some((place, version)) = self.version_of(str_at(&stored, "apiVersion")) else {
            return stored;
        };

        version.structural().revive(&mut stored);

        if place != self.place {
            self.structural().fit(&mut stored);
        }

        stored
    }
}

impl CustomStrategy {
    /// A stored object with the defaults of the version in which it is stored, as a webhook gets it.
    pub fn revived(&self, mut stored: Value) -> Value {
        if let Some((_, version)) = self.version_of(str_at(&stored, "apiVersion")) {
            version.structural().revive(&mut stored);
        }

        stored
    }

    /// Removes what this version does not have from an object that a webhook has converted.
    pub fn fit(&self, obj: &mut Value) {
        self.structural().fit(obj);
    }

    /// Like [`Self::fit`], but keeps nulls.
    pub fn remove_unknown(&self, obj: &mut Value) {
        self.structural().remove_unknown(obj);
    }

    /// The value of a selectable field of an object, for objects whose index lacks it.
    pub fn field(&self, name: &str, obj: &Value) -> String {
        let field = self.definition.selectable.iter().find(|field| field.name == name);
        text_of(field.and_then(|field| field.path.as_ref()), obj)
    }

    /// The name under which the value of a selectable field is indexed.
    pub fn indexed(&self, name: &str) -> Option<&str> {
        let field = self.definition.selectable.iter().find(|field| field.name == name);
        field.map(|field| field.stored.as_str())
    }
}

fn text_of(path: Option<&super::json_path::JsonPath>, obj: &Value) -> String {
    // A selectable field is a chain of names, which stays far below the budget.
    match path.and_then(|path| path.first(obj, &mut TreeBudget::new(DOCUMENT)).ok()?) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

/// What the columns of a row may visit and copy together: a few passes over the object. A definition can have thousands of
/// columns that each search or show all of it.
fn row_budget(obj: &Value, columns: usize) -> TreeBudget {
    const PASSES: usize = 8;
    const FREE: usize = 16 << 10;
    let size = TreeSize::of(obj);
    let free = FREE + 64 * columns;

    TreeBudget::new(TreeSize {
        values: free + PASSES * size.values,
        bytes: free + PASSES * size.bytes,
        ..DOCUMENT
    })
}

/// A cell of a Table. It is null if the value does not have the type of the column.
fn cell(ty: &str, found: &Value, now: Timestamp) -> Value {
    match (ty, found) {
        (_, Value::Null) => Value::Null,
        ("string", Value::String(_)) => found.clone(),
        ("string", other) => Value::String(other.to_string()),
        ("integer", Value::Number(number)) => {
            #[expect(
                clippy::cast_possible_truncation,
                reason = "as upstream, an integer column cuts off the fraction"
            )]
            let whole = || number.as_f64().map(|float| float as i64);

            json!(number.as_i64().or_else(whole))
        }
        ("number", Value::Number(_)) | ("boolean", Value::Bool(_)) => found.clone(),
        ("date", Value::String(text)) if text.parse::<Timestamp>().is_ok() => {
            json!(columns::since(text, now))
        }
        ("date", Value::String(_)) => json!("<invalid>"),
        _ => Value::Null,
    }
}
