//! Decides which objects a controller owns, adopts or releases. [`ObjectClaimer`] executes the decision.
//!
//! Objects of other controllers are never changed.
//!
//! Upstream: `pkg/controller`.

use std::sync::Arc;

use api_objects::tree::{list_at, str_at};
use controller_runtime::client::PartialObject;
use controller_runtime::resource::push_segment;
use controller_runtime::{
    Cache, CacheChange, Client, LabelSelector, ObjectKey, ObjectMetadata, ObjectPath, ObjectView,
    OwnerReference, PatchKind, ResourceType, failure,
};
use json_tree::{Value, json};

use crate::resources;
use crate::views::Pod;
use crate::views::pod::{controlled_by, orphans_of};

/// The finalizer of a pod that its Job has not counted.
pub(crate) const JOB_TRACKING: &str = "batch.kubernetes.io/job-tracking";

/// The pods that a controller owns, and the last failure to release another one.
type OwnedPods = (Vec<Arc<Pod>>, Option<kube::Error>);

/// The relation of an object to a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnershipDecision {
    /// The object belongs to another controller or to none, and stays so.
    Foreign,
    /// The controller owns the object.
    Owned,
    /// The object has no controller and matches the selector.
    Adopt,
    /// The controller owns the object, which no longer matches the selector.
    Release,
}

/// Decides the relation of a controller to an object of its namespace.
pub(crate) fn claim(
    controller: &ObjectMetadata,
    selector: &LabelSelector,
    object: &ObjectMetadata,
) -> OwnershipDecision {
    let selected = selector.matches(&object.labels);

    match object.controller() {
        Some(owner) if owner.uid != controller.uid => OwnershipDecision::Foreign,
        Some(_) if selected => OwnershipDecision::Owned,
        // The garbage collector handles the objects of a controller that is being deleted.
        Some(_) if controller.deleting() => OwnershipDecision::Foreign,
        Some(_) => OwnershipDecision::Release,
        None if controller.deleting() || object.deleting() || !selected => OwnershipDecision::Foreign,
        None => OwnershipDecision::Adopt,
    }
}

/// Adopts and releases pods. Returns `None` if the controller is being deleted, which its cache does not show yet.
///
/// A failed adoption is an error, because a plan without that pod would create another one in its place.
pub(crate) async fn claim_pods(
    client: &Client,
    owner: &'static ResourceType,
    controller: &ObjectMetadata,
    selector: &LabelSelector,
    pods: &Cache<Pod>,
) -> Result<Option<OwnedPods>, kube::Error> {
    claim_members(client, owner, controller, selector, pods, |_| true).await
}

/// Like [`claim_pods`], but owns only pods for which `is_member` holds.
pub(crate) async fn claim_members(
    client: &Client,
    owner: &'static ResourceType,
    controller: &ObjectMetadata,
    selector: &LabelSelector,
    pods: &Cache<Pod>,
    is_member: impl Fn(&ObjectMetadata) -> bool,
) -> Result<Option<OwnedPods>, kube::Error> {
    let claimer = ObjectClaimer {
        client,
        owner,
        controller,
        owned: &resources::PODS,
    };

    let mut candidates = pods.group(&controlled_by(&controller.uid));
    candidates.extend(orphans(pods, &controller.namespace, selector));

    // An ended pod matters only where it occupies a name or a node, and to a Job, which counts it.
    let adopts_ended = ["StatefulSet", "DaemonSet", "Job"].contains(&&*owner.kind);
    let finalizer = (owner.kind == "Job").then_some(JOB_TRACKING);
    let mut owned = Vec::new();
    let mut may_adopt = false;
    let mut unadopted = None;
    let mut unreleased = None;

    for pod in candidates {
        match claim(controller, selector, &pod.metadata) {
            OwnershipDecision::Foreign => {}
            OwnershipDecision::Owned if is_member(&pod.metadata) => owned.push(pod),
            OwnershipDecision::Release if pod.terminal() && !adopts_ended => {}
            OwnershipDecision::Owned | OwnershipDecision::Release => {
                unreleased = claimer.release(&pod.metadata).await.err().or(unreleased)
            }
            OwnershipDecision::Adopt if (pod.terminal() && !adopts_ended) || !is_member(&pod.metadata) => {}
            OwnershipDecision::Adopt => {
                may_adopt = may_adopt || claimer.may_adopt().await?;

                if !may_adopt {
                    return Ok(None);
                }

                match claimer.adopt_with(&pod.metadata, finalizer).await {
                    Ok(true) => {
                        let mut adopted = Pod::clone(&pod);
                        adopted.metadata.finalizers.extend(finalizer.map(str::to_owned));
                        owned.push(Arc::new(adopted));
                    }
                    Ok(false) => {}
                    Err(error) => unadopted = Some(error),
                }
            }
        }
    }

    unadopted.map_or(Ok(Some((owned, unreleased))), Err)
}

