//! Makes the index of a repository name exactly the blobs that the destination has. A backup uploads no blob that the index names,
//! so after the loss of a pack, each later backup would lack the same data.
//!
//! | Found | Repair |
//! |---|---|
//! | a pack is missing | The index forgets it. |
//! | a pack is damaged | Its intact blobs go into a new pack, and it is removed. |
//! | no index file names a pack | Its header becomes an entry of the index. |
//! | an index file is damaged | It is removed, once its packs are indexed again. |
//!
//! Only packs that are not as the index says are read. Each step adds before it removes, so an interruption loses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::{IndexFile, IndexId, IndexPack};
use rustic_core::{Id, OpenStatus, Repository};
use serde_json::{Value, json};

use super::backend::RusticBackend;
use super::packs::{self, INDEX_BLOBS_MAX, Packer};
use crate::failure::{Result, WorkerError};
use crate::requests::{RepositoryFileKind, RepositoryFileName};

/// The comparison is repeated if another server changes the index meanwhile.
const ATTEMPTS_MAX: usize = 5;

/// Where the index differs from the list of the packs.
#[derive(Default)]
struct IndexDifferences {
    damaged_index_files: Vec<Id>,
    /// The packs that are missing, have another size or are suspected, by the index files that name them.
    doubted: BTreeMap<Id, BTreeSet<Id>>,
    unindexed: BTreeSet<Id>,
    listed: BTreeMap<Id, u32>,
}

struct IndexRepair<'a> {
    backend: &'a RusticBackend,
    repository: &'a Repository<OpenStatus>,
    differences: IndexDifferences,
    /// Gets the intact blobs of damaged packs.
    packer: Packer,
    /// The packs that the index no longer names.
    lost: BTreeSet<Id>,
    /// The files to remove at the end.
    outdated: Vec<RepositoryFileName>,
}

/// Repairs the index, and returns a warning if data was lost. `suspects` are packs that a verification has found damaged.
pub(super) fn repair_index(backend: &Arc<RusticBackend>, suspects: &BTreeSet<Id>) -> Result<Option<String>> {
    let repository = backend.open()?;

    let mut repair = IndexRepair {
        backend,
        repository: &repository,
        differences: compare_unchanged(backend, &repository, suspects)?,
        packer: Packer::new(backend)?,
        lost: BTreeSet::new(),
        outdated: Vec::new(),
    };

    for (index_file, packs) in std::mem::take(&mut repair.differences.doubted) {
        repair.forget_lost_packs(index_file, &packs)?;
    }

    repair.index_other_packs()?;
    repair.finish()
}

/// Reads a file, if it exists and has another content than its name says. Two equal answers rule out a fault of the transfer.
pub(super) fn damaged_content(backend: &RusticBackend, name: RepositoryFileName) -> Result<Option<Bytes>> {
    let Some(content) = backend.fetch(name)? else {
        return Ok(None);
    };

    if name.fits(&content) {
        return Ok(None);
    }

    if backend.fetch(name)?.as_ref() != Some(&content) {
        return Err(WorkerError::Destination {
            operation: format!("read {} from the destination", name.path()),
            reason: "it has answered with two different contents".to_owned(),
        });
    }

    Ok(Some(content))
}

fn compare_unchanged(
    backend: &RusticBackend,
    repository: &Repository<OpenStatus>,
    suspects: &BTreeSet<Id>,
) -> Result<IndexDifferences> {
    for _ in 0..ATTEMPTS_MAX {
        // A pack is written before its index file, and removed after it. So this list of packs has all that these files name.
        let index_files = backend.ids(RepositoryFileKind::Index)?;
        let compared = compare(backend, repository, &index_files, suspects);

        if backend.ids(RepositoryFileKind::Index)? == index_files {
            return compared;
        }
    }

    Err(WorkerError::Destination {
        operation: "compare the index with the destination".to_owned(),
        reason: "the list of its files keeps changing".to_owned(),
    })
}

fn compare(
    backend: &RusticBackend,
    repository: &Repository<OpenStatus>,
    index_files: &BTreeSet<Id>,
    suspects: &BTreeSet<Id>,
) -> Result<IndexDifferences> {
    let listed: BTreeMap<Id, u32> = backend.files(RepositoryFileKind::Pack)?.into_iter().collect();

    let mut found = IndexDifferences {
        unindexed: listed.keys().copied().collect(),
        listed,
        ..IndexDifferences::default()
    };

    for id in index_files {
        if damaged_content(backend, index_name(*id))?.is_some() {
            found.damaged_index_files.push(*id);
            continue;
        }

        let index = read_index(backend, repository, *id)?;

        for pack in index.packs.iter().chain(&index.packs_to_delete) {
            found.unindexed.remove(&*pack.id);

            if found.listed.get(&*pack.id) != Some(&pack.pack_size()) || suspects.contains(&*pack.id) {
                found.doubted.entry(*id).or_default().insert(*pack.id);
            }
        }
    }

    Ok(found)
}

