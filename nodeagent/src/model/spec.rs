//! Functions that read a pod's specification and metadata.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{
    Container, ContainerRestartRule, ContainerStatus, EphemeralContainer, Pod, PodSpec, PodStatus,
};

/// Annotation with the origin of a pod: `file`, or `api`.
pub const SOURCE: &str = "kubernetes.io/config.source";
/// Annotation of a static pod with the hash of its file.
pub const HASH: &str = "kubernetes.io/config.hash";
/// Annotation of the object that shows a static pod in the API, with the hash of the static pod.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// Returns an annotation of the pod.
pub fn annotation<'a>(pod: &'a Pod, key: &str) -> Option<&'a str> {
    pod.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether the pod comes from a file of the node and not from the API.
pub fn is_static(pod: &Pod) -> bool {
    annotation(pod, SOURCE).is_some_and(|source| source != "api")
}

/// Returns the specification. The API server stores no pod without one.
pub fn spec(pod: &Pod) -> &PodSpec {
    static NONE: std::sync::LazyLock<PodSpec> = std::sync::LazyLock::new(PodSpec::default);
    pod.spec.as_ref().unwrap_or(&NONE)
}

pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

pub fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

/// Returns the name of the pod in upstream's messages: `name_namespace(uid)`.
pub fn full_name(pod: &Pod) -> String {
    format!("{}_{}({})", name(pod), namespace(pod), uid(pod))
}

/// Returns the init containers, including sidecars.
pub fn init_containers(pod: &Pod) -> &[Container] {
    spec(pod).init_containers.as_deref().unwrap_or_default()
}

pub fn main_containers(pod: &Pod) -> &[Container] {
    &spec(pod).containers
}

/// The kind of a container, which decides when it starts and restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerType {
    /// Runs once before the main containers.
    Init,
    /// An init container that keeps running.
    Sidecar,
    Main,
    /// Added to the running pod for debugging. Runs once.
    Ephemeral,
}

impl ContainerType {
    /// Returns the path of a container with this role, for events.
    pub fn field_path(self, name: &str) -> String {
        match self {
            ContainerType::Main => format!("spec.containers{{{name}}}"),
            ContainerType::Init | ContainerType::Sidecar => format!("spec.initContainers{{{name}}}"),
            ContainerType::Ephemeral => format!("spec.ephemeralContainers{{{name}}}"),
        }
    }
}

/// Returns all containers except ephemeral ones, with their roles, in the order of their start.
pub fn containers(pod: &Pod) -> impl Iterator<Item = (ContainerType, &Container)> {
    let init = init_containers(pod).iter().map(|container| {
        (
            if is_sidecar(container) {
                ContainerType::Sidecar
            } else {
                ContainerType::Init
            },
            container,
        )
    });

    init.chain(
        main_containers(pod)
            .iter()
            .map(|container| (ContainerType::Main, container)),
    )
}

/// Finds a container of any role.
pub fn container<'a>(pod: &'a Pod, name: &str) -> Option<(ContainerType, Cow<'a, Container>)> {
    let own = containers(pod).find(|(_, container)| container.name == name);

    own.map(|(role, container)| (role, Cow::Borrowed(container)))
        .or_else(|| {
            let added = ephemeral(pod).iter().find(|container| container.name == name)?;
            Some((ContainerType::Ephemeral, Cow::Owned(as_container(added))))
        })
}

/// Returns the statuses of the containers of every role.
pub fn container_statuses(status: &PodStatus) -> impl Iterator<Item = &ContainerStatus> {
    let lists = [
        &status.container_statuses,
        &status.init_container_statuses,
        &status.ephemeral_container_statuses,
    ];

    lists.into_iter().flatten().flatten()
}

/// Returns the ephemeral containers.
pub fn ephemeral(pod: &Pod) -> &[EphemeralContainer] {
    spec(pod).ephemeral_containers.as_deref().unwrap_or_default()
}

