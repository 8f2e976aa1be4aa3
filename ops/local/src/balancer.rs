//! The load balancer of a cluster: a process that owns the cluster's ports on 127.0.0.1 of the machine. It forwards the
//! connections to the API to a server that answers, and those of published ports to the Services, through any host that is
//! reachable. So one kubeconfig and the published ports work while any server runs.
//!
//! The process listens in the machine's network namespace, and connects from that of the cluster's switch.

mod backends;
pub(crate) mod publish;
mod replay;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_cluster::administration::AdminAccess;
use kontiki_cluster::servers::ProbeResponse;
use listener::{ConnectionTracker, TrackedStream, share_of_files};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::clusters::{STOP_MAX, existing, hosts, running_process};
use crate::host::{API_PORT, HostProgress, done, report};
use crate::layout::{ClusterLayout, LocalRole};
use crate::lock::{CommandLock, release_inherited_lock};
use crate::settings::LocalSettings;
use crate::{cgroup, log_rotation};

use backends::BalancerBackends;
use replay::{ReplayBuffer, ReplayOutcome};

/// Number of further ports that are tried if the requested one is in use.
const PORTS_TRIED: u16 = 20;
/// How long a host may take to accept a connection. All hosts are on this machine.
pub const CONNECT_MAX: Duration = Duration::from_secs(1);
/// Number of connections to the API. Each takes two files. The limits of time are those of the servers.
const CONNECTIONS_MAX: usize = 16_384;
/// Interval at which the keys of the administrator are read again.
const KEYS_EVERY: Duration = Duration::from_secs(2);
/// Pause between two attempts to read the keys of a cluster that is being created.
const KEYS_PAUSE: Duration = Duration::from_millis(50);

/// Flags of the hidden command `kontiki local balancer`.
#[derive(Debug, Args)]
pub struct BalancerArgs {
    #[arg(long)]
    name: String,
}

/// Starts the load balancer of a cluster unless it runs, and waits until it listens.
///
/// # Errors
/// A port is in use.
pub(crate) fn ensure(cluster: &ClusterLayout, lock: &CommandLock) -> Result<(), Failure> {
    if process(cluster).is_some() {
        return Ok(());
    }

    let log = File::options()
        .create(true)
        .append(true)
        .open(cluster.balancer_log());

    let log = log.step("cannot open the log of the load balancer")?;
    let tracked = cgroup::ensure(&format!("{}/balancer", cluster.cgroup()))?;
    let program = std::env::current_exe().step("cannot determine the path of the kontiki binary")?;
    let script = format!("echo $$ >'{}' && exec \"$@\"", tracked.display());
    let mut command = Command::new("sh");
    command.args(["-c", &script, "kontiki"]).arg(program);
    command.args(["local", "balancer", "--name", &cluster.name]);

    command
        .stdin(lock.inheritable()?)
        .stdout(Stdio::piped())
        .stderr(log)
        .process_group(0);

    let mut child = command.spawn().step("cannot start the load balancer")?;
    let mut line = String::new();
    let reported = BufReader::new(child.stdout.take().expect("a piped stdout")).read_line(&mut line);
    reported.step("cannot read the progress of the load balancer")?;

    match serde_json::from_str(&line) {
        Ok(HostProgress::Failed(failure)) => Err(failure),
        Ok(_) => Ok(()),
        Err(_) => Err(Failure::new(
            FailureCode::Other,
            "the load balancer of the cluster did not start",
        )
        .fix(format!("see {}", cluster.balancer_log().display()))),
    }
}

