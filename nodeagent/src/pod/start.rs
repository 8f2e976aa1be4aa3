//! Starts one container: image, configuration, creation, start, postStart hook.

use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Service, VolumeMount};
use proto::cri::{ContainerConfig, Device, Image, Mount, MountPropagation};

use super::image_volumes::{self, RuntimeMounts};
use super::kill::{ContainerToKill, KillReason};
use super::pod_sync::{PodSync, START_RETRY, WorkerUpdate};
use super::{env_files, isolation, pull, stop};
use crate::container::env::{self, ContainerEnv, EnvSources};
use crate::container::isolation::PodIsolation;
use crate::container::security::NodeSecurity;
use crate::container::{config, files, sandbox};
use crate::events::EventType;
use crate::hardware::{claims, cpusets, grant};
use crate::images::RequiredImage;
use crate::logs::cleanup;
use crate::model::resources;
use crate::model::spec::{self, ContainerType};
use crate::model::waiting::ContainerWaiting;
use crate::probe::attempt::ProbedContainer;
use crate::volumes::{self, subpath};

/// Longest duration of a postStart hook. Upstream has no limit; one day ends a hook that hangs.
const POST_START_MAX: Duration = Duration::from_secs(24 * 3600);

/// A failed start: the reason for the status, and the message.
struct StartFailure {
    reason: &'static str,
    message: String,
}

/// The inputs of a container's configuration that need the API or the runtime.
#[derive(Clone, Copy)]
struct StartInputs<'a> {
    environment: &'a ContainerEnv,
    /// The images that the runtime mounts itself.
    images: &'a RuntimeMounts,
    isolation: &'a PodIsolation,
}

impl StartFailure {
    fn new(reason: &'static str) -> impl FnOnce(String) -> Self {
        move |message| StartFailure { reason, message }
    }
}

/// Waits for the NetworkPolicies of a new sandbox. Static pods have to start without the API.
async fn pass_gate(round: &PodSync, sandbox_id: &str) -> Result<(), String> {
    let Some(gate) = &round.shared.options.network_gate else {
        return Ok(());
    };

    let metadata = &round.pod.metadata;

    // The gate asks the API server. A sandbox with a container has passed it, so that a restart does not wait.
    let has_passed = round
        .observed
        .containers
        .iter()
        .any(|container| container.sandbox == sandbox_id);

    if has_passed || spec::host_network(&round.pod) || spec::is_static(&round.pod) {
        return Ok(());
    }

    let sandbox = round
        .observed
        .sandboxes
        .iter()
        .filter(|sandbox| sandbox.id == sandbox_id);

    let addresses = sandbox
        .flat_map(|sandbox| &sandbox.ips)
        .filter_map(|address| address.parse().ok())
        .collect();

    let [namespace, name, uid] =
        [&metadata.namespace, &metadata.name, &metadata.uid].map(|text| text.clone().unwrap_or_default());

    gate.0(
        ::controller_runtime::ObjectKey { namespace, name },
        uid,
        addresses,
    )
    .await
}

