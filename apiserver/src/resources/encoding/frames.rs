//! Cache of encoded watch frames, which all watchers with the same encoding
//! share. Decides only which frames are equal.

use crate::resources::encoding::cache::ShardedCache;
use crate::resources::encoding::negotiate::AcceptedMedia;
use crate::resources::encoding::render::IncludeObjectPolicy;

/// Size of the cache. A burst of 1,000 pod changes of 4 KiB fits; watchers that are further behind encode again.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// The key of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FrameKey {
    /// The revision of the change, which is unique in the store.
    pub(crate) revision: u64,
    /// ADDED, MODIFIED or DELETED.
    pub(crate) word: &'static str,
    /// The ID of the served kind: an object can be served in several groups and versions.
    pub(crate) kind: u32,
    pub(crate) accepted: AcceptedMedia,
    /// Set for Tables only.
    pub(crate) table: Option<TableFrame>,
    /// Whether it has only what nodes see of a pod of another node.
    pub(crate) is_reduced: bool,
}

/// The part of the key that only frames with Tables have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TableFrame {
    /// Whether it includes the column definitions, as the first frame of a watch does.
    pub(crate) first: bool,
    /// What the row contains of its object.
    pub(crate) include: IncludeObjectPolicy,
    /// The second for which its ages are computed.
    pub(crate) second: i64,
}

/// The cache of watch frames.
pub(crate) type FrameCache = ShardedCache<FrameKey>;

/// An empty cache.
pub(crate) fn none_yet() -> FrameCache {
    ShardedCache::new(BYTES_MAX)
}
