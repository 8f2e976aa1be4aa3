//! Lets the leader act on three kinds of object: claims that wait for a clone, nodes that are out of service, and locked volumes.
//!
//! It keeps their keys, so that a change of any other claim, node or volume costs only a search in its bytes.

use std::collections::BTreeMap;
use std::time::Duration;

use api_objects::datasets::LOCK;
use api_objects::directories::annotation;
use controller_runtime::events::EventApi;
use controller_runtime::{EventRecorder, EventType, ObjectReference};
use futures::StreamExt as _;
use json_tree::Value;
use raft_store::{ChangeKind, Entry, Interest, Key, View};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::environment::OperationEnv as _;
use super::live::{LiveOperationEnv, may_contain};
use super::objects::{self, CLAIMS, ConditionalWrite, NODES, ObjectLookup, VOLUMES};
use super::plan::automatic::{self, ClaimAction};
use super::plan::cleanup;
use super::plan::nodes::{OUT_OF_SERVICE, is_out_of_service};
use super::record::StoredOperation;
use crate::inventory::DecryptingView;

/// The time between two looks at a watched object, and at a node, whose volumes must be searched.
const LOOK_EVERY: Duration = Duration::from_secs(2);
const NODE_EVERY: Duration = Duration::from_secs(10);
/// The shortest time between two rounds, and the objects in one. Tenants decide how many claims wait.
const ROUND_GAP: Duration = Duration::from_millis(250);
const LOOKS_MAX: usize = 32;

/// A resource, a text in the JSON of its objects of interest, and the exact test.
type TriggerFilter = (&'static str, &'static str, fn(&Value) -> bool);

const FILTERS: [TriggerFilter; 3] = [
    (CLAIMS, "dataSource", automatic::awaits_clone),
    (NODES, OUT_OF_SERVICE, is_out_of_service),
    (VOLUMES, LOCK, |volume| annotation(volume, LOCK).is_some()),
];

struct OperationTriggers<'a> {
    live: &'a LiveOperationEnv,
    recorder: &'a EventRecorder,
    watched: BTreeMap<Key, TriggerState>,
}

struct TriggerState {
    due: Instant,
    /// The last event about each claim, by its uid.
    said: BTreeMap<String, String>,
}

pub(super) async fn run(live: &LiveOperationEnv, stop: &CancellationToken) {
    let recorder = EventRecorder::start(
        live.context.client.clone(),
        "kontiki-volumes",
        EventApi::Count,
        stop.clone(),
    );

    let mut leadership = live.context.store.leadership();

    while leadership.wait_for(Option::is_some).await.is_ok() {
        let mut triggers = OperationTriggers {
            live,
            recorder: &recorder,
            watched: BTreeMap::new(),
        };

        tokio::select! {
            _ = leadership.changed() => {}
            () = triggers.follow() => sleep(LOOK_EVERY).await,
        }
    }
}

