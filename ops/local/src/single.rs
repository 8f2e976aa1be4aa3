//! Commands for single hosts of a cluster: faults to test failover with, restarts, programs that run on them, and hosts that are added or removed.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use command::failure::{Failure, FailureCode, FailureContext};
use command::progress::ProgressReporter;
use command::shell::run;
use kontiki_cluster::peers::AdminClient;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::clusters::{
    DEFAULT_NAME, ORDERLY_STOP_MAX, STOP_MAX, about, existing, hosts, need_root, running, stop_processes,
};
use crate::host::API_PORT;
use crate::layout::{AGENTS_MAX, HostLayout, LocalRole, SERVERS_MAX, WITNESSES_MAX};
use crate::lock::CommandLock;
use crate::start::{StartArgs, await_hosts};
use crate::{caller, cgroup, directory, drain, egress, images, init, network};

/// How long the pods of a host may take to end.
const DRAIN_MAX: Duration = Duration::from_secs(120);

/// A host of a cluster on the command line.
#[derive(Debug, Args)]
pub struct HostArgs {
    /// The host, for example server-1.
    host: String,
    /// The cluster's name.
    #[arg(long, visible_alias = "local", default_value = DEFAULT_NAME)]
    name: String,
}

/// The processes of a host that a command concerns.
#[derive(Debug, Args)]
pub struct FaultScope {
    #[command(flatten)]
    host: HostArgs,
    /// Include the container runtime and all containers.
    #[arg(long)]
    containers: bool,
}

/// Flags of `kontiki local exec`.
#[derive(Debug, Args)]
pub struct HostExecArgs {
    #[command(flatten)]
    host: HostArgs,
    /// The program and its arguments.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// What a new host runs.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum NewRole {
    /// A worker node.
    Agent,
    /// A control-plane replica and a worker node.
    Server,
    /// A third vote for two servers.
    Witness,
}

impl HostArgs {
    fn find(&self) -> Result<HostLayout, Failure> {
        let cluster = existing(&self.name)?;
        let known = hosts(&cluster);
        need_root("the cluster's processes belong to root")?;

        known
            .iter()
            .find(|host| host.name == self.host)
            .cloned()
            .ok_or_else(|| {
                let names: Vec<&str> = known.iter().map(|host| host.name.as_str()).collect();

                Failure::new(
                    FailureCode::NotFound,
                    format!("no such host in cluster {}: {}", self.name, self.host),
                )
                .why(format!("its hosts are: {}", names.join(", ")))
            })
    }
}

impl HostExecArgs {
    /// Replaces this process with the program, in the namespaces of the host. `ctr` and `crictl` find the host's containerd.
    ///
    /// # Errors
    /// There is no such host, or it does not run.
    pub fn run(&self) -> Result<(), Failure> {
        let host = self.host.find()?;

        // Process 1 outlives a kontiki process that was killed.
        let Some(pid) = init::running(&host) else {
            let start = about(&format!("restart {}", host.name), &host.cluster().name);

            return Err(
                Failure::new(FailureCode::Unavailable, format!("{} is not running", host.name))
                    .fix(format!("start it: {start}")),
            );
        };

        let socket = host.runtime_socket();

        let error = Command::new("nsenter")
            .args(["--mount", "--net", "--pid", "--uts", "--ipc"])
            .args(["--target", &pid.to_string(), "--"])
            .args(&self.command)
            .env("PATH", command::shell::path())
            .env("CONTAINERD_ADDRESS", &socket)
            .env("CONTAINERD_NAMESPACE", "k8s.io")
            .env(
                "CONTAINER_RUNTIME_ENDPOINT",
                format!("unix://{}", socket.display()),
            )
            .exec();

        Err(error).step("cannot run nsenter")
    }
}

