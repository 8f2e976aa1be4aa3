//! The node agent: runs pods on a node through the container runtime interface (CRI).
//!
//! The agent is an ordinary client of the Kubernetes API. It registers its node, runs the pods that are bound to it,
//! and reports their status. It does not decide about placement and never accesses the store. Pure functions in
//! `pod` and `model` make every decision about a pod; the rest of the crate observes and acts.
//!
//! The modules form layers. A module imports only those in its own row and in the rows below.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `pod`, [`server`], [`check`] | one worker for each pod, which plans, acts and reports the status; the kubelet's HTTPS API; test pods |
//! | `node`, `statics`, `pressure`, `orders`, `uninstall`, [`leftovers`] | the Node object, the pods that come from files, eviction, backups and moves of volumes, and the removal of a node |
//! | `volumes`, `hardware`, `registration` | the volumes and devices of a container, and the registration of their drivers |
//! | `shared` | the state that all workers share |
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

pub use images::{
    HOSTS_DIR, ImageFiles, ImageName, ImageSources, ManifestSource, PROVIDERS_DIR, PullLogin, RegistryTls,
};
pub use metrics::AgentMetrics;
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

use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::panics::retrying;
use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use cgroups::{CgroupDriver, Cgroups};
use context::AgentContext;
use events::NodeEventRecorder;
use host::facts::HostFacts;
use images::{ImagePuller, ImageSettings};
use objects::PodObjectCache;
use pod::supervisor;
use pod_table::PodTable;
use runtime::ContainerRuntime;
use state::StateDb;

/// The reason why the agent could not start.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A directory of the agent could not be created.
    #[error("cannot create directory {path}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Directory {
        path: std::path::PathBuf,
        source: std::io::Error,
    },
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
        let runtime: Arc<dyn ContainerRuntime> = Arc::new(
            runtime::cri::CriClient::new(&options.runtime_endpoint).counting(options.metrics.clone()),
        );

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
    let of_plugins = registration::discovery::DIRECTORIES.map(|name| options.pods_dir.join(name));
    let own = ["pods", hardware::pod_resources::DIRECTORY].map(|name| options.pods_dir.join(name));

    // An administrator may have opened the logs to a collector that does not run as root.
    let logs = Some(options.logs_dir.clone()).filter(|path| !path.exists() || !options.state_dir().exists());

    for path in own.into_iter().chain(logs).chain(of_plugins) {
        tree::private_directory(&path).map_err(|source| AgentError::Directory { path, source })?;
    }

    // Plugins in containers without privileges create their sockets there.
    for name in registration::discovery::DIRECTORIES
        .iter()
        .filter(|_| options.has_selinux)
    {
        selinux::label(&options.pods_dir.join(name), "container_file_t");
    }

    let pods = PodTable::default();
    options.metrics.set_node(&options.node_name, &pods);

    if let Some(tls) = &options.tls {
        options.metrics.set_certificate(&tls.certificate_pem);
    }

    let server = match &options.tls {
        None => None,
        Some(tls) => {
            let server = server::AgentServer::bind(options.listen, tls).await;

            let server = server.map_err(|source| AgentError::Serve {
                address: options.listen,
                source,
            })?;

            Some(server.renewing(options.renewed_tls.clone(), options.metrics.clone()))
        }
    };

    let stop = shutdown.child_token();
    let host_stopping = options.host_stopping.clone();

    // After a panic, the workers of this agent must end before those of the next one begin.
    let _ending = stop.clone().drop_guard();

    let shared = tokio::select! {
        shared = shared(client, runtime, options, pod_rules, &stop) => Arc::new(shared),
        () = stop.cancelled() => return Ok(()),
        () = host_stopping.cancelled() => return Ok(()),
    };

    // All tasks run in one future, so that the port is closed when this function returns. The next agent can then bind it at once.
    let deadline = tokio::select! {
        () = Box::pin(work(&shared, &pods, server, &stop)) => None,
        () = stop.cancelled() => None,
        deadline = pressure::shutdown::end_pods(&shared, &pods) => deadline,
    };

    stop.cancel();

    if let Some(deadline) = deadline {
        pressure::shutdown::stop_containers(&shared, &pods, deadline).await;
    }

    Ok(())
}

