//! Objects and stores for the tests.

use std::sync::Arc;

use mvcc::{CommandOutcome, Entry, Key, Precondition, Revision, StoredObject, Transaction, WriteOperation};

use crate::log::{FaultyBackend, FaultyDisk};
use crate::{Env, MemorySnapshot, RaftStorage, Store, StoreOptions};

pub(crate) fn key(name: &str) -> Key {
    Key::new("configmaps", "default", name)
}

pub(crate) fn object(name: &str, content: &str) -> StoredObject {
    StoredObject {
        key: key(name),
        uid: format!("uid-{name}").into(),
        version: "v1".into(),
        sealing: None,
        labels: Vec::new(),
        attributes: vec![("metadata.name".into(), name.into())],
        owners: Vec::new(),
        metadata: 0..0,
        revision_at: 0,
        bytes: content.to_owned().into(),
    }
}

pub(crate) fn put(name: &str, content: &str) -> Transaction {
    Transaction {
        operations: vec![WriteOperation::Put(object(name, content))],
        ..Transaction::default()
    }
}

pub(super) fn delete(name: &str) -> Transaction {
    Transaction {
        operations: vec![WriteOperation::Delete(key(name))],
        ..Transaction::default()
    }
}

pub(super) fn create(name: &str, content: &str) -> Transaction {
    Transaction {
        preconditions: vec![Precondition::Absent(key(name))],
        ..put(name, content)
    }
}

pub(crate) async fn applied(store: &Store, transaction: Transaction) -> Revision {
    match store.propose(transaction).await.expect("a sole member answers") {
        CommandOutcome::Applied { last, .. } => last,
        refused @ CommandOutcome::Refused { .. } => panic!("{refused:?}"),
    }
}

pub(crate) fn content(store: &Store, name: &str) -> Option<String> {
    store.view().get(&key(name)).as_deref().map(text)
}

pub(crate) fn text(entry: &Entry) -> String {
    String::from_utf8(entry.object.bytes.read().into_owned()).expect("tests write text")
}

/// A simulated computer. It keeps its disk when a store on it is stopped or loses power.
#[derive(Default)]
pub(super) struct Computer {
    pub(super) disk: FaultyDisk,
    pub(super) memory_snapshot: MemorySnapshot,
}

impl Computer {
    /// Another computer with what this one has synced.
    pub(super) fn copy(&self) -> Self {
        Self {
            disk: self.disk.copy(),
            memory_snapshot: self.memory_snapshot.copy(),
        }
    }

    pub(super) async fn boot(&self) -> Store {
        self.boot_on(FaultyBackend::open).await
    }

    pub(super) async fn boot_without_sync(&self) -> Store {
        self.boot_on(FaultyBackend::open_without_sync).await
    }

    async fn boot_on(&self, open: fn(&FaultyDisk) -> FaultyBackend) -> Store {
        let disk = self.disk.clone();
        let memory_snapshot = self.memory_snapshot.clone();
        let medium = move || Ok(RaftStorage::new(Box::new(open(&disk)), &memory_snapshot));

        Store::open_on(medium, StoreOptions::in_memory(), Env::seeded(1))
            .await
            .expect("the disk is readable")
    }
}

pub(super) fn names(entries: &[Arc<Entry>]) -> Vec<&str> {
    entries.iter().map(|entry| &*entry.object.key.name).collect()
}
