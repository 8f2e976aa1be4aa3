//! Removes what exceeds the retention. Changes that go before their age leave their [deletions](super::deletions) behind.

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use mvcc::View;

use super::deletions::{self, DeletionLimits, DeletionsDraft, KeptDeletions, UnwrittenChanges};
use super::generation::{HistoryGeneration, RevisionRange};
use super::{GENERATIONS, History, HistoryInventory, HistoryRetention};

/// The history that was given up because the disk was too slow, until its deletions are written.
pub(super) struct RetirementBacklog {
    generations: Vec<(RevisionRange, Arc<HistoryGeneration>)>,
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

    /// Gives up everything on the disk.
    pub(super) fn drop_files(&mut self) {
        let waiting = self
            .backlog
            .take()
            .into_iter()
            .flat_map(|backlog| backlog.generations);

        self.dropped.extend(
            waiting
                .chain(self.generations.drain(..))
                .map(|(_, generation)| generation),
        );

        self.deletions = None;
        self.is_behind = false;
        self.incarnation += 1;
    }
}

impl History {
    /// Removes the oldest generations, until the others and the growth of the last one are within the limits.
    pub(super) fn retire(&self, dir: &Path, retention: HistoryRetention) {
        let bounds = self.bounds(retention);
        self.retire_backlog(dir, retention);
        let deletions = self.inventory().deletions.clone();

        if let Some(until) = deletions
            .filter(|deletions| deletions.exceed(bounds))
            .map(|kept| kept.until())
        {
            let incarnation = self.inventory().incarnation;

            self.keep_deletions(
                dir,
                incarnation,
                RevisionRange { from: until, until },
                bounds,
                |_| Ok(()),
            );
        }

        loop {
            let (oldest, incarnation) = {
                let inventory = self.inventory();
                (inventory.generations.first().cloned(), inventory.incarnation)
            };

            let Some((extent, generation)) = oldest else { break };

            if extent.until.time_us >= bounds.expired_us {
                if self.bytes() <= retention.fitting_bytes() {
                    break;
                }

                self.keep_generation(dir, incarnation, extent, &generation, bounds);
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
        let mut inventory = self.inventory();
        let is_outdated = |deletions: &mut Arc<KeptDeletions>| deletions.until().time_us < bounds.expired_us;
        inventory.deletions.take_if(is_outdated);
    }

    /// Writes the deletions of the history that [`HistoryInventory::shed`] has given up.
    pub(super) fn retire_backlog(&self, dir: &Path, retention: HistoryRetention) {
        let (backlog, incarnation) = {
            let mut inventory = self.inventory();
            (inventory.backlog.take(), inventory.incarnation)
        };

        let Some(RetirementBacklog {
            generations,
            extent,
            unwritten,
        }) = backlog
        else {
            return;
        };

        let bounds = self.bounds(retention);

        for (extent, generation) in generations {
            self.keep_generation(dir, incarnation, extent, &generation, bounds);
            generation.remove();
        }

        self.keep_deletions(dir, incarnation, extent, bounds, |draft| {
            draft.add_unwritten(&unwritten)
        });

        let mut inventory = self.inventory();
        inventory.is_behind = inventory.backlog.is_some();
        self.shortened.notify_one();
    }

    /// Removes the files that the history no longer has. The caller holds `writing`.
    pub(super) fn remove_dropped(&self, dir: &Path) {
        let (dropped, has_deletions) = {
            let mut inventory = self.inventory();

            (
                std::mem::take(&mut inventory.dropped),
                inventory.deletions.is_some(),
            )
        };

        if !has_deletions {
            deletions::remove(&dir.join(deletions::FOLDER));
        }

        dropped.iter().for_each(|generation| generation.remove());
    }

    fn keep_generation(
        &self,
        dir: &Path,
        incarnation: u64,
        extent: RevisionRange,
        generation: &HistoryGeneration,
        bounds: DeletionLimits,
    ) {
        let state = Arc::clone(&self.shared.state());
        let add = |draft: &mut DeletionsDraft| draft.add_generation(generation, extent, state.view());
        self.keep_deletions(dir, incarnation, extent, bounds, add);
    }

    /// Extends the deletions by the changes of an extent. After a failure they would have a gap, so they are given up.
    fn keep_deletions(
        &self,
        dir: &Path,
        incarnation: u64,
        extent: RevisionRange,
        bounds: DeletionLimits,
        add: impl FnOnce(&mut DeletionsDraft) -> io::Result<()>,
    ) {
        let earlier = self.inventory().deletions.clone();

        let extend = || {
            let mut draft =
                DeletionsDraft::begin(&dir.join(deletions::FOLDER), earlier.as_deref(), extent.from)?;

            add(&mut draft)?;
            draft.commit(extent.until, bounds)
        };

        // sled panics on some damaged files.
        let extended = std::panic::catch_unwind(AssertUnwindSafe(extend))
            .unwrap_or_else(|_| Err(io::Error::other("sled has panicked")));

        let mut inventory = self.inventory();

        // The history may have begun again meanwhile.
        if inventory.incarnation == incarnation {
            let warn = |error: &io::Error| tracing::warn!(%error, "failed to keep the older deletions of the history");
            inventory.deletions = extended.inspect_err(warn).ok().map(Arc::new);
        }
    }

    /// The deletions have the space of one generation, and expire in the same steps.
    fn bounds(&self, retention: HistoryRetention) -> DeletionLimits {
        let offsets = self.offsets();
        let expired_us = offsets.reached_us(retention.age);
        let overdue_us = offsets.reached_us(retention.age.saturating_add(retention.age / GENERATIONS));

        DeletionLimits {
            bytes_max: retention.bytes / u64::from(GENERATIONS),
            expired_us,
            overdue_us,
        }
    }
}
