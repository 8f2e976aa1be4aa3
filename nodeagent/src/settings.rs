//! Settings with the names of upstream's KubeletConfiguration.

mod values;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::values::{Amount, Bytes, Cpus, NodeMemory, Time};
pub(crate) use self::values::{CpuPolicy, MemoryPolicy, Signal, TopologyPolicy, TopologyScope};

/// The settings of the node agent that upstream's kubelet reads from a file, too. docs/configuration.md describes them. Other
/// fields are refused, so that no setting is without effect.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Kubelet {
    /// Directory with the files of the static pods.
    pub static_pod_path: Option<PathBuf>,
    pub(crate) container_log_max_size: Bytes,
    pub(crate) container_log_max_files: usize,
    pub(crate) eviction_hard: BTreeMap<Signal, Amount>,
    pub(crate) eviction_soft: BTreeMap<Signal, Amount>,
    pub(crate) eviction_soft_grace_period: BTreeMap<Signal, Time>,
    pub(crate) eviction_minimum_reclaim: BTreeMap<Signal, Amount>,
    pub(crate) eviction_max_pod_grace_period: u32,
    pub(crate) eviction_pressure_transition_period: Time,
    #[serde(rename = "imageGCHighThresholdPercent")]
    pub(crate) image_percent_high: u64,
    #[serde(rename = "imageGCLowThresholdPercent")]
    pub(crate) image_percent_low: u64,
    #[serde(rename = "imageMinimumGCAge")]
    pub(crate) image_age_min: Time,
    #[serde(rename = "imageMaximumGCAge")]
    pub(crate) image_age_max: Time,
    pub(crate) cpu_manager_policy: CpuPolicy,
    #[serde(rename = "reservedSystemCPUs")]
    pub(crate) reserved_cpus: Cpus,
    pub(crate) memory_manager_policy: MemoryPolicy,
    reserved_memory: Vec<NodeMemory>,
    pub(crate) topology_manager_policy: TopologyPolicy,
    pub(crate) topology_manager_scope: TopologyScope,
    pub(crate) shutdown_grace_period: Time,
    pub(crate) shutdown_grace_period_critical_pods: Time,
    /// The fields as the file has them.
    #[serde(skip)]
    pub(crate) written: Map<String, Value>,
}

/// The reason why a file with settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Read { path: PathBuf, source: std::io::Error },
    /// The file is invalid.
    #[error("cannot use {path}: {why}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Content { path: PathBuf, why: String },
}

impl Default for Kubelet {
    fn default() -> Self {
        let seconds = |seconds| Time(SignedDuration::from_secs(seconds));
        Kubelet {
            static_pod_path: None,
            container_log_max_size: Bytes(10 << 20),
            container_log_max_files: 5,
            eviction_hard: BTreeMap::from([
                (Signal::Memory, Amount::Units(100 << 20)),
                (Signal::NodeSpace, Amount::Share(10_000)),
                (Signal::NodeInodes, Amount::Share(5_000)),
                (Signal::ImageSpace, Amount::Share(15_000)),
                (Signal::ImageInodes, Amount::Share(5_000)),
            ]),
            eviction_soft: BTreeMap::new(),
            eviction_soft_grace_period: BTreeMap::new(),
            eviction_minimum_reclaim: BTreeMap::new(),
            eviction_max_pod_grace_period: 0,
            eviction_pressure_transition_period: seconds(300),
            image_percent_high: 85,
            image_percent_low: 80,
            image_age_min: seconds(120),
            image_age_max: seconds(0),
            cpu_manager_policy: CpuPolicy::None,
            reserved_cpus: Cpus::default(),
            memory_manager_policy: MemoryPolicy::None,
            reserved_memory: Vec::new(),
            topology_manager_policy: TopologyPolicy::None,
            topology_manager_scope: TopologyScope::Container,
            shutdown_grace_period: seconds(30),
            shutdown_grace_period_critical_pods: seconds(10),
            written: Map::new(),
        }
    }
}

impl Kubelet {
    /// The settings for a node that shares its disk with other programs, and whose images may exist nowhere else. Unless the
    /// file says so, a full disk removes neither pods nor images.
    #[must_use]
    pub fn on_shared_disk(mut self) -> Self {
        if !self.written.contains_key("evictionHard") {
            self.eviction_hard.retain(|signal, _| *signal == Signal::Memory);
        }
        if !self.written.contains_key("imageGCHighThresholdPercent") {
            self.image_percent_high = 100;
        }
        self
    }

