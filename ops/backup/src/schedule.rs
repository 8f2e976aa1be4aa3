//! Follows the schedule of backups. Each server does so for itself, from its published state and never in the way of a write.
//!
//! A published state contains only committed writes, so its changes are archived also without a quorum. A backup also claims
//! that the state was current at its time, so it is made only from a state that a quorum has confirmed.
//!
//! Without a schedule, an installed server backs up its objects beside its data. That helps if its store is damaged.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use access::seal::Keyring;
use api_objects::images::PushedImageRecord;
use apiserver::stored::own_config_map;
use command::failure::{Failure, FailureCode};
use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use raft_store::{Interest, Key, Revision, Store, View};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::destination::KnownDirectory;
use crate::files::is_url;
use crate::folder::{LoadedState, cluster_of};
use crate::format::BackupEncryption;
use crate::pruning::BackupRetention;
use crate::writer::{BackupTarget, BackupWriter, RETRY};

/// The ConfigMap in kube-system whose data is a [`BackupSchedule`].
pub const CONFIG_MAP: &str = "kontiki-backup";
/// The shortest interval between two scheduled backups.
pub const EVERY_MIN: SignedDuration = SignedDuration::from_secs(10);
/// The interval of frames, and so the precision of a restore to a time.
const FRAME_EVERY: Duration = Duration::from_millis(250);
/// The same in an object store, where requests are paid for.
const UPLOAD_EVERY: Duration = Duration::from_secs(1);
/// The same without a schedule, where each frame is a further sync on the disk of the store.
const LOCAL_FRAME_EVERY: Duration = Duration::from_secs(2);
/// The interval and the kept time of the backups without a schedule.
const LOCAL_EVERY: SignedDuration = SignedDuration::from_hours(12);
const LOCAL_KEEP: SignedDuration = SignedDuration::from_hours(48);
/// How long a frame waits for the confirmation of the quorum. A later one counts in the next step.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(50);

/// When the servers of a cluster write backups, and how long they keep them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// A directory on the host of each server, or the URL of an object store.
    pub directory: PathBuf,
    /// The interval between two backups.
    pub every: SignedDuration,
    /// How far back a restore is possible.
    pub keep: SignedDuration,
    /// The interval between two verifications. A schedule that an early release has stored lacks it.
    #[serde(default, rename = "verifyEvery", skip_serializing_if = "Option::is_none")]
    pub verify_every: Option<SignedDuration>,
}

/// The regular verification of the backups of one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupVerification {
    /// The destination that it is about.
    pub directory: PathBuf,
    /// When the last attempt ended, or else when the server began to follow the schedule.
    pub attempted: Timestamp,
    /// When it last passed.
    pub passed: Option<Timestamp>,
    /// Chooses the share of the data that is read next.
    pub round: u32,
    /// Why the last attempt has failed.
    pub failure: Option<Failure>,
}

/// Saves pushed images for the manual backup with this name in a directory. Only another crate can reach the nodes.
pub type ImageSaver = Box<
    dyn Fn(PathBuf, String, Vec<PushedImageRecord>) -> BoxFuture<'static, Result<SavedImages, Failure>>
        + Send
        + Sync,
>;

/// The pushed images of a manual backup.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedImages {
    /// The digests of those that it has, once for each name.
    pub digests: Vec<String>,
    /// The name of each that no node could send, with the reason.
    pub missing: Vec<String>,
}

/// The backups of one server.
#[derive(Clone)]
pub struct BackupRunner {
    /// The store whose state is saved.
    pub store: Store,
    /// Everything that reads or writes the directory of the schedule asks it first.
    pub known: KnownDirectory,
    /// The encryption keys of the server.
    pub keyring: Arc<Keyring>,
    /// Where the server backs up its objects while the cluster has no schedule.
    pub local_directory: Option<PathBuf>,
    last_step: Arc<Mutex<LastScheduledRun>>,
    images_failure: Arc<Mutex<Option<Failure>>>,
    verification: Arc<Mutex<Option<BackupVerification>>>,
    /// A server that cannot have nodes has none.
    pub image_saver: Arc<OnceLock<ImageSaver>>,
}

