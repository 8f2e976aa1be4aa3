//! Decides the next step of a rollout.
//!
//! A plan changes a draft of the sets. In the end, each set that differs from its original is written once.
//! So each rule sees the changes of the rules before it, and no set is written twice. The status is written
//! last, because it describes the sets.

mod status;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::OwnerReference;
use jiff::Timestamp;
use json_tree::{Value, json};

use super::math::{ReplicaSetShare, bounds, new_set_replicas, proportional};
use super::revision::{
    DESIRED, HASH_LABEL, MAX, REVISION, equivalent_template, inherit, revision, same_template, set_size, size,
};
use super::rollback;
use crate::hash::template_hash;
use crate::views::workload::{DeploymentSpec, DeploymentStatus, ReplicaSetStatus};
use crate::views::{Deployment, ReplicaSet, WithText};

/// Length limit of an object's name.
const NAME_MAX: usize = 253;

/// The input of a plan.
pub(crate) struct DeploymentView<'a> {
    pub(crate) deployment: &'a WithText<Deployment>,
    /// The sets that the deployment owns.
    pub(crate) sets: &'a [Arc<WithText<ReplicaSet>>],
    /// The number of pods that are not terminal, by the uid of their set.
    pub(crate) pods: &'a BTreeMap<String, usize>,
    pub(crate) now: Timestamp,
}

/// One write. The event is recorded if the write succeeds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum DeploymentAction {
    /// Create the new set.
    Create {
        name: String,
        tree: Value,
        event: Option<String>,
    },
    /// Update a set.
    Update {
        name: String,
        tree: Value,
        event: Option<String>,
    },
    /// Delete an old set.
    Delete { name: String, uid: String },
}

/// A step of a rollout.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct DeploymentPlan {
    pub(crate) actions: Vec<DeploymentAction>,
    pub(crate) status: DeploymentStatus,
    /// The revision for the deployment's annotation, if it is known.
    pub(crate) revision: Option<String>,
    pub(crate) wake_at: Option<Timestamp>,
}

/// A set in the draft.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaSetDraft<'a> {
    /// `None` for a set that will be created.
    original: Option<&'a WithText<ReplicaSet>>,
    name: String,
    tree: Value,
    annotations: BTreeMap<String, String>,
    pub(super) replicas: i32,
    min_ready_seconds: i64,
}

static NO_STATUS: ReplicaSetStatus = ReplicaSetStatus {
    replicas: 0,
    fully_labeled_replicas: 0,
    ready_replicas: 0,
    available_replicas: 0,
    terminating_replicas: None,
    observed_generation: 0,
    conditions: Vec::new(),
};

