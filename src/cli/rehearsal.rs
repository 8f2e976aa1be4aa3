//! What the commands that start a copy of a cluster share: their flags and the reading of the backup.

mod choices;

use std::cell::RefCell;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use command::failure::{Failure, FailureContext as _};
use command::progress::ProgressReporter;
use jiff::{SignedDuration, Timestamp};
use kontiki_backup::folder::{LoadedState, cluster_of};
use kontiki_backup::moment::RestoreTarget;
use kontiki_backup::progress::ProgressSink;
use kontiki_backup::reader::BackupReader;
use kontiki_backup::restore::complete_journals;
use kontiki_backup::selection::{self, RestoredState};
use kontiki_cluster::rehearsal::{ClusterCopy, CopyVolumeMode, OriginalCluster};
use kontiki_cluster::remains::{self, KnownServers};
use kontiki_volumes::backups::RepositoryPassword;
use kontiki_volumes::inventory::DecryptingView;
use kontiki_volumes::operations::restored::{RestoredClusterMarker, VolumeRestore};

use self::choices::ClusterPlan;
use super::backup::directory;
use super::keys::ExportedKeys;
use super::table::safe;

/// The flags that name the state to copy.
#[derive(Debug, Args)]
pub(super) struct CopyFlags {
    /// Start as a copy of the cluster whose backups are in this directory or URL. The copy has its own credentials, and
    /// acts on nothing that belongs to the original.
    #[arg(long, value_name = "BACKUP", value_parser = directory)]
    from: Option<PathBuf>,
    /// The state to copy: a time, "1d ago", rev:NUMBER, or latest, which is the default.
    #[arg(long, value_name = "WHEN", requires = "from")]
    at: Option<RestoreTarget>,
    /// The file from `kontiki backup export-keys`. Only a backup of 0.5.0 or earlier can do without; its copy then has no Secrets.
    #[arg(long, value_name = "FILE", requires = "from")]
    keys: Option<PathBuf>,
}

/// A state from a directory of backups.
pub(super) struct BackupState {
    pub(super) loaded: LoadedState,
    /// The highest revision at which a backup in the directory begins.
    pub(super) highest: raft_store::Revision,
    pub(super) keys: Option<ExportedKeys>,
    /// The objects, with the keys that decrypt them.
    pub(super) state: DecryptingView,
    keyring: Option<access::seal::Keyring>,
    reader: BackupReader,
    /// What a report says about the backup itself.
    warnings: Vec<String>,
    from: PathBuf,
    at: RestoreTarget,
    named: Option<restore_plan::NamedBackup>,
}

/// What a copy does with the built-in volumes.
#[derive(Clone, Copy)]
pub(super) enum CopyVolumesFlag {
    /// It has no real nodes.
    Simulated,
    Empty,
    /// Its first server restores them, after it has waited this long for nodes to join.
    Restored(SignedDuration),
}

/// A copy that is ready to be written.
pub(super) struct PreparedCopy {
    pub(super) copy: ClusterCopy,
    /// The first line of the report.
    pub(super) summary: String,
    pub(super) plan: ClusterPlan,
    restore: Option<VolumeRestore>,
}

impl CopyFlags {
    pub(super) fn is_given(&self) -> bool {
        self.from.is_some()
    }

    /// Reads the state, if the flags name one.
    pub(super) fn read(&self, progress: &ProgressReporter) -> Result<Option<BackupState>, Failure> {
        let read = |from| {
            BackupState::load(
                from,
                self.at.unwrap_or(RestoreTarget::Latest),
                self.keys.as_deref(),
                progress,
            )
        };

        self.from.as_deref().map(read).transpose()
    }
}

impl BackupState {
    pub(super) fn load(
        from: &Path,
        at: RestoreTarget,
        keys: Option<&Path>,
        progress: &ProgressReporter,
    ) -> Result<Self, Failure> {
        let keys = keys.map(ExportedKeys::read).transpose()?;
        let for_backups = keys.as_ref().map(ExportedKeys::for_backups).transpose()?;
        let expects_encryption = keys.as_ref().is_some_and(ExportedKeys::expects_encryption);
        let reader = BackupReader::open(from)?
            .with_keys(for_backups)
            .expecting_encryption(expects_encryption);

        let mut loaded = with_progress_line(progress, |sink| reader.load(None, at, sink))?;
        let mut warnings: Vec<_> = reader.unauthenticated().into_iter().collect();

        if let Some(keys) = &keys {
            keys.check(loaded.state.view())?;
            warnings.extend(complete_journals(&mut loaded.state, keys.keyring()?)?);
        }

        let keyring = || keys.as_ref().map(ExportedKeys::keyring).transpose();
        let state = DecryptingView::new(loaded.state.view().clone(), keyring()?.map(Into::into));
        let keyring = keyring()?;

        Ok(Self {
            loaded,
            highest: reader.highest(),
            keys,
            state,
            keyring,
            from: from.to_owned(),
            at,
            named: reader.named()?,
            reader,
            warnings,
        })
    }