/// Starts a container. After a failure, the worker learns the reason and the time of the next attempt.
pub async fn start(
    round: &PodSync,
    sandbox_id: String,
    name: &str,
    role: ContainerType,
    attempt: Option<u32>,
) {
    let Some((_, container)) = spec::container(&round.pod, name) else {
        return;
    };

    let container = container.as_ref();

    let Some(image) = ensure_image(round, container).await else {
        return;
    };

    let Some(volumes) = image_volumes::pull(round, container).await else {
        return;
    };

    let attempt = attempt.unwrap_or_else(|| attempts_on_disk(round, name));

    let result = match pass_gate(round, &sandbox_id).await {
        Ok(()) => create(round, &sandbox_id, container, (&image, &volumes), attempt).await,
        Err(message) => Err(StartFailure {
            reason: "NetworkNotReady",
            message,
        }),
    };

    let result = match result {
        Ok(id) => {
            // The runtime may have lost earlier containers, and a restart of all containers leaves their files.
            let runs = round
                .observed
                .containers
                .iter()
                .filter(|other| other.name == name);

            let existing: Vec<u32> = runs.map(|run| run.attempt).collect();
            cleanup::remove_runs(&round.shared.options, &round.pod, name, attempt, &existing);
            let size = resources::amounts(&round.pod, container.resources.as_ref());

            let has_hook = container
                .lifecycle
                .as_ref()
                .is_some_and(|hooks| hooks.post_start.is_some());

            if has_hook {
                round.send(WorkerUpdate::InHook(id.clone(), true));
            }

            round.send(WorkerUpdate::Sized(id.clone(), size));
            let begun = begin(round, container, role, &id, attempt).await;

            if has_hook && !round.cancelled.is_cancelled() {
                round.send(WorkerUpdate::InHook(id, false));
            }

            begun
        }
        Err(failure) => Err(failure),
    };

    match result {
        Ok(()) => {
            round.send(WorkerUpdate::Waiting(name.to_owned(), None));
            round.send(WorkerUpdate::Retry(name.to_owned(), None));
        }
        Err(StartFailure { reason, message }) => {
            round.shared.options.metrics.user_namespace(&round.pod, true);

            let waiting = ContainerWaiting {
                reason: reason.to_owned(),
                message,
            };

            round.send(WorkerUpdate::Waiting(name.to_owned(), Some(waiting)));

            round.send(WorkerUpdate::Retry(
                name.to_owned(),
                Some(Timestamp::now() + START_RETRY),
            ));
        }
    }
}

async fn ensure_image(round: &PodSync, container: &Container) -> Option<Image> {
    let wanted = RequiredImage {
        pod: &round.pod,
        container: Some(&container.name),
        image: container.image.as_deref().unwrap_or_default(),
        policy: container.image_pull_policy.as_deref(),
    };

    pull::ensure(round, container, wanted).await
}

/// Derives the number of earlier containers from their logs, because the runtime has none of them.
fn attempts_on_disk(round: &PodSync, name: &str) -> u32 {
    let pod = &round.pod;

    let dir = round
        .shared
        .options
        .pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod))
        .join(name);

    cleanup::entries(&dir)
        .filter_map(|file| cleanup::attempt(&file))
        .max()
        .map_or(0, |last| last + 1)
}

async fn create(
    round: &PodSync,
    sandbox_id: &str,
    container: &Container,
    (image, volumes): (&Image, &image_volumes::PulledImages),
    attempt: u32,
) -> Result<String, StartFailure> {
    let record = |failure: StartFailure| {
        let message = format!("Error: {}", failure.message);

        round
            .shared
            .recorder
            .container(&round.pod, &container.name, EventType::Warning, "Failed", message);

        failure
    };

    let environment = environment(round, container)
        .await
        .map_err(StartFailure::new("CreateContainerConfigError"));

    let environment = environment.map_err(record)?;
    let images = image_volumes::mount(round, volumes).await;

    let images = images
        .map_err(StartFailure::new("CreateContainerError"))
        .map_err(record)?;

    let isolation = isolation::of(&round.shared, &round.pod, &round.observed).await;

    let isolation = isolation
        .map_err(StartFailure::new("CreateContainerConfigError"))
        .map_err(record)?;

    let inputs = StartInputs {
        environment: &environment,
        images: &images,
        isolation: &isolation,
    };

    let described = describe(round, container, image, attempt, inputs);

    let described = match described {
        Ok(config) => with_hardware(round, container, config).await,
        failed => failed,
    };

    let config = described
        .map_err(StartFailure::new("CreateContainerConfigError"))
        .map_err(record)?;

    let attempt_of_sandbox = round
        .observed
        .sandboxes
        .first()
        .map_or(0, |sandbox| sandbox.attempt);

    let cgroup_parent = round.shared.cgroups.parent(&round.pod);
    let dns = round.dns().config;
    let options = &round.shared.options;

    let sandbox_config = sandbox::config(
        &round.pod,
        attempt_of_sandbox,
        dns,
        cgroup_parent,
        &isolation,
        options,
    );

    let created = round
        .shared
        .runtime
        .create_container(sandbox_id.to_owned(), config, sandbox_config)
        .await;

    created.map_err(|error| {
        record(StartFailure {
            reason: "CreateContainerError",
            message: error.message,
        })
    })
}

