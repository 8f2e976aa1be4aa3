//! The node agent: runs pods on a node through the container runtime interface (CRI).
//!
//! The agent is an ordinary client of the Kubernetes API. It registers its node, runs the pods that are bound to it,
//! and reports their status. It does not decide about placement and never accesses the store. Pure functions in
//! `pod` and `model` make every decision about a pod; the rest of the crate observes and acts.
//!
//! Start at [`run_with`], which starts all tasks. Then follow a pod: `pod::supervisor` admits it, `pod::worker` observes it,
//! `pod::plan` decides what to do, `pod::execute` does it, and `pod::report` sends its status.
//!
//! The modules form layers. A module imports only those in its own row and in the rows below.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `pod`, [`server`], [`check`] | one worker for each pod, which plans, acts and reports the status; the kubelet's HTTPS API; test pods |
//! | `node`, `statics`, `pressure`, `volume_commands`, `uninstall`, [`leftovers`] | the Node object, the pods that come from files, eviction, backups and moves of volumes, and the removal of a node |
//! | `volumes`, `hardware`, `registration` | the volumes and devices of a container, and the registration of their drivers |
//! | `gates` | the feature gates of the cluster |
//! | `context` | the state that all workers share |
//! | `evidence` | the logs and the peak usage that outlive a pod |
//! | `container`, `probe`, [`logs`], `host` | the configuration, probes and logs of a container; facts about the host |
//! | `options` | the settings that the caller passes in |
//! | `images`, `pause`, `plugins`, [`runtime`] | images, and the clients of the container runtime and of drivers |
//! | `metrics`, `usage`, `cgroups`, `pod_table` | metrics, resource usage and limits, and the pods that have a worker |
//! | `objects`, `events`, `state`, `settings` | API objects and events, the records that outlive a restart, the KubeletConfiguration |
//! | `model` | the specification and the observed state of a pod, as plain values |
//!
//! Upstream: `pkg/kubelet`.

mod cgroups;
pub mod check;
mod container;
mod context;
mod events;
mod evidence;
mod gates;
pub mod grpc;
mod hardware;
mod host;
mod images;
pub mod leftovers;
mod locks;
pub mod logs;
mod metrics;
mod model;
mod node;
mod objects;
mod options;
mod pause;
mod plugins;
mod pod;
mod pod_table;
mod pressure;
mod probe;
mod registration;
mod request;
pub mod runtime;
pub mod selinux;
pub mod server;
mod settings;
mod state;
mod statics;
mod tree;
mod uninstall;
mod usage;
mod volume_commands;
mod volumes;

pub use host::capacity::HostCapacity;
pub use images::{
    HOSTS_DIR, ImageFiles, ImageName, ImageSources, ManifestSource, PROVIDERS_DIR, PullLogin, RegistryTls,
};
pub use metrics::AgentMetrics;
pub use model::gates::NodeGates;
pub use node::cni::NETWORK as CNI_NETWORK;
pub use options::{
    AgentOptions, CapacityOverrides, HostCheck, MAX_PODS, NetworkGate, PodRules, ReservedResources,
    ServerTls, VolumeDisk,
};
pub use proto::cri::AuthConfig as RegistryLogin;
pub use settings::{KubeletConfiguration, SettingsError};
pub use uninstall::{UninstallError, uninstall};
pub use volumes::datasets::obstacle_to_sized_volumes;
pub use volumes::datasets::room::reserve_on;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::panics::retrying;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tasks::retry;
use tokio_util::sync::CancellationToken;

use cgroups::{CgroupDriver, Cgroups};
use context::AgentContext;
use events::NodeEventRecorder;
use evidence::EvidenceSender;
use host::facts::HostFacts;
use images::{ImagePuller, ImageSettings};
use objects::PodObjectCache;
use pod::supervisor;
use pod_table::PodTable;
use runtime::ContainerRuntime;
use state::StateDb;

/// Pause between two attempts to reach the container runtime. No pod starts before it answers, so the pause is short.
const RUNTIME_RETRY: Duration = Duration::from_millis(100);

