//! `kontiki backup`. A running server writes backups; the verbs that read them need none.

mod listing;
mod reading;
mod writing;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use command::progress::ProgressReporter;
use controller_runtime::{DeleteOptions, ObjectPath, ResourceType};
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};
use json_tree::{Value, json};
use kontiki_backup::boot::boot;
use kontiki_backup::destination::{verify_latest_objects, verify_objects};
use kontiki_backup::folder;
use kontiki_backup::history;
use kontiki_backup::keys::BackupKeyring;
use kontiki_backup::moment::RestoreTarget;
use kontiki_backup::schedule::{BackupSchedule, CONFIG_MAP, EVERY_MIN};
use kontiki_cluster::keys::file::KeyFile;

use super::keys::ExportedKeys;
use super::member::{ConnectionFlags, OutputFormat};
use values::command_line;
use writing::VolumeInclusionFlags;

const CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
/// The values of a new schedule.
const EVERY: SignedDuration = SignedDuration::from_hours(6);
const KEEP: SignedDuration = SignedDuration::from_hours(7 * 24);
const VERIFY_EVERY: SignedDuration = SignedDuration::from_hours(7 * 24);
/// How long a command that also works without a cluster waits for the password of the volumes.
const PASSWORD_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct BackupCommandArgs {
    #[command(subcommand)]
    verb: BackupVerb,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Debug, Subcommand)]
