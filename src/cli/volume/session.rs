//! Creates the records of operations, and follows them through the loss of a server.

mod restore;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use api_objects::datasets::{OPERATION, VolumeSpace};
use command::failure::{Failure, FailureCode};
use command::process::signals;
use command::progress::ProgressReporter;
use controller_runtime::client::ResponseFuture;
use controller_runtime::{Client, DeleteOptions, ObjectPath, PatchKind, ResourceType, failure};
use json_tree::{Value, json};
use kontiki_backup::restore::JOURNAL_LABEL;
use kontiki_volumes::operations::claims_of_each;
use kontiki_volumes::operations::objects::{InMemoryObjects, NODES, ObjectLookup as _, PODS};
use kontiki_volumes::operations::record::{
    CANCEL, FOLLOWED, LABEL, NAMESPACE, OF_CLUSTER, OperationKind, OperationPhase, OperationRecord,
    StoredOperation,
};
use kontiki_volumes::operations::restore::{OF_OBJECTS, failure_code};
use raft_store::Env;
use tokio::time::{sleep, timeout};
use values::command_line;

use super::results::{OperationResults, is_of_objects, state};
use crate::cli::member::ConnectionFlags;

const CONFIG_MAPS: ResourceType = ResourceType::namespaced("", "v1", "configmaps", "ConfigMap");
const POLL_EVERY: Duration = Duration::from_millis(500);
/// The time between two signs of life of a command that waits for its backups.
const SIGN_EVERY: Duration = Duration::from_secs(5);
/// The time for one request.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// How long requests are repeated before the first record exists, and afterwards.
const PATIENCE: [Duration; 2] = [Duration::from_secs(10), Duration::from_mins(2)];
/// How long `wait` looks for an operation. A restored server creates them while it starts.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// The connection of one command.
pub(in crate::cli) struct VolumeSession<'a> {
    client: Client,
    connection: &'a ConnectionFlags,
    progress: &'a ProgressReporter,
    /// The beginning of the ids that it creates.
    id: String,
}

impl<'a> VolumeSession<'a> {
    pub(super) fn new(
        connection: &'a ConnectionFlags,
        progress: &'a ProgressReporter,
    ) -> Result<Self, Failure> {
        Ok(Self {
            client: connection.client()?,
            connection,
            progress,
            id: Self::new_id(),
        })
    }

    pub(in crate::cli) fn new_id() -> String {
        format!("{:08x}", Env::system().random.next() >> 32)
    }

    /// The session of a command that has chosen its id already.
    pub(in crate::cli) fn with_id(self, id: &str) -> Self {
        Self {
            id: id.to_owned(),
            ..self
        }
    }

    /// Refuses a cluster in which no node runs Kontiki's agent.
    pub(in crate::cli) async fn begin(
        connection: &'a ConnectionFlags,
        progress: &'a ProgressReporter,
    ) -> Result<Self, Failure> {
        let session = Self::new(connection, progress)?;

        if session
            .read(&[NODES], "")
            .await?
            .list(NODES, "", "")
            .iter()
            .all(|node| VolumeSpace::of(node).is_none())
        {
            return Err(
                Failure::new(FailureCode::Skew, "no node of the cluster can copy volumes")
                    .fix("add a node that runs the agent of Kontiki"),
            );
        }

        Ok(session)
    }

    /// Lists resources of the core group, in one namespace or in all.
    pub(super) async fn read(&self, resources: &[&str], namespace: &str) -> Result<InMemoryObjects, Failure> {
        let mut listed = InMemoryObjects::default();

        for resource in resources {
            let within = if namespace.is_empty() {
                String::new()
            } else {
                format!("namespaces/{}/", values::percent::component(namespace))
            };

            let path = format!("/api/v1/{within}{resource}");
            let reading = || -> ResponseFuture<'_, Value> { Box::pin(self.client.get_path(&path)) };
            let mut list = ask(&format!("cannot list the {resource}"), PATIENCE[0], &reading).await?;

            list["items"]
                .as_array_mut()
                .into_iter()
                .flatten()
                .for_each(|item| listed.insert(resource, item.take()));
        }

        Ok(listed)
    }