impl<'a> ReplicaSetDraft<'a> {
    fn of(set: &'a WithText<ReplicaSet>) -> ReplicaSetDraft<'a> {
        ReplicaSetDraft {
            original: Some(set),
            name: set.metadata.name.clone(),
            tree: Value::Null,
            annotations: set.metadata.annotations.clone(),
            replicas: set.spec.replicas,
            min_ready_seconds: set.spec.min_ready_seconds,
        }
    }

    pub(super) fn status(&self) -> &ReplicaSetStatus {
        self.original.map_or(&NO_STATUS, |set| &set.status)
    }

    /// The number of available pods that will remain. Pods beyond the desired number are about to be deleted.
    fn available(&self) -> i32 {
        self.status().available_replicas.min(self.replicas)
    }

    /// Whether the status belongs to the current spec of the set.
    fn is_status_current(&self) -> bool {
        self.original
            .is_none_or(|set| set.status.observed_generation >= set.metadata.generation)
    }

    /// Whether this plan scales the set, or its controller has not reported the last change yet.
    fn is_scaling(&self) -> bool {
        !self.is_status_current() || self.original.is_none_or(|set| set.spec.replicas != self.replicas)
    }

    fn uid(&self) -> &str {
        self.original.map_or("", |set| &set.metadata.uid)
    }

    fn age_order(&self) -> (Option<Timestamp>, &str) {
        (
            self.original.and_then(|set| set.metadata.creation_timestamp),
            &self.name,
        )
    }

    /// The write that makes the set equal to this draft, if one is needed.
    fn action(&self) -> Option<DeploymentAction> {
        match self.original {
            Some(original) => self.update(original),
            None => Some(self.creation()),
        }
    }

    fn creation(&self) -> DeploymentAction {
        let mut tree = self.tree.clone();
        tree["metadata"]["annotations"] = json!(self.annotations);
        tree["spec"]["replicas"] = self.replicas.into();

        let event = if self.replicas > 0 {
            Some(format!(
                "Scaled up replica set {} from 0 to {}",
                self.name, self.replicas
            ))
        } else {
            None
        };

        DeploymentAction::Create {
            name: self.name.clone(),
            tree,
            event,
        }
    }

    fn update(&self, original: &WithText<ReplicaSet>) -> Option<DeploymentAction> {
        let is_unchanged = original.spec.replicas == self.replicas
            && original.metadata.annotations == self.annotations
            && original.spec.min_ready_seconds == self.min_ready_seconds;

        if is_unchanged {
            return None;
        }

        let mut tree = original.tree();
        tree["metadata"]["annotations"] = json!(self.annotations);
        tree["spec"]["replicas"] = self.replicas.into();

        if original.spec.min_ready_seconds != self.min_ready_seconds {
            tree["spec"]["minReadySeconds"] = self.min_ready_seconds.into();
        }

        let before = original.spec.replicas;
        let direction = if before < self.replicas { "up" } else { "down" };

        let event = if before == self.replicas {
            None
        } else {
            Some(format!(
                "Scaled {direction} replica set {} from {before} to {}",
                self.name, self.replicas
            ))
        };

        Some(DeploymentAction::Update {
            name: self.name.clone(),
            tree,
            event,
        })
    }
}

struct RolloutDraft<'a> {
    view: &'a DeploymentView<'a>,
    new: Option<ReplicaSetDraft<'a>>,
    /// The other sets, ordered from old to new.
    old: Vec<ReplicaSetDraft<'a>>,
    status: DeploymentStatus,
    revision: Option<String>,
    deletions: Vec<DeploymentAction>,
}

/// The next step of a rollout.
pub(crate) fn plan(view: &DeploymentView<'_>) -> DeploymentPlan {
    let mut draft = RolloutDraft::new(view);
    let deployment = view.deployment;

    if deployment.metadata.deleting() {
        draft.sync_new_set();
        return draft.finish_counting();
    }

    status::record_pause(deployment, &mut draft.status, view.now);
    draft.sync_new_set();

    if deployment.spec.paused {
        draft.scale();

        // The rollback needs its set when the deployment is resumed.
        if rollback::requested(deployment).is_none() {
            draft.clean_up();
        }

        return draft.finish_counting();
    }

    if draft.was_scaled() {
        draft.scale();
        return draft.finish_counting();
    }

    if deployment.spec.strategy.r#type == "Recreate" {
        draft.recreate();
    } else {
        draft.roll();
    }

    draft.finish_rollout()
}

impl<'a> RolloutDraft<'a> {
    fn new(view: &'a DeploymentView<'a>) -> RolloutDraft<'a> {
        let mut sets: Vec<ReplicaSetDraft<'a>> =
            view.sets.iter().map(|set| ReplicaSetDraft::of(set)).collect();

        sets.sort_by(|left, right| left.age_order().cmp(&right.age_order()));

        // The text of the deployment is parsed only if there are sets to compare with.
        let template = if sets.is_empty() {
            Value::Null
        } else {
            template_of(view.deployment)
        };

        // If two sets have the template, the older one is the new set.
        let find = |fits: fn(&Value, &Value) -> bool| {
            sets.iter().position(|set| {
                set.original
                    .is_some_and(|original| fits(&template_of(original), &template))
            })
        };

        let at = find(same_template).or_else(|| find(equivalent_template));
        let new = at.map(|at| sets.remove(at));

