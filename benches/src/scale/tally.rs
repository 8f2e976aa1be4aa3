//! What all simulated nodes have counted.

use std::sync::atomic::AtomicUsize;

#[derive(Default)]
pub(super) struct NodeCounters {
    /// Running pods before and after the rollout.
    pub(super) running: [AtomicUsize; 2],
    /// Watches that are open and have had their initial state.
    pub(super) watching: AtomicUsize,
    pub(super) relists: AtomicUsize,
    pub(super) refused_renewals: AtomicUsize,
    /// How often a node has found itself marked as lost.
    pub(super) lost: AtomicUsize,
}