impl IndexRepair<'_> {
    /// Replaces an index file by one without those of the doubted packs that are lost.
    fn forget_lost_packs(&mut self, id: Id, doubted: &BTreeSet<Id>) -> Result<()> {
        let mut index = read_index(self.backend, self.repository, id)?;
        let mut lost = BTreeSet::new();

        for pack in index.packs.iter().chain(&index.packs_to_delete) {
            if doubted.contains(&*pack.id) && !self.is_intact(pack)? {
                lost.insert(*pack.id);
            }
        }

        if lost.is_empty() {
            return Ok(());
        }

        index.packs.retain(|pack| !lost.contains(&*pack.id));
        index.packs_to_delete.retain(|pack| !lost.contains(&*pack.id));

        self.backend.add_json(RepositoryFileKind::Index, &index)?;

        self.lost.append(&mut lost);
        self.outdated.push(index_name(id));
        Ok(())
    }

    /// Reads a pack, because a list may be incomplete or have wrong sizes. Saves what is left of a damaged one.
    fn is_intact(&mut self, pack: &IndexPack) -> Result<bool> {
        let name = pack_name(*pack.id);

        // A part of a file never comes from the cache of the server.
        if !self.differences.listed.contains_key(&name.id) {
            match self.backend.part(name, 0..1) {
                Err(WorkerError::Damaged(_)) => return Ok(false),
                read => read?,
            };
        }

        let Some(content) = damaged_content(self.backend, name)? else {
            return Ok(self.backend.fetch(name)?.is_some());
        };

        self.packer.salvage(&content, &pack.blobs)?;
        self.outdated.push(name);
        Ok(false)
    }

    /// These are the packs of a lost index file or of an interrupted backup, and those that a user has put back.
    fn index_other_packs(&mut self) -> Result<()> {
        let mut entries: Vec<Value> = Vec::new();
        let mut blob_count = 0;

        for id in &self.differences.unindexed {
            let name = pack_name(*id);
            let content = self.backend.fetch(name)?.filter(|content| name.fits(content));

            // A prune removes the others.
            let Some(blobs) = content.and_then(|content| packs::blobs_in(&self.backend.cipher, &content))
            else {
                continue;
            };

            blob_count += blobs.len();
            entries.push(json!({ "id": id, "blobs": blobs, "time": jiff::Timestamp::now() }));

            if blob_count >= INDEX_BLOBS_MAX {
                self.backend
                    .add_json(RepositoryFileKind::Index, &json!({ "packs": entries }))?;
                entries.clear();
                blob_count = 0;
            }
        }

        if !entries.is_empty() {
            self.backend
                .add_json(RepositoryFileKind::Index, &json!({ "packs": entries }))?;
        }

        Ok(())
    }

    fn finish(mut self) -> Result<Option<String>> {
        self.packer.finish()?;

        let damaged = self.differences.damaged_index_files.iter();
        self.outdated.extend(damaged.copied().map(index_name));

        // No index file may name a removed pack.
        self.outdated
            .sort_by_key(|name| name.kind == RepositoryFileKind::Pack);

        for name in self.outdated {
            self.backend.remove_file(name)?;
        }

        Ok(self.lost.first().map(|first| {
            format!(
                "the destination has lost data (files: {}, such as {}); this backup uploads it again, but earlier ones may \
                 lack it: run `kontiki backup verify`",
                self.lost.len(),
                pack_name(*first).path()
            )
        }))
    }
}

fn read_index(backend: &RusticBackend, repository: &Repository<OpenStatus>, id: Id) -> Result<IndexFile> {
    let read = repository.get_file::<IndexFile>(&IndexId::from(id));
    backend.explain("read the index of the repository", read)
}

fn index_name(id: Id) -> RepositoryFileName {
    RepositoryFileName {
        kind: RepositoryFileKind::Index,
        id,
    }
}

fn pack_name(id: Id) -> RepositoryFileName {
    RepositoryFileName {
        kind: RepositoryFileKind::Pack,
        id,
    }
}
