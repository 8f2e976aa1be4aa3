//! Finds the clusters on this machine with their hosts and processes, and writes the command lines that messages recommend.

use std::path::Path;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use command::output::answer;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use values::command_line;
use values::shell::CommandLine;

use crate::layout::{ClusterLayout, HostLayout};
use crate::{caller, exiting, processes};

/// The name of the cluster if none is given.
pub const DEFAULT_NAME: &str = "local";

/// How long a host may take to shut down before its processes are killed.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(10);
/// How long a host may take to shut down if nothing kills it then. It waits for its requests, its audit log and its threads in turn.
pub(crate) const ORDERLY_STOP_MAX: Duration = command::process::STOP_MAX.saturating_mul(4);

/// The clusters on this machine, in the order of their names.
pub(crate) fn all() -> Result<Vec<ClusterLayout>, Failure> {
    let homes = caller::data_homes()?;

    let folders = homes
        .iter()
        .filter_map(|home| std::fs::read_dir(home.join("kontiki")).ok());

    let entries = folders.flatten().flatten().filter(|entry| entry.path().is_dir());

    let mut names: Vec<String> = entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();

    names.sort();
    names.dedup();

    // Other files in the directory are not clusters.
    Ok(names.iter().filter_map(|name| cluster(name).ok()).collect())
}

/// The cluster with this name. It is an error if there is none.
pub fn existing(name: &str) -> Result<ClusterLayout, Failure> {
    let cluster = cluster(name)?;

    if cluster.dir().exists() {
        return Ok(cluster);
    }

    Err(
        Failure::new(FailureCode::NotFound, format!("no such cluster: {name}")).fix(format!(
            "list the clusters: {}\ncreate it: {}",
            caller::command("local list"),
            caller::command(&format!("local create {name}"))
        )),
    )
}

pub(crate) fn cluster(name: &str) -> Result<ClusterLayout, Failure> {
    let label = !name.is_empty()
        && name.len() <= 30
        && name
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && !name.starts_with('-');

    if !label {
        return Err(
            Failure::new(FailureCode::Usage, format!("invalid cluster name {name:?}"))
                .fix("use at most 30 lower-case letters, digits and dashes, and do not begin with a dash"),
        );
    }

    let homes = caller::data_homes()?;
    let mut known = homes.iter().map(|home| ClusterLayout::new(home, name));

    Ok(known
        .find(|cluster| cluster.dir().exists())
        .unwrap_or_else(|| ClusterLayout::new(&homes[0], name)))
}

/// The hosts of a cluster: the first server, and those that have a folder. Servers come first.
pub fn hosts(cluster: &ClusterLayout) -> Vec<HostLayout> {
    let entries = std::fs::read_dir(cluster.dir()).into_iter().flatten().flatten();

    let mut hosts: Vec<HostLayout> = entries
        .filter_map(|entry| cluster.named(&entry.file_name().to_string_lossy()))
        .collect();

    if hosts.iter().all(|host| host.name != cluster.server().name) {
        hosts.push(cluster.server());
    }

    hosts.sort_by_key(|host| (host.role, host.address()));
    hosts
}

/// Asks the processes of the hosts to shut down, and waits until they exit. The servers of a cluster need each other to shut
/// down in order, so all are asked before the first one is waited for.
pub(crate) fn stop_processes(hosts: &[HostLayout], patience: Duration) {
    for pid in hosts.iter().filter_map(running) {
        // The process may exit between the check and the signal.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);

        // A paused process acts on it when it goes on.
        let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
    }

    let began = std::time::Instant::now();

    while hosts.iter().any(|host| running(host).is_some()) && began.elapsed() < patience {
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Returns the id of the host's kontiki process if it is running.
pub(crate) fn running(host: &HostLayout) -> Option<i32> {
    running_process(&host.pid_file(), &["host", &host.cluster().name, &host.name])
}

/// Returns the id in a pid file if its process runs with these words on its command line. The file alone does not show that,
/// because another process may have got the same id since.
pub(crate) fn running_process(pid_file: &Path, words: &[&str]) -> Option<i32> {
    let pid: i32 = std::fs::read_to_string(pid_file).ok()?.trim().parse().ok()?;
    let command = arguments_of(pid)?;

    words
        .iter()
        .all(|word| command.iter().any(|given| given == word))
        .then_some(pid)
}

fn arguments_of(pid: i32) -> Option<Vec<String>> {
    let command = std::fs::read(processes::file(pid, "cmdline")).ok()?;

    if command.is_empty() {
        exiting::wait(pid);
    }

    Some(
        command
            .split(|byte| *byte == 0)
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect(),
    )
}

/// Prints how to use a running cluster.
pub fn usage(cluster: &ClusterLayout) -> Result<(), Failure> {
    answer(command_line!("export KUBECONFIG={}", cluster.kubeconfig()).as_str())
}

/// The command line of a verb that takes the cluster's name with --name.
pub fn about(verb: &str, name: &str) -> String {
    let flag = if name == DEFAULT_NAME {
        String::new()
    } else {
        format!(" --name {name}")
    };

    caller::command(&format!("local {verb}{flag}"))
}

/// The command line that starts a cluster.
pub(crate) fn start(name: &str) -> String {
    caller::command(&format!("local start {name}"))
}

/// The command line that starts a running cluster again with other flags.
pub(crate) fn restart(name: &str, flags: &str) -> String {
    let stop = format!("local stop {name}");
    let start = format!("local start {name} {flags}");
    format!("{} && {}", caller::command(&stop), caller::command(&start))
}

pub(crate) fn need_root(why: &str) -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }

    let command = command_line!("sudo {}", CommandLine::of_words(std::env::args()));

    Err(Failure::new(FailureCode::Permission, "kontiki local needs root")
        .why(why)
        .fix(format!(
            "run it with sudo: {command}\nfor tests without root: kontiki dev"
        )))
}
