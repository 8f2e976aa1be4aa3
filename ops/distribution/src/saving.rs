//! Copies the pushed images from their nodes into the backups, and removes those that no backup needs any more.
//!
//! Each server has a directory of its own, which must be enough to restore the cluster, so each saves every image. For a bucket,
//! the leader does. The record of an image then names the destination, so that an undelete and a verification know of it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api_objects::images::{ImageBlob, PushedImageRecord};
use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::Timestamp;
use kontiki_backup::destination::KnownDirectory;
use kontiki_backup::files::is_url;
use kontiki_backup::folder;
use kontiki_backup::images::{self, BlobOwners, ImageBackupQuota, ImageBackups, ImageKey, StoredBlobs};
use kontiki_backup::schedule::{BackupRunner, BackupSchedule, SavedImages};
use kontiki_volumes::backups::RepositoryPassword;
use tokio::time::Instant;

use crate::agents::NodeImageClient;
use crate::cluster::ClusterAccess;
use crate::records::{ImageRecordCache, StoredImageRecord};

/// The time until an image is tried again whose nodes or destination have failed.
const RETRY: Duration = Duration::from_secs(30);
/// The destination is listed with each backup of the objects, and at least this often, so that lost blobs are saved again.
const LISTED_AGE_MAX: Duration = Duration::from_hours(1);

/// What this server knows about the destination of one schedule.
struct ImageBackupTask<'a> {
    cluster: &'a ClusterAccess,
    schedule: BackupSchedule,
    backups: ImageBackups,
    /// `None` if the credentials allow only writes. The records then say what is saved.
    stored: Option<StoredBlobs>,
    /// `None` until an image needs them.
    owners: Option<BlobOwners>,
    /// The digests of the images whose blobs have no note that they are unused.
    marked: BTreeSet<String>,
    next_sweep: Instant,
    next_listing: Instant,
}

/// Why an image was not saved.
enum SaveImageError {
    /// The finding `ImageLost` reports that, if it lasts.
    Nodes(String),
    Destination(Failure),
}

/// Follows the schedule for as long as it is polled.
pub(crate) async fn follow(cluster: &ClusterAccess, reports: &BackupRunner) {
    let mut known = ImageRecordCache::default();
    let mut task = None;

    loop {
        let seen = known.refresh(&cluster.state());
        let result = step(cluster, &known, &reports.known, &mut task).await;

        let pause = match &result {
            Ok(true) => task
                .as_ref()
                .map(|task| task.next_work().saturating_duration_since(Instant::now())),
            Ok(false) | Err(_) => Some(RETRY),
        };

        if let Err(failure) = &result
            && reports.images_failure().is_none()
        {
            tracing::warn!(
                failure = failure.summary(),
                "cannot back up the pushed images, retrying"
            );
        }

        reports.set_images_failure(result.err());
        cluster.await_change(seen, pause).await;
    }
}

/// Saves the images of a manual backup, and keeps them for as long as it exists.
pub(crate) async fn save_manual(
    cluster: &ClusterAccess,
    (dir, name): (&Path, &str),
    records: Vec<PushedImageRecord>,
) -> Result<SavedImages, Failure> {
    let backups = ImageBackups::new(dir, establish_key(cluster).await?);
    let mut stored = list(&backups).await?.unwrap_or_default();
    let mut saved = SavedImages::default();
    let mut blobs = BTreeSet::new();

    for record in &records {
        match save(cluster, (&backups, &mut stored), record).await {
            Ok(()) => {
                saved.digests.push(record.image.digest.clone());
                blobs.extend(record.blobs.iter().cloned());
            }
            Err(SaveImageError::Nodes(why)) => saved.missing.push(format!("{}: {why}", record.label())),
            Err(SaveImageError::Destination(failure)) => return Err(failure),
        }
    }

    let name = name.to_owned();
    blocking(move || backups.pin(&name, &blobs)).await?;

    // As for volumes, a manual backup does not hide those of the schedule.
    if BackupSchedule::of(&cluster.store.view()).is_ok_and(|schedule| schedule.is_none()) {
        let all: Vec<_> = crate::records::all(&cluster.state()).collect();

        for one in all.iter().filter(|one| stored.has_image(&one.record)) {
            note(cluster, one, Some(dir)).await;
        }
    }

    Ok(saved)
}