/// Returns the name of the container whose processes an ephemeral container sees.
pub fn target<'a>(pod: &'a Pod, name: &str) -> Option<&'a str> {
    let added = ephemeral(pod).iter().find(|container| container.name == name)?;

    added
        .target_container_name
        .as_deref()
        .filter(|target| !target.is_empty())
}

/// Converts an ephemeral container. It has all fields of a container, and its target in addition.
pub fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let ephemeral = ephemeral.clone();

    Container {
        args: ephemeral.args,
        command: ephemeral.command,
        env: ephemeral.env,
        env_from: ephemeral.env_from,
        image: ephemeral.image,
        image_pull_policy: ephemeral.image_pull_policy,
        lifecycle: ephemeral.lifecycle,
        liveness_probe: ephemeral.liveness_probe,
        name: ephemeral.name,
        ports: ephemeral.ports,
        readiness_probe: ephemeral.readiness_probe,
        resize_policy: ephemeral.resize_policy,
        resources: ephemeral.resources,
        restart_policy: ephemeral.restart_policy,
        restart_policy_rules: ephemeral.restart_policy_rules,
        security_context: ephemeral.security_context,
        startup_probe: ephemeral.startup_probe,
        stdin: ephemeral.stdin,
        stdin_once: ephemeral.stdin_once,
        termination_message_path: ephemeral.termination_message_path,
        termination_message_policy: ephemeral.termination_message_policy,
        tty: ephemeral.tty,
        volume_devices: ephemeral.volume_devices,
        volume_mounts: ephemeral.volume_mounts,
        working_dir: ephemeral.working_dir,
    }
}

/// Whether the init container has the restart policy Always.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// Returns the group that owns the files of the pod's volumes.
pub fn fs_group(pod: &Pod) -> Option<i64> {
    spec(pod).security_context.as_ref()?.fs_group
}

/// Whether the pod uses the node's network.
pub fn host_network(pod: &Pod) -> bool {
    spec(pod).host_network == Some(true)
}

/// Returns the restart policy that applies to a container: its own, or the pod's.
pub fn restart_policy<'a>(pod: &'a Pod, container: &'a Container) -> &'a str {
    let policy = container
        .restart_policy
        .as_deref()
        .or(spec(pod).restart_policy.as_deref());

    policy.unwrap_or("Always")
}

/// Returns the first restart rule that applies to a container that exited with `code`.
pub fn restart_rule(container: &Container, code: i32) -> Option<&ContainerRestartRule> {
    container
        .restart_policy_rules
        .iter()
        .flatten()
        .find(|rule| rule_matches(rule, code))
}

/// Whether a container that exited with `code` restarts, according to its own rules and the pod's policy.
pub fn restarts(pod: &Pod, role: ContainerType, container: &Container, code: i32) -> bool {
    if role == ContainerType::Ephemeral {
        return false;
    }

    match restart_rule(container, code).map(|rule| rule.action.as_str()) {
        Some("RestartAllContainers") => return true,
        // Success ends an init container, whatever its rules say.
        Some("Restart") => return role != ContainerType::Init || code != 0,
        _ => {}
    }

    match (restart_policy(pod, container), role) {
        ("Never", _) => false,
        // Success ends an init container even if the pod's policy is Always.
        ("OnFailure", _) | (_, ContainerType::Init) => code != 0,
        _ => true,
    }
}

fn rule_matches(rule: &ContainerRestartRule, code: i32) -> bool {
    let Some(codes) = &rule.exit_codes else {
        return false;
    };

    let listed = codes.values.iter().flatten().any(|value| *value == code);

    match codes.operator.as_str() {
        "In" => listed,
        "NotIn" => !listed,
        _ => false,
    }
}

/// Returns the seconds that a container has for stopping. The period of a deletion takes precedence.
pub fn grace_seconds(pod: &Pod) -> i64 {
    pod.metadata
        .deletion_grace_period_seconds
        .unwrap_or_else(|| spec(pod).termination_grace_period_seconds.unwrap_or(30))
}

