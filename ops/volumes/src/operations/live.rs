//! The environment of operations in a running server.
//!
//! Transactions go to the store without admission: validation forbids a change of the source of a volume, and a webhook whose
//! pod an operation has stopped must not block that operation. Pods are deleted and created through the API.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_objects::datasets::OPERATION;
use api_objects::ids::VolumeName;
use api_objects::tree::set;
use command::failure::{Failure, FailureCode, FailureContext as _};
use controller_runtime::{DeleteOptions, ObjectPath, ResourceType, failure};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::{
    Entry, Env, Interest, Precondition, RandomSource, Revision, Term, Transaction, WriteOperation,
    WriteOrigin,
};
use restore_plan::BackupKind;
use tokio::sync::Notify;
use volume_data::volume_commands::{ResticSnapshot, TargetDataset, VolumeCommand, VolumeCommandOutcome};

use super::environment::{EnvFuture, OperationEnv};
use super::foreign_password;
use super::objects::{self, CONFIG_MAPS, ConditionalWrite, ObjectLookup, WriteEffect};
use super::plan::pods::PodDeletion;
use super::record::NAMESPACE;
use crate::backups::{self, OnProgress, SnapshotLocation};
use crate::context::{MemberServer, SchedulerFilters, VolumeOpsContext};
use crate::inventory::{BuiltInVolume, DecryptingView};
use crate::nodes::{self, NodeReceiver, NodeSender};

const PODS: ResourceType = ResourceType::namespaced("", "v1", "pods", "Pod");
/// The time for a request about a pod, in which an attempt gives no sign of life.
const REQUEST_MAX: Duration = Duration::from_secs(8);

pub(super) struct LiveOperationEnv {
    pub(super) context: VolumeOpsContext,
    filters: Arc<SchedulerFilters<'static>>,
    random: Arc<dyn RandomSource>,
}

impl LiveOperationEnv {
    pub(super) fn new(context: VolumeOpsContext, filters: Arc<SchedulerFilters<'static>>) -> Self {
        Self {
            context,
            filters,
            random: Env::system().random,
        }
    }

    /// Reports each change of a record or of the leadership.
    pub(super) async fn report_changes(&self, changed: &Notify) {
        let store = &self.context.store;

        let interest = Interest::Namespace {
            resource: CONFIG_MAPS.into(),
            namespace: NAMESPACE.into(),
        };

        let mut leadership = store.leadership();

        loop {
            let mut watcher = store.watch(interest.clone(), store.revision());
            changed.notify_one();

            while let Ok(watcher) = &mut watcher {
                tokio::select! {
                    Ok(()) = leadership.changed() => changed.notify_one(),
                    changes = watcher.next() => match changes {
                        Ok(all) if all.iter().any(|one| one.key().name.starts_with(OPERATION)) => changed.notify_one(),
                        Ok(_) => {}
                        Err(_) => break,
                    },
                }
            }

            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    pub(super) fn transaction(
        &self,
        writes: Vec<ConditionalWrite>,
        term: Option<u64>,
    ) -> Result<Transaction, Failure> {
        let now = Timestamp::now();
        let name = Arc::<str>::from("kontiki-volumes");

        let origin = WriteOrigin {
            time_us: now.as_microsecond(),
            user: name.clone(),
            client: name,
            request: "update".into(),
        };

        let mut transaction = Transaction {
            fence: term.map(Term),
            origin: Some(Arc::new(origin)),
            ..Default::default()
        };

        for ConditionalWrite {
            key,
            revision,
            change,
        } in writes
        {
            transaction.preconditions.push(match revision {
                Some(revision) => Precondition::AtRevision(key.clone(), Revision(revision)),
                None => Precondition::Absent(key.clone()),
            });

            transaction.operations.extend(match change {
                WriteEffect::Nothing => None,
                WriteEffect::Delete => Some(WriteOperation::Delete(key)),
                WriteEffect::Put(mut object) => {
                    if revision.is_none() {
                        set(&mut object, "metadata.uid", self.uid());
                        set(&mut object, "metadata.creationTimestamp", format!("{now:.0}"));
                    }

                    Some(WriteOperation::Put(
                        self.context
                            .api
                            .encode(key, &object)
                            .step("cannot encode an object")?,
                    ))
                }
            });
        }

        Ok(transaction)
    }

    /// A random UUID of version 4.
    fn uid(&self) -> String {
        let high = self.random() & !0xf000 | 0x4000;
        let low = self.random() >> 2 | 1 << 63;
        let text = format!("{high:016x}{low:016x}");

        [
            &text[..8],
            &text[8..12],
            &text[12..16],
            &text[16..20],
            &text[20..],
        ]
        .join("-")
    }
}

impl OperationEnv for LiveOperationEnv {
    fn id(&self) -> String {
        self.context
            .store
            .own_member()
            .map(|member| member.id.to_string())
            .unwrap_or_default()
    }

    fn servers(&self) -> Vec<MemberServer> {
        self.context.servers()
    }

    fn term(&self) -> Option<u64> {
        self.context.store.term().map(|term| term.0)
    }

    fn is_store_full(&self) -> bool {
        self.context.store.refuses_growth().is_some()
    }

    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    fn random(&self) -> u64 {
        self.random.next()
    }

    fn filters(&self) -> &SchedulerFilters<'static> {
        &*self.filters
    }

    fn objects(&self) -> Box<dyn ObjectLookup> {
        Box::new(self.context.state())
    }

    fn commit(&self, writes: Vec<ConditionalWrite>, term: Option<u64>) -> EnvFuture<'_, bool> {
        Box::pin(async move {
            let outcome = self.context.store.propose(self.transaction(writes, term)?).await;

            Ok(matches!(
                outcome.step("cannot write to the store")?,
                raft_store::CommandOutcome::Applied { .. }
            ))
        })
    }

