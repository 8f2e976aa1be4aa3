//! Flags of `kontiki server` and `kontiki agent` for the worker node. Their names and formats are those of the kubelet.
//!
//! Upstream: `cmd/kubelet/app/options`.

pub(super) mod addressing;
pub(super) mod proxy;

use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use access::node::restriction::is_forbidden_label;
use apiserver::label_names::{key_problems, value_problems};
use clap::{Args, ValueEnum};
use command::failure::{Failure, FailureContext};
use k8s::k8s_openapi::api::core::v1::Taint;
use kontiki_cluster::config::features::{EnabledComponents, OptionalComponent};
use netproxy::ProxyMode;
use node_problems::NodeProblems;
use nodeagent::{KubeletConfiguration, MAX_PODS, ReservedResources};
use values::quantity::Quantity;

use crate::compose::{NodeConfig, NodeProfile, check_host};

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

#[derive(Debug, Args)]
#[command(next_help_heading = "Worker node")]
pub(super) struct NodeFlags {
    /// What connects the pods of this node: builtin, vxlan for networks that drop packets with the addresses of pods, or none
    /// for a CNI plugin that is installed separately.
    #[arg(long, value_enum, default_value_t = CniFlag::Builtin, value_name = "NETWORK")]
    cni: CniFlag,
    /// Second address of this node in a cluster with two address families; by default the one that this host sends from.
    #[arg(long, value_name = "ADDRESS")]
    node_ipv6: Option<std::net::Ipv6Addr>,
    #[command(flatten)]
    pub(super) addresses: addressing::AddressFlags,
    #[command(flatten)]
    proxy: proxy::ProxyFlags,
    /// Label of the Node object. May be given more than once.
    #[arg(long = "node-label", value_name = "KEY=VALUE")]
    labels: Vec<LabelFlag>,
    /// Taint that the Node object gets when it is registered for the first time. May be given more than once.
    #[arg(long = "node-taint", value_name = "KEY[=VALUE]:EFFECT", value_parser = taint)]
    taints: Vec<Taint>,
    /// Highest number of pods on the node.
    #[arg(long, default_value_t = MAX_PODS, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    max_pods: u32,
    /// Highest number of processes and threads in each pod; -1 for no limit. Replaces podPidsLimit of --kubelet-config.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pod_max_pids: Option<i64>,
    /// Give the runtime's seccomp profile to containers that name none. Replaces seccompDefault of --kubelet-config.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    seccomp_default: Option<bool>,
    /// Resources that Kubernetes needs and pods may not request, such as cpu=100m,memory=256Mi.
    #[arg(long, value_name = "RESOURCES", value_parser = reserved)]
    kube_reserved: Option<ReservedResources>,
    /// Resources that the rest of the system needs and pods may not request.
    #[arg(long, value_name = "RESOURCES", value_parser = reserved)]
    system_reserved: Option<ReservedResources>,
    /// Further settings of the node in a file of upstream's kind KubeletConfiguration, such as staticPodPath.
    #[arg(long, value_name = "FILE", value_parser = kubelet)]
    kubelet_config: Option<KubeletConfiguration>,
    #[command(flatten)]
    pub(super) images: super::images::ImageFlags,
    #[command(flatten)]
    features: EnabledComponents,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CniFlag {
    Builtin,
    Vxlan,
    None,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LabelFlag(String, String);

/// The name of this node: the given one, or the host name.
pub(super) fn node_name(given: Option<&str>) -> Result<String, Failure> {
    let name = match given {
        Some(name) => return Ok(name.to_owned()),
        None => nix::unistd::gethostname().step("cannot read the host name")?,
    };

    Ok(name.to_string_lossy().to_lowercase())
}

impl NodeFlags {
    /// The configuration of an installed node.
    pub(super) fn node(
        &self,
        name: String,
        address: IpAddr,
        runtime: &Path,
        proxy_mode: ProxyMode,
    ) -> NodeConfig {
        NodeConfig {
            name,
            address,
            ipv6: self.node_ipv6,
            pod_cidrs: Vec::new(),
            features: self.features(),
            profile: self.profile(),
            runtime_endpoint: runtime.to_owned(),
            pods_dir: "/var/lib/kubelet".into(),
            logs_dir: "/var/log/pods".into(),
            log_links_dir: Some("/var/log/containers".into()),
            cni_conf_dir: (self.cni != CniFlag::None).then(|| "/etc/cni/net.d".into()),
            always_tunnels: self.cni == CniFlag::Vxlan,
            cni_data_dir: "/var/lib/cni/networks".into(),
            cgroup_parent: "/kubepods".to_owned(),
            restrict_oom_score_adj: false,
            proxy_mode,
            name_servers: Vec::new(),
            problems: NodeProblems::default(),
            image_advice: None,
        }
    }

    /// Reads the files for images, and those that the KubeletConfiguration names.
    pub(super) fn check_files(&self) -> Result<(), Failure> {
        let profile = self.profile();
        profile.images.read().step("cannot use the settings for images")?;
        check_host(&profile.kubelet)
    }

    /// The parts of the network that run. Another CNI plugin enforces policies itself.
    pub(super) fn features(&self) -> EnabledComponents {
        let mut features = self.features.clone();

        features
            .disable
            .extend((self.cni == CniFlag::None).then_some(OptionalComponent::NetworkPolicy));

        features
    }

    fn profile(&self) -> NodeProfile {
        let kube = self.kube_reserved.unwrap_or_default();
        let system = self.system_reserved.unwrap_or_default();
        let mut kubelet = self.kubelet_config.clone().unwrap_or_default();
        kubelet.pod_pids_limit = self.pod_max_pids.unwrap_or(kubelet.pod_pids_limit);
        kubelet.seccomp_default = self.seccomp_default.unwrap_or(kubelet.seccomp_default);

        // The disk of a container is that of its machine, which other programs fill.
        if kontiki_host::node_image::is_this_host() {
            kubelet = kubelet.on_shared_disk();
        }

        NodeProfile {
            labels: self
                .labels
                .iter()
                .map(|LabelFlag(key, value)| (key.clone(), value.clone()))
                .collect(),
            taints: self.taints.clone(),
            images: self.images.files(),
            pass_proxy: kontiki_host::install::proxy::pass_to_runtime,
            addressing: self.addresses.addressing(),
            proxy: self.proxy.settings(),
            allows_egress: false,
            max_pods: self.max_pods,
            kubelet,
            reserved: ReservedResources {
                cpu_millis: kube.cpu_millis.saturating_add(system.cpu_millis),
                memory_bytes: kube.memory_bytes.saturating_add(system.memory_bytes),
                disk_bytes: kube.disk_bytes.saturating_add(system.disk_bytes),
            },
        }
    }
}

impl FromStr for LabelFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (key, value) = text.split_once('=').ok_or("it has no value; write KEY=VALUE")?;
        check(key, value)?;

        if is_forbidden_label(key) {
            return Err(format!(
                "a node may not set the label {key} itself; use kubectl label node"
            ));
        }

        Ok(Self(key.to_owned(), value.to_owned()))
    }
}

