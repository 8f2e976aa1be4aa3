//! Removes what exceeds the retention, or the room on the disk. Changes that go before their age are [kept](super::kept) within
//! the share of their namespace. So are those before a gap, if no other member has them.

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use mvcc::View;

use super::generation::{HistoryGeneration, RevisionRange};
use super::kept::{self, KeptChanges, KeptDraft, KeptKind, KeptLimits, UnwrittenChanges};
use super::{
    FREE_BYTES_MIN, GENERATIONS, History, HistoryInventory, HistoryRetention, WRITING_FREE_BYTES_MIN,
};

/// The size that the history keeps on a full disk, besides its deletions.
const SHORT_BYTES: u64 = 32 << 20;

/// The history that was given up because the disk was too slow, until what is kept of it is written.
pub(super) struct RetirementBacklog {
    pub(super) generations: Vec<(RevisionRange, Arc<HistoryGeneration>)>,
    /// The changes after these generations.
    extent: RevisionRange,
    unwritten: UnwrittenChanges,
}

impl HistoryInventory {
    /// Begins the history again at the last change that was seen, to free the memory of the recent changes.
    pub(super) fn shed(&mut self, now: &View) {
        let Some(until) = self.seen else { return };

        let extent = RevisionRange {
            from: self.recent_from,
            until,
        };

        // No generation is added while a backlog waits, so the unwritten changes stay consecutive.
        let backlog = self.backlog.get_or_insert_with(|| RetirementBacklog {
            generations: std::mem::take(&mut self.generations),
            extent,
            unwritten: UnwrittenChanges::default(),
        });

        backlog.extent.until = until;
        backlog.unwritten.extend(std::mem::take(&mut self.recent), now);
        self.recent_bytes = 0;
        self.recent_from = until;
        self.is_behind = true;
    }

    /// Sets all generations aside, because the next ones will not continue them.
    pub(super) fn strand_files(&mut self) {
        if let Some(backlog) = self.backlog.take() {
            self.stranded.extend(backlog.generations);
        }

        self.stranded.append(&mut self.generations);
        self.is_behind = false;
    }

    /// Gives up everything before a gap.
    pub(super) fn drop_stranded(&mut self) {
        let stranded = self.stranded.drain(..).map(|(_, generation)| generation);
        self.dropped.extend(stranded);

        if self.is_behind {
            return;
        }

        let oldest = self.oldest().revision;

        for kept in &mut self.kept {
            kept.take_if(|kept| kept.until().revision < oldest);
        }
    }

    /// Gives up everything on the disk.
    pub(super) fn drop_files(&mut self) {
        self.strand_files();
        self.drop_stranded();
        self.kept = Default::default();
        self.incarnation += 1;
    }
}

impl History {
    /// The retention that leaves the log its room on the disk.
    pub(super) fn affordable(&self, dir: &Path, retention: HistoryRetention) -> HistoryRetention {
        let deletions = self.kept(KeptKind::Deletions).map_or(0, |kept| kept.bytes());
        let usable = self.free_bytes(dir).saturating_add(self.bytes());
        let room = usable.saturating_sub(FREE_BYTES_MIN).max(deletions + SHORT_BYTES);

        HistoryRetention {
            bytes: retention.bytes.min(room),
            ..retention
        }
    }

    /// Removes the oldest generations, until the others and the growth of the last one are within the limits.
    pub(super) fn retire(&self, dir: &Path, retention: HistoryRetention) {
        let expired_us = self.offsets().reached_us(retention.age);
        self.retire_backlog(dir, retention);

        for kind in KeptKind::ALL {
            let limits = self.limits(kind, retention);

            if let Some(kept) = self.kept(kind).filter(|kept| kept.exceed(limits)) {
                let incarnation = self.inventory().incarnation;
                let until = kept.until();
                let nothing = RevisionRange { from: until, until };
                self.extend_kept(dir, (kind, incarnation), nothing, retention, &|_| Ok(()));
            }
        }

        loop {
            let (oldest, incarnation) = {
                let inventory = self.inventory();
                (inventory.generations.first().cloned(), inventory.incarnation)
            };

            let Some((extent, generation)) = oldest else { break };

            if extent.until.time_us >= expired_us {
                if self.bytes() <= retention.fitting_bytes() {
                    break;
                }

                self.keep_generation(dir, incarnation, extent, &generation, retention);
            }

            let mut inventory = self.inventory();

            if inventory
                .generations
                .first()
                .is_some_and(|(_, first)| Arc::ptr_eq(first, &generation))
            {
                inventory.generations.remove(0);
                inventory.dropped.push(generation);
            }

            drop(inventory);
            self.remove_dropped(dir);
        }

        self.retire_backlog(dir, retention);

        for kept in &mut self.inventory().kept {
            kept.take_if(|kept| kept.until().time_us < expired_us);
        }

        self.span_gap(dir, retention);
    }

    /// Lets the kept changes reach up to the oldest generation again, with a record of what they lack.
    fn span_gap(&self, dir: &Path, retention: HistoryRetention) {
        let mut inventory = self.inventory();

        if !inventory.is_alone {
            inventory.drop_stranded();
            return;
        }

        if inventory.is_behind || !inventory.stranded.is_empty() {
            return;
        }

        let oldest = inventory.oldest();
        let incarnation = inventory.incarnation;
        drop(inventory);

        let nothing = RevisionRange {
            from: oldest,
            until: oldest,
        };

        for kind in KeptKind::ALL {
            if self
                .kept(kind)
                .is_some_and(|kept| kept.until().revision < oldest.revision)
            {
                self.extend_kept(dir, (kind, incarnation), nothing, retention, &|_| Ok(()));
            }
        }
    }

