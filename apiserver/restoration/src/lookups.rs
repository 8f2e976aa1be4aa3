//! What a plan reads from the present cluster once, and keeps for its further objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use kinds::apiextensions::CustomDefinition;
use mvcc::Key;

/// The present definitions that were needed, by their names.
#[derive(Default)]
pub(crate) struct DefinitionLookup(pub(crate) BTreeMap<Arc<str>, Option<Arc<PresentDefinition>>>);

/// A definition whose kind is served.
pub(crate) struct PresentDefinition {
    pub(crate) definition: Arc<CustomDefinition>,
    pub(crate) stored_versions: Vec<String>,
    /// Whether it is known to be as it was, so that it still accepts its earlier objects.
    pub(crate) is_unchanged: bool,
}

/// The kinds that references have named, by API version and kind.
#[derive(Default)]
pub(crate) struct OwnerKinds(pub(crate) BTreeMap<(String, String), OwnerKind>);

#[derive(Clone)]
pub(crate) enum OwnerKind {
    Stored {
        resource: Arc<str>,
        is_namespaced: bool,
        /// The version of the reference if that is served, or else another one.
        api_version: String,
    },
    /// Another API server has the objects, so nothing is known about them.
    Aggregated,
    Gone,
}

/// The present addresses of load balancers.
#[derive(Default)]
pub(crate) struct LoadBalancerAddresses {
    /// The addresses of the nodes, which Services with different ports share.
    pub(crate) of_nodes: Vec<String>,
    /// The Services at each address, with their ports.
    pub(crate) holders: BTreeMap<String, Vec<(Key, Vec<i64>)>>,
}