impl OperationTriggers<'_> {
    /// Returns if a watch has ended.
    async fn follow(&mut self) {
        let state = self.live.context.state();
        let mut watches = Vec::new();

        for (resource, ..) in FILTERS {
            View::list(&state, resource, None, None).for_each(|entry| self.note(&state, entry));

            let watcher = self
                .live
                .context
                .store
                .watch(Interest::Resource(resource.into()), state.revision());

            let Ok(watcher) = watcher else { return };

            watches.push(
                futures::stream::unfold(watcher, |mut own| async move { Some((own.next().await, own)) })
                    .boxed(),
            );
        }

        drop(state);
        let mut changes = futures::stream::select_all(watches);
        let mut earliest = Instant::now();
        let mut due = Some(earliest);

        loop {
            tokio::select! {
                            batch = changes.next() => {
                                let Some(Ok(batch)) = batch else { return };
            let state = self.live.context.state();

                                for change in batch {
                                    match change.kind {
                                        ChangeKind::Deleted => drop(self.watched.remove(change.key())),
                                        _ => self.note(&state, &change.entry),
                                    }
                                }
                            }
                            () = sleep_until(due.unwrap_or(earliest)), if due.is_some() => {
                                self.round().await;
                                earliest = Instant::now() + ROUND_GAP;
                            }
                        }

            due = (!self.watched.is_empty()).then_some(earliest);
        }
    }

    fn note(&mut self, state: &DecryptingView, entry: &Entry) {
        let key = &entry.object.key;

        let is_of_interest = FILTERS.iter().any(|(resource, text, test)| {
            **resource == *key.resource
                && may_contain(entry, text)
                && state.decode(entry).as_ref().is_some_and(test)
        });

        if is_of_interest {
            self.watched.entry(key.clone()).or_insert_with(|| TriggerState {
                due: Instant::now(),
                said: BTreeMap::new(),
            });
        } else {
            self.watched.remove(key);
        }
    }

    async fn round(&mut self) {
        let now = Instant::now();

        let mut due: Vec<_> = self
            .watched
            .iter()
            .filter(|(_, one)| one.due <= now)
            .map(|(key, one)| (one.due, key))
            .collect();

        // Claims come last, so that they delay no recovery.
        due.sort_by_key(|(due, key)| (&*key.resource == CLAIMS, *due));

        let due: Vec<_> = due
            .into_iter()
            .take(LOOKS_MAX)
            .map(|(_, key)| key.clone())
            .collect();

        let mut operations = None;

        for key in due {
            for writes in self.look(&key, &mut operations) {
                operations = None;

                if let Err(failure) = self.live.commit(writes, self.live.term()).await {
                    tracing::debug!(%key, failure = failure.summary(), "cannot act on an object");
                }
            }
        }
    }

    /// The transactions for an object. `operations` keeps the records until one is written.
    fn look(
        &mut self,
        key: &Key,
        operations: &mut Option<Vec<StoredOperation>>,
    ) -> Vec<Vec<ConditionalWrite>> {
        let objects = self.live.objects();

        let Some(watched) = self.watched.get_mut(key) else {
            return Vec::new();
        };

        watched.due = Instant::now()
            + if &*key.resource == NODES {
                NODE_EVERY
            } else {
                LOOK_EVERY
            };

        if &*key.resource == VOLUMES {
            return cleanup::release(&*objects, &key.name)
                .into_iter()
                .collect::<Vec<_>>();
        }

        let operations = operations.get_or_insert_with(|| StoredOperation::all(&*objects));

        let (reasons, steps) = if &*key.resource == CLAIMS {
            let claim = objects.get(CLAIMS, &key.namespace, &key.name).unwrap_or_default();
            let step = automatic::clone(&*objects, &claim, operations);

            (
                ["Cloning", "CloningFailed"],
                vec![(key.namespace.to_string(), key.name.to_string(), step)],
            )
        } else {
            let steps = automatic::recover(&*objects, &key.name, operations);
            (["Recovering", "RecoveryFailed"], steps)
        };

        let mut transactions = Vec::new();

        for (namespace, claim, step) in steps {
            let (severity, reason, message) = match step {
                ClaimAction::Request(write) => {
                    let message = format!("requested the ConfigMap kube-system/{}", write.key.name);
                    transactions.push(vec![write]);
                    (EventType::Normal, reasons[0], message)
                }
                ClaimAction::Note(message) => (EventType::Normal, reasons[0], message),
                ClaimAction::Warn(message) => (EventType::Warning, reasons[1], message),
                ClaimAction::Nothing => continue,
            };

            if let Some(claim) = regarding(&*objects, namespace, claim)
                && watched.said.insert(claim.uid.clone(), message.clone()).as_ref() != Some(&message)
            {
                self.recorder.event(claim, severity, reason, message);
            }
        }

        transactions
    }
}

fn regarding(objects: &dyn ObjectLookup, namespace: String, name: String) -> Option<ObjectReference> {
    let uid = objects::uid(&objects.get(CLAIMS, &namespace, &name)?).to_owned();
    let api_version = "v1".to_owned();
    let kind = "PersistentVolumeClaim".to_owned();

    Some(ObjectReference {
        api_version,
        kind,
        namespace,
        name,
        uid,
        resource_version: String::new(),
    })
}
