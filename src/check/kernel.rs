//! What a worker node needs of the kernel: cgroups, modules and sysctls.

use std::fs;
use std::path::Path;

use super::Finding;
use crate::failure::{Failure, Step};
use crate::local::shell;

/// The controllers with which the resources of pods are limited.
const CONTROLLERS: [&str; 4] = ["cpu", "cpuset", "memory", "pids"];
const CGROUPS: &str = "/sys/fs/cgroup";
/// With Debian's limit of 128, about 60 containers that watch files exhaust the instances of root.
const INOTIFY_INSTANCES_MIN: u64 = 512;
const INOTIFY_WATCHES_MIN: u64 = 65_536;
/// Where [`repair`] writes its changes, so that they outlast a restart of the host.
pub const SYSCTL_FILE: &str = "/etc/sysctl.d/90-kontiki.conf";
pub const MODULES_FILE: &str = "/etc/modules-load.d/kontiki.conf";

/// A change that `--fix` makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// Loads a kernel module.
    Module(&'static str),
    /// Sets a sysctl.
    Sysctl(&'static str, u64),
}

pub(super) fn check() -> Vec<Finding> {
    vec![cgroups(), overlay(), nftables(), bridge(), swap(), inotify()]
}

fn cgroups() -> Finding {
    const NAME: &str = "cgroups";
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let (version, present) = match fs::read_to_string(Path::new(CGROUPS).join("cgroup.controllers")) {
        Ok(controllers) => ("v2", controllers.split_whitespace().map(str::to_owned).collect()),
        Err(_) => {
            let present = |name: &&str| Path::new(CGROUPS).join(name).join("cgroup.procs").exists();
            ("v1", CONTROLLERS.into_iter().filter(present).map(str::to_owned).collect::<Vec<_>>())
        }
    };
    let missing: Vec<&str> =
        CONTROLLERS.into_iter().filter(|name| !present.iter().any(|known| known == name)).collect();
    if missing.is_empty() {
        let text = format!("kernel {}, cgroup {version} with {}", release.trim(), CONTROLLERS.join(" "));
        return Finding::ok(NAME, text);
    }
    let options: Vec<String> = missing.iter().map(|name| format!("cgroup_enable={name}")).collect();
    let text = format!("cgroup {version} lacks the controllers {}", missing.join(", "));
    Finding::fail(NAME, text, format!("add to the kernel's command line and restart: {}", options.join(" ")))
}

fn overlay() -> Finding {
    const NAME: &str = "overlay";
    let known = fs::read_to_string("/proc/filesystems").unwrap_or_default();
    if known.lines().any(|line| line.trim_start_matches("nodev").trim() == "overlay") {
        return Finding::ok(NAME, "the kernel supports overlay, the file system of containers");
    }
    Finding::fail(
        NAME,
        "the kernel module overlay is not loaded; containerd needs it for containers",
        "modprobe overlay",
    )
    .with_repair(Repair::Module("overlay"))
}

/// Asks the kernel, because nftables may be built in. Without the program, another finding says so.
fn nftables() -> Finding {
    const NAME: &str = "nftables";
    match shell::run("nft list tables") {
        Err(failure) if shell::find("nft").is_some() && nix::unistd::geteuid().is_root() => {
            let why = failure.to_string().lines().last().unwrap_or_default().trim().to_owned();
            Finding::fail(NAME, format!("the kernel does not support nftables: {why}"), "modprobe nf_tables")
                .with_repair(Repair::Module("nf_tables"))
        }
        _ => Finding::ok(NAME, "the kernel supports nftables"),
    }
}

fn bridge() -> Finding {
    const NAME: &str = "bridge";
    const KEY: &str = "net.bridge.bridge-nf-call-iptables";
    match number(KEY) {
        Some(1) => Finding::ok(NAME, "Services reach pods of the same node"),
        Some(_) => {
            let text = "pods reach no pods of the same node through a Service";
            Finding::warn(NAME, text, format!("sysctl -w {KEY}=1")).with_repair(Repair::Sysctl(KEY, 1))
        }
        None => Finding::warn(
            NAME,
            "the kernel module br_netfilter is not loaded; pods may reach no pods of the same node through a Service",
            "modprobe br_netfilter",
        )
        .with_repair(Repair::Module("br_netfilter")),
    }
}

fn swap() -> Finding {
    const NAME: &str = "swap";
    let kibibytes: u64 = fs::read_to_string("/proc/swaps")
        .unwrap_or_default()
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().nth(2)?.parse::<u64>().ok())
        .sum();
    if kibibytes == 0 {
        return Finding::ok(NAME, "swap is off");
    }
    let text = format!("swap is on ({} MiB): pods become slow when memory is short", kibibytes >> 10);
    Finding::warn(NAME, text, "swapoff -a, and remove swap from /etc/fstab")
}

fn inotify() -> Finding {
    const NAME: &str = "inotify";
    for (key, wanted) in [
        ("fs.inotify.max_user_instances", INOTIFY_INSTANCES_MIN),
        ("fs.inotify.max_user_watches", INOTIFY_WATCHES_MIN),
    ] {
        if let Some(present) = number(key).filter(|present| *present < wanted) {
            let text = format!("{key} is {present}: many pods fail with \"too many open files\"");
            return Finding::warn(NAME, text, format!("sysctl -w {key}={wanted}"))
                .with_repair(Repair::Sysctl(key, wanted));
        }
    }
    Finding::ok(NAME, "the limits of inotify suffice")
}

fn path(key: &str) -> String {
    format!("/proc/sys/{}", key.replace('.', "/"))
}

fn number(key: &str) -> Option<u64> {
    fs::read_to_string(path(key)).ok()?.trim().parse().ok()
}

/// Makes changes, now and for the next start of the host. Returns what was done.
pub(super) fn repair<'a>(repairs: impl Iterator<Item = &'a Repair>) -> Result<Vec<String>, Failure> {
    let mut done = Vec::new();
    for repair in repairs {
        match repair {
            Repair::Module(name) => {
                shell::run_for(&format!("cannot load the kernel module {name}"), &["modprobe", name])?;
                remember(MODULES_FILE, name)?;
                done.push(format!("kernel module {name} loaded"));
            }
            Repair::Sysctl(key, value) => {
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
    fs::create_dir_all(folder).and_then(|()| fs::write(path, text)).step(&format!("cannot write {path}"))
}
