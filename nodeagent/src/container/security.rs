//! The security context of containers and sandboxes: users, groups, namespaces, capabilities, seccomp.
//!
//! Upstream: `pkg/kubelet/kuberuntime`, `pkg/securitycontext`.

use std::path::Path;

use k8s_openapi::api::core::v1::{
    AppArmorProfile, Container, Pod, PodSecurityContext, SELinuxOptions, SeccompProfile, SecurityContext,
};
use proto::cri::{
    Capability, IdMapping, Image, Int64Value, LinuxContainerSecurityContext, LinuxSandboxSecurityContext,
    NamespaceMode, NamespaceOption, SeLinuxOption, SecurityProfile, SupplementalGroupsPolicy, UserNamespace,
    security_profile::ProfileType,
};

use super::isolation::PodIsolation;
use crate::model::spec;

/// Number of users and groups in a pod's user namespace; upstream's default.
pub const IDS_PER_POD: u32 = 65_536;
/// Prefix of the annotation that names the AppArmor profile of a container. Replaced by a field, but still valid.
const APP_ARMOR_ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Paths that an unprivileged container cannot see.
const MASKED_PATHS: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Paths that an unprivileged container can read but not write.
const READONLY_PATHS: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// What the node adds to the security context of a container.
#[derive(Debug, Clone, Copy)]
pub struct NodeSecurity<'a> {
    /// Directory of the profiles that `type: Localhost` refers to.
    pub seccomp_directory: &'a Path,
    /// Whether a container without a profile gets that of the runtime.
    pub has_seccomp_default: bool,
    /// Paths to mask that only some hosts have.
    pub masked_paths: &'a [String],
}

fn pod_context(pod: &Pod) -> PodSecurityContext {
    spec::spec(pod).security_context.clone().unwrap_or_default()
}

fn own_context(container: &Container) -> SecurityContext {
    container.security_context.clone().unwrap_or_default()
}

/// Returns which namespaces the pod's containers share with each other and with the node.
pub fn namespaces(pod: &Pod, isolation: &PodIsolation) -> NamespaceOption {
    let pod_spec = spec::spec(pod);

    let mode = |host: Option<bool>| {
        if host == Some(true) {
            NamespaceMode::Node
        } else {
            NamespaceMode::Pod
        }
    };

    let pid = match (pod_spec.host_pid, pod_spec.share_process_namespace) {
        (Some(true), _) => NamespaceMode::Node,
        (_, Some(true)) => NamespaceMode::Pod,
        _ => NamespaceMode::Container,
    };

    NamespaceOption {
        network: mode(pod_spec.host_network).into(),
        ipc: mode(pod_spec.host_ipc).into(),
        pid: pid.into(),
        target_id: String::new(),
        userns_options: Some(users(isolation)),
    }
}

/// Returns the user namespace: that of the node, or one in which root has no rights on the node.
fn users(isolation: &PodIsolation) -> UserNamespace {
    let Some(host_id) = isolation.first_user else {
        return UserNamespace {
            mode: NamespaceMode::Node.into(),
            ..UserNamespace::default()
        };
    };

    let ids = vec![IdMapping {
        host_id,
        container_id: 0,
        length: IDS_PER_POD,
    }];

    UserNamespace {
        mode: NamespaceMode::Pod.into(),
        uids: ids.clone(),
        gids: ids,
    }
}

/// Lets a container see the processes of the container `target`. Does nothing if it sees more than those already.
pub fn join(namespaces: &mut NamespaceOption, target: String) {
    if namespaces.pid() == NamespaceMode::Container {
        namespaces.set_pid(NamespaceMode::Target);
        namespaces.target_id = target;
    }
}

/// Returns the groups that every process of the pod belongs to.
fn supplemental_groups(context: &PodSecurityContext) -> Vec<i64> {
    context
        .fs_group
        .into_iter()
        .chain(context.supplemental_groups.clone().unwrap_or_default())
        .collect()
}

fn groups_policy(context: &PodSecurityContext) -> SupplementalGroupsPolicy {
    match context.supplemental_groups_policy.as_deref() {
        Some("Strict") => SupplementalGroupsPolicy::Strict,
        _ => SupplementalGroupsPolicy::Merge,
    }
}