    /// Keeps the changes of the generations before a gap. The copy of another member is better, because it has no gap.
    fn retire_stranded(&self, dir: &Path, retention: HistoryRetention) {
        let mut inventory = self.inventory();

        if !inventory.is_alone {
            inventory.drop_stranded();
        }

        let stranded = std::mem::take(&mut inventory.stranded);
        let incarnation = inventory.incarnation;
        drop(inventory);

        for (extent, generation) in stranded {
            self.keep_generation(dir, incarnation, extent, &generation, retention);
            generation.remove();
        }
    }

    /// Writes what is kept of the history that [`HistoryInventory::shed`] has given up. It waits in memory for a full disk.
    pub(super) fn retire_backlog(&self, dir: &Path, retention: HistoryRetention) {
        // They are older, and the kept changes grow only at their end.
        self.retire_stranded(dir, retention);

        let has_room = self.free_bytes(dir) >= WRITING_FREE_BYTES_MIN;

        let (backlog, incarnation) = {
            let mut inventory = self.inventory();
            let backlog = inventory
                .backlog
                .take_if(|backlog| has_room || !backlog.generations.is_empty());
            (backlog, inventory.incarnation)
        };

        let Some(RetirementBacklog {
            generations,
            extent,
            unwritten,
        }) = backlog
        else {
            return;
        };

        for (extent, generation) in generations {
            self.keep_generation(dir, incarnation, extent, &generation, retention);
            generation.remove();
        }

        for kind in KeptKind::ALL {
            self.extend_kept(dir, (kind, incarnation), extent, retention, &|draft| {
                draft.add_unwritten(&unwritten)
            });
        }

        let mut inventory = self.inventory();
        inventory.is_behind = inventory.backlog.is_some();
        self.shortened.notify_one();
    }

    /// Removes the files that the history no longer has. The caller holds `writing`.
    pub(super) fn remove_dropped(&self, dir: &Path) {
        let dropped = std::mem::take(&mut self.inventory().dropped);

        for kind in KeptKind::ALL {
            if self.kept(kind).is_none() {
                kept::remove(&kind.folder(dir));
            }
        }

        dropped.iter().for_each(|generation| generation.remove());
    }

    fn keep_generation(
        &self,
        dir: &Path,
        incarnation: u64,
        extent: RevisionRange,
        generation: &HistoryGeneration,
        retention: HistoryRetention,
    ) {
        let state = Arc::clone(&self.shared.state());
        let now = state.view();

        // On a full disk, the generation has to go before its changes can be written again.
        let mut unwritten = None;

        if self.free_bytes(dir) < generation.bytes() + WRITING_FREE_BYTES_MIN {
            unwritten = without_panic(|| UnwrittenChanges::of_generation(generation, extent, now)).ok();
            generation.remove();
        }

        let add = |draft: &mut KeptDraft| match &unwritten {
            Some(unwritten) => draft.add_unwritten(unwritten),
            None => draft.add_generation(generation, extent, now),
        };

        for kind in KeptKind::ALL {
            self.extend_kept(dir, (kind, incarnation), extent, retention, &add);
        }
    }

    /// Extends the kept changes of one kind by those of an extent. After a failure they lack that extent.
    fn extend_kept(
        &self,
        dir: &Path,
        (kind, incarnation): (KeptKind, u64),
        extent: RevisionRange,
        retention: HistoryRetention,
        add: &dyn Fn(&mut KeptDraft) -> io::Result<()>,
    ) {
        let earlier = self.kept(kind);
        let limits = self.limits(kind, retention);

        let extended = without_panic(|| {
            let mut draft = KeptDraft::begin(dir, kind, earlier.as_deref(), extent.from, limits)?;
            add(&mut draft)?;
            draft.commit(extent.until)
        });

        let kept = match extended {
            Ok(kept) => Some(Arc::new(kept)),
            Err(error) if error.kind() == io::ErrorKind::StorageFull && extent.from == extent.until => {
                earlier
            }
            Err(error) => {
                tracing::warn!(%error, ?kind, "failed to keep an older part of the history");

                // If nothing was to be added, their own files are damaged.
                if extent.from == extent.until {
                    None
                } else {
                    earlier
                }
            }
        };

        let mut inventory = self.inventory();

        // The history may have begun again meanwhile.
        if inventory.incarnation == incarnation {
            inventory.kept[kind as usize] = kept;
        }
    }

    /// The deletions have the space of one generation, also on a full disk, and the other changes that of two. Both expire in the
    /// steps of the generations.
    fn limits(&self, kind: KeptKind, retention: HistoryRetention) -> KeptLimits {
        let generation_bytes = self.retention().bytes / u64::from(GENERATIONS);
        let affordable_bytes = retention.bytes / u64::from(GENERATIONS);

        let (bytes_max, added_bytes_max) = match kind {
            KeptKind::Deletions => (generation_bytes, u64::MAX),
            KeptKind::Changes => (2 * affordable_bytes, affordable_bytes / 4),
        };

        let offsets = self.offsets();

        KeptLimits {
            compression: self.compression(),
            bytes_max,
            added_bytes_max,
            expired_us: offsets.reached_us(retention.age),
            overdue_us: offsets.reached_us(retention.age.saturating_add(retention.age / GENERATIONS)),
        }
    }

    pub(super) fn kept(&self, kind: KeptKind) -> Option<Arc<KeptChanges>> {
        self.inventory().kept[kind as usize].clone()
    }
}

/// sled panics on some damaged files.
pub(super) fn without_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    std::panic::catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(io::Error::other("sled has panicked")))
}