/// The reason why the agent could not start.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A directory of the agent could not be created.
    #[error("cannot create directory {path}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Directory { path: PathBuf, source: std::io::Error },
    /// The HTTPS server could not be started.
    #[error("cannot start the HTTPS server on {address}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Serve {
        address: std::net::SocketAddr,
        source: server::AgentServerError,
    },
}

/// Runs the agent until `shutdown` is cancelled. Unless the host shuts down, containers keep running
/// afterwards, and the next agent on the same node adopts them.
pub fn run(
    client: kube::Client,
    options: AgentOptions,
    pod_rules: PodRules,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(async move {
        let cri_client = runtime::cri::CriClient::new(&options.runtime_endpoint);
        let runtime = Arc::new(cri_client.counting(options.metrics.clone()));

        run_with(client, runtime, options, pod_rules, shutdown).await
    })
}

/// Like [`run`], with another container runtime.
pub async fn run_with(
    client: kube::Client,
    runtime: Arc<dyn ContainerRuntime>,
    options: AgentOptions,
    pod_rules: PodRules,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    create_directories(&options)?;

    let pods = PodTable::default();
    options.metrics.set_node(&options.node_name, &pods);

    if let Some(tls) = &options.tls {
        options.metrics.set_certificate(&tls.certificate_pem);
    }

    let server = bind_server(&options).await?;
    let stop = shutdown.child_token();
    let host_stopping = options.host_stopping.clone();

    // After a panic, the workers of this agent must end before those of the next one begin.
    let _ending = stop.clone().drop_guard();

    let context = tokio::select! {
        context = build_context(client, runtime, options, pod_rules, &stop) => Arc::new(context),
        () = stop.cancelled() => return Ok(()),
        () = host_stopping.cancelled() => return Ok(()),
    };

    // All tasks run in one future, so that the port is closed when this function returns. The next agent can then bind it at once.
    let deadline = tokio::select! {
        () = Box::pin(run_tasks(&context, &pods, server, &stop)) => None,
        () = stop.cancelled() => None,
        deadline = pressure::shutdown::end_pods(&context, &pods) => deadline,
    };

    stop.cancel();

    if let Some(deadline) = deadline {
        pressure::shutdown::stop_containers(&context, &pods, deadline).await;
    }

    Ok(())
}

fn create_directories(options: &AgentOptions) -> Result<(), AgentError> {
    let create = |path: PathBuf| {
        tree::private_directory(&path).map_err(|source| AgentError::Directory { path, source })
    };

    // After the first start, an administrator may have opened the logs to a collector that does not run as root.
    let keeps_logs_mode = options.logs_dir.exists() && options.state_dir().exists();

    create(options.pods_dir.join("pods"))?;
    create(options.pods_dir.join(hardware::pod_resources::DIRECTORY))?;

    if !keeps_logs_mode {
        create(options.logs_dir.clone())?;
    }

    for name in registration::discovery::DIRECTORIES {
        create(options.pods_dir.join(name))?;
    }

    // Plugins in containers without privileges create their sockets there.
    if options.has_selinux {
        for name in registration::discovery::DIRECTORIES {
            selinux::label(&options.pods_dir.join(name), "container_file_t");
        }
    }

    Ok(())
}

/// Returns `None` for an agent without a certificate, which serves no HTTPS API.
async fn bind_server(options: &AgentOptions) -> Result<Option<server::AgentServer>, AgentError> {
    let Some(tls) = &options.tls else {
        return Ok(None);
    };

    let address = options.listen;
    let server = server::AgentServer::bind(address, tls)
        .await
        .map_err(|source| AgentError::Serve { address, source })?;

    Ok(Some(
        server.renewing(options.renewed_tls.clone(), options.metrics.clone()),
    ))
}

