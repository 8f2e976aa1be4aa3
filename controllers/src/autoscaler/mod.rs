//! Changes the number of replicas of a workload with the usage of its pods.
//!
//! `proposal` computes a number for each metric and `limits` restricts its changes; both are pure. `metrics` reads the
//! metrics. This module reads the target and writes the result.
//!
//! Upstream: `pkg/controller/podautoscaler`.

mod limits;
mod metrics;
mod monitor;
mod proposal;
mod status;
#[cfg(test)]
mod tests;
mod view;
mod zero;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api_objects::tree::str_at;
use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, Expectations, ObjectKey, ObjectPath, ObjectReference,
    ObjectView as _, Reconcile, ResourceType, WatchSource, WorkQueue, failure,
};
use json_tree::{Value, json};
use kinds::gates::GatedBehavior;
use kinds::selector::ParsedLabelSelector;
use parking_lot::Mutex;
use tokio::time::Instant;
use values::quantity;

use self::limits::{ScalingHistory, minimum};
use self::metrics::{MetricError, MetricQuery, resource_of};
use self::monitor::AutoscalerMonitor;
use self::proposal::ScalingTolerance;
use self::status::AutoscalerStatus;
use self::view::{AutoscalerSpec, CrossVersionObjectReference, HorizontalPodAutoscaler, Pod};
use crate::views::WithTree;
use crate::{AutoscalerSettings, ControllerContext, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if the cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);
/// Attempts to write the number of replicas.
const WRITES_MAX: u32 = 5;

type CachedAutoscaler = WithTree<HorizontalPodAutoscaler>;

struct AutoscalerController {
    client: Client,
    recorder: EventRecorder,
    monitor: AutoscalerMonitor,
    settings: AutoscalerSettings,
    gates: kinds::FeatureGates,
    scalers: Cache<CachedAutoscaler>,
    /// The writes to the status of an autoscaler.
    status_written: Expectations,
    histories: Mutex<BTreeMap<ObjectKey, ScalingHistory>>,
    /// The pod selector of each autoscaler's target. It is known once the autoscaler has needed metrics.
    selectors: Mutex<BTreeMap<ObjectKey, ParsedLabelSelector>>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>) {
    let scalers = Cache::<CachedAutoscaler>::new();
    let settings = context.settings.autoscaler;
    let queue = WorkQueue::with_retry_max(settings.period);
    let changed = queue.clone();

    scalers.on_change(move |change| {
        // The controller's own writes change only the status.
        let spec = |scaler: &Arc<CachedAutoscaler>| {
            let metadata = &scaler.metadata;
            (metadata.uid.clone(), metadata.generation, scaler.spec.clone())
        };

        if change.old.map(spec) != change.new.map(spec) {
            changed.add(change.latest().metadata().key());
        }
    });

    context.follow(&scalers, WatchSource::all(&resources::AUTOSCALERS));
    let client = context.client("horizontal-pod-autoscaler");
    let recorder = context.recorder(&client, "horizontal-pod-autoscaler");
    let ready = vec![scalers.synced()];

    let controller = AutoscalerController {
        client,
        recorder,
        monitor: AutoscalerMonitor::new(&context.metrics, &scalers),
        settings,
        gates: context.gates,
        scalers,
        status_written: Expectations::default(),
        histories: Mutex::default(),
        selectors: Mutex::default(),
    };

    context.work(Arc::new(controller), queue, WORKERS, ready);
}

impl Reconcile for AutoscalerController {
    fn name(&self) -> &'static str {
        "horizontalpodautoscaling"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        // The cache is checked before it is read, so that the object is at least as new as the check has found.
        let is_fresh = !self.gates.enables(GatedBehavior::AwaitAutoscalerStatus)
            || self
                .status_written
                .satisfied(key, &self.scalers, controller_runtime::clock::now());

        let Some(scaler) = self.scalers.get(key) else {
            self.status_written.forget(key);

            self.histories.lock().remove(key);

            self.selectors.lock().remove(key);

            return Ok(Action::AwaitChange);
        };

        if !is_fresh {
            self.monitor.skipped();
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let began = Instant::now();
        let mut status = AutoscalerStatus::of(&scaler.tree, self.generation(&scaler));
        let failed = self.scale(&scaler, &mut status).await.err();
        let change = status.change;
        let written = self.write_status(&scaler, status).await;

        let has_failed = failed.is_some() || written.is_err();
        self.monitor
            .reconciled(&scaler.spec, change, has_failed, began.elapsed());

        match written {
            Ok(()) => {}
            Err(error) if failure::is_not_found(&error) => return Ok(Action::AwaitChange),
            Err(error) if failure::is_conflict(&error) => return Ok(Action::Retry),
            Err(error) => {
                self.event(
                    &scaler,
                    EventType::Warning,
                    "FailedUpdateStatus",
                    failure::message(&error),
                );
                return Err(error);
            }
        }

        if let Some((reason, message)) = failed {
            self.event(&scaler, EventType::Warning, reason, message);
        }

        Ok(Action::RequeueAfter(self.settings.period))
    }
}

