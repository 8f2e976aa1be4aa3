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

use kinds::quota::{self, CountedObjects};
use runtime::client::{List, PartialObject};
use runtime::{Cache, Client, Key, Next, Queue, Reconcile, Resource, Source, View as _, failure};
use serde::Deserialize;
use serde_json::Value;

use crate::views::{Named, Pod, WithTree};
use crate::{Starter, resources};

/// Longest time between two counts of a quota.
const RESYNC: Duration = Duration::from_secs(300);
/// Pause after the deletion of an object, so that one count serves many deletions.
const SETTLE: Duration = Duration::from_millis(100);
const WORKERS: usize = 5;

type Quota = WithTree<Named>;

/// Tells the controller about deletions and about objects that use less.
#[derive(Clone, Default)]
pub(crate) struct UsageListener {
    queue: Queue,
    quotas: Cache<Quota>,
}

impl UsageListener {
    /// An object of this resource was deleted or uses less.
    pub(crate) fn reduced(&self, group: &str, plural: &str, namespace: &str) {
        if namespace.is_empty() {
            return;
        }
        for quota in self.quotas.in_namespace(namespace) {
            let hard = quota.tree["spec"]["hard"].as_object().into_iter().flatten();
            if hard.into_iter().any(|(name, _)| quota::tracks(group, plural, name)) {
                self.queue.add_after(quota.metadata().key(), SETTLE);
            }
        }
    }
}

struct Quotas {
    client: Client,
}

pub(crate) fn start(starter: &mut Starter<'_>, pods: &Cache<Pod>) -> UsageListener {
    let freed = UsageListener::default();
    let changed = freed.queue.clone();
    freed.quotas.on_change(move |change| {
        let Some(quota) = change.new else { return };
        // Other changes come from admission or from this controller.
        if change.old.is_none() || quota.tree["spec"]["hard"] != quota.tree["status"]["hard"] {
            changed.add(quota.metadata().key());
        }
    });
    let ended = freed.clone();
    pods.on_change(move |change| {
        let (Some(old), Some(new)) = (change.old, change.new) else { return };
        let changed = old.metadata.generation != new.metadata.generation;
        if changed || (new.terminal() && !old.terminal()) {
            ended.reduced("", "pods", &new.metadata.namespace);
        }
    });
    starter.follow(&freed.quotas, Source::all(&resources::RESOURCE_QUOTAS));
    let controller = Arc::new(Quotas { client: starter.client("resourcequota-controller") });
    starter.work(controller, freed.queue.clone(), WORKERS, vec![freed.quotas.synced()]);
    freed
}

impl Reconcile for Quotas {
    fn name(&self) -> &'static str {
        "resourcequota"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(mut quota) = self.read(key).await? else { return Ok(Next::Change) };
        let found = self.count_all(key, &quota).await?;
        let status = quota::recount(&quota, &found, runtime::clock::now());
        if status != quota["status"] {
            quota["status"] = status;
            let place = (key.namespace.as_str(), key.name.as_str(), "status");
            match self.client.update(&resources::RESOURCE_QUOTAS, place, &quota).await {
                Err(error) if failure::is_conflict(&error) => return Ok(Next::Retry),
                Err(error) if failure::is_not_found(&error) => return Ok(Next::Change),
                answer => answer.map(drop)?,
            }
        }
        Ok(Next::After(RESYNC))
    }
}

impl Quotas {
    /// The current quota. Upstream's role allows the controller to list quotas but not to get one.
    async fn read(&self, key: &Key) -> Result<Option<Value>, kube::Error> {
        let selector = format!("metadata.name={}", key.name);
        let query = [("fieldSelector", selector.as_str())];
        let list: List<Value> = self.client.list(&resources::RESOURCE_QUOTAS, &key.namespace, &query).await?;
        Ok(list.items.into_iter().next())
    }

    /// Lists everything that the quota limits. The quota must have been read before.
    async fn count_all(&self, key: &Key, quota: &Value) -> Result<NamespaceObjects, kube::Error> {
        let mut found = NamespaceObjects::default();
        let names: Vec<&String> =
            quota["spec"]["hard"].as_object().into_iter().flatten().map(|(name, _)| name).collect();
        for (group, plural) in quota::measured() {
            if names.iter().any(|name| quota::tracks(group, plural, name)) {
                let resource = Resource::namespaced(group, "v1", plural, "");
                let list: List<Value> = self.client.list(&resource, &key.namespace, &[]).await?;
                found.objects.push(((group.to_owned(), plural.to_owned()), list.items));
            }
        }
        for (group, plural) in names.iter().filter_map(|name| quota::is_counted_alone(name)) {
            let count = self.count(key, &group, &plural).await?;
            found.counts.push(((group, plural), count));
        }
        Ok(found)
    }

    /// The number of objects. A list with one object contains the number of the remaining ones.
    async fn count(&self, key: &Key, group: &str, plural: &str) -> Result<Option<u64>, kube::Error> {
        // Not every version of a group has every resource.
        for version in self.versions(group).await? {
            let resource = Resource {
                group: group.to_owned().into(),
                version: version.into(),
                plural: plural.to_owned().into(),
                kind: "".into(),
                namespaced: true,
            };
            let list: Result<List<PartialObject>, kube::Error> =
                self.client.list(&resource, &key.namespace, &[("limit", "1")]).await;
            match list {
                Err(error) if failure::is_not_found(&error) || failure::is_method_not_allowed(&error) => {}
                Err(error) => return Err(error),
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
        match self.client.get_path::<Group>(&format!("/apis/{group}")).await {
            Ok(group) => Ok(group.versions.into_iter().map(|version| version.version).collect()),
            Err(error) if failure::is_not_found(&error) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Group {
    versions: Vec<Version>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Version {
    version: String,
}

/// The objects of a namespace.
#[derive(Debug, Default)]
struct NamespaceObjects {
    /// Objects by group and plural name. There are few resources, so they are searched in order.
    objects: Vec<((String, String), Vec<Value>)>,
    /// Numbers of objects by group and plural name.
    counts: Vec<((String, String), Option<u64>)>,
}

impl CountedObjects for NamespaceObjects {
    fn objects(&self, group: &str, plural: &str) -> Vec<&Value> {
        find(&self.objects, group, plural).into_iter().flatten().collect()
    }

    fn count(&self, group: &str, plural: &str) -> Option<u64> {
        find(&self.counts, group, plural).copied().flatten()
    }
}

fn find<'a, T>(found: &'a [((String, String), T)], group: &str, plural: &str) -> Option<&'a T> {
    let entry = found.iter().find(|((a, b), _)| a == group && b == plural)?;
    Some(&entry.1)
}
