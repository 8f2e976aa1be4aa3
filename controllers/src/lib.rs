//! The controllers and the scheduler, which act on a cluster through the Kubernetes API.
//!
//! [`run`] starts the controllers, and [`scheduler::run`] starts the scheduler. Most controllers have two parts. A pure
//! plan (`plan.rs`) turns a view of the cluster into actions. A reconcile function (`mod.rs`) builds that view from caches
//! and executes the actions with preconditions. Read `replicaset` first: it is a small example of both.
//!
//! | Subject | Modules |
//! | --- | --- |
//! | workloads | `deployment`, `replicaset`, `statefulset`, `daemonset`, `job`, `cronjob`, `autoscaler`, `disruption` |
//! | nodes and devices | [`scheduler`], `node`, `claims`, [`simulator`] |
//! | network | `endpoints`, `service_cidr` |
//! | storage | `volumes`, `attachments`, `ephemeral`, `protection` |
//! | credentials and roles | `serviceaccount`, `tokens`, `bootstrap`, `certificates`, `rootca`, `aggregation` |
//! | objects of any kind | `namespace`, `garbage`, `quota`, `migration` |
//! | shared by controllers | `views` (the fields that they read), `ownership`, `podcontrol`, `history` |
//!
//! This crate does not depend on the server or the store. It uses the `kube` clients that the caller provides, and works
//! with any API server. In a server, the caller runs it only on the leader, and the transport rejects the writes of a
//! former leader. A separate process first wins an election with [`LeaderElector`].
//!
//! Upstream: `cmd/kube-controller-manager/app`.

pub mod scheduler;
pub mod simulator;

mod aggregation;
mod attachments;
mod autoscaler;
mod bootstrap;
mod catalog;
mod certificates;
mod claims;
mod cronjob;
mod daemonset;
mod decoded_pods;
mod deployment;
mod disruption;
mod election;
mod endpoints;
mod ephemeral;
mod garbage;
mod gated;
mod hash;
mod history;
mod job;
mod late_start;
mod lease;
mod metrics;
mod migration;
mod namespace;
mod node;
mod ownership;
mod podcontrol;
mod protection;
mod quota;
mod replicaset;
mod resources;
mod rootca;
mod service_cidr;
mod serviceaccount;
mod settings;
mod statefulset;
mod tokens;
mod uptime;
mod views;
mod volumes;
mod workloads;

#[cfg(test)]
mod described;
#[cfg(test)]
mod tests;

pub use certificates::{CsrAuthority, CsrContents};
pub use decoded_pods::DecodedPods;
pub use election::LeaderElector;
pub use metrics::ControllerMetrics;
pub use settings::{AutoscalerSettings, ControllerSettings};
pub use tokens::TokenGenerator;
pub use volumes::local_storage_class;

use std::sync::Arc;

use controller_runtime::events::EventApi;
use controller_runtime::{Cache, Client, EventRecorder, ReflectedObject, WatchSource, WorkQueue};
use futures::future::BoxFuture;
use kinds::gates::GatedBehavior;
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// User name of the client that fills the shared caches. It needs permission to read everything.
pub const READER: &str = "system:kube-controller-manager";