    /// The request for each group of claims that share pods. The claims are by namespace.
    pub(super) async fn grouped(
        &self,
        request: &OperationRecord,
        claims: BTreeMap<String, Vec<String>>,
    ) -> Result<Vec<OperationRecord>, Failure> {
        let mut records = Vec::new();

        for (namespace, claims) in claims {
            let pods = if claims.len() > 1 {
                self.read(&[PODS], &namespace).await?
            } else {
                InMemoryObjects::default()
            };

            for group in restore_plan::groups(&claims_of_each(&pods, &namespace), &claims) {
                let OperationRecord {
                    namespace, claims, ..
                } = OperationRecord::new(request.request.clone(), &namespace, group);

                records.push(OperationRecord {
                    namespace,
                    claims,
                    ..request.clone()
                });
            }
        }

        Ok(records)
    }

    pub(super) async fn create(
        &self,
        records: Vec<OperationRecord>,
    ) -> Result<Vec<StoredOperation>, Failure> {
        let mut created = Vec::new();

        for (record, number) in records.iter().zip(1..) {
            let id = if records.len() == 1 {
                self.id.clone()
            } else {
                format!("{}-{number}", self.id)
            };

            if record
                .request
                .destination()
                .is_some_and(|destination| destination.to_str().is_none())
            {
                return Err(Failure::new(
                    FailureCode::Usage,
                    "the name of the directory is not UTF-8",
                ));
            }

            let mut object = record.config_map(&id);

            if record.kind() == OperationKind::Backup {
                object["data"][FOLLOWED] = "0".into();
            }

            let creating = || -> ResponseFuture<'_, ()> {
                Box::pin(async {
                    match self
                        .client
                        .create(&CONFIG_MAPS, ObjectPath::collection_in(NAMESPACE), &object)
                        .await
                    {
                        // The answer to an earlier request was lost.
                        Err(error) if !failure::is_already_exists(&error) => Err(error),
                        _ => Ok(()),
                    }
                })
            };

            let asked = ask(
                "cannot request the operation",
                PATIENCE[usize::from(number > 1)],
                &creating,
            )
            .await;

            asked.map_err(|failure| {
                if number > 1 {
                    failure.fix(self.advice(&self.id))
                } else {
                    failure
                }
            })?;

            created.extend(StoredOperation::of(object));
        }

