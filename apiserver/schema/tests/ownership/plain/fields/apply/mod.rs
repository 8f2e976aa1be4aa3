//! Server-side apply: a configuration contains exactly the fields that its manager wants to determine.

mod check;
mod conflict;
mod kubectl;
mod merge;
mod prune;
pub mod scale;

use std::collections::BTreeMap;

use super::compare::compare;
use super::managers::{Manager, decode_managers, encode_managers, never_owned, put_managers, take_managers};
use super::of;
use super::set::Set;
pub use conflict::Conflicts;
use schema::Schema;
use schema::fields::Operation;
use schema::fields::apply::{Applied, Apply, Convert};
use schema::{Object, Tree, decode};

const BEFORE_FIRST_APPLY: &str = "before-first-apply";

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error("{0}")]
    Unfit(String),
    #[error("{0}")]
    Malformed(String),
    #[error("{0}")]
    Conflicts(Conflicts),
}

pub fn apply(
    schema: &Schema,
    live: &Tree,
    config: &Tree,
    apply: &Apply<'_, '_>,
) -> Result<Applied, ApplyError> {
    check_kind(config, apply)?;
    let config = normal(config);
    let mut bare = live.clone();
    let managers = match take_managers(&mut bare) {
        None | Some(Tree::Null) => Vec::new(),
        Some(managers) => decode_managers(&managers)
            .map_err(|why| ApplyError::Malformed(format!("failed to decode managed fields: {why}")))?,
    };
    let attempt = Attempt { schema, live: &bare, config: &config, apply };
    let managers = if managers.is_empty() { attempt.before_first() } else { managers };
    let outcome = match attempt.run(&managers, apply.force) {
        Err(ApplyError::Conflicts(conflicts)) if apply.manager == kubectl::MANAGER => {
            kubectl::left_over(schema, &bare, &attempt.api_version(), conflicts)?;
            attempt.run(&managers, true)
        }
        outcome => outcome,
    };
    let (merged, managers) = outcome?;
    let called = attempt.called();
    let changed = merged.is_some();
    let mut object = merged.unwrap_or(bare);
    if changed {
        decode::conform(schema, &mut object).map_err(|why| {
            ApplyError::Malformed(format!("failed to convert new typed object ({called}) to object: {why}"))
        })?;
    }
    if apply.manager == kubectl::MANAGER {
        kubectl::follow(&mut object, &config);
    }
    let encoded = encode_managers(managers);
    if !encoded.is_null() {
        put_managers(&mut object, encoded);
    }
    Ok(Applied { object, changed })
}

fn check_kind(config: &Tree, apply: &Apply<'_, '_>) -> Result<(), ApplyError> {
    let text = |name: &str| config.get(name).and_then(Tree::as_str).unwrap_or_default();
    let (api_version, mut kind) = (text("apiVersion"), text("kind"));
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
    Err(ApplyError::Unfit(format!("invalid object type: {group}/{version}, Kind={kind}")))
}

fn normal(tree: &Tree) -> Tree {
    match tree {
        Tree::Object(object) => {
            Tree::Object(values::object(object.iter().map(|(key, value)| (key.clone(), normal(value)))))
        }
        Tree::Array(items) => Tree::Array(items.iter().map(normal).collect()),
        Tree::Number(number) => match number.as_f64() {
            #[expect(clippy::cast_possible_truncation, reason = "whole and small enough for an i64")]
            Some(float) if number.is_f64() && float.fract() == 0.0 && float.abs() < 9e15 => {
                Tree::from(float as i64)
            }
            _ => tree.clone(),
        },
        other => other.clone(),
    }
}

struct Attempt<'a, 's> {
    schema: &'a Schema,
    live: &'a Tree,
    config: &'a Tree,
    apply: &'a Apply<'a, 's>,
}

impl Attempt<'_, '_> {
    fn run(&self, managers: &[Manager], force: bool) -> Result<(Option<Tree>, Vec<Manager>), ApplyError> {
        let given = self.config.pointer("/metadata/managedFields");
        if given.is_some_and(Tree::is_array) {
            return Err(ApplyError::Unfit("metadata.managedFields must be nil".to_owned()));
        }
        check::check(self.schema, self.config).map_err(|why| {
            ApplyError::Malformed(format!("failed to create typed patch object ({}): {why}", self.called()))
        })?;
        let mut managers = self.reconciled(managers);
        let last = managers.iter().position(|manager| manager.is_same(&self.applier(Set::default())));
        let last = last.map(|at| managers.remove(at));
        let mut applier =
            self.applier(of(self.schema, self.config).recursive_difference(&Set::of(self.apply.reset)));
        let mut merged = merge::merge(self.schema, self.live, self.config);
        managers.push(applier.clone());
        if let Some(last) = &last {
            let version = self.api_version();
            merged = prune::prune(self.schema, merged, &version, last, &managers, self.apply.convert);
        }
        managers.pop();
        self.settle(&mut managers, &merged, force)?;
        applier.fields = applier.fields.difference(never_owned());
        let changed = merged != *self.live;
        applier.time =
            if changed { Some(self.apply.time.to_owned()) } else { last.and_then(|last| last.time) };
        if !applier.fields.is_empty() {
            managers.push(applier);
        }
        Ok((changed.then_some(merged), managers))
    }

