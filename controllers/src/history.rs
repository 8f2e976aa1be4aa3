//! The revisions of StatefulSets and DaemonSets. Each ControllerRevision contains a pod template as a patch, with
//! which `kubectl rollout undo` restores it.
//!
//! Upstream: `pkg/controller/history`.

use std::sync::Arc;

use controller_runtime::{
    Cache, Client, DeleteOptions, Expectations, LabelSelector, ObjectKey, ObjectMetadata, ObjectPath,
    ObjectView, OwnerReference, PatchKind, ResourceType, WorkQueue, failure,
};
use jiff::Timestamp;
use json_tree::{Value, json};
use serde::Deserialize;

use crate::hash::template_hash;
use crate::ownership::{ObjectClaimer, OwnershipDecision, claim};
use crate::resources;
use crate::views::pod::{controlled_by, orphans_of};

/// Number of other names that are tried if the name of a new revision is taken.
const COLLISIONS_MAX: i32 = 16;
/// Characters of a workload's name that the name of a revision contains, as upstream. The hash needs the rest.
const PREFIX_MAX: usize = 223;

/// A ControllerRevision.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct ControllerRevision {
    pub(crate) metadata: ObjectMetadata,
    pub(crate) revision: i64,
    pub(crate) data: Value,
}

impl ObjectView for ControllerRevision {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        vec![match self.metadata.controller() {
            Some(owner) => controlled_by(&owner.uid),
            None => orphans_of(&self.metadata.namespace),
        }]
    }
}

impl ControllerRevision {
    /// The pod template of this revision.
    pub(crate) fn template(&self) -> Value {
        let mut template = self.data["spec"]["template"].clone();

        if let Some(fields) = template.as_object_mut() {
            fields.remove("$patch");
        }

        template
    }
}

/// The patch that restores a template.
fn data_of(template: &Value) -> Value {
    let mut template = template.clone();
    template["$patch"] = "replace".into();
    json!({ "spec": { "template": template } })
}

/// What makes the revision with the current template the newest one.
#[derive(Debug, PartialEq, Eq)]
enum RevisionAction {
    Nothing,
    /// Give the revision at this index this number.
    Renumber(usize, i64),
    /// Create a revision with this number.
    Create(i64),
}

/// `revisions` are in order, the newest last.
fn step(revisions: &[Arc<ControllerRevision>], data: &Value) -> RevisionAction {
    let next = revisions
        .last()
        .map_or(1, |newest| newest.revision.saturating_add(1));

    let is_equivalent = |revision: &Arc<ControllerRevision>| without_null_times(&revision.data) == *data;
    let exact = revisions.iter().rposition(|revision| revision.data == *data);

    match exact.or_else(|| revisions.iter().rposition(is_equivalent)) {
        Some(at) if at + 1 == revisions.len() => RevisionAction::Nothing,
        Some(at) => RevisionAction::Renumber(at, next),
        None if revisions
            .last()
            .is_some_and(|newest| defaulted(&newest.data) == defaulted(data)) =>
        {
            RevisionAction::Nothing
        }
        None => RevisionAction::Create(next),
    }
}

/// The template of a revision with the defaults of this release. The server adds them to a workload when it reads it, but
/// not to its revisions, and a new default must not replace every pod.
fn defaulted(data: &Value) -> Value {
    let mut set = json!({ "spec": { "template": without_null_times(&data["spec"]["template"]) } });

    if let Some(strategy) = kinds::strategy("apps", "v1", "statefulsets") {
        strategy.default(&mut set);
    }

    let mut template = set["spec"]["template"].take();

    if let Some(metadata) = template.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.retain(|_, value| !value.is_null());
    }

    template
}

/// Before 1.34, upstream wrote `creationTimestamp: null` into the metadata of a template, and into that of each claim in it.
fn without_null_times(value: &Value) -> Value {
    match value {
        Value::Object(members) => {
            let kept = members
                .iter()
                .filter(|(name, member)| *name != "creationTimestamp" || !member.is_null());

            Value::Object(
                kept.map(|(name, member)| (name.clone(), without_null_times(member)))
                    .collect(),
            )
        }
        Value::Array(items) => items.iter().map(without_null_times).collect(),
        other => other.clone(),
    }
}