        Ok(created)
    }

    pub(super) async fn cancel(&self, id: &str) -> Result<OperationResults, Failure> {
        let operations = self.named(id).await?;
        let patch = json!({"data": {CANCEL: "true"}});

        for operation in operations.iter().filter(|one| !one.record.phase.is_finished()) {
            let name = format!("{OPERATION}{}", operation.id);

            let patching = || {
                self.client.patch(
                    &CONFIG_MAPS,
                    ObjectPath::namespaced(NAMESPACE, &name),
                    PatchKind::Merge,
                    &patch,
                )
            };

            ask(
                &format!("cannot cancel the operation {}", operation.id),
                PATIENCE[0],
                &patching,
            )
            .await?;
        }

        self.follow(&operations).await
    }

    pub(super) async fn wait(&self, id: Option<&str>) -> Result<OperationResults, Failure> {
        if let Some(id) = id {
            return self.follow_to_the_data(self.named(id).await?).await;
        }

        self.wait_for_journals().await?;
        let began = Instant::now();

        loop {
            let mut operations = self.operations(PATIENCE[1]).await?;
            operations.retain(|one| !one.record.phase.is_finished() || one.id.starts_with(OF_CLUSTER));

            if !operations.is_empty() || began.elapsed() >= FIRST_WAIT {
                return self.follow_to_the_data(operations).await;
            }

            sleep(POLL_EVERY).await;
        }
    }

    /// Waits until the objects of large restores and undeletes are written. Without volumes, these have no other record.
    async fn wait_for_journals(&self) -> Result<(), Failure> {
        let listing = || -> ResponseFuture<'_, Vec<Value>> {
            Box::pin(async {
                let query = [("labelSelector", JOURNAL_LABEL)];
                Ok(self.client.list(&CONFIG_MAPS, NAMESPACE, &query).await?.items)
            })
        };

        // Admission protects the name, and not the label.
        let is_record = |map: &Value| {
            let name = map["metadata"]["name"].as_str();
            name.is_some_and(|name| name.starts_with(OPERATION))
        };

        let mut step = None;

        while ask("cannot read the operations", PATIENCE[1], &listing)
            .await?
            .iter()
            .any(is_record)
        {
            step.get_or_insert_with(|| self.progress.step("restoring the objects"));
            sleep(POLL_EVERY).await;
        }

        Ok(())
    }

    /// A restore creates the operations on its volumes together with its objects, so these are read afterwards.
    async fn follow_to_the_data(
        &self,
        mut operations: Vec<StoredOperation>,
    ) -> Result<OperationResults, Failure> {
        let is_loading = |one: &mut StoredOperation| is_of_objects(one) && !one.record.phase.is_finished();
        let loading: Vec<_> = operations.extract_if(.., is_loading).collect();

        for operation in loading {
            self.follow(std::slice::from_ref(&operation)).await?;
            operations.extend(self.named(&operation.id).await?);
        }

        self.follow(&operations).await
    }

    /// Shows the progress until all have ended. A signal ends only the command, and the backups that it has asked for.
    pub(super) async fn follow(&self, operations: &[StoredOperation]) -> Result<OperationResults, Failure> {
        let Some(first) = operations.first() else {
            return Ok(OperationResults::of(Vec::new()));
        };

        let id = if operations.len() == 1 {
            &first.id
        } else {
            first.id.rsplit_once('-').map_or(&*first.id, |(id, _)| id)
        };

        // A failed step shows its first text again, so that names no state.
        let mut step = self.progress.step(&format!("operation {id}"));
        let mut latest = operations.to_vec();

        let following = async {
            let mut signed = Instant::now();

            while !latest.iter().all(|one| one.record.phase.is_finished()) {
                sleep(POLL_EVERY).await;

                self.refresh(&mut latest)
                    .await
                    .map_err(|failure| failure.fix(self.advice(id)))?;

                step.update(&state(&latest));

                if signed.elapsed() >= SIGN_EVERY {
                    signed = Instant::now();

                    let running = latest
                        .iter()
                        .filter(|one| one.record.phase == OperationPhase::Copying);

                    self.tell_own_backups(running, json!({FOLLOWED: jiff::Timestamp::now()}))
                        .await;
                }
            }

            Ok(())
        };

        let interrupted =
            Failure::new(FailureCode::Interrupted, "the operation keeps running").fix(self.advice(id));

        let result = tokio::select! {
            result = following => Some(result),
            _ = signals()? => None,
        };

        let result = match result {
            Some(result) => result,
            None if self.is_own_backup(first) => {
                let open = latest.iter().filter(|one| !one.record.phase.is_finished());
                self.tell_own_backups(open, json!({CANCEL: "true"})).await;

                Err(Failure::new(
                    FailureCode::Interrupted,
                    "the backup of the volumes is cancelled",
                ))
            }
            None => Err(interrupted),
        };

        match result.is_ok()
            && latest
                .iter()
                .all(|one| one.record.phase != OperationPhase::Failed)
        {
            true => step.done(&state(&latest)),
            false => step.failed(),
        }

        result?;

        // No user looks these up later. A server removes them if this fails.
        let is_spent =
            |one: &&StoredOperation| one.record.is_dry_run || one.record.kind() == OperationKind::Backup;

        for operation in latest
            .iter()
            .filter(is_spent)
            .filter(|one| one.id.starts_with(&self.id))
        {
            let name = format!("{OPERATION}{}", operation.id);

            drop(
                timeout(
                    ANSWER_MAX,
                    self.client
                        .delete(&CONFIG_MAPS, NAMESPACE, &name, &DeleteOptions::default()),
                )
                .await,
            );
        }

        Ok(OperationResults::of(latest))
    }

    fn is_own_backup(&self, operation: &StoredOperation) -> bool {
        operation.record.kind() == OperationKind::Backup && operation.id.starts_with(&self.id)
    }

    /// A server cancels a backup that hears nothing, so a request that fails needs no report.
    async fn tell_own_backups(&self, operations: impl Iterator<Item = &StoredOperation>, data: Value) {
        let patch = json!({ "data": data });

        for operation in operations.filter(|one| self.is_own_backup(one)) {
            let name = format!("{OPERATION}{}", operation.id);

            let patching = self.client.patch(
                &CONFIG_MAPS,
                ObjectPath::namespaced(NAMESPACE, &name),
                PatchKind::Merge,
                &patch,
            );

            if timeout(SIGN_EVERY, patching).await.is_err() {
                return;
            }
        }
    }

    async fn refresh(&self, operations: &mut [StoredOperation]) -> Result<(), Failure> {
        let mut all: BTreeMap<_, _> = self
            .operations(PATIENCE[1])
            .await?
            .into_iter()
            .map(|one| (one.id.clone(), one))
            .collect();

        for operation in operations
            .iter_mut()
            .filter(|one| !one.record.phase.is_finished())
        {
            let gone = || {
                Failure::new(
                    FailureCode::NotFound,
                    format!("the record of the operation {} was deleted", operation.id),
                )
            };

            *operation = all.remove(&operation.id).ok_or_else(gone)?;
        }

        Ok(())
    }

    async fn named(&self, id: &str) -> Result<Vec<StoredOperation>, Failure> {
        let mut all = self.operations(PATIENCE[0]).await?;
        let id = id.strip_prefix(OPERATION).unwrap_or(id);
        let id = id.strip_suffix(OF_OBJECTS).unwrap_or(id);
        all.retain(|one| one.id == id || one.id.rsplit_once('-').is_some_and(|(command, _)| command == id));

        if all.is_empty() {
            return Err(
                Failure::new(FailureCode::NotFound, format!("no such operation: {id}"))
                    .fix("see `kontiki volume list -A`"),
            );
        }

        // The operations on the volumes show that the objects are restored.
        if all.len() > 1 {
            all.retain(|one| !is_of_objects(one) || !one.record.skipped().is_empty());
        }

        Ok(all)
    }

    async fn operations(&self, patience: Duration) -> Result<Vec<StoredOperation>, Failure> {
        let listing = || -> ResponseFuture<'_, Vec<Value>> {
            Box::pin(async {
                Ok(self
                    .client
                    .list(&CONFIG_MAPS, NAMESPACE, &[("labelSelector", LABEL)])
                    .await?
                    .items)
            })
        };

        Ok(ask("cannot read the operations", patience, &listing)
            .await?
            .into_iter()
            .filter_map(StoredOperation::of)
            .collect())
    }

    pub(in crate::cli) fn advice(&self, id: &str) -> String {
        format!(
            "follow it with `{}`, or run `{}`",
            command_line!("kontiki volume wait {}{}", id, self.connection.flags()),
            command_line!("kontiki volume cancel {}{}", id, self.connection.flags())
        )
    }
}

/// Sends a request, and repeats it while no server answers or one cannot serve it.
async fn ask<'a, T>(
    what: &str,
    patience: Duration,
    request: &dyn Fn() -> ResponseFuture<'a, T>,
) -> Result<T, Failure> {
    let began = Instant::now();

    loop {
        let (code, why) = match timeout(ANSWER_MAX, request()).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => (failure_code(&error), failure::message(&error)),
            Err(error) => (FailureCode::Unavailable, error.to_string()),
        };

        if code != FailureCode::Unavailable || began.elapsed() >= patience {
            return Err(Failure::new(code, what).why(why));
        }

        sleep(POLL_EVERY).await;
    }
}
