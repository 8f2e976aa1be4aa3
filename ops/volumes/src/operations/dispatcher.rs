//! Follows all records on one server. Every server offers its backups and executes the attempts that name it. The leader also
//! admits operations, ends the attempts of silent servers, and cleans up.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::ids::SnapshotId;
use command::failure::{Failure, FailureCode};
use restore_plan::VolumeStates;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use volume_data::volume_commands::{VolumeCommand, VolumeCommandOutcome};

use super::environment::OperationEnv;
use super::hosts::HostProbes;
use super::objects::{ConditionalWrite, ObjectLookup};
use super::plan::attempt::{self, AbortReason};
use super::plan::{admission, cleanup, offers};
use super::record::{
    DataOffer, DatasetDisposal, DatasetPlacement, LeftoverDataset, OperationPhase, OperationRecord,
    StoredOperation,
};
use super::{executor, restore, transfer};
use crate::backups::{self, BackupSize};

/// An attempt without a sign of life for this time is given up.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The shortest time between two passes over the records.
const PASS_GAP: Duration = Duration::from_millis(50);

/// The longest one while an operation is unfinished, while a cleanup is due, and while records wait for their expiry.
const PASS_EVERY: [Duration; 3] = [
    Duration::from_millis(500),
    Duration::from_secs(2),
    Duration::from_mins(1),
];

/// The time between two decisions about a waiting record. A decision reads all volumes, so a pass makes only a few.
const ADMISSION_EVERY: Duration = Duration::from_secs(1);
const ADMISSIONS_MAX: usize = 16;
/// Jobs of one kind at a time, other than attempts.
const JOBS_MAX: usize = 4;
/// The pause after a failed job, which doubles up to the second value.
const RETRY: [Duration; 2] = [Duration::from_secs(1), Duration::from_mins(2)];
/// How long a node may take to find the last change of a volume. The leader waits two minutes for an offer.
const WALK_MAX: Duration = Duration::from_secs(20);
/// How often an update of a record is tried while other servers write it.
const UPDATES_MAX: usize = 10;

/// The work for one record that runs beside the passes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DispatchedTask {
    Attempt,
    Offer,
    /// A step of `plan::cleanup`, or the end of an attempt.
    Step,
    VolumeCommands,
}

struct Dispatcher {
    environment: Arc<dyn OperationEnv>,
    tasks: JoinSet<(String, DispatchedTask, Result<(), Failure>)>,
    running: BTreeSet<(DispatchedTask, String)>,
    known: BTreeMap<String, TrackedOperation>,
    hosts: HostProbes,
}

/// What this server remembers about a record.
struct TrackedOperation {
    revision: u64,
    /// When this server first saw that revision.
    since: Instant,
    decided: Option<Instant>,
    /// When a job may run again, and the pause after its next failure.
    paused: BTreeMap<DispatchedTask, (Instant, Duration)>,
}

/// `changed` reports the changes of records and of the leadership.
pub(super) async fn run(environment: Arc<dyn OperationEnv>, changed: &Notify) {
    let mut dispatcher = Dispatcher {
        environment,
        tasks: JoinSet::new(),
        running: BTreeSet::new(),
        known: BTreeMap::new(),
        hosts: HostProbes::default(),
    };

    loop {
        let pause = dispatcher.pass().await;
        sleep(PASS_GAP).await;

        tokio::select! {
            biased;
            Some(ended) = dispatcher.tasks.join_next() => match ended {
                Ok((id, job, result)) => dispatcher.on_end(id, job, result),
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => return,
            },
            () = changed.notified() => {}
            () = sleep(pause.unwrap_or_default()), if pause.is_some() => {}
        }
    }
}