/// Runs all tasks of the agent. Most restart on their own after a panic. A panic in the supervisor, the server or the plugins
/// ends the agent, because their state is spread over many tasks; the caller then starts a new agent.
async fn work(
    shared: &Arc<AgentContext>,
    pods: &PodTable,
    server: Option<server::AgentServer>,
    stop: &CancellationToken,
) {
    let port = server.as_ref().map(server::AgentServer::port);
    let post_hooks = Box::pin(volume_commands::recover(shared));

    let serving = async {
        if let Some(server) = server {
            server.run(Arc::clone(shared), pods.clone(), stop.clone()).await;
        }
    };

    let (labels, current) = tokio::sync::watch::channel(None);

    let of_the_cluster = async {
        let node = node::sync::register(shared, port).await;
        labels.send_replace(Some(node.metadata.labels.clone().unwrap_or_default()));

        tokio::join!(
            retrying("node-labels", || node::labels::follow(
                Arc::clone(shared),
                labels.clone(),
                stop.clone()
            )),
            retrying("node-status", || node::sync::run(
                Arc::clone(shared),
                node.clone(),
                port,
                stop.clone()
            )),
            retrying("volume-reclaim", || volumes::reclaim::run(
                Arc::clone(shared),
                stop.clone()
            )),
            retrying("volume-unstage", || Box::pin(volumes::unstage_left(shared))),
            retrying("volume-limits", || Box::pin(
                registration::csi_node::follow_limits(shared)
            )),
            Box::pin(registration::discovery::run(shared)),
        );
    };

    // Static pods start while no API server answers.
    let (checking, added) = tokio::sync::watch::channel(statics::Pods::new());
    let files = statics::Files::follow(shared, added, stop);
    let views = statics::mirror::SharedMirrorView::default();

    let of_the_pods = async {
        shared.images.prepare().await;
        pause::ensure(shared.runtime.as_ref()).await;

        let sources = supervisor::SupervisorSources {
            labels: current,
            files,
            mirrors: views.clone(),
        };

        supervisor::run(Arc::clone(shared), pods.clone(), sources, stop.clone()).await;
    };

    let device_plugins = shared.options.pods_dir.join("device-plugins");

    tokio::join!(
        serving,
        post_hooks,
        of_the_cluster,
        of_the_pods,
        retrying("static-pods", || statics::mirror::run(
            Arc::clone(shared),
            views.clone(),
            stop.clone()
        )),
        retrying("log-rotation", || logs::rotate::run(
            shared.runtime.as_ref(),
            &shared.options.kubelet,
            pods.clone(),
            stop.clone()
        )),
        retrying("usage", || shared
            .options
            .metrics
            .clone()
            .run_cpu_sampler(stop.clone())),
        retrying("eviction", || Box::pin(pressure::evict::run(shared, pods))),
        retrying("pushed-images", || Box::pin(shared.images.release_pushed())),
        retrying("cpu-sets", || hardware::cpusets::run(shared)),
        shared.devices.listen(&device_plugins),
        retrying("pod-resources", || Box::pin(hardware::pod_resources::serve(
            shared, pods
        ))),
        retrying("check", || Box::pin(check::socket::serve(
            shared, pods, &checking
        ))),
    );
}

/// Waits for the runtime and collects what all workers share.
async fn shared(
    transport: kube::Client,
    runtime: Arc<dyn ContainerRuntime>,
    options: AgentOptions,
    pod_rules: PodRules,
    shutdown: &CancellationToken,
) -> AgentContext {
    let runtime_name = runtime_name(runtime.as_ref()).await;
    let client = ::controller_runtime::Client::new(transport.clone());
    let objects = PodObjectCache::new(client.clone(), shutdown.clone());
    let recorder = NodeEventRecorder::new(client, options.node_name.clone());
    let state = StateDb::open(&options.state_dir()).await;
    let facts = HostFacts::read(&options);

    let settings = ImageSettings {
        cluster: options.has_cluster_images.then_some((
            &transport,
            options.node_name.as_str(),
            facts.architecture.as_str(),
        )),
        sources: &options.images,
        kubelet: &options.kubelet,
        runtime_endpoint: &options.runtime_endpoint,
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

    let cgroups = Arc::new(Cgroups::new(facts.cgroup_config(&options), driver));
    options.metrics.set_cgroups(Arc::clone(&cgroups));

    // The node's status follows later changes.
    let status = runtime.status().await.unwrap_or_default();
    let support = std::sync::RwLock::new(runtime::support::RuntimeSupport::of(&status));

    AgentContext {
        options,
        pod_rules,
        runtime,
        runtime_name,
        objects,
        images,
        recorder,
        facts,
        cgroups,
        support,
        devices: plugins::devices::DevicePlugins::new(state.clone()),
        state,
        plugins: Default::default(),
        locks: Default::default(),
        pauses: Default::default(),
        node_pressure: Default::default(),
        cpus_changed: Default::default(),
    }
}

/// Waits until the runtime answers, because the agent can do nothing without it.
async fn runtime_name(runtime: &dyn ContainerRuntime) -> String {
    let mut logged = None;

    loop {
        match runtime.version().await {
            Ok(version) => {
                let name = version.runtime_name;
                let version = version.runtime_version;
                tracing::info!(name, version, "the container runtime answers");
                return name;
            }
            Err(error) if logged != Some(error.code) => {
                let cause =
                    runtime::report::RuntimeProblem::of_error(&error).map(|problem| problem.to_string());

                tracing::warn!(%error, cause, "waiting for the container runtime");
                logged = Some(error.code);
            }
            Err(_) => {}
        }

        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
