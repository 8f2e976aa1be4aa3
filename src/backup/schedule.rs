//! Writes backups at an interval, and appends all changes in between to their archives. Each server does so for itself, from its
//! published state and never in the way of a write.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use raft_store::backup::Frozen;
use raft_store::{Interest, Key, Revision, StateHash, Store, View};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::files::{Archive, is_url};
use super::folder::{self, Backup, failed};
use super::moment::Moment;
use crate::failure::{Code, Failure, Step as _};

/// The ConfigMap in kube-system whose data is a [`Schedule`].
pub const CONFIG_MAP: &str = "kontiki-backup";
pub const EVERY_MIN: SignedDuration = SignedDuration::from_secs(10);
/// The interval of frames, and so the precision of a restore to a time.
const FRAME_EVERY: Duration = Duration::from_millis(250);
/// The same in an object store, where requests are paid for, and an object may be replaced once a second.
const UPLOAD_EVERY: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub directory: PathBuf,
    pub every: SignedDuration,
    /// How far back a restore is possible.
    pub keep: SignedDuration,
}

/// The backups of one server.
#[derive(Clone)]
pub struct Backups {
    pub store: Store,
    last_step: Arc<Mutex<Step>>,
}

/// The result of the last step of the schedule.
#[derive(Clone, Default)]
pub struct Step {
    pub archives_to: Option<PathBuf>,
    /// When the last successful step began. It stays while steps fail.
    pub archived_until: Option<Timestamp>,
    pub failure: Option<Failure>,
}

/// The archive that is being written, and the state to which it leads.
struct Open {
    directory: PathBuf,
    backup: Backup,
    archive: Archive,
    end: (Revision, StateHash),
}

impl Schedule {
    /// Reads the schedule of a cluster.
    pub fn of(view: &View) -> Result<Option<Self>, Failure> {
        let Some(entry) = view.find("configmaps", "kube-system", CONFIG_MAP) else { return Ok(None) };
        let read = serde_json::from_slice::<serde_json::Value>(&entry.object.bytes)
            .and_then(|object| Self::deserialize(&object["data"]));
        let valid = read.ok().filter(|read| {
            (read.directory.is_absolute() || is_url(&read.directory))
                && read.every >= EVERY_MIN
                && read.keep.is_positive()
        });
        valid.map(Some).ok_or_else(|| {
            Failure::new(Code::Usage, format!("the ConfigMap kube-system/{CONFIG_MAP} is invalid"))
                .fix("write it again: kontiki backup schedule DIR")
        })
    }
}

impl Backups {
    pub fn new(store: Store) -> Self {
        Self { store, last_step: Arc::default() }
    }

    pub fn last_step(&self) -> Step {
        self.last_step.lock().expect("no holder panics").clone()
    }

    pub fn server(&self) -> String {
        self.store.own_member().map(|member| member.id.to_string()).unwrap_or_default()
    }

    /// Follows the schedule. After `stop`, it writes a last frame.
    pub async fn run(&self, stop: CancellationToken) {
        let (mut open, mut is_last) = (None, false);
        loop {
            let (began, state, server) = (Timestamp::now(), self.store.frozen(), self.server());
            let (schedule, seen) = (Schedule::of(state.view()), state.view().revision());
            let is_scheduled = !matches!(schedule, Ok(None));
            let stepped = match schedule {
                Ok(Some(schedule)) if self.store.is_sound() => {
                    let stepping =
                        tokio::task::spawn_blocking(move || step(&schedule, open, &state, &server).map(Some));
                    stepping.await.step("the backup was interrupted").and_then(|stepped| stepped)
                }
                other => {
                    drop(state);
                    other.map(|_| None)
                }
            };
            let archives_to = stepped.iter().flatten().next().map(|open: &Open| open.directory.clone());
            let (before, failure) = (self.last_step(), stepped.as_ref().err().cloned());
            let archived_until =
                if failure.is_some() { before.archived_until } else { archives_to.as_ref().map(|_| began) };
            *self.last_step.lock().expect("no holder panics") = Step { archives_to, archived_until, failure };
            let pause = match &stepped {
                Ok(Some(open)) if is_url(&open.directory) => UPLOAD_EVERY,
                Ok(Some(_)) => FRAME_EVERY,
                Ok(None) => FRAME_EVERY * 4,
                Err(failure) => {
                    if before.failure.is_none() {
                        tracing::error!(%failure, "cannot write a backup, retrying");
                    }
                    RETRY
                }
            };
            open = stepped.unwrap_or_default();
            if is_last {
                return;
            }
            let waiting = async {
                if is_scheduled || !self.has_changed(seen).await {
                    tokio::time::sleep(pause).await;
                }
            };
            is_last = stop.run_until_cancelled(waiting).await.is_none();
        }
    }

    /// Waits for a change of the schedule after a revision. Returns false if the watch has ended.
    async fn has_changed(&self, after: Revision) -> bool {
        let schedule = Interest::Object(Key::new("configmaps", "kube-system", CONFIG_MAP));
        let Ok(mut watcher) = self.store.watch(schedule, after) else { return false };
        watcher.next().await.is_ok()
    }
}

/// Appends a frame. A new backup follows when one is due, or when the history no longer reaches back to the end of the archive.
fn step(schedule: &Schedule, open: Option<Open>, state: &Frozen, server: &str) -> Result<Open, Failure> {
    let (dir, view, now) = (&schedule.directory, state.view(), Timestamp::now());
    let (end, cluster) = ((view.revision(), view.hash()), folder::cluster_of(view));
    let own = || {
        let all = folder::list(dir).unwrap_or_default().into_iter();
        all.filter(|backup| backup.scheduled && backup.server == server && backup.cluster == cluster)
            .collect::<Vec<_>>()
    };
    if let Some(mut open) = open.filter(|open| open.directory == *dir).or_else(|| resume(dir, own().pop()?))
        && let Some(frame) = state.frame(open.end, now.as_millisecond() + 1)
    {
        if end != open.end {
            open.archive.append(&frame.encode()).map_err(|error| failed(&open.backup.archive(), &error))?;
        }
        if now.duration_since(open.backup.time).abs() < schedule.every {
            return Ok(Open { end, ..open });
        }
    }
    // A backup is needed until its successor is old enough. The newest one always stays.
    own()
        .windows(2)
        .filter(|pair| now.duration_since(pair[1].time) > schedule.keep)
        .try_for_each(|pair| pair[0].remove())?;
    let backup = Backup::create(dir, state, server, true)?;
    tracing::info!(name = backup.name, revision = backup.revision, bytes = backup.bytes, "wrote a backup");
    let archive = Archive::resume(&backup.archive(), 0).map_err(|error| failed(&backup.archive(), &error))?;
    Ok(Open { directory: dir.clone(), backup, archive, end })
}

/// Continues an archive after its last whole frame.
fn resume(dir: &Path, backup: Backup) -> Option<Open> {
    let (mut length, mut end) = (0, None);
    let mut visit = |frame: raft_store::backup::Frame| {
        (length, end) = (length + frame.bytes(), Some((frame.revision, frame.hash)));
        Ok(())
    };
    backup.frames(Moment::Latest, &mut visit).ok()?;
    let end = end.or_else(|| {
        backup
            .load(Moment::Latest)
            .ok()
            .map(|loaded| (loaded.state.view().revision(), loaded.state.view().hash()))
    })?;
    let archive = Archive::resume(&backup.archive(), length).ok()?;
    Some(Open { directory: dir.to_owned(), backup, archive, end })
}
