//! The part of `kontiki backup list` and `verify` that concerns the data in volumes. It needs no cluster, but uses one to find
//! the password.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use access::seal::Keyring;
use command::failure::{Failure, FailureCode, FailureContext as _};
use command::progress::ProgressReporter;
use jiff::Timestamp;
use json_tree::json;
use kontiki_backup::destination::{DamageNotes, VerifiedPart};
use kontiki_backup::folder::Backup;
use kontiki_backup::images;
use kontiki_backup::request::open;
use kontiki_cluster::keys::file::KeyFile;
use kontiki_volumes::backups::{
    self, CompletenessCheck, CompletenessReport, RepositoryPassword, VerifiedRepository,
    VolumeBackupDestination, VolumeRepository,
};
use kontiki_volumes::inventory::{BuiltInVolume, DecryptingView};
use raft_store::View;
use volume_data::jobs::DataSubset;
use volume_data::volume_commands::ResticSnapshot;

use super::{CommandOutput, PASSWORD_WAIT_MAX};
use crate::cli::keys::ExportedKeys;
use crate::cli::member::ConnectionFlags;
use crate::cli::table::{safe, size, table};

/// The repositories in a directory, and where their password may be.
pub(super) struct VolumeRepositories<'a> {
    pub(super) dir: &'a Path,
    pub(super) keys: Option<&'a ExportedKeys>,
    pub(super) connection: &'a ConnectionFlags,
}

impl VolumeRepositories<'_> {
    /// A table with a row for each volume, after an empty line; nothing without volumes. Without the password, the times are
    /// those of the files.
    pub(super) async fn summary(&self) -> Result<String, Failure> {
        let repositories = self.repositories().await?;

        if repositories.is_empty() {
            return Ok(String::new());
        }

        let password = self.password().await;
        let mut rows = Vec::new();

        for repository in repositories {
            let snapshots = opened(&repository, password.as_ref()).await.unwrap_or_default();
            let mut times: Vec<Timestamp> = snapshots.iter().map(|snapshot| snapshot.time).collect();

            if times.is_empty() {
                times.extend(repository.backup_files().await?.iter().map(|file| file.modified));
            }

            let stored: u64 = repository.files().await?.iter().map(|file| file.bytes).sum();

            let [from, until] = [times.iter().min(), times.iter().max()]
                .map(|time| time.map_or("-".to_owned(), |time| format!("{time:.0}")));

            let claim = snapshots.last().map_or("-".to_owned(), claim_of);

            rows.push(vec![
                repository.name(),
                claim,
                times.len().to_string(),
                from,
                until,
                size(&stored.into()),
            ]);
        }

        Ok(format!(
            "\n\n{}",
            table(&["VOLUME", "CLAIM", "BACKUPS", "FROM", "UNTIL", "STORED"], rows)
        ))
    }

    /// Each backup of each volume.
    pub(super) async fn list(&self) -> CommandOutput {
        let repositories = self.repositories().await?;

        let password = if repositories.is_empty() {
            None
        } else {
            self.password().await
        };

        let mut listed = Vec::new();
        let mut rows = Vec::new();
        let mut unread = None;

        for repository in &repositories {
            let snapshots = opened(repository, password.as_ref())
                .await
                .unwrap_or_else(|failure| {
                    tracing::warn!(
                        volume = %repository.volume,
                        failure = failure.summary(),
                        "cannot list a volume"
                    );

                    unread = Some(failure);
                    Vec::new()
                });

            for snapshot in snapshots {
                let ResticSnapshot { id, time, bytes, .. } = &snapshot;
                let kind = backups::kind_tag(backups::described(&snapshot).kind);

                let [namespace, claim, node] =
                    ["namespace", "claim", "node"].map(|name| backups::tag(&snapshot, name));

                listed.push(json!({
                    "volume": repository.volume, "namespace": namespace, "claim": claim, "node": node,
                    "time": time, "bytes": bytes, "kind": kind, "snapshot": id,
                }));

                let time = format!("{time:.0}");
                let id = id.chars().take(8).collect();

                rows.push(vec![
                    claim_of(&snapshot),
                    time,
                    size(&(*bytes).into()),
                    kind.to_owned(),
                    id,
                    repository.name(),
                ]);
            }
        }

        match unread {
            Some(failure) if listed.is_empty() => Err(failure),
            _ => Ok((
                listed.into(),
                table(&["CLAIM", "TIME", "SIZE", "KIND", "SNAPSHOT", "VOLUME"], rows),
            )),
        }
    }

    /// Reads the data of all volumes, given the objects of a backup in the same directory. Each line of the text begins with a
    /// line break.
    pub(super) async fn verify(
        &self,
        backup: &Backup,
        view: &View,
        keyring: Option<Keyring>,
        progress: &ProgressReporter,
    ) -> CommandOutput {
        let repositories = self.repositories().await?;

        let needs_password =
            !repositories.is_empty() || !images::all_records(view, &|object| open(object, None)).is_empty();

        let state = DecryptingView::new(view.clone(), keyring.map(Arc::new));

        let own = RepositoryPassword::in_state(&state).or_else(|| self.keys?.volume_password());

        let is_own = own.is_some();

        let password = if is_own || !needs_password {
            own
        } else {
            self.password().await
        };

        let dir = self.dir;
        let password = password.as_ref();

        let verifier = CompletenessCheck {
            dir,
            backup,
            state: &state,
            password,
            is_own_password: is_own,
            share: DataSubset::ALL,
        };

        let verified = read_all(&verifier, &repositories, progress).await;

        // Without the password, a missing file is not noticed, so a good result withdraws no note.
        if verified.is_err() || password.is_some() || !needs_password {
            let notes = DamageNotes::new(dir, &backup.cluster);
            let backup = backup.clone();
            let failure = verified.as_ref().err().cloned();

            tasks::spawn_blocking(move || notes.record(VerifiedPart::Data, &backup, failure.as_ref()))
                .await
                .step("cannot record the result of the verification")?;
        }

        let (checked, report) = verified?;

        let CompletenessReport {
            images,
            unchecked,
            omitted,
        } = report;

        let mut text = String::new();
        text.extend(
            omitted
                .iter()
                .map(|claim| format!("\nwarning: a restore has no data for {}", safe(claim))),
        );
        text += &described(&checked);

        text.extend((images > 0).then(|| {
            format!(
                "\n{images} pushed {} whole",
                if images == 1 { "image is" } else { "images are" }
            )
        }));

        text.extend(
            unchecked
                .iter()
                .map(|what| format!("\nnot checked: {}", safe(what))),
        );

        Ok((json!(checked), text))
    }

    /// As [`Self::verify`] without the objects. A running cluster may have the password.
    pub(super) async fn compare_checksums(&self) -> CommandOutput {
        let repositories = self.repositories().await?;
        let mut checked = Vec::new();

        let password = if repositories.is_empty() {
            None
        } else {
            self.password().await
        };

        for repository in repositories {
            let is_right = opened(&repository, password.as_ref()).await.is_ok();
            let password = password.as_ref().filter(|_| is_right);
            checked.push(repository.verify(password, DataSubset::ALL).await?);
        }

        Ok((json!(checked), described(&checked)))
    }

    async fn repositories(&self) -> Result<Vec<VolumeRepository>, Failure> {
        VolumeBackupDestination::new(self.dir).used_repositories().await
    }

    /// The password from the keys or from a running cluster.
    async fn password(&self) -> Option<RepositoryPassword> {
        if let Some(password) = self.keys.and_then(ExportedKeys::volume_password) {
            return Some(password);
        }

        let client = self.connection.client().ok()?;

        let keyring = self.keys_of_server().await;
        let reading = RepositoryPassword::read(&client, keyring.as_ref());

        tokio::time::timeout(PASSWORD_WAIT_MAX, reading)
            .await
            .ok()?
            .ok()?
    }

    /// `None` on another host than a server.
    async fn keys_of_server(&self) -> Option<Keyring> {
        let dir = self.connection.server_dir().ok()?.join("server");
        let file = tasks::spawn_blocking(move || KeyFile::read(&dir))
            .await
            .ok()?
            .ok()?;

        Some(file.keyring)
    }
}