/// Whether the server has a workload and does not delete it. A controller asks before it replaces a pod that is being deleted,
/// because its caches can show that the garbage collector deletes the pod before they show the deletion of the workload.
pub(crate) async fn is_alive(
    client: &Client,
    owner: &'static ResourceType,
    controller: &ObjectMetadata,
) -> Result<bool, kube::Error> {
    ObjectClaimer {
        client,
        owner,
        controller,
        owned: &resources::PODS,
    }
    .may_adopt()
    .await
}

/// The objects without a controller that a selector may match.
pub(crate) fn orphans<T: ObjectView>(
    cache: &Cache<T>,
    namespace: &str,
    selector: &LabelSelector,
) -> Vec<Arc<T>> {
    /// So few are found faster without the index of labels.
    const FEW: usize = 16;
    let group = orphans_of(namespace);

    let lists_values = !selector.match_labels.is_empty()
        || selector
            .match_expressions
            .iter()
            .any(|requirement| requirement.operator == "In");

    if !lists_values || cache.count_group(&group) <= FEW {
        return cache.group(&group);
    }

    let mut labelled = cache.matching(namespace, selector);
    labelled.retain(|object| object.metadata().controller().is_none());
    labelled
}

/// The workloads of a kind that a change of a pod concerns: its owners, or those that select a pod without an
/// owner.
pub(crate) fn owners_of<T: ObjectView>(
    change: &CacheChange<'_, Pod>,
    kind: &str,
    owners: &Cache<T>,
    selector: impl Fn(&T) -> Option<&LabelSelector>,
) -> Vec<ObjectKey> {
    let mut keys = Vec::new();

    for pod in [change.old, change.new].into_iter().flatten() {
        if let Some(owner) = pod.metadata.controller().filter(|owner| owner.kind == kind) {
            let key = ObjectKey::new(pod.metadata.namespace.clone(), owner.name.clone());

            let known = owners
                .get(&key)
                .is_some_and(|known| known.metadata().uid == owner.uid);

            if known && !keys.contains(&key) {
                keys.push(key);
            }
        }
    }

    let orphan = change
        .new
        .filter(|pod| pod.metadata.controller().is_none() && !pod.metadata.deleting());

    if let Some(orphan) = orphan {
        let near = owners.selecting(&orphan.metadata.namespace, orphan.labels());

        let selecting = near
            .iter()
            .filter(|owner| selector(owner).is_some_and(|selector| selector.matches(orphan.labels())));

        keys.extend(selecting.map(|owner| owner.metadata().key()));
    }

    keys
}

/// The pod that `spec.template` of its owner describes.
pub(crate) fn pod_of(owner: &Value, resource: &ResourceType, metadata: &ObjectMetadata) -> Value {
    let template = &owner["spec"]["template"];

    let mut pod = json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "generateName": format!("{}-", metadata.name),
            "ownerReferences": [OwnerReference::controlled_by(&resource.api_version(), &resource.kind, metadata)],
        },
    });

    pod["spec"] = template["spec"].clone();

    for field in ["labels", "annotations", "finalizers"] {
        if !template["metadata"][field].is_null() {
            pod["metadata"][field] = template["metadata"][field].clone();
        }
    }

    pod
}