    pub(super) fn original(&self) -> OriginalCluster<'_> {
        OriginalCluster {
            view: self.loaded.state.view(),
            time: self.loaded.time,
            keyring: self.keyring.as_ref(),
            has_uniform_defaults: self.loaded.state.has(raft_store::Feature::UniformDefaults),
        }
    }

    /// Refuses while a server of the cluster that has written this backup answers.
    pub(super) fn need_stopped_servers(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        let mut known = KnownServers::default();
        known.add(&|resource, namespace, name| self.state.object(resource, namespace, name));

        // Servers may have joined or moved since. If the latest state is damaged, that is why the user restores an earlier one.
        if let Ok(latest) = with_progress_line(progress, |sink| self.reader.load_latest(sink))
            && cluster_of(latest.state.view()) == cluster_of(self.loaded.state.view())
        {
            let keyring = self.keys.as_ref().map(ExportedKeys::keyring).transpose()?;
            let latest = DecryptingView::new(latest.state.view().clone(), keyring.map(Into::into));
            known.add(&|resource, namespace, name| latest.object(resource, namespace, name));
        }

        command::process::run(remains::need_stopped_servers(&known))
    }

    /// This state as the original starts with it.
    pub(super) fn restored(&self, progress: &ProgressReporter) -> Result<RestoredState, Failure> {
        let keys = self.keys.as_ref().expect("--cluster requires --keys");
        let keyring = keys.keyring()?;

        let mut restore = with_progress_line(progress, |sink| {
            selection::restored_cluster(&self.reader, self.at, &self.loaded.state, keyring, sink)
        })?;

        restore.warnings.splice(..0, self.warnings.iter().cloned());
        Ok(restore)
    }

    /// The request for the data that the volumes had in this state.
    pub(super) fn volume_restore(&self, wait: SignedDuration) -> VolumeRestore {
        let at = self
            .at
            .for_plan(self.loaded.time, self.named)
            .at
            .unwrap_or_else(Timestamp::now);

        VolumeRestore {
            at,
            named: self.named,
            destination: destination(&self.from),
            wait,
            password: None,
        }
    }

    /// Makes a copy in memory.
    pub(super) fn copy(&self, volumes: CopyVolumesFlag) -> Result<PreparedCopy, Failure> {
        let restore = match (volumes, &self.keys) {
            (CopyVolumesFlag::Restored(wait), Some(_)) => {
                let password = self.password().map(|password| password.all().to_text());

                Some(VolumeRestore {
                    password,
                    ..self.volume_restore(wait)
                })
            }
            _ => None,
        };

        let plan = if matches!(volumes, CopyVolumesFlag::Simulated) {
            self.plan_of_objects()
        } else {
            self.plan(restore.as_ref())?
        };

        let data = match volumes {
            CopyVolumesFlag::Simulated => CopyVolumeMode::Simulated,
            CopyVolumesFlag::Empty => CopyVolumeMode::Omitted("its backups need --volumes"),
            CopyVolumesFlag::Restored(_) if restore.is_none() => {
                CopyVolumeMode::Omitted("its backups need --keys")
            }
            CopyVolumesFlag::Restored(_) => CopyVolumeMode::Restored(plan.backed_up()?.clone()),
        };

        let cluster = self.keys.as_ref().map(ExportedKeys::cluster).transpose()?;
        let mut copy = ClusterCopy::new(self.original(), cluster, &data)?;
        copy.changes.extend(plan.warnings.iter().cloned());
        let revision = self.state.revision();
        let time = self.loaded.time;

        let summary = format!(
            "the copy of revision {revision} of {time:.0} has {} objects, new credentials, and no node of the original",
            copy.objects()
        );

        Ok(PreparedCopy {
            restore: restore.filter(|_| copy.volumes > 0),
            copy,
            summary,
            plan,
        })
    }

    fn password(&self) -> Option<RepositoryPassword> {
        RepositoryPassword::in_state(&self.state).or_else(|| self.keys.as_ref()?.volume_password())
    }
}

impl PreparedCopy {
    /// Fills the empty directory of the first server.
    pub(super) fn write(self, dir: &Path) -> Result<(), Failure> {
        let revision = self.copy.write(dir)?.0;
        self.plan.leave(dir)?;

        self.restore.map_or(Ok(()), |restore| {
            RestoredClusterMarker {
                revision,
                volumes: Some(restore),
            }
            .leave(dir)
        })
    }

    /// Whether the first server restores the data of volumes.
    pub(super) fn restores_volumes(&self) -> bool {
        self.restore.is_some()
    }

    /// Writes the report to stderr, for a command whose result is a kubeconfig.
    pub(super) fn tell(&self) -> Result<(), Failure> {
        writeln!(
            std::io::stderr(),
            "{}{}{}",
            self.summary,
            listed(&self.copy.changes),
            self.plan.text()
        )
        .step("cannot write to stderr")
    }
}

/// A further line of a report for each warning. They contain what users wrote.
pub(super) fn listed(warnings: &[String]) -> String {
    warnings
        .iter()
        .flat_map(|warning| ["\n".to_owned(), format!("  ! {}", safe(warning))])
        .collect()
}

/// The directory of the backups, also if `--from` names one of them.
fn destination(from: &Path) -> PathBuf {
    let is_one = from.extension().is_some_and(|end| end == "json") && !from.is_dir();
    from.parent().filter(|_| is_one).unwrap_or(from).to_owned()
}

/// Shows how far a download is while it runs. A short one prints nothing.
fn with_progress_line<T>(progress: &ProgressReporter, download: impl FnOnce(ProgressSink<'_>) -> T) -> T {
    let step = RefCell::new(progress.step("reading the backups"));
    download(&|download| step.borrow_mut().update(&download.to_string()))
}
