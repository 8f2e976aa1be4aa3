//! Checks that a destination has all that the restore of one backup needs: the data of its volumes, and its pushed images.
//! `kontiki backup verify` and the schedule share this.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use api_objects::images::{ImageBlob, PushedImageRecord};
use api_objects::volume_backups::CompletedBackup;
use command::failure::{Failure, FailureCode, FailureContext as _};
use kontiki_backup::folder::{self, Backup};
use kontiki_backup::images::{self, ImageBackups, ImageKey};
use kontiki_backup::reader::BackupReader;
use kontiki_backup::schedule::BackupSchedule;
use restore_plan::NamedBackup;
use volume_data::jobs::DataSubset;
use volume_data::volume_commands::ResticSnapshot;

use super::coverage;
use super::omissions::{self, OmissionCause};
use super::password::RepositoryPassword;
use super::repository::{VolumeBackupDestination, VolumeRepository, is_shared};
use super::verification::VerifiedRepository;
use crate::inventory::{BuiltInVolume, DecryptingView, VOLUMES};

/// The inputs for checking that one backup can be restored with its volumes and pushed images.
pub struct CompletenessCheck<'a> {
    /// The directory or URL.
    pub dir: &'a Path,
    /// The backup in `dir` that is checked.
    pub backup: &'a Backup,
    /// The last state of that backup.
    pub state: &'a DecryptingView,
    /// Without it, only checksums are compared.
    pub password: Option<&'a RepositoryPassword>,
    /// Whether the password is known to be that of the backup's cluster.
    pub is_own_password: bool,
    /// The part of the data that is read.
    pub share: DataSubset,
}

/// What [`CompletenessCheck::check_complete`] has found.
#[derive(Debug, Default)]
pub struct CompletenessReport {
    /// The number of pushed images that are whole.
    pub images: usize,
    /// What is in another place, or in no backup.
    pub unchecked: Vec<String>,
    /// The claims that a restore would leave without data although nothing is damaged, each with the reason.
    pub omitted: Vec<String>,
}

impl VolumeBackupDestination {
    /// The repositories that have a backup.
    pub async fn used_repositories(&self) -> Result<Vec<VolumeRepository>, Failure> {
        let mut found = Vec::new();

        for repository in self.repositories().await? {
            if !repository.backup_files().await?.is_empty() {
                found.push(repository);
            }
        }

        Ok(found)
    }
}

