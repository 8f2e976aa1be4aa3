//! Controllers and scheduler: pure plans over views, through the Kubernetes API.
//!
//! Each controller consists of a pure plan, which turns a view into actions, and a shell, which reads caches,
//! plans and executes the actions with preconditions. This crate does not depend on the server or the store.
//! It uses the `kube` clients that the caller provides, and works with any API server. In a server, the
//! caller runs it only on the leader, and the transport rejects the writes of a former leader. A separate process
//! holds an [`Election`] first.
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
mod tests;

pub use certificates::{Certificates, RequestFacts};
pub use decoded_pods::DecodedPods;
pub use election::Election;
pub use metrics::Metrics;
pub use settings::Settings;
pub use tokens::Tokens;
pub use volumes::local_storage_class;

use std::sync::Arc;

use futures::future::BoxFuture;
use kinds::gates::Behavior;
use runtime::events::Style;
use runtime::{Cache, Client, Object, Queue, Recorder, Source};
use serde::de::DeserializeOwned;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// User name of the client that fills the shared caches. It needs permission to read everything.
pub const READER: &str = "system:kube-controller-manager";

/// A controller that can be switched on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Controller {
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

impl Controller {
    /// All controllers.
    pub const ALL: [Controller; 31] = [
        Controller::Namespace,
        Controller::ServiceAccount,
        Controller::ServiceAccountToken,
        Controller::RootCa,
        Controller::ClusterRoleAggregation,
        Controller::GarbageCollector,
        Controller::Deployment,
        Controller::ReplicaSet,
        Controller::ReplicationController,
        Controller::StatefulSet,
        Controller::DaemonSet,
        Controller::Job,
        Controller::CronJob,
        Controller::Disruption,
        Controller::Endpoints,
        Controller::NodeLifecycle,
        Controller::NodeIpam,
        Controller::PodGc,
        Controller::ServiceCidr,
        Controller::Certificates,
        Controller::ResourceQuota,
        Controller::StorageProtection,
        Controller::VolumeBinder,
        Controller::EphemeralVolume,
        Controller::AttachDetach,
        Controller::ResourceClaim,
        Controller::HorizontalPodAutoscaler,
        Controller::BootstrapSigner,
        Controller::TokenCleaner,
        Controller::PodGroupProtection,
        Controller::StorageVersionMigrator,
    ];
}

/// The default time without a report after which a node is not ready. Nodes report every 10 seconds.
pub const NODE_GRACE: jiff::SignedDuration = jiff::SignedDuration::from_secs(40);

/// Settings of the controllers.
#[derive(Debug, Clone)]
pub struct Options {
    /// The CA certificates with which pods verify the API server, as PEM.
    pub root_ca_pem: String,
    /// The addresses of pods, as one CIDR for each IP family.
    pub cluster_cidrs: Vec<String>,
    /// The certificate authority. Without it, the controller for certificates does not run.
    pub certificates: Option<Arc<dyn Certificates>>,
    /// The signer of service account tokens. Without it, the controller for these tokens does not run.
    pub tokens: Option<Arc<dyn Tokens>>,
    /// The controllers to run.
    pub controllers: Vec<Controller>,
    /// Time without a report after which a node is not ready.
    pub node_grace: jiff::SignedDuration,
    /// Limits and rates.
    pub settings: Settings,
    /// The feature gates of the cluster. The caller starts the controllers again when they change.
    pub gates: kinds::Gates,
    /// Where the controllers count their work.
    pub metrics: Metrics,
    /// The term of the leader on which the controllers run. Their Lease shows it.
    pub term: Option<u64>,
    /// Whether the caller holds the Lease after an election. Otherwise the controllers renew it.
    pub is_elected: bool,
    /// The nodes up to this position in the history of the server have had their event of registration.
    pub registered_until: u64,
    /// The pods that other parts of this process have decoded.
    pub pods: DecodedPods,
}

