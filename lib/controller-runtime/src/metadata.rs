//! The metadata of every object that controllers read, and the key that they queue.
//!
//! Upstream: `k8s.io/apimachinery/pkg/apis/meta/v1`.

use std::collections::BTreeMap;
use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::interned::Interned;
pub use crate::json::ListMetadata;
use crate::resource::ObjectPath;

/// The values of labels by their names.
pub type Labels = BTreeMap<String, String>;

/// Namespace and name. The namespace is empty for cluster-scoped objects.
#[allow(missing_docs, reason = "described above")]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ObjectKey {
    pub namespace: String,
    pub name: String,
}

impl ObjectKey {
    /// A key from its parts.
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> ObjectKey {
        ObjectKey {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Addresses the object in a request.
    pub fn path(&self) -> ObjectPath<'_> {
        ObjectPath::namespaced(&self.namespace, &self.name)
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

/// `metadata` of an object, without the fields that no controller reads.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ObjectMetadata {
    pub name: String,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
    pub uid: String,
    /// Opaque, except that [`ObjectMetadata::position`] compares positions of one server.
    pub resource_version: String,
    pub generation: i64,
    pub labels: Interned<Labels>,
    pub annotations: BTreeMap<String, String>,
    pub owner_references: Interned<Vec<OwnerReference>>,
    pub finalizers: Vec<String>,
    pub creation_timestamp: Option<Timestamp>,
    /// Set once deletion has been requested.
    pub deletion_timestamp: Option<Timestamp>,
}

impl ObjectMetadata {
    /// Addresses the object in a request.
    pub fn path(&self) -> ObjectPath<'_> {
        ObjectPath::namespaced(&self.namespace, &self.name)
    }

    /// Namespace and name.
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(self.namespace.clone(), self.name.clone())
    }

    /// The owner that has `controller: true`, if any.
    pub fn controller(&self) -> Option<&OwnerReference> {
        self.owner_references
            .iter()
            .find(|owner| owner.controller == Some(true))
    }

    /// Whether deletion has been requested.
    pub fn deleting(&self) -> bool {
        self.deletion_timestamp.is_some()
    }

    /// Position in the server's history, or 0 if the resource version is not a number.
    pub fn position(&self) -> u64 {
        position(&self.resource_version)
    }
}

/// A resource version as a position in the server's history, or 0 if it is not a number.
pub fn position(resource_version: &str) -> u64 {
    resource_version.parse().unwrap_or(0)
}

/// An owner of an object.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OwnerReference {
    pub api_version: String,
    pub kind: String,
    pub name: String,
    pub uid: String,
    /// Whether this owner manages the object. At most one owner does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<bool>,
    /// Whether foreground deletion of the owner waits for this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub block_owner_deletion: Option<bool>,
}

impl OwnerReference {
    /// The reference that a controller writes into the objects that it creates.
    pub fn controlled_by(api_version: &str, kind: &str, owner: &ObjectMetadata) -> OwnerReference {
        OwnerReference {
            api_version: api_version.to_owned(),
            kind: kind.to_owned(),
            name: owner.name.clone(),
            uid: owner.uid.clone(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        }
    }
}