/// Whether deletion was requested.
pub fn is_deleting(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Whether the phase in the API is Succeeded or Failed.
pub fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Returns the volumes to set up: those that a container mounts or has as a device.
/// Their number grows only with ephemeral containers.
pub fn needed_volumes(pod: &Pod) -> impl Iterator<Item = &k8s_openapi::api::core::v1::Volume> {
    let added = ephemeral(pod).iter().map(|container| &container.volume_mounts);

    let mounts = containers(pod)
        .map(|(_, container)| &container.volume_mounts)
        .chain(added);

    let devices = containers(pod).map(|(_, container)| &container.volume_devices);
    let devices = devices.chain(ephemeral(pod).iter().map(|container| &container.volume_devices));

    let mut names: std::collections::BTreeSet<&String> =
        mounts.flatten().flatten().map(|mount| &mount.name).collect();

    names.extend(devices.flatten().flatten().map(|device| &device.name));

    spec(pod)
        .volumes
        .iter()
        .flatten()
        .filter(move |volume| names.contains(&volume.name))
}

/// Whether the pod has ended and will not run again.
pub fn is_final(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_of_every_role_are_returned() {
        let named = |name: &str| ContainerStatus {
            name: name.to_owned(),
            ..ContainerStatus::default()
        };

        let names = |status: &PodStatus| -> Vec<String> {
            container_statuses(status)
                .map(|status| status.name.clone())
                .collect()
        };

        let mut status = PodStatus {
            container_statuses: Some(vec![named("main")]),
            ..PodStatus::default()
        };

        assert_eq!(names(&status), ["main"]);
        status.init_container_statuses = Some(vec![named("init"), named("sidecar")]);
        status.ephemeral_container_statuses = Some(vec![named("debugger")]);
        assert_eq!(names(&status), ["main", "init", "sidecar", "debugger"]);
    }

    /// A case consists of the pod's policy, the container's policy, its rules, and the exit codes that restart it. A
    /// rule is `ACTION OPERATOR CODE...`.
    #[test]
    fn restart_rules_precede_the_policies() {
        let check = |pod: &str, own: Option<&str>, rules: &[&str], role: ContainerType, expected: &[i32]| {
            let rules: Vec<json_tree::Value> = rules
                .iter()
                .map(|rule| {
                    let words: Vec<&str> = rule.split(' ').collect();
                    let codes: Vec<i32> = words[2..].iter().map(|code| code.parse().expect("a code")).collect();
                    json_tree::json!({"action": words[0], "exitCodes": {"operator": words[1], "values": codes}})
                })
                .collect();

            let container =
                json_tree::json!({"name": "a", "restartPolicy": own, "restartPolicyRules": rules});

            let pod = json_tree::json!({"spec": {"restartPolicy": pod, "containers": [container]}});
            let pod: Pod = json_tree::from_value(pod).expect("a pod");
            let container = &main_containers(&pod)[0];

            let found: Vec<i32> = (0..4)
                .filter(|code| restarts(&pod, role, container, *code))
                .collect();

            assert_eq!(found, expected, "{pod:?}");
        };

        check("Always", None, &[], ContainerType::Main, &[0, 1, 2, 3]);
        check("Always", Some("Never"), &[], ContainerType::Main, &[]);
        check("Never", Some("OnFailure"), &[], ContainerType::Main, &[1, 2, 3]);

        check(
            "Never",
            Some("Never"),
            &["Restart In 2"],
            ContainerType::Main,
            &[2],
        );

        check(
            "Never",
            Some("Never"),
            &["Restart NotIn 2"],
            ContainerType::Main,
            &[0, 1, 3],
        );

        check(
            "Never",
            Some("Never"),
            &["Restart NotIn 2"],
            ContainerType::Init,
            &[1, 3],
        );

        check(
            "Never",
            Some("Never"),
            &["RestartAllContainers In 0", "Restart In 2 3"],
            ContainerType::Main,
            &[0, 2, 3],
        );
    }
}
