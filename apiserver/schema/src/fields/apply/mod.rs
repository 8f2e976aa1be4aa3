//! Server-side apply: a configuration contains exactly the fields that its manager wants to determine.
//!
//! This module determines the new object, the owners of its fields and the conflicts. It does not set defaults,
//! validate or read the clock.
//!
//! ```text
//! object {a: 1, b: 2}   m owns a b
//! m applies {a: 3}      ->  {a: 3}         m owns a; b had no other owner and is removed
//! n applies {a: 4}      ->  conflict: m owns .a
//! n applies {a: 3}      ->  {a: 3}         m and n share a
//! ```
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/managedfields`, `sigs.k8s.io/structured-merge-diff/v6/merge`.

mod check;
mod conflict;
mod kubectl;
mod merge;
mod overlay;
mod prune;
pub mod scale;

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::compare::{changes, reset_in_other_version};
use super::extract;
use super::managers::{name_or_unknown, never_owned, put_managers_if_any, take_managers};
use super::record::{self, ManagerHeader, ManagerOperation, ManagerRecord};
use super::set::{FieldSet, GAINED, MEMBER};
use crate::decode::TypeError;
use crate::node::Schema;
use crate::patch::restore_error;
use crate::{JsonObject, Tree, decode, double};
pub use conflict::{FieldConflict, FieldConflicts};
pub use overlay::overlay;

/// The manager that owns the existing fields of an object without managers, from the first apply on.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// Converts an object between versions: `convert(object, from, to)`, where versions are `group/version`. Returns `None`
/// if a version is not served. The lifetime `'s` is that of the schemas of all versions.
pub type ConvertFn<'a, 's> = &'a dyn Fn(&Tree, &str, &str) -> Option<(&'s Schema, Tree)>;

/// An apply request.
#[derive(Clone, Copy)]
pub struct ApplyRequest<'a, 's> {
    /// The name of the manager. An empty name is replaced by `unknown`.
    pub manager: &'a str,
    /// Whether to take over fields from other managers instead of returning a conflict.
    pub force: bool,
    /// The API group of the kind.
    pub group: &'a str,
    /// The API version of the kind.
    pub version: &'a str,
    /// The kind.
    pub kind: &'a str,
    /// The subresource that is applied to, or empty.
    pub subresource: &'a str,
    /// The current time in RFC 3339 with whole seconds.
    pub time: &'a str,
    /// The fields that this endpoint resets. A manager does not become their owner.
    pub reset: &'a FieldSet,
    /// Converts the object to other versions.
    pub convert: ConvertFn<'a, 's>,
    /// Whether the live object is known to be conformed, so that only the changed parts of the result have to be.
    pub is_conformed: bool,
}

/// The result of an apply.
#[derive(Debug, Clone, PartialEq)]
pub struct AppliedObject {
    /// The new object, conformed and with its managers.
    pub object: Tree,
    /// Whether values have changed, not only ownership. In this case, the caller has to set defaults.
    pub changed: bool,
}

/// The reason why an apply is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The configuration does not belong to this endpoint.
    #[error("{0}")]
    Unfit(String),
    /// The configuration does not conform to its schema, or the result cannot be converted to the kind.
    #[error("{0}")]
    Malformed(String),
    /// Other managers own some of the fields with other values.
    #[error("{0}")]
    Conflicts(FieldConflicts),
}

/// Applies a configuration to the live object, or to an empty one (`decode::zero`) if there is none.
pub fn apply(
    schema: &Schema,
    live: &Tree,
    config: &Tree,
    apply: &ApplyRequest<'_, '_>,
) -> Result<AppliedObject, ApplyError> {
    check_kind(config, apply)?;

    let config = if has_doubles(config) {
        Cow::Owned(double::normal(config))
    } else {
        Cow::Borrowed(config)
    };

    let mut bare = live.clone();
    let stored = take_managers(&mut bare).unwrap_or_default();
    let ApplyRequest { group, version, .. } = *apply;

    let api_version = if group.is_empty() {
        version.to_owned()
    } else {
        [group, "/", version].concat()
    };

    let attempt = ApplyContext {
        schema,
        live: &bare,
        stored: &stored,
        config: &config,
        apply,
        api_version: &api_version,
    };

    let (merged, managers) = match attempt.run(apply.force) {
        Err(ApplyError::Conflicts(conflicts)) if apply.manager == kubectl::MANAGER => {
            kubectl::left_over(schema, &bare, &api_version, conflicts)?;
            attempt.run(true)?
        }
        outcome => outcome?,
    };

    let changed = merged.is_some();

    let mut object = match merged {
        Some(mut object) => {
            let known = if apply.is_conformed { &bare } else { &Tree::Null };
            decode::conform_changes(schema, &mut object, known).map_err(|why| attempt.unconverted(why))?;
            object
        }
        None => bare,
    };

    if apply.manager == kubectl::MANAGER {
        kubectl::follow(&mut object, &config);
    }

    put_managers_if_any(&mut object, managers);
    Ok(AppliedObject { object, changed })
}

