//! Writes the evidence that the changes of pods, Jobs, nodes and Events show. Only the leader writes.
//!
//! Each write names the last change that it covers. The next leader finds that among the recent changes and continues there, so
//! a failure during an election or a restart is recorded once.

use crate::resources::clock;
use crate::resources::evidence::budget::EvidenceBudget;
use crate::resources::evidence::owners::OwnerFinder;
use crate::resources::evidence::record::EvidenceRecord;
use crate::resources::evidence::story::{self, ChangeMoment};
use crate::state::ApiServerState;
use api_objects::tree::str_at;
use jiff::Timestamp;
use mvcc::{
    Change, ChangeKind, CommandOutcome, Entry, Feature, Interest, Revision, Transaction, WriteOperation,
};
use raft_store::Term;
use raft_store::backup::FrozenState;
use raft_store::history::EVIDENCE;
use std::sync::Arc;
use std::time::Duration;

const SOURCES: [&str; 4] = ["pods", "jobs.batch", "nodes", "events"];
/// The request of a write, as the history records it. The revision of the last change that it covers follows.
const COVERS: &str = "evidence rev:";
/// The changes of this time share a write.
const GATHERING: Duration = Duration::from_millis(200);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Number of changes that are decoded before other tasks get the thread.
const BATCH_MAX: usize = 64;

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let mut leadership = server.store.leadership();

    let leading = async {
        while leadership.wait_for(Option::is_some).await.is_ok() {
            if let Some(term) = server.store.term()
                && server.store.has(Feature::Evidence)
            {
                follow(&server, term).await;
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };

    server.stopping.run_until_cancelled(leading).await;
}

/// Returns when the term has ended, or when the outcome of a write is unknown.
async fn follow(server: &ApiServerState, term: Term) {
    // The last write of the previous leader must be applied before it is searched.
    if server.store.linearizable().await.is_err() {
        return;
    }

    let mut covered = last_covered(&server.store.frozen());
    let mut budget = EvidenceBudget::default();

    while server.store.term() == Some(term) {
        let (changes, newest) = changes_after(&server.store.frozen(), covered);

        for batch in changes.chunks(BATCH_MAX) {
            let operations = operations(server, batch, &mut budget);
            let last = batch.last().expect("a chunk is not empty").revision;

            if operations.is_empty() {
                tokio::task::yield_now().await;
                continue;
            }

            let transaction = Transaction {
                preconditions: Vec::new(),
                operations,
                fence: Some(term),
                origin: server.origin(&format!("{COVERS}{last}")),
            };

            let outcome = server.store.propose(transaction).await;

            if !matches!(outcome, Ok(CommandOutcome::Applied { .. })) {
                tracing::debug!(error = ?outcome.err(), "failed to write evidence, retrying");
                return;
            }
        }

        drop(changes);
        covered = newest;
        source_changed(server, covered).await;
        tokio::time::sleep(GATHERING).await;
    }
}

/// A write follows the changes that it covers. If the memory has no such write, none of its changes is covered.
fn last_covered(state: &FrozenState) -> Revision {
    let mut writes = state
        .newest_changes()
        .filter(|change| &*change.key().resource == EVIDENCE);

    let last = writes.find_map(|change| {
        let revision = change.origin.as_ref()?.request.strip_prefix(COVERS)?;
        revision.parse().ok()
    });

    last.map_or(Revision::ZERO, Revision)
}

/// The changes that may show evidence, oldest first, and the newest revision.
fn changes_after(state: &FrozenState, covered: Revision) -> (Vec<Arc<Change>>, Revision) {
    let mut changes: Vec<_> = state
        .newest_changes()
        .take_while(|change| change.revision > covered)
        .filter(|change| may_show_evidence(change))
        .cloned()
        .collect();

    changes.reverse();
    (changes, state.view().revision())
}

fn may_show_evidence(change: &Change) -> bool {
    let object = &change.entry.object;

    if &*object.key.resource == "events" {
        let is_warning = object
            .attribute("type")
            .is_some_and(|value| &**value == "Warning");
        return is_warning && change.kind != ChangeKind::Deleted;
    }

    change.kind == ChangeKind::Updated && SOURCES.contains(&&*object.key.resource)
}

async fn source_changed(server: &ApiServerState, after: Revision) {
    let watches = SOURCES.map(|resource| {
        Box::pin(async move {
            // A watch that has ended may have missed a change, so it counts as one.
            if let Ok(mut watcher) = server.store.watch(Interest::Resource(resource.into()), after) {
                let _ = watcher.next().await;
            }
        })
    });

    futures::future::select_all(watches).await;
}

fn operations(
    server: &ApiServerState,
    changes: &[Arc<Change>],
    budget: &mut EvidenceBudget,
) -> Vec<WriteOperation> {
    let state = server.store.frozen();
    let catalog = server.catalog();
    let owners = OwnerFinder::new(&state, &catalog, &server.codec);
    let now = clock::now(&server.env);

    changes
        .iter()
        .filter_map(|change| records(server, &owners, change, now))
        .flatten()
        .filter_map(|record| budget.admit(record, now))
        .flat_map(|record| record.operations(&server.codec))
        .collect()
}

/// `None` if the change shows nothing, or cannot be read.
fn records(
    server: &ApiServerState,
    owners: &OwnerFinder<'_>,
    change: &Change,
    now: Timestamp,
) -> Option<Vec<EvidenceRecord>> {
    let key = change.key();
    let tree = |entry: &Entry| server.codec.stored_tree(&entry.object).ok();
    let new = tree(&change.entry)?;
    let old = change.previous.as_deref().and_then(tree);

    let origin = change.origin.as_ref();
    let time = origin.and_then(|origin| Timestamp::from_microsecond(origin.time_us).ok());

    let moment = ChangeMoment {
        revision: change.revision.0,
        time: time.unwrap_or(now),
    };

    let lines: Vec<_> = match &*key.resource {
        "pods" => story::of_pod(&old?, &new, moment),
        "jobs.batch" => story::of_job(&old?, &new, moment).into_iter().collect(),
        "nodes" => story::of_node(&old?, &new, moment).into_iter().collect(),
        _ => story::of_event(old.as_ref(), &new, moment).into_iter().collect(),
    };

    if lines.is_empty() {
        return None;
    }

    let objects = if &*key.resource == "events" {
        let reference = &new["involvedObject"];
        let subject = owners.key_of(&key.namespace, reference)?;

        // An Event may name an object of another namespace, whose story its writer must not change.
        if *subject.namespace != *str_at(reference, "namespace") {
            return None;
        }

        let found = owners.find(&subject, str_at(reference, "uid"));
        owners.with_controllers(&subject, found.as_ref().map(|(object, _)| object))
    } else {
        owners.with_controllers(key, Some(&new))
    };

    let records = lines.into_iter().map(|(class, content)| EvidenceRecord {
        class,
        namespace: key.namespace.to_string(),
        objects: objects.clone(),
        content,
    });

    Some(records.collect())
}
