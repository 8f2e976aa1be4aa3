//! The object in a request body, as far as audit events identify it.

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
        let metadata = &object["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default().to_owned();

        Self {
            name: text("name"),
            uid: text("uid"),
            resource_version: text("resourceVersion"),
        }
    }
}