impl CompletenessCheck<'_> {
    /// Reads one repository. A directory may also have the volumes of other clusters, which the password need not open.
    pub async fn check(&self, repository: &VolumeRepository) -> Result<VerifiedRepository, Failure> {
        let Some(password) = self
            .password
            .filter(|password| repository.is_covered_by(password))
        else {
            return repository.verify(None, self.share).await;
        };

        let failure = match repository.verify(Some(password), self.share).await {
            Err(failure) if failure.code() == FailureCode::Damaged as u8 => failure,
            other => return other,
        };

        let Err(refusal) = repository.snapshots(password).await else {
            // The destination may be read-only.
            if let Err(unnoted) = repository.note_damaged_files(self.share).await {
                tracing::warn!(failure = unnoted.summary(), "cannot note the damaged files");
            }

            return Err(failure);
        };

        let checked = repository.verify(None, self.share).await?;

        if self.is_own_password && self.state.find(VOLUMES, "", &repository.volume).is_some() {
            return Err(Failure::new(
                FailureCode::Damaged,
                format!("cannot open the backups of the volume {}", repository.volume),
            )
            .why(refusal.summary())
            .fix(
                "pass the keys of the cluster that wrote them; if these are the right ones, use another copy",
            ));
        }

        Ok(checked)
    }

    /// Fails if a backup of a volume or an image belongs here and is missing. `repositories` are those that have a backup.
    pub async fn check_complete(
        &self,
        repositories: &[VolumeRepository],
    ) -> Result<CompletenessReport, Failure> {
        let dir = self.dir.to_owned();
        let listing = tasks::spawn_blocking(move || folder::list(&dir));
        let mut of_objects = listing.await.step("cannot list the backups")??;
        of_objects.retain(|backup| backup.cluster == self.backup.cluster);

        let scheduled = BackupSchedule::of(self.state)
            .ok()
            .flatten()
            .map(|schedule| schedule.directory);

        let origin = DestinationMatcher {
            dir: self.dir,
            scheduled,
            of_objects,
        };

        let destination = VolumeBackupDestination::new(self.dir);
        let named = self.named().await?;
        let mut found = CompletenessReport::default();

        for volume in BuiltInVolume::all(self.state) {
            let own: Vec<_> = repositories
                .iter()
                .filter(|one| one.volume == volume.name)
                .collect();

            // Without the password, the times of the snapshots are unknown.
            let snapshots = match self.password {
                _ if own.is_empty() => Some(Vec::new()),
                Some(password) => destination.snapshots(&volume.name, password).await.ok(),
                None => None,
            };

            let snapshots = snapshots.as_deref();
            self.check_recorded(&volume, &own, snapshots, &origin).await?;

            if snapshots.is_some_and(|snapshots| !omissions::has_data(snapshots, named)) {
                self.report_omission(&volume, &origin, &mut found)?;
            }
        }

        self.check_images(&origin, &mut found).await.map(|()| found)
    }

    /// What a restore knows about a manual backup that a user names.
    async fn named(&self) -> Result<Option<NamedBackup>, Failure> {
        if self.backup.scheduled {
            return Ok(None);
        }

        let description = self.dir.join(format!("{}.json", self.backup.name));
        let reading = tasks::spawn_blocking(move || BackupReader::open(&description)?.named());

        reading.await.step("cannot list the backups")?
    }

    /// A restore would find no data for a volume here. That fails only if the backup was to have it.
    fn report_omission(
        &self,
        volume: &BuiltInVolume,
        origin: &DestinationMatcher<'_>,
        found: &mut CompletenessReport,
    ) -> Result<(), Failure> {
        let label = volume.label();
        let setting = coverage::setting(self.state);
        let claim = volume.bound_claim(self.state);
        let cause = claim.and_then(|claim| omissions::cause(self.backup, volume, &claim, &setting));
        let elsewhere = volume.status().last.filter(|last| !origin.has_volume(last));

        match (cause, elsewhere) {
            (Some(OmissionCause::Failed), _) => {
                let what = format!("the backup {} lacks the data of {label}", self.backup.name);

                return Err(Failure::new(FailureCode::Damaged, what)
                    .why("`kontiki backup create` has not saved it, so a restore would leave the claim without data")
                    .fix("repeat `kontiki backup create`, or use another backup for this claim"));
            }
            (_, Some(last)) => found.unchecked.push(format!(
                "{label}, which server {} has backed up to {}",
                last.server, last.destination
            )),
            (Some(OmissionCause::Excluded), None) => {
                found.omitted.push(format!("{label}: its interval is never"))
            }
            (Some(OmissionCause::NotSaved), None) => {
                found.omitted.push(format!("{label}: it was not backed up"))
            }
            (None, None) => {}
        }

        Ok(())
    }

    /// Fails if a snapshot is missing that the description or the volume names.
    async fn check_recorded(
        &self,
        volume: &BuiltInVolume,
        repositories: &[&VolumeRepository],
        snapshots: Option<&[ResticSnapshot]>,
        origin: &DestinationMatcher<'_>,
    ) -> Result<(), Failure> {
        let label = volume.label();
        let folder = format!("{}/volumes/{}", self.dir.display(), volume.name);

        let missing = |why: String| {
            Failure::new(
                FailureCode::Damaged,
                format!("the backups of {label} are missing"),
            )
            .why(why)
            .fix(COMPLETE)
        };

        if let Some(id) = self.backup.volumes.get(&volume.name) {
            let mut is_found = false;

            for repository in repositories {
                is_found |= repository.has_snapshot(id).await?;
            }

            if !is_found {
                return Err(missing(format!(
                    "{folder} lacks the snapshot {id:.8}, which is a part of this backup"
                )));
            }
        }

        let Some(last) = volume.status().last.filter(|last| origin.has_volume(last)) else {
            return Ok(());
        };

        if snapshots.is_none_or(|all| all.iter().any(|one| one.time >= last.time)) {
            Ok(())
        } else {
            Err(missing(format!(
                "{folder} lacks the one that was written at {:.0}",
                last.time
            )))
        }
    }

    async fn check_images(
        &self,
        origin: &DestinationMatcher<'_>,
        found: &mut CompletenessReport,
    ) -> Result<(), Failure> {
        let records = images::all_records(self.state, &|object| self.state.open(object));

        let Some(password) = self.password.filter(|_| !records.is_empty()) else {
            found.unchecked.extend(
                records
                    .first()
                    .map(|_| "the pushed images, which need --keys".to_owned()),
            );

            return Ok(());
        };

        let backups = ImageBackups::new(self.dir, ImageKey::derive(password.all()));

        let is_expected = |record: &PushedImageRecord| {
            self.backup.images.contains(&record.image.digest)
                || (self.backup.scheduled
                    && record
                        .backup
                        .as_deref()
                        .is_some_and(|place| origin.is_copy_of(place)))
        };

        let own = backups.clone();
        let mut blobs = BTreeSet::new();

        let all: BTreeSet<_> = records.iter().flat_map(|record| record.blobs.clone()).collect();

        // Known damage counts, whichever share has it, until the blob is whole again.
        let listing = tasks::spawn_blocking(move || {
            let mut stored = own.stored()?;

            for blob in &all {
                if stored.is_damaged(blob) {
                    own.verify_and_note(blob, &mut stored)?;
                }
            }

            Ok::<_, Failure>(stored)
        });

        let mut stored = listing.await.step("cannot list the images")??;

        for record in records {
            if stored.has_image(&record) {
                found.images += 1;

                blobs.extend(
                    record
                        .blobs
                        .into_iter()
                        .filter(|blob| is_in_share(blob, self.share)),
                );
            } else if is_expected(&record) {
                return Err(Failure::new(
                    FailureCode::Damaged,
                    format!("the backup of the pushed image {} is missing", record.label()),
                )
                .why(format!("{} lacks some of its blobs", backups.folder().display()))
                .fix(COMPLETE));
            } else {
                found.unchecked.push(format!(
                    "the pushed image {}, which is not in this backup",
                    record.label()
                ));
            }
        }

        let reading = tasks::spawn_blocking(move || {
            blobs
                .iter()
                .try_for_each(|blob| backups.verify_and_note(blob, &mut stored))
        });

        reading.await.step("cannot read an image")?
    }
}

