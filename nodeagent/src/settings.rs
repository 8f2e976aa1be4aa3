//! Settings with the names of upstream's KubeletConfiguration.
//!
//! Upstream: `k8s.io/kubelet/config/v1beta1`, `pkg/kubelet/apis/config`.

pub(crate) mod cpu_list;
mod fields;
pub(crate) mod sysctls;
mod values;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use json_tree::{Map, Value, json};
use k8s_openapi::api::core::v1::Taint;
use schema::decode::{YamlNumbers, yaml_file};
use serde::Deserialize;

use self::values::{
    ByteQuantity, CpuSetSetting, DurationSetting, MemorySwap, NodeMemory, ResourceReservation, SwapBehavior,
    ThrottlingFactor,
};
pub(crate) use self::values::{
    CpuPolicy, EvictionSignal, MemoryPolicy, ReservationPolicy, ThresholdValue, TopologyPolicy, TopologyScope,
};

/// The settings of the node agent that upstream's kubelet reads from a file, too. docs/operate/node-resources.md
/// describes them.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct KubeletConfiguration {
    /// Directory with the files of the static pods.
    pub static_pod_path: Option<PathBuf>,
    /// Highest number of pods.
    pub max_pods: Option<u32>,
    /// The file with the resolvers for names outside the cluster. If the path is empty, pods inherit none.
    pub resolv_conf: Option<PathBuf>,
    /// Whether the node refuses to start on a host with swap.
    pub fail_swap_on: bool,
    /// The only address on which the agent may listen, unless it stands for all.
    pub address: Option<IpAddr>,
    /// Taints that the Node object gets when it is registered for the first time.
    pub register_with_taints: Vec<Taint>,
    /// Whether containers without a seccomp profile get that of the runtime.
    pub seccomp_default: bool,
    /// Processes and threads that each pod may have, if it is above zero.
    pub pod_pids_limit: i64,
    /// The gates of this node, which take precedence over those of the cluster.
    pub feature_gates: BTreeMap<String, bool>,
    pub(crate) enable_system_log_query: bool,
    memory_swap: MemorySwap,
    pub(crate) memory_reservation_policy: ReservationPolicy,
    memory_throttling_factor: Option<ThrottlingFactor>,
    kube_reserved: ResourceReservation,
    system_reserved: ResourceReservation,
    pub(crate) allowed_unsafe_sysctls: Vec<String>,
    merge_default_eviction_settings: bool,
    pub(crate) container_log_max_size: ByteQuantity,
    pub(crate) container_log_max_files: usize,
    pub(crate) eviction_hard: BTreeMap<EvictionSignal, ThresholdValue>,
    pub(crate) eviction_soft: BTreeMap<EvictionSignal, ThresholdValue>,
    pub(crate) eviction_soft_grace_period: BTreeMap<EvictionSignal, DurationSetting>,
    pub(crate) eviction_minimum_reclaim: BTreeMap<EvictionSignal, ThresholdValue>,
    pub(crate) eviction_max_pod_grace_period: u32,
    pub(crate) eviction_pressure_transition_period: DurationSetting,
    #[serde(rename = "imageGCHighThresholdPercent")]
    pub(crate) image_percent_high: u64,
    #[serde(rename = "imageGCLowThresholdPercent")]
    pub(crate) image_percent_low: u64,
    #[serde(rename = "imageMinimumGCAge")]
    pub(crate) image_age_min: DurationSetting,
    #[serde(rename = "imageMaximumGCAge")]
    pub(crate) image_age_max: DurationSetting,
    pub(crate) cpu_manager_policy: CpuPolicy,
    #[serde(rename = "reservedSystemCPUs")]
    pub(crate) reserved_cpus: CpuSetSetting,
    pub(crate) memory_manager_policy: MemoryPolicy,
    reserved_memory: Vec<NodeMemory>,
    pub(crate) topology_manager_policy: TopologyPolicy,
    pub(crate) topology_manager_scope: TopologyScope,
    pub(crate) shutdown_grace_period: DurationSetting,
    pub(crate) shutdown_grace_period_critical_pods: DurationSetting,
    /// The names of the fields in the file that have no effect.
    #[serde(skip)]
    pub without_effect: Vec<String>,
    /// The other fields as the file has them.
    #[serde(skip)]
    pub(crate) written: Map,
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

