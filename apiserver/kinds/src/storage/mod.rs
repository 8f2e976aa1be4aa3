//! Kinds of the groups storage.k8s.io and storagemigration.k8s.io, one per file. Shared code is in [`parameters`].
//!
//! Upstream: `pkg/registry/storage`, `pkg/apis/storage`, `pkg/registry/storagemigration`.

mod csidriver;
mod csinode;
mod csistoragecapacity;
pub mod migration;
mod parameters;
pub mod storageclass;
mod volumeattachment;
mod volumeattributesclass;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![
        &csidriver::CsiDriverStrategy,
        &csinode::CsiNodeStrategy,
        &csistoragecapacity::CsiStorageCapacityStrategy,
        &migration::StorageMigrationStrategy,
        &storageclass::StorageClassStrategy,
        &volumeattachment::VolumeAttachmentStrategy,
        &volumeattributesclass::VolumeAttributesClassStrategy,
    ]
}

#[cfg(test)]
mod tests;
