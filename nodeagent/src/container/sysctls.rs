//! Decides which kernel parameters a pod may set.
//!
//! Upstream: `pkg/kubelet/sysctl`.

use k8s_openapi::api::core::v1::Pod;

use crate::model::gates::NodeGates;
use crate::model::spec;
use crate::settings::sysctls::includes;

/// Parameters that have no effect on other pods, and whether they belong to the network of the pod. Every kernel that the
/// agent runs on (5.6 or later) keeps one value per namespace for each of them.
const SAFE: [(&str, bool); 12] = [
    ("kernel.shm_rmid_forced", false),
    ("net.ipv4.ip_local_port_range", true),
    ("net.ipv4.tcp_syncookies", true),
    ("net.ipv4.ping_group_range", true),
    ("net.ipv4.ip_unprivileged_port_start", true),
    ("net.ipv4.ip_local_reserved_ports", true),
    ("net.ipv4.tcp_keepalive_time", true),
    ("net.ipv4.tcp_fin_timeout", true),
    ("net.ipv4.tcp_keepalive_intvl", true),
    ("net.ipv4.tcp_keepalive_probes", true),
    ("net.ipv4.tcp_rmem", true),
    ("net.ipv4.tcp_wmem", true),
];

/// The parameters that Kubernetes 1.37 adds to [`SAFE`].
const SAFE_IN_PREVIEW: [(&str, bool); 2] = [
    ("net.ipv4.tcp_slow_start_after_idle", true),
    ("net.ipv4.tcp_notsent_lowat", true),
];

/// Returns the name with dots as separators, as the runtime expects it. In a name with slashes as separators, a dot belongs to
/// a part of the name, for example of a network interface, and becomes a slash.
pub fn with_dots(name: &str) -> String {
    if name
        .find(['.', '/'])
        .is_none_or(|first| name[first..].starts_with('.'))
    {
        return name.to_owned();
    }

    let swap = |letter| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };

    name.chars().map(swap).collect()
}

/// Returns the reason why the pod may not set one of its kernel parameters. `allowed` are the patterns of further ones.
pub fn forbidden(pod: &Pod, allowed: &[String], gates: NodeGates) -> Option<String> {
    let newer = if gates.is_preview {
        &SAFE_IN_PREVIEW[..]
    } else {
        &[]
    };
    let spec = spec::spec(pod);

    let sysctls = spec
        .security_context
        .iter()
        .flat_map(|context| context.sysctls.iter().flatten());

    sysctls.into_iter().find_map(|sysctl| {
        let name = with_dots(&sysctl.name);
        let is_allowed = allowed.iter().any(|pattern| includes(&with_dots(pattern), &name));
        let safe = SAFE.iter().chain(newer).copied().find(|(safe, _)| *safe == name);

        let shared = match safe.or(is_allowed.then_some(("", name.starts_with("net.")))) {
            None => return Some(format!("forbidden sysctl: {name:?} not allowlisted")),
            Some((_, true)) => (spec.host_network == Some(true)).then_some("Net"),
            Some((_, false)) => (spec.host_ipc == Some(true)).then_some("IPC"),
        };

        shared.map(|shared| format!("forbidden sysctl: {name:?} not allowed with host {shared} enabled"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn only_parameters_of_the_pod_are_permitted() {
        let check = |name: &str, host: &str, expected: Option<&str>| {
            let sysctls = json!([{"name": name, "value": "1"}]);
            let spec = json!({"containers": [], "securityContext": {"sysctls": sysctls}, host: true});
            let pod: Pod = json_tree::from_value(json!({ "spec": spec })).expect("a pod");
            let expected = expected.map(|problem| format!("forbidden sysctl: {problem}"));
            let allowed = ["net/core/*".to_owned(), "kernel.sem".to_owned()];
            assert_eq!(
                forbidden(&pod, &allowed, NodeGates::default()),
                expected,
                "{name} {host}"
            );
        };

        check("kernel.shm_rmid_forced", "hostPID", None);
        check("kernel/shm_rmid_forced", "hostNetwork", None);
        check("net.core.somaxconn", "hostIPC", None);
        check("kernel.sem", "hostNetwork", None);

        check(
            "kernel.sem",
            "hostIPC",
            Some("\"kernel.sem\" not allowed with host IPC enabled"),
        );

        check(
            "net.core.somaxconn",
            "hostNetwork",
            Some("\"net.core.somaxconn\" not allowed with host Net enabled"),
        );

        check(
            "kernel.msgmax",
            "hostPID",
            Some("\"kernel.msgmax\" not allowlisted"),
        );

        let problem = "\"kernel.shm_rmid_forced\" not allowed with host IPC enabled";
        check("kernel/shm_rmid_forced", "hostIPC", Some(problem));
        let problem = "\"net.ipv4.tcp_rmem\" not allowed with host Net enabled";
        check("net.ipv4.tcp_rmem", "hostNetwork", Some(problem));
    }

    #[test]
    fn the_preview_has_two_more_safe_parameters() {
        for name in ["net.ipv4.tcp_slow_start_after_idle", "net.ipv4.tcp_notsent_lowat"] {
            for (is_preview, host_network, is_allowed) in
                [(true, false, true), (false, false, false), (true, true, false)]
            {
                let context = json!({"sysctls": [{"name": name, "value": "0"}]});
                let spec = json!({"containers": [], "securityContext": context, "hostNetwork": host_network});
                let pod: Pod = json_tree::from_value(json!({ "spec": spec })).expect("a pod");

                let gates = NodeGates {
                    is_preview,
                    ..NodeGates::default()
                };

                assert_eq!(forbidden(&pod, &[], gates).is_none(), is_allowed, "{spec}");
            }
        }
    }

    #[test]
    fn names_with_slashes() {
        assert_eq!(
            with_dots("net/ipv4/conf/eth0.1/forwarding"),
            "net.ipv4.conf.eth0/1.forwarding"
        );

        assert_eq!(
            with_dots("net.ipv4.conf.eth0/1.forwarding"),
            "net.ipv4.conf.eth0/1.forwarding"
        );

        assert_eq!(with_dots("plain"), "plain");
    }
}
