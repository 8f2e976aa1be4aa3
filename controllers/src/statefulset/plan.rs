//! Decides which pods of a StatefulSet are created, replaced and deleted, and its status.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use controller_runtime::{ObjectMetadata, OwnerReference};
use jiff::Timestamp;

use super::identity::{self, POD_NAME, REVISION, claim_name, claim_owners, ordinal};
use crate::views::sets::StatefulSetStatus;
use crate::views::workload::share_of;
use crate::views::{Pod, StatefulSet};

/// Number of pods that one step creates at most. The next step follows when they are in the cache.
const BURST_MAX: usize = 500;
/// Number of claims after which a step creates no further pod. Each pod can have thousands.
const CLAIMS_MAX: usize = 5000;

/// The input of a plan.
pub(super) struct StatefulSetView<'a> {
    pub(super) set: &'a StatefulSet,
    /// The pods that the set owns.
    pub(super) pods: Vec<&'a Pod>,
    /// Returns the metadata of a claim, if it exists.
    pub(super) claim: &'a dyn Fn(&str) -> Option<ObjectMetadata>,
    /// The revision of the pods below the partition.
    pub(super) current: &'a str,
    /// The revision with the current template.
    pub(super) update: &'a str,
    pub(super) collisions: i32,
    /// Whether an update with the strategy `OnDelete` ends too, as it does from Kubernetes 1.37 on.
    pub(super) completes_on_delete: bool,
    pub(super) now: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StatefulSetAction {
    /// Create the claim of the template with this index for a pod.
    CreateClaim { ordinal: i64, template: usize },
    /// Replace the owners of a claim.
    SetClaimOwners {
        ordinal: i64,
        claim: String,
        owners: Vec<OwnerReference>,
    },
    /// Restore the labels with the identity of a pod.
    Label { pod: String, ordinal: i64 },
    /// Create a pod of this revision.
    Create { ordinal: i64, revision: String },
    /// Delete a pod that has ended, so that the next step creates it anew.
    DeleteEnded { ordinal: i64, name: String, uid: String },
    /// Delete a surplus or outdated pod. This relies on the success of all other actions.
    Delete { name: String, uid: String },
}

#[derive(Debug)]
pub(super) struct StatefulSetPlan {
    pub(super) actions: Vec<StatefulSetAction>,
    pub(super) status: StatefulSetStatus,
    /// Number of pods that the status no longer counts as current, because the actions delete them.
    pub(super) replaced: i32,
    /// When a pod becomes available.
    pub(super) wake_at: Option<Timestamp>,
    /// A pod cannot be created before the claim of its predecessor is deleted.
    pub(super) waits_for_claim: bool,
    /// Reasons and messages of events about the set.
    pub(super) warnings: Vec<(&'static str, String)>,
}

pub(super) fn plan(view: &StatefulSetView<'_>) -> StatefulSetPlan {
    let seconds = view.set.spec.min_ready_seconds;
    let available_at = view.pods.iter().filter_map(|pod| pod.available_at(seconds));

    let mut planner = StatefulSetPlanner {
        view,
        is_ordered: view.set.spec.pod_management_policy != "Parallel",
        created: 0,
        plan: StatefulSetPlan {
            actions: Vec::new(),
            status: status(view),
            wake_at: available_at.filter(|at| *at > view.now).min(),
            replaced: 0,
            waits_for_claim: false,
            warnings: Vec::new(),
        },
    };

    if !view.set.metadata.deleting() && planner.replicas().is_continue() {
        planner.update();
    }

    complete(view, &mut planner.plan.status);
    planner.plan
}

/// A step ends with `Break` if the later ones have to wait.
struct StatefulSetPlanner<'a> {
    view: &'a StatefulSetView<'a>,
    /// Pods are created, deleted and replaced one after the other.
    is_ordered: bool,
    created: usize,
    plan: StatefulSetPlan,
}