fn selinux(options: &SELinuxOptions) -> SeLinuxOption {
    let text = |value: &Option<String>| value.clone().unwrap_or_default();

    SeLinuxOption {
        user: text(&options.user),
        role: text(&options.role),
        r#type: text(&options.type_),
        level: text(&options.level),
    }
}

/// Returns the AppArmor profile that a container asks for: its own, that of its annotation, or that of the pod.
pub fn app_armor_profile(pod: &Pod, container: &Container) -> Option<AppArmorProfile> {
    let annotated = || {
        let annotations = pod.metadata.annotations.as_ref()?;
        let value = annotations.get(&format!("{APP_ARMOR_ANNOTATION}{}", container.name))?;

        let profile = |kind: &str, name: Option<&str>| AppArmorProfile {
            type_: kind.to_owned(),
            localhost_profile: name.map(str::to_owned),
        };

        match (value.as_str(), value.strip_prefix("localhost/")) {
            ("runtime/default", _) => Some(profile("RuntimeDefault", None)),
            ("unconfined", _) => Some(profile("Unconfined", None)),
            (_, Some(name)) => Some(profile("Localhost", Some(name))),
            _ => None,
        }
    };

    own_context(container)
        .app_armor_profile
        .or_else(annotated)
        .or_else(|| pod_context(pod).app_armor_profile)
}

/// Returns the profile in both forms of CRI. Runtimes before the second one know only the text.
fn app_armor(pod: &Pod, container: &Container) -> Result<(Option<SecurityProfile>, String), String> {
    let Some(wanted) = app_armor_profile(pod, container) else {
        return Ok((None, String::new()));
    };

    let (found, text) = match (wanted.type_.as_str(), wanted.localhost_profile) {
        ("RuntimeDefault", _) => (profile(ProfileType::RuntimeDefault), "runtime/default".to_owned()),
        ("Unconfined", _) => (profile(ProfileType::Unconfined), "unconfined".to_owned()),
        ("Localhost", Some(name)) => {
            let text = format!("localhost/{name}");

            (
                SecurityProfile {
                    profile_type: ProfileType::Localhost.into(),
                    localhost_ref: name,
                },
                text,
            )
        }
        ("Localhost", None) => return Err("missing localhost apparmor profile name".to_owned()),
        (other, _) => return Err(format!("unknown apparmor profile type: {other:?}")),
    };

    Ok((Some(found), text))
}

/// Returns the security context of the pause process.
pub fn of_sandbox(pod: &Pod, isolation: &PodIsolation) -> LinuxSandboxSecurityContext {
    let context = pod_context(pod);

    let privileged =
        spec::containers(pod).any(|(_, container)| own_context(container).privileged == Some(true));

    let namespaces = namespaces(pod, isolation);

    // Compiling the default profile is a tenth of the cost of a start. A container that sees the pause process could take it over
    // before that has installed its own filter.
    let needs_profile = !isolation.is_pause_confined || namespaces.pid() != NamespaceMode::Container;

    LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces),
        selinux_options: context.se_linux_options.as_ref().map(selinux),
        run_as_user: context.run_as_user.map(|value| Int64Value { value }),
        // The runtime rejects a group without a user.
        run_as_group: context
            .run_as_group
            .filter(|_| context.run_as_user.is_some())
            .map(|value| Int64Value { value }),
        readonly_rootfs: false,
        supplemental_groups: supplemental_groups(&context),
        privileged,
        seccomp: Some(profile(if needs_profile {
            ProfileType::RuntimeDefault
        } else {
            ProfileType::Unconfined
        })),
        apparmor: None,
        supplemental_groups_policy: groups_policy(&context).into(),
    }
}

fn profile(profile_type: ProfileType) -> SecurityProfile {
    SecurityProfile {
        profile_type: profile_type.into(),
        localhost_ref: String::new(),
    }
}