/// Checks that the configuration has the kind of the endpoint.
fn check_kind(config: &Tree, apply: &ApplyRequest<'_, '_>) -> Result<(), ApplyError> {
    let text = |name: &str| config.get(name).and_then(Tree::as_str).unwrap_or_default();
    let api_version = text("apiVersion");
    let mut kind = text("kind");

    let (group, version) = match api_version.split_once('/') {
        None => ("", api_version),
        Some((_, version)) if version.contains('/') => {
            kind = "";
            ("", "")
        }
        Some(parts) => parts,
    };

    if (group, version, kind) == (apply.group, apply.version, apply.kind) {
        return Ok(());
    }

    Err(ApplyError::Unfit(format!(
        "invalid object type: {group}/{version}, Kind={kind}"
    )))
}

fn has_doubles(tree: &Tree) -> bool {
    match tree {
        Tree::Object(object) => object.values().any(has_doubles),
        Tree::Array(items) => items.iter().any(has_doubles),
        other => other.is_f64(),
    }
}

struct ApplyContext<'a, 's> {
    schema: &'a Schema,
    /// The live object without its managers.
    live: &'a Tree,
    /// Its managers.
    stored: &'a Tree,
    config: &'a Tree,
    apply: &'a ApplyRequest<'a, 's>,
    /// The `group/version` of the request.
    api_version: &'a str,
}

