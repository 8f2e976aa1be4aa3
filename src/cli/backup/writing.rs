//! The part of `kontiki backup create`, `schedule` and `export-keys` that concerns the data in volumes and the pushed images.

use std::path::Path;

use api_objects::volume_backups::{self, SETTING};
use apiserver::SETTINGS_NAME;
use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext as _};
use command::process::run;
use command::progress::ProgressReporter;
use controller_runtime::ObjectPath;
use jiff::SignedDuration;
use json_tree::{Value, json};
use kontiki_backup::folder::Backup;
use kontiki_backup::keys::{self, EXPORTED_ENTRY};
use kontiki_backup::schedule::SavedImages;
use kontiki_volumes::backups::{BackupCoverage, RepositoryPassword, VolumeBackupDestination, is_shared};

use super::listing::short_id;
use super::{CONFIG_MAPS, CommandOutput, PASSWORD_WAIT_MAX};
use crate::cli::keys::ExportedKeys;
use crate::cli::member::{ConnectionFlags, OutputFormat};
use crate::cli::table::safe;
use crate::cli::volume;

/// Where the advice puts the credentials of a bucket. Every user of a host can read the variables that a unit itself sets.
const CREDENTIALS: &str = "/etc/kontiki/backup.env";

/// The volumes of a manual backup; by default those that a schedule backs up.
#[derive(Debug, Args)]
pub(super) struct VolumeInclusionFlags {
    /// Include the data of volumes although the setting volume-backup-interval is never.
    #[arg(long)]
    volumes: bool,
    /// Back up only the objects.
    #[arg(long, conflicts_with = "volumes")]
    no_volumes: bool,
}

/// Checks the value of `--volumes-every`.
pub(super) fn interval(text: &str) -> Result<String, volume_backups::InvalidInterval> {
    volume_backups::interval(text).map(|_| text.trim().to_owned())
}

/// Backs up the objects and then the volumes, and prints the result also if a volume has failed.
pub(super) fn create(
    connection: &ConnectionFlags,
    (dir, inclusion): (&Path, &VolumeInclusionFlags),
    output: OutputFormat,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    connection.note_foreign(dir)?;

    run(async {
        let members = connection.members()?;
        let coverage = inclusion.prepare(connection).await;

        let backup: Backup = members
            .create_backup(dir)
            .await
            .map_err(|failure| with_fix_for_credentials(dir, failure))?;

        let Backup {
            name,
            objects,
            revision,
            bytes,
            ..
        } = &backup;

        let mut json = json!(backup);

        let mut lines = vec![format!(
            "backup {name}: {objects} objects at revision {revision}, {bytes} bytes"
        )];

        let of_images = match inclusion.no_volumes {
            true => Ok(SavedImages::default()),
            false => members.save_images(dir, name).await,
        };

        let of_images = describe_images(of_images, &mut json, &mut lines);

        let saving = async {
            let Some(coverage) = coverage? else {
                lines.push("the data in volumes is not included".to_owned());
                return Ok(());
            };

            lines.extend(omissions(&coverage, "add --volumes"));

            if coverage.included.is_empty() {
                return Ok(());
            }

            let ended = volume::back_up(connection, &coverage.included, dir, &backup, progress).await?;
            json["operations"] = ended.json();
            lines.insert(1, ended.text());
            ended.result()
        };

        let saved = saving.await;

        if saved.is_err() {
            lines.push("the objects are saved, but not the data of all volumes".to_owned());
        }

        output.print(&json, &lines.join("\n")).and(saved).and(of_images)
    })
}

