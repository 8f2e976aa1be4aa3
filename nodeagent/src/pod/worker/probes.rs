//! Starts and ends the probes of a pod's containers, and records their verdicts.
//!
//! Upstream: `pkg/kubelet/prober`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::PodWorker;
use crate::model::observed::ObservedContainer;
use crate::model::probe::ProbeType;
use crate::model::spec;
use crate::pod::plan::PodGoal;
use crate::pod::worker_state::FailedProbe;
use crate::probe;
use crate::probe::attempt::ProbedContainer;
use crate::probe::task::{ProbeVerdict, ProbeWorker, ProbeWorkerInputs};

impl PodWorker {
    pub(super) fn on_verdict(&mut self, verdict: ProbeVerdict) {
        let ProbeVerdict { id, kind, good } = verdict;

        match (kind, good) {
            (ProbeType::Readiness, _) => {
                self.worker_state.ready.insert(id, good);
            }
            (ProbeType::Startup, true) => {
                self.worker_state.started.insert(id, true);
            }
            (ProbeType::Startup, false) => {
                self.worker_state.unhealthy.insert(id, FailedProbe::Startup);
            }
            (ProbeType::Liveness, true) => {}
            (ProbeType::Liveness, false) => {
                self.worker_state.unhealthy.insert(id, FailedProbe::Liveness);
            }
        }
    }

    /// Starts and ends probe tasks, so that each probe that is due has one.
    pub(super) fn sync_probes(&mut self, pod: &Arc<Pod>, goal: PodGoal) {
        let observed = Arc::clone(&self.observed);

        let is_due = |id: &str, kind: ProbeType| {
            let running = observed.running().any(|container| container.id == id);
            running && (goal == PodGoal::Run || kind == ProbeType::Readiness)
        };

        self.probes.retain(|(id, kind), _| is_due(id, *kind));

        for ((id, kind), task) in &mut self.probes {
            if *kind == ProbeType::Readiness && self.worker_state.ready.get(id) != Some(&true) {
                task.on_pod(pod);
            }
        }

        for running in observed.running() {
            let Some((role, container)) = spec::container(pod, &running.name) else {
                continue;
            };

            let container = container.as_ref();

            if matches!(role, spec::ContainerType::Init | spec::ContainerType::Ephemeral)
                || self.worker_state.in_hook.contains(&running.id)
            {
                continue;
            }

            let started = container.startup_probe.is_none()
                || self.worker_state.started.get(&running.id) == Some(&true);

            for kind in ProbeType::ALL {
                let Some(question) = kind.of(container) else {
                    continue;
                };

                let turn = started != (kind == ProbeType::Startup);
                let key = (running.id.clone(), kind);

                if !turn || !is_due(&running.id, kind) || self.probes.contains_key(&key) {
                    continue;
                }

                let task = self.spawn_probe(pod, running, container, kind, question);
                self.probes.insert(key, task);
            }
        }

        debug_assert!(
            goal == PodGoal::Run || self.probes.keys().all(|(_, kind)| *kind == ProbeType::Readiness),
            "only readiness is probed while a pod ends"
        );
    }

    fn spawn_probe(
        &self,
        pod: &Arc<Pod>,
        running: &ObservedContainer,
        container: &k8s_openapi::api::core::v1::Container,
        kind: ProbeType,
        probe: &k8s_openapi::api::core::v1::Probe,
    ) -> ProbeWorker {
        let ips = self
            .observed
            .sandboxes
            .first()
            .map(|sandbox| sandbox.ips.clone())
            .unwrap_or_default();

        let downward_values = self.context.downward_values(pod, &ips);

        probe::task::spawn(ProbeWorkerInputs {
            pod: Arc::clone(pod),
            subject: ProbedContainer {
                runtime: Arc::clone(&self.context.runtime),
                id: running.id.clone(),
                container: container.clone(),
                pod_ip: downward_values.pod_ips.first().cloned().unwrap_or_default(),
            },
            kind,
            probe: probe.clone(),
            started: running.started.unwrap_or(running.created),
            is_inherited: jiff::Timestamp::now()
                .duration_since(running.created)
                .unsigned_abs()
                > self.began.elapsed(),
            recorder: self.context.recorder.clone(),
            verdicts: self.verdict_sender.clone(),
            results: self.context.options.metrics.probe(pod, &container.name, kind),
            pauses: self.context.pauses.clone(),
        })
    }
}
