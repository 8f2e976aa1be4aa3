//! Namespaces, and kinds of which controllers read little more than the metadata.

use std::collections::BTreeMap;

use controller_runtime::{ObjectMetadata, ObjectView};
use serde::Deserialize;

/// An object of any kind of which only the metadata is read.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MetadataOnly {
    pub(crate) metadata: ObjectMetadata,
}

impl ObjectView for MetadataOnly {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Namespace {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) status: NamespaceStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct NamespaceStatus {
    pub(crate) phase: String,
}

impl Namespace {
    pub(crate) fn active(&self) -> bool {
        self.status.phase == "Active" && !self.metadata.deleting()
    }
}

impl ObjectView for Namespace {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ConfigMap {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) data: BTreeMap<String, String>,
}

impl ObjectView for ConfigMap {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}
