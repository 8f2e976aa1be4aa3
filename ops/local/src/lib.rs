//! `kontiki local`: clusters on this machine. Each host of a cluster is a set of namespaces and cgroups that contains a
//! container runtime and a kontiki process. Only the connection to the internet (`egress`)
//! changes the machine's own network configuration, until the cluster is deleted.
//!
//! The directory of a cluster has a folder for each of its hosts. The first server exists in every cluster. The
//! server or worker node in the process of a host is composed in `src/cli/local/host.rs`.
//!
//! A command may be killed at any step. Each object therefore gets its name or its mark last, and the next command builds
//! an object without one again.
//!
//! Start with `start`, which creates a cluster, and with `init`, which gives a host its process 1.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `start`, `single` | create and start a cluster, and add, remove or disconnect one host |
//! | `layout`, `settings`, `directory`, `clusters`, `lookup`, `lock` | the files of a cluster, and how a command finds and locks it |
//! | `init`, `root`, `cgroup`, `containerd` | the namespaces, mounts, cgroups and container runtime of a host |
//! | `network`, `egress` | the network between the hosts, and their connection to the internet |
//! | `balancer`, `published` | forward ports of this machine to the API servers and to Services |
//! | `images`, `logs` | load images into the hosts, and show their logs |

mod balancer;
mod caller;
mod cgroup;
pub mod clusters;
pub mod containerd;
mod copy;
mod directory;
mod drain;
mod egress;
mod exiting;
pub mod host;
mod images;
mod init;
pub mod layout;
mod lock;
mod log_rotation;
mod logs;
mod lookup;
pub mod names;
mod network;
mod plugin;
pub mod processes;
mod published;
mod root;
pub mod settings;
mod single;
pub mod sources;
mod start;

use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::progress::ProgressReporter;

pub use balancer::BalancerArgs;
pub use caller::become_caller;
pub use logs::LogsArgs;
pub use lookup::ExistingCluster;
pub use published::PublishedPort;
pub use single::{FaultScope, HostArgs, HostExecArgs, NewRole, add, connect, remove, resume};
pub use start::{CreateArgs, StartArgs};

use clusters::{
    ORDERLY_STOP_MAX, STOP_MAX, about, all, cluster, existing, hosts, need_root, running, stop_processes,
};
use layout::ClusterLayout;
use lock::CommandLock;
use settings::LocalSettings;

/// Stops a cluster and deletes everything that belongs to it. A missing cluster is not an error.
///
/// # Errors
/// Root is missing, or a process could not be stopped.
pub fn delete(name: &str, progress: &ProgressReporter) -> Result<(), Failure> {
    let cluster = cluster(name)?;

    if !cluster.dir().exists() && !directory::remains(cluster.dir()).exists() {
        return Ok(());
    }

    need_root("it removes namespaces, mounts and cgroups")?;
    let _lock = CommandLock::of_cluster(&cluster, progress)?;

    let step = progress.step("stopping");
    let hosts = hosts(&cluster);
    stop_processes(&hosts, STOP_MAX);
    balancer::stop(&cluster);
    cgroup::remove(&cluster.cgroup())?;

    for host in &hosts {
        egress::disconnect(&cluster, host)?;
        network::remove_host(host);
    }

    network::remove_switch(&cluster);
    directory::remove(cluster.dir()).step("cannot delete the cluster's directory")?;

    step.done(&format!("cluster {name} deleted"));
    Ok(())
}

/// Stops the kontiki processes of a cluster; its containers keep running.
///
/// # Errors
/// There is no such cluster, root is missing, or the process does not stop.
pub fn stop(name: &str, progress: &ProgressReporter) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the cluster's processes belong to root")?;
    let _lock = CommandLock::of_cluster(&cluster, progress)?;
    let hosts = hosts(&cluster);

    let step = progress.step("stopping");
    stop_processes(&hosts, ORDERLY_STOP_MAX);

    if let Some(pid) = hosts.iter().find_map(running) {
        step.failed();

        return Err(
            Failure::new(FailureCode::TimedOut, format!("cluster {name} did not stop"))
                .why(format!(
                    "process {pid} is still running after {ORDERLY_STOP_MAX:?}"
                ))
                .fix(format!("see the log: {}", about("logs", name))),
        );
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
    fn new(cluster: ClusterLayout) -> Self {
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

        let state = if is_partial {
            "partly running"
        } else {
            state(count > 0)
        };

        Self {
            name: cluster.name,
            state,
            hosts,
        }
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

    listed
        .iter()
        .try_for_each(|cluster| answer(&format!("{}\t{}", cluster.name, cluster.state)))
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
pub fn add_ports(name: &str, ports: &[PublishedPort], progress: &ProgressReporter) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the cluster's files belong to root")?;
    let lock = CommandLock::of_cluster(&cluster, progress)?;

    let mut settings = LocalSettings::read(&cluster)?;
    settings.publish(ports);
    publish_ports(&cluster, &lock, &settings, progress)
}

/// Removes published ports of a cluster.
///
/// # Errors
/// There is no such cluster or port.
pub fn remove_ports(name: &str, ports: &[u16], progress: &ProgressReporter) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the cluster's files belong to root")?;
    let lock = CommandLock::of_cluster(&cluster, progress)?;
    let mut settings = LocalSettings::read(&cluster)?;

    if let Some(unknown) = ports
        .iter()
        .find(|port| settings.ports.iter().all(|known| known.port != **port))
    {
        let what = format!("cluster {name} does not publish port {unknown}");
        let why = format!("its ports are: {}", port_list(&settings.ports));

        return Err(Failure::new(FailureCode::NotFound, what).why(why));
    }

    settings.ports.retain(|known| !ports.contains(&known.port));
    publish_ports(&cluster, &lock, &settings, progress)
}

/// Changes the published ports, now if the cluster runs, and for its next start.
fn publish_ports(
    cluster: &ClusterLayout,
    lock: &CommandLock,
    wanted: &LocalSettings,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    let step = progress.step("published ports");

    if hosts(cluster).iter().any(|host| running(host).is_some()) {
        balancer::ensure(cluster, lock)?;
        balancer::publish::change(cluster, &wanted.ports)?;
    }

    wanted.write(cluster)?;
    step.done(&format!("published ports: {}", port_list(&wanted.ports)));

    Ok(())
}

fn port_list(ports: &[PublishedPort]) -> String {
    if ports.is_empty() {
        return "none".to_owned();
    }

    let texts: Vec<String> = ports.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

/// Loads images into a cluster's hosts.
///
/// # Errors
/// There is no such cluster or image, or containerd rejects an archive.
pub fn load_images(name: &str, images: &[String], progress: &ProgressReporter) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("the container runtime belongs to root")?;
    load(&cluster, images, progress)
}

fn load(cluster: &ClusterLayout, given: &[String], progress: &ProgressReporter) -> Result<(), Failure> {
    let mut hosts = hosts(cluster);
    hosts.retain(layout::HostLayout::has_node);

    for from in given {
        let shown = match from.rsplit_once('/') {
            Some((_, file)) if Path::new(from).is_file() => file,
            None if from == "-" => "from standard input",
            _ => from.as_str(),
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