/// Returns whether all images are saved.
async fn step<'a>(
    cluster: &'a ClusterAccess,
    known: &ImageRecordCache,
    destination: &KnownDirectory,
    task: &mut Option<ImageBackupTask<'a>>,
) -> Result<bool, Failure> {
    let state = cluster.state();

    // The restore of a lost cluster needs the password, also if only a later manual backup has the images.
    let key = match state.image_key() {
        None if known.all().next().is_some() => Some(establish_key(cluster).await?),
        key => key,
    };

    let is_in_charge =
        |schedule: &BackupSchedule| !is_url(&schedule.directory) || cluster.store.term().is_some();

    let schedule = BackupSchedule::of(&state.view)
        .ok()
        .flatten()
        .filter(is_in_charge);

    let live: Vec<_> = known.all().filter(|one| !one.is_orphan(&state)).collect();
    drop(state);

    let Some((schedule, key)) = schedule.zip(key) else {
        *task = None;
        return Ok(true);
    };

    let destination = destination.clone();
    let directory = schedule.directory.clone();

    // The disk that comes back may lack what was saved.
    blocking(move || destination.check(&directory))
        .await
        .inspect_err(|_| *task = None)?;

    let is_current = |task: &ImageBackupTask<'_>| task.schedule == schedule && task.backups.has_key(&key);

    let working = match task.take().filter(is_current) {
        Some(own) => own,
        None => ImageBackupTask::new(cluster, schedule, key).await?,
    };

    let working = task.insert(working);

    if working.next_sweep <= Instant::now() {
        working.next_sweep = Instant::now() + working.schedule.sweep_every();

        if let Err(failure) = working.sweep(known).await {
            tracing::warn!(
                failure = failure.summary(),
                "cannot remove old backups of pushed images"
            );
        }
    }

    if working.next_listing <= Instant::now() {
        working.next_listing = Instant::now() + listed_age_max(&working.schedule);

        if !live.is_empty() {
            working.stored = list(&working.backups).await?;
        }
    }

    working.save_all(&live).await
}

fn listed_age_max(schedule: &BackupSchedule) -> Duration {
    schedule.every.unsigned_abs().min(LISTED_AGE_MAX)
}

impl<'a> ImageBackupTask<'a> {
    async fn new(
        cluster: &'a ClusterAccess,
        schedule: BackupSchedule,
        key: ImageKey,
    ) -> Result<Self, Failure> {
        let backups = ImageBackups::new(&schedule.directory, key);
        let stored = list(&backups).await?;
        let next_sweep = Instant::now() + schedule.first_sweep_after();
        let next_listing = Instant::now() + listed_age_max(&schedule);

        Ok(Self {
            cluster,
            schedule,
            backups,
            stored,
            owners: None,
            marked: BTreeSet::new(),
            next_sweep,
            next_listing,
        })
    }

    fn next_work(&self) -> Instant {
        self.next_sweep.min(self.next_listing)
    }

    async fn save_all(&mut self, live: &[&StoredImageRecord]) -> Result<bool, Failure> {
        let directory = self.schedule.directory.clone();
        let mut is_complete = true;

        for one in live {
            let is_noted = one.record.backup.as_ref() == Some(&directory);

            self.admit(&one.record, live).await?;

            match self.save(&one.record, is_noted).await {
                Ok(()) if is_noted || self.cluster.store.term().is_none() => {}
                Ok(()) => is_complete &= note(self.cluster, one, Some(&directory)).await,
                Err(SaveImageError::Nodes(why)) => {
                    tracing::debug!(image = one.record.label(), why, "cannot back up a pushed image");
                    is_complete = false;
                }
                Err(SaveImageError::Destination(failure)) => return Err(failure),
            }
        }

        Ok(is_complete)
    }

    /// Counts an image for its namespace, which may lose earlier ones for it. Credentials that allow only writes remove nothing.
    async fn admit(
        &mut self,
        record: &PushedImageRecord,
        live: &[&StoredImageRecord],
    ) -> Result<(), Failure> {
        let Some(stored) = &self.stored else {
            return Ok(());
        };

        let is_counted = self
            .owners
            .as_ref()
            .is_some_and(|owners| owners.has_image(record));

        if is_counted {
            return Ok(());
        }

        let mut stored = stored.clone();
        let owners = self.owners.take();
        let backups = self.backups.clone();
        let admitted = record.clone();
        let present: Vec<_> = live.iter().map(|one| one.record.clone()).collect();
        let pushed_bytes_max = self.cluster.state().bytes_max();

        let admitting = blocking(move || {
            let mut owners = match owners {
                Some(owners) => owners,
                None => backups.owners()?,
            };

            let quota = ImageBackupQuota {
                pushed_bytes_max,
                present: &present,
            };

            let displaced = backups.admit(&admitted, &quota, &mut owners, &mut stored)?;
            Ok((owners, stored, displaced))
        });

        // After a failure, some blobs of the last list may be gone.
        let (owners, stored, displaced) = admitting
            .await
            .inspect_err(|_| self.next_listing = Instant::now())?;
        self.owners = Some(owners);
        self.stored = Some(stored);

        if displaced > 0 {
            tracing::info!(
                image = record.label(),
                blobs = displaced,
                "removed earlier images of a namespace from the backups, to make room for a new one"
            );
        }

        Ok(())
    }

    async fn save(&mut self, record: &PushedImageRecord, is_noted: bool) -> Result<(), SaveImageError> {
        let Some(stored) = &mut self.stored else {
            return if is_noted {
                Ok(())
            } else {
                save(self.cluster, (&self.backups, &mut StoredBlobs::default()), record).await
            };
        };

        if !self.marked.contains(&record.image.digest) && record.blobs.iter().any(|blob| stored.has(blob)) {
            let backups = self.backups.clone();
            let blobs = record.blobs.clone();

            blocking(move || backups.mark_used(&blobs))
                .await
                .map_err(SaveImageError::Destination)?;
        }

        self.marked.insert(record.image.digest.clone());
        save(self.cluster, (&self.backups, stored), record).await
    }

