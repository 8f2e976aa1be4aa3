//! The metrics of the controller for slices, and its events about hints.
//!
//! Upstream: `k8s.io/endpointslice/metrics`, `k8s.io/endpointslice/topologycache`.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::{Cache, EventRecorder, EventType, ObjectKey, ObjectReference};
use parking_lot::{Mutex, MutexGuard};

use super::slices::{self, EndpointSliceAction, FamilyPlan, HintOutcome};
use crate::metrics::{GaugeSamples, MetricDescriptor, real};
use crate::views::service::SliceMetadata;
use crate::views::{Service, WithText};
use crate::{ControllerMetrics, resources};

const SYNCS: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_syncs",
    help: "Number of times that the slices of a Service were compared with its pods.",
    labels: &["result"],
};

const CHANGES: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_changes",
    help: "Number of writes of slices.",
    labels: &["operation"],
};

const ADDED: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_endpoints_added_per_sync",
    help: "Number of endpoints that a Service got at once.",
    labels: &[],
};

const REMOVED: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_endpoints_removed_per_sync",
    help: "Number of endpoints that a Service lost at once.",
    labels: &[],
};

const ENDPOINT_BOUNDS: [f64; 15] = [
    2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1024.0, 2048.0, 4096.0, 8192.0, 16384.0, 32768.0,
];

const ENDPOINTS: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_endpoints_desired",
    help: "Number of endpoints that all Services should have.",
    labels: &[],
};

const SLICES: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_num_endpoint_slices",
    help: "Number of slices.",
    labels: &[],
};

const SLICES_NEEDED: MetricDescriptor = MetricDescriptor {
    name: "endpoint_slice_controller_desired_endpoint_slices",
    help: "Number of slices if each were filled.",
    labels: &[],
};

/// What the last plan for a Service has found.
#[derive(Default)]
struct SliceSummary {
    endpoints: usize,
    slices_needed: usize,
    /// By IP family.
    hints: BTreeMap<&'static str, HintOutcome>,
}

type SliceSummaries = Mutex<BTreeMap<ObjectKey, SliceSummary>>;

fn lock(summaries: &SliceSummaries) -> MutexGuard<'_, BTreeMap<ObjectKey, SliceSummary>> {
    summaries.lock()
}

fn single(number: usize) -> GaugeSamples {
    vec![(Vec::new(), real(number))]
}

/// Reports what the controller for slices plans and writes.
pub(super) struct SliceReporter {
    metrics: ControllerMetrics,
    recorder: EventRecorder,
    summaries: Arc<SliceSummaries>,
}

impl SliceReporter {
    pub(super) fn new(
        metrics: ControllerMetrics,
        recorder: EventRecorder,
        slices: Cache<WithText<SliceMetadata>>,
    ) -> SliceReporter {
        let summaries = Arc::<SliceSummaries>::default();
        let all = Arc::clone(&summaries);

        metrics.gauge(&ENDPOINTS, move || {
            single(lock(&all).values().map(|one| one.endpoints).sum())
        });

        let all = Arc::clone(&summaries);

        metrics.gauge(&SLICES_NEEDED, move || {
            single(lock(&all).values().map(|one| one.slices_needed).sum())
        });

        metrics.gauge(&SLICES, move || {
            single(slices.count_group(&crate::views::service::managed_by(slices::MANAGER)))
        });

        SliceReporter {
            metrics,
            recorder,
            summaries,
        }
    }

    /// Counts a plan, and records an event if the Service gets or loses its hints, or lacks them for another reason.
    pub(super) fn planned(&self, service: &Service, plans: &[FamilyPlan]) {
        let mut summary = SliceSummary::default();

        for plan in plans {
            summary.endpoints += plan.endpoints;
            summary.slices_needed += plan.slices_needed;

            summary
                .hints
                .extend(plan.hints.clone().map(|outcome| (plan.family, outcome)));

            self.metrics
                .observe(&ADDED, &ENDPOINT_BOUNDS, &[], real(plan.added));

            self.metrics
                .observe(&REMOVED, &ENDPOINT_BOUNDS, &[], real(plan.removed));
        }

        let before = lock(&self.summaries)
            .insert(service.metadata.key(), summary)
            .unwrap_or_default();

        for plan in plans {
            let (severity, text) = match (before.hints.get(plan.family), plan.hints.as_ref()) {
                (old, new) if old == new => continue,
                (_, Some(Ok(()))) => (EventType::Normal, "Topology Aware Hints has been enabled"),
                (_, Some(Err(reason))) => (EventType::Warning, reason.as_str()),
                (Some(Ok(())), None) => (EventType::Warning, "Topology Aware Hints has been disabled"),
                (_, None) => continue,
            };

            let reason = match severity {
                EventType::Normal => "TopologyAwareHintsEnabled",
                EventType::Warning => "TopologyAwareHintsDisabled",
            };

            self.event(
                service,
                severity,
                reason,
                format!("{text}, addressType: {}", plan.family),
            );
        }
    }

    pub(super) fn event(&self, service: &Service, severity: EventType, reason: &str, text: String) {
        self.recorder.event(
            ObjectReference::new(&resources::SERVICES, &service.metadata),
            severity,
            reason,
            text,
        );
    }

    pub(super) fn wrote(&self, action: &EndpointSliceAction) {
        let operation = match action {
            EndpointSliceAction::Create(_) => "create",
            EndpointSliceAction::Update { .. } => "update",
            EndpointSliceAction::Delete { .. } => "delete",
        };

        self.metrics.count(&CHANGES, &[operation], 1);
    }

    /// `result` is `success`, `stale` or `error`.
    pub(super) fn synced(&self, result: &str) {
        self.metrics.count(&SYNCS, &[result], 1);
    }

    pub(super) fn forget(&self, service: &ObjectKey) {
        lock(&self.summaries).remove(service);
    }
}
