//! Continues the history of a stopped member whose state skips revisions.
//!
//! The state and the history cannot change at once. A history that was ahead would miss the next changes, and one that is behind
//! seems to have a gap. So the state changes first, and until the history has followed, a note names both revisions.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mvcc::{Revision, StoreState};

use super::{History, HistoryInventory, HistoryRetention};
use crate::env::Env;
use crate::machine::PublishedState;
use crate::volume::FILE_MODE;

/// The note is beside the folder of the history, in which a start removes all that it does not know.
const NOTE: &str = "history-bridge";

/// A history that is prepared for a later revision with the same objects. Its methods block on the disk.
pub(crate) struct HistoryBridge {
    dir: PathBuf,
}

impl HistoryBridge {
    /// Must be called before the state at `next` is stored.
    pub(crate) fn begin(dir: PathBuf, last: &StoreState, next: Revision) -> Self {
        write_up_to(&dir, last);

        if let Err(error) = durable::write(&dir.with_file_name(NOTE), FILE_MODE, note(last.revision(), next))
        {
            tracing::warn!(%error, "failed to continue the history");
        }

        Self { dir }
    }

    /// Lets the files reach up to the new state, so that the next start needs no note.
    pub(crate) fn finish(self, next: &StoreState) {
        if write_up_to(&self.dir, next) {
            // A note that stays names revisions that no history ends at again.
            let _ = fs::remove_file(self.dir.with_file_name(NOTE));
        }
    }
}

impl HistoryInventory {
    /// Skips the revisions of the note, if the files end at its first one and the state begins at its second one. Files that were
    /// ahead of the log describe changes that are lost, and leave a gap.
    pub(super) fn cross_bridge(&mut self, dir: &Path, state: &StoreState) {
        let Some(seen) = &mut self.seen else { return };
        let next = state.history().oldest();

        if fs::read_to_string(dir.with_file_name(NOTE)).is_ok_and(|text| text == note(seen.revision, next)) {
            seen.revision = next;
        }
    }
}

fn note(last: Revision, next: Revision) -> String {
    format!("{last} {next}\n")
}

/// Returns whether the history was written.
fn write_up_to(dir: &Path, state: &StoreState) -> bool {
    let Env { clock, hash_seed, .. } = Env::system();
    let history = History::open(
        Some(dir.to_owned()),
        PublishedState::new(state.clone(), hash_seed),
        clock,
    );

    // The running server applies its limits.
    history.retain(HistoryRetention {
        age: Duration::MAX,
        bytes: u64::MAX,
    });

    history.inventory().is_alone = true;
    history.write();
    !history.is_failing()
}
