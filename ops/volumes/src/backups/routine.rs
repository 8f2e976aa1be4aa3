//! Verifies the backups of the schedule regularly, as `kontiki backup verify` does, but reads only a share of the data each time.
//!
//! Each server verifies its own backup of the objects. All of them see the same volumes and images in a bucket, so only the
//! leader reads those.

use std::path::Path;
use std::time::Duration;

use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::{SignedDuration, Timestamp};
use kontiki_backup::destination::{DamageNotes, VerifiedPart, verify_objects};
use kontiki_backup::folder::{self, Backup};
use kontiki_backup::images;
use kontiki_backup::keys::BackupKeyring;
use kontiki_backup::schedule::{BackupRunner, BackupSchedule, BackupVerification, CONFIG_MAP};
use raft_store::{Interest, Key, View};
use volume_data::jobs::DataSubset;

use super::completeness::CompletenessCheck;
use super::password::RepositoryPassword;
use super::repository::{VolumeBackupDestination, is_shared};
use crate::context::VolumeOpsContext;

/// The data that one verification reads, on average. Object stores charge for it, and the server decrypts it beside its work.
const READ_BYTES_MAX: u64 = 4 << 30;
/// The first verification comes early, so that wrong credentials or a lifecycle rule show before the backups are needed.
const FIRST_AFTER: SignedDuration = SignedDuration::from_hours(1);
/// The time until a failed verification is repeated. Its finding ends only then.
const RETRY: SignedDuration = SignedDuration::from_hours(1);
/// The same if the destination has not answered.
const OUTAGE_RETRY: SignedDuration = SignedDuration::from_mins(5);
/// The date may change while a server waits, so it looks again after this time.
const WAIT_MAX: Duration = Duration::from_hours(1);
/// The file in the directory of the store, so that a restart neither repeats nor postpones a verification.
const FILE: &str = "backup-verification.json";