    pub(crate) fn reserved_memory_of(&self, numa: u32) -> u64 {
        self.reserved_memory.iter().find(|node| node.numa_node == numa).map_or(0, |node| node.limits.memory.0)
    }

    /// Reads a KubeletConfiguration in YAML or JSON.
    ///
    /// # Errors
    /// The file cannot be read, or contains a setting that is invalid or not supported.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let text =
            std::fs::read(path).map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|why| SettingsError::Content { path: path.to_owned(), why })
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        let (tree, duplicates) = schema::decode::yaml(text).map_err(|error| error.to_string())?;
        if !duplicates.is_empty() {
            return Err(duplicates.join(", "));
        }
        if tree["kind"] != "KubeletConfiguration" || tree["apiVersion"] != "kubelet.config.k8s.io/v1beta1" {
            return Err(
                "it must begin with apiVersion: kubelet.config.k8s.io/v1beta1 and kind: KubeletConfiguration"
                    .to_owned(),
            );
        }
        let mut written = tree.as_object().cloned().unwrap_or_default();
        written.retain(|name, value| name != "kind" && name != "apiVersion" && !value.is_null());
        // Each field is read alone first, because the message for a wrong value does not name its field.
        for (name, value) in &written {
            serde_json::from_value::<Kubelet>(json!({ name: value }))
                .map_err(|error| format!("{name}: {error}"))?;
        }
        let mut settings: Kubelet =
            serde_json::from_value(written.clone().into()).map_err(|error| error.to_string())?;
        if !written.contains_key("shutdownGracePeriodCriticalPods") {
            settings.shutdown_grace_period_critical_pods = Time(settings.shutdown_grace_period.0 / 3);
        }
        settings.check()?;
        Ok(Kubelet { written, ..settings })
    }

    fn check(&self) -> Result<(), &'static str> {
        let rules = [
            (
                self.static_pod_path.as_ref().is_none_or(|path| path.is_absolute()),
                "staticPodPath must be an absolute path",
            ),
            (self.container_log_max_files >= 2, "containerLogMaxFiles must be at least 2"),
            (self.image_percent_high <= 100, "imageGCHighThresholdPercent must be at most 100"),
            (
                self.image_percent_low < self.image_percent_high,
                "imageGCLowThresholdPercent must be less than imageGCHighThresholdPercent",
            ),
            (
                self.eviction_soft.keys().all(|signal| self.eviction_soft_grace_period.contains_key(signal)),
                "each signal in evictionSoft needs an entry in evictionSoftGracePeriod",
            ),
            (
                self.shutdown_grace_period_critical_pods.0 <= self.shutdown_grace_period.0,
                "shutdownGracePeriodCriticalPods must not be longer than shutdownGracePeriod",
            ),
        ];
        rules.iter().find(|(holds, _)| !holds).map_or(Ok(()), |(_, rule)| Err(rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<Kubelet, String> {
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        Kubelet::parse(format!("{head}{fields}\n").as_bytes())
    }

    #[test]
    fn settings_have_upstreams_names() {
        let settings = parse("staticPodPath: /etc/pods").expect("valid");
        assert_eq!(settings.static_pod_path, Some("/etc/pods".into()));
        let check = |fields: &str, part: &str| {
            let why = parse(fields).expect_err("invalid");
            assert!(why.contains(part), "{fields}: {why}");
        };
        check("staticPodPath: pods", "staticPodPath must be an absolute path");
        check("evictionHard: {memory.available: 120%}", "evictionHard: \"120%\" is not between 0% and 100%");
        check("evictionHard: {memory: 1Gi}", "unknown variant `memory`, expected one of `memory.available`");
        check("evictionSoft: {pid.available: 100}", "needs an entry in evictionSoftGracePeriod");
        check("cpuManagerPolicy: Static", "cpuManagerPolicy: unknown variant `Static`");
        check("reservedSystemCPUs: 0-4000000000", "is not a list of CPUs");
        check("imageGCHighThresholdPercent: 70", "imageGCLowThresholdPercent must be less");
        check("shutdownGracePeriod: 30", "shutdownGracePeriod: 30 is not a duration");
        check("color: red", "unknown field `color`, expected one of");
        check("staticPodPath: /a\nstaticPodPath: /b", "already set");
        assert!(Kubelet::parse(b"kind: Pod").is_err());
    }
}
