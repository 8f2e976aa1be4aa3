//! Maintains the status of disruption budgets, from which the API server allows evictions.
//!
//! Upstream: `pkg/controller/disruption`.

mod plan;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use runtime::{
    Cache, Client, Key, LabelSelector, Next, OwnerReference, Queue, Reconcile, Recorder, Regarding, Resource,
    Severity, Source, View as _, failure,
};
use serde::Deserialize;
use serde_json::json;

use self::plan::{Budget, View};
use crate::views::{Pod, WithTree};
use crate::{Starter, resources};

const WORKERS: usize = 2;

struct Disruption {
    client: Client,
    recorder: Recorder,
    budgets: Cache<WithTree<Budget>>,
    pods: Cache<Pod>,
}

pub(crate) fn start(starter: &mut Starter<'_>, pods: &Cache<Pod>) {
    let budgets = Cache::<WithTree<Budget>>::new();
    let queue = Queue::new();
    let changed = queue.clone();
    budgets.on_change(move |change| changed.add(change.latest().metadata().key()));
    let (touched, near) = (queue.clone(), budgets.clone());
    pods.on_change(move |change| {
        for pod in [change.old, change.new].into_iter().flatten() {
            let budgets = near.in_namespace(&pod.metadata.namespace);
            for budget in budgets.iter().filter(|budget| budget.selects(pod)) {
                touched.add(budget.metadata().key());
            }
        }
    });
    let client = starter.client("disruption-controller");
    let recorder = starter.recorder(&client, "controllermanager");
    let controller = Arc::new(Disruption { client, recorder, budgets: budgets.clone(), pods: pods.clone() });
    starter.work(controller, queue, WORKERS, vec![budgets.synced(), pods.synced()]);
    starter.follow(&budgets, Source::all(&resources::BUDGETS));
}

impl Reconcile for Disruption {
    fn name(&self) -> &'static str {
        "disruption"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let now = runtime::clock::now();
        let Some(budget) = self.budgets.get(key) else { return Ok(Next::Change) };
        let pods = self.pods.in_namespace(&key.namespace);
        let pods: Vec<&Pod> = pods.iter().map(Arc::as_ref).filter(|pod| budget.selects(pod)).collect();
        self.warn(&budget, &pods);
        let scale = if budget.needs_scale() { self.scale(key, &pods).await? } else { 0 };
        let (status, wake_at) = plan::plan(&View { budget: &budget, pods, scale, now });
        if status != budget.status {
            // The update fails if the budget has changed, because the API server may just have allowed an
            // eviction.
            let path = (key.namespace.as_str(), key.name.as_str(), "status");
            let mut tree = budget.tree.clone();
            tree["status"] = json!(status);
            match self.client.update(&resources::BUDGETS, path, &tree).await {
                Err(error) if failure::is_not_found(&error) => return Ok(Next::Change),
                Err(error) if failure::is_conflict(&error) => return Ok(Next::Retry),
                answer => answer.map(|_| ())?,
            }
        }
        Ok(match wake_at {
            Some(at) => Next::After(Duration::try_from(at.duration_since(now)).unwrap_or_default()),
            None => Next::Change,
        })
    }
}

/// The fields of a workload that the scale depends on.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Workload {
    metadata: runtime::Metadata,
    spec: WorkloadSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WorkloadSpec {
    replicas: i32,
}

impl Disruption {
    /// Records an event if the budget may not do what its author expects.
    fn warn(&self, budget: &Budget, pods: &[&Pod]) {
        let regarding = Regarding::new(&resources::BUDGETS, budget.metadata());
        if pods.is_empty() {
            let text = "No matching pods found".to_owned();
            self.recorder.event(regarding, Severity::Normal, "NoPods", text);
        } else if budget.needs_scale() && pods.iter().any(|pod| pod.metadata.controller().is_none()) {
            let text = format!(
                "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
                shown(budget.selector()),
            );
            self.recorder.event(regarding, Severity::Warning, "UnmanagedPods", text);
        }
    }

    /// The sum of the replicas of the pods' workloads. A Deployment counts in place of its ReplicaSets.
    async fn scale(&self, key: &Key, pods: &[&Pod]) -> Result<i32, kube::Error> {
        let mut owners: Vec<OwnerReference> =
            pods.iter().filter_map(|pod| pod.metadata.controller().cloned()).collect();
        let (mut seen, mut total) = (BTreeSet::new(), 0_i32);
        while let Some(owner) = owners.pop() {
            let Some(resource) = scalable(&owner) else { continue };
            if !seen.insert(owner.uid.clone()) {
                continue;
            }
            let scaled: Workload = match self.client.get(resource, &key.namespace, &owner.name).await {
                Ok(scaled) => scaled,
                Err(error) if failure::is_not_found(&error) => continue,
                Err(error) => return Err(error),
            };
            match scaled.metadata.controller().filter(|above| scalable(above).is_some()) {
                Some(above) => owners.push(above.clone()),
                None => total = total.saturating_add(scaled.spec.replicas),
            }
        }
        Ok(total)
    }
}

fn scalable(owner: &OwnerReference) -> Option<&'static Resource> {
    let known = [
        &resources::REPLICA_SETS,
        &resources::REPLICATION_CONTROLLERS,
        &resources::DEPLOYMENTS,
        &resources::STATEFUL_SETS,
    ];
    known
        .into_iter()
        .find(|resource| resource.kind == owner.kind && resource.api_version() == owner.api_version)
}

/// A selector as upstream's messages show it.
fn shown(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels: String =
        selector.match_labels.iter().map(|(key, value)| format!("{key}: {value},")).collect();
    let expressions = selector.match_expressions.iter().map(|one| {
        let values = one.values.join(" ");
        format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", one.key, one.operator)
    });
    let expressions: String = expressions.collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