impl<'a> StatefulSetPlanner<'a> {
    /// The ordinals that the set must have.
    fn ordinals(&self) -> std::ops::Range<i64> {
        let spec = &self.view.set.spec;
        let first = i64::from(spec.ordinals.start);
        first..first + i64::from(spec.replicas)
    }

    fn by_ordinal(&self) -> BTreeMap<i64, &'a Pod> {
        let set = &self.view.set.metadata.name;
        let pods = self.view.pods.iter().copied();

        pods.filter_map(|pod| Some((ordinal(set, &pod.metadata.name)?, pod)))
            .collect()
    }

    fn is_healthy(&self, pod: &Pod) -> bool {
        !pod.metadata.deleting() && pod.status.phase == "Running" && is_available(self.view, pod)
    }

    /// Ends the step if pods are handled one after the other.
    fn wait(&self) -> ControlFlow<()> {
        if self.is_ordered {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Creates missing pods and deletes those that are too many.
    fn replicas(&mut self) -> ControlFlow<()> {
        let wanted = self.ordinals();
        let mut pods = self.by_ordinal();

        // The retention policy also holds for the claims of pods that never become ready, and of those behind them.
        for (ordinal, pod) in pods.range(wanted.start..wanted.end.max(wanted.start)) {
            if !self.is_ordered || !pod.metadata.deleting() {
                self.own_claims(*ordinal, pod, false);
            }
        }

        for ordinal in wanted.clone() {
            match pods.remove(&ordinal) {
                Some(pod) => self.keep(ordinal, pod)?,
                None => self.create(ordinal)?,
            }
        }

        // From the highest ordinal to the lowest.
        let condemned: Vec<(i64, &Pod)> = pods.into_iter().rev().collect();

        for (ordinal, pod) in &condemned {
            self.own_claims(*ordinal, pod, true);
        }

        let lowest_unhealthy = condemned.iter().rev().find(|(_, pod)| !self.is_healthy(pod));
        let lowest_unhealthy = lowest_unhealthy.map(|(ordinal, _)| *ordinal);

        for (ordinal, pod) in condemned {
            if !pod.metadata.deleting() {
                // An unhealthy pod below must not become the only one that is left.
                if self.is_ordered && !self.is_healthy(pod) && lowest_unhealthy != Some(ordinal) {
                    return ControlFlow::Break(());
                }

                self.delete(pod);
            }

            self.wait()?;
        }

        ControlFlow::Continue(())
    }

    fn keep(&mut self, ordinal: i64, pod: &Pod) -> ControlFlow<()> {
        if pod.terminal() {
            if !pod.metadata.deleting() {
                let name = pod.metadata.name.clone();
                let uid = pod.metadata.uid.clone();

                self.plan
                    .actions
                    .push(StatefulSetAction::DeleteEnded { ordinal, name, uid });
            }

            return self.wait();
        }

        if pod.status.phase == "Pending" && !self.create_claims(ordinal) {
            self.wait()?;
        }

        if self.is_ordered && !self.is_healthy(pod) {
            return ControlFlow::Break(());
        }

        if pod.labels().get(POD_NAME) != Some(&pod.metadata.name) {
            self.plan.actions.push(StatefulSetAction::Label {
                pod: pod.metadata.name.clone(),
                ordinal,
            });
        }

        ControlFlow::Continue(())
    }

    fn create(&mut self, ordinal: i64) -> ControlFlow<()> {
        if self.created == BURST_MAX
            || self.created * self.view.set.spec.volume_claim_templates.len() >= CLAIMS_MAX
        {
            return ControlFlow::Break(());
        }

        if !self.create_claims(ordinal) {
            return self.wait();
        }

        self.created += 1;
        let revision = self.revision_of_new(ordinal).to_owned();

        self.plan
            .actions
            .push(StatefulSetAction::Create { ordinal, revision });

        self.wait()
    }

    /// The revision of a pod that is created. Below the partition, the pods keep the old one.
    fn revision_of_new(&self, ordinal: i64) -> &'a str {
        let strategy = &self.view.set.spec.update_strategy;

        let kept = match &strategy.rolling_update {
            Some(rolling) => rolling.partition,
            None if strategy.r#type == "RollingUpdate" => self.view.set.status.current_replicas,
            None => 0,
        };

        let is_kept = ordinal < self.ordinals().start + i64::from(kept);

        if is_kept {
            self.view.current
        } else {
            self.view.update
        }
    }

    /// Creates the missing claims of a pod. Returns false if the claim of its predecessor is still being deleted.
    fn create_claims(&mut self, ordinal: i64) -> bool {
        let set = self.view.set;
        let mut missing = Vec::new();

        for (template, claim) in set.spec.volume_claim_templates.iter().enumerate() {
            let name = claim_name(&claim.metadata.name, &set.metadata.name, ordinal);

            match (self.view.claim)(&name) {
                None => missing.push(StatefulSetAction::CreateClaim { ordinal, template }),
                Some(claim) if claim.deleting() || self.goes_with_predecessor(ordinal, &claim) => {
                    self.plan.waits_for_claim = true;
                    let pod = identity::pod_name(&set.metadata.name, ordinal);

                    if claim.deleting() && self.view.pods.iter().all(|other| other.metadata.name != pod) {
                        let what = format!("Create Pod {pod} in StatefulSet {}", set.metadata.name);
                        let text = format!("{what} failed error: pvc {name} is being deleted");
                        self.plan.warnings.push(("FailedCreate", text));
                    }

                    return false;
                }
                Some(claim) => self.warn_of_controller(ordinal, &name, &claim),
            }
        }

        self.plan.actions.extend(missing);
        true
    }

    /// Reports a claim that the retention policy would delete if it did not have another controller.
    fn warn_of_controller(&mut self, ordinal: i64, name: &str, claim: &ObjectMetadata) {
        let set = self.view.set;
        let pod = identity::pod_name(&set.metadata.name, ordinal);

        let is_ours = |owner: &OwnerReference| {
            owner.uid == set.metadata.uid || (owner.kind == "Pod" && owner.name == pod)
        };

        let deletes =
            set.spec.retention.when_deleted == "Delete" || set.spec.retention.when_scaled == "Delete";

        if deletes && claim.controller().is_some_and(|owner| !is_ours(owner)) {
            let text = format!(
                "PersistentVolumeClaim {name} has a conflicting OwnerReference that acts as a manging controller, the retention policy is ignored for this claim"
            );

            self.plan.warnings.push(("ConflictingController", text));
        }
    }

    fn goes_with_predecessor(&self, ordinal: i64, claim: &ObjectMetadata) -> bool {
        let set = self.view.set;
        let name = identity::pod_name(&set.metadata.name, ordinal);
        let exists = |uid: &str| self.view.pods.iter().any(|pod| pod.metadata.uid == uid);

        set.spec.retention.when_scaled == "Delete"
            && claim
                .owner_references
                .iter()
                .any(|owner| owner.kind == "Pod" && owner.name == name && !exists(&owner.uid))
    }

    fn own_claims(&mut self, ordinal: i64, pod: &Pod, is_condemned: bool) {
        let set = self.view.set;

        for template in &set.spec.volume_claim_templates {
            let name = claim_name(&template.metadata.name, &set.metadata.name, ordinal);

            let Some(claim) = (self.view.claim)(&name) else {
                continue;
            };

            if let Some(owners) = claim_owners(set, &pod.metadata, is_condemned, &claim) {
                self.warn_of_controller(ordinal, &name, &claim);

                self.plan.actions.push(StatefulSetAction::SetClaimOwners {
                    ordinal,
                    claim: name,
                    owners,
                });
            }
        }
    }

    fn delete(&mut self, pod: &Pod) {
        let name = pod.metadata.name.clone();
        let uid = pod.metadata.uid.clone();
        self.plan.actions.push(StatefulSetAction::Delete { name, uid });
    }

    /// Deletes pods with an old revision, so that the next step creates them anew.
    fn update(&mut self) {
        let strategy = &self.view.set.spec.update_strategy;

        if strategy.r#type == "OnDelete" {
            return;
        }

        let rolling = strategy.rolling_update.as_ref();
        let ordinals = self.ordinals();
        let pods = self.by_ordinal();
        let first = ordinals.start + i64::from(rolling.map_or(0, |rolling| rolling.partition));

        let Some(bound) = rolling.and_then(|rolling| rolling.max_unavailable.as_ref()) else {
            return self.update_next(first..ordinals.end, &pods);
        };

        let healthy = pods
            .range(ordinals.clone())
            .filter(|(_, pod)| self.is_healthy(pod))
            .count();

        let replicas = self.view.set.spec.replicas;
        let unavailable = usize::try_from(replicas).unwrap_or(0).saturating_sub(healthy);

        let bound = usize::try_from(share_of(Some(bound), replicas, false))
            .unwrap_or(0)
            .max(1);

        let old = pods
            .range(first..ordinals.end.max(first))
            .rev()
            .map(|(_, pod)| *pod);

        let old: Vec<&Pod> = old.filter(|pod| self.is_outdated(pod)).collect();

        for pod in old.into_iter().take(bound.saturating_sub(unavailable)) {
            self.replace(pod);
        }
    }

    /// Replaces the pod with the highest ordinal that is outdated, if those above it are healthy.
    fn update_next(&mut self, ordinals: std::ops::Range<i64>, pods: &BTreeMap<i64, &Pod>) {
        for ordinal in ordinals.rev() {
            match pods.get(&ordinal) {
                Some(pod) if self.is_outdated(pod) => return self.replace(pod),
                Some(pod) if self.is_healthy(pod) => {}
                _ => return,
            }
        }
    }

    fn is_outdated(&self, pod: &Pod) -> bool {
        !pod.metadata.deleting() && revision(pod) != self.view.update
    }

    fn replace(&mut self, pod: &Pod) {
        self.delete(pod);
        let status = &mut self.plan.status;
        self.plan.replaced += status.current_replicas.min(1);
        status.current_replicas = (status.current_replicas - 1).max(0);
    }
}

