//! Updates the stored default roles and bindings to those of this version.
//!
//! Only what is missing is added, so that rules and subjects added by an administrator remain. An object with the
//! annotation `autoupdate: "false"` is not changed.
//!
//! Upstream: `k8s.io/component-helpers/auth/rbac/reconciliation`.

use crate::Tree;
use crate::rbac::{PolicyRule, covers};

const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";

/// The change that a stored role or binding needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileOperation {
    /// No change.
    Keep,
    /// Replace the object with this one.
    Update(Tree),
    /// The binding refers to another role, which cannot be changed. Delete it and create this one.
    Recreate(Tree),
}

/// Compares a stored role or binding with the default object of the same kind and name.
pub fn reconcile(stored: &Tree, shipped: &Tree) -> ReconcileOperation {
    if stored["metadata"]["annotations"][AUTOUPDATE] == "false" {
        return ReconcileOperation::Keep;
    }

    if stored["roleRef"] != shipped["roleRef"] {
        return ReconcileOperation::Recreate(shipped.clone());
    }

    let mut merged = stored.clone();

    for field in ["labels", "annotations"] {
        merge(&mut merged["metadata"], field, &shipped["metadata"][field]);
    }

    if shipped["roleRef"].is_null() {
        add_rules(&mut merged, shipped);
        add_selectors(&mut merged, shipped);
    } else {
        add_missing(&mut merged, "subjects", items(&shipped["subjects"]));
    }

    if merged == *stored {
        ReconcileOperation::Keep
    } else {
        ReconcileOperation::Update(merged)
    }
}

/// Adds missing keys. Existing values remain.
fn merge(metadata: &mut Tree, field: &str, wanted: &Tree) {
    let Some(wanted) = wanted.as_object() else { return };

    for (key, value) in wanted {
        if metadata[field].get(key).is_none() {
            metadata[field][key] = value.clone();
        }
    }
}

/// Adds missing rules. The rules of an aggregated role come from the roles that it aggregates, so that it gets none.
fn add_rules(merged: &mut Tree, shipped: &Tree) {
    if shipped["aggregationRule"].is_object() && merged["aggregationRule"].is_object() {
        return;
    }

    let missing = covers(&PolicyRule::of_role(merged), &PolicyRule::of_role(shipped));
    let missing: Vec<Tree> = missing.iter().map(PolicyRule::to_tree).collect();
    add_missing(merged, "rules", &missing);
}

fn add_selectors(merged: &mut Tree, shipped: &Tree) {
    let wanted = &shipped["aggregationRule"];

    if wanted.is_object() {
        let selectors = items(&wanted["clusterRoleSelectors"]).to_vec();
        add_missing(&mut merged["aggregationRule"], "clusterRoleSelectors", &selectors);
    } else if merged["aggregationRule"].is_object() {
        merged
            .as_object_mut()
            .expect("a role is an object")
            .remove("aggregationRule");
    }
}

fn add_missing(owner: &mut Tree, field: &str, wanted: &[Tree]) {
    let have = items(&owner[field]).to_vec();

    let missing: Vec<Tree> = wanted
        .iter()
        .filter(|item| !have.contains(item))
        .cloned()
        .collect();

    if !missing.is_empty() {
        owner[field] = [have, missing].concat().into();
    }
}

fn items(tree: &Tree) -> &[Tree] {
    tree.as_array().map(Vec::as_slice).unwrap_or_default()
}
