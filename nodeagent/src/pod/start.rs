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
async fn pass_gate(pod_sync: &PodSync, sandbox_id: &str) -> Result<(), String> {
    let Some(gate) = &pod_sync.context.options.network_gate else {
        return Ok(());
    };

    let metadata = &pod_sync.pod.metadata;

    // The gate asks the API server. A sandbox with a container has passed it, so that a restart does not wait.
    let has_passed = pod_sync
        .observed
        .containers
        .iter()
        .any(|container| container.sandbox == sandbox_id);

    if has_passed || spec::host_network(&pod_sync.pod) || spec::is_static(&pod_sync.pod) {
        return Ok(());
    }

    let sandbox = pod_sync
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
    pod_sync: &PodSync,
    sandbox_id: String,
    name: &str,
    role: ContainerType,
    attempt: Option<u32>,
) {
    let Some((_, container)) = spec::container(&pod_sync.pod, name) else {
        return;
    };

    let container = container.as_ref();

    let Some(image) = ensure_image(pod_sync, container).await else {
        return;
    };

    let Some(volumes) = image_volumes::pull(pod_sync, container).await else {
        return;
    };

    let attempt = attempt.unwrap_or_else(|| attempts_on_disk(pod_sync, name));

    let result = match pass_gate(pod_sync, &sandbox_id).await {
        Ok(()) => create(pod_sync, &sandbox_id, container, (&image, &volumes), attempt).await,
        Err(message) => Err(StartFailure {
            reason: "NetworkNotReady",
            message,
        }),
    };

    let result = match result {
        Ok(id) => {
            // The runtime may have lost earlier containers, and a restart of all containers leaves their files.
            let runs = pod_sync
                .observed
                .containers
                .iter()
                .filter(|other| other.name == name);

            let existing: Vec<u32> = runs.map(|run| run.attempt).collect();
            cleanup::remove_runs(&pod_sync.context.options, &pod_sync.pod, name, attempt, &existing);
            let size = resources::amounts(&pod_sync.pod, container.resources.as_ref());

            let has_hook = container
                .lifecycle
                .as_ref()
                .is_some_and(|hooks| hooks.post_start.is_some());

            if has_hook {
                pod_sync.send(WorkerUpdate::InHook(id.clone(), true));
            }

            pod_sync.send(WorkerUpdate::Sized(id.clone(), size));
            let begun = begin(pod_sync, container, role, &id, attempt).await;

            if has_hook && !pod_sync.cancelled.is_cancelled() {
                pod_sync.send(WorkerUpdate::InHook(id, false));
            }

            begun
        }
        Err(failure) => Err(failure),
    };

    match result {
        Ok(()) => {
            pod_sync.send(WorkerUpdate::Waiting(name.to_owned(), None));
            pod_sync.send(WorkerUpdate::Retry(name.to_owned(), None));
        }
        Err(StartFailure { reason, message }) => {
            pod_sync
                .context
                .options
                .metrics
                .user_namespace(&pod_sync.pod, true);

            let waiting = ContainerWaiting {
                reason: reason.to_owned(),
                message,
            };

            pod_sync.send(WorkerUpdate::Waiting(name.to_owned(), Some(waiting)));

            pod_sync.send(WorkerUpdate::Retry(
                name.to_owned(),
                Some(Timestamp::now() + START_RETRY),
            ));
        }
    }
}

async fn ensure_image(pod_sync: &PodSync, container: &Container) -> Option<Image> {
    let wanted = RequiredImage {
        pod: &pod_sync.pod,
        container: Some(&container.name),
        image: container.image.as_deref().unwrap_or_default(),
        policy: container.image_pull_policy.as_deref(),
    };

    pull::ensure(pod_sync, container, wanted).await
}

/// Derives the number of earlier containers from their logs, because the runtime has none of them.
fn attempts_on_disk(pod_sync: &PodSync, name: &str) -> u32 {
    let pod = &pod_sync.pod;

    let dir = pod_sync
        .context
        .options
        .pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod))
        .join(name);

    cleanup::entries(&dir)
        .filter_map(|file| cleanup::attempt(&file))
        .max()
        .map_or(0, |last| last + 1)
}