impl Options {
    /// Settings for all controllers with the default pod addresses.
    pub fn new(root_ca_pem: String) -> Options {
        Options {
            root_ca_pem,
            cluster_cidrs: vec!["10.244.0.0/16".to_owned()],
            certificates: None,
            tokens: None,
            controllers: Controller::ALL.to_vec(),
            node_grace: NODE_GRACE,
            settings: Settings::default(),
            gates: kinds::Gates::default(),
            metrics: Metrics::default(),
            term: None,
            is_elected: false,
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
    options: Options,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    let ended = wait(start(&client_for, &options, cancel));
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
    options: &Options,
    cancel: CancellationToken,
) -> JoinSet<()> {
    let mut starter = Starter {
        reader: Client::new(client_for(READER)),
        client_for: Box::new(|name: &str| {
            Client::new(client_for(&format!("system:serviceaccount:kube-system:{name}")))
        }),
        cancel,
        tasks: JoinSet::new(),
        metrics: options.metrics.clone(),
        settings: options.settings,
        uptime: uptime::Uptime::new(),
    };
    starter.metrics.clear();
    let wanted = |controller| options.controllers.contains(&controller);
    let namespaces = Cache::<views::Namespace>::new();
    let emptied = namespace::start(&mut starter, &namespaces, wanted(Controller::Namespace));
    start_accounts(&mut starter, options, &namespaces, &wanted);
    if wanted(Controller::ClusterRoleAggregation) {
        aggregation::start(&mut starter);
    }
    let parts = bootstrap::EnabledControllers {
        signer: wanted(Controller::BootstrapSigner),
        cleaner: wanted(Controller::TokenCleaner),
    };
    bootstrap::start(&mut starter, parts);
    let pods = Cache::<views::Pod>::new();
    let freed = if wanted(Controller::ResourceQuota) {
        quota::start(&mut starter, &pods)
    } else {
        quota::UsageListener::default()
    };
    if wanted(Controller::GarbageCollector) {
        garbage::start(&mut starter, emptied, freed);
    }
    let nodes = Cache::<views::Node>::new();
    let storage = protection::Storage::default();
    workloads::start(
        &mut starter,
        &workloads::Caches { pods: &pods, nodes: &nodes, claims: &storage.claims },
        &wanted,
    );
    if wanted(Controller::Endpoints) {
        endpoints::start(&mut starter, &pods, &nodes);
    }
    start_nodes(&mut starter, options, (&pods, &nodes), &wanted);
    if wanted(Controller::ServiceCidr) {
        service_cidr::start(&mut starter);
    }
    if let Some(authority) = options.certificates.clone().filter(|_| wanted(Controller::Certificates)) {
        certificates::start(&mut starter, authority);
    }
    if wanted(Controller::StorageProtection) && options.gates.enables(Behavior::ReportUnusedClaims) {
        protection::unused::start(&mut starter, &storage.claims, &pods);
    }
    start_storage(&mut starter, &storage, (&pods, &nodes), &wanted);
    if wanted(Controller::HorizontalPodAutoscaler) {
        autoscaler::start(&mut starter);
    }
    start_gated(&mut starter, options, &pods, &wanted);
    start_uptime(&mut starter, options);
    starter.follow(&nodes, Source::all(&resources::NODES));
    starter.spawn(options.pods.follow(&pods, starter.reader.clone(), starter.cancel.clone()));
    starter.follow(&namespaces, Source::all(&resources::NAMESPACES));
    starter.tasks
}

/// The renewals of the Lease show that the server works.
fn start_uptime(starter: &mut Starter<'_>, options: &Options) {
    let (client, cancel, uptime) = (starter.reader.clone(), starter.cancel.clone(), starter.uptime.clone());
    if options.is_elected {
        starter.spawn(Box::pin(async move {
            cancel.run_until_cancelled(uptime.follow_process()).await;
        }));
    } else {
        starter.spawn(lease::keep(client, "kube-controller-manager", options.term, Some(uptime), cancel));
    }
}

fn start_accounts(
    starter: &mut Starter<'_>,
    options: &Options,
    namespaces: &Cache<views::Namespace>,
    wanted: &dyn Fn(Controller) -> bool,
) {
    if wanted(Controller::ServiceAccount) {
        serviceaccount::start(starter, namespaces);
    }
    if let Some(signer) = options.tokens.clone().filter(|_| wanted(Controller::ServiceAccountToken)) {
        tokens::start(starter, signer, options.root_ca_pem.clone());
    }
    if wanted(Controller::RootCa) {
        rootca::start(starter, namespaces, options.root_ca_pem.clone());
    }
}

fn start_gated(
    starter: &mut Starter<'_>,
    options: &Options,
    pods: &Cache<views::Pod>,
    wanted: &dyn Fn(Controller) -> bool,
) {
    let gated = gated::GatedResources::default();
    if wanted(Controller::PodGroupProtection) {
        protection::start_groups(starter, &gated, pods);
    }
    if wanted(Controller::StorageVersionMigrator) {
        migration::start(starter, &gated);
    }
    if wanted(Controller::ResourceClaim) {
        claims::start(starter, &gated, pods);
    }
    if wanted(Controller::Certificates) {
        certificates::pods::start(starter, &gated);
    }
    if wanted(Controller::RootCa) {
        certificates::bundle::start(starter, &gated, options.root_ca_pem.clone());
    }
    gated.start(starter);
}

fn start_nodes(
    starter: &mut Starter<'_>,
    options: &Options,
    (pods, nodes): (&Cache<views::Pod>, &Cache<views::Node>),
    wanted: &dyn Fn(Controller) -> bool,
) {
    let has_lifecycle = wanted(Controller::NodeLifecycle);
    let ipam = wanted(Controller::NodeIpam)
        .then(|| node::start_ipam(starter, (pods, nodes), &options.cluster_cidrs, has_lifecycle));
    if has_lifecycle {
        node::start_lifecycle(starter, (pods, nodes), options, ipam);
    }
    if wanted(Controller::PodGc) {
        node::start_pod_gc(starter, pods, nodes);
    }
}

fn start_storage(
    starter: &mut Starter<'_>,
    storage: &protection::Storage,
    (pods, nodes): (&Cache<views::Pod>, &Cache<views::Node>),
    wanted: &dyn Fn(Controller) -> bool,
) {
    if wanted(Controller::StorageProtection) {
        protection::start(starter, storage, pods);
    }
    if wanted(Controller::VolumeBinder) {
        volumes::start(starter, storage, pods);
    }
    if wanted(Controller::EphemeralVolume) {
        ephemeral::start(starter, pods, &storage.claims);
    }
    if wanted(Controller::AttachDetach) {
        attachments::start(starter, storage, pods, nodes);
    }
    let needs_volumes = wanted(Controller::AttachDetach)
        || wanted(Controller::StorageProtection)
        || wanted(Controller::VolumeBinder);
    if needs_volumes || wanted(Controller::StatefulSet) || wanted(Controller::EphemeralVolume) {
        starter.follow(&storage.claims, Source::all(&resources::CLAIMS));
    }
    if needs_volumes {
        starter.follow(&storage.volumes, Source::all(&resources::VOLUMES));
    }
}

/// Starts the tasks of controllers, and gives them what they share.
struct Starter<'a> {
    /// The client of the reflectors.
    reader: Client,
    client_for: Box<dyn Fn(&str) -> Client + 'a>,
    cancel: CancellationToken,
    tasks: JoinSet<()>,
    metrics: Metrics,
    settings: Settings,
    uptime: uptime::Uptime,
}

impl Starter<'_> {
    /// A client with the identity of a controller.
    fn client(&self, controller: &str) -> Client {
        (self.client_for)(controller)
    }

    /// A recorder of core/v1 events.
    fn recorder(&self, client: &Client, component: &str) -> Recorder {
        Recorder::start(client.clone(), component, Style::Count, self.cancel.clone())
    }

    /// Starts to fill a cache. Its listeners must have been added before.
    fn follow<T: Object + DeserializeOwned>(&mut self, cache: &Cache<T>, source: Source) {
        self.spawn(cache.follow(self.reader.clone(), source, self.cancel.clone()));
    }

    /// Starts the workers of a controller as soon as the futures in `ready` are done, which wait for its
    /// caches.
    fn work<R: runtime::Reconcile>(
        &mut self,
        controller: Arc<R>,
        queue: Queue,
        workers: usize,
        ready: Vec<BoxFuture<'static, ()>>,
    ) {
        self.metrics.add(controller.name(), &queue);
        self.spawn(runtime::shell::run(controller, queue, workers, ready, self.cancel.clone()));
    }

    /// Starts a task. The future is boxed, so that the code of a task is compiled once.
    fn spawn(&mut self, task: BoxFuture<'static, ()>) {
        self.tasks.spawn(task);
    }
}