enum BackupVerb {
    /// Write one consistent revision of the cluster, the data of its volumes, and its pushed images.
    Create {
        /// Directory on the host of the server, or s3://, gs:// or az://BUCKET/FOLDER.
        #[arg(value_parser = directory)]
        dir: PathBuf,
        #[command(flatten)]
        inclusion: VolumeInclusionFlags,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// Let every server write backups, and archive all changes between them. Values that are not given stay as they are.
    Schedule {
        /// Directory on the host of each server, or s3://, gs:// or az://BUCKET/FOLDER.
        #[arg(value_parser = directory, required_unless_present_any = ["off", "every", "keep", "volumes_every", "verify_every"])]
        dir: Option<PathBuf>,
        /// Time between two backups; 6h in a new schedule.
        #[arg(long, value_parser = duration)]
        every: Option<SignedDuration>,
        /// Retention: how far back a restore is possible; 7d in a new schedule.
        #[arg(long, value_parser = duration)]
        keep: Option<SignedDuration>,
        /// Time between two backups of a volume whose claim names none, or never. It sets volume-backup-interval.
        #[arg(long, value_name = "TIME", value_parser = writing::interval, conflicts_with = "off")]
        volumes_every: Option<String>,
        /// Time between two verifications of the backups, or never; 7d in a new schedule.
        #[arg(long, value_name = "TIME", value_parser = verification, conflicts_with = "off")]
        verify_every: Option<VerifyEvery>,
        /// Turn the schedule off. Its backups are kept.
        #[arg(long, conflicts_with = "dir")]
        off: bool,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// List the backups in a directory, and how far their archives reach.
    List {
        /// Directory or URL with backups.
        #[arg(value_parser = directory)]
        dir: PathBuf,
        /// List each backup of each volume instead.
        #[arg(long)]
        volumes: bool,
        /// Take the password of the volumes from this file.
        #[arg(long, value_name = "FILE")]
        keys: Option<PathBuf>,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// Count the objects of each resource at the end of a backup.
    Inspect(BackupLocationArgs),
    /// Check the hashes of a backup and of its archive, and read the data of all volumes and pushed images.
    Verify {
        #[command(flatten)]
        backup: BackupLocationArgs,
        /// Also start an API server from it, in memory, and list every kind.
        #[arg(long)]
        boot: bool,
        /// Do not read the data of volumes and images.
        #[arg(long)]
        no_volumes: bool,
    },
    /// Write the keys that open all backups, also later ones. Keep them apart from the backups.
    ExportKeys {
        /// File to write.
        file: PathBuf,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
}

#[derive(Debug, Args)]
struct BackupLocationArgs {
    /// Directory or URL with backups.
    #[arg(value_parser = directory)]
    dir: PathBuf,
    /// Name of the backup; the newest one if not given.
    name: Option<String>,
    /// The file from `kontiki backup export-keys`; by default, the keys of the server on this host.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    #[command(flatten)]
    connection: ConnectionFlags,
}

/// The values that `backup schedule` was given.
struct ScheduleChange {
    directory: Option<PathBuf>,
    every: Option<SignedDuration>,
    keep: Option<SignedDuration>,
    verify_every: Option<VerifyEvery>,
}

/// The value of `--verify-every`; `None` is never.
#[derive(Clone, Copy, Debug)]
struct VerifyEvery(Option<SignedDuration>);

/// The result of a verb as JSON and as text.
pub(super) type CommandOutput = Result<(Value, String), Failure>;

pub(super) fn directory(text: &str) -> Result<PathBuf, String> {
    if text.contains("://") {
        kontiki_backup::files::validate_url(text).map_err(|error| error.to_string())?;
        return Ok(text.trim_end_matches('/').into());
    }

    std::path::absolute(text).map_err(|error| error.to_string())
}

fn duration(text: &str) -> Result<SignedDuration, String> {
    let parsed = text
        .parse::<Span>()
        .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));

    parsed
        .ok()
        .filter(|parsed| *parsed >= EVERY_MIN)
        .ok_or_else(|| format!("expected a time such as 30m, 6h or 7d, and at least {EVERY_MIN:#}"))
}

fn verification(text: &str) -> Result<VerifyEvery, String> {
    let every = (text.trim() != "never").then(|| duration(text)).transpose();
    every.map(VerifyEvery).map_err(|expected| expected + ", or never")
}

impl BackupCommandArgs {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        let (json, text) = match self.verb {
            BackupVerb::Create {
                dir,
                inclusion,
                connection,
            } => {
                return writing::create(&connection, (&dir, &inclusion), self.output, progress);
            }
            BackupVerb::Schedule {
                dir,
                every,
                keep,
                volumes_every,
                verify_every,
                connection,
                off: false,
            } => run(async {
                let report = connection.members()?.backup_report().await?;

                let wanted = ScheduleChange {
                    directory: dir,
                    every,
                    keep,
                    verify_every,
                }
                .applied_to(report.schedule)?;

                if let Some(interval) = volumes_every {
                    writing::set_interval(&connection, &interval).await?;
                }

                let output = schedule(&connection, &wanted).await?;
                writing::describe_schedule(&connection, &wanted.directory, output).await
            })?,
            BackupVerb::Schedule { connection, .. } => run(unschedule(&connection))?,
            BackupVerb::List {
                dir,
                volumes,
                keys,
                connection,
            } => {
                let (json, text) = listing::list(&dir)?;
                let keys = keys.as_deref().map(ExportedKeys::read).transpose()?;

                let data = reading::VolumeRepositories {
                    dir: &dir,
                    keys: keys.as_ref(),
                    connection: &connection.reading(),
                };

                if volumes {
                    run(data.list())?
                } else {
                    (json, text + &run(data.summary())?)
                }
            }
            BackupVerb::Inspect(one) => one.reading().inspect()?,
            BackupVerb::Verify {
                backup,
                boot,
                no_volumes,
            } => backup.reading().verify(boot, (!no_volumes).then_some(progress))?,
            BackupVerb::ExportKeys { file, connection } => {
                ExportedKeys::export(
                    &connection.server_dir()?.join("server"),
                    &file,
                    || writing::password(&connection),
                    || writing::encrypts_backups(&connection),
                )?;

                writing::record_export(&connection, &file);

                (
                    json!({"file": file.display().to_string()}),
                    format!(
                        "wrote {}; it gives full control of the cluster, so keep it apart from the backups",
                        file.display()
                    ),
                )
            }
        };

        self.output.print(&json, &text)
    }
}

impl ScheduleChange {
    fn applied_to(self, present: Option<BackupSchedule>) -> Result<BackupSchedule, Failure> {
        let new = |directory| BackupSchedule {
            directory,
            every: EVERY,
            keep: KEEP,
            verify_every: Some(VERIFY_EVERY),
        };

        let base = present
            .or_else(|| self.directory.clone().map(new))
            .ok_or_else(|| {
                Failure::new(FailureCode::Usage, "the cluster has no schedule of backups")
                    .fix("name a directory or a bucket: kontiki backup schedule DIR")
            })?;

        Ok(BackupSchedule {
            directory: self.directory.unwrap_or(base.directory),
            every: self.every.unwrap_or(base.every),
            keep: self.keep.unwrap_or(base.keep),
            verify_every: self.verify_every.map_or(base.verify_every, |given| given.0),
        })
    }
}

/// Stores the schedule, and waits for the first backup of the asked server.
async fn schedule(connection: &ConnectionFlags, schedule: &BackupSchedule) -> CommandOutput {
    /// A failure of the previous schedule can be reported for five seconds.
    const POLLS_BEFORE_FAILURE: u32 = 24;
    const POLLS_MAX: u32 = 1200;
    connection.note_foreign(&schedule.directory)?;
    let members = connection.members()?;
    let client = connection.client()?;

    let object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG_MAP}, "data": schedule});

    client
        .apply(
            &CONFIG_MAPS,
            ObjectPath::namespaced("kube-system", CONFIG_MAP),
            "kontiki",
            &object,
        )
        .await
        .step("cannot store the schedule")?;

    for polls in 0..POLLS_MAX {
        let report = members.backup_report().await?;

        match report.failure {
            Some(failure) if polls >= POLLS_BEFORE_FAILURE => {
                return Err(writing::with_fix_for_credentials(&schedule.directory, failure));
            }
            None if report.archives_to.as_ref() == Some(&schedule.directory) => {
                let BackupSchedule {
                    directory,
                    every,
                    keep,
                    verify_every,
                } = schedule;

                let verified = verify_every.map_or_else(
                    || "the backups are not verified; add --verify-every 7d".to_owned(),
                    |every| format!("the backups are verified every {every:#}"),
                );

                return Ok((
                    json!(schedule),
                    format!(
                        "each server writes a backup to {} every {every:#}, archives all changes, and keeps {keep:#}\n{verified}",
                        directory.display()
                    ),
                ));
            }
            _ => tokio::time::sleep(Duration::from_millis(250)).await,
        }
    }

    Err(
        Failure::new(FailureCode::TimedOut, "the first backup is not complete yet")
            .fix("see `kontiki status`"),
    )
}

