//! Keeps the files in a server's folder `manifests` applied.
//!
//! Each server applies its own files, whether it leads or not. It first publishes the checksum of a file in the file's
//! record, and applies it only while no other server has published another one. A server changes its checksum only between
//! two attempts, so two servers never apply different versions at the same time.
//!
//! `folder` reads the files, `plan` has the records and the decisions, and `objects` writes to the cluster.

mod folder;
mod objects;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use controller_runtime::{
    Client, DeleteOptions, ObjectPath, ResourceType, WatchSource, client::Preconditions, failure,
};
use json_tree::Value;
use netproxy::views::{CacheGroup, UntypedObject};
use raft_store::Store;
use tokio::time::Instant;

use folder::{ManifestContent, ManifestDirectory};
use objects::{ManifestApplier, ObjectError};
pub use plan::{FILE, ManifestStatus};
use plan::{LABEL, ManifestRecord, NAMESPACE, ObjectId, ServerFile};

/// The name of the folder in the data directory of a server.
pub const FOLDER: &str = "manifests";
/// The user in the audit log and in the history.
pub const USER: &str = "kontiki:manifests";
/// The API group of the HelmCharts of k3s. Users bring them along with their manifests.
pub const HELM_GROUP: &str = "helm.cattle.io";
/// The next step for HelmCharts in a cluster without their controller.
pub const ADD_HELM_CONTROLLER: &str = "add the Helm controller of k3s: put deploy-cluster-scoped.yaml from \
    https://github.com/k3s-io/helm-controller/releases into the directory of manifests";
const CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
/// Time between two readings of the folder. A file counts once it was the same in both.
const SCAN_EVERY: Duration = Duration::from_secs(2);
/// Without files, the folder is read when the server renews its Leases, so that an idle server wakes up no more often.
const SCAN_EMPTY_EVERY: Duration = Duration::from_secs(10);
/// How long the whole folder must be unchanged before an object is deleted. A copy may stall between two documents, and an
/// object may be on its way to another file.
const QUIET_MIN: Duration = Duration::from_secs(30);
/// Time after which a file is applied again, which undoes changes by others.
const REPEAT_EVERY: Duration = Duration::from_secs(300);
const RETRY_MAX: Duration = Duration::from_secs(30);

/// Follows the folder of one server.
pub struct ManifestController {
    client: Client,
    store: Store,
    /// The name of this server in messages.
    name: String,
    folder: ManifestDirectory,
    changed_at: Instant,
    attempts: BTreeMap<String, ApplyAttempt>,
}

/// The progress with one version of a file.
struct ApplyAttempt {
    checksum: String,
    due: Instant,
    pause: Duration,
    /// The Jobs and Pods that were applied. They would run again if they were created again.
    started: BTreeSet<ObjectId>,
    /// The objects that another file applies, and whether their kind is namespaced.
    left: Vec<(ObjectId, bool)>,
}

/// The state of all files of all servers.
///
/// # Errors
/// The records cannot be listed.
pub async fn manifest_states(client: &Client) -> Result<Vec<ManifestStatus>, kube::Error> {
    Ok(records(client)
        .await?
        .values()
        .map(ManifestRecord::state)
        .collect())
}

impl ManifestController {
    /// Follows the directory `path`. `name` is that of this server in messages.
    pub fn new(client: Client, store: Store, name: String, path: PathBuf) -> Self {
        let folder = ManifestDirectory::new(path);
        let changed_at = Instant::now();

        Self {
            client,
            store,
            name,
            folder,
            changed_at,
            attempts: BTreeMap::new(),
        }
    }

    /// Runs for as long as it is polled.
    pub async fn run(mut self) {
        let mut caches = CacheGroup::new(self.client.clone());

        caches.follow::<UntypedObject>(
            WatchSource::metadata(&CONFIG_MAPS)
                .namespace(NAMESPACE)
                .labels(LABEL),
            |_| true,
        );

        let mut membership = self.store.membership();
        let mut leadership = self.store.leadership();
        let mut is_due = false;
        let mut has_failed = false;
        let mut scan_at = Instant::now();

        loop {
            if scan_at <= Instant::now() {
                if self.folder.scan().await {
                    is_due = true;
                    self.changed_at = Instant::now();
                }

                scan_at = Instant::now()
                    + match self.folder.files().is_empty() && !has_failed {
                        true => apiserver::until_renewal(jiff::Timestamp::now(), SCAN_EMPTY_EVERY),
                        false => SCAN_EVERY,
                    };
            }

            if is_due
                || has_failed
                || self
                    .attempts
                    .values()
                    .any(|attempt| attempt.due <= Instant::now())
            {
                let failed = self.sync().await.err();

                let is_race =
                    |error: &&kube::Error| failure::is_conflict(error) || failure::is_overtaken(error);

                if let Some(error) = failed.as_ref().filter(|error| !has_failed && !is_race(error)) {
                    tracing::warn!(error = %failure::message(error), "failed to update the records of the manifests, retrying");
                }

                has_failed = failed.is_some();
            }

            is_due = tokio::select! {
                () = caches.changed() => true,
                Ok(()) = membership.changed() => true,
                Ok(()) = leadership.changed() => true,
                () = tokio::time::sleep_until(scan_at) => false,
            };
        }
    }