async fn create(
    pod_sync: &PodSync,
    sandbox_id: &str,
    container: &Container,
    (image, volumes): (&Image, &image_volumes::PulledImages),
    attempt: u32,
) -> Result<String, StartFailure> {
    let record = |failure: StartFailure| {
        let message = format!("Error: {}", failure.message);

        pod_sync.context.recorder.container(
            &pod_sync.pod,
            &container.name,
            EventType::Warning,
            "Failed",
            message,
        );

        failure
    };

    let environment = environment(pod_sync, container)
        .await
        .map_err(StartFailure::new("CreateContainerConfigError"));

    let environment = environment.map_err(record)?;
    let images = image_volumes::mount(pod_sync, volumes).await;

    let images = images
        .map_err(StartFailure::new("CreateContainerError"))
        .map_err(record)?;

    let isolation = isolation::of(&pod_sync.context, &pod_sync.pod, &pod_sync.observed).await;

    let isolation = isolation
        .map_err(StartFailure::new("CreateContainerConfigError"))
        .map_err(record)?;

    let inputs = StartInputs {
        environment: &environment,
        images: &images,
        isolation: &isolation,
    };

    let described = describe(pod_sync, container, image, attempt, inputs);

    let described = match described {
        Ok(config) => with_hardware(pod_sync, container, config).await,
        failed => failed,
    };

    let config = described
        .map_err(StartFailure::new("CreateContainerConfigError"))
        .map_err(record)?;

    let attempt_of_sandbox = pod_sync
        .observed
        .sandboxes
        .first()
        .map_or(0, |sandbox| sandbox.attempt);

    let cgroup_parent = pod_sync.context.cgroups.parent(&pod_sync.pod);
    let dns = pod_sync.dns().config;
    let options = &pod_sync.context.options;

    let sandbox_config = sandbox::config(
        &pod_sync.pod,
        attempt_of_sandbox,
        dns,
        cgroup_parent,
        &isolation,
        options,
    );

    let created = pod_sync
        .context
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
    pod_sync: &PodSync,
    container: &Container,
    mut config: ContainerConfig,
) -> Result<ContainerConfig, String> {
    let context = &pod_sync.context;
    let pod = &pod_sync.pod;

    for device in container.volume_devices.iter().flatten() {
        let volume = spec::spec(pod)
            .volumes
            .iter()
            .flatten()
            .find(|volume| volume.name == device.name);

        let path = volume.and_then(|volume| volumes::path(&context.options.pod_dir(spec::uid(pod)), volume));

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

    groups.extend(volumes::groups(&context.options.pod_dir(spec::uid(pod))));
    config.cdi_devices = claims::devices(context, pod, container)?;

    let limits = config
        .linux
        .get_or_insert_default()
        .resources
        .get_or_insert_default();

    cpusets::confine(context, spec::uid(pod), &container.name, limits)?;
    grant::apply(context, pod, &container.name, &mut config).await?;
    Ok(config)
}

async fn environment(pod_sync: &PodSync, container: &Container) -> Result<ContainerEnv, String> {
    let owner = (spec::uid(&pod_sync.pod), spec::namespace(&pod_sync.pod));
    let references = env::references(container);
    let objects = &pod_sync.context.objects;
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

    let pod_dir = pod_sync.context.options.pod_dir(spec::uid(&pod_sync.pod));

    for (volume, path) in references.files {
        let text = env_files::read(&pod_sync.pod, &pod_dir, &volume, &path)?;
        sources.files.insert((volume, path), text);
        sources.check_size()?;
    }

    let ips = pod_sync
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let downward_values = pod_sync.context.downward_values(&pod_sync.pod, &ips);

    let services = match spec::is_static(&pod_sync.pod) {
        true => objects.known_services(),
        false => objects.services().await,
    };

    let services: Vec<&Service> = services.iter().map(|service| &service.0).collect();
    env::environment(&pod_sync.pod, container, &downward_values, &sources, &services)
}

fn describe(
    pod_sync: &PodSync,
    container: &Container,
    image: &Image,
    attempt: u32,
    inputs: StartInputs<'_>,
) -> Result<ContainerConfig, String> {
    let context = &pod_sync.context;

    let log_dir = context.options.pod_log_dir(
        spec::namespace(&pod_sync.pod),
        spec::name(&pod_sync.pod),
        spec::uid(&pod_sync.pod),
    );

    std::fs::create_dir_all(log_dir.join(&container.name)).map_err(|error| error.to_string())?;
    let seccomp_dir = context.options.pods_dir.join("seccomp");

    let config_inputs = config::ContainerConfigInputs {
        image,
        attempt,
        environment: inputs.environment,
        mounts: volumes::may_hang(|| mounts(pod_sync, container, attempt, inputs))?,
        resources: context.container_resources(&pod_sync.pod, container),
        node_name: &context.options.node_name,
        security: NodeSecurity {
            seccomp_directory: &seccomp_dir,
            has_seccomp_default: context.options.kubelet.seccomp_default,
            masked_paths: &context.facts.thermal_counters,
        },
        target: target(pod_sync, container)?,
        isolation: inputs.isolation,
    };

    config::config(&pod_sync.pod, container, config_inputs)
}

/// Returns the id of the running container whose processes this one sees.
fn target(pod_sync: &PodSync, container: &Container) -> Result<Option<String>, String> {
    let Some(name) = spec::target(&pod_sync.pod, &container.name) else {
        return Ok(None);
    };

    let running = pod_sync
        .observed
        .latest(name)
        .filter(|latest| latest.is_running());
    let found = running.map(|latest| Some(latest.id.clone()));
    found.ok_or_else(|| format!("unable to find target container {name:?}"))
}

fn mounts(
    pod_sync: &PodSync,
    container: &Container,
    attempt: u32,
    inputs: StartInputs<'_>,
) -> Result<Vec<Mount>, String> {
    let pod_dir = pod_sync.context.options.pod_dir(spec::uid(&pod_sync.pod));
    let mut mounts = Vec::new();

    for (index, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let recursive_read_only = config::recursive_read_only(mount, inputs.isolation)?;
        let mount = volume_mount(pod_sync, container, &pod_dir, index, mount, inputs)?;

        mounts.push(Mount {
            recursive_read_only,
            ..mount
        });
    }

    volumes::nested::prepare(&pod_sync.pod, container, &mounts).map_err(|error| error.to_string())?;

    let is_taken = |path: &str| {
        container
            .volume_mounts
            .iter()
            .flatten()
            .any(|mount| mount.mount_path == path)
    };

    if !is_taken("/etc/hosts") {
        mounts.push(plain_mount(
            pod_sync,
            "/etc/hosts",
            &write_hosts(pod_sync, &pod_dir)?,
        ));
    }

    let message_path = container
        .termination_message_path
        .as_deref()
        .unwrap_or("/dev/termination-log");

    if !message_path.is_empty() {
        let file = termination_log(&pod_dir, &container.name, attempt);
        touch_writable(&file).map_err(|error| format!("{}: {error}", file.display()))?;
        mounts.push(plain_mount(pod_sync, message_path, &file));
    }

    Ok(mounts)
}

fn plain_mount(pod_sync: &PodSync, container_path: &str, host_path: &Path) -> Mount {
    Mount {
        container_path: container_path.to_owned(),
        host_path: host_path.to_string_lossy().into_owned(),
        selinux_relabel: pod_sync.context.options.has_selinux,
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

fn write_hosts(pod_sync: &PodSync, pod_dir: &Path) -> Result<std::path::PathBuf, String> {
    let path = pod_dir.join("etc-hosts");

    let ips = pod_sync
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let node_hosts =
        spec::host_network(&pod_sync.pod).then(|| std::fs::read_to_string("/etc/hosts").unwrap_or_default());

    let text = files::hosts(
        &pod_sync.pod,
        &ips,
        &pod_sync.context.options.cluster_domain,
        node_hosts.as_deref(),
    );

    // Overwritten in place, because running containers have this file mounted.
    std::fs::write(&path, text).map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

fn volume_mount(
    pod_sync: &PodSync,
    container: &Container,
    pod_dir: &Path,
    index: usize,
    mount: &VolumeMount,
    inputs: StartInputs<'_>,
) -> Result<Mount, String> {
    let volumes = spec::spec(&pod_sync.pod).volumes.as_deref().unwrap_or_default();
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

    let selinux_relabel = pod_sync.context.options.has_selinux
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
    pod_sync: &PodSync,
    container: &Container,
    role: ContainerType,
    id: &str,
    attempt: u32,
) -> Result<(), StartFailure> {
    let record = |severity, reason: &str, message: String| {
        pod_sync
            .context
            .recorder
            .container(&pod_sync.pod, &container.name, severity, reason, message);
    };

    record(EventType::Normal, "Created", "Container created".into());
    let pauses = &pod_sync.context.pauses;
    let uid = spec::uid(&pod_sync.pod);
    pod_sync.unless_cancelled(pauses.unlocked(uid)).await;

    if let Err(error) = pod_sync.context.runtime.start_container(id.to_owned()).await {
        record(EventType::Warning, "Failed", format!("Error: {}", error.message));

        return Err(StartFailure {
            reason: "RunContainerError",
            message: error.message,
        });
    }

    record(EventType::Normal, "Started", "Container started".into());
    link_log(pod_sync, &container.name, id, attempt);

    let hook = container
        .lifecycle
        .as_ref()
        .and_then(|lifecycle| lifecycle.post_start.as_ref());

    let Some(hook) = hook.filter(|_| role != ContainerType::Init) else {
        return Ok(());
    };

    // The worker has to see that the container runs, for its logs and for an exec during the hook.
    pod_sync.send(WorkerUpdate::InHook(id.to_owned(), true));

    let ips = pod_sync
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    let downward_values = pod_sync.context.downward_values(&pod_sync.pod, &ips);

    let subject = ProbedContainer {
        runtime: std::sync::Arc::clone(&pod_sync.context.runtime),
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

    match pod_sync.unless_cancelled(run).await {
        None | Some(Ok(None)) => Ok(()),
        Some(Ok(Some(warning))) => {
            pod_sync.context.recorder.pod(
                &pod_sync.pod,
                EventType::Warning,
                "LifecycleHTTPFallback",
                warning,
            );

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
            let _ = stop::kill_all(pod_sync, &[kill]).await;

            Err(StartFailure {
                reason: "PostStartHookError",
                message,
            })
        }
    }
}

fn link_log(pod_sync: &PodSync, name: &str, id: &str, attempt: u32) {
    let Some(link) = pod_sync.log_link(name, id) else {
        return;
    };

    let pod = &pod_sync.pod;
    let options = &pod_sync.context.options;
    let logs = options.pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod));

    if let Some(parent) = link.parent() {
        let _ = std::fs::create_dir_all(parent);
    }

    if let Err(error) = std::os::unix::fs::symlink(logs.join(config::log_path(name, attempt)), &link) {
        tracing::debug!(%error, link = %link.display(), "failed to create link to log");
    }
}