/// A controller that can be switched on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ControllerName {
    /// Deletes the contents of terminating namespaces.
    Namespace,
    /// Creates the service account `default` in each namespace.
    ServiceAccount,
    /// Manages the Secrets with tokens of service accounts.
    ServiceAccountToken,
    /// Writes the ConfigMap with the cluster's CA certificates in each namespace.
    RootCa,
    /// Computes the rules of ClusterRoles with an aggregation rule.
    ClusterRoleAggregation,
    /// Deletes objects whose owners no longer exist.
    GarbageCollector,
    /// Rolls out Deployments.
    Deployment,
    /// Maintains the number of pods of ReplicaSets.
    ReplicaSet,
    /// Maintains the number of pods of ReplicationControllers.
    ReplicationController,
    /// Maintains the pods of StatefulSets.
    StatefulSet,
    /// Runs a pod of each DaemonSet on each node.
    DaemonSet,
    /// Runs Jobs to completion.
    Job,
    /// Creates the Jobs of CronJobs on schedule.
    CronJob,
    /// Computes how many pods may be evicted.
    Disruption,
    /// Writes the EndpointSlices and Endpoints objects of Services.
    Endpoints,
    /// Marks silent nodes as not ready, taints unhealthy nodes and evicts their pods.
    NodeLifecycle,
    /// Assigns ranges of pod addresses to nodes.
    NodeIpam,
    /// Deletes pods of deleted nodes, and old terminal pods.
    PodGc,
    /// Protects ServiceCIDRs that are in use.
    ServiceCidr,
    /// Approves, signs and cleans up CertificateSigningRequests.
    Certificates,
    /// Counts the usage of ResourceQuotas.
    ResourceQuota,
    /// Protects volumes, claims and their classes that are in use.
    StorageProtection,
    /// Binds claims to volumes.
    VolumeBinder,
    /// Creates the claims of ephemeral volumes.
    EphemeralVolume,
    /// Attaches CSI volumes to the nodes of their pods.
    AttachDetach,
    /// Creates and releases ResourceClaims, and evicts the pods of tainted devices.
    ResourceClaim,
    /// Changes the number of replicas with the usage of pods.
    HorizontalPodAutoscaler,
    /// Signs the ConfigMap `cluster-info` for new nodes.
    BootstrapSigner,
    /// Deletes expired bootstrap tokens.
    TokenCleaner,
    /// Protects PodGroups that have pods, if the server has them.
    PodGroupProtection,
    /// Executes StorageVersionMigrations, if the server has them.
    StorageVersionMigrator,
}

impl ControllerName {
    /// All controllers.
    pub const ALL: [ControllerName; 31] = [
        ControllerName::Namespace,
        ControllerName::ServiceAccount,
        ControllerName::ServiceAccountToken,
        ControllerName::RootCa,
        ControllerName::ClusterRoleAggregation,
        ControllerName::GarbageCollector,
        ControllerName::Deployment,
        ControllerName::ReplicaSet,
        ControllerName::ReplicationController,
        ControllerName::StatefulSet,
        ControllerName::DaemonSet,
        ControllerName::Job,
        ControllerName::CronJob,
        ControllerName::Disruption,
        ControllerName::Endpoints,
        ControllerName::NodeLifecycle,
        ControllerName::NodeIpam,
        ControllerName::PodGc,
        ControllerName::ServiceCidr,
        ControllerName::Certificates,
        ControllerName::ResourceQuota,
        ControllerName::StorageProtection,
        ControllerName::VolumeBinder,
        ControllerName::EphemeralVolume,
        ControllerName::AttachDetach,
        ControllerName::ResourceClaim,
        ControllerName::HorizontalPodAutoscaler,
        ControllerName::BootstrapSigner,
        ControllerName::TokenCleaner,
        ControllerName::PodGroupProtection,
        ControllerName::StorageVersionMigrator,
    ];
}

/// The default time without a report after which a node is not ready. Nodes report every 10 seconds.
pub const NODE_GRACE: jiff::SignedDuration = jiff::SignedDuration::from_secs(40);

