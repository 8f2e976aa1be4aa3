//! The history of objects on disk, which reaches further back than the history in memory. Each member writes its own from
//! its published state, in the background, so that no write waits for it.
//!
//! A change is kept with the version that it replaced. The version of an object at a revision is therefore in its first change
//! after that revision, or else in the state. This needs every change since then: a member that has missed some, for example
//! because it received a snapshot, begins its history again, and then copies the older part from the other members. A member
//! without others adds its older part to the kept changes, in which single objects can be read across a gap.
//!
//! ```text
//! kept        generations on disk           recent, in memory
//! [ u  d u  ][from ... until][from ... until][ record record record ] seen
//! ```

mod aging;
mod bridge;
mod chunk;
mod copy;
mod evidence;
mod generation;
mod index;
mod kept;
mod kept_copy;
mod mark;
mod older;
mod reader;
mod record;
mod retirement;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mvcc::{Change, Revision, StoreState};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::env::Clock;
use crate::machine::PublishedState;
use crate::volume::MountedFileSystem;
use aging::DateOffsets;
pub(crate) use bridge::HistoryBridge;
use chunk::ChunkCompression;
pub(crate) use copy::{IncomingGeneration, PageOutcome};
pub use evidence::{EvidencePlace, evidence_operations};
use generation::{HistoryGeneration, RevisionRange};
use kept::{KeptChanges, KeptKind};
pub(crate) use kept_copy::IncomingKept;
pub use mark::RevisionTime;
use reader::OlderHistory;
pub use reader::{HistoryReader, HistoryScope, ReadMeter};
pub use record::HistoryRecord;
use record::RecentChange;
use retirement::{RetirementBacklog, without_panic};

/// Resources that change often and whose old versions are of little use. Their history is kept only in memory.
pub const FLEETING: [&str; 2] = [crate::proposal::LEASES, "events"];

/// The resource of the records that exist only in the history. They are no objects of the API, and no custom resource can have
/// this name, because it has no group.
pub const EVIDENCE: &str = "kontiki-evidence";

/// The folder of the history in the directory of a store.
pub(crate) const FOLDER: &str = "history";

/// The pause between two reads of the published changes.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// Recent records are written at this interval, and after changes of this size. Both are far below what the state keeps, so
/// the log still has them after a crash.
const WRITE_AGE: Duration = Duration::from_secs(120);
const WRITE_BYTES: usize = 2 << 20;
/// A write that has failed is tried again after this time, so that the status shows a repair soon.
const RETRY_AGE: Duration = Duration::from_secs(10);
/// With more unwritten records than this, the disk is too slow, and they are treated like a generation that has to go.
const RECENT_BYTES_MAX: usize = 128 << 20;
/// The number of generations into which the retention is divided.
const GENERATIONS: u32 = 8;
/// With less free space, the history gives up its oldest files, so that the log can use their space.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// With less free space, the recent changes wait in memory.
const WRITING_FREE_BYTES_MIN: u64 = 2 * crate::space::FREE_BYTES_MIN;

/// How much history a member keeps on its disk. With zero for either limit, it keeps only that in the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRetention {
    /// Changes are kept until the member has run for at least this long, if they fit.
    pub age: Duration,
    /// The size of all files.
    pub bytes: u64,
}

/// The history of one member.
pub struct History {
    /// `None` keeps only what the state has.
    dir: Option<PathBuf>,
    shared: Arc<PublishedState>,
    clock: Arc<dyn Clock>,
    /// Only the holder of `writing` uses them.
    offsets: Mutex<DateOffsets>,
    inventory: Mutex<HistoryInventory>,
    /// Held while files are written or removed.
    writing: Mutex<()>,
    shortened: Notify,
    /// Measures the free space at a directory.
    measure: fn(&Path) -> io::Result<u64>,
}

