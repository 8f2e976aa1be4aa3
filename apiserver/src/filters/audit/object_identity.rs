//! The object in a request body, as far as audit events identify it.

use kinds::tree;
use schema::Tree;

/// Name, UID and resource version of the object in a request body.
#[derive(Clone, Default)]
pub(crate) struct ObjectIdentity {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) resource_version: String,
}

impl ObjectIdentity {
    pub(crate) fn read(object: &Tree) -> Self {
        let text = |path| tree::str_at(object, path).to_owned();
        Self {
            name: text("metadata.name"),
            uid: text("metadata.uid"),
            resource_version: text("metadata.resourceVersion"),
        }
    }
}