/// Reads every repository, also after a failure, and then looks for what is missing.
async fn read_all(
    verifier: &CompletenessCheck<'_>,
    repositories: &[VolumeRepository],
    progress: &ProgressReporter,
) -> Result<(Vec<VerifiedRepository>, CompletenessReport), Failure> {
    let mut checked = Vec::new();
    let mut first_failure = None;

    for repository in repositories {
        let label = BuiltInVolume::read(verifier.state, &repository.volume)
            .map_or(repository.volume.to_string(), |one| one.label());

        let step = progress.step(&format!("reading the backups of {label}"));

        match verifier.check(repository).await {
            Ok(one) => {
                step.done(&format!("read the backups of {label}"));
                checked.push(one);
            }
            Err(failure) => {
                step.failed();
                first_failure.get_or_insert(failure);
            }
        }
    }

    match first_failure {
        Some(failure) => Err(failure),
        None => Ok((checked, verifier.check_complete(repositories).await?)),
    }
}

async fn opened(
    repository: &VolumeRepository,
    password: Option<&RepositoryPassword>,
) -> Result<Vec<ResticSnapshot>, Failure> {
    let unknown = || {
        Failure::new(FailureCode::Permission, "the password of the volumes is unknown")
            .fix("pass the file of `kontiki backup export-keys` with --keys, or run the command on a server")
    };

    repository.snapshots(password.ok_or_else(unknown)?).await
}

fn described(checked: &[VerifiedRepository]) -> String {
    let count = |is_decrypted: bool| {
        let these = checked.iter().filter(|one| one.is_decrypted == is_decrypted);
        let volumes = these
            .clone()
            .map(|one| &one.volume)
            .collect::<BTreeSet<_>>()
            .len();
        let backups = these.map(|one| one.backups).sum::<usize>();
        let plural = |count: usize| if count == 1 { "" } else { "s" };

        (volumes > 0).then(|| {
            format!(
                "{backups} backup{} of {volumes} volume{}",
                plural(backups),
                plural(volumes)
            )
        })
    };

    let whole = count(true).map(|count| format!("\nthe data is whole in {count}"));

    let unread = count(false).map(|count| {
        format!("\nthe checksums are right in {count}; without their password, a missing file is not noticed: pass --keys")
    });

    whole.into_iter().chain(unread).collect()
}

fn claim_of(snapshot: &ResticSnapshot) -> String {
    ["namespace", "claim"]
        .map(|name| backups::tag(snapshot, name).unwrap_or("-"))
        .join("/")
}
