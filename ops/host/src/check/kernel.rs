//! What a worker node needs of the kernel: cgroups, modules, sysctls and the network.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use command::failure::{Failure, FailureContext};
use command::process::run;
use command::shell;
use netproxy::host::{self, HostFault, NetworkReadiness, NetworkRequirements};
use netproxy::model::IpRange;
use values::command_line;

use super::IntendedUse;
use crate::finding::HostFinding;
use crate::finding::HostRepair;

/// The controllers with which the resources of pods are limited.
const CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];
const CGROUPS: &str = "/sys/fs/cgroup";
/// With Debian's limit of 128, about 60 containers that watch files exhaust the instances of root.
const INOTIFY_INSTANCES_MIN: u64 = 512;
const INOTIFY_WATCHES_MIN: u64 = 65_536;
/// Where [`repair`] writes its changes, so that they outlast a restart of the host.
pub const SYSCTL_FILE: &str = "/etc/sysctl.d/90-kontiki.conf";
pub const MODULES_FILE: &str = "/etc/modules-load.d/kontiki.conf";

pub(super) fn check(wanted: &IntendedUse) -> Vec<HostFinding> {
    [cgroups(), overlay()]
        .into_iter()
        .chain(network(wanted))
        .chain([swap(), inotify()])
        .collect()
}

fn cgroups() -> HostFinding {
    const NAME: &str = "cgroups";
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();

    let (version, present) = match fs::read_to_string(Path::new(CGROUPS).join("cgroup.controllers")) {
        Ok(controllers) => ("v2", controllers.split_whitespace().map(str::to_owned).collect()),
        Err(_) => {
            let present = |name: &&str| Path::new(CGROUPS).join(name).join("cgroup.procs").exists();

            (
                "v1",
                CONTROLLERS
                    .into_iter()
                    .filter(present)
                    .map(str::to_owned)
                    .collect::<Vec<_>>(),
            )
        }
    };

    let missing: Vec<&str> = CONTROLLERS
        .into_iter()
        .filter(|name| !present.iter().any(|known| known == name))
        .collect();

    if missing.is_empty() {
        let text = format!(
            "kernel {}, cgroup {version} with {}",
            release.trim(),
            CONTROLLERS.join(" ")
        );

        return HostFinding::ok(NAME, text);
    }

    let options: Vec<String> = missing
        .iter()
        .map(|name| format!("cgroup_enable={name}"))
        .collect();

    let text = format!("cgroup {version} lacks the controllers {}", missing.join(", "));

    HostFinding::fail(
        NAME,
        text,
        format!(
            "add to the kernel's command line and restart: {}",
            options.join(" ")
        ),
    )
}

fn overlay() -> HostFinding {
    const NAME: &str = "overlay";
    let known = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    let supported = HostFinding::ok(NAME, "the kernel supports overlay, the file system of containers");

    if known
        .lines()
        .any(|line| line.trim_start_matches("nodev").trim() == NAME)
    {
        return supported;
    }

    if run(async { Ok(host::has_module(NAME).await) }).unwrap_or(false) {
        return supported.with_repair(HostRepair::Module(NAME));
    }

    let text = "the kernel module overlay is not available; containerd needs it for containers";

    HostFinding::fail(
        NAME,
        text,
        "install the package kmod and the modules of the running kernel",
    )
}

/// The faults with which the node would not be Ready. It loads modules and changes sysctls itself.
fn network(wanted: &IntendedUse) -> Vec<HostFinding> {
    let faults = run(async { Ok(host::examine(&wanted.network).await) }).unwrap_or_default();

    let is_inherited = NetworkReadiness::is_inherited(
        &nodeagent::AgentOptions::new("", Ipv4Addr::LOCALHOST.into()).state_dir(),
    );

    let passed = [
        ("nftables", "the kernel supports nftables"),
        ("bridge", "Services reach pods of the same node"),
        (
            "network",
            "the node can prepare the network and the firewall of this host",
        ),
    ];

    let passed = passed
        .into_iter()
        .filter(|(check, _)| faults.iter().all(|fault| fault.check != *check));

    let mut findings: Vec<HostFinding> = passed.map(|(check, text)| HostFinding::ok(check, text)).collect();

    findings.extend(faults.into_iter().map(
        |HostFault {
             check,
             cause,
             fix,
             is_fatal,
         }| {
            if is_fatal && !is_inherited {
                HostFinding::fail(check, cause, fix)
            } else {
                HostFinding::warn(check, cause, fix)
            }
        },
    ));

    findings
}