    fn settle(&self, managers: &mut Vec<Manager>, merged: &Tree, force: bool) -> Result<(), ApplyError> {
        let mut comparisons: Vec<(String, super::Comparison)> = Vec::new();
        let mut contested: Vec<(Manager, Set)> = Vec::new();
        let mut kept: Vec<Manager> = Vec::with_capacity(managers.len());
        for mut manager in std::mem::take(managers) {
            let at = match comparisons.iter().position(|(version, _)| *version == manager.api_version) {
                Some(at) => at,
                None => {
                    // A manager for a version that no longer exists loses its fields.
                    let Some((schema, live)) = self.in_version(self.live, &manager.api_version) else {
                        continue;
                    };
                    let Some((_, new)) = self.in_version(merged, &manager.api_version) else { continue };
                    let changes = compare(schema, &live, &new);
                    let changes = if manager.api_version == self.api_version() {
                        changes.without(&Set::of(self.apply.reset))
                    } else {
                        changes.without_in_other_version(
                            schema,
                            self.apply.subresource,
                            &Set::of(self.apply.reset),
                        )
                    };
                    comparisons.push((manager.api_version.clone(), changes));
                    comparisons.len() - 1
                }
            };
            let changes = &comparisons[at].1;
            let conflict = manager
                .fields
                .intersection(&changes.modified)
                .union(&manager.fields.intersection(&changes.added));
            manager.fields = manager.fields.difference(&conflict).difference(&changes.removed);
            if !conflict.is_empty() {
                contested.push((manager.clone(), conflict));
            }
            if !manager.fields.is_empty() {
                kept.push(manager);
            }
        }
        if !force && let Some(conflicts) = Conflicts::of(contested) {
            return Err(ApplyError::Conflicts(conflicts));
        }
        *managers = kept;
        Ok(())
    }

    fn reconciled(&self, managers: &[Manager]) -> Vec<Manager> {
        let own = self.api_version();
        let mut schemas = BTreeMap::from([(own.as_str(), Some(self.schema))]);
        let reconciled = managers.iter().filter_map(|manager| {
            let find = || self.in_version(self.live, &manager.api_version).map(|(schema, _)| schema);
            let schema = (*schemas.entry(&manager.api_version).or_insert_with(find))?;
            Some(Manager { fields: manager.fields.reconciled(schema), ..manager.clone() })
        });
        reconciled.collect()
    }

    fn before_first(&self) -> Vec<Manager> {
        let changes =
            compare(self.schema, &decode::zero(self.schema), self.live).without(&Set::of(self.apply.reset));
        let fields = changes.modified.union(&changes.added).difference(never_owned());
        if fields.is_empty() {
            return Vec::new();
        }
        vec![Manager {
            name: BEFORE_FIRST_APPLY.to_owned(),
            operation: Operation::Update,
            api_version: self.api_version(),
            subresource: self.apply.subresource.to_owned(),
            time: Some(self.apply.time.to_owned()),
            fields,
        }]
    }

    fn applier(&self, fields: Set) -> Manager {
        Manager {
            name: self.apply.manager.to_owned(),
            operation: Operation::Apply,
            api_version: self.api_version(),
            subresource: self.apply.subresource.to_owned(),
            time: None,
            fields,
        }
    }

    fn in_version(&self, object: &Tree, version: &str) -> Option<(&Schema, Tree)> {
        if version == self.api_version() {
            return Some((self.schema, object.clone()));
        }
        (self.apply.convert)(object, &self.api_version(), version)
    }

    fn api_version(&self) -> String {
        let Apply { group, version, .. } = self.apply;
        if group.is_empty() { (*version).to_owned() } else { format!("{group}/{version}") }
    }

    fn called(&self) -> String {
        let text = |name: &str| {
            let metadata = self.config.get("metadata").and_then(Tree::as_object);
            metadata
                .and_then(|metadata: &Object| metadata.get(name))
                .and_then(Tree::as_str)
                .unwrap_or_default()
        };
        let Apply { group, version, kind, .. } = self.apply;
        format!("{}/{}; {group}/{version}, Kind={kind}", text("namespace"), text("name"))
    }
}