const COMPLETE: &str = "complete the copy; or find out what removes files, such as a lifecycle rule, and run `kontiki backup create` for that place";

/// Tells which destination a directory is, or is a copy of.
struct DestinationMatcher<'a> {
    dir: &'a Path,
    /// The destination of the schedule.
    scheduled: Option<PathBuf>,
    /// The backups in `dir`. They tell whether it is from the schedule, and from which servers.
    of_objects: Vec<Backup>,
}

impl DestinationMatcher<'_> {
    fn is_copy_of(&self, place: &Path) -> bool {
        place == self.dir
            || (self.scheduled.as_deref() == Some(place)
                && self.of_objects.iter().any(|backup| backup.scheduled))
    }

    /// Each server has a directory of the same name, and only one of them has a volume. A record of an earlier version does not
    /// say which, and counts again after the next backup.
    fn has_volume(&self, last: &CompletedBackup) -> bool {
        let place = Path::new(&last.destination);

        let has_server = self
            .of_objects
            .iter()
            .any(|backup| backup.server == last.server_id);

        self.is_copy_of(place) && (is_shared(place) || has_server)
    }
}

fn is_in_share(blob: &ImageBlob, DataSubset { number, of }: DataSubset) -> bool {
    let end = blob
        .digest
        .get(blob.digest.len().saturating_sub(8)..)
        .unwrap_or_default();

    u32::from_str_radix(end, 16).map_or(true, |end| end % of == number)
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use json_tree::json;

    use super::*;

    #[test]
    fn a_directory_and_its_copies_must_have_the_volumes_that_their_server_wrote() {
        for (written_to, server, dir, is_scheduled, expected) in [
            ("/b", "1", "/b", false, true),
            ("/b", "2", "/b", true, false),
            ("/b", "1", "s3://copy", true, true),
            ("/b", "1", "/manual", false, false),
            ("s3://b", "2", "s3://b", true, true),
            ("s3://b", "2", "/copy", true, true),
        ] {
            let last = json!({
                "time": Timestamp::UNIX_EPOCH, "destination": written_to, "server": "name", "serverId": server,
                "isOnSameHost": false, "pauseMs": 0, "bytes": 0,
            });

            let last = json_tree::from_value(last).expect("a backup");
            let mut backup = Backup::default();
            backup.server = "1".to_owned();
            backup.scheduled = is_scheduled;

            let origin = DestinationMatcher {
                dir: dir.as_ref(),
                scheduled: Some(written_to.into()),
                of_objects: vec![backup],
            };

            assert_eq!(origin.has_volume(&last), expected, "{written_to} {server} {dir}");
        }
    }

    #[test]
    fn each_blob_is_in_one_share() {
        for end in ["00000000", "0000000b", "ffffffff"] {
            let blob = ImageBlob {
                digest: format!("sha256:{end:0>64}"),
                size: 1,
            };

            assert_eq!(
                (0..7)
                    .filter(|number| is_in_share(
                        &blob,
                        DataSubset {
                            number: *number,
                            of: 7
                        }
                    ))
                    .count(),
                1
            );
        }
    }
}
