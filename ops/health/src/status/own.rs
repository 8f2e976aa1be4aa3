//! Runs the checks that a server makes of itself, side by side and each with a deadline.
//!
//! A disk, a KMS provider or the destination of the backups can hang, and that is when the status is needed. A check that
//! misses its deadline therefore becomes a finding, and the results of the other checks are still reported.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use access::seal::Keyring;
use apiserver::ServerRules;
use futures::future::join_all;
use jiff::Timestamp;
use json_tree::Value;
use kontiki_backup::files::is_url;
use kontiki_backup::request::BackupReport;
use kontiki_backup::schedule::{BackupRunner, BackupSchedule};
use node_problems::NodeProblems;
use parking_lot::Mutex;
use raft_store::{MemberInfo, Store};

use super::advice::{RESTART, ServerSelector};
use super::backups::BackupLister;
use super::cached::{CachedValue, on_thread};
use super::catalog::FindingName;
use super::disks::{self, DiskGauge, ServerDisk};
use super::error::FactError;
use super::finding::HealthFinding;
use super::served::problems;
use super::storage::{self, DataDirChecks};
use super::summary::ServerSummary;
use super::{keys, process};
use kontiki_cluster::certificates::{self, ListedCertificate};
use kontiki_cluster::peers::links::{PeerLink, PeerLinks};
use kontiki_cluster::peers::members::own_handle;

/// How long each check may take. The server that has asked waits twice as long.
pub(super) const CHECK_MAX: Duration = Duration::from_millis(2800);
/// The time without a leader after which the API server refuses requests.
pub(super) const CONTACT_MAX: Duration = Duration::from_secs(5);
/// A file that is being replaced looks damaged for a shorter time than this.
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(300);
/// A KMS provider may charge for each request.
const KEY_FILE_AGE_MAX: Duration = Duration::from_secs(30);

/// The parts of a server that its status depends on.
pub struct ServerParts {
    /// The backups of the server, which also give access to its store.
    pub backups: BackupRunner,
    /// Its directory; `None` if it keeps its data in memory.
    pub dir: Option<PathBuf>,
    /// The keys with which it encrypts objects.
    pub keyring: Option<Arc<Keyring>>,
    /// The name of its host.
    pub hostname: String,
    /// Whether it runs no controllers while it leads.
    pub is_without_controllers: bool,
    /// The problems of its host. Its node reports its own.
    pub problems: NodeProblems,
    /// The rules from its flags and files.
    pub rules: ServerRules,
}

/// The checks of this server, and what they remember.
pub(super) struct ServerChecks {
    parts: ServerParts,
    /// `None` for a server that never has peers, and so no backups.
    pub(super) links: Option<Arc<PeerLinks>>,
    pub(super) listing: Option<BackupLister>,
    storage: DataDirChecks,
    backup_disk: DiskGauge,
    files: CachedValue<Vec<HealthFinding>>,
    key_file: CachedValue<Option<HealthFinding>>,
    certificates: CachedValue<Result<Vec<ListedCertificate>, FactError>>,
    unreadable: CachedValue<Result<Value, FactError>>,
    /// When this server started, and the number of its recent crashes.
    started: OnceLock<(Instant, usize)>,
    pub(super) notification_failure: Mutex<Option<(String, String)>>,
}

/// The summary of this server, with the details that only its own status shows.
#[derive(Default)]
pub(super) struct ServerFacts {
    pub(super) summary: ServerSummary,
    pub(super) certificates: Vec<ListedCertificate>,
    pub(super) store: Option<Value>,
    pub(super) unreadable: Option<Value>,
}

impl ServerChecks {
    pub(super) fn new(parts: ServerParts, links: Option<Arc<PeerLinks>>) -> Self {
        let dir = parts.dir.clone().filter(|_| links.is_some());

        Self {
            listing: dir.map(|dir| BackupLister::new(parts.backups.clone(), dir)),
            parts,
            links,
            storage: DataDirChecks::default(),
            backup_disk: DiskGauge::default(),
            files: CachedValue::default(),
            key_file: CachedValue::default(),
            certificates: CachedValue::default(),
            unreadable: CachedValue::default(),
            started: OnceLock::new(),
            notification_failure: Mutex::default(),
        }
    }