/// Runs all tasks of the agent. Most restart on their own after a panic. A panic in the supervisor, the server or the plugins
/// ends the agent, because their state is spread over many tasks; the caller then starts a new agent.
async fn run_tasks(
    context: &Arc<AgentContext>,
    pods: &PodTable,
    server: Option<server::AgentServer>,
    stop: &CancellationToken,
) {
    let port = server.as_ref().map(server::AgentServer::port);
    let post_hooks = boxed(volume_commands::recover(context));

    let serving = async {
        if let Some(server) = server {
            server.run(Arc::clone(context), pods.clone(), stop.clone()).await;
        }
    };

    let (labels, node_labels) = tokio::sync::watch::channel(None);

    // Static pods start while no API server answers.
    let (check_pods, added_pods) = tokio::sync::watch::channel(statics::Pods::new());
    let files = statics::Files::follow(context, added_pods, stop);
    let mirrors = statics::mirror::SharedMirrorView::default();

    let pod_tasks = async {
        context.images.prepare(&context.options.problems).await;
        pause::ensure(context.runtime.as_ref(), &context.state).await;

        let sources = supervisor::SupervisorSources {
            labels: node_labels,
            files,
            mirrors: mirrors.clone(),
        };

        supervisor::run(Arc::clone(context), pods.clone(), sources, stop.clone()).await;
    };

    let device_plugins = context.options.pods_dir.join("device-plugins");
    let options = &context.options;

    run_all([
        boxed(serving),
        post_hooks,
        boxed(run_cluster_tasks(context, port, &labels, stop)),
        boxed(pod_tasks),
        retried("static-pods", || {
            statics::mirror::run(Arc::clone(context), mirrors.clone(), stop.clone())
        }),
        retried("log-rotation", || {
            logs::rotate::run(
                context.runtime.as_ref(),
                &options.kubelet,
                pods.clone(),
                stop.clone(),
            )
        }),
        retried("usage", || options.metrics.clone().run_cpu_sampler(stop.clone())),
        retried("peak-usage", || {
            evidence::peaks::run(&context.cgroups, pods, &context.evidence)
        }),
        retried("eviction", || pressure::evict::run(context, pods)),
        retried("pushed-images", || context.images.release_pushed()),
        retried("cpu-sets", || hardware::cpusets::run(context)),
        retried("sandbox-trial", || pod::sandbox_trial::run(context)),
        boxed(context.devices.listen(&device_plugins)),
        retried("pod-resources", || hardware::pod_resources::serve(context, pods)),
        retried("pods-api", || server::pods_api::serve(context, pods)),
        retried("check", || check::socket::serve(context, pods, &check_pods)),
    ])
    .await;
}

/// Registers the node, and runs the tasks that need its object.
async fn run_cluster_tasks(
    context: &Arc<AgentContext>,
    port: Option<u16>,
    labels: &tokio::sync::watch::Sender<Option<node::labels::NodeLabels>>,
    stop: &CancellationToken,
) {
    let node = node::sync::register(context, port).await;

    // The labels let the supervisor begin with the pods of the API, whose admission depends on the gates.
    gates::refresh(context).await;
    labels.send_replace(Some(node.metadata.labels.clone().unwrap_or_default()));

    run_all([
        retried("node-labels", || {
            node::labels::follow(Arc::clone(context), labels.clone(), stop.clone())
        }),
        retried("node-status", || {
            node::sync::run(Arc::clone(context), node.clone(), port, stop.clone())
        }),
        retried("volume-reclaim", || {
            volumes::reclaim::run(Arc::clone(context), stop.clone())
        }),
        retried("volume-unstage", || volumes::unstage_left(context)),
        retried("volume-limits", || registration::csi_node::follow_limits(context)),
        retried("gates", || gates::follow(context)),
        retried("resource-slices", || registration::slices::run(context)),
        boxed(registration::discovery::run(context)),
    ])
    .await;
}

