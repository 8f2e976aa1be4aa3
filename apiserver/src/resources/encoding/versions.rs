//! Cache of custom resources in versions that a webhook has converted them to. Decides only which answers are equal.

use crate::resources::encoding::cache::{CacheWeight, ShardedCache};
use mvcc::Entry;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Size of the cache: 10,000 objects of 3 KiB.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// The key of a converted object. A revision identifies one version of one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct VersionKey {
    pub(crate) revision: u64,
    /// The ID of the served kind, which changes with its definition.
    pub(crate) kind: u32,
}

/// The place of a converted object.
#[derive(Clone)]
pub(crate) struct VersionSlot {
    pub(crate) cell: Arc<OnceCell<Arc<Entry>>>,
    bytes: usize,
}

impl VersionSlot {
    /// An empty place for an object whose stored form has a size in bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        Self {
            cell: Arc::default(),
            bytes,
        }
    }
}

impl CacheWeight for VersionSlot {
    fn weight(&self) -> usize {
        self.bytes
    }
}

/// The cache of converted objects.
pub(crate) type VersionCache = ShardedCache<VersionKey, VersionSlot>;

/// An empty cache.
pub(crate) fn none_yet() -> VersionCache {
    ShardedCache::new(BYTES_MAX)
}