impl<'a> ApplyContext<'a, '_> {
    /// Returns the new object if values have changed, and the new managers.
    fn run(&self, force: bool) -> Result<(Option<Tree>, Tree), ApplyError> {
        let mut managers = record::decode(self.stored)
            .map_err(|why| ApplyError::Malformed(format!("failed to decode managed fields: {why}")))?;

        if self.config["metadata"]["managedFields"].is_array() {
            return Err(ApplyError::Unfit("metadata.managedFields must be nil".to_owned()));
        }

        check::check(self.schema, self.config).map_err(|why| {
            ApplyError::Malformed(format!(
                "failed to create typed patch object ({}): {why}",
                self.called()
            ))
        })?;

        if managers.is_empty() {
            managers.extend(self.before_first());
        }

        self.reconcile(&mut managers);
        let head = self.head(name_or_unknown(self.apply.manager), ManagerOperation::Apply);
        let last = managers.iter().position(|manager| manager.head().is_same(&head));
        let mut last = last.map(|at| managers.remove(at));
        let applied = extract::outside(self.schema, self.config, self.apply.reset);

        let merge::MergedObject {
            object: mut merged,
            has_hollows,
        } = merge::merge(self.schema, self.live, self.config, self.apply.reset);

        if let Some(last) = &mut last {
            // Most applies repeat all fields of the previous one. Only a conversion or a hollow field could then lose one of them.
            let is_converted = |manager: &ManagerRecord<'_>| manager.head().api_version != self.api_version;
            let converts = is_converted(last) || managers.iter().any(is_converted);

            if converts || has_hollows || last.fields().exceeds(MEMBER, &applied) {
                merged = Cow::Owned(self.pruned(merged.into_owned(), last, &mut managers, &applied));
            }
        }

        self.settle(&mut managers, &merged, force)?;
        let changed = *merged != *self.live;

        let mut applier = last
            .unwrap_or_else(|| ManagerRecord::new(ManagerHeader { time: None, ..head }, FieldSet::default()));

        applier.set_head(if changed {
            head
        } else {
            ManagerHeader {
                time: applier.head().time,
                ..head
            }
        });

        applier.set_text(FieldSet::default().text_after(&applied, never_owned()));
        managers.push(applier);
        Ok((changed.then(|| merged.into_owned()), record::encode(managers)))
    }

    /// Removes the fields that the manager no longer applies, and that no other manager owns.
    fn pruned(
        &self,
        merged: Tree,
        last: &mut ManagerRecord<'_>,
        others: &mut [ManagerRecord<'_>],
        applied: &FieldSet,
    ) -> Tree {
        let mut owned = BTreeMap::from([(self.api_version, vec![applied.clone()])]);

        for other in others {
            owned
                .entry(other.head().api_version)
                .or_default()
                .push(other.fields().clone());
        }

        let owned = owned
            .into_iter()
            .map(|(version, sets)| (version, FieldSet::union_of(sets)))
            .collect();

        let steps = prune::PruneContext {
            schema: self.schema,
            version: self.api_version,
            convert: self.apply.convert,
        };

        steps.prune(merged, last.head().api_version, last.fields(), owned)
    }

    /// Removes the changed fields from the other managers, or returns a conflict. Fields that no longer exist lose
    /// their owners in any case.
    fn settle(
        &self,
        managers: &mut Vec<ManagerRecord<'a>>,
        merged: &Tree,
        force: bool,
    ) -> Result<(), ApplyError> {
        let mut versions: BTreeMap<&str, Option<FieldSet>> = BTreeMap::new();
        let mut contested = Vec::new();

        managers.retain_mut(|manager| {
            let head = manager.head();

            let changes = versions
                .entry(head.api_version)
                .or_insert_with(|| self.changes(merged, head.api_version));

            // A manager for a version that no longer exists loses its fields.
            let Some(changes) = changes else { return false };

            if !force && manager.fields().meets(changes) {
                contested.push(head.with(manager.fields().marked_in(changes, GAINED)));
            }

            manager.lose(changes);
            true
        });

        FieldConflicts::of(contested).map_or(Ok(()), |conflicts| Err(ApplyError::Conflicts(conflicts)))
    }

    /// Returns what the apply changes in one version.
    fn changes(&self, merged: &Tree, version: &str) -> Option<FieldSet> {
        let ApplyRequest {
            subresource,
            reset,
            convert,
            ..
        } = *self.apply;

        if version == self.api_version {
            return Some(changes(self.schema, self.live, merged, reset.level()));
        }

        let (schema, live) = convert(self.live, self.api_version, version)?;
        let (_, new) = convert(merged, self.api_version, version)?;

        Some(changes(
            schema,
            &live,
            &new,
            reset_in_other_version(schema, subresource, reset),
        ))
    }

    /// Replaces paths inside of values that the current schema treats as atomic. Leaves out managers whose version no
    /// longer exists.
    fn reconcile(&self, managers: &mut Vec<ManagerRecord<'a>>) {
        let mut schemas = BTreeMap::new();

        managers.retain_mut(|manager| {
            let version = manager.head().api_version;

            let find =
                || (self.apply.convert)(self.live, self.api_version, version).map(|(schema, _)| schema);

            let schema = if version == self.api_version {
                Some(self.schema)
            } else {
                *schemas.entry(version).or_insert_with(find)
            };

            schema.inspect(|schema| manager.reconcile(schema)).is_some()
        });
    }

    /// Returns the manager that owns all fields of an object without managers.
    fn before_first(&self) -> Option<ManagerRecord<'a>> {
        let changes = changes(
            self.schema,
            &decode::zero(self.schema),
            self.live,
            self.apply.reset.level(),
        );

        let fields = changes.marked_in(&changes, GAINED).difference(never_owned());

        (!fields.is_empty())
            .then(|| ManagerRecord::new(self.head(BEFORE_FIRST_APPLY, ManagerOperation::Update), fields))
    }

    fn head(&self, name: &'a str, operation: ManagerOperation) -> ManagerHeader<'a> {
        let ApplyRequest {
            subresource, time, ..
        } = *self.apply;

        ManagerHeader {
            name,
            operation,
            api_version: self.api_version,
            subresource,
            time: Some(time),
        }
    }

    /// Returns the error for a result that does not have the form of its kind.
    fn unconverted(&self, why: TypeError) -> ApplyError {
        let called = self.called();

        let ApplyRequest {
            group, version, kind, ..
        } = self.apply;

        ApplyError::Malformed(if self.schema.custom.is_some() {
            format!("failed to convert new typed object ({called}) to object: {why}")
        } else {
            format!(
                "failed to convert new object ({called}) to proper version: \
                 unable to convert unstructured object to {group}/{version}, Kind={kind}: {}",
                restore_error(why)
            )
        })
    }

    /// Returns the name of the configuration in error messages: `ns/name; apps/v1, Kind=Deployment`.
    fn called(&self) -> String {
        let text = |name: &str| {
            let metadata = self.config.get("metadata").and_then(Tree::as_object);

            metadata
                .and_then(|metadata: &JsonObject| metadata.get(name))
                .and_then(Tree::as_str)
                .unwrap_or_default()
        };

        let ApplyRequest {
            group, version, kind, ..
        } = self.apply;

        format!(
            "{}/{}; {group}/{version}, Kind={kind}",
            text("namespace"),
            text("name")
        )
    }
}

#[cfg(test)]
mod tests;