        RolloutDraft {
            view,
            new,
            old: sets,
            status: view.deployment.status.clone(),
            revision: None,
            deletions: Vec::new(),
        }
    }

    fn spec(&self) -> &'a DeploymentSpec {
        &self.view.deployment.spec
    }

    fn next_revision(&self) -> i64 {
        self.old
            .iter()
            .map(|set| revision(&set.annotations))
            .max()
            .unwrap_or(0)
            .saturating_add(1)
    }

    /// Updates the annotations of the new set, if it exists.
    fn sync_new_set(&mut self) {
        let next = self.next_revision();
        let deployment = self.view.deployment;

        let Some(new) = &mut self.new else { return };

        inherit(&mut new.annotations, &deployment.metadata.annotations, next);
        new.min_ready_seconds = deployment.spec.min_ready_seconds;

        self.revision = new.annotations.get(REVISION).cloned();
        status::record_found(&deployment.spec, &mut self.status, &new.name, self.view.now);
    }

    /// Adds the new set if it is missing, with as many replicas as the surge bound allows.
    fn add_new_set(&mut self) {
        if self.new.is_some() {
            return;
        }

        let total: i32 = self.old.iter().map(|set| set.replicas).sum();
        let replicas = new_set_replicas(self.spec(), total, 0);
        let mut new = new_set(self.view.deployment, self.status.collision_count);
        let next = self.next_revision();

        inherit(
            &mut new.annotations,
            &self.view.deployment.metadata.annotations,
            next,
        );

        new.replicas = replicas;
        self.annotate_size(&mut new);
        self.revision = Some(next.to_string());

        if status::has_deadline(self.spec()) {
            let text = format!("Created new replica set \"{}\"", new.name);
            let created = status::progressing("True", "NewReplicaSetCreated", text, self.view.now);
            status::set_condition(&mut self.status, created);
        }

        self.new = Some(new);
    }

    fn annotate_size(&self, set: &mut ReplicaSetDraft<'_>) {
        let spec = self.spec();

        set_size(
            &mut set.annotations,
            spec.replicas,
            spec.replicas + bounds(spec).max_surge,
        );
    }

    fn all(&self) -> impl Iterator<Item = &ReplicaSetDraft<'a>> {
        self.old.iter().chain(&self.new)
    }

    fn total(&self) -> i32 {
        self.all().map(|set| set.replicas).sum()
    }

    /// Whether `spec.replicas` has changed since a set with pods was last scaled.
    fn was_scaled(&self) -> bool {
        let desired = self.spec().replicas;
        let active = || self.all().filter(|set| set.replicas > 0);

        // Recreate cannot share a change between sets, so that it would never get past this step.
        if self.spec().strategy.r#type == "Recreate" && active().count() > 1 {
            return false;
        }

        active().any(|set| size(&set.annotations, DESIRED).is_some_and(|size| size != desired))
    }

    /// Returns whether the number of replicas has changed.
    fn scale_new(&mut self, replicas: i32) -> bool {
        let Some(mut new) = self.new.take() else {
            return false;
        };

        let changed = new.replicas != replicas;

        if changed {
            new.replicas = replicas;
            self.annotate_size(&mut new);
        }

        self.new = Some(new);
        changed
    }

    fn scale_old(&mut self, at: usize, replicas: i32) {
        let mut old = self.old[at].clone();

        if old.replicas != replicas {
            old.replicas = replicas;
            self.annotate_size(&mut old);
            self.old[at] = old;
        }
    }

    /// Applies a change of `spec.replicas` without continuing the rollout.
    fn scale(&mut self) {
        let desired = self.spec().replicas;
        let is_new_active = self.new.as_ref().is_some_and(|set| set.replicas > 0);
        let active_old: Vec<usize> = (0..self.old.len())
            .filter(|at| self.old[*at].replicas > 0)
            .collect();

        // Without active old sets, the new set gets all replicas, or else the latest old one.
        if active_old.is_empty() {
            if self.new.is_some() {
                self.resize_new(desired);
            } else if !self.old.is_empty() {
                self.resize_old(self.old.len() - 1, desired);
            }

            return;
        }

        if !is_new_active && active_old.len() == 1 {
            self.resize_old(active_old[0], desired);
            return;
        }

        if self.is_rollout_done() {
            for at in active_old {
                self.scale_old(at, 0);
            }
        } else if self.spec().strategy.r#type == "RollingUpdate" {
            self.scale_in_proportion();
        }
    }

    fn resize_new(&mut self, replicas: i32) {
        if let Some(new) = self.new.take() {
            self.new = Some(self.resized(new, replicas));
        }
    }

    fn resize_old(&mut self, at: usize, replicas: i32) {
        self.old[at] = self.resized(self.old[at].clone(), replicas);
    }

    /// An outdated size in the annotations is corrected even if the replicas do not change, because each later plan would scale
    /// the set again otherwise.
    fn resized(&self, mut set: ReplicaSetDraft<'a>, replicas: i32) -> ReplicaSetDraft<'a> {
        let is_outdated =
            replicas > 0 && size(&set.annotations, DESIRED).is_some_and(|size| size != replicas);

        if set.replicas != replicas || is_outdated {
            set.replicas = replicas;
            self.annotate_size(&mut set);
        }

        set
    }

    /// Whether the new set has all replicas and all of them are available.
    fn is_rollout_done(&self) -> bool {
        let desired = self.spec().replicas;

        self.new.as_ref().is_some_and(|set| {
            set.replicas == desired
                && size(&set.annotations, DESIRED) == Some(desired)
                && set.status().available_replicas == desired
        })
    }

    fn scale_in_proportion(&mut self) {
        let spec = self.spec();

        let allowed = if spec.replicas > 0 {
            spec.replicas + bounds(spec).max_surge
        } else {
            0
        };

        let mut sets: Vec<ReplicaSetDraft<'a>> = self.all().filter(|set| set.replicas > 0).cloned().collect();

        // Larger sets come first. Of equal ones, the newer grows first and the older shrinks first.
        sets.sort_by(|left, right| left.age_order().cmp(&right.age_order()));

        if allowed > self.total() {
            sets.reverse();
        }

        sets.sort_by_key(|set| Reverse(set.replicas));

        let shares: Vec<ReplicaSetShare> = sets
            .iter()
            .map(|set| ReplicaSetShare {
                replicas: set.replicas,
                max_before: size(&set.annotations, MAX).unwrap_or(0),
            })
            .collect();

        let replicas = proportional(spec, self.view.deployment.status.replicas, &shares);

        for (mut set, replicas) in sets.into_iter().zip(replicas) {
            set.replicas = replicas;

            // Written even if the replicas do not change, because the next plan would scale again otherwise.
            self.annotate_size(&mut set);

            match self.old.iter_mut().find(|old| old.name == set.name) {
                Some(old) => *old = set,
                None => self.new = Some(set),
            }
        }
    }

    /// One step of a rolling update: grows the new set if the surge bound allows it, and otherwise shrinks the old ones.
    fn roll(&mut self) {
        self.add_new_set();

        let desired = self.spec().replicas;
        let current = self.new.as_ref().map_or(0, |set| set.replicas);

        let target = if current > desired {
            desired
        } else {
            new_set_replicas(self.spec(), self.total(), current)
        };

        if self.scale_new(target) {
            return;
        }

        if self.shrink_old() {
            return;
        }

        if status::complete(self.view.deployment, &self.view.deployment.status) {
            self.clean_up();
        }
    }

    /// Scales down old sets: first by their unavailable pods, then by the available pods beyond the required
    /// minimum. Returns whether it has scaled a set.
    fn shrink_old(&mut self) -> bool {
        let Some(new) = &self.new else { return false };

        // The status of a set that was scaled down and up again may include deleted pods. Upstream counts
        // them as available and can fall below the bound.
        if !self.all().all(ReplicaSetDraft::is_status_current) {
            return false;
        }

        let old_total: i32 = self.old.iter().map(|set| set.replicas).sum();
        let spec = self.spec();
        let min_available = spec.replicas - bounds(spec).max_unavailable;
        let new_unavailable = new.replicas - new.available();
        let budget = self.total() - min_available - new_unavailable;

        if old_total == 0 || budget <= 0 {
            return false;
        }

        let mut unhealthy_removed = 0;

        for at in 0..self.old.len() {
            let set = &self.old[at];
            let unhealthy = set.replicas - set.available();
            let victims = unhealthy.min(budget - unhealthy_removed).min(set.replicas);

            if victims > 0 {
                self.scale_old(at, set.replicas - victims);
                unhealthy_removed += victims;
            }
        }

        let available: i32 = self.all().map(ReplicaSetDraft::available).sum();
        let spare = available - min_available;
        let mut removed = 0;

        for at in 0..self.old.len() {
            let set = &self.old[at];
            let victims = set.replicas.min(spare - removed);

            if victims > 0 {
                self.scale_old(at, set.replicas - victims);
                removed += victims;
            }
        }

        unhealthy_removed + removed > 0
    }

    /// One step of the strategy Recreate: the new set gets pods only after all old pods have ended.
    fn recreate(&mut self) {
        let mut is_scaled_down = false;

        for at in 0..self.old.len() {
            if self.old[at].replicas > 0 {
                is_scaled_down = true;
            }

            self.scale_old(at, 0);
        }

        if is_scaled_down || self.has_old_pods() {
            return;
        }

        self.add_new_set();
        self.scale_new(self.spec().replicas);

        if status::complete(self.view.deployment, &self.view.deployment.status) {
            self.clean_up();
        }
    }

    fn has_old_pods(&self) -> bool {
        // A set whose controller has not seen the scale-down may be creating pods.
        let may_have_pods = |set: &ReplicaSetDraft<'_>| set.status().replicas > 0 || !set.is_status_current();

        if self.old.iter().any(may_have_pods) {
            return true;
        }

        let new_uid = self.new.as_ref().map(ReplicaSetDraft::uid).unwrap_or_default();
        self.view
            .pods
            .iter()
            .any(|(uid, pods)| uid != new_uid && *pods > 0)
    }

    /// Deletes the oldest empty sets beyond the history limit.
    fn clean_up(&mut self) {
        let limit = match self.spec().revision_history_limit {
            None | Some(i32::MAX) => return,
            Some(limit) => usize::try_from(limit).unwrap_or(0),
        };

        let mut existing: Vec<&ReplicaSetDraft<'a>> = self
            .old
            .iter()
            .filter(|set| set.original.is_some_and(|original| !original.metadata.deleting()))
            .collect();

        let surplus = existing.len().saturating_sub(limit);
        existing.sort_by_key(|set| revision(&set.annotations));
        existing.truncate(surplus);

        let mut deletions = Vec::new();

        for set in existing {
            let is_empty = set.replicas == 0 && set.status().replicas == 0;

            if is_empty && set.is_status_current() {
                deletions.push(DeploymentAction::Delete {
                    name: set.name.clone(),
                    uid: set.uid().to_owned(),
                });
            }
        }

        self.deletions = deletions;
    }

    fn counted(&self) -> DeploymentStatus {
        let all: Vec<&ReplicaSetDraft<'_>> = self.all().collect();

        status::counted(
            self.view.deployment,
            &self.status,
            &all,
            self.new.as_ref(),
            self.view.now,
        )
    }

    fn finish_counting(self) -> DeploymentPlan {
        let status = self.counted();
        self.finish(status)
    }

    fn finish_rollout(self) -> DeploymentPlan {
        let mut status = self.counted();
        let deployment = self.view.deployment;
        let name = self.new.as_ref().map(|set| set.name.as_str());
        status::update_progress(deployment, &self.status, &mut status, name, self.view.now);

        let all: Vec<&ReplicaSetDraft<'_>> = self.all().collect();
        status::copy_failure(&mut status, &all, self.new.as_ref());

        self.finish(status)
    }

    fn finish(self, status: DeploymentStatus) -> DeploymentPlan {
        let is_scaling = self.all().any(ReplicaSetDraft::is_scaling);
        let mut actions = Vec::new();

        for set in self.new.iter().chain(&self.old) {
            let is_deleted = self.deletions.iter().any(
                |deletion| matches!(deletion, DeploymentAction::Delete { name, .. } if *name == set.name),
            );

            if !is_deleted && let Some(action) = set.action() {
                actions.push(action);
            }
        }

        actions.extend(self.deletions);

        let deployment = self.view.deployment;

        // The controller of the sets is about to report other numbers, which would replace this status at once.
        if is_scaling
            && status != deployment.status
            && let Some(until) = status::may_wait_until(deployment, &status, self.view.now)
        {
            return DeploymentPlan {
                actions,
                status: deployment.status.clone(),
                revision: self.revision,
                wake_at: Some(until),
            };
        }

        let wake_at = status::wake_at(deployment, &status);

        DeploymentPlan {
            actions,
            status,
            revision: self.revision,
            wake_at,
        }
    }
}

