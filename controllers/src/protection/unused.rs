//! Gives each claim the condition `Unused`, whose time says since when a pod, or no pod, refers to it.
//!
//! Upstream lists the pods of the namespace before it calls a claim unused. The cache is enough here: unlike the removal of the
//! finalizer, the condition is corrected when a late pod arrives.
//!
//! Upstream: `pkg/controller/volume/pvcprotection`.

use std::sync::Arc;

use api_objects::tree::{list_at, set};
use controller_runtime::{Action, Cache, Client, ObjectKey, Reconcile, WorkQueue, failure};
use jiff::Timestamp;
use json_tree::{Value, json};

use super::ProtectedObject;
use crate::views::Pod;
use crate::views::pod::using_claim;
use crate::{ControllerContext, ephemeral, resources};

const CONDITION: &str = "Unused";

struct UnusedClaimController {
    client: Client,
    claims: Cache<ProtectedObject>,
    pods: Cache<Pod>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, claims: &Cache<ProtectedObject>, pods: &Cache<Pod>) {
    let queue = WorkQueue::new();
    let changed = queue.clone();

    claims.on_change(move |change| {
        change
            .new
            .iter()
            .for_each(|claim| changed.add(claim.metadata.key()))
    });

    let touched = queue.clone();

    pods.on_change(move |change| {
        let [old, new] = [change.old, change.new].map(|pod| pod.filter(|pod| may_use_claims(pod)));

        if old.map(|pod| &pod.metadata.uid) != new.map(|pod| &pod.metadata.uid) {
            old.iter()
                .chain(&new)
                .flat_map(|pod| pod.claim_keys())
                .for_each(|key| touched.add(key));
        }
    });

    let client = context.client("pvc-protection-controller");

    let reporter = UnusedClaimController {
        client,
        claims: claims.clone(),
        pods: pods.clone(),
    };

    context.work(Arc::new(reporter), queue, 1, vec![claims.synced(), pods.synced()]);
}

impl Reconcile for UnusedClaimController {
    fn name(&self) -> &'static str {
        "pvc-unused"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(claim) = self.claims.get(key).filter(|claim| !claim.metadata.deleting()) else {
            return Ok(Action::AwaitChange);
        };

        let pods = self.pods.group(&using_claim(&key.namespace, &key.name));
        let is_used = pods.iter().any(|pod| uses(pod, &claim));

        let Some(changed) = with_condition(&claim.tree, is_used, controller_runtime::clock::now()) else {
            return Ok(Action::AwaitChange);
        };

        let status = key.path().status();

        match self.client.update(&resources::CLAIMS, status, &changed).await {
            // The newer version of the claim queues it again.
            Err(error) if !failure::is_not_found(&error) && !failure::is_conflict(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}

/// A pod counts from its creation, also without a node, until it has ended or is deleted without a running container.
fn may_use_claims(pod: &Pod) -> bool {
    let mut containers = pod
        .status
        .init_container_statuses
        .iter()
        .chain(pod.status.container_statuses.iter());

    !pod.terminal()
        && (!pod.metadata.deleting() || containers.any(|container| container.state.running.is_some()))
}

fn uses(pod: &Pod, claim: &ProtectedObject) -> bool {
    let is_own = || ephemeral::check_owner(&pod.metadata, &claim.metadata).is_ok();

    may_use_claims(pod)
        && pod
            .volume_claims()
            .any(|(key, is_ephemeral)| key.name == claim.metadata.name && (!is_ephemeral || is_own()))
}

/// `None` if the claim has the right condition, whose time must stay.
fn with_condition(claim: &Value, is_used: bool, now: Timestamp) -> Option<Value> {
    let (status, reason, message) = if is_used {
        ("False", "PodUsingPVC", "A pod is currently referencing this PVC")
    } else {
        (
            "True",
            "NoPodsUsingPVC",
            "No pods are currently referencing this PVC",
        )
    };

    let mut conditions = list_at(claim, "status.conditions").to_vec();
    let time = format!("{now:.0}");
    let new = json!({ "type": CONDITION, "status": status, "reason": reason, "message": message, "lastTransitionTime": time });

    match conditions
        .iter_mut()
        .find(|condition| condition["type"] == CONDITION)
    {
        Some(old) if old["status"] == status => return None,
        Some(old) => *old = new,
        None => conditions.push(new),
    }

    let mut claim = claim.clone();

    set(
        &mut claim,
        "status.conditions",
        conditions.into_iter().collect::<Value>(),
    );

    Some(claim)
}
