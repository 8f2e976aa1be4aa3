//! What a restore reads from the history of the running server. It needs no download, but it is no backup: a restore must
//! work without it.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use api_objects::images::PUSHED;
use jiff::Timestamp;
use raft_store::history::{EVIDENCE, FLEETING, HistoryReader, HistoryScope};
use raft_store::{Entry, Key, Revision, Store, View};

use crate::history::NEAR;
use crate::moment::RestoreTarget;

/// A state that the history has.
#[derive(Clone)]
pub(crate) struct RecentState {
    /// Exact for the objects of one namespace, those outside namespaces and the records of images, except Leases and Events.
    pub(crate) view: View,
    /// When its last change was made.
    pub(crate) time: Timestamp,
    /// Whether `kontiki recover` has followed. The lost servers may have confirmed and archived further writes.
    pub(crate) precedes_recovery: bool,
}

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

/// The state of a namespace at a time or a revision. `None` if the history lacks it, and for `latest`, which names a backup.
pub(crate) fn state_at(store: &Store, namespace: &str, at: RestoreTarget) -> io::Result<Option<RecentState>> {
    let mut reader = store.history().reader();

    let revision = match at {
        RestoreTarget::Latest => None,
        RestoreTarget::Time(time) => reader.kept_revision_at("namespaces", time.as_microsecond())?,
        RestoreTarget::Revision(revision) => Some(Revision(revision)),
    };

    let Some(revision) = revision else {
        return Ok(None);
    };

    let oldest = reader.oldest();
    let newest = reader.now().revision();

    if revision > newest {
        return Ok(None);
    }

    let mut changed = BTreeSet::new();
    let mut time_us = oldest.time_us;
    let mut next = newest;

    // Before the oldest state, each namespace has a history of its own length.
    if revision < oldest.revision {
        let Some((scopes, found_us)) = reader
            .kept_scopes_after(revision)
            .zip(reader.kept_time_of(revision)?)
        else {
            return Ok(None);
        };

        changed.extend(scopes.into_iter().filter(|(resource, own)| {
            ["", namespace].contains(&&**own) || (&**resource, &**own) == ("configmaps", "kube-system")
        }));

        time_us = found_us;
    }

    reader.changes(newest, &mut |record| {
        let key = &record.key;

        if record.revision <= revision {
            time_us = record.time_us;
            return Ok(false);
        }

        next = record.revision;

        if (["", namespace].contains(&&*key.namespace) || key.name.starts_with(PUSHED))
            && !FLEETING.contains(&&*key.resource)
            && &*key.resource != EVIDENCE
        {
            changed.insert((key.resource.clone(), key.namespace.clone()));
        }

        Ok(true)
    })?;

    let scopes = changed.iter().map(|(resource, namespace)| HistoryScope {
        resource,
        namespace: Some(namespace),
        name: None,
    });

    let time = Timestamp::from_microsecond(time_us).map_err(io::Error::other)?;

    let view = reader.view_at(&scopes.collect::<Vec<_>>(), revision)?;

    Ok(view.map(|view| RecentState {
        view,
        time,
        precedes_recovery: next.0 - revision.0 >= NEAR,
    }))
}
