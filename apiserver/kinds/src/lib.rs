//! The rules of each built-in kind and of custom resources, as one [`Strategy`] per kind.
//!
//! A strategy sets the defaults that depend on other fields, limits what a client may set or change, and validates with
//! upstream's texts. It also defines the Table columns, the selectable fields and how the kind is deleted. [`write`] calls
//! its methods in the right order for a create or an update.
//!
//! Each API group has a module, such as [`apps`], and [`strategy`] finds the strategy of a resource. The strategies share
//! [`field`] (errors), [`meta`] and [`names`] (metadata), [`columns`] (Tables), [`deletion`] and [`gates`]. Start at
//! [`Strategy`], and then read `core/configmap.rs`, which is one of the smallest.
//!
//! This crate uses no clock, randomness, store or HTTP. The time is an argument, and the caller allocates addresses and ports.
//!
//! Upstream: `pkg/registry`, `pkg/apis`.

pub mod columns;
pub(crate) mod conditions;
pub mod deletion;
mod domain_path;
mod driver;
pub mod field;
pub mod gates;
mod members;
pub mod meta;
pub mod names;
pub mod network;
pub mod preview;
mod promoted;
pub(crate) mod quantity;
pub mod resource;
pub mod selector;
pub mod write;

pub mod admissionregistration;
pub mod apiextensions;
pub mod apiregistration;
pub mod apps;
pub mod authentication;
pub mod authorization;
pub mod autoscaling;
mod batch;
pub mod certificates;
pub mod coordination;
pub mod core;
pub mod discovery;
pub mod events;
pub mod flowcontrol;
pub mod networking;
pub mod node;
pub mod pod_security;
pub mod policy;
pub mod quota;
pub mod rbac;
pub mod resource_claims;
pub mod scheduling;
pub mod storage;

use std::collections::HashMap;
use std::sync::LazyLock;

pub use api_objects::tree;
pub use columns::TableColumn;
pub use gates::FeatureGates;
pub use resource::{ResourceDescriptor, Subresource};

/// An object as a JSON tree, which is its form from decoding to encoding.
pub type Tree = json_tree::Value;

/// The rules of one kind.
///
/// Every method is pure. The defaults are those of a plain object with metadata and nothing else, so a strategy implements
/// only what differs. Methods that return references borrow from the strategy: those of built-in kinds return static data,
/// a kind that is defined at run time returns its own.
pub trait Strategy: Send + Sync {
    /// The resource as discovery names it.
    fn resource(&self) -> &ResourceDescriptor;

    /// The kind and the group that a Status with the reason Invalid names.
    fn error_kind(&self) -> (&str, &str) {
        let resource = self.resource();
        (&resource.kind, &resource.group)
    }

    /// Sets the defaults that depend on other fields. It runs after the static defaults of the schema, on writes and on reads.
    fn default(&self, _object: &mut Tree) {}

    /// Like [`Self::default`], for an update of the status. A kind that then restores the spec may leave out its defaults.
    fn default_status(&self, object: &mut Tree) {
        self.default(object);
    }

    /// Sets the defaults that depend on the result of the preparation. Upstream sets them when it reads the stored object.
    fn settle(&self, _object: &mut Tree) {}

    /// Drops or sets the fields that a client may not choose in a create, such as the status. It runs before validation.
    fn prepare_create(&self, _object: &mut Tree) {}

    /// Runs after [`Self::prepare_create`] if the client has sent no labels, so that all labels come from defaults.
    fn inherit_labels(&self, _object: &mut Tree) {}

    /// Copies from `old` the fields that an update of this subresource may not change.
    fn prepare_update(&self, _sub: Subresource, _new: &mut Tree, _old: &Tree) {}

    /// Sets the timestamps that the server chooses. It runs after the preparation; `old` is absent on create.
    fn stamp(&self, _sub: Subresource, _new: &mut Tree, _old: Option<&Tree>, _now: &str) {}

    /// Returns the message if a create is a bad request. This check comes before all others.
    fn bad_request(&self, _object: &Tree) -> Option<String> {
        None
    }

    /// Validates a new object, including its metadata.
    fn validate(&self, object: &Tree) -> field::FieldErrors;

    /// Validates an update from `old` to `new`, including the metadata.
    fn validate_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> field::FieldErrors;

    /// Like [`Strategy::validate_update`], with warnings about violations that the update does not introduce.
    fn review_update(&self, sub: Subresource, new: &Tree, old: &Tree) -> (field::FieldErrors, Vec<String>) {
        (self.validate_update(sub, new, old), Vec::new())
    }

    /// Warnings for the writer; `old` is absent on create.
    fn warnings(&self, _new: &Tree, _old: Option<&Tree>) -> Vec<String> {
        Vec::new()
    }

    /// Whether an update of the status gets the same warnings as one of the whole object.
    fn status_warns(&self) -> bool {
        false
    }

    /// The deprecation warning that all requests for the kind get.
    fn deprecation(&self) -> Option<&str> {
        None
    }

    /// Columns of the kind's Table.
    fn columns(&self) -> &[TableColumn] {
        columns::PLAIN
    }

    /// The definitions of the columns, for kinds whose columns are defined at run time.
    fn own_columns(&self) -> Option<&Tree> {
        None
    }

    /// The cells of one Table row, in the order of [`Strategy::columns`]. The object is in its stored shape.
    fn row(&self, object: &Tree, _now: jiff::Timestamp) -> Vec<Tree> {
        columns::plain_row(object)
    }

