//! `kontiki local`: clusters on this machine. Each host of a cluster is a set of namespaces and cgroups that contains a
//! container runtime and a kontiki process. Only the connection to the internet ([`outside`])
//! changes the machine's own network configuration, until the cluster is deleted.
//!
//! The directory of a cluster has a folder for each of its hosts. The first server exists in every cluster.

mod balancer;
mod caller;
mod cgroup;
mod containerd;
mod drain;
mod exiting;
mod host;
mod images;
mod init;
mod layout;
mod log_rotation;
mod logs;
mod lookup;
mod names;
mod network;
mod outside;
mod plugin;
mod processes;
mod publish;
mod published;
mod root;
mod settings;
pub mod shell;
mod single;
mod sources;
mod start;

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

pub use balancer::Balancer;
pub use host::HostProcess;
pub use logs::Logs;
pub use lookup::ExistingCluster;
pub use published::Published;
pub use single::{FaultScope, NewRole, OneHost, add, connect, remove, resume};
pub use start::{Create, Start};

use crate::cli::answer;
use crate::failure::{Code, Failure, Step};
use crate::progress::Progress;
use layout::{Cluster, Host};
use settings::Settings;

/// The name of the cluster if none is given.
pub const DEFAULT_NAME: &str = "local";

/// How long a host may take to shut down before its processes are killed.
const STOP_MAX: Duration = Duration::from_secs(10);
/// How long a host may take to shut down if nothing kills it then. It waits for its requests, its audit log and its threads in turn.
const ORDERLY_STOP_MAX: Duration = crate::compose::STOP_MAX.saturating_mul(4);

/// Prints how to use a running cluster.
fn usage(cluster: &Cluster) -> Result<(), Failure> {
    answer(&format!("export KUBECONFIG={}", quoted(&cluster.kubeconfig().to_string_lossy())))
}

