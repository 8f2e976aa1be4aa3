//! Counts the usage of quotas again after deletions.
//!
//! Admission adds to the usage within the transaction of each write. This controller counts all objects when
//! a quota is created or changed, when an object that it counts is deleted, and periodically. It reads the
//! quota first and updates the status only if that version is still the latest. Objects that admission
//! counted before are in the lists, and one that it counts in the meantime causes a conflict.
//!
//! Upstream: `pkg/controller/resourcequota`.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::client::{ObjectList, PartialObject};
use controller_runtime::{
    Action, Cache, Client, ObjectKey, ObjectView as _, Reconcile, ResourceType, WatchSource, WorkQueue,
    failure,
};
use json_tree::Value;
use kinds::quota::{self, CountedObjects};
use serde::Deserialize;

use crate::views::{MetadataOnly, Pod, WithTree};
use crate::{ControllerContext, late_start, resources};

/// Longest time between two counts of a quota.
const RESYNC: Duration = Duration::from_secs(300);
/// The same while a limited resource is not served. Its objects are refused until the count that follows its definition.
const RESYNC_UNKNOWN: Duration = Duration::from_secs(30);
/// Pause after the deletion of an object, so that one count serves many deletions.
const SETTLE: Duration = Duration::from_millis(100);
const WORKERS: usize = 5;

type CachedQuota = WithTree<MetadataOnly>;

/// Tells the controller about deletions and about objects that use less.
#[derive(Clone, Default)]
pub(crate) struct QuotaUsageListener {
    queue: WorkQueue,
    quotas: Cache<CachedQuota>,
}

impl QuotaUsageListener {
    /// An object of this resource was deleted or uses less.
    pub(crate) fn reduced(&self, group: &str, plural: &str, namespace: &str) {
        if namespace.is_empty() {
            return;
        }

        for quota in self.quotas.in_namespace(namespace) {
            let hard = quota.tree["spec"]["hard"].as_object().into_iter().flatten();

            if hard
                .into_iter()
                .any(|(name, _)| quota::tracks(group, plural, name))
            {
                self.queue.add_after(quota.metadata().key(), SETTLE);
            }
        }
    }
}

struct QuotaController {
    client: Client,
}

/// Counts the quotas that refuse writes until they are counted. They have their own workers, so that they do not wait behind
/// the others, for example after a change of the leader.
struct UncountedQuotaController {
    quotas: Arc<QuotaController>,
    /// The queue for all later counts.
    later: WorkQueue,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, pods: &Cache<Pod>) -> QuotaUsageListener {
    let freed = QuotaUsageListener::default();
    let urgent = WorkQueue::new();
    let counted = freed.queue.clone();
    let uncounted = urgent.clone();

    freed.quotas.on_change(move |change| {
        let Some(quota) = change.new else { return };

        // Other changes come from admission or from this controller.
        if change.old.is_none() || quota.tree["spec"]["hard"] != quota.tree["status"]["hard"] {
            let queue = if is_counted(&quota.tree) {
                &counted
            } else {
                &uncounted
            };

            queue.add(quota.metadata().key());
        }
    });

    let ended = freed.clone();

    pods.on_change(move |change| {
        let Some(old) = change.old else {
            return;
        };

        let Some(new) = change.new else {
            return;
        };

        // A forced deletion ends the grace period of a pod that a finalizer keeps.
        let changed = old.metadata.generation != new.metadata.generation
            || old.metadata.deletion_timestamp != new.metadata.deletion_timestamp;

        // The usage of a resized pod falls only when its status reports the new amounts.
        let may_be_resized = new.metadata.generation > 1 && !new.metadata.deleting();

        if changed || may_be_resized || (new.terminal() && !old.terminal()) {
            ended.reduced("", "pods", &new.metadata.namespace);
        }
    });

    context.follow(&freed.quotas, WatchSource::all(&resources::RESOURCE_QUOTAS));

    let controller = Arc::new(QuotaController {
        client: context.client("resourcequota-controller"),
    });

    let first = Arc::new(UncountedQuotaController {
        quotas: controller.clone(),
        later: freed.queue.clone(),
    });

    let ready = || vec![freed.quotas.synced(), late_start::after(pods)];
    context.work(first, urgent, WORKERS, ready());
    context.work(controller, freed.queue.clone(), WORKERS, ready());

    freed
}

/// Whether the status of a quota has its limits, and a usage for each.
fn is_counted(quota: &Value) -> bool {
    let hard = &quota["spec"]["hard"];
    let status = &quota["status"];

    *hard == status["hard"]
        && hard
            .as_object()
            .into_iter()
            .flatten()
            .all(|(name, _)| !status["used"][name].is_null())
}

impl Reconcile for UncountedQuotaController {
    fn name(&self) -> &'static str {
        "resourcequota_priority"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        match self.quotas.reconcile(key).await? {
            Action::RequeueAfter(pause) => {
                self.later.add_after(key.clone(), pause);
                Ok(Action::AwaitChange)
            }
            next => Ok(next),
        }
    }
}

impl Reconcile for QuotaController {
    fn name(&self) -> &'static str {
        "resourcequota"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(mut quota) = self.read(key).await? else {
            return Ok(Action::AwaitChange);
        };

        let found = self.count_all(key, &quota).await;
        let status = quota::recount(&quota, &found, controller_runtime::clock::now());

        if status != quota["status"] {
            quota["status"] = status;
            let path = key.path().status();

            match self
                .client
                .update(&resources::RESOURCE_QUOTAS, path, &quota)
                .await
            {
                Err(error) if failure::is_conflict(&error) => return Ok(Action::Retry),
                Err(error) if failure::is_not_found(&error) => return Ok(Action::AwaitChange),
                answer => answer.map(drop)?,
            }
        }