/// The result of the last step of the schedule.
#[derive(Clone, Default)]
pub struct LastScheduledRun {
    /// The directory of the archive that is being written.
    pub archives_to: Option<PathBuf>,
    /// All writes before this time are archived. It stays while steps fail, and without a quorum.
    pub archived_until: Option<Timestamp>,
    /// Why the step failed.
    pub failure: Option<Failure>,
    /// The backup whose archive is being written.
    pub backup: Option<crate::folder::Backup>,
    /// Why old backups cannot be removed.
    pub removal_failure: Option<Failure>,
}

/// The question to the quorum whether this server is up to date. It yields when it was asked, and the state after the answer.
#[derive(Default)]
struct QuorumCheck(Option<JoinHandle<Option<(Timestamp, LoadedState)>>>);

/// Whether a cluster is a copy for a rehearsal.
pub fn is_copy(view: &View) -> bool {
    let Some((settings, _)) = own_config_map(view, apiserver::SETTINGS_NAME) else {
        return false;
    };

    settings["data"][api_objects::rehearsal::SETTING]
        .as_str()
        .is_some_and(|of| !of.trim().is_empty())
}

/// Refuses a backup of a copy. Its volumes have the names of the original's, and would get into their repositories.
pub fn refuse_in_copy(view: &View) -> Result<(), Failure> {
    if !is_copy(view) {
        return Ok(());
    }

    Err(Failure::new(FailureCode::Conflict, "cannot back up this cluster")
        .why("it is a copy, which must not write to the backups of its original")
        .fix("to keep it as a cluster of its own, run `kontiki config set copy-of=`, and choose a new directory"))
}

impl BackupSchedule {
    /// Reads the schedule of a cluster. A copy has none.
    pub fn of(view: &View) -> Result<Option<Self>, Failure> {
        if is_copy(view) {
            return Ok(None);
        }

        let Some((object, _)) = own_config_map(view, CONFIG_MAP) else {
            return Ok(None);
        };

        let read = Self::deserialize(&object["data"]);

        let valid = read.ok().filter(|read| {
            (read.directory.is_absolute() || is_url(&read.directory))
                && read.every >= EVERY_MIN
                && read.keep.is_positive()
                && read.verify_every.is_none_or(|every| every >= EVERY_MIN)
        });

        valid.map(Some).ok_or_else(|| {
            Failure::new(
                FailureCode::Usage,
                format!("the ConfigMap kube-system/{CONFIG_MAP} is invalid"),
            )
            .fix("write it again: kontiki backup schedule DIR")
        })
    }

    /// The date before which the data of volumes has expired; `None` if the kept time has not passed yet. `times` are those of one
    /// server's scheduled backups, in the order in which it wrote them.
    ///
    /// What was saved while the date was too early seems old. The backups of that time have such dates too, and the earliest one
    /// counts.
    pub fn horizon(&self, times: &[Timestamp], now: Timestamp) -> Option<Timestamp> {
        let retention = BackupRetention {
            every: self.every,
            keep: self.keep,
        };

        let kept = &times[retention.anchor(times, now)?..];
        kept.iter().copied().chain(now.checked_sub(self.keep).ok()).min()
    }

    /// The time between two removals of expired data of volumes and images. Each lists all of it, so there are only a few in
    /// the kept time.
    pub fn sweep_every(&self) -> Duration {
        (self.keep.unsigned_abs() / 8).clamp(Duration::from_secs(15), Duration::from_hours(24))
    }

    /// The time before the first removal. A server that restarts often still cleans up.
    pub fn first_sweep_after(&self) -> Duration {
        self.sweep_every().min(Duration::from_mins(30))
    }
}