/// A word for the shell.
pub fn quoted(word: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+:@%,".contains(&byte);
    if word.bytes().all(plain) { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

/// Stops a cluster and deletes everything that belongs to it. A missing cluster is not an error.
///
/// # Errors
/// Root is missing, or a process could not be stopped.
pub fn delete(name: &str, progress: &Progress) -> Result<(), Failure> {
    let cluster = cluster(name)?;
    if !cluster.dir().exists() {
        return Ok(());
    }
    need_root("it removes namespaces, mounts and cgroups")?;
    let step = progress.step("stopping");
    let hosts = hosts(&cluster);
    stop_processes(&hosts, STOP_MAX);
    balancer::stop(&cluster);
    cgroup::remove(&cluster.cgroup())?;
    for host in &hosts {
        outside::disconnect(&cluster, host);
        network::remove_host(host);
    }
    network::remove_switch(&cluster);
    std::fs::remove_dir_all(cluster.dir()).step("cannot delete the cluster's directory")?;
    step.done(&format!("cluster {name} deleted"));
    Ok(())
}

/// Stops the kontiki processes of a cluster; its containers keep running.
///
/// # Errors
/// There is no such cluster, root is missing, or the process does not stop.
pub fn stop(name: &str, progress: &Progress) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the cluster's processes belong to root")?;
    let hosts = hosts(&cluster);
    let step = progress.step("stopping");
    stop_processes(&hosts, ORDERLY_STOP_MAX);
    if let Some(pid) = hosts.iter().find_map(running) {
        step.failed();
        return Err(Failure::new(Code::TimedOut, format!("cluster {name} did not stop"))
            .why(format!("process {pid} is still running after {ORDERLY_STOP_MAX:?}"))
            .fix(format!("see the log: {}", about("logs", name))));
    }
    balancer::stop(&cluster);
    step.done(&format!("cluster {name} stopped; its containers keep running"));
    Ok(())
}

/// A cluster in the output of `local list`.
#[derive(serde::Serialize)]
struct ListedCluster {
    name: String,
    state: &'static str,
    hosts: Vec<ListedHost>,
}

/// A host in the output of `local list -o json`.
#[derive(serde::Serialize)]
struct ListedHost {
    name: String,
    address: std::net::Ipv4Addr,
    state: &'static str,
}

impl ListedCluster {
    fn new(cluster: Cluster) -> Self {
        let state = |is_running: bool| if is_running { "running" } else { "stopped" };
        let hosts: Vec<ListedHost> = hosts(&cluster)
            .into_iter()
            .map(|host| ListedHost {
                state: state(running(&host).is_some()),
                address: host.address(),
                name: host.name,
            })
            .collect();
        let count = hosts.iter().filter(|host| host.state == "running").count();
        let is_partial = count > 0 && count < hosts.len();
        let state = if is_partial { "partly running" } else { state(count > 0) };
        Self { name: cluster.name, state, hosts }
    }
}

/// Prints the clusters on this machine, one per line or as JSON.
///
/// # Errors
/// Neither HOME nor XDG_DATA_HOME is set, or stdout cannot be written to.
pub fn list(json: bool) -> Result<(), Failure> {
    let listed: Vec<ListedCluster> = all()?.into_iter().map(ListedCluster::new).collect();
    if json {
        return answer(&serde_json::to_string_pretty(&listed).step("cannot encode the list of clusters")?);
    }
    listed.iter().try_for_each(|cluster| answer(&format!("{}\t{}", cluster.name, cluster.state)))
}

/// The clusters on this machine, in the order of their names.
fn all() -> Result<Vec<Cluster>, Failure> {
    let homes = caller::data_homes()?;
    let folders = homes.iter().filter_map(|home| std::fs::read_dir(home.join("kontiki")).ok());
    let entries = folders.flatten().flatten().filter(|entry| entry.path().is_dir());
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names.dedup();
    // Other files in the directory are not clusters.
    Ok(names.iter().filter_map(|name| cluster(name).ok()).collect())
}

/// Prints the path of a cluster's kubeconfig.
///
/// # Errors
/// There is no such cluster.
pub fn kubeconfig(name: &str) -> Result<(), Failure> {
    answer(&existing(name)?.kubeconfig().display().to_string())
}

/// Publishes further ports of a cluster, and remembers them.
///
/// # Errors
/// There is no such cluster, or a port is in use.
pub fn add_ports(name: &str, ports: &[Published], progress: &Progress) -> Result<(), Failure> {
    let cluster = existing(name)?;
    let mut settings = Settings::read(&cluster)?;
    settings.publish(ports);
    publish_ports(&cluster, &settings, progress)
}

/// Removes published ports of a cluster.
///
/// # Errors
/// There is no such cluster or port.
pub fn remove_ports(name: &str, ports: &[u16], progress: &Progress) -> Result<(), Failure> {
    let cluster = existing(name)?;
    let mut settings = Settings::read(&cluster)?;
    if let Some(unknown) = ports.iter().find(|port| settings.ports.iter().all(|known| known.port != **port)) {
        let known: Vec<String> = settings.ports.iter().map(ToString::to_string).collect();
        return Err(Failure::new(Code::NotFound, format!("cluster {name} does not publish port {unknown}"))
            .why(format!(
                "its ports are: {}",
                if known.is_empty() { "none".into() } else { known.join(", ") }
            )));
    }
    settings.ports.retain(|known| !ports.contains(&known.port));
    publish_ports(&cluster, &settings, progress)
}

/// Changes the published ports, now if the cluster runs, and for its next start.
fn publish_ports(cluster: &Cluster, wanted: &Settings, progress: &Progress) -> Result<(), Failure> {
    need_root("the cluster's files belong to root")?;
    let step = progress.step("published ports");
    if hosts(cluster).iter().any(|host| running(host).is_some()) {
        balancer::ensure(cluster)?;
        publish::change(cluster, &wanted.ports)?;
    }
    wanted.write(cluster)?;
    let ports: Vec<String> = wanted.ports.iter().map(ToString::to_string).collect();
    step.done(&format!(
        "published ports: {}",
        if ports.is_empty() { "none".into() } else { ports.join(", ") }
    ));
    Ok(())
}

/// Loads images into a cluster's hosts.
///
/// # Errors
/// There is no such cluster or image, or containerd rejects an archive.
pub fn load_images(name: &str, images: &[String], progress: &Progress) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the container runtime belongs to root")?;
    load(&cluster, images, progress)
}

fn load(cluster: &Cluster, given: &[String], progress: &Progress) -> Result<(), Failure> {
    let hosts = hosts(cluster);
    for from in given {
        let shown = match from.as_str() {
            "-" => "from standard input",
            from => {
                from.rsplit_once('/').filter(|_| Path::new(from).is_file()).map_or(from, |(_, file)| file)
            }
        };
        let step = progress.step(&format!("image {shown}"));
        images::load(&hosts, from)?;
        let names: Vec<&str> = hosts.iter().map(|host| host.name.as_str()).collect();
        step.done(&format!("image {shown} loaded into {}", names.join(", ")));
    }
    Ok(())
}

