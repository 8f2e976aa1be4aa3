//! The proxy's loop: changes of the watched objects are collected for a moment and then applied to the kernel in steps.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use controller_runtime::panics;
use futures::future::OptionFuture;
use node_problems::{NodeProblem, NodeProblems};
use tokio::time::Instant;

use super::backlog::SyncBacklog;
use super::reports::ServiceReporter;
use super::{RETRY, ServiceProxyOptions, dns_frontends};
use crate::balancer::ServiceExposures;
use crate::compile::nftables::TABLE;
use crate::diff::{AppliedFrontends, FrontendChange};
use crate::foreign::PodSet;
use crate::health::HealthServers;
use crate::host::{HostFault, NetworkMechanism, NetworkReadiness};
use crate::inputs::{COMPONENT, ProxyInputs};
use crate::kernel::{self, TableMonitor};
use crate::metrics::ProxyMetrics;
use crate::model::{Frontend, IpFamily, ServiceId};
use crate::proxier::Proxier;
use crate::watches::InputChanges;

/// How long changes are collected before they are applied together: long enough for the burst of a rollout, and short
/// enough that the delay does not matter.
const COALESCE: Duration = Duration::from_millis(10);
/// Rejections of all rules together on a working host, after which the Services are added in steps. That interrupts them for
/// a moment, so a passing fault must not cause it.
const RESETS_MAX: u32 = 3;

/// Where the results go, besides the kernel.
pub(super) struct SyncOutputs {
    /// `None` if another proxy implements Services, and has the ports.
    pub(super) health: Option<HealthServers>,
    pub(super) exposures: ServiceExposures,
    pub(super) reports: ServiceReporter,
}

pub(super) struct ServiceProxy<P> {
    node: String,
    has_services: bool,
    inputs: ProxyInputs,
    /// Frontends that belong to no Service object.
    fixed: Vec<Frontend>,
    applied: AppliedFrontends,
    backlog: SyncBacklog,
    proxier: P,
    pod_set: Option<PodSet>,
    /// Whether the kernel has what `applied` says.
    is_applied: bool,
    family: IpFamily,
    outputs: SyncOutputs,
    metrics: ProxyMetrics,
    problems: NodeProblems,
    verdict: Option<NetworkReadiness>,
}

impl<P: Proxier> ServiceProxy<P> {
    pub(super) fn new(
        options: &ServiceProxyOptions,
        inputs: ProxyInputs,
        proxier: P,
        outputs: SyncOutputs,
    ) -> Self {
        Self {
            node: options.node.clone(),
            has_services: options.has_services,
            inputs,
            fixed: dns_frontends(options),
            family: IpFamily::of(options.addresses[0]),
            outputs,
            applied: AppliedFrontends::default(),
            backlog: SyncBacklog::default(),
            proxier,
            pod_set: options.foreign_pods.clone().map(PodSet::new),
            is_applied: false,
            metrics: options.metrics.clone(),
            problems: options.problems.clone(),
            verdict: options.verdict.clone(),
        }
    }

    pub(super) async fn follow(mut self, mut watched: InputChanges) {
        let mut table = TableMonitor::of(TABLE, self.family);

        loop {
            let rejected = self
                .backlog
                .first_rejected()
                .map(|id| format!("{}/{}", id.namespace, id.name));

            self.problems
                .set_after_grace(NodeProblem::RejectedService, rejected);
            let due = self.backlog.due(Instant::now());

            let result = tokio::select! {
                is_open = watched.apply_next(&mut self.inputs) => {
                    if !is_open {
                        return;
                    }

                    tokio::time::sleep(COALESCE).await;
                    watched.apply_waiting(&mut self.inputs);

                    if !watched.are_complete() {
                        continue;
                    }

                    self.inputs.complete();
                    if self.is_applied { self.step().await } else { self.start().await }
                }
                Some(()) = OptionFuture::from(due.map(tokio::time::sleep_until)) => {
                    tokio::task::yield_now().await;
                    watched.apply_waiting(&mut self.inputs);
                    self.step().await
                }
                error = table.lost(), if self.is_applied && P::HAS_TABLE => Err(error),
                Some(()) = OptionFuture::from(self.pod_set.as_mut().map(PodSet::changed)), if self.is_applied => {
                    self.apply_pods().await
                }
                () = self.proxier.wait_for_work(), if self.is_applied => {
                    self.metrics.begin_update();
                    self.proxier.maintain().await
                }
            };

            if let Err(error) = result {
                self.recover(error, &mut watched).await;
            }

            self.end_update();
        }
    }

    fn end_update(&mut self) {
        self.metrics.end_update();
        self.metrics
            .set_backlog(self.backlog.services(), self.backlog.has_steps());
        self.metrics
            .set_without_local_backends(self.applied.without_local_backends());
        self.metrics
            .count_deleted_flows(self.proxier.take_deleted_flows());
    }