/// Explains a server's failure to write to a bucket for which the shell of the caller has variables, which no server sees.
pub(super) fn with_fix_for_credentials(dir: &Path, failure: Failure) -> Failure {
    let prefix = match dir.to_str().and_then(|url| url.split_once("://")) {
        Some(("s3", _)) => "AWS_",
        Some(("gs", _)) => "GOOGLE_",
        Some(("az", _)) => "AZURE_",
        _ => return failure,
    };

    let mut names: Vec<String> = std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| name.starts_with(prefix))
        .collect();

    names.sort();

    let codes = [FailureCode::Other, FailureCode::Permission, FailureCode::NotFound];

    if names.is_empty() || !codes.into_iter().any(|code| failure.is(code)) {
        return failure;
    }

    let otherwise = failure
        .advice()
        .map(|advice| format!("\nif the servers have them, {advice}"))
        .unwrap_or_default();

    failure.fix(format!(
        "the servers write the backups, and do not see the variables of this shell ({}); on each server, write a line \
         NAME=VALUE for each into {CREDENTIALS} with the mode 600, add the line \
         EnvironmentFile={CREDENTIALS} below [Service] with `sudo systemctl edit kontiki`, and run \
         `sudo systemctl restart kontiki`{otherwise}",
        names.join(", ")
    ))
}

/// An image that no node has is a fault of the cluster, which its status reports, and not one of this backup.
fn describe_images(
    saved: Result<SavedImages, Failure>,
    json: &mut Value,
    lines: &mut Vec<String>,
) -> Result<(), Failure> {
    let SavedImages { digests, missing } =
        saved.inspect_err(|_| lines.push("the objects are saved, but not the pushed images".to_owned()))?;

    lines.extend(match digests.len() {
        0 => None,
        1 => Some("1 pushed image is included".to_owned()),
        count => Some(format!("{count} pushed images are included")),
    });

    lines.extend(
        missing
            .iter()
            .map(|why| safe(&format!("! the backup lacks the pushed image {why}"))),
    );

    if !digests.is_empty() || !missing.is_empty() {
        json["images"] = json!(digests);
        json["missingImages"] = json!(missing);
    }

    Ok(())
}

impl VolumeInclusionFlags {
    /// Finds the volumes, and creates their password so that the backup of the objects has it. A join token alone does not give
    /// access to them.
    async fn prepare(&self, connection: &ConnectionFlags) -> Result<Option<BackupCoverage>, Failure> {
        let client = match connection.client() {
            Err(failure) if self.volumes => return Err(failure),
            Ok(client) if !self.no_volumes => client,
            _ => return Ok(None),
        };

        let coverage = BackupCoverage::read(&client, self.volumes.then_some("1h")).await?;

        if !coverage.included.is_empty() {
            RepositoryPassword::establish(&client, None).await?;
        }

        Ok(Some(coverage))
    }
}

/// Changes the setting of the cluster.
pub(super) async fn set_interval(connection: &ConnectionFlags, interval: &str) -> Result<(), Failure> {
    let client = connection.client()?;
    let data = json!({SETTING.0: interval});

    let object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": SETTINGS_NAME}, "data": data});

    let applied = client
        .apply(
            &CONFIG_MAPS,
            ObjectPath::namespaced("kube-system", SETTINGS_NAME),
            "kontiki-backup",
            &object,
        )
        .await;

    applied
        .map(drop)
        .map_err(|error| controller_runtime::failure::message(&error))
        .step(&format!("cannot set {}", SETTING.0))
}

/// Adds to the output of `schedule` what happens to volumes.
pub(super) async fn describe_schedule(
    connection: &ConnectionFlags,
    dir: &Path,
    (mut json, text): (Value, String),
) -> CommandOutput {
    let coverage = BackupCoverage::read(&connection.client()?, None).await?;

    let every = coverage
        .interval
        .and_then(|interval| SignedDuration::try_from(interval).ok());

    let mut lines = vec![text];

    lines.push(match every {
        Some(every) => format!(
            "the data of each built-in volume is backed up every {every:#}, unless its claim says otherwise"
        ),
        None if coverage.included.is_empty() => {
            "the data in volumes is not backed up; add --volumes-every 1h".to_owned()
        }
        None => "the data of a volume is backed up only if its claim has an interval; add --volumes-every 1h"
            .to_owned(),
    });

    lines.extend(every.iter().flat_map(|_| omissions(&coverage, "")));

    if (every.is_some() || !coverage.included.is_empty()) && !is_shared(dir) {
        let is_here = connection.is_on_server()? || connection.local()?.is_some();
        let is_remote = is_here && !VolumeBackupDestination::new(dir).is_on_this_host().await;

        lines.extend((!is_remote).then_some(match connection.members()?.list().await?.members.iter().filter(|one| !one.is_witness).count() {
            1 => "warning: a directory on the only server does not protect the volumes of that host against its loss; use a bucket or a network file system",
            _ => "each volume is in the directory of one server, on another host than the volume",
        }.to_owned()));
    }

    let report = connection.members()?.backup_report().await?;

    if report.is_remote && report.lacks_export {
        lines.push(
            "the backups are encrypted; export their keys once: kontiki backup export-keys FILE".to_owned(),
        );
    }

    if !report.other_clusters.is_empty() {
        let ids: Vec<_> = report.other_clusters.iter().map(|id| short_id(id)).collect();

        lines.push(format!(
            "warning: {} also has the backups of another cluster ({}); they stay, and `kontiki restore --keys` reads them with \
             that cluster's keys",
            dir.display(),
            ids.join(", ")
        ));

        json["otherClusters"] = json!(report.other_clusters);
    }

    let BackupCoverage {
        included,
        excluded,
        foreign,
        ..
    } = coverage;

    json["volumes"] = json!({"every": every, "included": included.len(), "excluded": excluded, "ofOtherProvisioners": foreign});
    Ok((json, lines.join("\n")))
}