/// Adds the block volumes, devices and CPUs of the container.
async fn with_hardware(
    round: &PodSync,
    container: &Container,
    mut config: ContainerConfig,
) -> Result<ContainerConfig, String> {
    let shared = &round.shared;
    let pod = &round.pod;

    for device in container.volume_devices.iter().flatten() {
        let volume = spec::spec(pod)
            .volumes
            .iter()
            .flatten()
            .find(|volume| volume.name == device.name);

        let path = volume.and_then(|volume| volumes::path(&shared.options.pod_dir(spec::uid(pod)), volume));

        config.devices.push(Device {
            container_path: device.device_path.clone(),
            host_path: path
                .ok_or_else(|| format!("cannot find volume {:?}", device.name))?
                .display()
                .to_string(),
            permissions: if volume.is_some_and(volumes::is_read_only) {
                "r"
            } else {
                "mrw"
            }
            .to_owned(),
        });
    }

    let groups = &mut config
        .linux
        .get_or_insert_default()
        .security_context
        .get_or_insert_default()
        .supplemental_groups;

    groups.extend(volumes::groups(&shared.options.pod_dir(spec::uid(pod))));
    config.cdi_devices = claims::devices(shared, pod, container)?;

    let limits = config
        .linux
        .get_or_insert_default()
        .resources
        .get_or_insert_default();

    cpusets::confine(shared, spec::uid(pod), &container.name, limits)?;
    grant::apply(shared, pod, &container.name, &mut config).await?;
    Ok(config)
}

async fn environment(round: &PodSync, container: &Container) -> Result<ContainerEnv, String> {
    let owner = (spec::uid(&round.pod), spec::namespace(&round.pod));
    let references = env::references(container);
    let objects = &round.shared.objects;
    let mut sources = EnvSources::default();

    for name in references.config_maps {
        let found = objects
            .pod_config_map(owner, &name)
            .await
            .map_err(|error| error.to_string())?;

        sources.config_maps.insert(name, found);
        sources.check_size()?;
    }

    for name in references.secrets {
        let found = objects
            .pod_secret(owner, &name)
            .await
            .map_err(|error| error.to_string())?;

        sources.secrets.insert(name, found);
        sources.check_size()?;
    }

    let pod_dir = round.shared.options.pod_dir(spec::uid(&round.pod));

    for (volume, path) in references.files {
        let text = env_files::read(&round.pod, &pod_dir, &volume, &path)?;
        sources.files.insert((volume, path), text);
        sources.check_size()?;
    }

    let ips = round
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let downward_values = round.shared.downward_values(&round.pod, &ips);

    let services = match spec::is_static(&round.pod) {
        true => objects.known_services(),
        false => objects.services().await,
    };

    let services: Vec<&Service> = services.iter().map(|service| &service.0).collect();
    env::environment(&round.pod, container, &downward_values, &sources, &services)
}

fn describe(
    round: &PodSync,
    container: &Container,
    image: &Image,
    attempt: u32,
    inputs: StartInputs<'_>,
) -> Result<ContainerConfig, String> {
    let shared = &round.shared;

    let log_dir = shared.options.pod_log_dir(
        spec::namespace(&round.pod),
        spec::name(&round.pod),
        spec::uid(&round.pod),
    );

    std::fs::create_dir_all(log_dir.join(&container.name)).map_err(|error| error.to_string())?;
    let seccomp_dir = shared.options.pods_dir.join("seccomp");

    let config_inputs = config::ContainerConfigInputs {
        image,
        attempt,
        environment: inputs.environment,
        mounts: volumes::may_hang(|| mounts(round, container, attempt, inputs))?,
        resources: resources::container_resources(&round.pod, container, shared.cgroups.host()),
        node_name: &shared.options.node_name,
        security: NodeSecurity {
            seccomp_directory: &seccomp_dir,
            has_seccomp_default: shared.options.kubelet.seccomp_default,
            masked_paths: &shared.facts.thermal_counters,
        },
        target: target(round, container)?,
        isolation: inputs.isolation,
    };

    config::config(&round.pod, container, config_inputs)
}

/// Returns the id of the running container whose processes this one sees.
fn target(round: &PodSync, container: &Container) -> Result<Option<String>, String> {
    let Some(name) = spec::target(&round.pod, &container.name) else {
        return Ok(None);
    };

    let running = round.observed.latest(name).filter(|latest| latest.is_running());
    let found = running.map(|latest| Some(latest.id.clone()));
    found.ok_or_else(|| format!("unable to find target container {name:?}"))
}