/// Reason and message of an event.
type ScalingFailure = (&'static str, String);

/// The number of replicas that all metrics together propose.
struct CombinedProposal {
    /// `None` if too many metrics failed.
    replicas: Option<i32>,
    /// The metric that proposes the most replicas.
    metric: String,
    failure: Option<ScalingFailure>,
}

impl CombinedProposal {
    fn failed(failure: ScalingFailure) -> CombinedProposal {
        CombinedProposal {
            replicas: None,
            metric: String::new(),
            failure: Some(failure),
        }
    }
}

impl AutoscalerController {
    async fn scale(
        &self,
        scaler: &CachedAutoscaler,
        status: &mut AutoscalerStatus,
    ) -> Result<(), ScalingFailure> {
        let spec = &scaler.spec;
        let namespace = scaler.metadata.namespace.as_str();
        let target = self.target(namespace, &spec.scale_target_ref).await;

        let (resource, scale) = target.map_err(|why| {
            let text = format!("the HPA controller was unable to get the target's current scale: {why}");
            status.set("AbleToScale", false, "FailedGetScale", &text);
            ("FailedGetScale", why)
        })?;

        let text = "the HPA controller was able to get the target's current scale";
        status.set("AbleToScale", true, "SucceededGetScale", text);
        let current = replicas(&scale, "spec");
        status.forget_metrics();
        let now = controller_runtime::clock::now();
        self.history(scaler, |history| history.begin(current, now));

        if current == 0 && !zero::is_intended(&scaler.tree) {
            let text = "scaling is disabled since the replica count of the target is zero";
            status.set("ScalingActive", false, "ScalingDisabled", text);
            status.counts(0, 0);
            return Ok(());
        }

        let (wanted, reason, failure) = if current > spec.max_replicas {
            (
                spec.max_replicas,
                "Current number of replicas above Spec.MaxReplicas".to_owned(),
                None,
            )
        } else if current < minimum(spec) {
            (
                minimum(spec),
                "Current number of replicas below Spec.MinReplicas".to_owned(),
                None,
            )
        } else {
            let proposed = self.propose(scaler, &scale, status).await;

            let Some(replicas) = proposed.replicas else {
                status.counts(current, status.desired());
                return proposed.failure.map_or(Ok(()), Err);
            };

            let reason = if replicas > current {
                format!("{} above target", proposed.metric)
            } else {
                "All metrics below target".to_owned()
            };

            let window = self.settings.downscale_window;
            let limited = self.history(scaler, |history| {
                history.limit(spec, window, current, replicas, now)
            });
            status.verdict("AbleToScale", limited.able);
            status.verdict("ScalingLimited", limited.limited);
            (limited.replicas, reason, proposed.failure)
        };

        if wanted != current && (wanted > 0 || zero::is_intended(&scaler.tree)) {
            self.rescale(scaler, (&resource, &scale), (wanted, &reason), status)
                .await?;

            self.history(scaler, |history| {
                history.changed(wanted - current, spec.behavior.as_ref(), now)
            });
        }

        zero::note(&scaler.tree, wanted, status);
        status.counts(current, wanted);
        failure.map_or(Ok(()), Err)
    }

    /// The generation that the status names. An autoscaler from before the gate has none until its spec changes.
    fn generation(&self, scaler: &CachedAutoscaler) -> Option<i64> {
        let generation = scaler.metadata.generation;
        let is_counted = self.gates.enables(GatedBehavior::CountAutoscalerGenerations);

        (is_counted && generation > 0).then_some(generation)
    }

    /// Writes the status if it has changed.
    async fn write_status(
        &self,
        scaler: &CachedAutoscaler,
        status: AutoscalerStatus,
    ) -> Result<(), kube::Error> {
        let Some(object) = status.into_object(&scaler.tree) else {
            return Ok(());
        };

        let key = scaler.metadata.key();
        let path = key.path().status();
        let written = self.client.update(&resources::AUTOSCALERS, path, &object).await?;

        self.status_written.wrote(
            &key,
            written.metadata.position(),
            controller_runtime::clock::now(),
        );

        Ok(())
    }

    fn history<T>(&self, scaler: &CachedAutoscaler, change: impl FnOnce(&mut ScalingHistory) -> T) -> T {
        let mut histories = self.histories.lock();
        change(histories.entry(scaler.metadata.key()).or_default())
    }

    /// Reads the scale of a target.
    async fn target(
        &self,
        namespace: &str,
        target: &CrossVersionObjectReference,
    ) -> Result<(ResourceType, Value), String> {
        let resource = resource_of(&self.client, target).await?;

        let scale = self
            .client
            .get_path(&resource.path(ObjectPath::namespaced(namespace, &target.name).subresource("scale")))
            .await;

        Ok((resource, scale.map_err(|error| failure::message(&error))?))
    }

    async fn rescale(
        &self,
        scaler: &CachedAutoscaler,
        (resource, scale): (&ResourceType, &Value),
        (replicas, reason): (i32, &str),
        status: &mut AutoscalerStatus,
    ) -> Result<(), ScalingFailure> {
        if let Err(error) = self.write_scale(scaler, (resource, scale), replicas).await {
            let why = failure::message(&error);
            let text = format!("the HPA controller was unable to update the target scale: {why}");
            status.set("AbleToScale", false, "FailedUpdateScale", &text);

            return Err((
                "FailedRescale",
                format!("New size: {replicas}; reason: {reason}; error: {why}"),
            ));
        }

        let text = format!("the HPA controller was able to update the target scale to {replicas}");
        status.set("AbleToScale", true, "SucceededRescale", &text);
        let change = replicas.cmp(&self::replicas(scale, "spec"));
        status.rescaled(change, controller_runtime::clock::now());
        let text = format!("New size: {replicas}; reason: {reason}");
        self.event(scaler, EventType::Normal, "SuccessfulRescale", text);
        Ok(())
    }

    /// Writes the number of replicas. Other controllers change the status of the target at the same time, so a
    /// conflict is no failure.
    async fn write_scale(
        &self,
        scaler: &CachedAutoscaler,
        (resource, scale): (&ResourceType, &Value),
        replicas: i32,
    ) -> Result<(), kube::Error> {
        let namespace = scaler.metadata.namespace.as_str();
        let name = scaler.spec.scale_target_ref.name.as_str();
        let mut scale = scale.clone();

        for attempt in 1.. {
            scale["spec"]["replicas"] = json!(replicas);

            match self
                .client
                .update(
                    resource,
                    ObjectPath::namespaced(namespace, name).subresource("scale"),
                    &scale,
                )
                .await
            {
                Err(error) if failure::is_conflict(&error) && attempt < WRITES_MAX => {
                    scale = self
                        .client
                        .get_path(
                            &resource.path(ObjectPath::namespaced(namespace, name).subresource("scale")),
                        )
                        .await?;
                }
                written => return written.map(drop),
            }
        }

        Ok(())
    }

    /// Evaluates all metrics. If some fail, the others can only add replicas.
    async fn propose(
        &self,
        scaler: &CachedAutoscaler,
        scale: &Value,
        status: &mut AutoscalerStatus,
    ) -> CombinedProposal {
        let pods = match self.pods(scaler, scale, status).await {
            Ok(pods) => pods,
            Err(why) => return CombinedProposal::failed(("FailedComputeMetricsReplicas", why)),
        };

        let question = MetricQuery {
            client: &self.client,
            settings: &self.settings,
            namespace: &scaler.metadata.namespace,
            selector: str_at(scale, "status.selector"),
            pods: &pods,
            wanted: replicas(scale, "spec"),
            current: replicas(scale, "status"),
            tolerance: tolerance(&scaler.spec, self.settings.tolerance),
        };

        let metrics = &scaler.spec.metrics;
        let mut best = None::<(i32, String)>;
        let mut failed = Vec::new();
        let mut current = Vec::new();

        for metric in metrics {
            let began = Instant::now();
            let answer = question.ask(metric).await;
            let change = answer
                .as_ref()
                .ok()
                .map(|answer| answer.replicas.cmp(&question.wanted));
            self.monitor.computed(metric, change, began.elapsed());

            match answer {
                Ok(answer) => {
                    current.push(answer.status);

                    if best.as_ref().is_none_or(|(most, _)| answer.replicas > *most) {
                        best = Some((answer.replicas, answer.metric));
                    }
                }
                Err(problem) => {
                    self.event(scaler, EventType::Warning, problem.reason, problem.why.clone());
                    current.push(json!({ "type": "" }));
                    failed.push(problem);
                }
            }
        }

        status.metrics(current);

        let failure = failed.first().map(|first| {
            let bad = failed.len();
            let all = metrics.len();
            let first = &first.whole;
            let text = format!("invalid metrics ({bad} invalid out of {all}), first error is: {first}");
            ("FailedComputeMetricsReplicas", text)
        });

        let enough = best.filter(|(most, _)| failed.is_empty() || *most >= question.wanted);

        let Some((replicas, metric)) = enough else {
            if let Some(MetricError { reason, why, .. }) = failed.first() {
                let text = format!("the HPA was unable to compute the replica count: {why}");
                status.set("ScalingActive", false, reason, &text);
            }

            return CombinedProposal {
                replicas: None,
                metric: String::new(),
                failure,
            };
        };

        let text = format!("the HPA was able to successfully calculate a replica count from {metric}");
        status.set("ScalingActive", true, "ValidMetricFound", &text);

        CombinedProposal {
            replicas: Some(replicas),
            metric,
            failure,
        }
    }

    /// The pods of the target. An error if another autoscaler has one of them too.
    async fn pods(
        &self,
        scaler: &CachedAutoscaler,
        scale: &Value,
        status: &mut AutoscalerStatus,
    ) -> Result<Vec<Pod>, String> {
        let text = str_at(scale, "status.selector");

        if text.is_empty() {
            let why = "selector is required";
            self.event(scaler, EventType::Warning, "SelectorRequired", why.to_owned());
            let text = "the HPA target's scale is missing a selector";
            status.set("ScalingActive", false, "InvalidSelector", text);
            return Err(why.to_owned());
        }

        let mut refuse = |reason: &str, why: String| {
            self.event(scaler, EventType::Warning, reason, why.clone());
            status.set("ScalingActive", false, reason, &why);
            why
        };

        let selector = ParsedLabelSelector::parse(text).map_err(|error| {
            let what = "couldn't convert selector into a corresponding internal selector object";
            refuse("InvalidSelector", format!("{what}: {error}"))
        })?;

        let namespace = &scaler.metadata.namespace;

        let pods = self
            .client
            .list::<Pod>(&resources::PODS, namespace, &[("labelSelector", text)])
            .await;

        let pods = pods.map_err(|error| {
            format!(
                "unable to get pods while calculating replica count: {}",
                failure::message(&error)
            )
        })?;

        let users = self.select(scaler.metadata.key(), selector, &pods.items);

        if users.len() > 1 {
            let users: Vec<String> = users
                .iter()
                .map(|user| format!("{{{} {}}}", user.name, user.namespace))
                .collect();

            let users = users.join(" ");
            let why = format!("pods by selector {text} are controlled by multiple HPAs: [{users}]");
            return Err(refuse("AmbiguousSelector", why));
        }

        Ok(pods.items)
    }

    /// Keeps the selector of an autoscaler, and returns all autoscalers that select one of the pods.
    fn select(&self, scaler: ObjectKey, selector: ParsedLabelSelector, pods: &[Pod]) -> Vec<ObjectKey> {
        let mut selectors = self.selectors.lock();
        let namespace = scaler.namespace.clone();
        selectors.insert(scaler, selector);

        let selects = |selector: &ParsedLabelSelector| {
            let matches =
                |pod: &Pod| selector.matches(|key| pod.metadata.labels.get(key).map(String::as_str));

            pods.iter().any(matches)
        };

        let mine = selectors.iter().filter(|(key, _)| key.namespace == namespace);

        mine.filter(|(_, selector)| selects(selector))
            .map(|(key, _)| key.clone())
            .collect()
    }

    fn event(&self, scaler: &CachedAutoscaler, severity: EventType, reason: &str, message: String) {
        let regarding = ObjectReference::new(&resources::AUTOSCALERS, &scaler.metadata);
        self.recorder.event(regarding, severity, reason, message);
    }
}

/// The number of replicas in a part of the scale.
fn replicas(scale: &Value, part: &str) -> i32 {
    scale[part]["replicas"]
        .as_i64()
        .and_then(|count| i32::try_from(count).ok())
        .unwrap_or(0)
}

fn tolerance(spec: &AutoscalerSpec, default: f64) -> ScalingTolerance {
    let of = |text: Option<&String>| {
        let value = text.and_then(|text| quantity::Quantity::parse(text).ok());
        value.map_or(default, |value| value.as_f64())
    };

    let behavior = spec.behavior.as_ref();

    ScalingTolerance {
        up: of(behavior.and_then(|behavior| behavior.scale_up.tolerance.as_ref())),
        down: of(behavior.and_then(|behavior| behavior.scale_down.tolerance.as_ref())),
    }
}