fn revision(pod: &Pod) -> &str {
    pod.labels().get(REVISION).map_or("", String::as_str)
}

fn is_available(view: &StatefulSetView<'_>, pod: &Pod) -> bool {
    pod.available_at(view.set.spec.min_ready_seconds)
        .is_some_and(|at| at <= view.now)
}

fn status(view: &StatefulSetView<'_>) -> StatefulSetStatus {
    let count = |fits: &dyn Fn(&Pod) -> bool| {
        i32::try_from(view.pods.iter().filter(|pod| fits(pod)).count()).unwrap_or(i32::MAX)
    };

    let is_ready = |pod: &Pod| pod.status.phase == "Running" && pod.ready();
    let has = |pod: &Pod, name: &str| !pod.metadata.deleting() && revision(pod) == name;

    StatefulSetStatus {
        observed_generation: view.set.metadata.generation,
        replicas: count(&|_| true),
        ready_replicas: count(&is_ready),
        available_replicas: count(&|pod| is_ready(pod) && is_available(view, pod)),
        current_replicas: count(&|pod| has(pod, view.current)),
        updated_replicas: count(&|pod| has(pod, view.update)),
        current_revision: view.current.to_owned(),
        update_revision: view.update.to_owned(),
        collision_count: Some(view.collisions),
        conditions: view.set.status.conditions.clone(),
    }
}

/// Ends an update when all pods are updated and ready.
fn complete(view: &StatefulSetView<'_>, status: &mut StatefulSetStatus) {
    let spec = &view.set.spec;
    let can_end = spec.update_strategy.r#type == "RollingUpdate" || view.completes_on_delete;
    let counts = [status.updated_replicas, status.ready_replicas, status.replicas];

    if can_end && counts == [spec.replicas; 3] {
        status.current_replicas = status.updated_replicas;
        status.current_revision.clone_from(&status.update_revision);
    }
}
