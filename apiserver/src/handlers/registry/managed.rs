//! Updates managedFields for create and update requests. Decides which fields a request cannot own; the crate
//! `schema` calculates the ownership.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/managedfields`.

use super::body::ExpectedKind;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::request::options::WriteOptions;
use crate::resources::storage::managed::reset_fields;
use crate::state::context::RequestContext;
use kinds::{Subresource, tree};
use schema::fields::{self, FieldSet, ManagedUpdate, VersionedUpdate};
use schema::{JsonObject, Schema, Tree};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Records the field manager that creates an object. An undeleted object keeps those that it had.
pub(crate) fn on_create(
    context: &RequestContext,
    kind: &ServedKind,
    options: &WriteOptions,
    wanted: &mut Tree,
) {
    if !keeps_managers(context) {
        record(context, kind, Subresource::None, options, wanted, None);
    }
}

/// Records the field manager that updates an object.
pub(super) fn on_update(
    context: &RequestContext,
    kind: &ServedKind,
    sub: Subresource,
    options: &WriteOptions,
    wanted: &mut Tree,
    old: &Tree,
) {
    record(context, kind, sub, options, wanted, Some(old));
}

/// Records the field manager that updates a scale, in the managedFields of the scale.
pub(super) fn on_scale(
    context: &RequestContext,
    expected: ExpectedKind<'_>,
    options: &WriteOptions,
    wanted: &mut Tree,
    old: &Tree,
) {
    let write = ManagedUpdate {
        manager: &manager(context, options),
        api_version: &expected.api_version(),
        subresource: Subresource::Scale.as_str(),
        time: &clock::seconds(context.now),
        reset: &FieldSet::default(),
        others: &[],
    };

    fields::update_managers(expected.schema, Some(old), wanted, &write);
}

/// Records the field manager of an object that a subresource returns and does not store.
pub(super) fn on_request(
    context: &RequestContext,
    expected: ExpectedKind<'_>,
    sub: Subresource,
    options: &WriteOptions,
    wanted: &mut Tree,
) {
    let write = ManagedUpdate {
        manager: &manager(context, options),
        api_version: &expected.api_version(),
        subresource: sub.as_str(),
        time: &clock::seconds(context.now),
        reset: &FieldSet::default(),
        others: &[],
    };

    fields::update_managers(expected.schema, None, wanted, &write);
}

fn keeps_managers(context: &RequestContext) -> bool {
    context
        .staging
        .as_ref()
        .is_some_and(|staging| staging.keeps_managers)
}

fn manager<'a>(context: &'a RequestContext, options: &'a WriteOptions) -> Cow<'a, str> {
    if options.field_manager.is_empty() {
        context.user_agent_manager()
    } else {
        Cow::Borrowed(&options.field_manager)
    }
}

fn record(
    context: &RequestContext,
    kind: &ServedKind,
    sub: Subresource,
    options: &WriteOptions,
    wanted: &mut Tree,
    old: Option<&Tree>,
) {
    // Otherwise the writer would own fields that are never stored.
    drop_preview_fields(context, &kind.schema, wanted, old);

    if sub == Subresource::None {
        context.catalog.gates.set_defaults(&kind.resource, wanted, old);
    }

    // A revert has decided on the managers.
    if keeps_managers(context) {
        return;
    }

    let others: Vec<(&ServedKind, Tree, Tree)> = old.map_or_else(Vec::new, |old| {
        context
            .catalog
            .other_versions(kind)
            .filter(|other| {
                has_managers_of(other, old) || (kind.translation.is_none() && has_managers_of(other, wanted))
            })
            .filter_map(|other| {
                let in_version = |tree| context.translated.in_version(kind, other, tree);
                let old = in_version(old);
                let wanted = in_version(wanted);
                Some((other, old?, wanted?))
            })
            .collect()
    });

    let others: Vec<VersionedUpdate<'_>> = others
        .iter()
        .map(|(other, old, new)| VersionedUpdate {
            api_version: &other.api_version,
            schema: &other.schema,
            old,
            new,
        })
        .collect();

    let write = ManagedUpdate {
        manager: &manager(context, options),
        api_version: &kind.api_version,
        subresource: sub.as_str(),
        time: &clock::seconds(context.now),
        reset: reset_fields(kind, sub),
        others: &others,
    };

    fields::update_managers(&kind.schema, old, wanted, &write);
}

/// Removes the fields of the next release whose gates are off, and warns the client.
pub(super) fn drop_preview_fields(
    context: &RequestContext,
    schema: &Schema,
    wanted: &mut Tree,
    old: Option<&Tree>,
) {
    if let Some(warning) = context.catalog.gates.drop_preview_fields(schema, wanted, old) {
        context.warnings.add(warning);
    }
}

/// Whether an object has field managers of a version.
fn has_managers_of(kind: &ServedKind, object: &Tree) -> bool {
    let mut managers = tree::list_at(object, "metadata.managedFields").iter();
    managers.any(|manager| tree::str_at(manager, "apiVersion") == kind.api_version)
}

/// Keeps the old managedFields if the update changes only timestamps in them, so that nothing is written. Returns whether the objects
/// are equal now.
pub(super) fn keep_times(wanted: &mut Tree, old: &Tree) -> bool {
    let metadata = &wanted["metadata"];
    let before = &old["metadata"];

    if !same_except(wanted, old, "metadata") || !same_except(metadata, before, "managedFields") {
        return false;
    }

    let managers = metadata.get("managedFields");
    let before = before.get("managedFields");

    if managers == before {
        return true;
    }

    if same_managers(managers.unwrap_or(&Tree::Null), before.unwrap_or(&Tree::Null)) {
        tree::carry_over(wanted, old, "metadata.managedFields");
    }

    wanted["metadata"] == old["metadata"]
}

/// Whether two maps are equal apart from one member. It begins with the last one, because most updates change the status.
fn same_except(one: &Tree, other: &Tree, except: &str) -> bool {
    let members = |tree| {
        Tree::as_object(tree)
            .into_iter()
            .flat_map(JsonObject::members)
            .rev()
    };

    let [one, other] = [one, other].map(|tree| members(tree).filter(|(key, _)| key.as_str() != except));
    one.eq(other)
}

fn same_managers(wanted: &Tree, old: &Tree) -> bool {
    let mut wanted = items(wanted);
    let old = items(old);

    // Only the order by time can differ, so an entry is compared with those of its manager.
    let mut before: BTreeMap<_, Vec<&Tree>> = BTreeMap::new();
    let is_as_long = wanted.len() == old.len();
    old.for_each(|entry| before.entry(identity(entry)).or_default().push(entry));

    is_as_long
        && wanted.all(|entry| {
            before
                .get(&identity(entry))
                .is_some_and(|all| all.iter().any(|other| same_except(entry, other, "time")))
        })
}

fn identity(entry: &Tree) -> [&str; 4] {
    ["manager", "operation", "apiVersion", "subresource"].map(|name| tree::str_at(entry, name))
}

fn items(tree: &Tree) -> std::slice::Iter<'_, Tree> {
    tree.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// Removes the resourceVersion of the stored object, so that the one from the request applies.
pub(super) fn without_revision(tree: &mut Tree) {
    tree::remove(tree, "metadata.resourceVersion");
}
