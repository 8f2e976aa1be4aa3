//! What the failures of pods say about a network plugin that the agent cannot try with a sandbox of its own.

use std::time::{Duration, Instant};

use proto::cri::{NamespaceMode, PodSandboxConfig};

/// A pod that still waits fails again within this time.
const REMEMBERED_FOR: Duration = Duration::from_secs(45);
/// runc needs some megabytes of the pod's memory to start a sandbox.
const MEMORY_LIMIT_MIN: i64 = 32 << 20;

/// The last two namespaces in which an [ordinary](is_ordinary) sandbox has failed since one has started.
#[derive(Debug, Default)]
pub struct SandboxFailures {
    latest: Option<(String, Instant)>,
    in_other_namespace: Option<Instant>,
}

impl SandboxFailures {
    pub fn on_start(&mut self) {
        *self = Self::default();
    }

    pub fn on_failure(&mut self, namespace: &str, now: Instant) {
        if let Some((earlier, at)) = self.latest.replace((namespace.to_owned(), now))
            && earlier != namespace
        {
            self.in_other_namespace = Some(at);
        }
    }

    /// Whether the pods of several namespaces keep failing.
    pub fn are_widespread(&self, now: Instant) -> bool {
        self.in_other_namespace
            .is_some_and(|at| now.duration_since(at) < REMEMBERED_FOR)
    }
}

/// Whether a sandbox uses the network of pods, and has none of the settings with which its pod can make it fail.
pub fn is_ordinary(config: &PodSandboxConfig, handler: &str) -> bool {
    let Some(linux) = &config.linux else {
        return false;
    };

    let security = linux.security_context.as_ref();
    let namespaces = security.and_then(|security| security.namespace_options.as_ref());
    let has_pod_network = namespaces.is_none_or(|namespaces| namespaces.network() != NamespaceMode::Node);

    let lacks_memory = linux
        .resources
        .as_ref()
        .is_some_and(|resources| (1..MEMORY_LIMIT_MIN).contains(&resources.memory_limit_in_bytes));

    let configures_network = config
        .annotations
        .keys()
        .any(|key| key.contains("cni") || key.contains("bandwidth"));

    has_pod_network
        && handler.is_empty()
        && linux.sysctls.is_empty()
        && config.port_mappings.is_empty()
        && !lacks_memory
        && !configures_network
}

#[cfg(test)]
mod tests {
    use proto::cri::LinuxPodSandboxConfig;

    use super::*;

    /// Each word is a namespace in which a sandbox fails, `start`, or `minute` for the passing of time.
    fn are_widespread(history: &str) -> bool {
        let mut failures = SandboxFailures::default();
        let mut now = Instant::now();

        for word in history.split(' ') {
            match word {
                "start" => failures.on_start(),
                "minute" => now += Duration::from_secs(60),
                namespace => failures.on_failure(namespace, now),
            }
        }

        failures.are_widespread(now)
    }

    #[test]
    fn only_lasting_failures_in_several_namespaces_are_widespread() {
        assert!(are_widespread("shop blog"));
        assert!(are_widespread("shop blog blog blog"));

        assert!(!are_widespread("shop shop shop"));
        assert!(!are_widespread("shop start blog"));
        assert!(!are_widespread("shop blog start"));
        assert!(!are_widespread("shop blog minute blog"));
    }

    #[test]
    fn a_sandbox_that_its_pod_can_break_is_not_ordinary() {
        let plain = PodSandboxConfig {
            linux: Some(LinuxPodSandboxConfig::default()),
            ..PodSandboxConfig::default()
        };

        let mut tuned = plain.clone();
        let sysctls = &mut tuned.linux.get_or_insert_default().sysctls;
        sysctls.insert("net.ipv4.ip_local_port_range".into(), "wrong".into());

        let mut attached = plain.clone();
        let annotations = &mut attached.annotations;
        annotations.insert("k8s.v1.cni.cncf.io/networks".into(), "missing".into());

        assert!(is_ordinary(&plain, ""));
        assert!(!is_ordinary(&plain, "missing"));
        assert!(!is_ordinary(&tuned, ""));
        assert!(!is_ordinary(&attached, ""));
    }
}