/// The password for the file of the keys. It is created now, so that the file also opens later backups.
pub(super) fn password(connection: &ConnectionFlags) -> Option<RepositoryPassword> {
    let asking = async {
        let client = connection.client()?;
        let answer =
            tokio::time::timeout(PASSWORD_WAIT_MAX, RepositoryPassword::establish(&client, None)).await;

        answer.unwrap_or_else(|_| {
            Err(Failure::new(
                FailureCode::Unavailable,
                "the cluster does not answer",
            ))
        })
    };

    let warn = |failure: &Failure| {
        tracing::warn!(
            failure = failure.summary(),
            "cannot export the password that restic needs for the volumes; repeat the command while the cluster runs"
        );
    };

    run(asking).inspect_err(warn).ok()
}

/// Whether the cluster is known to encrypt its backups. [`password`] has warned if it does not answer.
pub(super) fn encrypts_backups(connection: &ConnectionFlags) -> bool {
    let asking = async {
        let members = connection.members()?;
        let answer = tokio::time::timeout(PASSWORD_WAIT_MAX, members.feature_levels()).await;
        answer.step("the cluster does not answer")?
    };

    run(asking).is_ok_and(|levels| levels.used >= raft_store::Feature::EncryptedBackups.level())
}

/// Tells the cluster which backup key the file has, so that its status stops asking for an export.
pub(super) fn record_export(connection: &ConnectionFlags, file: &Path) {
    let recording = async {
        let key = ExportedKeys::read(file)?.backup_key()?;
        let data = json!({EXPORTED_ENTRY: key.id()});
        let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": keys::CONFIG_MAP}, "data": data});

        let client = connection.client()?;
        let applying = client.apply(
            &CONFIG_MAPS,
            ObjectPath::namespaced("kube-system", keys::CONFIG_MAP),
            "kontiki-backup",
            &object,
        );
        let applied = tokio::time::timeout(PASSWORD_WAIT_MAX, applying).await;

        applied
            .step("the cluster does not answer")?
            .map(drop)
            .map_err(|error| controller_runtime::failure::message(&error))
            .step("the cluster refuses the record")
    };

    if let Err(failure) = run(recording) {
        tracing::warn!(
            failure = failure.summary(),
            "cannot record the export, so `kontiki status` may ask for it again"
        );
    }
}

/// A line for each kind of volume whose data is left out. `fix` says how to include those that the setting excludes.
fn omissions(coverage: &BackupCoverage, fix: &str) -> Vec<String> {
    let why = match coverage.interval {
        Some(_) => "the claim has the interval never".to_owned(),
        None => format!("the setting {} is never; {fix}", SETTING.0),
    };

    let line = |(count, why): (usize, String)| match count {
        0 => None,
        1 => Some(format!("the data of 1 volume is not included: {why}")),
        _ => Some(format!("the data of {count} volumes is not included: {why}")),
    };

    let foreign = "volumes of other provisioners are not backed up".to_owned();

    [(coverage.excluded, why), (coverage.foreign, foreign)]
        .into_iter()
        .filter_map(line)
        .collect()
}
