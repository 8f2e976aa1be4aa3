//! The CRI configuration of a container.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Container, Lifecycle, Pod, VolumeMount};
use proto::cri::{
    ContainerConfig, ContainerMetadata, Image, ImageSpec, KeyValue, LinuxContainerConfig,
    LinuxContainerResources, LinuxContainerSecurityContext, Mount,
};

use super::env::ContainerEnv;
use super::expand::expand_words;
use super::isolation::PodIsolation;
use super::{NODE_LABEL, labels, security};
use crate::model::spec;

/// Inputs of the configuration that the pod's specification does not contain.
#[derive(Debug)]
pub struct ContainerConfigInputs<'a> {
    /// The image as the runtime reports it.
    pub image: &'a Image,
    /// Number of earlier containers with the same name.
    pub attempt: u32,
    pub environment: &'a ContainerEnv,
    pub mounts: Vec<Mount>,
    /// Limits for the kernel.
    pub resources: LinuxContainerResources,
    /// Name of the node that owns the container.
    pub node_name: &'a str,
    pub security: security::NodeSecurity<'a>,
    /// Id of the container whose processes an ephemeral container sees.
    pub target: Option<String>,
    pub isolation: &'a PodIsolation,
}

/// Returns the configuration, or the reason why the container cannot be created.
pub fn config(
    pod: &Pod,
    container: &Container,
    config_inputs: ContainerConfigInputs<'_>,
) -> Result<ContainerConfig, String> {
    let lookup = |name: &str| config_inputs.environment.get(name).map(str::to_owned);

    let envs = config_inputs.environment.iter().map(|(key, value)| KeyValue {
        key: key.clone(),
        value: value.clone().into_bytes(),
    });

    let image = Some(config_inputs.image);
    let isolation = config_inputs.isolation;

    let mut security_context =
        security::of_container(pod, container, image, config_inputs.security, isolation)?;

    if let (Some(target), Some(namespaces)) = (config_inputs.target, &mut security_context.namespace_options)
    {
        security::join(namespaces, target);
    }

    let mut annotations = annotations(container, config_inputs.attempt);
    annotations.extend(for_stopping(pod, container));

    if config_inputs.mounts.iter().any(|mount| mount.recursive_read_only) {
        annotations.insert(labels::RECURSIVE_MOUNTS.to_owned(), "true".to_owned());
    }

    Ok(ContainerConfig {
        metadata: Some(ContainerMetadata {
            name: container.name.clone(),
            attempt: config_inputs.attempt,
        }),
        image: Some(ImageSpec {
            image: config_inputs.image.id.clone(),
            user_specified_image: container.image.clone().unwrap_or_default(),
            ..ImageSpec::default()
        }),
        command: expand_words(container.command.as_deref(), lookup)?,
        args: expand_words(container.args.as_deref(), lookup)?,
        working_dir: container.working_dir.clone().unwrap_or_default(),
        envs: envs.collect(),
        mounts: mapped(config_inputs.mounts, &security_context),
        devices: Vec::new(),
        cdi_devices: Vec::new(),
        labels: labels(pod, container, config_inputs.node_name),
        annotations,
        log_path: log_path(&container.name, config_inputs.attempt),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        linux: Some(LinuxContainerConfig {
            resources: Some(config_inputs.resources),
            security_context: Some(security_context),
        }),
    })
}

/// Lets the users of the pod's user namespace own the files of its volumes.
fn mapped(mut mounts: Vec<Mount>, context: &LinuxContainerSecurityContext) -> Vec<Mount> {
    let users = context
        .namespace_options
        .as_ref()
        .and_then(|namespaces| namespaces.userns_options.as_ref());

    for (mount, users) in mounts.iter_mut().zip(std::iter::repeat(users)) {
        mount.uid_mappings = users.map(|users| users.uids.clone()).unwrap_or_default();
        mount.gid_mappings = users.map(|users| users.gids.clone()).unwrap_or_default();
    }

    mounts
}

/// Whether everything that is mounted below a volume is read-only too.
pub fn recursive_read_only(mount: &VolumeMount, isolation: &PodIsolation) -> Result<bool, String> {
    let mode = match mount.recursive_read_only.as_deref() {
        None | Some("Disabled") => return Ok(false),
        Some(mode) => mode,
    };

    let refused = |why: &str| {
        Err(format!(
            "volume {:?} requested recursive read-only mode, but it is {why}",
            mount.name
        ))
    };

    if mount.read_only != Some(true) {
        return refused("not read-only");
    }

    if let Some(propagation) = mount
        .mount_propagation
        .as_deref()
        .filter(|propagation| *propagation != "None")
    {
        return refused(&format!("not compatible with propagation {propagation:?}"));
    }

    match mode {
        "IfPossible" => Ok(isolation.recursive_read_only),
        "Enabled" if isolation.recursive_read_only => Ok(true),
        "Enabled" => refused("not supported by the runtime"),
        other => Err(format!("unknown recursive read-only mode {other:?}")),
    }
}