/// Settings of the controllers.
#[derive(Debug, Clone)]
pub struct ControllerOptions {
    /// The CA certificates with which pods verify the API server, as PEM.
    pub root_ca_pem: String,
    /// The addresses of pods, as one CIDR for each IP family.
    pub cluster_cidrs: Vec<String>,
    /// The certificate authority. Without it, the controller for certificates does not run.
    pub certificates: Option<Arc<dyn CsrAuthority>>,
    /// The signer of service account tokens. Without it, the controller for these tokens does not run.
    pub tokens: Option<Arc<dyn TokenGenerator>>,
    /// The controllers to run.
    pub controllers: Vec<ControllerName>,
    /// Time without a report after which a node is not ready.
    pub node_grace: jiff::SignedDuration,
    /// Limits and rates.
    pub settings: ControllerSettings,
    /// The feature gates of the cluster. The caller starts the controllers again when they change.
    pub gates: kinds::FeatureGates,
    /// Where the controllers count their work.
    pub metrics: ControllerMetrics,
    /// The term of the leader on which the controllers run. Their Lease shows it.
    pub term: Option<u64>,
    /// Whether the caller holds the Lease after an election. Otherwise the controllers renew it.
    pub is_elected: bool,
    /// How often the controllers and the node in their process renew their Leases.
    pub lease_pace: controller_runtime::LeasePace,
    /// The nodes up to this position in the history of the server have had their event of registration.
    pub registered_until: u64,
    /// The pods that other parts of this process have decoded.
    pub pods: DecodedPods,
}

impl ControllerOptions {
    /// Settings for all controllers with the default pod addresses.
    pub fn new(root_ca_pem: String) -> ControllerOptions {
        ControllerOptions {
            root_ca_pem,
            cluster_cidrs: vec!["10.244.0.0/16".to_owned()],
            certificates: None,
            tokens: None,
            controllers: ControllerName::ALL.to_vec(),
            node_grace: NODE_GRACE,
            settings: ControllerSettings::default(),
            gates: kinds::FeatureGates::default(),
            metrics: ControllerMetrics::default(),
            term: None,
            is_elected: false,
            lease_pace: controller_runtime::LeasePace::default(),
            registered_until: 0,
            pods: DecodedPods::default(),
        }
    }
}

/// Runs the controllers until cancelled.
///
/// `client_for` is called with a user name: [`READER`] for the shared caches, and
/// `system:serviceaccount:kube-system:NAME` for each controller, with upstream's names and therefore
/// upstream's roles. The user agent of all clients should be `kube-controller-manager`, because it becomes
/// the name of the field manager.
///
/// Must be called inside a tokio runtime: the tasks start at the call.
pub fn run(
    client_for: impl Fn(&str) -> kube::Client,
    options: ControllerOptions,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    let tasks = start(&client_for, &options, cancel);
    let ended = wait(tasks);

    Box::pin(async move {
        ended.await;

        // The caches of the next term have other keys.
        options.metrics.clear();
    })
}

fn wait(mut tasks: JoinSet<()>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "controller task failed");
            }
        }
    })
}

