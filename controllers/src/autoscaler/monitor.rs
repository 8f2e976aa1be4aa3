//! The metrics that the controller reports about its own work.
//!
//! Upstream: `pkg/controller/podautoscaler/monitor`.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::Cache;
use values::metrics::MILLISECONDS;

use super::view::{AutoscalerSpec, HorizontalPodAutoscaler, MetricSpec};
use crate::ControllerMetrics;
use crate::metrics::{MetricDescriptor, real};
use crate::views::WithTree;

const RECONCILIATIONS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_reconciliations_total",
    help: "Number of reconciliations of autoscalers.",
    labels: &["action", "error"],
};

const RECONCILIATION_SECONDS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_reconciliation_duration_seconds",
    help: "Time to reconcile an autoscaler.",
    labels: &["action", "error"],
};

const COMPUTATIONS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_metric_computation_total",
    help: "Number of evaluations of a metric.",
    labels: &["action", "error", "metric_type"],
};

const COMPUTATION_SECONDS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_metric_computation_duration_seconds",
    help: "Time to read a metric and to compute its proposal.",
    labels: &["action", "error", "metric_type"],
};

const AUTOSCALERS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_num_horizontal_pod_autoscalers",
    help: "Number of autoscalers.",
    labels: &[],
};

const DESIRED_REPLICAS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_desired_replicas",
    help: "Number of replicas that the autoscaler wants.",
    labels: &["hpa_name", "namespace"],
};

const STALE_SKIPS: MetricDescriptor = MetricDescriptor {
    name: "horizontal_pod_autoscaler_controller_stale_sync_skips_total",
    help: "Number of reconciliations that were put off because the cache lacked the last status.",
    labels: &["group", "resource"],
};

/// Values of the label `error`.
const NO_ERROR: &str = "none";
const SPEC_ERROR: &str = "spec";
const INTERNAL_ERROR: &str = "internal";

type CachedAutoscaler = WithTree<HorizontalPodAutoscaler>;

pub(super) struct AutoscalerMonitor(ControllerMetrics);

impl AutoscalerMonitor {
    /// Also adds the gauges, which read the cache at each scrape.
    pub(super) fn new(metrics: &ControllerMetrics, scalers: &Cache<CachedAutoscaler>) -> AutoscalerMonitor {
        let counted = scalers.clone();
        metrics.gauge(&AUTOSCALERS, move || vec![(Vec::new(), real(counted.count()))]);

        let listed = scalers.clone();
        metrics.gauge(&DESIRED_REPLICAS, move || {
            listed.all().iter().map(desired_replicas).collect()
        });

        AutoscalerMonitor(metrics.clone())
    }

    /// `change` compares the new replicas with the earlier ones.
    pub(super) fn reconciled(
        &self,
        spec: &AutoscalerSpec,
        change: Ordering,
        has_failed: bool,
        took: Duration,
    ) {
        let is_version_invalid = spec.scale_target_ref.api_version.matches('/').count() > 1;

        let error = if !has_failed {
            NO_ERROR
        } else if is_version_invalid || spec.metrics.iter().any(lacks_source) {
            SPEC_ERROR
        } else {
            INTERNAL_ERROR
        };

        let labels = [action(change), error];
        self.0.count(&RECONCILIATIONS, &labels, 1);
        self.0.observe(
            &RECONCILIATION_SECONDS,
            &MILLISECONDS,
            &labels,
            took.as_secs_f64(),
        );
    }

    /// `change` compares the proposal of a metric with the replicas. It is `None` if the metric has failed.
    pub(super) fn computed(&self, metric: &MetricSpec, change: Option<Ordering>, took: Duration) {
        let error = match change {
            Some(_) => NO_ERROR,
            None if lacks_source(metric) => SPEC_ERROR,
            None => INTERNAL_ERROR,
        };

        let labels = [
            action(change.unwrap_or(Ordering::Equal)),
            error,
            metric.r#type.as_str(),
        ];
        self.0.count(&COMPUTATIONS, &labels, 1);
        self.0
            .observe(&COMPUTATION_SECONDS, &MILLISECONDS, &labels, took.as_secs_f64());
    }

    pub(super) fn skipped(&self) {
        self.0
            .count(&STALE_SKIPS, &["autoscaling", "horizontalpodautoscalers"], 1);
    }
}

fn desired_replicas(scaler: &Arc<CachedAutoscaler>) -> (Vec<String>, f64) {
    let labels = vec![scaler.metadata.name.clone(), scaler.metadata.namespace.clone()];
    let replicas = scaler.tree["status"]["desiredReplicas"].as_f64();

    (labels, replicas.unwrap_or(0.0))
}

fn action(change: Ordering) -> &'static str {
    match change {
        Ordering::Less => "scale_down",
        Ordering::Equal => "none",
        Ordering::Greater => "scale_up",
    }
}

fn lacks_source(metric: &MetricSpec) -> bool {
    metric.resource.is_none()
        && metric.container_resource.is_none()
        && metric.pods.is_none()
        && metric.object.is_none()
        && metric.external.is_none()
}