/// Returns the security context of a container. `image` supplies the user if the pod names none.
pub fn of_container(
    pod: &Pod,
    container: &Container,
    image: Option<&Image>,
    node: NodeSecurity<'_>,
    isolation: &PodIsolation,
) -> Result<LinuxContainerSecurityContext, String> {
    let shared = pod_context(pod);
    let own = own_context(container);
    let user = own.run_as_user.or(shared.run_as_user);
    let group = own.run_as_group.or(shared.run_as_group);

    if own.run_as_non_root.or(shared.run_as_non_root) == Some(true) {
        check_non_root(user, image, container, pod)?;
    }

    // An image that names no user runs as root. The runtime accepts a group only beside a user.
    let image_user = image.map(|image| image.uid.as_ref().map_or(0, |uid| uid.value));
    let image_name = image.map(|image| image.username.clone()).unwrap_or_default();
    let privileged = own.privileged == Some(true);
    let unmasked = privileged || own.proc_mount.as_deref() == Some("Unmasked");
    let run_as_user = user.or_else(|| image_user.filter(|_| image_name.is_empty()));
    let (apparmor, apparmor_profile) = app_armor(pod, container)?;
    let labels = own.se_linux_options.as_ref().or(shared.se_linux_options.as_ref());

    Ok(LinuxContainerSecurityContext {
        capabilities: own.capabilities.as_ref().map(|capabilities| Capability {
            add_capabilities: capabilities.add.clone().unwrap_or_default(),
            drop_capabilities: capabilities.drop.clone().unwrap_or_default(),
        }),
        privileged,
        namespace_options: Some(namespaces(pod, isolation)),
        selinux_options: labels.map(selinux),
        run_as_user: run_as_user.map(|value| Int64Value { value }),
        run_as_username: if user.is_none() {
            image_name.clone()
        } else {
            String::new()
        },
        run_as_group: group
            .filter(|_| run_as_user.is_some() || !image_name.is_empty())
            .map(|value| Int64Value { value }),
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        supplemental_groups: supplemental_groups(&shared),
        supplemental_groups_policy: groups_policy(&shared).into(),
        apparmor,
        apparmor_profile,
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths: if unmasked { Vec::new() } else { masked_paths(node) },
        readonly_paths: if unmasked {
            Vec::new()
        } else {
            READONLY_PATHS.map(str::to_owned).into()
        },
        seccomp: Some(seccomp(
            own.seccomp_profile.as_ref().or(shared.seccomp_profile.as_ref()),
            privileged,
            node,
        )?),
    })
}

fn masked_paths(node: NodeSecurity<'_>) -> Vec<String> {
    let everywhere = MASKED_PATHS.map(str::to_owned);

    everywhere
        .into_iter()
        .chain(node.masked_paths.iter().cloned())
        .collect()
}

fn check_non_root(
    user: Option<i64>,
    image: Option<&Image>,
    container: &Container,
    pod: &Pod,
) -> Result<(), String> {
    let who = || {
        format!(
            "(pod: \"{}_{}({})\", container: {})",
            spec::name(pod),
            spec::namespace(pod),
            spec::uid(pod),
            container.name
        )
    };

    match user {
        Some(0) => return Err(format!("container's runAsUser breaks non-root policy {}", who())),
        Some(_) => return Ok(()),
        None => {}
    }

    let name = image.map(|image| image.username.as_str()).unwrap_or_default();
    let uid = image.and_then(|image| image.uid.as_ref()).map(|uid| uid.value);

    match (uid, name) {
        (Some(0), _) | (None, "" | "root") => Err(format!(
            "container has runAsNonRoot and image will run as root {}",
            who()
        )),
        (Some(1..=0x7fff_ffff), _) => Ok(()),
        // A runtime that keeps 32 bits could make root of it.
        (Some(uid), _) => Err(format!(
            "container has runAsNonRoot and image has an invalid user id ({uid}), which must be from 1 to {} {}",
            i32::MAX,
            who()
        )),
        (None, name) => Err(format!(
            "container has runAsNonRoot and image has non-numeric user ({name}), cannot verify user is non-root {}",
            who()
        )),
    }
}