/// The generations on disk, and the changes that are not written yet.
#[derive(Default)]
struct HistoryInventory {
    /// Oldest first, without gaps. The last one ends at `recent_from`.
    generations: Vec<(RevisionRange, Arc<HistoryGeneration>)>,
    /// By their kind. They count only while they reach up to the oldest generation.
    kept: [Option<Arc<KeptChanges>>; 2],
    backlog: Option<RetirementBacklog>,
    /// The generations before a gap, oldest first. The next write keeps their changes, unless other members have them.
    stranded: Vec<(RevisionRange, Arc<HistoryGeneration>)>,
    /// Whether the cluster has no other member with a history.
    is_alone: bool,
    /// Whether the kept changes still lack those of a backlog.
    is_behind: bool,
    /// Grows whenever all files are given up.
    incarnation: u64,
    /// Generations whose files are still to be removed.
    dropped: Vec<Arc<HistoryGeneration>>,
    recent: VecDeque<RecentChange>,
    recent_from: RevisionTime,
    recent_bytes: usize,
    /// The size of all changes since the last attempt to write.
    changed_bytes: usize,
    /// The last change that was looked at; `None` before the first look of an empty history.
    seen: Option<RevisionTime>,
    /// `None` until the owner of the store has set it. Nothing is written or removed before.
    retention: Option<HistoryRetention>,
    last_write: WriteOutcome,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum WriteOutcome {
    #[default]
    Written,
    /// The files stay, and the recent changes wait for room.
    NoSpace,
    /// The history begins again.
    Failed,
}

impl History {
    pub(crate) fn open(dir: Option<PathBuf>, shared: Arc<PublishedState>, clock: Arc<dyn Clock>) -> Self {
        let mut inventory = dir.as_deref().map(HistoryInventory::read).unwrap_or_default();

        if let Some(dir) = &dir {
            inventory.cross_bridge(dir, &shared.state());
            shared.unread.subscribe();
        }

        let offsets = DateOffsets::open(dir.as_deref(), clock.steady());

        Self {
            dir,
            shared,
            clock,
            offsets: Mutex::new(offsets),
            inventory: Mutex::new(inventory),
            writing: Mutex::default(),
            shortened: Notify::new(),
            measure: MountedFileSystem::free_bytes,
        }
    }

    /// Sets the limits. They apply within two minutes.
    pub fn retain(&self, retention: HistoryRetention) {
        if self.inventory().retention.replace(retention) != Some(retention) {
            self.shortened.notify_one();
        }
    }

    /// The limits that were set last.
    pub fn retention(&self) -> HistoryRetention {
        self.inventory().retention.unwrap_or(HistoryRetention {
            age: Duration::ZERO,
            bytes: 0,
        })
    }

    /// The oldest state that can be read.
    pub fn oldest(&self) -> RevisionTime {
        self.look().0.oldest()
    }

    /// Whether the last attempt to write the files has failed or found no space.
    pub fn is_failing(&self) -> bool {
        self.inventory().last_write != WriteOutcome::Written
    }

    /// Whether the recent changes wait in memory for room on the disk.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.inventory().last_write == WriteOutcome::NoSpace
    }

    /// The size of the files.
    pub fn bytes(&self) -> u64 {
        let inventory = self.inventory();
        let waiting = inventory.backlog.iter().flat_map(|backlog| &backlog.generations);
        let generations: Vec<_> = waiting
            .chain(&inventory.stranded)
            .chain(&inventory.generations)
            .cloned()
            .collect();
        let kept = inventory.kept.clone();
        drop(inventory);

        kept.iter().flatten().map(|kept| kept.bytes()).sum::<u64>()
            + generations
                .iter()
                .map(|(_, generation)| generation.bytes())
                .sum::<u64>()
    }

    /// The history up to the published state. Its methods block on the disk.
    pub fn reader(&self) -> HistoryReader {
        let (inventory, state) = self.look();

        let recent = inventory
            .recent
            .iter()
            .map(|recent| HistoryRecord::of(&recent.change, recent.time_us))
            .collect();

        let generations = inventory.generations.clone();
        let oldest = inventory.oldest();

        let kept = |kind: KeptKind| {
            let kept = inventory.kept[kind as usize].clone();
            kept.filter(|kept| kept.until().revision >= oldest.revision)
        };

        let older = OlderHistory {
            changes: kept(KeptKind::Changes),
            deletions: kept(KeptKind::Deletions),
            is_unwritten: inventory.is_behind,
            ..OlderHistory::default()
        };

        HistoryReader {
            oldest,
            state,
            generations,
            recent,
            older,
            chunk: Vec::new(),
            meter: None,
        }
    }

    /// Returns when other members may have history that this one lacks and could keep.
    pub(crate) async fn shortened(&self) {
        self.shortened.notified().await;
    }

