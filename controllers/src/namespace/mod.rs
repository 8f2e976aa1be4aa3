//! Deletes the contents of terminating namespaces and then removes their finalizer.
//!
//! The server checks within the transaction of each create request that the namespace is not terminating.
//! This controller therefore does not need upstream's pause for its caches.
//!
//! Upstream: `pkg/controller/namespace`, `pkg/controller/namespace/deletion`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::client::{ObjectList, PartialObject};
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, ObjectView as _, Reconcile, ResourceType,
    WorkQueue, failure,
};
use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use serde::Deserialize;

use self::plan::{DeletionAttempt, FINALIZER, NamespaceAction, RemainingObjects};
use crate::catalog::{ResourceCatalog, ServedResource};
use crate::views::{Namespace, Pod};
use crate::{ControllerContext, late_start, resources};

/// Longest pause between two attempts for a namespace that cannot be emptied.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Number of resources that are deleted at the same time.
const CONCURRENCY: usize = 8;
/// Pause after the deletion of an object, so that one reconcile serves many deletions.
const SETTLE: Duration = Duration::from_millis(100);

struct NamespaceController {
    client: Client,
    namespaces: Cache<Namespace>,
}

/// Tells the controller about deleted objects.
#[derive(Clone)]
pub(crate) struct DeletionListener {
    queue: WorkQueue,
    namespaces: Cache<Namespace>,
}

impl DeletionListener {
    pub(crate) fn object_deleted(&self, namespace: &str) {
        let key = ObjectKey::new("", namespace);

        if self
            .namespaces
            .get(&key)
            .is_some_and(|namespace| namespace.metadata.deleting())
        {
            self.queue.add_after(key, SETTLE);
        }
    }
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    namespaces: &Cache<Namespace>,
    pods: &Cache<Pod>,
    enabled: bool,
) -> DeletionListener {
    let queue = WorkQueue::with_retry_max(RETRY_MAX);

    let emptied = DeletionListener {
        queue: queue.clone(),
        namespaces: namespaces.clone(),
    };

    if !enabled {
        return emptied;
    }

    let deleted = queue.clone();

    namespaces.on_change(move |change| {
        let namespace = change.new.filter(|namespace| namespace.metadata.deleting());

        if let Some(namespace) = namespace {
            deleted.add(namespace.metadata().key());
        }
    });

    let controller = Arc::new(NamespaceController {
        client: context.client("namespace-controller"),
        namespaces: namespaces.clone(),
    });

    context.work(
        controller,
        queue,
        10,
        vec![namespaces.synced(), late_start::after(pods)],
    );
    emptied
}

impl Reconcile for NamespaceController {
    fn name(&self) -> &'static str {
        "namespace"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        if self.namespaces.get(key).is_none() {
            return Ok(Action::AwaitChange);
        }

        match self.terminate(&key.name).await {
            // The namespace was deleted in the meantime.
            Err(error) if failure::is_not_found(&error) => Ok(Action::AwaitChange),
            answer => answer,
        }
    }
}

impl NamespaceController {
    async fn terminate(&self, name: &str) -> Result<Action, kube::Error> {
        let mut namespace: Value = self.client.get(&resources::NAMESPACES, "", name).await?;

        let deleted_at = namespace["metadata"]["deletionTimestamp"]
            .as_str()
            .and_then(|text| text.parse().ok());

        let Some(deleted_at) = deleted_at else {
            return Ok(Action::AwaitChange);
        };

        if namespace["status"]["phase"] != "Terminating" {
            namespace["status"]["phase"] = "Terminating".into();

            namespace = self
                .client
                .update_whole(
                    &resources::NAMESPACES,
                    ObjectPath::cluster(name).status(),
                    &namespace,
                )
                .await?;
        }

        if !finalizers(&namespace).contains(&FINALIZER.to_owned()) {
            return Ok(Action::AwaitChange);
        }

        let round = self.empty(name, deleted_at).await?;

        let old = namespace["status"]["conditions"]
            .as_array()
            .cloned()
            .unwrap_or_default();

        if let Some(conditions) = plan::conditions(&old, &round, controller_runtime::clock::now()) {
            namespace["status"]["conditions"] = conditions.into();

            namespace = self
                .client
                .update_whole(
                    &resources::NAMESPACES,
                    ObjectPath::cluster(name).status(),
                    &namespace,
                )
                .await?;
        }

        match plan::next_step(&round) {
            NamespaceAction::Wait(seconds) => {
                Ok(Action::RequeueAfter(Duration::from_secs(seconds.unsigned_abs())))
            }
            NamespaceAction::Retry => Ok(Action::Retry),
            NamespaceAction::Finalize => {
                let rest: Vec<String> = finalizers(&namespace)
                    .into_iter()
                    .filter(|name| name != FINALIZER)
                    .collect();

                namespace["spec"] = json!({ "finalizers": rest });

                self.client
                    .update(
                        &resources::NAMESPACES,
                        ObjectPath::cluster(name).subresource("finalize"),
                        &namespace,
                    )
                    .await?;

                Ok(Action::AwaitChange)
            }
        }
    }