fn labels(pod: &Pod, container: &Container, node_name: &str) -> HashMap<String, String> {
    let pairs = [
        (labels::POD_NAME, spec::name(pod)),
        (labels::POD_NAMESPACE, spec::namespace(pod)),
        (labels::POD_UID, spec::uid(pod)),
        (labels::CONTAINER_NAME, container.name.as_str()),
        (NODE_LABEL, node_name),
    ];

    pairs
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

fn annotations(container: &Container, attempt: u32) -> HashMap<String, String> {
    let path = container.termination_message_path.clone().unwrap_or_default();
    let policy = container.termination_message_policy.clone().unwrap_or_default();

    [
        (labels::IMAGE, container.image.clone().unwrap_or_default()),
        (labels::RESTART_COUNT, attempt.to_string()),
        (labels::TERMINATION_MESSAGE_PATH, path),
        (labels::TERMINATION_MESSAGE_POLICY, policy),
    ]
    .into_iter()
    .map(|(key, value)| (key.to_owned(), value))
    .collect()
}

/// The annotations that [`recorded`] reads.
fn for_stopping(pod: &Pod, container: &Container) -> Vec<(String, String)> {
    let mut all = vec![(
        labels::GRACE_PERIOD.to_owned(),
        spec::grace_seconds(pod).to_string(),
    )];

    if let Some(hook) = container
        .lifecycle
        .as_ref()
        .and_then(|hooks| hooks.pre_stop.as_ref())
    {
        all.push((labels::PRE_STOP.to_owned(), json_tree::json!(hook).to_string()));

        all.push((
            labels::PORTS.to_owned(),
            json_tree::json!(container.ports).to_string(),
        ));
    }

    all
}

/// Returns what a container has recorded about its end: its hook and ports, and the grace period of its pod.
pub fn recorded(name: String, annotations: &HashMap<String, String>) -> (Container, Option<i64>) {
    let pre_stop = annotations
        .get(labels::PRE_STOP)
        .and_then(|text| serde_json::from_str(text).ok());

    let ports = annotations
        .get(labels::PORTS)
        .and_then(|text| serde_json::from_str(text).ok());

    let lifecycle = Some(Lifecycle {
        pre_stop,
        ..Lifecycle::default()
    });

    let grace = annotations
        .get(labels::GRACE_PERIOD)
        .and_then(|text| text.parse().ok());

    (
        Container {
            name,
            lifecycle,
            ports,
            ..Container::default()
        },
        grace,
    )
}

/// The path of a container's log in the log directory of its pod.
pub fn log_path(name: &str, attempt: u32) -> String {
    format!("{name}/{attempt}.log")
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::{Value, json};

    #[test]
    fn recursive_read_only_mounts_need_the_runtime() {
        let check = |fields: Value, supported: bool, expected: Result<bool, &str>| {
            let mut mount = json!({"name": "v", "mountPath": "/v", "readOnly": true});

            mount
                .as_object_mut()
                .expect("a map")
                .extend(fields.as_object().expect("a map").clone());

            let mount: VolumeMount = json_tree::from_value(mount).expect("a mount");

            let isolation = PodIsolation {
                recursive_read_only: supported,
                ..PodIsolation::default()
            };

            let expected = expected
                .map_err(|why| format!("volume \"v\" requested recursive read-only mode, but it is {why}"));

            assert_eq!(recursive_read_only(&mount, &isolation), expected);
        };

        check(json!({}), true, Ok(false));
        check(json!({"recursiveReadOnly": "Disabled"}), true, Ok(false));

        for supported in [true, false] {
            check(
                json!({"recursiveReadOnly": "IfPossible"}),
                supported,
                Ok(supported),
            );
        }

        check(json!({"recursiveReadOnly": "Enabled"}), true, Ok(true));

        check(
            json!({"recursiveReadOnly": "Enabled"}),
            false,
            Err("not supported by the runtime"),
        );

        check(
            json!({"recursiveReadOnly": "Enabled", "readOnly": false}),
            true,
            Err("not read-only"),
        );
    }
}
