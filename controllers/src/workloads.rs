//! Starts the controllers of workloads, which share caches.

use controller_runtime::{Cache, WatchSource};

use crate::history::ControllerRevision;
use crate::views::batch::{CronJob, Job};
use crate::views::{Deployment, Node, Pod, ReplicaSet, StatefulSet, StorageBinding, WithText, WithTree};
use crate::{
    ControllerContext, ControllerName, cronjob, daemonset, deployment, disruption, job, replicaset,
    resources, statefulset,
};

/// The caches that these controllers share with others.
pub(crate) struct WorkloadCaches<'a> {
    pub(crate) pods: &'a Cache<Pod>,
    pub(crate) nodes: &'a Cache<Node>,
    pub(crate) claims: &'a Cache<WithTree<StorageBinding>>,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    caches: &WorkloadCaches<'_>,
    wanted: &dyn Fn(ControllerName) -> bool,
) {
    let pods = caches.pods;
    let stateful_sets = Cache::<WithText<StatefulSet>>::new();
    let controllers = Cache::<WithText<ReplicaSet>>::new();
    let sets = Cache::<WithText<ReplicaSet>>::new();
    let deployments = Cache::<WithText<Deployment>>::new();

    let has_budgets = wanted(ControllerName::Disruption);

    if has_budgets {
        let workloads = disruption::start(context, pods);
        workloads.watch(&stateful_sets, |set| set.spec.replicas);
        workloads.watch(&controllers, |controller| controller.spec.replicas);
        workloads.watch(&sets, |set| set.spec.replicas);
        workloads.watch(&deployments, |deployment| deployment.spec.replicas);
    }

    start_sets(context, caches, &stateful_sets, wanted);

    if has_budgets || wanted(ControllerName::StatefulSet) {
        context.follow(&stateful_sets, WatchSource::all(&resources::STATEFUL_SETS));
    }

    if wanted(ControllerName::ReplicaSet) {
        replicaset::start(context, &replicaset::REPLICA_SETS, &sets, pods);
    }

    if wanted(ControllerName::Deployment) {
        deployment::start(context, &deployments, &sets, pods);
    }

    if has_budgets || wanted(ControllerName::Deployment) {
        context.follow(&deployments, WatchSource::all(&resources::DEPLOYMENTS));
    }

    if has_budgets || wanted(ControllerName::ReplicaSet) || wanted(ControllerName::Deployment) {
        context.follow(&sets, WatchSource::all(&resources::REPLICA_SETS));
    }

    if wanted(ControllerName::ReplicationController) {
        replicaset::start(context, &replicaset::REPLICATION_CONTROLLERS, &controllers, pods);
    }

    if has_budgets || wanted(ControllerName::ReplicationController) {
        context.follow(
            &controllers,
            WatchSource::all(&resources::REPLICATION_CONTROLLERS),
        );
    }

    let jobs = Cache::<WithText<Job>>::new();

    if wanted(ControllerName::Job) {
        job::start(context, &jobs, pods);
    }

    if wanted(ControllerName::CronJob) {
        let cronjobs = Cache::<WithText<CronJob>>::new();
        cronjob::start(context, &cronjobs, &jobs);
        context.follow(&cronjobs, WatchSource::all(&resources::CRON_JOBS));
    }

    if wanted(ControllerName::Job) || wanted(ControllerName::CronJob) {
        context.follow(&jobs, WatchSource::all(&resources::JOBS));
    }
}

/// Starts the controllers that keep the history of their workloads in ControllerRevisions.
fn start_sets(
    context: &mut ControllerContext<'_>,
    caches: &WorkloadCaches<'_>,
    stateful_sets: &Cache<WithText<StatefulSet>>,
    wanted: &dyn Fn(ControllerName) -> bool,
) {
    let revisions = Cache::<ControllerRevision>::new();

    if wanted(ControllerName::StatefulSet) {
        statefulset::start(context, stateful_sets, caches.pods, caches.claims, &revisions);
    }

    if wanted(ControllerName::DaemonSet) {
        daemonset::start(context, caches.pods, caches.nodes, &revisions);
    }

    if wanted(ControllerName::StatefulSet) || wanted(ControllerName::DaemonSet) {
        context.follow(&revisions, WatchSource::all(&resources::CONTROLLER_REVISIONS));
    }
}
