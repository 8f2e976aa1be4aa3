//! Maintains the status of disruption budgets, from which the API server allows evictions.
//!
//! Upstream: `pkg/controller/disruption`.

mod plan;
mod scale;
mod stale;

use std::sync::Arc;
use std::time::Duration;

use json_tree::json;
use runtime::{
    Cache, Client, Key, LabelSelector, Next, Queue, Reconcile, Recorder, Regarding, Severity, Source,
    View as _, failure,
};

use self::plan::{Budget, BudgetStatus, View};
use crate::views::{Pod, WithTree};
use crate::{Starter, resources};

const WORKERS: usize = 2;
/// Interval at which the replicas of workloads are read again. Workloads can be of any kind, so they are not watched, and
/// no pod changes if a quota refuses the additional ones.
const SCALE_PERIOD: Duration = Duration::from_secs(30);

struct Disruption {
    client: Client,
    recorder: Recorder,
    budgets: Cache<WithTree<Budget>>,
    pods: Cache<Pod>,
}

pub(crate) fn start(starter: &mut Starter<'_>, pods: &Cache<Pod>) {
    let budgets = Cache::<WithTree<Budget>>::new();
    let queue = Queue::with_retry_max(SCALE_PERIOD);
    let changed = queue.clone();
    budgets.on_change(move |change| changed.add(change.latest().metadata().key()));
    let (touched, near) = (queue.clone(), budgets.clone());
    pods.on_change(move |change| {
        for pod in [change.old, change.new].into_iter().flatten() {
            let budgets = near.selecting(&pod.metadata.namespace, pod.labels());
            for budget in budgets.iter().filter(|budget| budget.selects(pod)) {
                touched.add(budget.metadata().key());
            }
        }
    });
    let client = starter.client("disruption-controller");
    stale::start(starter, client.clone(), pods);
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
        let pods = budget.selector().map_or_else(Vec::new, |own| self.pods.matching(&key.namespace, own));
        let pods: Vec<&Pod> = pods.iter().map(Arc::as_ref).filter(|pod| budget.selects(pod)).collect();
        let scale = if budget.needs_scale() { scale::total(&self.client, &pods).await } else { Ok(0) };
        let (status, wake_at) = match &scale {
            Ok(scale) => plan::plan(&View { budget: &budget, pods: pods.clone(), scale: *scale, now }),
            Err(why) => (plan::failed(&budget, why, now), None),
        };
        if status != budget.status {
            self.warn(&budget, &pods, scale.as_ref().err());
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
            self.warn_of_expired(&budget, &status, &pods);
        }
        if scale.is_err() {
            return Ok(Next::Retry);
        }
        let expiry = wake_at.map(|at| Duration::try_from(at.duration_since(now)).unwrap_or_default());
        let period = (budget.needs_scale() && !pods.is_empty()).then_some(SCALE_PERIOD);
        Ok(expiry.into_iter().chain(period).min().map_or(Next::Change, Next::After))
    }
}

impl Disruption {
    /// Records an event on each pod that is still there although its allowed eviction has left the status.
    fn warn_of_expired(&self, budget: &Budget, status: &BudgetStatus, pods: &[&Pod]) {
        for pod in pods.iter().filter(|pod| !pod.metadata.deleting()) {
            let name = &pod.metadata.name;
            if budget.status.disrupted_pods.contains_key(name) && !status.disrupted_pods.contains_key(name) {
                let Key { namespace, name } = budget.metadata.key();
                let text = format!("Pod was expected by PDB {namespace}/{name} to be deleted but it wasn't");
                let regarding = Regarding::new(&resources::PODS, &pod.metadata);
                self.recorder.event(regarding, Severity::Warning, "NotDeleted", text);
            }
        }
    }

    /// Records an event if the budget may not do what its author expects.
    fn warn(&self, budget: &Budget, pods: &[&Pod], failure: Option<&String>) {
        let regarding = Regarding::new(&resources::BUDGETS, budget.metadata());
        if let Some(why) = failure {
            let text = format!("Failed to calculate the number of expected pods: {why}");
            self.recorder.event(regarding, Severity::Warning, "CalculateExpectedPodCountFailed", text);
        } else if pods.is_empty() {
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
