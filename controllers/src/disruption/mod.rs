//! Maintains the status of disruption budgets, from which the API server allows evictions.
//!
//! Upstream: `pkg/controller/disruption`.

mod plan;
mod scale;
mod stale;

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, LabelSelector, ObjectKey, ObjectReference, ObjectView,
    Reconcile, WatchSource, WorkQueue, failure,
};
use json_tree::json;

use self::plan::{DisruptionBudgetStatus, DisruptionBudgetView, PodDisruptionBudget};
use crate::views::{Pod, WithTree};
use crate::{ControllerContext, resources};

const WORKERS: usize = 2;
/// Interval at which the replicas of custom workloads are read again. They can be of any kind, so they are not watched.
const SCALE_PERIOD: Duration = Duration::from_secs(30);

struct DisruptionController {
    client: Client,
    recorder: EventRecorder,
    budgets: Cache<WithTree<PodDisruptionBudget>>,
    pods: Cache<Pod>,
}

/// Tells the controller about changed numbers of replicas. No pod shows them if a quota refuses the additional ones.
pub(crate) struct ScaleListener {
    queue: WorkQueue,
    budgets: Cache<WithTree<PodDisruptionBudget>>,
}

impl ScaleListener {
    pub(crate) fn watch<T: ObjectView>(&self, workloads: &Cache<T>, replicas: fn(&T) -> i32) {
        let queue = self.queue.clone();
        let budgets = self.budgets.clone();

        workloads.on_change(move |change| {
            let before = change.old.map(|workload| replicas(workload));
            let now = change.new.map(|workload| replicas(workload));

            // A new workload has no pods yet, and so no budget.
            if before.is_none() || before == now {
                return;
            }

            for budget in budgets.in_namespace(&change.latest().metadata().namespace) {
                if budget.needs_scale() {
                    queue.add(budget.metadata().key());
                }
            }
        });
    }
}

pub(crate) fn start(context: &mut ControllerContext<'_>, pods: &Cache<Pod>) -> ScaleListener {
    let budgets = Cache::<WithTree<PodDisruptionBudget>>::new();
    let queue = WorkQueue::with_retry_max(SCALE_PERIOD);
    let changed = queue.clone();
    budgets.on_change(move |change| changed.add(change.latest().metadata().key()));
    let touched = queue.clone();
    let near = budgets.clone();

    pods.on_change(move |change| {
        for pod in [change.old, change.new].into_iter().flatten() {
            let budgets = near.selecting(&pod.metadata.namespace, pod.labels());

            for budget in budgets.iter().filter(|budget| budget.selects(pod)) {
                touched.add(budget.metadata().key());
            }
        }
    });

    let client = context.client("disruption-controller");
    stale::start(context, client.clone(), pods);
    let recorder = context.recorder(&client, "controllermanager");

    let controller = Arc::new(DisruptionController {
        client,
        recorder,
        budgets: budgets.clone(),
        pods: pods.clone(),
    });

    context.work(
        controller,
        queue.clone(),
        WORKERS,
        vec![budgets.synced(), pods.synced()],
    );
    context.follow(&budgets, WatchSource::all(&resources::BUDGETS));

    ScaleListener { queue, budgets }
}

impl Reconcile for DisruptionController {
    fn name(&self) -> &'static str {
        "disruption"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(budget) = self.budgets.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let pods = budget
            .selector()
            .map_or_else(Vec::new, |own| self.pods.matching(&key.namespace, own));

        let pods: Vec<&Pod> = pods
            .iter()
            .map(Arc::as_ref)
            .filter(|pod| budget.selects(pod))
            .collect();

        let scale = if budget.needs_scale() {
            scale::total(&self.client, &pods).await
        } else {
            Ok(0)
        };

        let (status, wake_at) = match &scale {
            Ok(scale) => plan::plan(&DisruptionBudgetView {
                budget: &budget,
                pods: pods.clone(),
                scale: *scale,
                now,
            }),
            Err(why) => (plan::failed(&budget, why, now), None),
        };

        if status != budget.status {
            self.warn(&budget, &pods, scale.as_ref().err());

            // The update fails if the budget has changed, because the API server may just have allowed an
            // eviction.
            let path = key.path().status();
            let mut tree = budget.tree.clone();
            tree["status"] = json!(status);

            match self.client.update(&resources::BUDGETS, path, &tree).await {
                Err(error) if failure::is_not_found(&error) => return Ok(Action::AwaitChange),
                Err(error) if failure::is_conflict(&error) => return Ok(Action::Retry),
                answer => answer.map(|_| ())?,
            }

            self.warn_of_expired(&budget, &status, &pods);
        }

        if scale.is_err() {
            return Ok(Action::Retry);
        }

        let expiry = wake_at.map(|at| Duration::try_from(at.duration_since(now)).unwrap_or_default());
        let is_polled = budget.needs_scale() && pods.iter().copied().any(scale::has_custom_owner);
        let period = is_polled.then_some(SCALE_PERIOD);

        Ok(expiry
            .into_iter()
            .chain(period)
            .min()
            .map_or(Action::AwaitChange, Action::RequeueAfter))
    }
}

impl DisruptionController {
    /// Records an event on each pod that is still there although its allowed eviction has left the status.
    fn warn_of_expired(&self, budget: &PodDisruptionBudget, status: &DisruptionBudgetStatus, pods: &[&Pod]) {
        for pod in pods.iter().filter(|pod| !pod.metadata.deleting()) {
            let name = &pod.metadata.name;

            if budget.status.disrupted_pods.contains_key(name) && !status.disrupted_pods.contains_key(name) {
                let ObjectKey { namespace, name } = budget.metadata.key();
                let text = format!("Pod was expected by PDB {namespace}/{name} to be deleted but it wasn't");
                let regarding = ObjectReference::new(&resources::PODS, &pod.metadata);

                self.recorder
                    .event(regarding, EventType::Warning, "NotDeleted", text);
            }
        }
    }

    /// Records an event if the budget may not do what its author expects.
    fn warn(&self, budget: &PodDisruptionBudget, pods: &[&Pod], failure: Option<&String>) {
        let regarding = ObjectReference::new(&resources::BUDGETS, budget.metadata());

        if let Some(why) = failure {
            let text = format!("Failed to calculate the number of expected pods: {why}");

            self.recorder.event(
                regarding,
                EventType::Warning,
                "CalculateExpectedPodCountFailed",
                text,
            );
        } else if pods.is_empty() {
            let text = "No matching pods found".to_owned();
            self.recorder.event(regarding, EventType::Normal, "NoPods", text);
        } else if budget.needs_scale() && pods.iter().any(|pod| pod.metadata.controller().is_none()) {
            let text = format!(
                "Pods selected by this PodDisruptionBudget (selector: {}) were found to be unmanaged. As a result, the status of the PDB cannot be calculated correctly, which may result in undefined behavior. To account for these pods please set \".spec.minAvailable\" field of the PDB to an integer value.",
                shown(budget.selector()),
            );

            self.recorder
                .event(regarding, EventType::Warning, "UnmanagedPods", text);
        }
    }
}

/// A selector as upstream's messages show it.
fn shown(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else {
        return "nil".to_owned();
    };

    let labels: String = selector
        .match_labels
        .iter()
        .map(|(key, value)| format!("{key}: {value},"))
        .collect();

    let expressions = selector.match_expressions.iter().map(|one| {
        let values = one.values.join(" ");

        format!(
            "LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},",
            one.key, one.operator
        )
    });

    let expressions: String = expressions.collect();

    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}