    pub(super) fn store(&self) -> &Store {
        &self.parts.backups.store
    }

    /// All members except this server; empty if it runs without peers.
    pub(super) fn others(&self) -> Vec<MemberInfo> {
        let Some(own) = self.store().own_member() else {
            return Vec::new();
        };

        self.store()
            .members()
            .into_iter()
            .filter(|member| member.id != own.id)
            .collect()
    }

    /// The schedule that this server follows. An invalid one is a failure of its backups.
    pub(super) fn schedule(&self) -> Option<BackupSchedule> {
        self.listing
            .as_ref()
            .and_then(|_| BackupSchedule::of(&self.store().view()).ok()?)
    }

    /// The directory of a member of a cluster.
    fn member_dir(&self) -> Option<PathBuf> {
        self.parts.dir.clone().filter(|_| self.links.is_some())
    }

    pub(super) async fn note_start(&self) {
        let Some(dir) = self.member_dir() else { return };
        let crashes = on_thread(move || process::note_start(&dir, Timestamp::now())).await;
        self.started.get_or_init(|| (Instant::now(), crashes));

        // The first list of an object store may take longer than a status waits.
        self.listing
            .iter()
            .for_each(|listing| drop(listing.read(Duration::ZERO, Duration::ZERO)));
    }

    pub(super) fn note_stop(&self) {
        self.member_dir().iter().for_each(|dir| process::note_stop(dir));
    }

    /// Takes the samples from which trends are computed. It writes nothing, and sends nothing.
    pub(super) async fn sample(&self) {
        let schedule = self.schedule();

        if let Some(listing) = &self.listing {
            listing.followed_for(schedule.as_ref(), self.store().in_contact(CONTACT_MAX));
        }

        self.links.iter().for_each(|links| links.sample(&self.others()));

        if let Some(dir) = &self.parts.dir {
            // A failure is reported when the status is asked for.
            let _ = tokio::join!(
                self.storage.gauge.measure(disks::DATA, dir),
                self.backup_disk(schedule.as_ref())
            );
        }
    }

    pub(super) async fn check(&self, client: &kube::Client) -> ServerFacts {
        let server =
            &ServerSelector::named(own_handle(self.store()).unwrap_or_else(|| self.parts.hostname.clone()));

        let stored = async {
            let Some(dir) = &self.parts.dir else {
                return (None, Vec::new());
            };

            self.storage.check(server, self.store(), dir).await
        };

        let (mut facts, links, (disk, of_disk), (certificates, of_keys), (backups, backup_disk, of_backups)) = tokio::join!(
            self.ask_api(server, client),
            self.probe(),
            stored,
            self.check_keys(server),
            self.check_backups(server)
        );

        let found = &mut facts.summary.findings;

        found.extend(
            [of_disk, of_keys, of_backups, self.check_process(server)]
                .into_iter()
                .flatten(),
        );

        if let Some(other) = backup_disk
            .as_ref()
            .filter(|other| disk.as_ref().is_none_or(|disk| disk.device != other.device))
        {
            found.extend(other.findings(
                server,
                [FindingName::BackupDiskSpaceLow, FindingName::BackupDiskFillingUp],
            ));
        }

        let certificate_expires = certificates.first().map(|certificate| certificate.expires);
        let disks = disk.into_iter().chain(backup_disk).collect();
        facts.summary.has_leader = self.store().in_contact(CONTACT_MAX);

        facts.summary = ServerSummary {
            disks,
            links,
            backups,
            certificate_expires,
            rules: Some(self.parts.rules.digests()),
            ..facts.summary
        };

        ServerFacts {
            certificates,
            ..facts
        }
    }

