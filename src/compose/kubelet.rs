//! Applies the fields of a KubeletConfiguration that also have a flag, or that concern more than the node agent.
//!
//! Upstream: `pkg/kubelet/apis/config`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use command::failure::{Failure, FailureCode, FailureContext};
use kinds::FeatureGates;
use kinds::gates::GatedBehavior;
use nodeagent::{AgentOptions, KubeletConfiguration, MAX_PODS, NodeGates};
use values::resolv_conf::ResolvConf;

/// The table of swap devices.
pub(super) const SWAPS: &str = "/proc/swaps";
/// Addresses for pods in a node's /24, without those of the network, the gateway and broadcasts.
const POD_ADDRESSES: u32 = 253;
/// The part of its host's memory that a server reserves, and the bounds of that. It covers a server at rest with the objects of a
/// cluster that suits such a host.
const SERVER_DIVISOR: u64 = 8;
const SERVER_BYTES_MIN: u64 = 256 << 20;
const SERVER_BYTES_MAX: u64 = 1 << 30;

/// Changes the options of the agent. Returns the file of `resolvConf`, which also names the nameservers of the cluster DNS.
///
/// # Errors
/// The host does not fit the file.
pub(super) fn apply(options: &mut AgentOptions) -> Result<Option<PathBuf>, Failure> {
    if !options.kubelet.without_effect.is_empty() {
        let fields = options.kubelet.without_effect.join(", ");
        tracing::warn!(fields, "these fields of the KubeletConfiguration have no effect");
    }

    options.gates_of_settings = node_gates;

    for (name, value) in &options.kubelet.feature_gates {
        if let Err(error) = FeatureGates::default().with_gate(name, *value) {
            tracing::warn!(%error, "an entry of featureGates in the KubeletConfiguration has no effect");
        }
    }

    check_host(&options.kubelet)?;

    let own = options.listen.ip();

    if let Some(address) = options
        .kubelet
        .address
        .filter(|address| !address.is_unspecified() && *address != own)
    {
        return Err(unfit(format!(
            "address is {address}, and the node agent listens on {own}"
        ))
        .fix("remove the field, or give the node this address with --node-ip"));
    }

    limit_pods(options);
    let reserved = &mut options.reserved;
    let written = options.kubelet.reserved();

    let of_flags = [
        &mut reserved.cpu_millis,
        &mut reserved.memory_bytes,
        &mut reserved.disk_bytes,
    ];

    of_flags
        .into_iter()
        .zip(written)
        .filter(|(flag, _)| **flag == 0)
        .for_each(|(flag, file)| *flag = file);

    for taint in &options.kubelet.register_with_taints {
        if !options
            .node_taints
            .iter()
            .any(|other| other.key == taint.key && other.effect == taint.effect)
        {
            options.node_taints.push(taint.clone());
        }
    }

    let Some(path) = options.kubelet.resolv_conf.clone() else {
        return Ok(None);
    };

    options.resolv_conf.clone_from(&path);

    if path.as_os_str().is_empty() {
        return Ok(None);
    }

    if ResolvConf::parse(&read_resolv_conf(&path)?).servers.is_empty() {
        tracing::warn!(file = %path.display(), "resolvConf names no name server, the cluster's DNS asks those of the host");
    }

    Ok(Some(path))
}

/// Checks the fields that depend on the host.
///
/// # Errors
/// The host has swap that is not allowed, or lacks the file of `resolvConf`.
pub fn check_host(kubelet: &KubeletConfiguration) -> Result<(), Failure> {
    if kubelet.fail_swap_on {
        check_swap(Path::new(SWAPS))?;
    }

    if let Some(path) = &kubelet.resolv_conf
        && !path.as_os_str().is_empty()
    {
        read_resolv_conf(path)?;
    }

    Ok(())
}

/// The memory that pods may not use on the node of a server, unless the administrator has reserved some. Pods that fill the host
/// would otherwise make it thrash, and take the API down with it.
pub(super) fn memory_of_server(host_bytes: u64) -> u64 {
    let wanted = (host_bytes / SERVER_DIVISOR).clamp(SERVER_BYTES_MIN, SERVER_BYTES_MAX);

    // A tiny host must still run pods. Whole mebibytes read better in the Node.
    wanted.min(host_bytes / 4) >> 20 << 20
}