fn start(
    client_for: &dyn Fn(&str) -> kube::Client,
    options: &ControllerOptions,
    cancel: CancellationToken,
) -> JoinSet<()> {
    let mut context = ControllerContext {
        reader: Client::new(client_for(READER)),
        client_for: Box::new(|name: &str| {
            Client::new(client_for(&format!("system:serviceaccount:kube-system:{name}")))
        }),
        cancel,
        tasks: JoinSet::new(),
        metrics: options.metrics.clone(),
        settings: options.settings,
        gates: options.gates,
        uptime: uptime::ClusterUptime::new(),
    };

    context.metrics.clear();

    let wanted = |controller| options.controllers.contains(&controller);
    let namespaces = Cache::<views::Namespace>::new();
    let pods = Cache::<views::Pod>::new();
    let namespace_listener = namespace::start(
        &mut context,
        &namespaces,
        &pods,
        wanted(ControllerName::Namespace),
    );
    start_accounts(&mut context, options, &namespaces, &wanted);

    if wanted(ControllerName::ClusterRoleAggregation) {
        aggregation::start(&mut context);
    }

    let bootstrap_controllers = bootstrap::BootstrapControllers {
        signer: wanted(ControllerName::BootstrapSigner),
        cleaner: wanted(ControllerName::TokenCleaner),
    };

    bootstrap::start(&mut context, bootstrap_controllers);

    let quota_listener = if wanted(ControllerName::ResourceQuota) {
        quota::start(&mut context, &pods)
    } else {
        quota::QuotaUsageListener::default()
    };

    if wanted(ControllerName::GarbageCollector) {
        garbage::start(&mut context, &pods, namespace_listener, quota_listener);
    }

    let nodes = Cache::<views::Node>::new();
    let storage = protection::StorageCaches::default();

    let workload_caches = workloads::WorkloadCaches {
        pods: &pods,
        nodes: &nodes,
        claims: &storage.claims,
    };

    workloads::start(&mut context, &workload_caches, &wanted);

    if wanted(ControllerName::Endpoints) {
        endpoints::start(&mut context, &pods, &nodes);
    }

    start_nodes(&mut context, options, &pods, &nodes, &wanted);

    if wanted(ControllerName::ServiceCidr) {
        service_cidr::start(&mut context);
    }

    if wanted(ControllerName::Certificates)
        && let Some(authority) = &options.certificates
    {
        certificates::start(&mut context, Arc::clone(authority));
    }

    if wanted(ControllerName::StorageProtection) && options.gates.enables(GatedBehavior::ReportUnusedClaims) {
        protection::unused::start(&mut context, &storage.claims, &pods);
    }

    start_storage(&mut context, &storage, &pods, &nodes, &wanted);

    if wanted(ControllerName::HorizontalPodAutoscaler) {
        autoscaler::start(&mut context);
    }

    start_gated(&mut context, options, &pods, &wanted);
    start_uptime(&mut context, options);

    // The shared caches are filled last, because each controller must have added its listeners before.
    context.follow(&nodes, WatchSource::all(&resources::NODES));
    let follow_pods = options
        .pods
        .follow(&pods, context.reader.clone(), context.cancel.clone());
    context.spawn(follow_pods);
    context.follow(&namespaces, WatchSource::all(&resources::NAMESPACES));

    context.tasks
}

/// The renewals of the Lease show that the server works.
fn start_uptime(context: &mut ControllerContext<'_>, options: &ControllerOptions) {
    let client = context.reader.clone();
    let cancel = context.cancel.clone();
    let uptime = context.uptime.clone();

    if options.is_elected {
        context.spawn(Box::pin(async move {
            cancel.run_until_cancelled(uptime.follow_process()).await;
        }));
    } else {
        context.spawn(lease::keep(
            client,
            "kube-controller-manager",
            options.term,
            options.lease_pace.clone(),
            Some(uptime),
            cancel,
        ));
    }
}

fn start_accounts(
    context: &mut ControllerContext<'_>,
    options: &ControllerOptions,
    namespaces: &Cache<views::Namespace>,
    wanted: &dyn Fn(ControllerName) -> bool,
) {
    if wanted(ControllerName::ServiceAccount) {
        serviceaccount::start(context, namespaces);
    }

    if wanted(ControllerName::ServiceAccountToken)
        && let Some(generator) = &options.tokens
    {
        tokens::start(context, Arc::clone(generator), options.root_ca_pem.clone());
    }

    if wanted(ControllerName::RootCa) {
        rootca::start(context, namespaces, options.root_ca_pem.clone());
    }
}

fn start_gated(
    context: &mut ControllerContext<'_>,
    options: &ControllerOptions,
    pods: &Cache<views::Pod>,
    wanted: &dyn Fn(ControllerName) -> bool,
) {
    let gated = gated::GatedResources::default();

    if wanted(ControllerName::PodGroupProtection) {
        protection::start_groups(context, &gated, pods);
    }

    if wanted(ControllerName::StorageVersionMigrator) {
        migration::start(context, &gated);
    }

    if wanted(ControllerName::ResourceClaim) {
        claims::start(context, &gated, pods);
    }

    if wanted(ControllerName::Certificates) {
        certificates::pods::start(context, &gated);
    }

    if wanted(ControllerName::RootCa) {
        certificates::bundle::start(context, &gated, options.root_ca_pem.clone());
    }

    gated.start(context);
}