    /// Follows the state and writes its changes. Never returns.
    pub(crate) async fn keep(self: Arc<Self>, is_alone: impl Fn() -> bool) {
        let mut applied = self.shared.applied();
        let mut writing = None::<tasks::BlockingWork<()>>;
        let mut tidied = tokio::time::Instant::now();

        loop {
            let has_no_others = is_alone();
            self.inventory().is_alone = has_no_others;

            let age = if self.is_failing() { RETRY_AGE } else { WRITE_AGE };
            let _ = tokio::time::timeout(age, applied.changed()).await;
            tokio::time::sleep(LOOK_PAUSE).await;
            applied.mark_unchanged();
            let is_full = self.look().0.changed_bytes >= WRITE_BYTES;

            if (is_full || tidied.elapsed() >= age) && writing.as_ref().is_none_or(|task| task.is_finished())
            {
                let history = self.clone();
                writing = Some(tasks::spawn_blocking(move || history.write()));
                tidied = tokio::time::Instant::now();
            }
        }
    }

    /// Closes the files. Recent changes are in the log, and are read again at the next start.
    pub(crate) async fn close(self: &Arc<Self>) {
        if self.dir.is_none() {
            return;
        }

        let history = self.clone();

        let closing = tasks::spawn_blocking(move || {
            let is_compacted =
                history.look().0.recent_from.revision < history.shared.state().history().oldest();
            let is_behind = history.inventory().is_behind;

            if is_compacted || is_behind {
                history.write();
            }

            let _writing = history.writing.lock();
            let generations = history.inventory().generations.clone();
            generations.iter().for_each(|(_, generation)| generation.close());
        });

        // A panic has been logged, and the history is not needed for anything else.
        let _ = closing.await;
    }

    /// Adds the changes of the published state to the recent ones.
    fn look(&self) -> (MutexGuard<'_, HistoryInventory>, Arc<StoreState>) {
        let mut inventory = self.inventory();
        let state = Arc::clone(&self.shared.state());
        let now_us = self.now_us();

        for change in self.shared.unread.take(state.revision()) {
            inventory.add(change, now_us);
        }

        let is_written = self.dir.is_some()
            && inventory.last_write != WriteOutcome::Failed
            && inventory.retention.is_some_and(HistoryRetention::keeps_any);

        if is_written && inventory.recent_bytes > RECENT_BYTES_MAX {
            inventory.shed(state.view());
        }

        if inventory.follow(&state, now_us) {
            self.shortened.notify_one();
        }

        if !is_written {
            inventory.forget_before(state.history().oldest());
        }

        (inventory, state)
    }

    /// Writes the recent changes, and removes generations beyond the limits.
    fn write(&self) {
        let _writing = self.writing.lock();
        self.inventory().changed_bytes = 0;
        let retention = self.inventory().retention;

        let Some(dir) = &self.dir else {
            return;
        };

        let Some(retention) = retention else {
            return;
        };

        let written_us = self.look().0.recent_from.time_us;
        self.offsets()
            .count(self.clock.steady(), self.now_us(), written_us);

        let affordable = self.affordable(dir, retention);

        if affordable.bytes < retention.bytes && retention.keeps_any() {
            self.retire(dir, affordable);
        } else if retention.keeps_any() {
            self.retire_backlog(dir, retention);
        }

        let needed_bytes = WRITING_FREE_BYTES_MIN + self.inventory().recent_bytes as u64;

        let written = if !retention.keeps_any() {
            Ok(())
        } else if self.free_bytes(dir) < needed_bytes {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            without_panic(|| self.append(dir, affordable))
        };

        let outcome = match &written {
            Ok(()) => WriteOutcome::Written,
            Err(error) if error.kind() == io::ErrorKind::StorageFull => WriteOutcome::NoSpace,
            Err(_) => WriteOutcome::Failed,
        };

        // After an error, sled works again only when it is opened anew.
        let generations = self.inventory().generations.clone();

        generations
            .iter()
            .rev()
            .skip(usize::from(written.is_ok()))
            .for_each(|(_, full)| full.close());

        let was_failing =
            std::mem::replace(&mut self.inventory().last_write, outcome) != WriteOutcome::Written;

        if let Some(error) = written.as_ref().err().filter(|_| !was_failing) {
            tracing::warn!(%error, "failed to write the history, keeping new changes in memory");
        }

        if was_failing && written.is_ok() {
            self.shortened.notify_one();
        }

        let noted = if outcome != WriteOutcome::Failed && retention.keeps_any() {
            self.retire(dir, affordable);
            self.offsets().save(dir)
        } else {
            let mut inventory = self.inventory();

            if inventory.is_alone && retention.keeps_any() {
                inventory.strand_files();
            } else {
                inventory.drop_files();
            }

            drop(inventory);
            self.offsets().remove(dir)
        };

        if let Err(error) = noted {
            tracing::debug!(%error, "failed to note the running time of the history");
        }

        self.remove_dropped(dir);

        if cfg!(debug_assertions) {
            self.inventory().check();
        }
    }