/// Stops the load balancer. One that does not run is not an error.
pub fn stop(cluster: &ClusterLayout) {
    let began = Instant::now();

    while let Some(pid) = process(cluster).filter(|_| began.elapsed() < STOP_MAX) {
        // The process may exit between the check and the signal.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn process(cluster: &ClusterLayout) -> Option<i32> {
    running_process(&pid_file(cluster), &["balancer", &cluster.name])
}

fn pid_file(cluster: &ClusterLayout) -> std::path::PathBuf {
    cluster.dir().join("balancer.pid")
}

impl BalancerArgs {
    /// Forwards connections until SIGTERM, and then removes the pid file.
    ///
    /// # Errors
    /// A port is in use, or the namespace of the cluster is missing.
    pub fn run(self) -> Result<(), Failure> {
        let cluster = existing(&self.name)?;
        let result = balance(&cluster);

        if let Err(failure) = &result {
            report(&HostProgress::Failed(failure.clone()));
        }

        let _ = std::fs::remove_file(pid_file(&cluster));
        result
    }
}

fn balance(cluster: &ClusterLayout) -> Result<(), Failure> {
    let mut settings = LocalSettings::read(cluster)?;
    let api = bind_near(settings.selected_port.unwrap_or(settings.api_port))?;
    let port = api.local_addr().step("cannot read the port of the API")?.port();

    if settings.selected_port != Some(port) {
        settings.selected_port = Some(port);
        settings.write(cluster)?;
    }

    let published = publish::bind(&settings.ports, cluster)?;
    let switch = Path::new("/run/netns").join(cluster.switch());
    let switch = File::open(switch).step("cannot open the network namespace of the cluster")?;
    setns(&switch, CloneFlags::CLONE_NEWNET).step("cannot enter the network namespace of the cluster")?;
    std::fs::write(pid_file(cluster), std::process::id().to_string()).step("cannot write the pid file")?;
    release_inherited_lock()?;
    done("balancer", &format!("https://127.0.0.1:{port}"));

    // This is the only process that runs as long as the cluster does.
    let rotated = cluster.clone();
    std::thread::spawn(move || log_rotation::run(&rotated));

    command::process::run(async {
        let backends = Arc::new(BalancerBackends::new(cluster.clone()));
        let stop = CancellationToken::new();
        let api = tokio::net::TcpListener::from_std(api).step("cannot listen for API requests")?;
        tasks::spawn(serve_api(api, backends.clone()));

        let forwarding = async {
            let access = Arc::new(administration(cluster).await);
            published.start(backends.clone(), access.client(), stop.clone())?;

            tokio::join!(
                access.check(),
                backends.follow(&access),
                follow_keys(cluster, &access)
            );

            Ok(())
        };

        let result = tokio::select! {
            signal = command::process::signalled() => signal,
            failed = forwarding => failed,
        };

        stop.cancel();
        result
    })
}

/// The keys of the administrator, as soon as a server has created them.
async fn administration(cluster: &ClusterLayout) -> AdminAccess {
    loop {
        let servers: Vec<_> = hosts(cluster)
            .into_iter()
            .filter(|host| host.role == LocalRole::Server)
            .collect();

        let addresses: Vec<String> = servers
            .iter()
            .map(|host| format!("{}:{API_PORT}", host.address()))
            .collect();

        let read = |host: &crate::layout::HostLayout| {
            AdminAccess::read(&host.dir().join("server"), addresses.clone()).ok()
        };

        if let Some(access) = servers.iter().find_map(read) {
            return access;
        }

        tokio::time::sleep(KEYS_PAUSE).await;
    }
}

/// Uses the keys of the server that has renewed them last.
async fn follow_keys(cluster: &ClusterLayout, access: &AdminAccess) {
    loop {
        tokio::time::sleep(KEYS_EVERY).await;

        let servers = hosts(cluster)
            .into_iter()
            .filter(|host| host.role == LocalRole::Server);

        let renewed = |host: &crate::layout::HostLayout| {
            std::fs::metadata(host.dir().join("server/pki/admin.crt"))
                .and_then(|file| file.modified())
                .ok()
        };

        let Some(newest) = servers.max_by_key(renewed) else {
            continue;
        };

        // The server may be between two files.
        let _ = access.reload(&newest.dir().join("server"));
    }
}

async fn serve_api(listener: tokio::net::TcpListener, backends: Arc<BalancerBackends>) {
    let connections = ConnectionTracker::public("API", share_of_files(CONNECTIONS_MAX, 3));

    loop {
        match listener.accept().await {
            Ok((client, from)) => {
                let Some(connection) = connections.admit(from.ip()) else {
                    continue;
                };

                tasks::spawn(forward_api(
                    TrackedStream::new(client, &connection),
                    backends.clone(),
                ));
            }
            // Most likely out of file descriptors: wait for connections to end.
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection to the API");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Forwards a connection to the first server that answers on it. If the server hangs while another one works, the
/// connection is closed, so that the client tries again.
async fn forward_api(mut client: TrackedStream, backends: Arc<BalancerBackends>) {
    let mut opening = ReplayBuffer::default();

    for (host, given_up) in backends.servers() {
        let connecting = TcpStream::connect((host.address(), API_PORT));

        let Ok(Ok(mut server)) = tokio::time::timeout(CONNECT_MAX, connecting).await else {
            // When it accepts connections again, it may not be ready yet.
            backends.learn(&host, ProbeResponse::Unready);
            continue;
        };

        let _ = server.set_nodelay(true);

        match given_up
            .run_until_cancelled(opening.play(&mut client, &mut server))
            .await
        {
            Some(ReplayOutcome::Answered) => {}
            // It accepted the connection and is stopping.
            Some(ReplayOutcome::Refused) | None => continue,
            Some(ReplayOutcome::Left) => return,
        }

        given_up
            .run_until_cancelled(listener::relay_to_server(client, server))
            .await;

        return;
    }
}

fn bind_near(wanted: u16) -> Result<TcpListener, Failure> {
    for port in wanted..=wanted.saturating_add(PORTS_TRIED) {
        if let Ok(listener) = TcpListener::bind((Ipv4Addr::LOCALHOST, port)) {
            listener.set_nonblocking(true).step("cannot prepare a socket")?;
            return Ok(listener);
        }
    }

    Err(Failure::new(
        FailureCode::Conflict,
        format!(
            "cannot listen on 127.0.0.1: ports {wanted} to {} are in use",
            wanted + PORTS_TRIED
        ),
    )
    .fix("choose another port with --api-port"))
}