impl FaultScope {
    /// Kills the kontiki process of a host with SIGKILL.
    ///
    /// # Errors
    /// There is no such host, or it does not run.
    pub fn kill(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        let host = self.host.find()?;
        let step = progress.step("killing");
        let process = running(&host);

        if self.containers {
            cgroup::kill_all(&host.cgroup())?;
        } else {
            signal(&host, process, Signal::SIGKILL)?;
        }

        let began = Instant::now();

        while running(&host).is_some() && began.elapsed() < STOP_MAX {
            std::thread::sleep(Duration::from_millis(5));
        }

        let again = about(&format!("restart {}", host.name), &host.cluster().name);
        step.done(&format!("{} killed; start it again: {again}", host.name));
        Ok(())
    }

    /// Stops the kontiki process of a host from running, as if the machine hung.
    ///
    /// # Errors
    /// There is no such host, or it does not run.
    pub fn pause(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        let host = self.host.find()?;
        let step = progress.step("pausing");
        signal(&host, running(&host), Signal::SIGSTOP)?;

        if self.containers {
            cgroup::signal(&host.cgroup(), Signal::SIGSTOP);
        }

        let on = about(&format!("resume {}", host.name), &host.cluster().name);
        step.done(&format!("{} paused; let it go on: {on}", host.name));
        Ok(())
    }

    /// Starts the kontiki process of a host again. With its containers, the pods move to other hosts first.
    ///
    /// # Errors
    /// There is no such host, its pods do not end, or it does not become Ready.
    pub fn restart(&self, timeout: u64, progress: &ProgressReporter) -> Result<(), Failure> {
        let host = self.host.find()?;
        let moves = self.containers && host.has_node() && running(&host).is_some();

        if moves {
            moved(&host, progress)?;
        }

        let step = progress.step("stopping");
        stop_processes(std::slice::from_ref(&host), ORDERLY_STOP_MAX);

        if let Some(pid) = running(&host) {
            step.failed();

            return Err(
                Failure::new(FailureCode::TimedOut, format!("{} did not stop", host.name))
                    .why(format!(
                        "process {pid} is still running after {ORDERLY_STOP_MAX:?}"
                    ))
                    .fix(about(&format!("kill {}", host.name), &host.cluster().name)),
            );
        }

        if self.containers {
            cgroup::kill_all(&host.cgroup())?;
        }

        step.done(&format!("{} stopped", host.name));

        let cluster = host.cluster();
        let lock = CommandLock::of_cluster(cluster, progress)?;
        let starting = StartArgs::again(&cluster.name, timeout).launch(cluster, &lock, &[&host], progress)?;

        // The node may become Ready only when another command has restarted a further server.
        drop(lock);
        await_hosts(starting, progress)?;

        if moves { drain::uncordon(&host) } else { Ok(()) }
    }
}

/// Lets a paused host go on.
///
/// # Errors
/// There is no such host.
pub fn resume(host: &HostArgs, progress: &ProgressReporter) -> Result<(), Failure> {
    let host = host.find()?;
    cgroup::signal(&host.cgroup(), Signal::SIGCONT);
    progress.step("resuming").done(&format!("{} goes on", host.name));
    Ok(())
}

/// Disconnects a host from the network of the cluster, or connects it again.
///
/// # Errors
/// There is no such host, or `ip` failed.
pub fn connect(host: &HostArgs, is_connected: bool, progress: &ProgressReporter) -> Result<(), Failure> {
    let host = host.find()?;

    let (state, text) = if is_connected {
        ("up", "connected")
    } else {
        ("down", "disconnected")
    };

    run(&format!(
        "ip -n {} link set {} {state}",
        host.cluster().switch(),
        host.port()
    ))?;

    progress.step("network").done(&format!("{} {text}", host.name));
    Ok(())
}