    fn append(&self, dir: &Path, retention: HistoryRetention) -> io::Result<()> {
        let (records, from, until, last, has_kept) = {
            let (inventory, _) = self.look();

            // A generation must not get ahead of the kept changes before it: a start would take that for a gap.
            if inventory.is_behind {
                return Ok(());
            }

            let records: Vec<RecentChange> = inventory.recent.iter().cloned().collect();

            (
                records,
                inventory.recent_from,
                inventory.seen.unwrap_or_default(),
                inventory.generations.last().cloned(),
                inventory.kept.iter().any(Option::is_some),
            )
        };

        // Without records, the extent still has to follow, or the next start would find a gap.
        if until.revision == from.revision || (records.is_empty() && last.is_none() && !has_kept) {
            return Ok(());
        }

        let has_room = |(extent, generation): &(RevisionRange, Arc<HistoryGeneration>)| {
            generation.bytes() < retention.bytes / u64::from(GENERATIONS)
                && until.time_us - extent.from.time_us < micros(retention.age / GENERATIONS)
        };

        let (extent, generation) = match last.filter(has_room) {
            Some((extent, generation)) => (RevisionRange { until, ..extent }, generation),
            None => {
                let folder = HistoryGeneration::folder(dir, until.revision);

                (
                    RevisionRange { from, until },
                    Arc::new(HistoryGeneration::at(folder)),
                )
            }
        };

        let appended = generation.append(from.revision, &records, extent, self.compression());
        let mut inventory = self.inventory();

        // The history may have begun again meanwhile.
        if appended.is_ok() && inventory.recent_from == from {
            debug_assert!(
                inventory
                    .generations
                    .last()
                    .is_none_or(|(last, _)| last.until == from),
                "the generations and the recent changes have no gap between them"
            );

            inventory
                .generations
                .retain(|(_, other)| !Arc::ptr_eq(other, &generation));

            inventory.generations.push((extent, generation));
            inventory.take_recent(until);
        } else if extent.from == from {
            inventory.dropped.push(generation);
        }

        appended
    }

    /// The free space for the folder of the history. If it is unknown, a write will show whether there is enough.
    fn free_bytes(&self, dir: &Path) -> u64 {
        (self.measure)(dir.parent().unwrap_or(dir)).unwrap_or(u64::MAX)
    }

    fn compression(&self) -> ChunkCompression {
        ChunkCompression::of(&self.shared.state())
    }

    fn now_us(&self) -> i64 {
        micros(self.clock.now())
    }

    fn offsets(&self) -> MutexGuard<'_, DateOffsets> {
        self.offsets.lock()
    }

    fn inventory(&self) -> MutexGuard<'_, HistoryInventory> {
        self.inventory.lock()
    }
}

impl HistoryRetention {
    fn keeps_any(self) -> bool {
        self.bytes > 0 && !self.age.is_zero()
    }

    /// The size that leaves room for the growth of the last generation.
    fn fitting_bytes(self) -> u64 {
        self.bytes - self.bytes / u64::from(GENERATIONS)
    }
}

impl HistoryInventory {
    /// Finds the generations in a directory. Those before a gap are stranded, and those that were never completed are removed.
    fn read(dir: &Path) -> Self {
        let mut folders: Vec<PathBuf> = std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|folder| folder.path())
            .collect();

        folders.sort();
        let mut inventory = Self::default();
        let kept = KeptKind::ALL.map(|kind| kind.folder(dir));
        let dates = dir.join(aging::FOLDER);
        folders.retain(|folder| !kept.contains(folder) && *folder != dates);

        for folder in folders {
            let extent = HistoryGeneration::read_extent(&folder);
            let generation = Arc::new(HistoryGeneration::at(folder));

            let Some(extent) = extent else {
                generation.remove();
                continue;
            };

            if inventory.seen != Some(extent.from) {
                inventory.strand_files();
            }

            inventory.generations.push((extent, generation));
            inventory.recent_from = extent.until;
            inventory.seen = Some(extent.until);
        }

        let kept = KeptKind::ALL.map(|kind| KeptChanges::open(dir, kind));