/// The oldest revisions that exceed `limit`. Those in use do not count.
fn expired<'a>(
    revisions: &'a [Arc<ControllerRevision>],
    in_use: &(dyn Fn(&ControllerRevision) -> bool + Sync),
    limit: usize,
) -> Vec<&'a Arc<ControllerRevision>> {
    let mut unused: Vec<_> = revisions.iter().filter(|revision| !in_use(revision)).collect();
    unused.truncate(unused.len().saturating_sub(limit));
    unused
}

/// The revisions of one workload.
#[derive(Debug)]
pub(crate) struct WorkloadRevisions {
    /// All revisions in order. The last one has the current template.
    all: Vec<Arc<ControllerRevision>>,
    /// How often the name of a revision was taken.
    pub(crate) collisions: i32,
}

impl WorkloadRevisions {
    /// The revision with the current template.
    pub(crate) fn newest(&self) -> &ControllerRevision {
        self.all
            .last()
            .expect("a revision with the current template was added")
    }

    pub(crate) fn named(&self, name: &str) -> Option<&ControllerRevision> {
        self.all
            .iter()
            .map(Arc::as_ref)
            .find(|revision| revision.metadata.name == name)
    }

    pub(crate) fn old(&self) -> impl Iterator<Item = &ControllerRevision> {
        self.all[..self.all.len() - 1].iter().map(Arc::as_ref)
    }
}

/// Queues a workload of this kind when one of its revisions is deleted, so that the current one is created again.
pub(crate) fn queue_on_loss(revisions: &Cache<ControllerRevision>, kind: &'static str, queue: WorkQueue) {
    revisions.on_change(move |change| {
        let metadata = &change.latest().metadata;

        if let Some(owner) = metadata
            .controller()
            .filter(|owner| change.new.is_none() && owner.kind == kind)
        {
            queue.add(ObjectKey::new(metadata.namespace.clone(), owner.name.clone()));
        }
    });
}

/// The revisions of the workloads of one kind.
pub(crate) struct ControllerHistory {
    pub(crate) client: Client,
    /// The kind of the workloads.
    pub(crate) owner: &'static ResourceType,
    /// The label of a revision that contains its hash.
    pub(crate) hash_label: &'static str,
    pub(crate) revisions: Cache<ControllerRevision>,
    /// For each workload, the writes to its revisions.
    pub(crate) written: Expectations,
}

impl ControllerHistory {
    /// Whether the cache contains all writes to the revisions of a workload.
    pub(crate) fn fresh(&self, key: &ObjectKey, now: Timestamp) -> bool {
        self.written.satisfied(key, &self.revisions, now)
    }

    /// Returns the revisions of a workload. If the newest one has another template than the workload, an old one with
    /// this template becomes the newest, or one is created.
    pub(crate) async fn of(
        &self,
        workload: &Value,
        metadata: &ObjectMetadata,
        selector: &LabelSelector,
        collisions: i32,
    ) -> Result<WorkloadRevisions, kube::Error> {
        let mut all = self.claimed(metadata, selector).await?;

        all.sort_by_cached_key(|revision| {
            let metadata = &revision.metadata;

            (
                revision.revision,
                metadata.creation_timestamp,
                metadata.name.clone(),
            )
        });

        let data = data_of(&workload["spec"]["template"]);
        let mut revisions = WorkloadRevisions { all, collisions };

        match step(&revisions.all, &data) {
            RevisionAction::Nothing => {}
            RevisionAction::Renumber(at, number) => {
                let old = revisions.all.remove(at);
                let path = ObjectPath::namespaced(&metadata.namespace, &old.metadata.name);
                let patch = json!({ "metadata": { "uid": old.metadata.uid }, "revision": number });
                let kind = &resources::CONTROLLER_REVISIONS;

                let written = self
                    .client
                    .patch(kind, path, PatchKind::Merge, &patch)
                    .await?
                    .metadata;

                self.wrote(metadata, &written);

                revisions.all.push(Arc::new(ControllerRevision {
                    metadata: written,
                    revision: number,
                    data,
                }));
            }
            RevisionAction::Create(number) => {
                let created = self
                    .create(workload, metadata, &mut revisions.collisions, (number, data))
                    .await?;

                revisions.all.push(Arc::new(created));
            }
        }

        Ok(revisions)
    }