async fn unschedule(connection: &ConnectionFlags) -> CommandOutput {
    let deleted = connection
        .client()?
        .delete(&CONFIG_MAPS, "kube-system", CONFIG_MAP, &DeleteOptions::default())
        .await;

    deleted
        .or_else(|error| {
            if controller_runtime::failure::is_not_found(&error) {
                Ok(())
            } else {
                Err(error)
            }
        })
        .step("cannot turn off the schedule")?;

    Ok((
        Value::Null,
        "no backups are scheduled; existing ones stay".to_owned(),
    ))
}

impl BackupLocationArgs {
    fn reading(mut self) -> Self {
        self.connection = self.connection.reading();
        self
    }

    fn find(&self) -> Result<folder::Backup, Failure> {
        let mut backups = folder::list(&self.dir)?;

        // The revisions of different clusters cannot be compared.
        let cluster = backups
            .iter()
            .max_by_key(|backup| backup.time)
            .map(|backup| backup.cluster.clone());

        backups.retain(|backup| match &self.name {
            Some(name) => *name == backup.name,
            None => cluster.as_ref() == Some(&backup.cluster),
        });

        let found = history::newest(&backups, None).cloned();
        let dir = self.dir.display();
        let list = command_line!("kontiki backup list {}", self.dir);

        found.ok_or_else(|| {
            Failure::new(FailureCode::NotFound, format!("no such backup in {dir}"))
                .fix(format!("see: {list}"))
        })
    }

    fn exported_keys(&self) -> Result<Option<ExportedKeys>, Failure> {
        self.keys.as_deref().map(ExportedKeys::read).transpose()
    }

    /// The given keys, or else those of the server on this host. A backup of format 1 can do without.
    fn keys_for(
        &self,
        backup: &folder::Backup,
        exported: Option<&ExportedKeys>,
    ) -> Result<Option<Arc<BackupKeyring>>, Failure> {
        if let Some(exported) = exported {
            return exported.for_backups().map(Some);
        }

        let of_server = self
            .connection
            .server_dir()
            .and_then(|dir| KeyFile::read(&dir.join("server")));

        match of_server.map(|file| BackupKeyring::new(&file.keyring)) {
            Ok(keys) if backup.may_open_with(&keys) => Ok(Some(Arc::new(keys))),
            _ if backup.key.is_none() => Ok(None),
            Ok(_) => Err(backup.needs_keys().why("the server on this host lacks its key")),
            Err(failure) => Err(backup.needs_keys().why(failure.summary())),
        }
    }