/// The template of an object.
fn template_of<T>(object: &WithText<T>) -> Value {
    object.tree()["spec"]["template"].take()
}

/// A set for a template that no set has yet.
fn new_set<'a>(deployment: &WithText<Deployment>, collisions: Option<i32>) -> ReplicaSetDraft<'a> {
    let mut source = deployment.tree();
    let mut template = source["spec"]["template"].take();
    let hash = template_hash(&template, collisions);
    template["metadata"]["labels"][HASH_LABEL] = hash.as_str().into();

    let mut selector = source["spec"]["selector"].take();
    selector["matchLabels"][HASH_LABEL] = hash.as_str().into();

    // The name is shortened to leave room for a hyphen and the hash.
    let metadata = &deployment.metadata;
    let prefix: String = metadata.name.chars().take(NAME_MAX - 1 - hash.len()).collect();
    let name = format!("{prefix}-{hash}");

    let mut tree = json!({
        "apiVersion": "apps/v1",
        "kind": "ReplicaSet",
        "metadata": {
            "name": name,
            "namespace": metadata.namespace,
            "labels": template["metadata"]["labels"],
            "ownerReferences": [OwnerReference::controlled_by("apps/v1", "Deployment", metadata)],
        },
        "spec": { "selector": selector, "template": template },
    });

    let min_ready_seconds = deployment.spec.min_ready_seconds;

    if min_ready_seconds != 0 {
        tree["spec"]["minReadySeconds"] = min_ready_seconds.into();
    }

    ReplicaSetDraft {
        original: None,
        name,
        tree,
        annotations: BTreeMap::new(),
        replicas: 0,
        min_ready_seconds,
    }
}