    /// Deletes the pods, and everything else if none of them is left.
    async fn empty(&self, namespace: &str, deleted_at: Timestamp) -> Result<DeletionAttempt, kube::Error> {
        let catalog = ResourceCatalog::read(&self.client).await?;

        let mut round = DeletionAttempt {
            discovery_error: discovery_error(&catalog),
            ..DeletionAttempt::default()
        };

        let served = catalog
            .served
            .into_iter()
            .filter(|served| served.preferred && served.resource.namespaced && served.can("delete"));

        let (pods, others): (Vec<ServedResource>, Vec<ServedResource>) =
            served.partition(|served| served.resource == resources::PODS);

        for (resource, left, error) in self.empty_all(pods, namespace, deleted_at).await {
            let error =
                error.map(|error| format!("failed to delete pods for namespace: {namespace}, err: {error}"));

            round.delete_errors.extend(error);
            round.stopped_at_pods |= left.remaining > 0;
            round.left.push((resource, left));
        }

        if round.stopped_at_pods {
            return Ok(round);
        }

        for (resource, left, error) in self.empty_all(others, namespace, deleted_at).await {
            round.delete_errors.extend(error);
            round.left.push((resource, left));
        }

        Ok(round)
    }

    async fn empty_all(
        &self,
        served: Vec<ServedResource>,
        namespace: &str,
        deleted_at: Timestamp,
    ) -> Vec<(ResourceType, RemainingObjects, Option<String>)> {
        let each = futures::stream::iter(served).map(|served| async move {
            let (left, error) = match self.empty_one(&served, namespace, deleted_at).await {
                Ok(left) => plan::check(&served.resource, namespace, left),
                Err(error) => (RemainingObjects::default(), Some(failure::message(&error))),
            };

            (served.resource, left, error)
        });

        each.buffered(CONCURRENCY).collect().await
    }

    async fn empty_one(
        &self,
        served: &ServedResource,
        namespace: &str,
        deleted_at: Timestamp,
    ) -> Result<RemainingObjects, kube::Error> {
        let resource = &served.resource;
        let mut left = RemainingObjects::default();

        if *resource == resources::PODS {
            left.estimate = self.pods_estimate(namespace, deleted_at).await?;
        }

        let background = DeleteOptions {
            propagation_policy: Some("Background"),
            ..DeleteOptions::default()
        };

        let is_deleted = served.can("deletecollection")
            && match self
                .client
                .delete_collection(resource, namespace, &background)
                .await
            {
                // An aggregated server may announce more verbs than it has.
                Err(error) if failure::is_method_not_allowed(&error) => false,
                answer => answer.map(|_| true)?,
            };

        if !is_deleted {
            self.delete_each(served, namespace, &background).await?;
        }

        if !served.can("list") {
            return Ok(left);
        }

        for object in self.list(resource, namespace).await? {
            left.remaining += 1;

            for finalizer in object.metadata.finalizers {
                *left.finalizers.entry(finalizer).or_default() += 1;
            }
        }

        Ok(left)
    }

    async fn delete_each(
        &self,
        served: &ServedResource,
        namespace: &str,
        options: &DeleteOptions,
    ) -> Result<(), kube::Error> {
        if !served.can("list") {
            return Ok(());
        }

        for object in self.list(&served.resource, namespace).await? {
            let answer = self
                .client
                .delete(&served.resource, namespace, &object.metadata.name, options)
                .await;

            match answer {
                Err(error) if failure::is_not_found(&error) || failure::is_method_not_allowed(&error) => {}
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }

        Ok(())
    }

    async fn list(
        &self,
        resource: &ResourceType,
        namespace: &str,
    ) -> Result<Vec<PartialObject>, kube::Error> {
        Ok(self.client.list_metadata(resource, namespace).await?.items)
    }

    /// The longest grace period of the running pods in seconds, or 0 if it is over.
    async fn pods_estimate(&self, namespace: &str, deleted_at: Timestamp) -> Result<i64, kube::Error> {
        let pods: ObjectList<GracefulPod> = self.client.list(&resources::PODS, namespace, &[]).await?;

        let running = pods
            .items
            .iter()
            .filter(|pod| pod.status.phase != "Succeeded" && pod.status.phase != "Failed");

        let grace = running
            .filter_map(|pod| pod.spec.termination_grace_period_seconds)
            .max()
            .unwrap_or(0);

        let over =
            controller_runtime::clock::now().duration_since(deleted_at) >= SignedDuration::from_secs(grace);

        Ok(if over { 0 } else { grace })
    }
}

fn finalizers(namespace: &Value) -> Vec<String> {
    let listed = namespace["spec"]["finalizers"].as_array();

    listed
        .into_iter()
        .flatten()
        .filter_map(|name| name.as_str().map(str::to_owned))
        .collect()
}

fn discovery_error(catalog: &ResourceCatalog) -> Option<String> {
    if catalog.failed.is_empty() {
        return None;
    }

    let mut list: Vec<String> = catalog
        .failed
        .iter()
        .map(|(group, error)| format!("{group}: {error}"))
        .collect();

    list.sort();
    let count = list.len();

    Some(format!(
        "Discovery failed for some groups, {count} failing: unable to retrieve the complete list of server APIs: {}",
        list.join(", ")
    ))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct GracefulPod {
    spec: GracefulSpec,
    status: GracefulStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct GracefulSpec {
    termination_grace_period_seconds: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct GracefulStatus {
    phase: String,
}