fn mounts(
    round: &PodSync,
    container: &Container,
    attempt: u32,
    inputs: StartInputs<'_>,
) -> Result<Vec<Mount>, String> {
    let pod_dir = round.shared.options.pod_dir(spec::uid(&round.pod));
    let mut mounts = Vec::new();

    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let recursive_read_only = config::recursive_read_only(mount, inputs.isolation)?;
        let mount = volume_mount(round, container, &pod_dir, index, mount, inputs)?;

        mounts.push(Mount {
            recursive_read_only,
            ..mount
        });
    }

    volumes::nested::prepare(&round.pod, container, &mounts).map_err(|error| error.to_string())?;

    let is_taken = |path: &str| {
        container
            .volume_mounts
            .iter()
            .flatten()
            .any(|mount| mount.mount_path == path)
    };

    if !is_taken("/etc/hosts") {
        mounts.push(plain_mount(round, "/etc/hosts", &write_hosts(round, &pod_dir)?));
    }

    let message_path = container
        .termination_message_path
        .as_deref()
        .unwrap_or("/dev/termination-log");

    if !message_path.is_empty() {
        let file = termination_log(&pod_dir, &container.name, attempt);
        touch_writable(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        mounts.push(plain_mount(round, message_path, &file));
    }

    Ok(mounts)
}

fn plain_mount(round: &PodSync, container_path: &str, host_path: &Path) -> Mount {
    Mount {
        container_path: container_path.to_owned(),
        host_path: host_path.to_string_lossy().into_owned(),
        selinux_relabel: round.shared.options.has_selinux,
        ..Mount::default()
    }
}

/// Returns the path of the file for a container's termination message.
pub fn termination_log(pod_dir: &Path, container: &str, attempt: u32) -> std::path::PathBuf {
    pod_dir
        .join("containers")
        .join(container)
        .join(attempt.to_string())
}

/// Creates an empty file that every user of the container may write.
fn touch_writable(path: &Path) -> std::io::Result<()> {
    use std::os::unix::fs::PermissionsExt;

    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }

    std::fs::File::create(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))
}

fn write_hosts(round: &PodSync, pod_dir: &Path) -> Result<std::path::PathBuf, String> {
    let path = pod_dir.join("etc-hosts");

    let ips = round
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let node_hosts =
        spec::host_network(&round.pod).then(|| std::fs::read_to_string("/etc/hosts").unwrap_or_default());

    let text = files::hosts(
        &round.pod,
        &ips,
        &round.shared.options.cluster_domain,
        node_hosts.as_deref(),
    );

    // Overwritten in place, because running containers have this file mounted.
    std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

fn volume_mount(
    round: &PodSync,
    container: &Container,
    pod_dir: &Path,
    index: usize,
    mount: &VolumeMount,
    inputs: StartInputs<'_>,
) -> Result<Mount, String> {
    let volumes = spec::spec(&round.pod).volumes.as_deref().unwrap_or_default();
    let volume = volumes.iter().find(|volume| volume.name == mount.name);
    let path = volume.and_then(|volume| volumes::path(pod_dir, volume));

    let mut host_path = path.ok_or_else(|| {
        format!(
            "cannot find volume {:?} to mount into container {:?}",
            mount.name, container.name
        )
    })?;

    let lookup = |name: &str| inputs.environment.get(name).map(str::to_owned);
    let sub_path = subpath::resolve(mount, lookup).map_err(|error| error.to_string())?;

    if let Some(image) = inputs.images.get(&mount.name) {
        return Ok(Mount {
            container_path: absolute(&mount.mount_path),
            readonly: true,
            image: Some(image.clone()),
            image_sub_path: sub_path.unwrap_or_default(),
            ..Mount::default()
        });
    }

    let is_read_only = volume.is_some_and(volumes::is_read_only);

    let selinux_relabel = round.shared.options.has_selinux
        && volume.is_some_and(|volume| volumes::labels::is_wanted(pod_dir, volume, &host_path, is_read_only));

    if let Some(sub_path) = sub_path {
        let name = volumes::source_name(pod_dir, &mount.name);

        let target = subpath::directory(pod_dir)
            .join(name)
            .join(&container.name)
            .join(index.to_string());

        subpath::bind(&host_path, &sub_path, &target).map_err(|error| {
            format!(
                "failed to prepare subPath for volumeMount {:?} of container {:?}: {error}",
                mount.name, container.name
            )
        })?;

        host_path = target;
    }

    let propagation = match mount.mount_propagation.as_deref() {
        Some("HostToContainer") => MountPropagation::PropagationHostToContainer,
        Some("Bidirectional") => MountPropagation::PropagationBidirectional,
        _ => MountPropagation::PropagationPrivate,
    };

    Ok(Mount {
        container_path: absolute(&mount.mount_path),
        host_path: host_path.to_string_lossy().into_owned(),
        readonly: mount.read_only == Some(true) || is_read_only,
        selinux_relabel,
        propagation: propagation.into(),
        ..Mount::default()
    })
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{path}")
    }
}

