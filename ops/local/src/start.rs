//! `kontiki local create` and `start`: creates the hosts of a cluster, and starts their processes side by side. A host that has
//! to join waits until the first server answers.

use std::io::{BufRead, BufReader, Lines};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Duration;

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::progress::ProgressReporter;
use kontiki_cluster::config::cluster::ClusterSettings;

use crate::clusters::{
    DEFAULT_NAME, STOP_MAX, about, cluster, existing, hosts, need_root, restart, running, stop_processes,
    usage,
};
use crate::host::HostProgress;
use crate::init::PidNamespace;
use crate::layout::{AGENTS_MAX, ClusterLayout, HostLayout, LocalRole, SERVERS_MAX};
use crate::lock::CommandLock;
use crate::settings::{LocalSettings, SettingsFlags};
use crate::{balancer, caller, cgroup, containerd, copy, directory, egress, load, network, publish_ports};

/// Flags of `kontiki local create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    start: StartArgs,
    /// Number of control-plane replicas, which are worker nodes too (1). Three tolerate the loss of one.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=i64::from(SERVERS_MAX)))]
    servers: Option<u8>,
    /// Number of additional worker nodes (0). An existing cluster gets the hosts that it lacks.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=i64::from(AGENTS_MAX)))]
    agents: Option<u8>,
    /// Add a witness, so that two servers tolerate the loss of one.
    #[arg(long)]
    witness: bool,
    /// Image to load when the hosts run, as in `local image load`. May be given more than once.
    #[arg(long = "image")]
    images: Vec<String>,
}

/// Flags of `kontiki local start`.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// Name of the cluster.
    #[arg(default_value = DEFAULT_NAME)]
    name: String,
    #[command(flatten)]
    given: SettingsFlags,
    /// Seconds to wait until the nodes are Ready.
    #[arg(long, default_value_t = 60)]
    timeout: u64,
}

impl CreateArgs {
    /// Creates the cluster, or starts it if it exists and is stopped.
    ///
    /// # Errors
    /// Root or a program is missing, or a node did not become Ready.
    pub fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        let cluster = cluster(&self.start.name)?;
        let lock = lock_for_start(&cluster, progress)?;
        let hosts = self.hosts(&cluster)?;
        self.start.up(&cluster, &lock, &hosts, progress)?;
        load(&cluster, &self.images, progress)?;
        usage(&cluster)
    }

    /// Checks that the cluster can be created as a copy.
    ///
    /// # Errors
    /// Root or a program is missing, or the cluster exists.
    pub fn check_new(&self) -> Result<(), Failure> {
        let cluster = cluster(&self.start.name)?;
        need_root("it creates namespaces, mounts and cgroups")?;

        if cluster.dir().exists() {
            let delete = caller::command(&format!("local delete {}", cluster.name));

            return Err(
                Failure::new(FailureCode::Conflict, format!("cluster {} exists", cluster.name))
                    .why("a copy never replaces a cluster")
                    .fix(format!("give the copy another name, or first run: {delete}")),
            );
        }

        directory::check_file_system(cluster.dir())?;
        containerd::check()
    }

    /// The settings for the copy of a cluster with these ranges.
    ///
    /// # Errors
    /// A local cluster cannot have the ranges, or the flags ask for other address families.
    pub fn settings_of_copy(&self, ranges: &ClusterSettings) -> Result<LocalSettings, Failure> {
        let settings = copy::adopt(LocalSettings::default().with(&self.start.given), ranges)?;

        if settings.clone().with(&self.start.given) != settings {
            return Err(Failure::new(
                FailureCode::Usage,
                "a copy cannot have other address families than its original",
            )
            .fix("omit --ip-family"));
        }

        Ok(settings)
    }

    /// Creates the cluster as a copy. `write` creates the data directory of its first server at a path.
    ///
    /// # Errors
    /// As [`Self::run`], or `write` has failed.
    pub fn run_as_copy(
        &self,
        settings: &LocalSettings,
        write: impl FnOnce(&Path) -> Result<(), Failure>,
        progress: &ProgressReporter,
    ) -> Result<ClusterLayout, Failure> {
        let cluster = cluster(&self.start.name)?;
        let lock = lock_for_start(&cluster, progress)?;
        self.check_new()?;
        caller::create_directory(cluster.dir()).step("cannot create the cluster's directory")?;

        // The settings come first, so that the pods of the copy never start without their rule.
        settings
            .write(&cluster)
            .and_then(|()| write(&cluster.server().dir().join("server")))
            .inspect_err(|_| {
                // Otherwise the same command would be refused.
                let _ = std::fs::remove_dir_all(cluster.dir());
            })?;

        self.start.up(&cluster, &lock, &self.hosts(&cluster)?, progress)?;
        load(&cluster, &self.images, progress)?;
        Ok(cluster)
    }

    /// Whether the flags ask for more than one host.
    pub fn has_several_hosts(&self) -> bool {
        self.servers.unwrap_or(1) + self.agents.unwrap_or(0) > 1
    }

    /// The value of `--timeout`.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.start.timeout)
    }

    /// The hosts that the cluster has, and those that it gets.
    fn hosts(&self, cluster: &ClusterLayout) -> Result<Vec<HostLayout>, Failure> {
        let mut hosts = hosts(cluster);

        for (role, word, wanted) in [
            (LocalRole::Server, "servers", self.servers),
            (LocalRole::Agent, "agents", self.agents),
        ] {
            let known: Vec<&HostLayout> = hosts.iter().filter(|host| host.role == role).collect();

            if let Some(wanted) = wanted.filter(|wanted| usize::from(*wanted) < known.len())
                && let Some(last) = known.last()
            {
                let what = format!(
                    "cluster {} has {} {word}, not {wanted}",
                    cluster.name,
                    known.len()
                );

                return Err(Failure::new(FailureCode::Conflict, what)
                    .why("`create` adds hosts, but removes none")
                    .fix(about(&format!("node remove {}", last.name), &cluster.name)));
            }

            let missing = usize::from(wanted.unwrap_or_default()).saturating_sub(known.len());
            let new = (0..).map(|index| cluster.host(role, index));

            let new = new
                .filter(|host| hosts.iter().all(|known| known.name != host.name))
                .take(missing);

            let new: Vec<HostLayout> = new.collect();
            hosts.extend(new);
        }

        if self.witness && hosts.iter().all(HostLayout::has_node) {
            hosts.push(cluster.host(LocalRole::Witness, 0));
        }

        hosts.sort_by_key(|host| (host.role, host.address()));
        Ok(hosts)
    }
}

