//! Creates and deletes the pods of workloads for all controllers, and records events about it with upstream's
//! texts.
//!
//! Upstream: `pkg/controller`.

use std::borrow::Borrow;
use std::sync::atomic::{AtomicUsize, Ordering};

use controller_runtime::{
    Cache, Client, DeleteOptions, EventRecorder, EventType, Expectations, ObjectKey, ObjectMetadata,
    ObjectPath, ObjectReference, ResourceType, failure,
};
use futures::future::{BoxFuture, FutureExt as _, TryFutureExt as _, join_all};
use jiff::Timestamp;
use json_tree::Value;

use crate::resources;
use crate::views::Pod;

/// Bytes of JSON in the pods that one step creates. 500 ordinary pods fit, and 500 of 1 MiB would take gigabytes as trees.
const BURST_BYTES_MAX: usize = 4 << 20;
/// Failures after which a step creates no more of its distinct pods. A few pods that are refused for reasons of their
/// own do not delay the others, and a cause that concerns all costs few requests.
pub(crate) const FAILURES_MAX: usize = 8;

/// Runs requests in batches of 1, 2, 4 and so on, until `failures_max` of them have failed. Returns the first failure.
pub(crate) async fn slow_start(
    mut requests: Vec<BoxFuture<'_, Result<(), kube::Error>>>,
    failures_max: usize,
) -> Result<(), kube::Error> {
    let mut failures = Vec::new();
    let mut batch = 1;

    while !requests.is_empty() && failures.len() < failures_max {
        let later = requests.split_off(batch.min(requests.len()));
        failures.extend(join_all(requests).await.into_iter().filter_map(Result::err));

        // The workload is about to be deleted as well, and no further pod would be accepted.
        if failures.iter().any(failure::is_namespace_terminating) {
            return Ok(());
        }

        requests = later;
        batch *= 2;
    }

    failures.into_iter().next().map_or(Ok(()), Err)
}

/// Takes the first pods that fit into one step, at least one. Their creation causes the next step.
pub(crate) fn burst<P: Borrow<Value>>(pods: impl Iterator<Item = P>) -> Vec<P> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    let mut text = Vec::new();

    for pod in pods {
        text.clear();
        pod.borrow().write(&mut text);
        bytes += text.len();
        taken.push(pod);

        if bytes >= BURST_BYTES_MAX {
            break;
        }
    }

    taken
}

/// The pods of the workloads of one kind.
pub(crate) struct PodControl {
    pub(crate) client: Client,
    pub(crate) recorder: EventRecorder,
    /// The kind of the workloads.
    pub(crate) owner: &'static ResourceType,
    /// For each workload, the writes to its pods.
    written: Expectations,
    texts: EventTexts,
}

/// The texts of events, which differ between upstream's controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EventTexts {
    Plain,
    StatefulSet,
}

impl EventTexts {
    fn created(self, owner: &str, pod: &str) -> String {
        match self {
            EventTexts::Plain => format!("Created pod: {pod}"),
            EventTexts::StatefulSet => format!("Create Pod {pod} in StatefulSet {owner} successful"),
        }
    }

    fn not_created(self, owner: &str, pod: &str, why: &str) -> String {
        match self {
            EventTexts::Plain => format!("Error creating: {why}"),
            EventTexts::StatefulSet => format!("Create Pod {pod} in StatefulSet {owner} failed error: {why}"),
        }
    }

    fn deleted(self, owner: &str, pod: &str) -> String {
        match self {
            EventTexts::Plain => format!("Deleted pod: {pod}"),
            EventTexts::StatefulSet => format!("Delete Pod {pod} in StatefulSet {owner} successful"),
        }
    }

    fn not_deleted(self, owner: &str, pod: &str, why: &str) -> String {
        match self {
            EventTexts::Plain => format!("Error deleting: {why}"),
            EventTexts::StatefulSet => format!("Delete Pod {pod} in StatefulSet {owner} failed error: {why}"),
        }
    }
}

impl PodControl {
    pub(crate) fn new(client: Client, recorder: EventRecorder, owner: &'static ResourceType) -> PodControl {
        let texts = if owner.kind == "StatefulSet" {
            EventTexts::StatefulSet
        } else {
            EventTexts::Plain
        };

        PodControl {
            client,
            recorder,
            owner,
            written: Expectations::default(),
            texts,
        }
    }

    /// Whether the cache contains all writes to the pods of a workload. Until then the workload must not be
    /// planned.
    pub(crate) fn fresh(&self, key: &ObjectKey, pods: &Cache<Pod>, now: Timestamp) -> bool {
        self.written.satisfied(key, pods, now)
    }

    /// Drops what is kept for a deleted workload.
    pub(crate) fn forget(&self, key: &ObjectKey) {
        self.written.forget(key);
    }

    /// Records a write to a pod that the controller made itself.
    pub(crate) fn wrote(&self, key: &ObjectKey, written: &ObjectMetadata) {
        self.written
            .wrote(key, written.position(), controller_runtime::clock::now());
    }