    fn delete_pod(
        &self,
        PodDeletion {
            namespace,
            name,
            uid,
            is_forced,
        }: PodDeletion,
    ) -> EnvFuture<'_, ()> {
        Box::pin(async move {
            let options = DeleteOptions {
                grace_period_seconds: is_forced.then_some(0),
                ..DeleteOptions::of(&uid)
            };

            let deleting = self.context.client.delete(&PODS, &namespace, &name, &options);
            let is_gone = |error: &kube::Error| failure::is_not_found(error) || failure::is_conflict(error);

            request(
                format!("cannot delete the pod {namespace}/{name}"),
                deleting,
                is_gone,
            )
            .await
        })
    }

    fn create_pod(&self, pod: Value) -> EnvFuture<'_, ()> {
        Box::pin(async move {
            let namespace = objects::namespace(&pod);
            let name = objects::name(&pod);
            let creating = self
                .context
                .client
                .create(&PODS, ObjectPath::collection_in(namespace), &pod);

            request(
                format!("cannot create the pod {namespace}/{name}"),
                creating,
                failure::is_already_exists,
            )
            .await
        })
    }

    fn open<'a>(
        &'a self,
        node: &'a str,
        command: VolumeCommand,
    ) -> EnvFuture<'a, (NodeSender, NodeReceiver)> {
        Box::pin(async move { Ok(nodes::open(&self.context, node, command).await?) })
    }

    fn destination(&self) -> Option<PathBuf> {
        backups::destination(&self.context.state())
    }

    fn snapshots<'a>(
        &'a self,
        destination: &'a Path,
        volume: &'a VolumeName,
    ) -> EnvFuture<'a, Vec<ResticSnapshot>> {
        Box::pin(async move {
            let context = foreign_password::context_for(&self.context, destination, volume)?;
            backups::snapshots(&context, destination, volume).await
        })
    }

    fn restore<'a>(
        &'a self,
        source: &'a SnapshotLocation,
        to: (&'a str, TargetDataset),
        progress: OnProgress<'a>,
    ) -> EnvFuture<'a, VolumeCommandOutcome> {
        Box::pin(async move {
            let context = foreign_password::context_for(&self.context, &source.destination, &source.volume)?;
            backups::restore(&context, source, to.0, to.1, progress).await
        })
    }

    fn back_up<'a>(
        &'a self,
        volumes: Vec<VolumeName>,
        of_objects: Option<Timestamp>,
        destination: &'a Path,
        progress: OnProgress<'a>,
    ) -> EnvFuture<'a, VolumeCommandOutcome> {
        Box::pin(async move {
            let group: Option<Vec<BuiltInVolume>> = {
                let state = self.context.current().await?;

                volumes
                    .iter()
                    .map(|name| BuiltInVolume::read(&state, name))
                    .collect()
            };

            let group = group.ok_or_else(|| Failure::new(FailureCode::NotFound, "a volume was deleted"))?;

            backups::back_up(
                &self.context,
                &group,
                destination,
                BackupKind::Manual(of_objects),
                progress,
            )
            .await
        })
    }
}

/// Only a refusal has the code `Permission`; after the other failures, the request may be repeated.
async fn request<T>(
    what: String,
    reply: impl Future<Output = Result<T, kube::Error>>,
    is_harmless: fn(&kube::Error) -> bool,
) -> Result<(), Failure> {
    match tokio::time::timeout(REQUEST_MAX, reply).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) if is_harmless(&error) => Ok(()),
        Ok(Err(error)) => {
            let code = if failure::is_refusal(&error) {
                FailureCode::Permission
            } else {
                FailureCode::Unavailable
            };

            Err(Failure::new(code, what).why(failure::message(&error)))
        }
        Err(error) => Err(Failure::new(FailureCode::TimedOut, what).why(error)),
    }
}

impl ObjectLookup for DecryptingView {
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        versioned(self, self.find(resource, namespace, name)?)
    }

    fn list(&self, resource: &str, namespace: &str, hint: &str) -> Vec<Value> {
        let entries = raft_store::View::list(
            self,
            resource,
            Some(namespace).filter(|name| !name.is_empty()),
            None,
        );

        entries
            .filter(|entry| may_contain(entry, hint))
            .filter_map(|entry| versioned(self, entry))
            .collect()
    }
}

/// Searching the bytes costs a fraction of decoding them. An encrypted object may contain anything.
pub(super) fn may_contain(entry: &Entry, text: &str) -> bool {
    apiserver::stored::plain(&entry.object, None).map_or(true, |json| {
        std::str::from_utf8(&json).is_ok_and(|json| json.contains(text))
    })
}

fn versioned(state: &DecryptingView, entry: &Entry) -> Option<Value> {
    let mut object = state.decode(entry)?;

    set(
        &mut object,
        "metadata.resourceVersion",
        entry.revision.to_string(),
    );

    Some(object)
}