    /// Deletes the oldest revisions that are not in use until `limit` of them are left.
    pub(crate) async fn truncate(
        &self,
        owner: &ObjectMetadata,
        revisions: &WorkloadRevisions,
        in_use: &(dyn Fn(&ControllerRevision) -> bool + Sync),
        limit: usize,
    ) -> Result<(), kube::Error> {
        let mut failed = None;

        for ControllerRevision { metadata, .. } in expired(&revisions.all, in_use, limit)
            .into_iter()
            .map(Arc::as_ref)
        {
            let options = DeleteOptions::of(&metadata.uid);
            let kind = &resources::CONTROLLER_REVISIONS;

            match self
                .client
                .delete(kind, &metadata.namespace, &metadata.name, &options)
                .await
            {
                Err(error) if !failure::is_not_found(&error) => failed = Some(error),
                _ => {
                    let now = controller_runtime::clock::now();

                    self.written
                        .deleted(&owner.key(), metadata.key(), metadata.uid.clone(), now);
                }
            }
        }

        failed.map_or(Ok(()), Err)
    }

    async fn claimed(
        &self,
        controller: &ObjectMetadata,
        selector: &LabelSelector,
    ) -> Result<Vec<Arc<ControllerRevision>>, kube::Error> {
        let claimer = ObjectClaimer {
            client: &self.client,
            owner: self.owner,
            controller,
            owned: &resources::CONTROLLER_REVISIONS,
        };

        let mut candidates = self.revisions.group(&controlled_by(&controller.uid));

        candidates.extend(crate::ownership::orphans(
            &self.revisions,
            &controller.namespace,
            selector,
        ));

        let mut owned = Vec::new();

        for revision in candidates {
            let is_ours = match claim(controller, selector, &revision.metadata) {
                OwnershipDecision::Foreign => false,
                OwnershipDecision::Owned => true,
                OwnershipDecision::Release => {
                    claimer.release(&revision.metadata).await?;
                    false
                }
                OwnershipDecision::Adopt => {
                    claimer.may_adopt().await? && claimer.adopt(&revision.metadata).await?
                }
            };

            if is_ours {
                owned.push(revision);
            }
        }

        Ok(owned)
    }

    async fn create(
        &self,
        workload: &Value,
        owner: &ObjectMetadata,
        collisions: &mut i32,
        (number, data): (i64, Value),
    ) -> Result<ControllerRevision, kube::Error> {
        let kind = &resources::CONTROLLER_REVISIONS;

        loop {
            let template = &workload["spec"]["template"];
            let hash = template_hash(template, (*collisions > 0).then_some(*collisions));
            let prefix: String = owner.name.chars().take(PREFIX_MAX).collect();
            let name = format!("{prefix}-{hash}");
            let mut labels = template["metadata"]["labels"].clone();
            labels[self.hash_label] = hash.into();
            let reference = OwnerReference::controlled_by(&self.owner.api_version(), &self.owner.kind, owner);

            let revision = json!({
                "apiVersion": kind.api_version(),
                "kind": kind.kind,
                "metadata": {
                    "name": name,
                    "labels": labels,
                    "annotations": owner.annotations,
                    "ownerReferences": [reference],
                },
                "data": data,
                "revision": number,
            });

            let error = match self
                .client
                .create(kind, ObjectPath::collection_in(&owner.namespace), &revision)
                .await
            {
                Ok(created) => {
                    self.wrote(owner, &created.metadata);

                    return Ok(ControllerRevision {
                        metadata: created.metadata,
                        revision: number,
                        data,
                    });
                }
                Err(error) if failure::is_already_exists(&error) => error,
                Err(error) => return Err(error),
            };

            let taken: ControllerRevision = self.client.get(kind, &owner.namespace, &name).await?;

            match taken.metadata.controller() {
                Some(other) if other.uid == owner.uid && taken.data == data => return Ok(taken),
                // The cache does not show this orphan yet. A revision with another name would replace its pods.
                None if taken.data == data => return Ok(taken),
                // The garbage collector is about to delete the revisions of an earlier object with this name.
                Some(other)
                    if other.uid != owner.uid
                        && other.name == owner.name
                        && other.kind == self.owner.kind =>
                {
                    return Err(error);
                }
                _ if *collisions >= COLLISIONS_MAX => return Err(error),
                _ => *collisions += 1,
            }
        }
    }