    /// Applies everything again until the kernel accepts it: first what it had accepted, and then the newest objects.
    async fn recover(&mut self, mut error: io::Error, watched: &mut InputChanges) {
        let mut rejections = 0;

        loop {
            tracing::warn!(%error, "failed to apply service rules, retrying");
            self.problems.note(NodeProblem::ServiceRules, &error);
            let was_applied = std::mem::take(&mut self.is_applied);
            self.metrics.failed();

            let fault = self
                .proxier
                .probe()
                .await
                .err()
                .map(|error| HostFault::of_probe(&error));

            rejections = if fault.is_some() || was_applied {
                0
            } else {
                rejections + 1
            };

            if let Some(verdict) = &self.verdict {
                verdict.report_attempt(NetworkMechanism::Services, fault, std::time::Instant::now());
            }

            tokio::time::sleep(if was_applied { COALESCE } else { RETRY }).await;
            watched.apply_waiting(&mut self.inputs);

            let attempt = match rejections {
                _ if was_applied => self.reset().await,
                ..RESETS_MAX => self.start().await,
                _ => {
                    self.forget_rules();
                    self.reset().await
                }
            };

            let Err(next) = attempt else { return self.collect() };
            error = next;
        }
    }

    /// Replaces the rules by those of all Services at once, so that the rules of an earlier run end without a gap.
    async fn start(&mut self) -> io::Result<()> {
        self.forget_rules();
        let changed = self.inputs.take_changed();
        self.metrics
            .queued(self.inputs.take_slice_changes(), changed.len());

        for id in &changed {
            let changes = self.changes(id);
            self.applied.record(changes);
        }

        self.reset().await?;
        self.publish(&changed);
        Ok(())
    }

    fn forget_rules(&mut self) {
        (self.applied, self.backlog) = Default::default();
        self.inputs.mark_all_changed();
    }

    /// Gives the kernel what `applied` says.
    async fn reset(&mut self) -> io::Result<()> {
        let began = Instant::now();
        self.metrics.begin_update();
        let all = self.applied.all();
        contained(self.proxier.reset(&self.fixed, &all)).await?;
        self.inputs.note_replaced_table();
        self.apply_pods().await?;

        // Before the first rules, the kernel may not have connection tracking.
        if P::HAS_TABLE {
            kernel::tune_connection_tracking();
        }

        if let Some(verdict) = &self.verdict {
            verdict.report_attempt(NetworkMechanism::Services, None, std::time::Instant::now());
        }

        self.metrics.synced(began.elapsed(), services(&all).len());
        self.is_applied = true;
        Ok(())
    }

    async fn step(&mut self) -> io::Result<()> {
        let began = Instant::now();
        self.metrics.begin_update();
        self.collect();
        let step = self.backlog.next(began);

        if let Err(error) = contained(self.proxier.change(&step.changes)).await {
            if let Some(id) = self.backlog.reject(step, Instant::now()) {
                self.outputs.reports.rejection(&self.inputs, &id, &error);
            }

            return Err(error);
        }

        let changed = services(&step.changes);
        self.backlog.accept(&step);
        self.applied.record(step.changes);
        self.metrics.synced(began.elapsed(), changed.len());
        self.publish(&changed);

        self.inputs
            .take_ages()
            .into_iter()
            .for_each(|age| self.metrics.changed(age));

        Ok(())
    }

    /// Adds the changed Services to the backlog. Those whose rules stay the same are published at once.
    fn collect(&mut self) {
        let mut changed = self.inputs.take_changed();

        for id in &changed {
            let changes = self.changes(id);
            self.backlog.set(id, changes);
        }

        self.metrics
            .queued(self.inputs.take_slice_changes(), self.backlog.services());
        changed.retain(|id| !self.backlog.has(id));
        self.publish(&changed);
    }

    /// After a panic, the Service keeps its rules.
    fn changes(&mut self, id: &ServiceId) -> Vec<FrontendChange> {
        let computed = || {
            self.outputs.reports.omissions(&self.inputs, id);
            self.applied.changes_of(id, self.inputs.frontends(id, &self.node))
        };

        let name = format_args!("{}/{}", id.namespace, id.name);

        self.has_services
            .then(|| panics::contain(COMPONENT, name, computed))
            .flatten()
            .unwrap_or_default()
    }

    /// Tells load balancers about the backends of these Services.
    fn publish(&mut self, changed: &BTreeSet<ServiceId>) {
        let SyncOutputs {
            health, exposures, ..
        } = &mut self.outputs;

        health
            .iter()
            .for_each(|health| health.set_leaving(self.inputs.is_leaving));

        for id in changed {
            let name = format_args!("{}/{}", id.namespace, id.name);

            let Some(exposure) = panics::contain(COMPONENT, name, || self.inputs.exposure(id)) else {
                continue;
            };

            let local = exposure.nodes.as_ref().and_then(|nodes| nodes.get(&self.node));

            if let Some(health) = health {
                let uid = self.inputs.uid(id).unwrap_or_default();
                health.set(id, uid, exposure.health_port, local.copied().unwrap_or(0));
            }

            exposures.set(id, exposure);
        }
    }

    async fn apply_pods(&mut self) -> io::Result<()> {
        self.metrics.begin_update();

        OptionFuture::from(self.pod_set.as_mut().map(PodSet::apply))
            .await
            .unwrap_or(Ok(()))
    }
}

/// A proxier is reset after an error, so a panic in it can count as a rejection.
async fn contained(work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let ended = panics::contained(COMPONENT, "", work).await;
    ended.unwrap_or_else(|| Err(io::Error::other("the proxy panicked; see the log above")))
}

fn services(changes: &[FrontendChange]) -> BTreeSet<ServiceId> {
    changes.iter().map(|change| change.service.clone()).collect()
}