        let is_complete = found.counts.iter().all(|(_, count)| count.is_some());

        found.error.map_or(
            Ok(Action::RequeueAfter(if is_complete {
                RESYNC
            } else {
                RESYNC_UNKNOWN
            })),
            Err,
        )
    }
}

impl QuotaController {
    /// The current quota. Upstream's role allows the controller to list quotas but not to get one.
    async fn read(&self, key: &ObjectKey) -> Result<Option<Value>, kube::Error> {
        let selector = format!("metadata.name={}", key.name);
        let query = [("fieldSelector", selector.as_str())];

        let list: ObjectList<Value> = self
            .client
            .list(&resources::RESOURCE_QUOTAS, &key.namespace, &query)
            .await?;

        Ok(list.items.into_iter().next())
    }

    /// Lists everything that the quota limits. The quota must have been read before. A resource that cannot be listed does
    /// not stop the count of the others.
    async fn count_all(&self, key: &ObjectKey, quota: &Value) -> NamespaceObjects {
        let mut found = NamespaceObjects::default();

        let names: Vec<&String> = quota["spec"]["hard"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, _)| name)
            .collect();

        for (group, plural) in quota::measured() {
            if names.iter().any(|name| quota::tracks(group, plural, name)) {
                let resource = ResourceType::namespaced(group, "v1", plural, "");

                if let Err(error) = self.list(&resource, key, &mut found).await {
                    found.fail((group.to_owned(), plural.to_owned()), error);
                }
            }
        }

        for (group, plural) in names.iter().filter_map(|name| quota::is_counted_alone(name)) {
            match self.count(key, &group, &plural).await {
                Ok(count) => found.counts.push(((group, plural), count)),
                Err(error) => found.fail((group, plural), error),
            }
        }

        found
    }

    /// Adds the objects of a resource, and for ResourceClaims the classes that name their extended resources.
    async fn list(
        &self,
        resource: &ResourceType,
        key: &ObjectKey,
        found: &mut NamespaceObjects,
    ) -> Result<(), kube::Error> {
        let name = |resource: &ResourceType| (resource.group.to_string(), resource.plural.to_string());
        let list: ObjectList<Value> = self.client.list(resource, &key.namespace, &[]).await?;

        if !list.items.is_empty() && name(resource) == name(&resources::RESOURCE_CLAIMS) {
            let classes: ObjectList<Value> = self.client.list(&resources::DEVICE_CLASSES, "", &[]).await?;

            found
                .objects
                .push((name(&resources::DEVICE_CLASSES), classes.items));
        }

        found.objects.push((name(resource), list.items));
        Ok(())
    }

    /// The number of objects. A list with one object contains the number of the remaining ones.
    async fn count(&self, key: &ObjectKey, group: &str, plural: &str) -> Result<Option<u64>, kube::Error> {
        // Not every version of a group has every resource.
        for version in self.versions(group).await? {
            let resource = ResourceType {
                group: group.to_owned().into(),
                version: version.into(),
                plural: plural.to_owned().into(),
                kind: "".into(),
                namespaced: true,
            };

            let list: Result<ObjectList<PartialObject>, kube::Error> = self
                .client
                .list(&resource, &key.namespace, &[("limit", "1")])
                .await;

            match list {
                Err(error) if failure::is_not_found(&error) || failure::is_method_not_allowed(&error) => {}
                Err(error) => return Err(error),
                // An aggregated server need not say how many objects remain.
                Ok(list) if list.items.len() == 1 && list.metadata.remaining_item_count == 0 => {
                    let all = self.client.list_metadata(&resource, &key.namespace).await?;
                    return Ok(Some(all.items.len() as u64));
                }
                Ok(list) => {
                    let shown = list.items.len() as u64;
                    return Ok(Some(shown + list.metadata.remaining_item_count));
                }
            }
        }

        Ok(None)
    }

    /// The versions of a group, the preferred one first. There are none if the server does not have the group.
    async fn versions(&self, group: &str) -> Result<Vec<String>, kube::Error> {
        if group.is_empty() {
            return Ok(vec!["v1".to_owned()]);
        }

        match self.client.get_path::<ApiGroup>(&format!("/apis/{group}")).await {
            Ok(group) => Ok(group
                .versions
                .into_iter()
                .map(|version| version.version)
                .collect()),
            Err(error) if failure::is_not_found(&error) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ApiGroup {
    versions: Vec<ApiGroupVersion>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ApiGroupVersion {
    version: String,
}

/// The objects of a namespace.
#[derive(Debug, Default)]
struct NamespaceObjects {
    /// Objects by group and plural name. There are few resources, so they are searched in order.
    objects: Vec<((String, String), Vec<Value>)>,
    /// Numbers of objects by group and plural name.
    counts: Vec<((String, String), Option<u64>)>,
    /// The resources that could not be listed, and the error of the last one.
    failed: Vec<(String, String)>,
    error: Option<kube::Error>,
}

impl NamespaceObjects {
    fn fail(&mut self, resource: (String, String), error: kube::Error) {
        self.failed.push(resource);
        self.error = Some(error);
    }
}

impl CountedObjects for NamespaceObjects {
    fn objects(&self, group: &str, plural: &str) -> Vec<&Value> {
        find(&self.objects, group, plural).into_iter().flatten().collect()
    }

    fn count(&self, group: &str, plural: &str) -> Option<u64> {
        find(&self.counts, group, plural).copied().flatten()
    }

    fn failed(&self) -> &[(String, String)] {
        &self.failed
    }
}

fn find<'a, T>(found: &'a [((String, String), T)], group: &str, plural: &str) -> Option<&'a T> {
    let entry = found.iter().find(|((a, b), _)| a == group && b == plural)?;
    Some(&entry.1)
}