impl BackupVerification {
    /// The failure, unless the server had no backup to verify yet.
    pub fn reported_failure(&self) -> Option<&Failure> {
        self.failure
            .as_ref()
            .filter(|failure| failure.code() != FailureCode::Unavailable as u8)
    }

    /// The failure, if it means that a restore would lack something.
    pub fn damage(&self) -> Option<&Failure> {
        self.failure
            .as_ref()
            .filter(|failure| failure.code() == FailureCode::Damaged as u8)
    }
}

impl BackupRunner {
    /// Writes nothing until [`Self::run`] is polled.
    pub fn new(
        store: Store,
        known: KnownDirectory,
        keyring: Arc<Keyring>,
        local_directory: Option<PathBuf>,
    ) -> Self {
        let (images_failure, verification, image_saver) = Default::default();

        Self {
            store,
            known,
            keyring,
            local_directory,
            last_step: Arc::default(),
            images_failure,
            verification,
            image_saver,
        }
    }

    /// What the schedule has last done or failed to do.
    pub fn last_step(&self) -> LastScheduledRun {
        self.last_step.lock().expect("no holder panics").clone()
    }

    /// Whether the server encrypts its backups with a key that no exported file is known to have.
    pub fn lacks_export(&self) -> bool {
        let state = self.store.frozen();
        BackupEncryption::of(&self.keyring, &state).is_some_and(|used| !used.key.is_exported(state.view()))
    }

    /// Why the schedule cannot save the pushed images.
    pub fn images_failure(&self) -> Option<Failure> {
        self.images_failure.lock().expect("no holder panics").clone()
    }

    /// Records why the pushed images cannot be saved. `None` clears the failure.
    pub fn set_images_failure(&self, failure: Option<Failure>) {
        *self.images_failure.lock().expect("no holder panics") = failure;
    }

    /// `None` if the schedule verifies nothing.
    pub fn verification(&self) -> Option<BackupVerification> {
        self.verification.lock().expect("no holder panics").clone()
    }

    /// Records the state of the regular verification. `None` means that the schedule verifies nothing.
    pub fn set_verification(&self, verification: Option<BackupVerification>) {
        *self.verification.lock().expect("no holder panics") = verification;
    }

    /// Follows the schedule. After `stop`, it writes a last frame.
    pub async fn run(&self, stop: CancellationToken) {
        let mut writer: Option<BackupWriter> = None;
        let mut confirmation = QuorumCheck::default();
        let mut is_last = false;

        loop {
            let began = Instant::now();
            let view = self.store.view();
            let schedule = BackupSchedule::of(&view);
            let is_unscheduled = matches!(schedule, Ok(None));
            let schedule = schedule.map(|schedule| schedule.or_else(|| self.local_schedule(&view)));
            let seen = view.revision();
            drop(view);
            let is_idle = is_unscheduled && self.local_directory.is_none();

            // The user has turned the schedule off.
            if is_unscheduled && writer.take_if(|writer| !writer.target.is_local).is_some() {
                self.known.forget();
            }

            let (step, pause) = match schedule {
                Ok(Some(schedule)) if self.store.is_sound() => {
                    let confirmed = if is_last {
                        None
                    } else {
                        confirmation.take(&self.store).await
                    };

                    let target = if is_unscheduled {
                        BackupTarget::local(schedule.directory)
                    } else {
                        BackupTarget::scheduled(schedule.directory, self.known.clone())
                    };

                    let retention = BackupRetention {
                        every: schedule.every,
                        keep: schedule.keep,
                    };

                    self.step(target, retention, &mut writer, confirmed, is_last)
                        .await
                }
                other => {
                    writer = None;
                    confirmation = QuorumCheck::default();
                    let archived_until = self.last_step().archived_until.filter(|_| other.is_err());

                    (
                        LastScheduledRun {
                            archived_until,
                            failure: other.err(),
                            ..LastScheduledRun::default()
                        },
                        FRAME_EVERY * 4,
                    )
                }
            };

            if let (None, Some(failure)) = (self.last_step().failure, &step.failure) {
                tracing::error!(%failure, "cannot write a backup, retrying");
            }

            *self.last_step.lock().expect("no holder panics") = step;

            if is_last {
                return;
            }

            let waiting = async {
                if !is_idle || !self.has_changed(seen).await {
                    tokio::time::sleep_until(began + pause).await;
                }
            };

            is_last = stop.run_until_cancelled(waiting).await.is_none();
        }
    }