impl Dispatcher {
    /// Returns the time until the next pass, if one is needed without a change.
    async fn pass(&mut self) -> Option<Duration> {
        let term = self.environment.term();
        let objects = self.environment.objects();
        let all = StoredOperation::all(&*objects);
        self.remember(&all);
        let own = self.environment.id();

        for operation in &all {
            self.take_part(&*objects, operation, &own);

            if let Some(term) = term {
                self.supervise(&*objects, operation, term);
            }
        }

        let admission = term.and_then(|_| self.admit(&*objects, &all, &own));
        drop(objects);

        if let Some(write) = admission
            && let Err(failure) = self.environment.commit(vec![write], term).await
        {
            tracing::debug!(failure = failure.summary(), "cannot admit an operation");
        }

        let urgency = |StoredOperation { record, .. }: &StoredOperation| match record.phase.is_finished() {
            false => 0,
            true if record.pods.len() + record.leftovers.len() > 0 => 1,
            true => 2,
        };

        all.iter().map(urgency).min().map(|urgency| PASS_EVERY[urgency])
    }

    fn remember(&mut self, all: &[StoredOperation]) {
        let mut before = std::mem::take(&mut self.known);
        let now = Instant::now();

        for operation in all {
            let revision = operation.revision();

            let fresh = || TrackedOperation {
                revision,
                since: now,
                decided: None,
                paused: BTreeMap::new(),
            };

            let known = match before.remove(&operation.id) {
                Some(known) if known.revision == revision => known,
                Some(known) => TrackedOperation {
                    paused: known.paused,
                    ..fresh()
                },
                None => fresh(),
            };

            self.known.insert(operation.id.clone(), known);
        }
    }

    /// What every server does.
    fn take_part(&mut self, objects: &dyn ObjectLookup, operation: &StoredOperation, own: &str) {
        let environment = self.environment.clone();
        let StoredOperation { id, record, .. } = operation;
        let offered = record.request.search().and_then(|search| search.offers.get(own));

        let has_offered =
            offered.is_some_and(|offer| offer.failure.is_none() || record.request.cluster().is_none());

        if record.phase == OperationPhase::Pending && !has_offered && offers::are_needed(objects, record) {
            self.start(id, DispatchedTask::Offer, || {
                offer(environment, operation.clone())
            });
        } else if record.phase.is_running()
            && record.server == own
            && !self.running.contains(&(DispatchedTask::Attempt, id.clone()))
        {
            if record.beat == 0 {
                self.start(id, DispatchedTask::Attempt, || {
                    executor::run(environment, operation.clone())
                });
            } else {
                self.give_up(objects, operation, "its server was restarted or cut off", None);
            }
        }
    }

    /// What the leader does, except admissions.
    fn supervise(&mut self, objects: &dyn ObjectLookup, operation: &StoredOperation, term: u64) {
        let environment = self.environment.clone();
        let StoredOperation { id, record, .. } = operation;
        let unchanged = self.known[id].since.elapsed();

        if record.phase.is_running() {
            if unchanged >= SILENCE_MAX && !restore::is_in_journal(objects, id) {
                self.give_up(objects, operation, "its server gives no sign of life", Some(term));
            }

            return;
        }

        if let Some(step) = cleanup::next(objects, operation, unchanged, environment.now()) {
            self.start(id, DispatchedTask::Step, || {
                clean_up(environment.clone(), id.clone(), step)
            });
        }

        let due = cleanup::due(objects, record);

        if !due.is_empty() {
            self.start(id, DispatchedTask::VolumeCommands, || {
                dispose(environment, id.clone(), due)
            });
        }
    }

    fn give_up(
        &mut self,
        objects: &dyn ObjectLookup,
        operation: &StoredOperation,
        why: &str,
        term: Option<u64>,
    ) {
        let failure = Failure::new(FailureCode::Unavailable, "the operation was interrupted")
            .why(why)
            .fix("repeat the command");

        let environment = self.environment.clone();
        let writes = attempt::roll_back(objects, operation, AbortReason::Retry(failure), environment.now());

        self.start(&operation.id, DispatchedTask::Step, || async move {
            environment.commit(writes, term).await.map(drop)
        });
    }