/// Writes a status, and once more with the latest object after a conflict. Returns the position of the write,
/// or `None` if the object was deleted.
pub(crate) async fn write_status(
    client: &Client,
    resource: &'static ResourceType,
    mut wanted: Value,
    status: Value,
) -> Result<Option<u64>, kube::Error> {
    wanted["status"] = status;
    let text = |name: &str| wanted["metadata"][name].as_str().unwrap_or_default();
    let path = ObjectPath::namespaced(text("namespace"), text("name")).status();
    let mut answer = client.update(resource, path, &wanted).await;

    if answer.as_ref().is_err_and(failure::is_conflict) {
        let mut live: Value = client.get(resource, text("namespace"), text("name")).await?;

        if live["metadata"]["uid"] == wanted["metadata"]["uid"] {
            live["status"] = wanted["status"].clone();
            answer = client.update(resource, path, &live).await;
        }
    }

    match answer {
        Ok(written) => Ok(Some(written.metadata.position())),
        Err(error) if failure::is_not_found(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Finds the resource that a reference names, and whether it has a scale subresource. If the version in the reference is
/// no longer served, another version of the group takes its place.
pub(crate) async fn resource_of(
    client: &Client,
    api_version: &str,
    kind: &str,
) -> Result<(ResourceType, bool), String> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));

    if let Some(found) = resource_in(client, (group, version), kind).await? {
        return Ok(found);
    }

    let served = if group.is_empty() {
        json!({ "versions": [{ "version": "v1" }] })
    } else {
        discover(client, &["apis", group]).await?
    };

    for other in list_at(&served, "versions")
        .iter()
        .map(|other| str_at(other, "version"))
    {
        if other != version
            && let Some(found) = resource_in(client, (group, other), kind).await?
        {
            return Ok(found);
        }
    }

    Err(format!("no matches for kind {kind:?} in group {group:?}"))
}

async fn resource_in(
    client: &Client,
    (group, version): (&str, &str),
    kind: &str,
) -> Result<Option<(ResourceType, bool)>, String> {
    let path = if group.is_empty() {
        vec!["api", version]
    } else {
        vec!["apis", group, version]
    };

    let served = discover(client, &path).await?;
    let served = list_at(&served, "resources");

    let mut plurals = served
        .iter()
        .filter(|one| str_at(one, "kind") == kind)
        .map(|one| str_at(one, "name"));

    let Some(plural) = plurals.find(|name| !name.contains('/')) else {
        return Ok(None);
    };

    let resource = ResourceType {
        group: group.to_owned().into(),
        version: version.to_owned().into(),
        plural: plural.to_owned().into(),
        kind: kind.to_owned().into(),
        namespaced: true,
    };

    let has_scale = served
        .iter()
        .any(|one| str_at(one, "name").strip_suffix("/scale") == Some(plural));

    Ok(Some((resource, has_scale)))
}

/// Reads a document of discovery. It is null if the server has none.
async fn discover(client: &Client, segments: &[&str]) -> Result<Value, String> {
    let mut path = String::new();

    for segment in segments {
        path.push('/');
        push_segment(&mut path, segment);
    }

    match client.get_path(&path).await {
        Err(error) if failure::is_not_found(&error) => Ok(Value::Null),
        answer => answer.map_err(|error| failure::message(&error)),
    }
}

/// Adopts and releases objects of one kind.
pub(crate) struct ObjectClaimer<'a> {
    pub(crate) client: &'a Client,
    /// The kind of the controller.
    pub(crate) owner: &'static ResourceType,
    pub(crate) controller: &'a ObjectMetadata,
    /// The kind of the objects.
    pub(crate) owned: &'static ResourceType,
}