    fn wrote(&self, owner: &ObjectMetadata, written: &ObjectMetadata) {
        self.written
            .wrote(&owner.key(), written.position(), controller_runtime::clock::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revisions(images: &str) -> Vec<Arc<ControllerRevision>> {
        let revision = |(at, image): (usize, &str)| {
            let number = i64::try_from(at).expect("small") + 1;

            Arc::new(ControllerRevision {
                revision: number,
                data: data_of(&json!(image_template(image))),
                ..ControllerRevision::default()
            })
        };

        images.split_whitespace().enumerate().map(revision).collect()
    }

    fn image_template(image: &str) -> Value {
        json!({ "spec": { "containers": [{ "image": image }] } })
    }

    #[test]
    fn going_back_reuses_the_revision_under_a_new_number() {
        let check = |images: &str, wanted: &str, step_wanted: RevisionAction| {
            assert_eq!(
                step(&revisions(images), &data_of(&image_template(wanted))),
                step_wanted
            );
        };

        check("", "a", RevisionAction::Create(1));
        check("a", "a", RevisionAction::Nothing);
        check("a b", "c", RevisionAction::Create(3));
        check("a b c", "b", RevisionAction::Renumber(1, 4));
    }

    #[test]
    fn a_revision_restores_its_template() {
        let all = revisions("a");
        assert_eq!(all[0].data["spec"]["template"]["$patch"], "replace");
        assert_eq!(all[0].template(), image_template("a"));
    }

    #[test]
    fn the_oldest_unused_revisions_expire() {
        let all = revisions("a b c d e");

        let check = |limit, wanted: &[i64]| {
            let in_use = |revision: &ControllerRevision| revision.revision == 1 || revision.revision == 5;

            let found: Vec<i64> = expired(&all, &in_use, limit)
                .iter()
                .map(|revision| revision.revision)
                .collect();

            assert_eq!(found, wanted, "limit {limit}");
        };

        check(0, &[2, 3, 4]);
        check(1, &[2, 3]);
        check(3, &[]);
        check(10, &[]);
    }

    #[test]
    fn revisions_of_older_releases_are_recognized() {
        let template = |metadata: Value| {
            let volume = json!({ "ephemeral": { "volumeClaimTemplate": { "metadata": metadata } } });
            json!({ "metadata": metadata, "spec": { "volumes": [volume] } })
        };

        let data = data_of(&template(json!({ "creationTimestamp": null })));

        let mut all = vec![Arc::new(ControllerRevision {
            revision: 1,
            data,
            ..ControllerRevision::default()
        })];

        assert_eq!(
            step(&all, &data_of(&template(json!({})))),
            RevisionAction::Nothing
        );

        all.push(Arc::new(ControllerRevision {
            revision: 2,
            ..ControllerRevision::default()
        }));

        assert_eq!(
            step(&all, &data_of(&template(json!({})))),
            RevisionAction::Renumber(0, 3)
        );
    }

    #[test]
    fn a_new_default_is_no_new_revision() {
        let mut template = image_template("a:1");
        template["spec"]["dnsPolicy"] = "ClusterFirst".into();

        assert_eq!(
            step(&revisions("b a:1"), &data_of(&template)),
            RevisionAction::Nothing
        );

        template["spec"]["dnsPolicy"] = "Default".into();

        assert_eq!(
            step(&revisions("b a:1"), &data_of(&template)),
            RevisionAction::Create(3)
        );
    }
}