    /// The write for one pending record. The next pass decides about the others, so that it sees this one.
    fn admit(
        &mut self,
        objects: &dyn ObjectLookup,
        all: &[StoredOperation],
        own: &str,
    ) -> Option<ConditionalWrite> {
        let is_due = |one: &&StoredOperation| {
            let OperationRecord {
                phase, is_dry_run, ..
            } = &one.record;

            let kind = one.record.kind();

            *phase == OperationPhase::Pending
                && self.known[&one.id]
                    .decided
                    .is_none_or(|at| at.elapsed() >= ADMISSION_EVERY)
                && (*is_dry_run || one.is_cancelled() || admission::has_turn(kind, all))
        };

        let mut due: Vec<_> = all.iter().filter(is_due).collect();

        if due.len() > ADMISSIONS_MAX {
            due.sort_by_key(|one| self.known[&one.id].decided);
            due.truncate(ADMISSIONS_MAX);
        }

        let environment = &self.environment;
        let now = self.environment.now();

        let servers = if due.is_empty() {
            Vec::new()
        } else {
            environment.servers()
        };

        due.into_iter().find_map(|operation| {
            let known = self.known.get_mut(&operation.id)?;
            known.decided = Some(Instant::now());
            let dataset_id = &format!("{:016x}", environment.random());
            let unchanged = known.since.elapsed();
            let filters = environment.filters();
            let host_answers = &|address| self.hosts.answers(address);
            let inputs = admission::AdmissionInputs { host_answers, now, own, servers: &servers, operations: all, dataset_id, unchanged, filters };
            let record = admission::next(objects, operation, &inputs)?;
            tracing::info!(id = operation.id, kind = ?record.kind(), phase = ?record.phase, note = record.message, "operation on volumes");
            Some(operation.write(record, now))
        })
    }

    fn start<F>(&mut self, id: &str, job: DispatchedTask, work: impl FnOnce() -> F)
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let is_paused = self.known[id]
            .paused
            .get(&job)
            .is_some_and(|(until, _)| Instant::now() < *until);

        let is_full = job != DispatchedTask::Attempt
            && self.running.iter().filter(|(other, _)| *other == job).count() >= JOBS_MAX;

        if !is_paused && !is_full && self.running.insert((job, id.to_owned())) {
            let id = id.to_owned();
            let work = work();
            self.tasks.spawn(async move { (id, job, work.await) });
        }
    }

    fn on_end(&mut self, id: String, job: DispatchedTask, result: Result<(), Failure>) {
        if let Some(TrackedOperation { paused, .. }) = self.known.get_mut(&id) {
            let pause = paused.remove(&job).map_or(RETRY[0], |(_, pause)| pause);

            if let Err(failure) = result {
                tracing::warn!(
                    id,
                    ?job,
                    failure = failure.summary(),
                    "a step of an operation on volumes failed, retrying"
                );

                // The end of an attempt is a step too, and unlocks volumes.
                let longest = if job == DispatchedTask::VolumeCommands {
                    RETRY[1]
                } else {
                    SILENCE_MAX / 2
                };

                paused.insert(job, (Instant::now() + pause, (pause * 2).min(longest)));
            }
        }

        self.running.remove(&(job, id));
    }
}

/// Adds the best backups of this server to a record. Only the first failure is written, although a restored cluster asks again.
async fn offer(environment: Arc<dyn OperationEnv>, operation: StoredOperation) -> Result<(), Failure> {
    let record = &operation.record;

    let (destinations, states, in_use) = {
        let objects = &*environment.objects();
        let destinations = offers::destinations(objects, record, environment.destination());

        (
            destinations,
            offers::states(objects, record),
            offers::in_use(objects, record),
        )
    };

    let mut all = Vec::new();

    for destination in destinations {
        all.push(match listed(&*environment, &destination, states.clone()).await {
            Ok((listed, sizes)) => {
                let snapshots = offers::pick(record, listed);

                let sizes = snapshots
                    .iter()
                    .filter_map(|(claim, (id, _))| Some((claim.clone(), *sizes.get(id)?)))
                    .collect();

                DataOffer {
                    destination,
                    snapshots,
                    sizes,
                    ..DataOffer::default()
                }
            }
            Err(failure) => DataOffer {
                destination,
                failure: Some(failure),
                ..DataOffer::default()
            },
        });
    }

    let mut best = all.into_iter().max_by_key(offers::rank).unwrap_or_default();

    for (claim, volume, DatasetPlacement { node, dataset_id, .. }) in in_use {
        // Without an answer, the data counts as changed. The restore then keeps it.
        let asking = transfer::execute(
            &*environment,
            &node,
            VolumeCommand::LastChange(Dataset { volume, dataset_id }),
        );

        let Ok(Ok(VolumeCommandOutcome {
            last_change: Some(changed),
            ..
        })) = timeout(WALK_MAX, asking).await
        else {
            break;
        };

        best.changed.insert(claim, changed);

        if record.request.moment().at < Some(changed) {
            break;
        }
    }

    let own = environment.id();

    update(&*environment, &operation.id, &|now| {
        let is_asked = now.phase == OperationPhase::Pending && now.attempt == record.attempt;

        let before = now
            .request
            .search_mut()
            .and_then(|search| search.offers.insert(own.clone(), best.clone()));

        is_asked && before.is_none_or(|before| before.failure.is_some() && best.failure.is_none())
    })
    .await?;

    best.failure.map_or(Ok(()), Err)
}