/// The process of a host that has been started, with the progress that it reports.
pub(crate) struct StartingHost<'a> {
    host: &'a HostLayout,
    lines: Lines<BufReader<ChildStdout>>,
}

impl StartArgs {
    /// Starts hosts of an existing cluster with the settings that it has.
    pub(crate) fn again(name: &str, timeout: u64) -> Self {
        Self {
            name: name.to_owned(),
            given: SettingsFlags::default(),
            timeout,
        }
    }

    /// Starts a stopped cluster with the settings that it had, and with those that are given.
    ///
    /// # Errors
    /// There is no such cluster, or as [`CreateArgs::run`].
    pub fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        let lock = lock_for_start(&existing(&self.name)?, progress)?;

        // The command that had the lock may have deleted it.
        let cluster = existing(&self.name)?;
        self.up(&cluster, &lock, &hosts(&cluster), progress)?;
        usage(&cluster)
    }

    /// Starts the hosts that do not run.
    fn up(
        &self,
        cluster: &ClusterLayout,
        lock: &CommandLock,
        hosts: &[HostLayout],
        progress: &ProgressReporter,
    ) -> Result<(), Failure> {
        containerd::check()?;
        directory::check_file_system(cluster.dir())?;
        let before = LocalSettings::read(cluster)?;
        let wanted = before.clone().with(&self.given);

        if wanted.allow_egress && wanted.copy.is_none() {
            return Err(Failure::new(
                FailureCode::Usage,
                "--allow-egress applies only to the copy of a cluster",
            )
            .fix("add --from, or omit it"));
        }

        if cluster.server().dir().join("server").exists() {
            check_permanent(cluster, &before, &wanted)?;
        }

        for host in hosts {
            if wanted.mounts != before.mounts && network::has_mounts(host)? {
                return Err(mounted(cluster));
            }
        }

        stop_interrupted(hosts)?;

        if let Some((host, pid)) = hosts.iter().find_map(|host| Some((host, running(host)?))) {
            adjust(lock, host, &before, &wanted, pid, progress)?;
        } else {
            caller::create_directory(cluster.dir()).step("cannot create the cluster's directory")?;
            wanted.write(cluster)?;
        }

        let stopped: Vec<&HostLayout> = hosts.iter().filter(|host| running(host).is_none()).collect();

        let starting = self.launch(cluster, lock, &stopped, progress);

        starting
            .and_then(|starting| await_hosts(starting, progress))
            .inspect_err(|_| {
                // Otherwise the next attempt would fail for the same reason, for example a port that is in use.
                if hosts.iter().all(|host| running(host).is_none()) {
                    balancer::stop(cluster);
                    let _ = before.write(cluster);
                }
            })
    }

    /// Starts hosts side by side. Their processes wait for each other where they have to.
    ///
    /// # Errors
    /// A port is in use, or a tool of the operating system failed.
    pub(crate) fn launch<'a>(
        &self,
        cluster: &ClusterLayout,
        lock: &CommandLock,
        hosts: &[&'a HostLayout],
        progress: &ProgressReporter,
    ) -> Result<Vec<StartingHost<'a>>, Failure> {
        cgroup::prepare_container()?;
        network::ensure_switch(cluster)?;
        balancer::ensure(cluster, lock)?;
        let Some(first) = hosts.first() else {
            return Ok(Vec::new());
        };
        let step = progress.step("network");
        let settings = LocalSettings::read(cluster)?;

        // The folders show the process of each host how many there are.
        for host in hosts {
            std::fs::create_dir_all(host.dir()).step("cannot create the host's directory")?;
        }

        network::ensure_pins(cluster)?;

        let prepare = |host: &'a HostLayout| {
            network::ensure_host(host, &settings)?;
            let init = PidNamespace::ensure(host)?;

            if settings.offline {
                egress::disconnect(cluster, host)?;
            } else {
                egress::connect(cluster, host)?;
            }

            Ok(StartingHost {
                host,
                lines: self.spawn(host, lock, init)?,
            })
        };

        let starting: Vec<Result<StartingHost<'a>, Failure>> = std::thread::scope(|scope| {
            let threads: Vec<_> = hosts.iter().map(|host| scope.spawn(|| prepare(host))).collect();

            threads
                .into_iter()
                .map(|thread| thread.join().expect("the thread does not panic"))
                .collect()
        });

        let starting = starting.into_iter().collect::<Result<Vec<_>, Failure>>()?;

        let way_out = match settings.offline {
            true => "without a way out",
            false if settings.copy.is_some() && !settings.allow_egress => {
                "with a way to registries; pods cannot connect to anything outside"
            }
            false => "with a way to registries and the internet",
        };

        step.done(&match hosts.len() {
            1 => format!(
                "network: {} in a separate network namespace, {way_out}",
                first.address()
            ),
            count => format!("network: {count} hosts in separate network namespaces, {way_out}"),
        });

        Ok(starting)
    }

    fn spawn(
        &self,
        host: &HostLayout,
        lock: &CommandLock,
        init: PidNamespace,
    ) -> Result<Lines<BufReader<ChildStdout>>, Failure> {
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(host.log())
            .step("cannot open the host's log")?;

        let tracked = cgroup::ensure(&host.cgroup())?;
        let program = std::env::current_exe().step("cannot determine the path of the kontiki binary")?;
        let script = format!("echo $$ >'{}' && exec \"$@\"", tracked.display());
        let mut command = Command::new("sh");
        command.args(["-c", &script, "kontiki"]).arg(program);

        command.args([
            "local",
            "host",
            "--name",
            &host.cluster().name,
            "--host",
            &host.name,
        ]);

        command.args(["--timeout", &self.timeout.to_string()]);

        command
            .stdin(lock.inheritable()?)
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0);

        std::fs::write(host.starting_file(), "").step("cannot record the start of the host")?;
        let mut child = init.spawn(&mut command)?;
        Ok(BufReader::new(child.stdout.take().expect("a piped stdout")).lines())
    }
}

