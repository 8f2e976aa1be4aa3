//! Returns the fields that a revert changes to their earlier managers. Pure.
//!
//! If the revert owned them, the next server-side apply of the tool that deploys the object would conflict with it.

use kinds::tree;
use schema::fields::{self, FieldManager, ManagerOperation};
use schema::{Schema, Tree};

const MANAGERS: &str = "metadata.managedFields";

/// The versions of an object between which a revert chooses.
pub(super) struct RevertedVersions<'a> {
    pub(super) present: &'a Tree,
    pub(super) earlier: &'a Tree,
}

/// Sets the managers of the object that a revert writes at `time`. The fields that it leaves alone, such as the status and the
/// finalizers, keep their present managers.
pub(super) fn hand_back(schema: &Schema, object: &mut Tree, versions: &RevertedVersions<'_>, time: &str) {
    tree::carry_over(object, versions.present, MANAGERS);
    let changes = fields::compare(schema, versions.present, object);
    let mut managers = managers_of(versions.present);

    // An object without managers is not tracked.
    if changes.is_empty() || managers.is_empty() {
        return;
    }

    let written = changes.added.union(&changes.modified);
    let changed = written.union(&changes.removed);

    for manager in &mut managers {
        manager.fields = manager.fields.difference(&changed);
    }

    for mut earlier in managers_of(versions.earlier) {
        earlier.fields = earlier.fields.intersection(&written);
        earlier.time = Some(time.to_owned());

        if earlier.fields.is_empty() {
            continue;
        }

        match managers.iter_mut().find(|manager| is_same(manager, &earlier)) {
            Some(manager) => {
                manager.fields = manager.fields.union(&earlier.fields);
                manager.time = earlier.time;
            }
            None => managers.push(earlier),
        }
    }

    let encoded = fields::encode_managers(managers);
    tree::remove(object, MANAGERS);

    if !encoded.is_null() {
        tree::set(object, MANAGERS, encoded);
    }
}

/// Invalid entries count as none, as in every other write.
fn managers_of(object: &Tree) -> Vec<FieldManager> {
    fields::decode_managers(&object["metadata"]["managedFields"]).unwrap_or_default()
}

/// A manager that applies has one entry for all versions of the API.
fn is_same(one: &FieldManager, other: &FieldManager) -> bool {
    one.name == other.name
        && one.operation == other.operation
        && one.subresource == other.subresource
        && (one.operation == ManagerOperation::Apply || one.api_version == other.api_version)
}
