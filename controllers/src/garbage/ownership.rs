//! What the garbage collector keeps of an object. It has one for every object of the cluster, and decodes every change.

use std::borrow::Cow;

use controller_runtime::{Interned, Labels, ObjectKey, OwnerReference, ReflectedObject};
use jiff::Timestamp;
use serde::{Deserialize, Deserializer};

/// Finalizer of an owner that is deleted after its blocking dependents.
pub(crate) const FOREGROUND: &str = "foregroundDeletion";
/// Finalizer of an owner that is deleted after the references of its dependents to it.
pub(crate) const ORPHAN: &str = "orphan";

#[derive(Debug)]
pub(crate) struct OwnershipMetadata {
    /// The uid, the namespace, the name and the resource version.
    texts: Box<str>,
    /// The ends of the first three.
    ends: [u32; 3],
    pub(super) owners: Interned<Vec<OwnerReference>>,
    pub(super) deletion: Option<PendingDeletion>,
}

/// The finalizers of an object whose deletion was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingDeletion {
    pub(super) is_foreground: bool,
    pub(super) is_orphaning: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct OwnershipFields<'a> {
    #[serde(borrow)]
    metadata: MetadataFields<'a>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct MetadataFields<'a> {
    #[serde(borrow)]
    uid: Cow<'a, str>,
    #[serde(borrow)]
    namespace: Cow<'a, str>,
    #[serde(borrow)]
    name: Cow<'a, str>,
    #[serde(borrow)]
    resource_version: Cow<'a, str>,
    owner_references: Interned<Vec<OwnerReference>>,
    finalizers: Vec<String>,
    deletion_timestamp: Option<Timestamp>,
}

impl<'de> Deserialize<'de> for OwnershipMetadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let MetadataFields {
            uid,
            namespace,
            name,
            resource_version,
            owner_references,
            finalizers,
            deletion_timestamp,
        } = OwnershipFields::deserialize(deserializer)?.metadata;

        let has = |wanted: &str| finalizers.iter().any(|finalizer| finalizer == wanted);

        let ends = [
            uid.len(),
            uid.len() + namespace.len(),
            uid.len() + namespace.len() + name.len(),
        ];

        Ok(OwnershipMetadata {
            texts: [&*uid, &namespace, &name, &resource_version].concat().into(),
            ends: ends.map(|end| u32::try_from(end).expect("objects are small")),
            owners: owner_references,
            deletion: deletion_timestamp.map(|_| PendingDeletion {
                is_foreground: has(FOREGROUND),
                is_orphaning: has(ORPHAN),
            }),
        })
    }
}

impl OwnershipMetadata {
    pub(super) fn namespace(&self) -> &str {
        &self.texts[self.ends[0] as usize..self.ends[1] as usize]
    }

    pub(super) fn name(&self) -> &str {
        &self.texts[self.ends[1] as usize..self.ends[2] as usize]
    }
}

impl ReflectedObject for OwnershipMetadata {
    fn key(&self) -> ObjectKey {
        ObjectKey::new(self.namespace(), self.name())
    }

    fn uid(&self) -> &str {
        &self.texts[..self.ends[0] as usize]
    }

    fn resource_version(&self) -> &str {
        &self.texts[self.ends[2] as usize..]
    }

    fn deleting(&self) -> bool {
        self.deletion.is_some()
    }

    fn groups(&self) -> Vec<String> {
        Vec::new()
    }

    fn labels(&self) -> Option<&Labels> {
        None
    }
}