    async fn sync(&mut self) -> Result<(), kube::Error> {
        let mut records = records(&self.client).await?;
        self.publish(&mut records).await?;
        let mut agreed = BTreeMap::new();

        for (file, content) in self.folder.files() {
            if let ManifestContent::Read(checksum) = content
                && records
                    .get(&file)
                    .is_some_and(|record| record.agreed() == Some(&checksum))
            {
                agreed.insert(file, checksum);
            }
        }

        self.attempts
            .retain(|file, attempt| agreed.get(file) == Some(&attempt.checksum));

        for (file, checksum) in agreed {
            let due = Instant::now();
            let pause = SCAN_EVERY / 2;

            let new = || ApplyAttempt {
                checksum,
                due,
                pause,
                started: BTreeSet::new(),
                left: Vec::new(),
            };

            let attempt = self.attempts.entry(file.clone()).or_insert_with(new);

            // An object that the other file has dropped must name this one before this one can drop it.
            let is_inherited = |(id, is_namespaced): &(ObjectId, bool)| {
                records[&file]
                    .preceding(records.values(), id, *is_namespaced)
                    .is_none()
            };

            if attempt.due <= due || attempt.left.iter().any(is_inherited) {
                attempt.left.clear();
                self.attempt(&file, &mut records).await?;
            }
        }

        Ok(())
    }

    /// Writes into the records which files this server has. The leader also removes the entries of former servers.
    async fn publish(&self, records: &mut BTreeMap<String, ManifestRecord>) -> Result<(), kube::Error> {
        let own = self
            .store
            .own_member()
            .map(|member| member.id.to_string())
            .unwrap_or_default();

        let members: Option<BTreeSet<String>> = self.store.term().map(|_| {
            self.store
                .members()
                .iter()
                .map(|member| member.id.to_string())
                .collect()
        });

        let files = self.folder.files();

        for file in files
            .keys()
            .chain(records.keys())
            .cloned()
            .collect::<BTreeSet<_>>()
        {
            let before = records.remove(&file).unwrap_or_else(|| ManifestRecord::of(&file));
            let mut record = before.clone();

            record
                .copies
                .retain(|id, _| *id == own || members.as_ref().is_none_or(|all| all.contains(id)));

            let copy = |checksum: &str, problem: &str| ServerFile {
                server: self.name.clone(),
                checksum: checksum.to_owned(),
                problem: problem.to_owned(),
            };

            match files.get(&file) {
                Some(ManifestContent::Read(checksum)) => {
                    drop(record.copies.insert(own.clone(), copy(checksum, "")))
                }
                Some(ManifestContent::Unreadable(why)) => {
                    drop(record.copies.insert(own.clone(), copy("", why)))
                }
                Some(ManifestContent::Changing) => {}
                None if !self.folder.is_complete() => {}
                None => drop(record.copies.remove(&own)),
            }

            if record.copies.is_empty() && !files.contains_key(&file) && self.folder.is_complete() {
                self.forget(&record).await?;
                continue;
            }

            self.write(&before, &mut record).await?;
            records.extend((!record.version.is_empty()).then_some((file, record)));
        }

        Ok(())
    }

    /// Applies a file whose checksum all servers that have it agree on.
    async fn attempt(
        &mut self,
        file: &str,
        records: &mut BTreeMap<String, ManifestRecord>,
    ) -> Result<(), kube::Error> {
        let checksum = self.attempts[file].checksum.clone();

        let Some(parsed) = self.folder.parse(file, &checksum).await else {
            return Ok(());
        };

        let mut before = records.remove(file).expect("the caller has found it");
        let mut record = before.clone();
        let mut problems = Vec::new();
        let mut is_waiting = false;

        match parsed.and_then(|manifest| record.list(&checksum, &manifest).map(|()| manifest)) {
            Ok(manifest) => {
                // The record names each object before it exists, so that a crash loses none.
                self.write(&before, &mut record).await?;
                before = record.clone();
                let mut writer = ManifestApplier::new(&self.client, file);

                problems = self
                    .apply(&mut writer, &mut record, records, &manifest.objects)
                    .await;

                if problems.is_empty() {
                    record.applied.clone_from(&checksum);
                    is_waiting = self.prune(&mut writer, &mut record).await?;
                }
            }
            Err(error) => problems.push(error.to_string()),
        }

        record.report(&checksum, problems);

        if (&record.problems, &record.applied) != (&before.problems, &before.applied) {
            match record.problems.first() {
                Some(problem) => tracing::warn!(file, problem, "failed to apply a manifest, retrying"),
                None => tracing::info!(file, objects = record.objects.len(), "applied a manifest"),
            }
        }

        let attempt = self.attempts.get_mut(file).expect("the caller has inserted it");

        attempt.due = match (record.problems.is_empty(), record.dropped.is_empty()) {
            (true, false) if is_waiting => self.changed_at + QUIET_MIN,
            (true, false) => Instant::now() + RETRY_MAX,
            (true, true) => Instant::now() + REPEAT_EVERY,
            (false, _) => Instant::now() + attempt.pause,
        };

        attempt.pause = (attempt.pause * 2).min(RETRY_MAX);
        let written = self.write(&before, &mut record).await;

        if written.is_err() {
            self.attempts
                .entry(file.to_owned())
                .and_modify(|attempt| attempt.due = Instant::now());
        }

        records.insert(file.to_owned(), record);
        written
    }