fn check(key: &str, value: &str) -> Result<(), String> {
    match key_problems(key).into_iter().chain(value_problems(value)).next() {
        Some(problem) => Err(problem),
        None => Ok(()),
    }
}

fn taint(text: &str) -> Result<Taint, String> {
    let (key, effect) = text
        .rsplit_once(':')
        .filter(|(_, effect)| EFFECTS.contains(effect))
        .ok_or_else(|| format!("it must end with an effect: :{}", EFFECTS.join(", :")))?;

    let (key, value) = key.split_once('=').unwrap_or((key, ""));
    check(key, value)?;

    Ok(Taint {
        key: key.to_owned(),
        value: (!value.is_empty()).then(|| value.to_owned()),
        effect: effect.to_owned(),
        time_added: None,
    })
}

fn kubelet(path: &str) -> Result<KubeletConfiguration, String> {
    KubeletConfiguration::read(Path::new(path)).map_err(|error| error.to_string())
}

fn reserved(text: &str) -> Result<ReservedResources, String> {
    let mut reserved = ReservedResources::default();

    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, amount) = part
            .split_once('=')
            .ok_or("an example is cpu=100m,memory=256Mi")?;

        let amount = Quantity::parse(amount).map_err(|error| format!("{name}: {error}"))?;
        let whole = |value: i64| u64::try_from(value).map_err(|_| format!("{name} is negative"));

        match name {
            "cpu" => reserved.cpu_millis = whole(amount.milli_value())?,
            "memory" => reserved.memory_bytes = whole(amount.value())?,
            "ephemeral-storage" => reserved.disk_bytes = whole(amount.value())?,
            _ => {
                return Err(format!(
                    "{name} cannot be reserved; use cpu, memory and ephemeral-storage"
                ));
            }
        }
    }

    Ok(reserved)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_have_the_formats_of_the_kubelet() {
        assert_eq!("disk=ssd".parse(), Ok(LabelFlag("disk".into(), "ssd".into())));

        for (text, part) in [
            ("disk", "no value"),
            ("disk=a b", "valid label"),
            ("kubernetes.io/role=db", "may not set"),
        ] {
            let why = text.parse::<LabelFlag>().expect_err("invalid");
            assert!(why.contains(part), "{text}: {why}");
        }

        let parsed = taint("gpu=true:NoSchedule").expect("valid");

        assert_eq!(
            (&*parsed.key, parsed.value.as_deref(), &*parsed.effect),
            ("gpu", Some("true"), "NoSchedule")
        );

        assert_eq!(taint("gpu:NoExecute").expect("valid").value, None);
        assert!(taint("gpu=true").is_err() && taint("gpu:Never").is_err() && taint(":NoExecute").is_err());

        let expected = ReservedResources {
            cpu_millis: 100,
            memory_bytes: 256 << 20,
            disk_bytes: 1 << 30,
        };

        assert_eq!(
            reserved("cpu=100m,memory=256Mi, ephemeral-storage=1Gi"),
            Ok(expected)
        );

        assert!(reserved("pods=3").is_err() && reserved("cpu=-1").is_err() && reserved("cpu=x").is_err());
    }
}