fn lock_for_start(cluster: &ClusterLayout, progress: &ProgressReporter) -> Result<CommandLock, Failure> {
    need_root("it creates namespaces, mounts and cgroups")?;
    CommandLock::of_cluster(cluster, progress)
}

/// Stops the hosts whose command was killed while they started. They report their progress and their pods only once.
fn stop_interrupted(hosts: &[HostLayout]) -> Result<(), Failure> {
    let mut interrupted = hosts.to_vec();
    interrupted.retain(|host| host.starting_file().exists());
    stop_processes(&interrupted, STOP_MAX);

    for host in &interrupted {
        if running(host).is_some() {
            cgroup::kill_all(&host.cgroup())?;
        }
    }

    Ok(())
}

/// Waits until the nodes of these hosts are Ready.
pub(crate) fn await_hosts(
    starting: Vec<StartingHost<'_>>,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    for starting in starting {
        let file = starting.host.starting_file();
        followed(starting, progress)?;

        // If it stays, the next `start` restarts the host.
        let _ = std::fs::remove_file(file);
    }

    Ok(())
}

/// Shows the progress of a host until its node is Ready.
fn followed(starting: StartingHost<'_>, progress: &ProgressReporter) -> Result<(), Failure> {
    let host = starting.host;

    starting.follow(progress).map_err(|failure| {
        let name = &host.cluster().name;

        failure.or_fix(format!(
            "see the log: {}\ndelete the cluster: {}",
            about(&format!("logs {}", host.name), name),
            caller::command(&format!("local delete {name}"))
        ))
    })
}