/// The volumes with their backups, and the size of each backup.
async fn listed(
    environment: &dyn OperationEnv,
    destination: &Path,
    mut all: Vec<VolumeStates>,
) -> Result<(Vec<VolumeStates>, BTreeMap<SnapshotId, BackupSize>), Failure> {
    let mut sizes = BTreeMap::new();

    for states in &mut all {
        let snapshots = match api_objects::directories::is_name(&states.name) {
            true => environment.snapshots(destination, &states.name).await?,
            false => Vec::new(),
        };

        states.backups = Some(snapshots.iter().map(backups::described).collect());
        sizes.extend(snapshots.iter().map(|one| (one.id.clone(), BackupSize::of(one))));
    }

    Ok((all, sizes))
}

async fn clean_up(
    environment: Arc<dyn OperationEnv>,
    id: String,
    step: cleanup::AttemptCleanupAction,
) -> Result<(), Failure> {
    let result = match step {
        cleanup::AttemptCleanupAction::Commit(writes) => environment.commit(writes, None).await.map(drop),
        cleanup::AttemptCleanupAction::DeletePods(deletions) => {
            executor::delete_pods(&*environment, deletions).await
        }
        cleanup::AttemptCleanupAction::CreatePod(pod) => environment.create_pod(pod).await,
    };

    // The text of a refusal may change each time, and one is enough.
    if let Some(refusal) = result
        .as_ref()
        .err()
        .filter(|failure| failure.code() == FailureCode::Permission as u8)
    {
        let warning = format!("the servers keep trying: {}", refusal.summary());

        update(&*environment, &id, &|record| {
            let is_new = !record
                .warnings
                .iter()
                .any(|known| known.split(':').next() == warning.split(':').next());

            record.warnings.extend(is_new.then(|| warning.clone()));
            is_new
        })
        .await?;
    }

    result
}

/// Sends the nodes their volume commands. A node that fails does not delay the others.
async fn dispose(
    environment: Arc<dyn OperationEnv>,
    id: String,
    due: Vec<LeftoverDataset>,
) -> Result<(), Failure> {
    let mut done = Vec::new();
    let mut result = Ok(());

    for leftover in due {
        let command = match leftover.disposal {
            DatasetDisposal::Retire => VolumeCommand::Retire(leftover.place.clone()),
            DatasetDisposal::Discard => VolumeCommand::Discard(leftover.place.clone()),
        };

        match transfer::execute(&*environment, &leftover.node, command).await {
            Ok(_) => done.push(leftover),
            Err(failure) => result = Err(failure),
        }
    }

    update(&*environment, &id, &|record| {
        record.leftovers.extract_if(.., |one| done.contains(one)).count() > 0
    })
    .await?;

    result
}

/// Changes the newest version of a record, if `change` returns true.
async fn update(
    environment: &dyn OperationEnv,
    id: &str,
    change: &(dyn Fn(&mut OperationRecord) -> bool + Sync),
) -> Result<(), Failure> {
    for _ in 0..UPDATES_MAX {
        let Some(operation) = StoredOperation::read(&*environment.objects(), id) else {
            return Ok(());
        };

        let mut record = operation.record.clone();

        if !change(&mut record)
            || environment
                .commit(vec![operation.write(record, environment.now())], None)
                .await?
        {
            return Ok(());
        }

        sleep(PASS_GAP).await;
    }

    Err(Failure::new(FailureCode::Conflict, "cannot update the record").why("other servers keep changing it"))
}