    /// Also notices blobs that were removed from the destination, which the next step saves again.
    async fn sweep(&mut self, known: &ImageRecordCache) -> Result<(), Failure> {
        self.stored = list(&self.backups).await?;
        self.owners = None;

        if self.stored.as_ref().is_none_or(StoredBlobs::is_empty) {
            return Ok(());
        }

        let state = self
            .cluster
            .current()
            .await
            .step("cannot read the pushed images")?;

        let live = images::all_records(&state.view, &|object| state.open(object));
        let cluster = folder::cluster_of(&state.view);
        let BackupSchedule { directory, keep, .. } = self.schedule.clone();
        drop(state);

        self.marked = live
            .iter()
            .map(|record| record.image.digest.clone())
            .filter(|one| self.marked.contains(one))
            .collect();

        let used = live.into_iter().flat_map(|record| record.blobs).collect();
        let backups = self.backups.clone();

        let left = blocking(move || {
            let mut objects = folder::list(&directory)?;
            objects.retain(|backup| backup.cluster == cluster);
            backups.sweep(&used, &objects, keep, Timestamp::now())
        });

        let left = self.stored.insert(left.await?);

        let is_gone = |one: &&StoredImageRecord| {
            one.record.backup.as_ref() == Some(&self.schedule.directory) && !left.has_image(&one.record)
        };

        // The record of a live image keeps its note, so that a verification reports the loss.
        for one in known
            .all()
            .filter(|one| one.record.orphaned.is_some())
            .filter(is_gone)
        {
            note(self.cluster, one, None).await;
        }

        Ok(())
    }
}

/// Saves the blobs that the destination lacks.
async fn save(
    cluster: &ClusterAccess,
    (backups, stored): (&ImageBackups, &mut StoredBlobs),
    record: &PushedImageRecord,
) -> Result<(), SaveImageError> {
    for blob in &record.blobs {
        if stored.has(blob) {
            continue;
        }

        let mut result = Err(SaveImageError::Nodes("no Ready node has it".to_owned()));
        let ready = cluster.state().ready(&record.image.nodes);

        for node in &ready {
            result = save_blob(
                NodeImageClient {
                    api: &cluster.api,
                    node,
                },
                backups,
                blob,
            )
            .await;

            if !matches!(result, Err(SaveImageError::Nodes(_))) {
                break;
            }
        }

        result?;

        if stored.is_damaged(blob) {
            let backups = backups.clone();
            let blob = blob.clone();

            blocking(move || backups.withdraw_damage(&blob))
                .await
                .map_err(SaveImageError::Destination)?;
        }

        stored.add(blob);
    }

    Ok(())
}

async fn save_blob(
    agent: NodeImageClient<'_>,
    backups: &ImageBackups,
    blob: &ImageBlob,
) -> Result<(), SaveImageError> {
    let of_node = |refusal: crate::refusal::EndpointError| SaveImageError::Nodes(refusal.message);
    let mut reader = agent.reader(&blob.digest).await.map_err(of_node)?;
    let mut writer = backups.writer(blob);

    while let Some(length) = writer.wanted() {
        let part = reader.next(length).await.map_err(of_node)?;

        writer = blocking(move || writer.write(part).map(|()| writer))
            .await
            .map_err(|failure| match failure.code() == FailureCode::Damaged as u8 {
                true => SaveImageError::Nodes(format!(
                    "node {} has sent other bytes than {}",
                    agent.node, blob.digest
                )),
                false => SaveImageError::Destination(failure),
            })?;
    }

    Ok(())
}

/// Records where the backup of an image is. Returns false if the record has changed, and so must be looked at again.
async fn note(cluster: &ClusterAccess, stored: &StoredImageRecord, destination: Option<&Path>) -> bool {
    let mut stored = stored.clone();
    stored.record.backup = destination.map(PathBuf::from);
    let written = stored.write(cluster).await;

    written
        .inspect_err(|error| tracing::debug!(%error, "failed to record the backup of a pushed image"))
        .is_ok()
}

async fn establish_key(cluster: &ClusterAccess) -> Result<ImageKey, Failure> {
    let password = RepositoryPassword::establish(&cluster.client, Some(&cluster.keyring)).await?;
    Ok(ImageKey::derive(password.all()))
}

/// `None` if the credentials of a bucket allow only writes.
async fn list(backups: &ImageBackups) -> Result<Option<StoredBlobs>, Failure> {
    let backups = backups.clone();

    match blocking(move || backups.stored()).await {
        Err(failure) if failure.code() == FailureCode::Permission as u8 => Ok(None),
        listed => listed.map(Some),
    }
}

/// Works on the files of backups in a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tasks::spawn_blocking(work)
        .await
        .step("the access to the backups was interrupted")?
}