impl StartingHost<'_> {
    /// Prints the progress that the host's process reports, until its node is Ready or it fails. Of hosts other than the first
    /// server, only the result is shown.
    fn follow(mut self, progress: &ProgressReporter) -> Result<(), Failure> {
        let host = self.host;
        let is_first = host.name == host.cluster().server().name;
        let mut step = progress.step(&host.name);

        for line in self.lines.by_ref() {
            let line = line.step("cannot read the progress of the host's process")?;

            match serde_json::from_str(&line) {
                Ok(HostProgress::Failed(failure)) => {
                    step.failed();
                    return Err(failure);
                }
                Ok(HostProgress::Pods(range)) => network::route_pods(host, &range)?,
                Ok(HostProgress::Done { step: name, text }) if name == "node" => {
                    step.done(&text);
                    return Ok(());
                }
                Ok(HostProgress::Done { step: name, text }) if is_first => {
                    step.done(&format!("{name}: {text}"));
                    step = progress.step(&host.name);
                }
                Ok(HostProgress::Done { .. }) | Err(_) => {}
            }
        }

        step.failed();

        let awaited = if host.has_node() {
            "its node was Ready"
        } else {
            "it had a vote"
        };

        Err(Failure::new(
            FailureCode::Other,
            format!("{} exited before {awaited}", host.name),
        ))
    }
}

/// Refuses a change of the settings that the first start has fixed.
fn check_permanent(
    cluster: &ClusterLayout,
    before: &LocalSettings,
    wanted: &LocalSettings,
) -> Result<(), Failure> {
    let (what, why, flag) = if wanted.ip_family != before.ip_family {
        (
            "other address families",
            "they cannot change after its first start",
            "--ip-family",
        )
    } else if wanted.cni != before.cni {
        (
            "another pod network",
            "it cannot change after its first start",
            "--cni",
        )
    } else {
        return Ok(());
    };

    Err(Failure::new(
        FailureCode::Conflict,
        format!("cluster {} has {what}", cluster.name),
    )
    .why(why)
    .fix(format!("omit {flag}, or create a cluster with another name")))
}

fn mounted(cluster: &ClusterLayout) -> Failure {
    Failure::new(
        FailureCode::Conflict,
        format!("cannot share further files with cluster {}", cluster.name),
    )
    .why("its containers use the present mounts, also while it is stopped")
    .fix(format!(
        "delete the cluster and create it with --mount: {}",
        caller::command(&format!("local delete {}", cluster.name))
    ))
}

/// Applies the given settings to a running cluster.
fn adjust(
    lock: &CommandLock,
    host: &HostLayout,
    settings: &LocalSettings,
    wanted: &LocalSettings,
    pid: i32,
    progress: &ProgressReporter,
) -> Result<(), Failure> {
    let cluster = host.cluster();
    let fixed = settings.fixed_changes(wanted).join(" ");

    if !fixed.is_empty() {
        return Err(Failure::new(
            FailureCode::Conflict,
            format!("cluster {} is running", cluster.name),
        )
        .why(format!("{fixed} cannot change while it runs"))
        .fix(restart(&cluster.name, &fixed)));
    }

    if wanted == settings {
        progress
            .step(&host.name)
            .done(&format!("{} is already running (pid {pid})", host.name));

        return Ok(());
    }

    publish_ports(cluster, lock, wanted, progress)
}
