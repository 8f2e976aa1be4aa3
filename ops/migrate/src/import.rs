//! Makes the data directory of a first server from a cluster of upstream's programs. The source is only read.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `files`, `sqlite`, `api` | read the objects of a snapshot, of the datastore of k3s, or of an API server |
//! | `objects` | converts them for the store, and decides which are left out |
//! | `survey`, `settings` | find the release and the settings of the source in its objects |
//! | `inspection`, `flags` | find what does not carry over |
//! | `finalizers` | removes those whose controllers end with the source |
//! | `entries`, `findings` | the texts of the report, and its list |
//! | `pki` | reads the authorities and the key that signs tokens |

mod api;
mod entries;
mod files;
mod finalizers;
mod findings;
mod flags;
mod inspection;
mod objects;
mod pki;
mod settings;
mod sqlite;
mod survey;

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use access::seal::{Keyring, OsRandom};
use command::failure::{Failure, FailureCode};
use command::private_file::write_private;
use command::process::run;
use command::progress::ProgressReporter;
use kontiki_cluster::config::cluster::{self, ClusterFlags, ClusterSettings};
use kontiki_cluster::config::k3s::K3sOptions;
use kontiki_cluster::data_dir;
use kontiki_cluster::kubeconfig::KubeconfigClient;
use kontiki_cluster::peers::FOUNDER;
use raft_store::StoppedMember;
use raft_store::backup::FrozenState;
use serde::Serialize;

use crate::etcd::encryption::EncryptionConfiguration;
pub use entries::ImportSeverity;
pub use findings::ImportFinding;
use objects::ObjectCollector;
pub use pki::SourcePki;
use values::command_line;

/// Where the objects come from.
pub enum ImportSource {
    /// A snapshot of etcd, or the SQLite file of k3s.
    File(PathBuf),
    /// A running API server.
    Api(Box<KubeconfigClient>),
}

/// What the user has asked for.
pub struct ImportRequest {
    /// Where the objects come from.
    pub source: ImportSource,
    /// Decrypts the objects that the source has encrypted at rest.
    pub encryption: EncryptionConfiguration,
    /// Without them, the cluster gets new keys.
    pub pki: Option<SourcePki>,
    /// The configuration of a server of k3s, with the name of its file. The flags that the source shows precede it.
    pub k3s: Option<(String, K3sOptions)>,
    /// Fixed settings that replace those which the source shows.
    pub cluster: ClusterFlags,
    /// The same for the settings of the running cluster.
    pub settings: BTreeMap<String, String>,
}

/// What an import does.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportReport {
    /// The release of Kubernetes, as far as the source shows it.
    pub release: String,
    /// Whether the source is a cluster of k3s.
    pub is_k3s: bool,
    /// The last revision of the source.
    pub source_revision: u64,
    /// The number of imported objects of each resource.
    pub resources: BTreeMap<String, usize>,
    /// The fixed settings of the new cluster.
    pub cluster: ClusterSettings,
    /// The settings of the running cluster that differ from their defaults.
    pub settings: BTreeMap<String, String>,
    /// The flags with which the new servers do what the old ones did.
    pub server_flags: Vec<String>,
    /// What does not carry over.
    pub findings: Vec<ImportFinding>,
}

/// A cluster that is complete in memory.
pub struct ImportedCluster {
    /// What the import contains, and what does not carry over.
    pub report: ImportReport,
    state: FrozenState,
    keyring: Arc<Keyring>,
    pki: Option<SourcePki>,
}

