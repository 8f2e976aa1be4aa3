//! Starts and ends the probes of a pod's containers, and records their verdicts.
//!
//! Upstream: `pkg/kubelet/prober`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::Worker;
use crate::model::observed::Container;
use crate::model::probe::Kind;
use crate::model::spec;
use crate::pod::memory::FailedProbe;
use crate::pod::plan::Goal;
use crate::probe;
use crate::probe::attempt::ProbedContainer;
use crate::probe::task::{Task, TaskInputs, Verdict};

impl Worker {
    pub(super) fn on_verdict(&mut self, verdict: Verdict) {
        let Verdict { id, kind, good } = verdict;
        match (kind, good) {
            (Kind::Readiness, _) => {
                self.memory.ready.insert(id, good);
            }
            (Kind::Startup, true) => {
                self.memory.started.insert(id, true);
            }
            (Kind::Startup, false) => {
                self.memory.unhealthy.insert(id, FailedProbe::Startup);
            }
            (Kind::Liveness, true) => {}
            (Kind::Liveness, false) => {
                self.memory.unhealthy.insert(id, FailedProbe::Liveness);
            }
        }
    }

    /// Starts and ends probe tasks, so that each probe that is due has one.
    pub(super) fn sync_probes(&mut self, pod: &Arc<Pod>, goal: Goal) {
        let observed = Arc::clone(&self.observed);
        let is_due = |id: &str, kind: Kind| {
            let running = observed.running().any(|container| container.id == id);
            running && (goal == Goal::Run || kind == Kind::Readiness)
        };
        self.probes.retain(|(id, kind), _| is_due(id, *kind));
        for ((id, kind), task) in &mut self.probes {
            if *kind == Kind::Readiness && self.memory.ready.get(id) != Some(&true) {
                task.on_pod(pod);
            }
        }
        for running in observed.running() {
            let Some((role, container)) = spec::container(pod, &running.name) else { continue };
            let container = container.as_ref();
            if matches!(role, spec::Role::Init | spec::Role::Ephemeral)
                || self.memory.in_hook.contains(&running.id)
            {
                continue;
            }
            let started =
                container.startup_probe.is_none() || self.memory.started.get(&running.id) == Some(&true);
            for kind in Kind::ALL {
                let Some(question) = kind.of(container) else { continue };
                let turn = started != (kind == Kind::Startup);
                let key = (running.id.clone(), kind);
                if !turn || !is_due(&running.id, kind) || self.probes.contains_key(&key) {
                    continue;
                }
                let task = self.spawn_probe(pod, running, container, kind, question);
                self.probes.insert(key, task);
            }
        }
        debug_assert!(
            goal == Goal::Run || self.probes.keys().all(|(_, kind)| *kind == Kind::Readiness),
            "only readiness is probed while a pod ends"
        );
    }

    fn spawn_probe(
        &self,
        pod: &Arc<Pod>,
        running: &Container,
        container: &k8s_openapi::api::core::v1::Container,
        kind: Kind,
        probe: &k8s_openapi::api::core::v1::Probe,
    ) -> Task {
        let ips = self.observed.sandboxes.first().map(|sandbox| sandbox.ips.clone()).unwrap_or_default();
        let downward_values = self.shared.downward_values(pod, &ips);
        probe::task::spawn(TaskInputs {
            pod: Arc::clone(pod),
            subject: ProbedContainer {
                runtime: Arc::clone(&self.shared.runtime),
                id: running.id.clone(),
                container: container.clone(),
                pod_ip: downward_values.pod_ips.first().cloned().unwrap_or_default(),
            },
            kind,
            probe: probe.clone(),
            started: running.started.unwrap_or(running.created),
            is_inherited: jiff::Timestamp::now().duration_since(running.created).unsigned_abs()
                > self.began.elapsed(),
            recorder: self.shared.recorder.clone(),
            verdicts: self.verdicts.0.clone(),
            results: self.shared.options.metrics.probe(pod, &container.name, kind),
            pauses: self.shared.pauses.clone(),
        })
    }
}
