//! What a restore reads from the history of the running server. It is often newer than the backups, but it is no backup: a
//! restore must work without it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use api_objects::images::PUSHED;
use jiff::Timestamp;
use raft_store::history::{FLEETING, HistoryReader, HistoryScope};
use raft_store::{Entry, Key, Revision, Store, View};

/// What has happened between the restored state and the present.
pub(crate) trait ServerHistory {
    /// A deleted object as it was at its end.
    fn last_version(&self, key: &Key) -> Option<Arc<Entry>>;

    /// Whether the present namespace is the undeleted form of the one with this uid.
    fn continues(&self, namespace: &str, uid: &str) -> bool;
}

impl ServerHistory for Store {
    fn last_version(&self, key: &Key) -> Option<Arc<Entry>> {
        let mut last = None;

        read(self, |reader| {
            reader.changes_of(key, &mut |record| {
                last = record.previous()?;
                Ok(false)
            })
        })?;

        last
    }

    fn continues(&self, namespace: &str, uid: &str) -> bool {
        let lineage = read(self, |reader| apiserver::lineage(&self.view(), reader, namespace));
        lineage.is_some_and(|lineage| lineage.uids.iter().any(|own| **own == *uid))
    }
}

fn read<T>(store: &Store, work: impl FnOnce(&mut HistoryReader) -> io::Result<T>) -> Option<T> {
    let mut reader = store.history().reader();

    // The recent changes can be read also while the older deletions are being written.
    drop(reader.include_deletions());

    work(&mut reader)
        .inspect_err(|error| tracing::warn!(%error, "cannot read the history for a restore"))
        .ok()
}

/// The last revision up to a time. `None` if the history begins later.
pub(crate) fn revision_at(store: &Store, time: Timestamp) -> io::Result<Option<Revision>> {
    store
        .history()
        .reader()
        .revision_at("namespaces", time.as_microsecond())
}

/// The objects of a namespace, those outside namespaces and the records of images at a revision, and its time. `None` if the
/// history lacks it.
pub(crate) fn state_at(
    store: &Store,
    namespace: &str,
    revision: Revision,
) -> io::Result<Option<(View, Timestamp)>> {
    let mut reader = store.history().reader();
    let oldest = reader.oldest();
    let newest = reader.now().revision();

    if !(oldest.revision..=newest).contains(&revision) {
        return Ok(None);
    }

    let mut changed = BTreeSet::new();
    let mut time_us = oldest.time_us;

    reader.changes(newest, &mut |record| {
        let key = &record.key;

        if record.revision <= revision {
            time_us = record.time_us;
        } else if (["", namespace].contains(&&*key.namespace) || key.name.starts_with(PUSHED))
            && !FLEETING.contains(&&*key.resource)
        {
            changed.insert((key.resource.clone(), key.namespace.clone()));
        }

        Ok(record.revision > revision)
    })?;

    let scopes = changed.iter().map(|(resource, namespace)| HistoryScope {
        resource,
        namespace: Some(namespace),
        name: None,
    });

    let time = Timestamp::from_microsecond(time_us).map_err(io::Error::other)?;

    Ok(reader
        .view_at(&scopes.into_iter().collect::<Vec<_>>(), revision)?
        .map(|view| (view, time)))
}