fn start_nodes(
    context: &mut ControllerContext<'_>,
    options: &ControllerOptions,
    pods: &Cache<views::Pod>,
    nodes: &Cache<views::Node>,
    wanted: &dyn Fn(ControllerName) -> bool,
) {
    let has_lifecycle = wanted(ControllerName::NodeLifecycle);

    let ipam = if wanted(ControllerName::NodeIpam) {
        Some(node::start_ipam(
            context,
            (pods, nodes),
            &options.cluster_cidrs,
            has_lifecycle,
        ))
    } else {
        None
    };

    if has_lifecycle {
        node::start_lifecycle(context, (pods, nodes), options, ipam);
    }

    if wanted(ControllerName::PodGc) {
        node::start_pod_gc(context, pods, nodes);
    }
}

fn start_storage(
    context: &mut ControllerContext<'_>,
    storage: &protection::StorageCaches,
    pods: &Cache<views::Pod>,
    nodes: &Cache<views::Node>,
    wanted: &dyn Fn(ControllerName) -> bool,
) {
    if wanted(ControllerName::StorageProtection) {
        protection::start(context, storage, pods);
    }

    if wanted(ControllerName::VolumeBinder) {
        volumes::start(context, storage, pods);
    }

    if wanted(ControllerName::EphemeralVolume) {
        ephemeral::start(context, pods, &storage.claims);
    }

    if wanted(ControllerName::AttachDetach) {
        attachments::start(context, storage, pods, nodes);
    }

    let needs_volumes = wanted(ControllerName::AttachDetach)
        || wanted(ControllerName::StorageProtection)
        || wanted(ControllerName::VolumeBinder);

    if needs_volumes || wanted(ControllerName::StatefulSet) || wanted(ControllerName::EphemeralVolume) {
        context.follow(&storage.claims, WatchSource::all(&resources::CLAIMS));
    }

    if needs_volumes {
        context.follow(&storage.volumes, WatchSource::all(&resources::VOLUMES));
    }
}

/// Starts the tasks of controllers, and gives them what they share.
struct ControllerContext<'a> {
    /// The client of the reflectors.
    reader: Client,
    client_for: Box<dyn Fn(&str) -> Client + 'a>,
    cancel: CancellationToken,
    tasks: JoinSet<()>,
    metrics: ControllerMetrics,
    settings: ControllerSettings,
    gates: kinds::FeatureGates,
    uptime: uptime::ClusterUptime,
}

impl ControllerContext<'_> {
    /// A client with the identity of a controller.
    fn client(&self, controller: &str) -> Client {
        (self.client_for)(controller)
    }

    /// A recorder of core/v1 events.
    fn recorder(&self, client: &Client, component: &str) -> EventRecorder {
        EventRecorder::start(client.clone(), component, EventApi::Count, self.cancel.clone())
    }

    /// Starts to fill a cache. Its listeners must have been added before.
    fn follow<T: ReflectedObject + DeserializeOwned>(&mut self, cache: &Cache<T>, source: WatchSource) {
        self.spawn(cache.follow(self.reader.clone(), source, self.cancel.clone()));
    }

    /// Starts the workers of a controller as soon as the futures in `ready` are done, which wait for its
    /// caches.
    fn work<R: controller_runtime::Reconcile>(
        &mut self,
        controller: Arc<R>,
        queue: WorkQueue,
        workers: usize,
        ready: Vec<BoxFuture<'static, ()>>,
    ) {
        self.metrics.add(controller.name(), &queue);

        self.spawn(controller_runtime::controller::run(
            controller,
            queue,
            workers,
            ready,
            self.cancel.clone(),
        ));
    }

    /// Starts a task. The future is boxed, so that the code of a task is compiled once.
    fn spawn(&mut self, task: BoxFuture<'static, ()>) {
        self.tasks.spawn(task);
    }
}