    /// The certificates on the disk, the next to expire first. It blocks.
    pub(super) fn certificates(
        &self,
    ) -> impl FnOnce() -> Result<Vec<ListedCertificate>, FactError> + Send + use<> {
        let dir = self.parts.dir.clone();

        move || {
            let listed = dir.map_or(Ok(Vec::new()), |dir| {
                certificates::of_server(&dir, Timestamp::now())
            });

            listed.map_err(FactError::Certificates)
        }
    }

    /// The keys with which this server encrypts objects.
    pub(super) fn keyring(&self) -> Option<Arc<Keyring>> {
        self.parts.keyring.clone()
    }

    async fn probe(&self) -> Vec<PeerLink> {
        let Some(links) = &self.links else {
            return Vec::new();
        };

        join_all(self.others().iter().map(|other| links.probe(other))).await
    }

    /// These pages of the API server need no quorum.
    async fn ask_api(&self, server: &ServerSelector, client: &kube::Client) -> ServerFacts {
        let late = || FactError::ApiTimedOut(CHECK_MAX);

        let get = |path: &'static str| {
            let client = controller_runtime::Client::new(client.clone());

            async move { client.get_path::<Value>(path).await.map_err(FactError::from) }
        };

        let in_time = async |path| {
            tokio::time::timeout(CHECK_MAX, get(path))
                .await
                .unwrap_or_else(|_| Err(late()))
        };

        let (ready, store, strain, unreadable) = tokio::join!(
            tokio::time::timeout(CHECK_MAX, process::readiness(server, client)),
            in_time("/kontiki/v1/store"),
            in_time("/kontiki/v1/clients?recent=true"),
            self.unreadable
                .recent(Duration::ZERO, CHECK_MAX, || get("/kontiki/v1/unreadable")),
        );

        let mut findings: Vec<_> = ready
            .unwrap_or_else(|_| Some(server.unchecked("the readiness", late())))
            .into_iter()
            .collect();

        let mut checked =
            |check, report: Result<Value, FactError>, evaluate: &dyn Fn(&Value) -> Vec<HealthFinding>| {
                findings.extend(
                    report
                        .as_ref()
                        .map_or_else(|why| vec![server.unchecked(check, why)], evaluate),
                );

                report.ok()
            };

        let store = checked("the store", store, &|report| storage::of_store(server, report));

        checked("the clients", strain, &|report| {
            process::of_strain(server, report)
        });

        let unreadable = checked(
            "the stored objects",
            unreadable.unwrap_or_else(|| Err(late())),
            &storage::of_unreadable,
        );