/// Unlike `join!`, it polls only the tasks that were woken. Each has a stack frame of its own, instead of a common one of 200 KB
/// that would stay resident in every thread.
async fn run_all<const COUNT: usize>(tasks: [BoxFuture<'_, ()>; COUNT]) {
    let mut running: FuturesUnordered<_> = tasks.into_iter().collect();
    while running.next().await.is_some() {}
}

/// A task that starts again after each panic.
fn retried<'a, F>(component: &'static str, start: impl FnMut() -> F + Send + 'a) -> BoxFuture<'a, ()>
where
    F: Future<Output: Send> + Send + 'a,
{
    boxed(retrying(component, start))
}

fn boxed<'a>(task: impl Future + Send + 'a) -> BoxFuture<'a, ()> {
    task.map(drop).boxed()
}

/// Waits for the runtime and collects what all workers share.
async fn build_context(
    transport: kube::Client,
    runtime: Arc<dyn ContainerRuntime>,
    options: AgentOptions,
    pod_rules: PodRules,
    shutdown: &CancellationToken,
) -> AgentContext {
    let runtime_name = runtime_name(runtime.as_ref()).await;
    let client = ::controller_runtime::Client::new(transport.clone());
    let objects = PodObjectCache::new(client.clone(), shutdown.clone());
    let evidence = EvidenceSender::new(client.clone());
    let recorder = NodeEventRecorder::new(client, options.node_name.clone());
    let state = StateDb::open(&options.state_dir()).await;
    let facts = HostFacts::read(&options);
    let gates = tokio::sync::watch::Sender::new(gates::recorded(&state, &options));

    let cluster = if options.has_cluster_images {
        Some((
            &transport,
            options.node_name.as_str(),
            facts.architecture.as_str(),
        ))
    } else {
        None
    };

    let settings = ImageSettings {
        cluster,
        sources: &options.images,
        kubelet: &options.kubelet,
        gates: &gates,
        runtime_endpoint: &options.runtime_endpoint,
        runtime_name: &runtime_name,
        advice: options.image_advice.as_deref(),
    };

    let images = ImagePuller::new(
        settings,
        Arc::clone(&runtime),
        state.clone(),
        (objects.clone(), recorder.clone()),
    )
    .await;

    let driver = runtime.cgroup_driver().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "the runtime does not say how it creates cgroups, assuming the driver cgroupfs");
        CgroupDriver::Cgroupfs
    });

    let is_cri_o = runtime_name == crate::runtime::crio::NAME;
    let cgroups = Arc::new(Cgroups::new(facts.cgroup_config(&options), driver).with_cri_o(is_cri_o));
    options.metrics.set_cgroups(Arc::clone(&cgroups));

    let limits_swap = cgroups.host().is_v2 && cgroups.host().limits_swap;

    if options.kubelet.shares_swap() && !limits_swap {
        tracing::warn!("LimitedSwap has no effect: it needs cgroup v2, and a kernel that accounts swap");
    }

    // The node's status follows later changes.
    let status = runtime.status().await.unwrap_or_default();
    let support = parking_lot::RwLock::new(runtime::support::RuntimeSupport::of(&status));

    AgentContext {
        options,
        pod_rules,
        runtime,
        runtime_name,
        objects,
        images,
        recorder,
        evidence,
        facts,
        cgroups,
        gates,
        support,
        devices: plugins::devices::DevicePlugins::new(state.clone()),
        state,
        plugins: Default::default(),
        locks: Default::default(),
        pauses: Default::default(),
        node_pressure: Default::default(),
        cpus_changed: Default::default(),
        sandbox_failed: Default::default(),
        sandbox_failures: Default::default(),
    }
}

/// Waits until the runtime answers, because the agent can do nothing without it.
async fn runtime_name(runtime: &dyn ContainerRuntime) -> String {
    let mut logged = None;

    let log_changes = |error: &runtime::RuntimeError| {
        if logged != Some(error.code) {
            let cause = runtime::report::RuntimeProblem::of_error(error).map(|problem| problem.to_string());
            tracing::warn!(%error, cause, "waiting for the container runtime");
            logged = Some(error.code);
        }
    };

    let response = retry::until_ok(retry::every(RUNTIME_RETRY), || runtime.version(), log_changes).await;
    let name = response.runtime_name;
    let version = response.runtime_version;
    tracing::info!(name, version, "the container runtime answers");
    name
}