    /// Conditions of one Table row, such as `Completed` of a finished pod.
    fn row_conditions(&self, _object: &Tree) -> Vec<Tree> {
        Vec::new()
    }

    /// Fields a field selector may name, beyond `metadata.name` and `metadata.namespace`.
    fn selectable(&self) -> &'static [&'static str] {
        &[]
    }

    /// The name under which a field that a selector names is indexed, or `None` when selectors may not name it.
    fn stored_field<'a>(&self, field: &'a str) -> Option<&'a str> {
        let is_known = field == "metadata.name"
            || (field == "metadata.namespace" && self.resource().namespaced)
            || self.selectable().contains(&field);

        if is_known { Some(field) } else { None }
    }

    /// The values of the selectable fields of a stored object (without the metadata fields), by their stored names.
    fn attributes(&self, _object: &Tree) -> Vec<(&str, String)> {
        Vec::new()
    }

    /// Whether an update without a resourceVersion overwrites whatever is stored.
    fn allow_unconditional_update(&self) -> bool {
        true
    }

    /// Whether a PUT of a missing object creates it.
    fn create_on_update(&self) -> bool {
        false
    }

    /// Whether an immediate DELETE answers with the object instead of a Status.
    fn returns_deleted_object(&self) -> bool {
        false
    }

    /// The grace period of a deletion in seconds, or `None` if the kind does not support graceful deletion.
    fn graceful_period(&self, _object: &Tree, _requested: Option<i64>) -> Option<i64> {
        None
    }

    /// Whether the garbage collector's finalizers (`orphan`, `foregroundDeletion`) work on this kind.
    fn garbage_collected(&self) -> bool {
        true
    }

    /// Whether a deletion without a propagation policy orphans the dependents, as it does for the oldest kinds.
    fn orphans_by_default(&self) -> bool {
        false
    }

    /// The warning for a deletion without a propagation policy.
    fn orphaning_warning(&self) -> Option<&'static str> {
        None
    }

    /// Converts an object to the form that is stored. Only kinds that two groups or versions share change it.
    fn to_stored(&self, object: Tree) -> Tree {
        object
    }

    /// Returns the error message if an object that is stored in this version cannot be read.
    fn unreadable(&self, _api_version: &str) -> Option<String> {
        None
    }

    /// Returns the error message if objects of this version cannot be stored.
    fn unstorable(&self) -> Option<String> {
        None
    }

    /// Whether the conversion to the stored form also changes the metadata.
    fn converts_metadata(&self) -> bool {
        false
    }

    /// The inverse of [`Strategy::to_stored`].
    #[allow(clippy::wrong_self_convention)] // The strategy is not what is converted.
    fn from_stored(&self, stored: Tree) -> Tree {
        stored
    }
}

/// The strategy of a resource, by its plural name without subresource.
pub fn strategy(group: &str, version: &str, plural: &str) -> Option<&'static dyn Strategy> {
    let key = (group.to_owned(), version.to_owned(), plural.to_owned());
    let index = *REGISTRY.by_resource.get(&key)?;

    Some(REGISTRY.strategies[index])
}

/// Every strategy, in the order of the resource table.
pub fn all() -> &'static [&'static dyn Strategy] {
    &REGISTRY.strategies
}

/// The strategies with an index by (group, version, plural).
struct StrategyRegistry {
    strategies: Vec<&'static dyn Strategy>,
    by_resource: HashMap<(String, String, String), usize>,
}

static REGISTRY: LazyLock<StrategyRegistry> = LazyLock::new(|| {
    let mut strategies = Vec::new();
    strategies.extend(core::strategies());
    strategies.extend(admissionregistration::strategies());
    strategies.extend(apps::strategies());
    strategies.extend(apiextensions::strategies());
    strategies.extend(apiregistration::strategies());
    strategies.extend(authentication::strategies());
    strategies.extend(authorization::strategies());
    strategies.extend(autoscaling::strategies());
    strategies.extend(batch::strategies());
    strategies.extend(certificates::strategies());
    strategies.extend(coordination::strategies());
    strategies.extend(discovery::strategies());
    strategies.extend(events::strategies());
    strategies.extend(node::strategies());
    strategies.extend(policy::strategies());
    strategies.extend(rbac::strategies());
    strategies.extend(scheduling::strategies());
    strategies.extend(storage::strategies());
    strategies.extend(flowcontrol::strategies());
    strategies.extend(networking::strategies());
    strategies.extend(resource_claims::strategies());
    strategies.extend(promoted::strategies());

    strategies.sort_by_key(|strategy| strategy.resource().position);

    let mut by_resource = HashMap::with_capacity(strategies.len());

    for (index, strategy) in strategies.iter().enumerate() {
        let resource = strategy.resource();
        let key = (
            resource.group.clone(),
            resource.version.clone(),
            resource.plural.clone(),
        );

        let previous = by_resource.insert(key, index);
        assert!(previous.is_none(), "two strategies claim one resource");
    }

    StrategyRegistry {
        strategies,
        by_resource,
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_strategy_is_found_by_its_resource() {
        for strategy in all() {
            let resource = strategy.resource();

            let found =
                super::strategy(&resource.group, &resource.version, &resource.plural).expect("registered");

            assert_eq!(found.resource().kind, resource.kind);
        }

        assert!(strategy("", "v1", "unicorns").is_none());
    }
}