impl Default for KubeletConfiguration {
    fn default() -> Self {
        let seconds = |seconds| DurationSetting(SignedDuration::from_secs(seconds));

        KubeletConfiguration {
            static_pod_path: None,
            max_pods: None,
            resolv_conf: None,
            fail_swap_on: false,
            address: None,
            register_with_taints: Vec::new(),
            seccomp_default: false,
            pod_pids_limit: -1,
            feature_gates: BTreeMap::new(),
            enable_system_log_query: false,
            memory_swap: MemorySwap::default(),
            memory_reservation_policy: ReservationPolicy::None,
            memory_throttling_factor: None,
            kube_reserved: ResourceReservation::default(),
            system_reserved: ResourceReservation::default(),
            allowed_unsafe_sysctls: Vec::new(),
            merge_default_eviction_settings: false,
            without_effect: Vec::new(),
            container_log_max_size: ByteQuantity(10 << 20),
            container_log_max_files: 5,
            eviction_hard: BTreeMap::from([
                (EvictionSignal::Memory, ThresholdValue::Units(100 << 20)),
                (EvictionSignal::NodeSpace, ThresholdValue::Share(10_000)),
                (EvictionSignal::NodeInodes, ThresholdValue::Share(5_000)),
                (EvictionSignal::ImageSpace, ThresholdValue::Share(15_000)),
                (EvictionSignal::ImageInodes, ThresholdValue::Share(5_000)),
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
            reserved_cpus: CpuSetSetting::default(),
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

impl KubeletConfiguration {
    /// The settings for a node that shares its disk with other programs, and whose images may exist nowhere else. Unless the
    /// file says so, a full disk removes neither pods nor images.
    #[must_use]
    pub fn on_shared_disk(mut self) -> Self {
        if !self.written.contains_key("evictionHard") {
            self.eviction_hard
                .retain(|signal, _| *signal == EvictionSignal::Memory);
        }

        if !self.written.contains_key("imageGCHighThresholdPercent") {
            self.image_percent_high = 100;
        }

        self
    }

    /// The sums of `kubeReserved` and `systemReserved`: thousandths of a core, bytes of memory, and bytes of the disk.
    pub fn reserved(&self) -> [u64; 3] {
        let kube = self.kube_reserved;
        let system = self.system_reserved;

        [
            kube.cpu.0.saturating_add(system.cpu.0),
            kube.memory.0.saturating_add(system.memory.0),
            kube.ephemeral_storage
                .0
                .saturating_add(system.ephemeral_storage.0),
        ]
    }

    /// Whether containers get a share of the swap.
    pub fn shares_swap(&self) -> bool {
        self.memory_swap.swap_behavior == SwapBehavior::LimitedSwap
    }

    /// `memoryThrottlingFactor` in thousandths. Kubernetes 1.36 has a default, and 1.37 has none.
    pub(crate) fn throttling(&self, is_preview: bool) -> Option<u64> {
        let default = (!is_preview).then_some(900);
        self.memory_throttling_factor.map(|factor| factor.0).or(default)
    }

    /// Bytes of `memory`, or of a size of huge pages.
    pub(crate) fn reserved_memory_of(&self, numa: u32, resource: &str) -> u64 {
        self.reserved_memory
            .iter()
            .find(|node| node.numa_node == numa)
            .and_then(|node| node.limits.get(resource))
            .map_or(0, |bytes| bytes.0)
    }

    /// Reads a KubeletConfiguration in YAML or JSON.
    ///
    /// # Errors
    /// The file cannot be read, or contains a setting that is invalid or not supported.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let text = text_file::read_to_string(path).map_err(|source| SettingsError::Read {
            path: path.to_owned(),
            source,
        })?;

        Self::parse(&text).map_err(|why| SettingsError::Content {
            path: path.to_owned(),
            why,
        })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let tree = yaml_file(text, YamlNumbers::Resolved).map_err(|error| error.to_string())?;

        if tree["kind"] != "KubeletConfiguration" || tree["apiVersion"] != "kubelet.config.k8s.io/v1beta1" {
            return Err(
                "it must begin with apiVersion: kubelet.config.k8s.io/v1beta1 and kind: KubeletConfiguration"
                    .to_owned(),
            );
        }

        let fields::ClassifiedFields {
            acting: mut written,
            mut without_effect,
        } = fields::sort(&tree)?;

        // Each field is read alone first, because the message for a wrong value does not name its field.
        let error_of = |(name, value): (&String, &Value)| {
            json_tree::from_value::<KubeletConfiguration>(json!({ name: value }))
                .err()
                .map(|error| format!("{name}: {error}"))
        };

        for name in fields::TOLERATED.map(str::to_owned) {
            if let Some(error) = written.get(&name).and_then(|value| error_of((&name, value))) {
                written.remove(&name);
                without_effect.push(error);
            }
        }

        let errors: Vec<String> = written.iter().filter_map(error_of).collect();

        if !errors.is_empty() {
            return Err(errors.join("; "));
        }

        let mut settings: KubeletConfiguration =
            json_tree::from_value(written.clone().into()).map_err(|error| error.to_string())?;

        if !written.contains_key("shutdownGracePeriodCriticalPods") {
            settings.shutdown_grace_period_critical_pods =
                DurationSetting(settings.shutdown_grace_period.0 / 3);
        }

        if settings.merge_default_eviction_settings {
            settings.eviction_hard = Self::default()
                .eviction_hard
                .into_iter()
                .chain(settings.eviction_hard)
                .collect();
        }

        settings.check()?;

        settings
            .allowed_unsafe_sysctls
            .iter()
            .try_for_each(|pattern| sysctls::check(pattern))?;

        Ok(KubeletConfiguration {
            written,
            without_effect,
            ..settings
        })
    }

    fn check(&self) -> Result<(), &'static str> {
        let rules = [
            (
                self.static_pod_path
                    .as_ref()
                    .is_none_or(|path| path.is_absolute()),
                "staticPodPath must be an absolute path",
            ),
            (
                self.resolv_conf
                    .as_ref()
                    .is_none_or(|path| path.is_absolute() || path.as_os_str().is_empty()),
                "resolvConf must be an absolute path, or empty",
            ),
            (
                self.register_with_taints.iter().all(is_taint),
                "each entry of registerWithTaints needs a key and a value as of a label, and the effect NoSchedule, PreferNoSchedule or NoExecute",
            ),
            (
                self.container_log_max_files >= 2,
                "containerLogMaxFiles must be at least 2",
            ),
            (
                self.image_percent_high <= 100,
                "imageGCHighThresholdPercent must be at most 100",
            ),
            (
                self.image_percent_low < self.image_percent_high,
                "imageGCLowThresholdPercent must be less than imageGCHighThresholdPercent",
            ),
            (
                self.eviction_soft
                    .keys()
                    .all(|signal| self.eviction_soft_grace_period.contains_key(signal)),
                "each signal in evictionSoft needs an entry in evictionSoftGracePeriod",
            ),
            (
                self.shutdown_grace_period_critical_pods.0 <= self.shutdown_grace_period.0,
                "shutdownGracePeriodCriticalPods must not be longer than shutdownGracePeriod",
            ),
        ];

        rules
            .iter()
            .find(|(holds, _)| !holds)
            .map_or(Ok(()), |(_, rule)| Err(rule))
    }
}

fn is_taint(taint: &Taint) -> bool {
    use schema::selectors::names::{key_problems, value_problems};

    key_problems(&taint.key).is_empty()
        && value_problems(taint.value.as_deref().unwrap_or_default()).is_empty()
        && matches!(
            taint.effect.as_str(),
            "NoSchedule" | "PreferNoSchedule" | "NoExecute"
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<KubeletConfiguration, String> {
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        KubeletConfiguration::parse(&format!("{head}{fields}\n"))
    }

    #[test]
    fn a_file_from_powershell_is_read() {
        let text = "\u{feff}apiVersion: kubelet.config.k8s.io/v1beta1\r\nkind: KubeletConfiguration\r\nmaxPods: 7\r\n";
        let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, utf16).unwrap();

        assert_eq!(KubeletConfiguration::read(file.path()).unwrap().max_pods, Some(7));
    }

    /// The fields that Go writes although they are not set.
    const ALWAYS: &str = "crashLoopBackOff: {}\nmemorySwap: {}\ncontainerRuntimeEndpoint: ''\nimageMaximumGCAge: 0s
shutdownGracePeriod: 0s\nshutdownGracePeriodCriticalPods: 0s\nclusterDomain: cluster.local\nhealthzBindAddress: 127.0.0.1
logging: {flushFrequency: 0, options: {json: {infoBufferSize: '0'}, text: {infoBufferSize: '0'}}, verbosity: 0}
authentication: {anonymous: {enabled: false}, webhook: {cacheTTL: 0s, enabled: true}, x509: {clientCAFile: /pki/ca.crt}}
authorization: {mode: Webhook, webhook: {cacheAuthorizedTTL: 0s, cacheUnauthorizedTTL: 0s}}";

    const TIMES: &str = "cpuManagerReconcilePeriod evictionPressureTransitionPeriod fileCheckFrequency httpCheckFrequency \
        imageMinimumGCAge nodeStatusReportFrequency nodeStatusUpdateFrequency runtimeRequestTimeout \
        streamingConnectionIdleTimeout syncFrequency volumeStatsAggPeriod";

    fn generated(time: &str, fields: &str) -> KubeletConfiguration {
        let times: Vec<String> = TIMES.split(' ').map(|name| format!("{name}: {time}")).collect();
        parse(&format!("{ALWAYS}\n{}\n{fields}", times.join("\n"))).expect("valid")
    }

    #[test]
    fn the_file_of_kubeadm_is_accepted() {
        let own =
            "cgroupDriver: systemd\nclusterDNS: [10.96.0.10]\nhealthzPort: 10248\nrotateCertificates: true
staticPodPath: /etc/kubernetes/manifests\nresolvConf: /run/systemd/resolve/resolv.conf\nfeatureGates: {}";

        let settings = generated("0s", own);
        let default = KubeletConfiguration::default();
        assert_eq!(settings.image_age_min, default.image_age_min);

        assert_eq!(
            settings.eviction_pressure_transition_period,
            default.eviction_pressure_transition_period
        );

        assert_eq!(
            settings.resolv_conf,
            Some("/run/systemd/resolve/resolv.conf".into())
        );

        assert!(settings.without_effect.contains(&"clusterDNS".to_owned()));
        assert!(!settings.without_effect.contains(&"resolvConf".to_owned()));

        assert!(
            parse("imageMinimumGCAge: 0s")
                .expect("valid")
                .image_age_min
                .0
                .is_zero()
        );
    }

    #[test]
    fn the_file_of_k3s_is_accepted() {
        let own = "address: 0.0.0.0\ncgroupDriver: cgroupfs\nclusterDNS: [10.43.0.10]\nfailSwapOn: false
evictionHard: {imagefs.available: 5%, nodefs.available: 5%}
evictionMinimumReclaim: {imagefs.available: 10%, nodefs.available: 10%}
staticPodPath: /k3s/pod-manifests\ntlsCertFile: /k3s/kubelet.crt\ntlsPrivateKeyFile: /k3s/kubelet.key
protectKernelDefaults: true\nregisterWithTaints: [{key: a, effect: NoSchedule}]";

        let settings = generated("1m0s", own);

        assert_eq!(
            (settings.eviction_hard.len(), settings.register_with_taints.len()),
            (2, 1)
        );

        assert_eq!(settings.image_age_min.0.as_secs(), 60);
    }

    #[test]
    fn reservations_and_thresholds_are_combined() {
        let fields = "kubeReserved: {cpu: 100m, pid: '9'}\nsystemReserved: {cpu: 1, memory: 1Ki}
mergeDefaultEvictionSettings: true\nevictionHard: {memory.available: 1Ki}";

        let settings = parse(fields).expect("valid");
        assert_eq!(settings.reserved(), [1100, 1024, 0]);
        assert_eq!(settings.without_effect, ["kubeReserved.pid"]);

        assert_eq!(
            (
                settings.eviction_hard.len(),
                settings.eviction_hard[&EvictionSignal::Memory]
            ),
            (5, ThresholdValue::Units(1024))
        );
    }

    #[test]
    fn a_wrong_value_that_released_versions_accept_has_no_effect() {
        let right =
            parse("memorySwap: {swapBehavior: LimitedSwap}\nmemoryThrottlingFactor: 1").expect("valid");
        assert!(right.shares_swap() && right.without_effect.is_empty());
        assert_eq!(right.throttling(true), Some(1000));

        let wrong =
            parse("memorySwap: {swapBehavior: UnlimitedSwap}\nmemoryThrottlingFactor: 1.5").expect("valid");
        assert!(!wrong.shares_swap());
        assert_eq!(
            [wrong.throttling(false), wrong.throttling(true)],
            [Some(900), None]
        );
        assert!(wrong.without_effect[0].starts_with("memorySwap: unknown variant `UnlimitedSwap`"));
        assert_eq!(
            wrong.without_effect[1],
            "memoryThrottlingFactor: 1.5 is not above 0 and at most 1"
        );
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

        check(
            "evictionHard: {memory.available: 120%}",
            "evictionHard: \"120%\" is not between 0% and 100%",
        );

        check(
            "evictionHard: {memory: 1Gi}",
            "`evictionHard.memory` (nearest: `memory.available`)",
        );

        check(
            "evictionSoft: {pid.available: 100}",
            "needs an entry in evictionSoftGracePeriod",
        );

        check(
            "cpuManagerPolicy: Static",
            "cpuManagerPolicy: unknown variant `Static`",
        );

        check("reservedSystemCPUs: 0-4000000000", "is not a list of CPUs");

        check(
            "imageGCHighThresholdPercent: 70",
            "imageGCLowThresholdPercent must be less",
        );

        check(
            "shutdownGracePeriod: 30",
            "shutdownGracePeriod: 30 is not a duration",
        );

        check(
            "failSwap: true\nmaxpods: 3\nregisterNode: false",
            "unknown field `failSwap` (nearest: `failSwapOn`); unknown field `maxpods` (nearest: `maxPods`); \
             registerNode: false is not supported",
        );

        check("maxPods: -1\nfailSwapOn: 3", "; maxPods: invalid value");
        check("podPidsLimit: many", "podPidsLimit: invalid type");
        let limited = parse("podPidsLimit: 4096\nseccompDefault: true").expect("valid");
        assert_eq!((limited.pod_pids_limit, limited.seccomp_default), (4096, true));
        assert!(limited.without_effect.is_empty());

        check(
            "allowedUnsafeSysctls: [vm.swappiness]",
            "not known to be namespaced",
        );

        check(
            "registerWithTaints: [{key: a, effect: Never}]",
            "each entry of registerWithTaints",
        );

        check("staticPodPath: /a\nstaticPodPath: /b", "already set");
        assert!(KubeletConfiguration::parse("kind: Pod").is_err());
    }
}