fn seccomp(
    wanted: Option<&SeccompProfile>,
    privileged: bool,
    node: NodeSecurity<'_>,
) -> Result<SecurityProfile, String> {
    if privileged {
        return Ok(profile(ProfileType::Unconfined));
    }

    match wanted.map(|wanted| (wanted.type_.as_str(), wanted.localhost_profile.as_deref())) {
        None if node.has_seccomp_default => Ok(profile(ProfileType::RuntimeDefault)),
        None | Some(("Unconfined", _)) => Ok(profile(ProfileType::Unconfined)),
        Some(("RuntimeDefault", _)) => Ok(profile(ProfileType::RuntimeDefault)),
        Some(("Localhost", Some(file))) if !file.is_empty() => Ok(SecurityProfile {
            profile_type: ProfileType::Localhost.into(),
            localhost_ref: node.seccomp_directory.join(file).to_string_lossy().into_owned(),
        }),
        Some(("Localhost", _)) => {
            Err("localhostProfile must be set if seccompProfile type is Localhost.".to_owned())
        }
        Some((other, _)) => Err(format!("unknown seccomp profile type {other:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::{Value, json};

    fn node(is_default: bool) -> NodeSecurity<'static> {
        NodeSecurity {
            seccomp_directory: Path::new("/seccomp"),
            has_seccomp_default: is_default,
            masked_paths: &[],
        }
    }

    #[test]
    fn the_default_of_the_node_applies_to_containers_without_a_seccomp_profile() {
        let unconfined = SeccompProfile {
            type_: "Unconfined".into(),
            localhost_profile: None,
        };

        for (wanted, privileged, is_default, expected) in [
            (None, false, true, ProfileType::RuntimeDefault),
            (None, false, false, ProfileType::Unconfined),
            (None, true, true, ProfileType::Unconfined),
            (Some(&unconfined), false, true, ProfileType::Unconfined),
        ] {
            assert_eq!(
                seccomp(wanted, privileged, node(is_default)),
                Ok(profile(expected))
            );
        }
    }

    fn of(pod: Value, isolation: &PodIsolation) -> LinuxContainerSecurityContext {
        let pod: Pod = json_tree::from_value(pod).expect("a pod");
        let container = &spec::main_containers(&pod)[0];
        of_container(&pod, container, None, node(false), isolation).expect("a context")
    }

    /// The container's own profile counts more than its annotation, and the annotation more than the pod's profile.
    #[test]
    fn app_armor_profiles_reach_the_runtime_in_both_forms() {
        let profile = |kind: &str, name: Option<&str>| json!({"type": kind, "localhostProfile": name});
        let annotation = |value: &str| json!({"container.apparmor.security.beta.kubernetes.io/c": value});
        let own = profile("Localhost", Some("mine"));
        let pods = profile("RuntimeDefault", None);

        for (own, annotations, pods, expected) in [
            (&own, annotation("unconfined"), &pods, "localhost/mine"),
            (&Value::Null, annotation("unconfined"), &pods, "unconfined"),
            (
                &Value::Null,
                annotation("localhost/x"),
                &Value::Null,
                "localhost/x",
            ),
            (&Value::Null, json!({}), &pods, "runtime/default"),
            (&Value::Null, json!({}), &Value::Null, ""),
        ] {
            let pod = json!({"metadata": {"annotations": annotations}, "spec": {
                "securityContext": {"appArmorProfile": pods},
                "containers": [{"name": "c", "securityContext": {"appArmorProfile": own}}],
            }});

            let context = of(pod, &PodIsolation::default());
            assert_eq!(context.apparmor_profile, expected);
            assert_eq!(context.apparmor.is_some(), !expected.is_empty());

            let name = context
                .apparmor
                .map(|profile| profile.localhost_ref)
                .unwrap_or_default();

            assert_eq!(name, expected.strip_prefix("localhost/").unwrap_or_default());
        }
    }

    #[test]
    fn labels_groups_and_users_reach_the_runtime() {
        let pod = json!({"spec": {
            "securityContext": {"seLinuxOptions": {"type": "a"}, "supplementalGroupsPolicy": "Strict"},
            "containers": [{"name": "c", "securityContext": {"seLinuxOptions": {"type": "b", "level": "s0"}}}],
        }});

        let isolation = PodIsolation {
            first_user: Some(IDS_PER_POD),
            ..PodIsolation::default()
        };

        let context = of(pod.clone(), &isolation);
        let labels = context.selinux_options.expect("labels");
        assert_eq!((labels.r#type.as_str(), labels.level.as_str()), ("b", "s0"));

        assert_eq!(
            context.supplemental_groups_policy,
            i32::from(SupplementalGroupsPolicy::Strict)
        );

        let users = |context: LinuxContainerSecurityContext| {
            context
                .namespace_options
                .and_then(|options| options.userns_options)
                .expect("users")
        };

        let own = users(of(pod.clone(), &isolation));

        assert_eq!(
            (own.mode(), own.uids[0].host_id, &own.uids),
            (NamespaceMode::Pod, IDS_PER_POD, &own.gids)
        );

        assert_eq!(
            users(of(pod, &PodIsolation::default())).mode(),
            NamespaceMode::Node
        );
    }

    fn with_image(security: Value, uid: Option<i64>) -> Result<LinuxContainerSecurityContext, String> {
        let pod = json!({"spec": {"containers": [{"name": "c", "securityContext": security}]}});
        let pod: Pod = json_tree::from_value(pod).expect("a pod");

        let image = Image {
            uid: uid.map(|value| Int64Value { value }),
            ..Image::default()
        };

        let container = &spec::main_containers(&pod)[0];
        let profiles = node(false);
        of_container(&pod, container, Some(&image), profiles, &PodIsolation::default())
    }

    #[test]
    fn a_container_runs_as_the_user_of_its_image() {
        let user = |security, uid| {
            with_image(security, uid).map(|context| context.run_as_user.map(|user| user.value))
        };

        assert_eq!(user(json!({}), Some(1000)), Ok(Some(1000)));
        assert_eq!(user(json!({"runAsNonRoot": true}), Some(1000)), Ok(Some(1000)));

        // The kernel's ids have 32 bits, so the last two are root as well.
        for root in [None, Some(0), Some(1 << 32), Some(-(1 << 32))] {
            assert!(user(json!({"runAsNonRoot": true}), root).is_err(), "{root:?}");
        }
    }

    #[test]
    fn a_local_seccomp_profile_needs_a_name() {
        for name in [Value::Null, json!("")] {
            let refused = with_image(
                json!({"seccompProfile": {"type": "Localhost", "localhostProfile": name}}),
                None,
            );

            assert_eq!(
                refused,
                Err("localhostProfile must be set if seccompProfile type is Localhost.".into())
            );
        }
    }

    #[test]
    fn only_a_pause_process_that_confines_itself_out_of_reach_goes_without_a_profile() {
        let has_profile = |is_pause_confined, field: &str| {
            let pod = json_tree::json!({"spec": {"containers": [], field: true}});

            let isolation = PodIsolation {
                is_pause_confined,
                ..PodIsolation::default()
            };

            let context = of_sandbox(&json_tree::from_value(pod).expect("a pod"), &isolation);
            context.seccomp == Some(profile(ProfileType::RuntimeDefault))
        };

        assert!(!has_profile(true, "hostIPC"));

        assert!(
            has_profile(false, "hostIPC")
                && has_profile(true, "hostPID")
                && has_profile(true, "shareProcessNamespace")
        );
    }

    #[test]
    fn only_allow_privilege_escalation_decides_about_new_privileges() {
        for (allowed, no_new_privs) in [(Some(false), true), (Some(true), false), (None, false)] {
            let context =
                json!({"allowPrivilegeEscalation": allowed, "capabilities": {"add": ["SYS_ADMIN"]}});

            let pod = json!({"spec": {"containers": [{"name": "c", "securityContext": context}]}});

            assert_eq!(
                of(pod, &PodIsolation::default()).no_new_privs,
                no_new_privs,
                "{allowed:?}"
            );
        }
    }

    #[test]
    fn the_masked_paths_include_those_of_the_node() {
        let pod: Pod = json_tree::from_value(json!({"spec": {"containers": [{"name": "c"}]}})).unwrap();
        let counters = ["/sys/devices/system/cpu/cpu0/thermal_throttle".to_owned()];

        let node = NodeSecurity {
            masked_paths: &counters,
            ..node(false)
        };

        let context = of_container(
            &pod,
            &spec::main_containers(&pod)[0],
            None,
            node,
            &PodIsolation::default(),
        );

        assert_eq!(context.unwrap().masked_paths[MASKED_PATHS.len()..], counters);
    }

    #[test]
    fn run_as_group_applies_to_an_image_without_a_user() {
        let pod = json!({"spec": {"containers": [{"name": "c", "securityContext": {"runAsGroup": 3000}}]}});
        let pod: Pod = json_tree::from_value(pod).unwrap();
        let container = &spec::main_containers(&pod)[0];

        let context = of_container(
            &pod,
            container,
            Some(&Image::default()),
            node(false),
            &PodIsolation::default(),
        )
        .unwrap();

        assert_eq!(context.run_as_user, Some(Int64Value { value: 0 }));
        assert_eq!(context.run_as_group, Some(Int64Value { value: 3000 }));
    }
}