/// Runs for as long as it is polled.
pub(super) async fn run(context: &VolumeOpsContext, backups: &BackupRunner) {
    let file = context.server_dir.join(FILE);

    let mut last = std::fs::read(&file)
        .ok()
        .and_then(|text| serde_json::from_slice::<BackupVerification>(&text).ok());

    loop {
        let (schedule, seen) = {
            let view = context.store.view();
            (BackupSchedule::of(&view).unwrap_or_default(), view.revision())
        };

        let mut wait = None;

        if let Some((schedule, every)) = schedule.and_then(|one| Some((one.clone(), one.verify_every?))) {
            // A failure that `kontiki backup verify` has noted ends in the same way as one of this server.
            let every = if has_noted_damage(context, &schedule.directory).await {
                every.min(RETRY)
            } else {
                every
            };

            let before = last.clone();
            let now = Timestamp::now();

            let fresh = || BackupVerification {
                directory: schedule.directory.clone(),
                attempted: now,
                ..BackupVerification::default()
            };

            let own = last.insert(
                before
                    .clone()
                    .filter(|own| own.directory == schedule.directory)
                    .unwrap_or_else(fresh),
            );

            if due_in(own, every, now).is_zero() {
                attempt(context, backups, own).await;
            }

            wait = Some(due_in(own, every, Timestamp::now()).min(WAIT_MAX));
            let text = serde_json::to_string(own).expect("plain data");

            if before.is_none_or(|before| before.attempted != own.attempted)
                && let Err(failure) = command::private_file::write_private(&file, &text)
            {
                tracing::warn!(%failure, "cannot record the verification of the backups");
            }
        }

        backups.set_verification(last.clone().filter(|_| wait.is_some()));

        let changed = async {
            let interest = Interest::Object(Key::new("configmaps", "kube-system", CONFIG_MAP));

            if let Ok(mut watcher) = context.store.watch(interest, seen) {
                drop(watcher.next().await);
            }
        };

        drop(tokio::time::timeout(wait.unwrap_or(Duration::MAX), changed).await);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// A destination that cannot be read has a finding of its own.
async fn has_noted_damage(context: &VolumeOpsContext, dir: &Path) -> bool {
    let notes = DamageNotes::new(dir, &folder::cluster_of(&context.store.view()));
    let listed = tasks::spawn_blocking(move || notes.all()).await;

    matches!(listed, Ok(Ok(notes)) if !notes.is_empty())
}

/// The time until the next attempt. One that seems to be in the future shows that the date was set back.
fn due_in(last: &BackupVerification, every: SignedDuration, now: Timestamp) -> Duration {
    let pause = match (&last.failure, last.passed) {
        (Some(_), _) if last.damage().is_some() => every.min(RETRY),
        (Some(_), _) => every.min(OUTAGE_RETRY),
        (None, None) => every.min(FIRST_AFTER),
        (None, Some(_)) => every,
    };

    let since = Duration::try_from(now.duration_since(last.attempted));
    since.map_or(Duration::ZERO, |since| pause.unsigned_abs().saturating_sub(since))
}

async fn attempt(context: &VolumeOpsContext, backups: &BackupRunner, last: &mut BackupVerification) {
    let mut result = verify(context, backups, last).await;

    // The retention may have removed files while they were being read.
    if result.is_err() {
        result = verify(context, backups, last).await;
    }

    last.attempted = Timestamp::now();

    match result {
        Ok(backup) => {
            tracing::info!(backup, "verified the backups");
            last.passed = Some(last.attempted);
            last.failure = None;
            last.round = last.round.wrapping_add(1);
        }
        Err(failure) => {
            tracing::warn!(
                failure = failure.summary(),
                "the verification of the backups has failed"
            );

            // A destination that does not answer says nothing about known damage.
            if failure.code() == FailureCode::Damaged as u8 || last.damage().is_none() {
                last.failure = Some(failure);
            }
        }
    }
}

/// Returns the name of the backup.
async fn verify(
    context: &VolumeOpsContext,
    backups: &BackupRunner,
    last: &BackupVerification,
) -> Result<String, Failure> {
    let dir = last.directory.clone();
    let open = backups.last_step().backup;

    let name = open
        .ok_or_else(|| Failure::new(FailureCode::Unavailable, "this server has no backup yet"))?
        .name;

    let keys = BackupKeyring::new(&backups.keyring);

    let loading = tasks::spawn_blocking(move || {
        let gone = || {
            Failure::new(
                FailureCode::Damaged,
                format!("the backup {name} is missing in {}", dir.display()),
            )
        };

        let backup: Backup = folder::list(&dir)?
            .into_iter()
            .find(|backup| backup.name == name)
            .ok_or_else(gone)?;

        verify_objects(&dir, &backup, Some(&keys)).map(|loaded| (backup, loaded.state.view().clone()))
    });

    let (backup, view) = loading.await.step("cannot read the backup")??;

    if is_shared(&last.directory) && context.store.term().is_none() {
        return Ok(backup.name);
    }

    let verified = verify_data(context, &backup, view, last).await;
    let notes = DamageNotes::new(&last.directory, &backup.cluster);

    let recording = tasks::spawn_blocking(move || {
        notes.record(VerifiedPart::Data, &backup, verified.as_ref().err());
        verified.map(|()| backup.name)
    });

    recording
        .await
        .step("cannot record the result of the verification")?
}

/// Reads the next share of the volumes and images, given the objects of a backup.
async fn verify_data(
    context: &VolumeOpsContext,
    backup: &Backup,
    view: View,
    last: &BackupVerification,
) -> Result<(), Failure> {
    let state = context.state_of(view);
    let password = RepositoryPassword::in_state(&context.state());

    let repositories = VolumeBackupDestination::new(&last.directory)
        .used_repositories()
        .await?;

    let records = images::all_records(&state, &|object| state.open(object));
    let mut bytes: u64 = records.iter().map(|record| record.image.size).sum();

    for repository in &repositories {
        bytes += repository
            .files()
            .await?
            .iter()
            .map(|file| file.bytes)
            .sum::<u64>();
    }

    let dir = &last.directory;
    let share = share(bytes, last.round);

    let verifier = CompletenessCheck {
        dir,
        backup,
        state: &state,
        password: password.as_ref(),
        is_own_password: true,
        share,
    };

    for repository in &repositories {
        verifier.check(repository).await?;
    }

    verifier.check_complete(&repositories).await?;
    Ok(())
}

fn share(bytes: u64, round: u32) -> DataSubset {
    let of = u32::try_from(bytes.div_ceil(READ_BYTES_MAX))
        .unwrap_or(u32::MAX)
        .max(1);

    DataSubset {
        number: round % of,
        of,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_are_bounded_and_take_turns() {
        assert_eq!(share(0, 5), DataSubset::ALL);

        assert_eq!(
            [0, 1, 2, 3].map(|round| share(9 << 30, round)),
            [0, 1, 2, 0].map(|number| DataSubset { number, of: 3 })
        );
    }

    #[test]
    fn the_first_verification_and_a_failed_one_do_not_wait_a_week() {
        let hour = |hour: i64| Timestamp::constant(hour * 3600, 0);

        for (has_passed, has_failed, now, hours) in [
            (false, false, 10, 1),
            (true, false, 11, 167),
            (true, true, 10, 1),
            (true, false, 178, 0),
            (true, false, 9, 0),
        ] {
            let passed = has_passed.then(|| hour(10));
            let failure = has_failed.then(|| Failure::new(FailureCode::Damaged, ""));

            let last = BackupVerification {
                attempted: hour(10),
                passed,
                failure,
                ..BackupVerification::default()
            };

            assert_eq!(
                due_in(&last, SignedDuration::from_hours(168), hour(now)),
                Duration::from_hours(hours)
            );
        }
    }
}
