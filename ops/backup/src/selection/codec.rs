//! Encodes the objects of a restore for the store.

use std::collections::BTreeSet;
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::tree::str_at;
use apiserver::transfer::StorageConverter;
use command::failure::Failure;
use journal::ObjectCodec;
use json_tree::Value;
use raft_store::{Key, StoredObject, View};
use restoration::shown;

use super::{CLUSTER_SCOPE, DEFINITIONS, RestoreStates, open, refused};

/// Encodes the objects that do not come back exactly as they were.
pub(super) struct RestoreEncoder<'a> {
    converter: StorageConverter,
    pub(super) states: RestoreStates<'a>,
    /// The custom resources whose definitions the converter has.
    defined: BTreeSet<Arc<str>>,
}

/// Reads and writes the objects of a journal with these keys.
pub(crate) struct KeyringCodec<'a>(pub(crate) &'a Arc<Keyring>);

impl<'a> RestoreEncoder<'a> {
    pub(super) fn new(keyring: &Arc<Keyring>, states: RestoreStates<'a>) -> Self {
        Self {
            converter: StorageConverter::new(keyring.clone()),
            states,
            defined: BTreeSet::new(),
        }
    }

    pub(super) fn encode(&mut self, key: &Key, tree: Value) -> Result<StoredObject, Failure> {
        let RestoreStates { now, then, open } = self.states;
        let version = str_at(&tree, "apiVersion").to_owned();

        let failed = |error| {
            refused(
                format!("cannot encode {} of {version}: {error}", shown(key)),
                "restore the other objects by their names",
            )
        };

        if self.defined.insert(key.resource.clone())
            && let Some(definition) = now
                .find(DEFINITIONS, CLUSTER_SCOPE, &key.resource)
                .and_then(|it| open(&it.object))
        {
            self.converter.adopt(definition).map_err(failed)?;
        }

        let is_sealed = [now, then]
            .iter()
            .any(|view| view.entry(key).is_some_and(|it| it.object.sealing.is_some()));

        if is_sealed {
            self.converter.encrypt([key.resource.to_string()].into());
        } else {
            self.converter.encrypt([].into());
        }

        let decoded = self.converter.adopt(tree).map_err(failed)?;
        self.converter.object(&decoded).map_err(failed)
    }
}

impl ObjectCodec for KeyringCodec<'_> {
    fn open(&self, object: &StoredObject) -> Option<Value> {
        open(object, Some(self.0))
    }

    fn encode(&self, now: &View, key: &Key, object: Value) -> Option<StoredObject> {
        let states = RestoreStates {
            now,
            then: now,
            open: &|object| self.open(object),
        };

        RestoreEncoder::new(self.0, states).encode(key, object).ok()
    }
}