/// The kind of a set that already has the name of the new one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum NameConflict {
    /// The new set itself, which the cache does not contain yet.
    NewSet,
    /// A set with another template and the same hash. Another attempt with this status uses another hash.
    Collision(DeploymentStatus),
}

/// Compares the deployment with the set that has the name of the new one.
pub(crate) fn name_taken(deployment: &WithText<Deployment>, taken: &WithText<ReplicaSet>) -> NameConflict {
    let is_owned = taken
        .metadata
        .controller()
        .is_some_and(|owner| owner.uid == deployment.metadata.uid);

    if is_owned && same_template(&template_of(taken), &template_of(deployment)) {
        return NameConflict::NewSet;
    }

    let mut status = deployment.status.clone();
    status.collision_count = Some(status.collision_count.unwrap_or(0) + 1);
    NameConflict::Collision(status)
}

/// The status of a deployment whose new set could not be created.
pub(crate) fn creation_failed(
    deployment: &Deployment,
    text: &str,
    now: Timestamp,
) -> Option<DeploymentStatus> {
    if !status::has_deadline(&deployment.spec) {
        return None;
    }

    let mut failed = deployment.status.clone();
    let condition = status::progressing("False", "ReplicaSetCreateError", text.to_owned(), now);
    status::set_condition(&mut failed, condition);
    Some(failed)
}