        ServerFacts {
            summary: ServerSummary {
                findings,
                ..ServerSummary::default()
            },
            store,
            unreadable,
            ..ServerFacts::default()
        }
    }

    async fn check_keys(&self, server: &ServerSelector) -> (Vec<ListedCertificate>, Vec<HealthFinding>) {
        let Some(dir) = &self.parts.dir else {
            return Default::default();
        };

        let files = || {
            let server = server.clone();
            let store = self.store().clone();
            let dir = self.member_dir();

            on_thread(move || {
                let Some(dir) = dir else { return Vec::new() };

                confirmed(|| {
                    keys::of_files(&server, &dir)
                        .into_iter()
                        .chain(storage::damaged_file(&server, &store, &dir))
                        .collect()
                })
            })
        };

        let key_file = || {
            let server = server.clone();
            let view = self.store().view();
            let needed = self.member_dir().zip(self.parts.keyring.clone());

            on_thread(move || {
                needed.and_then(|(dir, keyring)| keys::of_key_file(&server, &dir, &view, &keyring))
            })
        };

        // A repair shows at once.
        let is_sound = self.key_file.last().is_some_and(|last| last.value.is_none());

        let max_age = if is_sound {
            KEY_FILE_AGE_MAX
        } else {
            Duration::ZERO
        };

        let (certificates, files, key_file) = tokio::join!(
            self.certificates
                .recent(Duration::ZERO, CHECK_MAX, || on_thread(self.certificates())),
            self.files.recent(Duration::ZERO, CHECK_MAX, files),
            self.key_file.recent(max_age, CHECK_MAX, key_file),
        );

        let late = FactError::CheckTimedOut(CHECK_MAX);
        let mut found = files.unwrap_or_else(|| vec![server.unchecked("the files", &late)]);

        let is_explained = found
            .iter()
            .any(|finding| finding.what.contains(kontiki_cluster::keys::file::NAME));

        match key_file {
            Some(finding) => found.extend(finding.filter(|_| !is_explained)),
            None => found.push(server.unchecked("the encryption keys and their KMS provider", &late)),
        }

        let certificates = certificates.unwrap_or(Err(late)).unwrap_or_else(|why| {
            found.push(server.unchecked("the certificates", why));
            Vec::new()
        });

        found.extend(keys::of_certificates(
            server,
            dir,
            &certificates,
            Timestamp::now(),
        ));

        found.extend(
            self.parts
                .keyring
                .iter()
                .flat_map(|keyring| keys::of_keyring(server, &self.store().view(), keyring)),
        );

        found.extend(super::kubeconfigs::expiring(
            &self.store().view(),
            Timestamp::now(),
        ));

        (certificates, found)
    }

    async fn check_backups(
        &self,
        server: &ServerSelector,
    ) -> (Option<BackupReport>, Option<ServerDisk>, Vec<HealthFinding>) {
        let Some(listing) = &self.listing else {
            return Default::default();
        };

        let reading = listing.clone();
        let schedule = self.schedule();

        let (listed, disk) = tokio::join!(
            on_thread(move || reading.read(Duration::ZERO, CHECK_MAX)),
            self.backup_disk(schedule.as_ref())
        );

        let followed = listing.followed_for(schedule.as_ref(), self.store().in_contact(CONTACT_MAX));
        let mut found = listed.findings(server, followed, Timestamp::now());

        let disk = disk.and_then(|disk| {
            disk.map_err(|why| found.push(server.unchecked("the disk of the backups", why)))
                .ok()
        });

        (Some(listed.report), disk, found)
    }

    async fn backup_disk(&self, schedule: Option<&BackupSchedule>) -> Option<Result<ServerDisk, FactError>> {
        let dir = schedule
            .map(|schedule| &schedule.directory)
            .filter(|dir| !is_url(dir))?;

        Some(self.backup_disk.measure(disks::BACKUPS, dir).await)
    }

    fn check_process(&self, server: &ServerSelector) -> Vec<HealthFinding> {
        let mut found = process::of_components(server, &self.store().view());
        found.extend(problems::of_server(server, &self.parts.problems));

        let young = self
            .started
            .get()
            .filter(|(started, _)| started.elapsed() < process::STABLE);

        found.extend(young.and_then(|(_, crashes)| process::of_crashes(server, *crashes)));

        if self.parts.is_without_controllers {
            let (name, state) = match self.store().term() {
                Some(_) => (
                    FindingName::ControllersPaused,
                    "leads with --no-controllers, so no pod is created, scheduled or replaced",
                ),
                None => (
                    FindingName::ControllersPausedIfLeader,
                    "has --no-controllers, so the controllers stop if it is elected",
                ),
            };

            let fix = match self.links {
                Some(_) => format!("remove the flag or the setting, and run {}", server.run(RESTART)),
                None => "start the server without the flag".to_owned(),
            };

            found.push(server.finding(name, format!("{server} {state}"), fix));
        }

        let failure = self.notification_failure.lock().clone();

        found.extend(failure.map(|(what, fix)| server.finding(FindingName::NotificationsFailing, what, fix)));
        found
    }
}

/// Repeats a check that has found a fault, and returns the second result. It blocks.
pub(super) fn confirmed(check: impl Fn() -> Vec<HealthFinding>) -> Vec<HealthFinding> {
    let first = check();

    if first
        .iter()
        .all(|finding| finding.is(FindingName::RotationUnfinished))
    {
        return first;
    }

    std::thread::sleep(CONFIRMATION_PAUSE);
    check()
}