    /// A backup from before the cluster has its id would look like that of another cluster.
    fn local_schedule(&self, view: &View) -> Option<BackupSchedule> {
        if is_copy(view) || cluster_of(view).is_empty() {
            return None;
        }

        Some(BackupSchedule {
            directory: self.local_directory.clone()?,
            every: LOCAL_EVERY,
            keep: LOCAL_KEEP,
            verify_every: None,
        })
    }

    /// Returns the result, and the time from the beginning of this step to the next one.
    async fn step(
        &self,
        target: BackupTarget,
        retention: BackupRetention,
        writer: &mut Option<BackupWriter>,
        confirmed: Option<(Timestamp, LoadedState)>,
        is_last: bool,
    ) -> (LastScheduledRun, Duration) {
        let (asked, confirmed) = confirmed.unzip();
        let before = self.last_step().archived_until;
        let directory = target.directory.clone();
        let is_local = target.is_local;

        let kept = writer
            .take()
            .filter(|writer| writer.target.directory == directory && writer.target.is_local == is_local);
        let mut working =
            kept.unwrap_or_else(|| BackupWriter::new(self.store.clone(), self.keyring.clone(), target));

        let stepping = tasks::spawn_blocking(move || {
            let archived = working.step(retention, confirmed, is_last);
            (working, archived)
        });

        let archived = match stepping.await {
            Ok((working, archived)) => {
                *writer = Some(working);
                archived
            }
            Err(error) => Err(Failure::new(FailureCode::Other, "the backup was interrupted").why(error)),
        };

        let pause = match &archived {
            Err(_) => RETRY,
            Ok(_) if is_url(&directory) => UPLOAD_EVERY,
            Ok(_) if is_local => LOCAL_FRAME_EVERY,
            Ok(_) => FRAME_EVERY,
        };

        let is_archived = matches!(archived, Ok(true));

        let step = LastScheduledRun {
            archives_to: is_archived.then_some(directory),
            archived_until: asked.filter(|_| is_archived).or(before),
            failure: archived.err().or_else(|| writer.as_ref()?.failure()),
            backup: writer.as_ref().and_then(BackupWriter::backup),
            removal_failure: writer.as_ref().and_then(BackupWriter::removal_failure),
        };

        (step, pause)
    }

    /// Waits for a change of the schedule after a revision. Returns false if the watch has ended.
    async fn has_changed(&self, after: Revision) -> bool {
        let schedule = Interest::Object(Key::new("configmaps", "kube-system", CONFIG_MAP));

        let Ok(mut watcher) = self.store.watch(schedule, after) else {
            return false;
        };

        watcher.next().await.is_ok()
    }
}

impl QuorumCheck {
    /// The answer, if it is there soon.
    async fn take(&mut self, store: &Store) -> Option<(Timestamp, LoadedState)> {
        let store = store.clone();

        let asking = self.0.get_or_insert_with(|| {
            tasks::spawn(async move {
                let asked = Timestamp::now();
                store.linearizable().await.ok()?;

                Some((
                    asked,
                    LoadedState {
                        state: store.frozen(),
                        time: Timestamp::now(),
                    },
                ))
            })
        });

        let answer = tokio::time::timeout(CONFIRMATION_WAIT, asking).await.ok()?;
        self.0 = None;
        answer.ok().flatten()
    }
}
