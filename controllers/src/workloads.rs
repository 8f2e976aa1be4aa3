//! Starts the controllers of workloads, which share caches.

use runtime::{Cache, Source};

use crate::history::Revision;
use crate::views::batch::{CronJob, Job};
use crate::views::{Binding, Deployment, Node, Pod, ReplicaSet, WithText, WithTree};
use crate::{
    Controller, Starter, cronjob, daemonset, deployment, disruption, job, replicaset, resources, statefulset,
};

/// The caches that these controllers share with others.
pub(crate) struct Caches<'a> {
    pub(crate) pods: &'a Cache<Pod>,
    pub(crate) nodes: &'a Cache<Node>,
    pub(crate) claims: &'a Cache<WithTree<Binding>>,
}

pub(crate) fn start(starter: &mut Starter<'_>, caches: &Caches<'_>, wanted: &dyn Fn(Controller) -> bool) {
    start_sets(starter, caches, wanted);
    let pods = caches.pods;
    let sets = Cache::<WithText<ReplicaSet>>::new();
    let deployments = Cache::<WithText<Deployment>>::new();
    if wanted(Controller::ReplicaSet) {
        replicaset::start(starter, &replicaset::REPLICA_SETS, &sets, pods);
    }
    if wanted(Controller::Deployment) {
        deployment::start(starter, &deployments, &sets, pods);
        starter.follow(&deployments, Source::all(&resources::DEPLOYMENTS));
    }
    if wanted(Controller::ReplicaSet) || wanted(Controller::Deployment) {
        starter.follow(&sets, Source::all(&resources::REPLICA_SETS));
    }
    if wanted(Controller::ReplicationController) {
        let controllers = Cache::<WithText<ReplicaSet>>::new();
        replicaset::start(starter, &replicaset::REPLICATION_CONTROLLERS, &controllers, pods);
        starter.follow(&controllers, Source::all(&resources::REPLICATION_CONTROLLERS));
    }
    let jobs = Cache::<WithText<Job>>::new();
    if wanted(Controller::Job) {
        job::start(starter, &jobs, pods);
    }
    if wanted(Controller::CronJob) {
        let cronjobs = Cache::<WithText<CronJob>>::new();
        cronjob::start(starter, &cronjobs, &jobs);
        starter.follow(&cronjobs, Source::all(&resources::CRON_JOBS));
    }
    if wanted(Controller::Job) || wanted(Controller::CronJob) {
        starter.follow(&jobs, Source::all(&resources::JOBS));
    }
    if wanted(Controller::Disruption) {
        disruption::start(starter, pods);
    }
}

/// Starts the controllers that keep the history of their workloads in ControllerRevisions.
fn start_sets(starter: &mut Starter<'_>, caches: &Caches<'_>, wanted: &dyn Fn(Controller) -> bool) {
    let revisions = Cache::<Revision>::new();
    if wanted(Controller::StatefulSet) {
        statefulset::start(starter, caches.pods, caches.claims, &revisions);
    }
    if wanted(Controller::DaemonSet) {
        daemonset::start(starter, caches.pods, caches.nodes, &revisions);
    }
    if wanted(Controller::StatefulSet) || wanted(Controller::DaemonSet) {
        starter.follow(&revisions, Source::all(&resources::CONTROLLER_REVISIONS));
    }
}