/// The gates of a node, from the data of the ConfigMap with the settings of the cluster.
fn node_gates(settings: &BTreeMap<String, String>) -> NodeGates {
    let gates = FeatureGates::from_settings(|name| settings.get(name).map(String::as_str));

    NodeGates {
        is_preview: gates.is_preview,
        subtracts_huge_pages: gates.enables(GatedBehavior::SubtractHugePages),
        protects_memory: gates.enables(GatedBehavior::ProtectMemory),
        ignores_empty_pod_resources: gates.enables(GatedBehavior::IgnoreEmptyPodResources),
        serves_pods: gates.enables(GatedBehavior::ServePodsApi),
    }
}

fn unfit(why: String) -> Failure {
    Failure::new(
        FailureCode::Unfit,
        "this host does not meet the requirements of the KubeletConfiguration",
    )
    .why(why)
}

/// `table` has a line of headings, and a line for each swap device. A kernel without swap has none.
pub(super) fn check_swap(table: &Path) -> Result<(), Failure> {
    let text = match std::fs::read_to_string(table) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        read => read.step("cannot read the swap devices")?,
    };

    let devices: Vec<&str> = text
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().next())
        .collect();

    if devices.is_empty() {
        return Ok(());
    }

    Err(unfit(format!(
        "failSwapOn is true, and the host swaps to {}",
        devices.join(", ")
    ))
    .fix("run swapoff -a and remove the swap from /etc/fstab, or set failSwapOn: false"))
}

/// Further pods would be scheduled to a node that has no address for them.
fn limit_pods(options: &mut AgentOptions) {
    let has_range = options.cni_conf_dir.is_some() && options.node_ip.is_ipv4();
    let written = options.kubelet.max_pods.filter(|_| options.max_pods == MAX_PODS);
    let wanted = written.unwrap_or(options.max_pods);

    options.max_pods = if has_range && written.is_some() {
        wanted.min(POD_ADDRESSES)
    } else {
        wanted
    };

    if has_range && wanted > POD_ADDRESSES {
        tracing::warn!(
            wanted,
            used = options.max_pods,
            "the node has addresses for {POD_ADDRESSES} pods only"
        );
    }
}

fn read_resolv_conf(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| {
        unfit(format!(
            "cannot read {}, the file of resolvConf: {error}",
            path.display()
        ))
        .fix("correct the field, or remove it to use /etc/resolv.conf")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> AgentOptions {
        AgentOptions::new("n", [192, 0, 2, 1].into())
    }

    fn file(name: &str, text: &str) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("kontiki-kubelet-{name}-{}", std::process::id()));
        std::fs::write(&path, text).unwrap();
        path
    }

    #[test]
    fn the_flag_precedes_max_pods_and_the_range_limits_it() {
        for (flag, written, is_built_in, expected) in [
            (MAX_PODS, 200, true, 200),
            (50, 200, true, 50),
            (MAX_PODS, 500, true, 253),
            (MAX_PODS, 500, false, 500),
        ] {
            let mut options = options();
            options.max_pods = flag;
            options.kubelet.max_pods = Some(written);
            options.cni_conf_dir.take_if(|_| !is_built_in);
            apply(&mut options).unwrap();
            assert_eq!(options.max_pods, expected, "{flag} {written} {is_built_in}");
        }
    }

    #[test]
    fn resolv_conf_applies_to_pods_and_to_the_dns_of_the_cluster() {
        let mut options = options();
        let path = file("resolv", "nameserver 192.0.2.1\nnameserver 192.0.2.53 # own\n");
        options.kubelet.resolv_conf = Some(path.clone());

        assert_eq!(apply(&mut options).unwrap(), Some(path.clone()));

        assert_eq!(options.resolv_conf, path);
        std::fs::remove_file(path).unwrap();

        assert!(
            apply(&mut options)
                .unwrap_err()
                .to_string()
                .contains("the file of resolvConf")
        );
    }

    #[test]
    fn swap_is_found() {
        assert!(check_swap(&file("swaps", "Filename Type Size Used Priority\n")).is_ok());

        let path = file(
            "swaps",
            "Filename Type Size Used Priority\n/swap.img file 1024 0 -2\n",
        );

        assert!(
            check_swap(&path)
                .unwrap_err()
                .to_string()
                .contains("the host swaps to /swap.img")
        );

        std::fs::remove_file(&path).unwrap();
        assert!(check_swap(&path).is_ok());
    }

    #[test]
    fn a_server_reserves_an_eighth_of_its_host_within_bounds() {
        let reserved = [512, 1024, 4096, 65_536].map(|mebibytes| memory_of_server(mebibytes << 20) >> 20);
        assert_eq!(reserved, [128, 256, 512, 1024]);
    }
}