    /// Returns what has failed. One object that fails does not stop the others.
    async fn apply(
        &mut self,
        writer: &mut ManifestApplier,
        record: &mut ManifestRecord,
        others: &BTreeMap<String, ManifestRecord>,
        objects: &[Value],
    ) -> Vec<String> {
        let attempt = self
            .attempts
            .get_mut(&record.file)
            .expect("the caller has inserted it");

        let mut problems = Vec::new();
        record.remarks.clear();

        for object in objects {
            let id = ObjectId::of(object);

            let has_run =
                id.runs_once() && (record.applied == attempt.checksum || attempt.started.contains(&id));

            let applying = async {
                let resource = writer.resource(object).await?;

                match record.preceding(others.values(), &id, resource.namespaced) {
                    Some(other) => Ok(Some((other, resource.namespaced))),
                    None if has_run => writer.mark(&resource, &id).await.map(|()| None),
                    None => writer.apply(&resource, &id, object).await.map(|()| None),
                }
            };

            let applied: Result<Option<(&str, bool)>, ObjectError> = applying.await;

            match applied {
                Ok(Some((other, is_namespaced))) => {
                    record
                        .remarks
                        .push(format!("{id} is left to {other}, which has it too"));

                    attempt.left.push((id, is_namespaced));
                }
                Ok(None) => attempt.started.extend(id.runs_once().then_some(id)),
                Err(why) => problems.push(format!("{id}: {why}")),
            }
        }

        problems
    }

    /// Deletes the objects that the file no longer has. Returns whether only the time is missing for that.
    async fn prune(
        &mut self,
        writer: &mut ManifestApplier,
        record: &mut ManifestRecord,
    ) -> Result<bool, kube::Error> {
        record.held.clear();

        for id in record.kept.clone() {
            if writer.is_gone(&id).await {
                record.kept.remove(&id);
            }
        }

        if record.dropped.is_empty() {
            return Ok(false);
        }

        // Applying may have taken long, so the folder and the records are read again.
        if !self.folder.is_unchanged().await {
            self.changed_at = Instant::now();
        }

        if self.changed_at.elapsed() < QUIET_MIN {
            record.held = format!(
                "the directory must stay unchanged for {} seconds",
                QUIET_MIN.as_secs()
            );

            return Ok(true);
        }

        let present = records(&self.client).await?;

        if let Some(doubt) = record.doubt(&present) {
            record.held = doubt;
            return Ok(false);
        }

        for id in record.dropped.clone() {
            match writer
                .prune(&id, |is_namespaced| {
                    plan::is_listed(present.values(), &id, is_namespaced)
                })
                .await
            {
                Ok(is_kept) => {
                    record.dropped.remove(&id);
                    record.kept.extend(is_kept.then_some(id));
                }
                Err(why) => record.held = format!("cannot delete {id}: {why}"),
            }
        }

        Ok(false)
    }

    /// Stores a record that has changed, unless another server has changed it too.
    async fn write(&self, before: &ManifestRecord, record: &mut ManifestRecord) -> Result<(), kube::Error> {
        if before == record {
            return Ok(());
        }

        let name = record.name();
        let object = record.config_map();

        let written = match record.version.is_empty() {
            true => self
                .client
                .create(&CONFIG_MAPS, ObjectPath::collection_in(NAMESPACE), &object),
            false => self
                .client
                .update(&CONFIG_MAPS, ObjectPath::namespaced(NAMESPACE, &name), &object),
        };

        record.version = written.await?.metadata.resource_version;
        Ok(())
    }

    async fn forget(&self, record: &ManifestRecord) -> Result<(), kube::Error> {
        let preconditions = Preconditions {
            uid: None,
            resource_version: Some(record.version.clone()),
        };

        let options = DeleteOptions {
            preconditions: Some(preconditions),
            ..DeleteOptions::default()
        };

        self.client
            .delete(&CONFIG_MAPS, NAMESPACE, &record.name(), &options)
            .await?;

        if !record.objects.is_empty() {
            tracing::info!(
                file = record.file,
                "no server has this manifest any more, its objects stay"
            );
        }

        Ok(())
    }
}

/// The records by their files. They are not read from a cache, because a deletion depends on them.
async fn records(client: &Client) -> Result<BTreeMap<String, ManifestRecord>, kube::Error> {
    let listed = client
        .list::<UntypedObject>(&CONFIG_MAPS, NAMESPACE, &[("labelSelector", LABEL)])
        .await?;

    Ok(listed
        .items
        .iter()
        .filter_map(ManifestRecord::read)
        .map(|record| (record.file.clone(), record))
        .collect())
}