/// Prints the images of a cluster, one per line or as JSON.
///
/// # Errors
/// There is no such cluster, or its container runtime does not respond.
pub fn list_images(name: &str, json: bool) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the container runtime belongs to root")?;
    let images = images::list(&cluster.server())?;
    if json {
        return answer(&serde_json::to_string_pretty(&images).step("cannot encode the list of images")?);
    }
    images.iter().try_for_each(|image| answer(&image.to_string()))
}

/// Asks the processes of the hosts to shut down, and waits until they exit. The servers of a cluster need each other to shut
/// down in order, so all are asked before the first one is waited for.
fn stop_processes(hosts: &[Host], patience: Duration) {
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

/// The hosts of a cluster: the first server, and those that have a folder. Servers come first.
fn hosts(cluster: &Cluster) -> Vec<Host> {
    let entries = std::fs::read_dir(cluster.dir()).into_iter().flatten().flatten();
    let mut hosts: Vec<Host> =
        entries.filter_map(|entry| cluster.named(&entry.file_name().to_string_lossy())).collect();
    if hosts.iter().all(|host| host.name != cluster.server().name) {
        hosts.push(cluster.server());
    }
    hosts.sort_by_key(|host| (host.role, host.address()));
    hosts
}

/// Returns the id of the host's kontiki process if it is running.
fn running(host: &Host) -> Option<i32> {
    running_process(&host.pid_file(), &["host", &host.cluster().name, &host.name])
        // The process of an only server may be of an older version, which did not name the host.
        .or_else(|| {
            let pid = running_process(&host.pid_file(), &["host", &host.cluster().name])?;
            (!command_line(pid)?.contains(&"--host".to_owned())).then_some(pid)
        })
}

/// Returns the id in a pid file if its process runs with these words on its command line. The file alone does not show that,
/// because another process may have got the same id since.
fn running_process(pid_file: &Path, words: &[&str]) -> Option<i32> {
    let pid: i32 = std::fs::read_to_string(pid_file).ok()?.trim().parse().ok()?;
    let command = command_line(pid)?;
    words.iter().all(|word| command.iter().any(|given| given == word)).then_some(pid)
}

fn command_line(pid: i32) -> Option<Vec<String>> {
    let command = std::fs::read(processes::file(pid, "cmdline")).ok()?;
    if command.is_empty() {
        exiting::wait(pid);
    }
    Some(command.split(|byte| *byte == 0).map(|word| String::from_utf8_lossy(word).into_owned()).collect())
}

fn existing(name: &str) -> Result<Cluster, Failure> {
    let cluster = cluster(name)?;
    if cluster.dir().exists() {
        return Ok(cluster);
    }
    Err(Failure::new(Code::NotFound, format!("no such cluster: {name}")).fix(format!(
        "list the clusters: {}\ncreate it: {}",
        caller::command("local list"),
        caller::command(&format!("local create {name}"))
    )))
}

fn cluster(name: &str) -> Result<Cluster, Failure> {
    let label = !name.is_empty()
        && name.len() <= 30
        && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
        && !name.starts_with('-');
    if !label {
        return Err(Failure::new(Code::Usage, format!("invalid cluster name {name:?}"))
            .fix("use at most 30 lower-case letters, digits and dashes, and do not begin with a dash"));
    }
    let homes = caller::data_homes()?;
    let mut known = homes.iter().map(|home| Cluster::new(home, name));
    Ok(known.find(|cluster| cluster.dir().exists()).unwrap_or_else(|| Cluster::new(&homes[0], name)))
}

/// The command line of a verb that takes the cluster's name with --name.
fn about(verb: &str, name: &str) -> String {
    let flag = if name == DEFAULT_NAME { String::new() } else { format!(" --name {name}") };
    caller::command(&format!("local {verb}{flag}"))
}

/// The command line that starts a cluster.
fn start(name: &str) -> String {
    caller::command(&format!("local start {name}"))
}

/// The command line that starts a running cluster again with other flags.
fn restart(name: &str, flags: &str) -> String {
    let (stop, start) = (format!("local stop {name}"), format!("local start {name} {flags}"));
    format!("{} && {}", caller::command(&stop), caller::command(&start))
}

fn need_root(why: &str) -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let words: Vec<String> = std::env::args().map(|word| quoted(&word)).collect();
    Err(Failure::new(Code::Permission, "kontiki local needs root")
        .why(why)
        .fix(format!("run it with sudo: sudo {}\nfor tests without root: kontiki dev", words.join(" "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_the_shell() {
        assert_eq!(quoted("/home/ann/.local/share/kontiki"), "/home/ann/.local/share/kontiki");
        assert_eq!(quoted("/home/ann lee/a'b"), r"'/home/ann lee/a'\''b'");
    }
}
