//! Cache of stored objects in other forms than their stored bytes: protobuf,
//! Table cells, another version, decrypted. Decides only which forms are equal.

use crate::resources::catalog::ServedKind;
use crate::resources::encoding::cache::ShardedCache;

/// Size of the cache: 5,000 pods as protobuf and as Table rows take a third of it.
const BYTES_MAX: usize = 32 * 1024 * 1024;

/// A format of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ObjectForm {
    /// JSON in the version of the kind, with resourceVersion.
    Json,
    /// JSON of the metadata alone, with resourceVersion.
    Metadata,
    /// The protobuf message.
    Message,
    /// The protobuf message of the metadata.
    MetadataMessage,
    /// The cells of a Table row, with placeholders for ages.
    Cells,
    /// JSON of what nodes see of a pod of another node, without resourceVersion.
    PodFacts,
}

/// The key of a form. A revision identifies one version of one object, so the key needs no uid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct FormKey {
    revision: u64,
    /// The ID of the served kind: an object can be served in several groups and versions.
    kind: u32,
    form: ObjectForm,
}

impl FormKey {
    pub(crate) fn new(revision: u64, kind: &ServedKind, form: ObjectForm) -> Self {
        Self {
            revision,
            kind: kind.id,
            form,
        }
    }
}

/// The cache of objects in other forms.
pub(crate) type FormCache = ShardedCache<FormKey>;

/// An empty cache.
pub(crate) fn none_yet() -> FormCache {
    ShardedCache::new(BYTES_MAX)
}