impl ImportedCluster {
    /// Reads and converts the whole source. Nothing is written.
    pub fn read(request: ImportRequest, progress: &ProgressReporter) -> Result<Self, Failure> {
        let keyring = Arc::new(Keyring::generate(&mut OsRandom));
        let mut objects = ObjectCollector::new(keyring.clone(), &request.encryption, request.pki.is_some());

        if let Some((name, options)) = request.k3s {
            objects.survey.note_server(name, options);
        }

        let step = progress.step("reading the source");

        let read = match &request.source {
            ImportSource::File(path) => files::read(path, &request.encryption, &mut objects),
            ImportSource::Api(remote) => run(api::read(remote, &mut objects)),
        };

        let revision = match read.and_then(|revision| objects.adapt().map(|()| revision)) {
            Ok(revision) => revision,
            Err(failure) => {
                step.failed();
                return Err(failure);
            }
        };

        step.done(&format!(
            "read {} objects",
            objects.counts.values().sum::<usize>()
        ));

        let ObjectCollector { survey, findings, .. } = &mut objects;
        let release = survey.release()?;
        let cluster = settings::fixed(survey, &request.cluster)?;

        request
            .pki
            .as_ref()
            .map_or(Ok(()), |pki| pki.check(&survey.authorities))?;

        let settings = settings::running(survey, &cluster, request.settings, findings)?;
        inspection::of_cluster(survey, request.pki.as_ref(), findings);
        inspection::of_encryption(survey, &cluster, &request.encryption, findings);
        let server_flags = flags::report(survey, findings);
        let is_k3s = survey.distribution == Some("k3s");
        objects.review_ingresses(&settings)?;
        let resources = objects.counts.clone();
        let front_proxy = request.pki.as_ref().and_then(SourcePki::front_proxy_secret);
        let (state, settings, findings) = objects.finish(revision, settings, front_proxy)?;

        let report = ImportReport {
            release,
            is_k3s,
            source_revision: revision,
            resources,
            cluster,
            settings,
            server_flags,
            findings,
        };

        Ok(Self {
            report,
            state,
            keyring,
            pki: request.pki,
        })
    }

    /// Creates the folder `server` in a data directory. It gets this name only when it is complete and was read back. Returns
    /// the revision of the new cluster.
    pub fn write(self, parent: &Path) -> Result<u64, Failure> {
        let failed = |error: io::Error| data_dir::explained(parent, "cannot write the imported data", &error);
        std::fs::create_dir_all(parent).map_err(failed)?;
        let lock = File::open(parent).map_err(failed)?;

        if let Err(std::fs::TryLockError::WouldBlock) = lock.try_lock() {
            return Err(Failure::new(
                FailureCode::Conflict,
                format!("another import writes to {}", parent.display()),
            )
            .fix("wait until it has finished"));
        }

        check_vacant(parent)?;
        let unfinished = parent.join("server.importing");

        // What an interrupted attempt has left.
        if unfinished.exists() {
            std::fs::remove_dir_all(&unfinished).map_err(failed)?;
        }

        DirBuilder::new()
            .mode(0o700)
            .create(&unfinished)
            .map_err(failed)?;

        let revision = self.fill(&unfinished, &failed).inspect_err(|_| {
            // The next attempt removes it otherwise.
            let _ = std::fs::remove_dir_all(&unfinished);
        })?;

        durable::rename(&unfinished, &parent.join("server")).map_err(failed)?;
        command::disk_identity::consent(parent)?;

        Ok(revision)
    }

    fn fill(self, dir: &Path, failed: &dyn Fn(io::Error) -> Failure) -> Result<u64, Failure> {
        self.pki.map_or_else(SourcePki::generate, Ok)?.install(dir)?;

        write_private(
            &dir.join(kontiki_cluster::keys::file::NAME),
            &self.keyring.to_text(),
        )?;

        write_private(&dir.join(cluster::FILE), &self.report.cluster.text())?;
        let hash = self.state.view().hash();
        let revision = self.state.create_cluster(dir, FOUNDER).map_err(failed)?;
        drop(self.state);

        if StoppedMember::open(dir).map_err(failed)?.view().hash() != hash {
            return Err(Failure::new(
                FailureCode::Damaged,
                "the written store has other objects than the source",
            )
            .fix("see the messages of the kernel with `dmesg`, and repeat the command"));
        }

        durable::sync_directory(&dir.join("pki")).map_err(failed)?;
        durable::sync_directory(dir).map_err(failed)?;

        Ok(revision.0)
    }
}

/// Refuses a data directory that has a server.
pub fn check_vacant(parent: &Path) -> Result<(), Failure> {
    let dir = parent.join("server");

    if dir.symlink_metadata().is_err() {
        return Ok(());
    }

    let command = command_line!("mv {0} {0}.old", dir);
    Err(
        Failure::new(FailureCode::Conflict, format!("{} exists", dir.display()))
            .why("an import never replaces the data of a server")
            .fix(format!(
                "choose another --data-dir, or stop that server and move its data away: {command}"
            )),
    )
}