        // The kept changes are ahead if all generations have left for them, or were about to.
        if let Some(until) = kept.iter().flatten().map(KeptChanges::until).max()
            && inventory.seen.is_none_or(|seen| seen.revision < until.revision)
        {
            inventory.drop_files();
            inventory.recent_from = until;
            inventory.seen = Some(until);
        }

        inventory.kept = kept.map(|kept| kept.map(Arc::new));
        inventory
    }

    fn oldest(&self) -> RevisionTime {
        self.generations
            .first()
            .map_or(self.recent_from, |(extent, _)| extent.from)
    }

    /// Asserts that the generations and the recent changes follow each other, and that the size agrees with the changes.
    fn check(&self) {
        for ((extent, _), (next, _)) in self.generations.iter().zip(self.generations.iter().skip(1)) {
            assert_eq!(extent.until, next.from, "the generations have no gaps");
        }

        if let Some((last, _)) = self.generations.last() {
            assert_eq!(
                last.until, self.recent_from,
                "the recent changes follow the last generation"
            );
        }

        if self.backlog.is_some() {
            assert!(
                self.is_behind,
                "the kept changes are behind while a backlog waits"
            );
        }

        let revisions = self.recent.iter().map(|recent| recent.change.revision);
        assert!(
            revisions.is_sorted_by(|one, next| one < next),
            "the recent changes are in order"
        );

        let bytes: usize = self.recent.iter().map(|recent| recent.cost).sum();
        assert_eq!(
            self.recent_bytes, bytes,
            "the recent size is that of the recent changes"
        );
    }

    /// Returns whether the history has begun again.
    fn follow(&mut self, state: &StoreState, now_us: i64) -> bool {
        let history = state.history();

        let is_whole =
            |seen: &RevisionTime| seen.revision >= history.oldest() && self.recent_bytes <= RECENT_BYTES_MAX;

        let continued = self.seen.filter(is_whole);

        let seen = continued.unwrap_or_else(|| {
            let first = history.iter().find_map(|change| change.origin.as_ref());
            let time_us = first.map_or(now_us, |origin| origin.time_us.clamp(0, now_us));

            let start = RevisionTime {
                revision: history.oldest(),
                time_us,
            };

            self.strand_files();
            self.recent = VecDeque::new();
            self.recent_bytes = 0;
            self.recent_from = start;
            start
        });

        self.seen = Some(seen);

        history
            .after(seen.revision)
            .into_iter()
            .flatten()
            .for_each(|change| self.add(change.clone(), now_us));

        continued.is_none()
    }

    /// Adds a change if it is the next one.
    fn add(&mut self, change: Arc<Change>, now_us: i64) {
        let Some(seen) = self
            .seen
            .as_mut()
            .filter(|seen| seen.revision.0 + 1 == change.revision.0)
        else {
            return;
        };

        *seen = RevisionTime {
            revision: change.revision,
            time_us: time_of(&change, now_us).max(seen.time_us),
        };

        self.changed_bytes += change.cost();

        if !FLEETING.contains(&&*change.key().resource) {
            let recent = RecentChange::new(change, seen.time_us);
            self.recent_bytes += recent.cost;
            self.recent.push_back(recent);
        }
    }

    /// Keeps no more in memory than the state does.
    fn forget_before(&mut self, revision: Revision) {
        if self.generations.is_empty() && self.recent_from.revision < revision {
            let forgotten = self
                .recent
                .iter()
                .take_while(|record| record.change.revision <= revision)
                .last();

            let time_us = forgotten.map_or(self.recent_from.time_us, |record| record.time_us);
            self.take_recent(RevisionTime { revision, time_us });
        }
    }

    fn take_recent(&mut self, until: RevisionTime) {
        debug_assert!(
            self.recent_from.revision <= until.revision,
            "the start of the recent changes never goes back"
        );

        while let Some(record) = self
            .recent
            .pop_front_if(|record| record.change.revision <= until.revision)
        {
            self.recent_bytes -= record.cost;
        }

        assert!(
            !self.recent.is_empty() || self.recent_bytes == 0,
            "only the recent changes are counted"
        );

        self.recent.shrink_to(2 * self.recent.len());
        self.recent_from = until;
    }
}

/// The proposer's time. A clock that is ahead would move all later changes into the future, so this member's is the limit.
fn time_of(change: &Change, now_us: i64) -> i64 {
    change
        .origin
        .as_ref()
        .map_or(now_us, |origin| origin.time_us.min(now_us))
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
