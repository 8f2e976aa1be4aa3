//! Encodes objects for the components that write to the store themselves.

use mvcc::{Key, StoredObject};
use schema::Tree;

use super::ApiServer;

impl ApiServer {
    /// The stored form of a complete object: indexed, and encrypted if its resource is. Nothing is validated or defaulted.
    ///
    /// # Errors
    /// The resource is unknown, or the object cannot be stored.
    pub fn encode(&self, key: Key, tree: &Tree) -> Result<StoredObject, String> {
        let catalog = self.inner.catalog();

        let kind = catalog
            .stored_as(&key.resource)
            .ok_or_else(|| format!("no resource {}", key.resource))?;

        let encoded = self.inner.codec.object(kind, key, tree);
        encoded.map_err(|error| kinds::tree::str_at(&error.status(), "message").to_owned())
    }
}