impl ObjectClaimer<'_> {
    /// Whether the controller still exists and is not being deleted, according to the server.
    pub(crate) async fn may_adopt(&self) -> Result<bool, kube::Error> {
        let ObjectKey { namespace, name } = self.controller.key();

        match self
            .client
            .get::<PartialObject>(self.owner, &namespace, &name)
            .await
        {
            Ok(live) => Ok(live.metadata.uid == self.controller.uid && !live.metadata.deleting()),
            Err(error) if failure::is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes the controller the owner of an object. Returns false if the object was deleted.
    pub(crate) async fn adopt(&self, object: &ObjectMetadata) -> Result<bool, kube::Error> {
        self.adopt_with(object, None).await
    }

    async fn adopt_with(
        &self,
        object: &ObjectMetadata,
        finalizer: Option<&str>,
    ) -> Result<bool, kube::Error> {
        let reference =
            OwnerReference::controlled_by(&self.owner.api_version(), &self.owner.kind, self.controller);

        let mut patch = json!({ "metadata": { "ownerReferences": [reference], "uid": object.uid } });

        if let Some(finalizer) = finalizer {
            patch["metadata"]["finalizers"] = json!([finalizer]);
        }

        let path = ObjectPath::namespaced(&object.namespace, &object.name);

        match self
            .client
            .patch(self.owned, path, PatchKind::Strategic, &patch)
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if failure::is_not_found(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Removes the controller from the owners of an object.
    pub(crate) async fn release(&self, object: &ObjectMetadata) -> Result<(), kube::Error> {
        let reference = json!({ "$patch": "delete", "uid": self.controller.uid });
        let patch = json!({ "metadata": { "ownerReferences": [reference], "uid": object.uid } });
        let path = ObjectPath::namespaced(&object.namespace, &object.name);

        match self
            .client
            .patch(self.owned, path, PatchKind::Strategic, &patch)
            .await
        {
            // The object was deleted, or the name belongs to a new object with another uid.
            Err(error) if failure::is_not_found(&error) || failure::is_invalid(&error) => Ok(()),
            answer => answer.map(|_| ()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controllers_claim_selected_objects_without_a_controller() {
        let selector: LabelSelector =
            json_tree::from_value(json!({ "matchLabels": { "app": "web" } })).unwrap();

        // Arguments: whether the controller is being deleted; the object's labels, the uid of its controller,
        // and whether it is being deleted; the expected claim.
        let check = |controller_deleting: bool,
                     labels: json_tree::Value,
                     owner: &str,
                     deleting: bool,
                     expect: OwnershipDecision| {
            let time = "2026-01-01T00:00:00Z";

            let controller: ObjectMetadata = json_tree::from_value(if controller_deleting {
                json!({ "uid": "me", "deletionTimestamp": time })
            } else {
                json!({ "uid": "me" })
            })
            .unwrap();

            let mut object = json!({ "labels": labels });

            if !owner.is_empty() {
                object["ownerReferences"] = json!([{ "apiVersion": "v1", "kind": "K", "name": "n", "uid": owner, "controller": true }]);
            }

            if deleting {
                object["deletionTimestamp"] = time.into();
            }

            let object: ObjectMetadata = json_tree::from_value(object).unwrap();
            assert_eq!(claim(&controller, &selector, &object), expect);
        };

        let web = json!({ "app": "web" });
        let other = json!({ "app": "db" });
        check(false, web.clone(), "me", false, OwnershipDecision::Owned);
        check(false, web.clone(), "me", true, OwnershipDecision::Owned);
        check(false, other.clone(), "me", false, OwnershipDecision::Release);
        check(true, other.clone(), "me", false, OwnershipDecision::Foreign);
        check(false, web.clone(), "you", false, OwnershipDecision::Foreign);
        check(false, web.clone(), "", false, OwnershipDecision::Adopt);
        check(false, web.clone(), "", true, OwnershipDecision::Foreign);
        check(true, web, "", false, OwnershipDecision::Foreign);
        check(false, other, "", false, OwnershipDecision::Foreign);
    }
}
