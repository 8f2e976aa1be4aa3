//! Namespaces, and kinds of which controllers read little more than the metadata.

use std::collections::BTreeMap;

use runtime::{Metadata, View};
use serde::Deserialize;

/// An object of any kind of which only the metadata is read.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Named {
    pub(crate) metadata: Metadata,
}

impl View for Named {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Namespace {
    pub(crate) metadata: Metadata,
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

impl View for Namespace {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct ConfigMap {
    pub(crate) metadata: Metadata,
    pub(crate) data: BTreeMap<String, String>,
}

impl View for ConfigMap {
    fn metadata(&self) -> &Metadata {
        &self.metadata
    }
}