    /// Creates equal pods and stops after a batch with a failure: the cause, such as a quota, concerns all of them, and
    /// one failed request tells as much as five hundred. Returns the number of new pods.
    pub(crate) async fn create_all(
        &self,
        owner: &ObjectMetadata,
        pods: &[&Value],
    ) -> Result<usize, kube::Error> {
        let created = AtomicUsize::new(0);
        let count = |()| _ = created.fetch_add(1, Ordering::Relaxed);

        let requests = pods
            .iter()
            .map(|pod| self.try_create(owner, pod).map_ok(count).boxed())
            .collect();

        slow_start(requests, 1).await?;
        Ok(created.into_inner())
    }

    /// Creates pods that differ in their node or index, so that the server may refuse one and accept the next.
    pub(crate) async fn create_distinct(
        &self,
        owner: &ObjectMetadata,
        pods: &[Value],
    ) -> Result<(), kube::Error> {
        let requests = pods
            .iter()
            .map(|pod| self.try_create(owner, pod).boxed())
            .collect();
        slow_start(requests, FAILURES_MAX).await
    }

    pub(crate) async fn create(&self, owner: &ObjectMetadata, pod: &Value) -> Result<(), kube::Error> {
        slow_start(vec![self.try_create(owner, pod).boxed()], 1).await
    }

    /// One request of a [`slow_start`].
    pub(crate) async fn try_create(&self, owner: &ObjectMetadata, pod: &Value) -> Result<(), kube::Error> {
        match self
            .client
            .create(&resources::PODS, ObjectPath::collection_in(&owner.namespace), pod)
            .await
        {
            Ok(created) => {
                self.wrote(&owner.key(), &created.metadata);
                let text = self.texts.created(&owner.name, &created.metadata.name);
                self.event(owner, EventType::Normal, "SuccessfulCreate", text);
                Ok(())
            }
            Err(error) if failure::is_namespace_terminating(&error) => Err(error),
            // Another pod has the name. It may be about to disappear.
            Err(error) if failure::is_already_exists(&error) && self.texts == EventTexts::StatefulSet => {
                Err(error)
            }
            Err(error) => {
                let name = pod["metadata"]["name"].as_str().unwrap_or_default();

                let text = self
                    .texts
                    .not_created(&owner.name, name, &failure::message(&error));

                self.event(owner, EventType::Warning, "FailedCreate", text);
                Err(error)
            }
        }
    }

    /// Deletes pods, given by name and uid.
    pub(crate) async fn delete_all(
        &self,
        owner: &ObjectMetadata,
        pods: Vec<(String, String)>,
    ) -> Result<(), kube::Error> {
        let answers = pods.into_iter().map(|(name, uid)| self.delete(owner, name, uid));
        join_all(answers).await.into_iter().collect()
    }

    async fn delete(&self, owner: &ObjectMetadata, name: String, uid: String) -> Result<(), kube::Error> {
        let answer = self
            .client
            .delete(
                &resources::PODS,
                &owner.namespace,
                &name,
                &DeleteOptions::of(&uid),
            )
            .await;

        match answer {
            Ok(()) => {
                let text = self.texts.deleted(&owner.name, &name);
                self.event(owner, EventType::Normal, "SuccessfulDelete", text);
            }
            // The pod was deleted before. A conflict means that another pod has its name now: only the uid is
            // a precondition.
            Err(error) if failure::is_not_found(&error) || failure::is_conflict(&error) => {}
            Err(error) => {
                let text = self
                    .texts
                    .not_deleted(&owner.name, &name, &failure::message(&error));

                self.event(owner, EventType::Warning, "FailedDelete", text);
                return Err(error);
            }
        }

        let pod = ObjectKey::new(owner.namespace.clone(), name);

        self.written
            .deleted(&owner.key(), pod, uid, controller_runtime::clock::now());

        Ok(())
    }

    /// Records an event about a workload.
    pub(crate) fn event(&self, owner: &ObjectMetadata, severity: EventType, reason: &str, message: String) {
        self.recorder
            .event(ObjectReference::new(self.owner, owner), severity, reason, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_builds_fewer_pods_the_larger_they_are() {
        let count = |bytes: usize| {
            let mut built = 0;

            let taken = burst(
                (0..500)
                    .inspect(|_| built += 1)
                    .map(|_| Value::from("x".repeat(bytes))),
            )
            .len();

            assert_eq!(built, taken);
            taken
        };

        assert_eq!([8000, 1 << 20, 5 << 20].map(count), [500, 4, 1]);
    }

    #[tokio::test]
    async fn requests_stop_after_too_many_failures() {
        let sent = async |refused: usize, failures_max| {
            let count = &std::sync::atomic::AtomicUsize::new(0);

            let request = |at: usize| async move {
                count.fetch_add(1, std::sync::atomic::Ordering::Relaxed);

                if at < refused {
                    Err(kube::Error::LinesCodecMaxLineLengthExceeded)
                } else {
                    Ok(())
                }
            };

            let result = slow_start((0..100).map(|at| request(at).boxed()).collect(), failures_max).await;
            assert_eq!(result.is_err(), refused > 0);
            count.load(std::sync::atomic::Ordering::Relaxed)
        };

        assert_eq!([sent(0, 1).await, sent(100, 1).await], [100, 1]);

        assert_eq!(
            [sent(7, FAILURES_MAX).await, sent(100, FAILURES_MAX).await],
            [100, 15]
        );
    }
}