/// Adds a host to a running cluster, with the images that the other hosts have.
///
/// # Errors
/// The cluster does not run or has the highest number of hosts, or the new host does not become Ready.
pub fn add(name: &str, role: NewRole, timeout: u64, progress: &ProgressReporter) -> Result<(), Failure> {
    let cluster = existing(name)?;
    need_root("it creates namespaces, mounts and cgroups")?;
    let lock = CommandLock::of_cluster(&cluster, progress)?;
    let known = hosts(&cluster);

    let Some(running) = known
        .iter()
        .find(|host| host.has_node() && running(host).is_some())
    else {
        return Err(
            Failure::new(FailureCode::Conflict, format!("cluster {name} does not run"))
                .fix(format!("start it first: {}", crate::clusters::start(name))),
        );
    };

    let (role, max) = match role {
        NewRole::Agent => (LocalRole::Agent, AGENTS_MAX),
        NewRole::Server => (LocalRole::Server, SERVERS_MAX),
        NewRole::Witness => (LocalRole::Witness, WITNESSES_MAX),
    };

    let mut free = (0..max).map(|index| cluster.host(role, index));

    let host = free
        .find(|host| known.iter().all(|known| known.name != host.name))
        .ok_or_else(|| {
            Failure::new(
                FailureCode::Conflict,
                format!("cluster {name} has {max} hosts of this kind already"),
            )
        })?;

    let starting = StartArgs::again(name, timeout).launch(&cluster, &lock, &[&host], progress)?;
    await_hosts(starting, progress)?;

    if !host.has_node() {
        return Ok(());
    }

    let step = progress.step("images");
    let count = images::copy_all(running, &host)?;

    step.done(&format!(
        "{count} images copied from {} to {}",
        running.name, host.name
    ));

    Ok(())
}

/// Removes a host from a cluster and deletes its files. The pods of a running host move to others first.
///
/// # Errors
/// It is the first server, it has volumes, or its cluster needs it for a quorum.
pub fn remove(host: &HostArgs, progress: &ProgressReporter) -> Result<(), Failure> {
    let host = host.find()?;
    let cluster = host.cluster();
    let _lock = CommandLock::of_cluster(cluster, progress)?;

    if host.name == cluster.server().name {
        return Err(Failure::new(
            FailureCode::Conflict,
            "cannot remove the first server of a cluster",
        )
        .why("the kubeconfig and the tokens of the cluster are in its directory")
        .fix(format!(
            "to remove the whole cluster: {}",
            caller::command(&format!("local delete {}", cluster.name))
        )));
    }

    if host.has_node() {
        drain::need_no_volumes(&host)?;
    }

    if host.has_node() && running(&host).is_some() {
        moved(&host, progress)?;
    }

    let step = progress.step("removing");

    if host.role != LocalRole::Agent {
        leave(&host)?;
    }

    stop_processes(std::slice::from_ref(&host), STOP_MAX);
    cgroup::remove(&host.cgroup())?;

    if host.has_node() {
        drain::forget(&host)?;
    }

    egress::disconnect_host(&host);
    network::remove_host(&host);
    directory::remove(&host.dir()).step("cannot delete the host's directory")?;
    step.done(&format!("{} removed", host.name));
    Ok(())
}

/// Removes a server or a witness from the members of its cluster.
fn leave(host: &HostLayout) -> Result<(), Failure> {
    let cluster = host.cluster();
    let settings = crate::settings::LocalSettings::read(cluster)?;

    let url = format!(
        "https://127.0.0.1:{}",
        settings.selected_port.unwrap_or(settings.api_port)
    );

    let members = AdminClient::with_token_file(&url, &cluster.server().dir().join("server/join-token"))?;

    command::process::run(async {
        let membership = members.list().await?;

        match membership.find_one(&host.address_in(settings.ip_family.families()[0]).to_string())? {
            Some(member) => members.remove(member).await,
            None => Ok(()),
        }
    })
    .map_err(|failure| {
        failure.or_fix(format!(
            "check that the other servers run, port {API_PORT} of each"
        ))
    })
}

fn moved(host: &HostLayout, progress: &ProgressReporter) -> Result<(), Failure> {
    let step = progress.step("moving pods");
    drain::drain(host, DRAIN_MAX)?;
    step.done(&format!("pods of {} moved", host.name));
    Ok(())
}

fn signal(host: &HostLayout, process: Option<i32>, signal: Signal) -> Result<(), Failure> {
    let Some(pid) = process else {
        return Err(
            Failure::new(FailureCode::Conflict, format!("{} does not run", host.name))
                .fix(about(&format!("restart {}", host.name), &host.cluster().name)),
        );
    };

    kill(Pid::from_raw(pid), signal).step(&format!("cannot signal {}", host.name))
}
