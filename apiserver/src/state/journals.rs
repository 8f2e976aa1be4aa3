//! Lets the crate `journal` read and write the objects of this server.

use super::ApiServerState;
use journal::{Journal, ObjectCodec};
use mvcc::{Key, StoredObject, View};
use schema::Tree;

impl ApiServerState {
    /// The writes that are too large for one transaction.
    pub(crate) fn journal(&self) -> Journal<'_> {
        Journal {
            store: &self.store,
            keyring: self.config.keyring.as_deref(),
            codec: self,
        }
    }
}

impl ObjectCodec for ApiServerState {
    fn open(&self, object: &StoredObject) -> Option<Tree> {
        self.codec.stored_tree(object).ok()
    }

    fn encode(&self, _now: &View, key: &Key, object: Tree) -> Option<StoredObject> {
        let catalog = self.catalog();

        let kind = catalog
            .kinds()
            .iter()
            .find(|kind| kind.stored_as == key.resource && object["apiVersion"] == *kind.api_version)?;

        self.codec.object(kind, key.clone(), &object).ok()
    }
}