/// What a node with these settings needs; `value` returns the one of a flag.
pub(super) fn needs(value: &impl Fn(&str) -> Option<String>) -> NetworkRequirements {
    let cni = value("cni");
    let pods = value("cluster-cidr").unwrap_or_else(|| "10.244.0.0/16".to_owned());

    NetworkRequirements {
        pods: pods.split(',').filter_map(IpRange::parse).collect(),
        connects_pods: cni.as_deref() != Some("none"),
        always_tunnels: cni.as_deref() == Some("vxlan"),
        encrypts: value("pod-encryption").as_deref() == Some("true"),
        prefers_ipvs: false,
    }
}

fn swap() -> HostFinding {
    const NAME: &str = "swap";

    let kibibytes: u64 = fs::read_to_string("/proc/swaps")
        .unwrap_or_default()
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok())
        .sum();

    if kibibytes == 0 {
        return HostFinding::ok(NAME, "swap is off");
    }

    let text = format!(
        "swap is on ({} MiB): pods become slow when memory is short",
        kibibytes >> 10
    );

    let fix = "swapoff -a, and remove swap from /etc/fstab, unless the node has LimitedSwap";
    HostFinding::warn(NAME, text, fix)
}

fn inotify() -> HostFinding {
    const NAME: &str = "inotify";

    for (key, wanted) in [
        ("fs.inotify.max_user_instances", INOTIFY_INSTANCES_MIN),
        ("fs.inotify.max_user_watches", INOTIFY_WATCHES_MIN),
    ] {
        if let Some(present) = number(key).filter(|present| *present < wanted) {
            let text = format!("{key} is {present}: many pods fail with \"too many open files\"");

            return HostFinding::warn(NAME, text, command_line!("sysctl -w {}={}", key, wanted))
                .with_repair(HostRepair::Sysctl(key, wanted));
        }
    }

    HostFinding::ok(NAME, "the limits of inotify suffice")
}

fn path(key: &str) -> String {
    format!("/proc/sys/{}", key.replace('.', "/"))
}

fn number(key: &str) -> Option<u64> {
    fs::read_to_string(path(key)).ok()?.trim().parse().ok()
}

/// Makes changes, now and for the next start of the host. Returns what was done.
pub(super) fn repair<'a>(repairs: impl Iterator<Item = &'a HostRepair>) -> Result<Vec<String>, Failure> {
    let mut done = Vec::new();

    for repair in repairs {
        match repair {
            HostRepair::Module(name) => {
                shell::run_for(
                    &format!("cannot load the kernel module {name}"),
                    &["modprobe", name],
                )?;

                remember(MODULES_FILE, name)?;
                done.push(format!("kernel module {name} loaded"));
            }
            HostRepair::Sysctl(key, value) => {
                fs::write(path(key), value.to_string()).step(&format!("cannot set {key}"))?;
                remember(SYSCTL_FILE, &format!("{key} = {value}"))?;
                done.push(format!("{key} set to {value}"));
            }
        }
    }

    Ok(done)
}

/// Adds a line to a file, unless it is there.
fn remember(path: &str, line: &str) -> Result<(), Failure> {
    let mut text = fs::read_to_string(path).unwrap_or_default();

    if text.lines().any(|known| known == line) {
        return Ok(());
    }

    text.push_str(line);
    text.push('\n');
    let folder = Path::new(path).parent().unwrap_or(Path::new("/"));

    fs::create_dir_all(folder)
        .and_then(|()| fs::write(path, text))
        .step(&format!("cannot write {path}"))
}