    fn inspect(&self) -> CommandOutput {
        let backup = self.find()?;
        let keys = self.keys_for(&backup, self.exported_keys()?.as_ref())?;
        let loaded = backup.load(RestoreTarget::Latest, keys.as_deref())?;
        let view = loaded.state.view();

        let counts: BTreeMap<&str, usize> = view
            .resources()
            .map(|resource| (&**resource, view.count(resource, None)))
            .collect();

        let head = format!(
            "backup {} at revision {}, hash {}",
            backup.name,
            view.revision(),
            view.hash()
        );

        let text = counts.iter().fold(head, |text, (resource, count)| {
            format!("{text}\n{count:7}  {resource}")
        });

        Ok((
            json!({"backup": backup, "revision": view.revision().0, "hash": view.hash().to_string(), "resources": counts}),
            text,
        ))
    }

    /// What can be checked without the keys. It does not count as a verification.
    fn compare_checksums(&self, backup: &folder::Backup, reads_volumes: bool) -> CommandOutput {
        let revision = backup.compare_checksums()?.revision;
        let mut json = json!(backup);
        json["isDecrypted"] = false.into();

        let mut text = format!(
            "backup {} has right checksums up to revision {revision}, and is not verified; to decrypt it, pass --keys",
            backup.name
        );

        if reads_volumes {
            let data = reading::VolumeRepositories {
                dir: &self.dir,
                keys: None,
                connection: &self.connection,
            };

            let (volumes, lines) = run(data.compare_checksums())?;
            json["volumes"] = volumes;
            text += &lines;
        }

        Ok((json, text))
    }

    /// With `volumes`, it also reads their data.
    fn verify(&self, boots: bool, volumes: Option<&ProgressReporter>) -> CommandOutput {
        let mut backup = self.find()?;
        let keys = self.exported_keys()?;

        let backup_keys = match self.keys_for(&backup, keys.as_ref()) {
            Err(_) if keys.is_none() && !boots => return self.compare_checksums(&backup, volumes.is_some()),
            found => found?,
        };

        let loaded = match self.name {
            Some(_) => verify_objects(&self.dir, &backup, backup_keys.as_deref()),
            None => verify_latest_objects(&self.dir, &backup, backup_keys.as_deref()),
        };

        let checked = loaded.and_then(|loaded| {
            keys.as_ref()
                .map(|keys| keys.check(loaded.state.view()))
                .transpose()?;

            // A backup of format 1 may be that of another cluster than the one on this host.
            let are_own = keys.is_some() || backup.key.is_some();
            let keyring = || backup_keys.as_ref().map(|keys| keys.all());

            let booting = || run(boot(&loaded.state, keyring().filter(|_| are_own)));
            let census = boots.then(booting).transpose()?;

            let reading = |progress| {
                let data = reading::VolumeRepositories {
                    dir: &self.dir,
                    keys: keys.as_ref(),
                    connection: &self.connection,
                };

                run(data.verify(&backup, loaded.state.view(), keyring(), progress))
            };

            Ok((
                loaded.state.view().revision(),
                census,
                volumes.map(reading).transpose()?,
            ))
        });

        backup.verified = checked.is_ok().then(Timestamp::now);

        if let Err(failure) = folder::amend(
            &self.dir,
            |one| one.name == backup.name,
            |one| one.verified = backup.verified,
        ) {
            tracing::warn!(%failure, "cannot record the result of the verification");
        }

        let (revision, census, volumes) = checked?;
        let mut json = json!(backup);
        let mut text = format!("backup {} is whole up to revision {revision}", backup.name);

        if backup.key.is_none() {
            text += "\nit has the format of 0.5.0 and earlier, which is neither encrypted nor authenticated";
        }

        if let Some(apiserver::ObjectCensus {
            kinds,
            objects,
            skipped,
        }) = census
        {
            json["listed"] = json!({"kinds": kinds, "objects": objects, "skipped": skipped});
            text += &format!("\nan API server has listed {objects} objects of {kinds} kinds");

            if !skipped.is_empty() {
                text += &format!(
                    "\nnot listed, because they need a webhook or are not served: {}",
                    skipped.join(", ")
                );
            }
        }

        if let Some((volumes, lines)) = volumes {
            json["volumes"] = volumes;
            text += &lines;
        }

        Ok((json, text))
    }
}