async fn begin(
    round: &PodSync,
    container: &Container,
    role: ContainerType,
    id: &str,
    attempt: u32,
) -> Result<(), StartFailure> {
    let record = |severity, reason: &str, message: String| {
        round
            .shared
            .recorder
            .container(&round.pod, &container.name, severity, reason, message);
    };

    record(EventType::Normal, "Created", "Container created".into());
    let pauses = &round.shared.pauses;
    let uid = spec::uid(&round.pod);
    round.unless_cancelled(pauses.unlocked(uid)).await;

    if let Err(error) = round.shared.runtime.start_container(id.to_owned()).await {
        record(EventType::Warning, "Failed", format!("Error: {}", error.message));

        return Err(StartFailure {
            reason: "RunContainerError",
            message: error.message,
        });
    }

    record(EventType::Normal, "Started", "Container started".into());
    link_log(round, &container.name, id, attempt);

    let hook = container
        .lifecycle
        .as_ref()
        .and_then(|lifecycle| lifecycle.post_start.as_ref());

    let Some(hook) = hook.filter(|_| role != ContainerType::Init) else {
        return Ok(());
    };

    // The worker has to see that the container runs, for its logs and for an exec during the hook.
    round.send(WorkerUpdate::InHook(id.to_owned(), true));

    let ips = round
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let downward_values = round.shared.downward_values(&round.pod, &ips);

    let subject = ProbedContainer {
        runtime: std::sync::Arc::clone(&round.shared.runtime),
        id: id.to_owned(),
        container: container.clone(),
        pod_ip: downward_values.pod_ips.first().cloned().unwrap_or_default(),
    };

    let run = Box::pin(async {
        loop {
            pauses.unlocked(uid).await;
            let result = subject.hook(hook, POST_START_MAX).await;

            // The runtime starts no command in a pod that a backup has paused.
            if result.is_ok() || !pauses.is_locked(uid) {
                return result;
            }
        }
    });

    match round.unless_cancelled(run).await {
        None | Some(Ok(None)) => Ok(()),
        Some(Ok(Some(warning))) => {
            round
                .shared
                .recorder
                .pod(&round.pod, EventType::Warning, "LifecycleHTTPFallback", warning);

            Ok(())
        }
        Some(Err(message)) => {
            record(
                EventType::Warning,
                "FailedPostStartHook",
                "PostStartHook failed".into(),
            );

            let kill = ContainerToKill {
                id: id.to_owned(),
                name: container.name.clone(),
                message: "FailedPostStartHook".into(),
                cause: KillReason::Normal,
                after: Vec::new(),
            };

            // If the runtime cannot stop the container, it runs on, and the next plan takes that into account.
            let _ = stop::kill_all(round, &[kill]).await;

            Err(StartFailure {
                reason: "PostStartHookError",
                message,
            })
        }
    }
}

fn link_log(round: &PodSync, name: &str, id: &str, attempt: u32) {
    let Some(link) = round.log_link(name, id) else {
        return;
    };

    let pod = &round.pod;
    let options = &round.shared.options;
    let logs = options.pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod));

    if let Some(parent) = link.parent() {
        let _ = std::fs::create_dir_all(parent);
    }

    if let Err(error) = std::os::unix::fs::symlink(logs.join(config::log_path(name, attempt)), &link) {
        tracing::debug!(%error, link = %link.display(), "failed to create link to log");
    }
}
