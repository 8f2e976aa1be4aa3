//! The container runtime of a host: a separate process of the machine's containerd with its own configuration, state
//! and socket. Containers and containerd keep running when kontiki stops; it connects to them again through the socket.

use std::io::Write as _;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext};
use command::shell;
use kontiki_host::containerd::{self, ContainerdConfig};
use kontiki_host::user_namespace;

use crate::cgroup;
use crate::layout::HostLayout;

/// How long containerd may take to accept connections.
const START_MAX: Duration = Duration::from_secs(20);
/// Pause before containerd is started again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// What a client of HTTP/2 says first: the preface and empty settings. containerd waits up to two minutes for it, and does not
/// exit after SIGTERM while it waits.
const GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// Programs that a node needs, with the Debian packages that contain them.
const PROGRAMS: [(&str, &str); 6] = [
    ("containerd", "containerd"),
    ("ctr", "containerd"),
    ("runc", "runc"),
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("iptables", "iptables"),
];

/// Checks that the programs and plugins that a node needs are installed.
///
/// # Errors
/// Lists the missing programs and the packages that contain them.
pub(crate) fn check() -> Result<(), Failure> {
    let mut missing: Vec<(&str, &str)> = PROGRAMS
        .into_iter()
        .filter(|(program, _)| shell::find(program).is_none())
        .collect();

    if containerd::plugin_folder().is_none() {
        missing.push(("CNI plugins", "containernetworking-plugins"));
    }

    if missing.is_empty() {
        return Ok(());
    }

    let names: Vec<&str> = missing.iter().map(|(program, _)| *program).collect();
    let mut packages: Vec<&str> = missing.iter().map(|(_, package)| *package).collect();
    packages.dedup();

    Err(Failure::new(
        FailureCode::Unfit,
        "host does not meet the requirements for a node",
    )
    .why(format!("not found: {}", names.join(", ")))
    .fix(kontiki_host::packages::advice(&packages)))
}

/// Starts containerd, and starts it again whenever it exits. Must be called inside the host's namespaces.
///
/// # Errors
/// containerd cannot be started, or does not accept connections in time.
pub fn keep_running(host: &HostLayout) -> Result<(), Failure> {
    ensure(host)?;
    let host = host.clone();

    std::thread::spawn(move || {
        loop {
            // The connection ends when containerd exits, or when it has been idle for too long.
            if let Ok(mut connection) = std::os::unix::net::UnixStream::connect(host.runtime_socket()) {
                let _ = connection.write_all(GREETING);
                let _ = std::io::copy(&mut connection, &mut std::io::sink());
            }

            std::thread::sleep(RESTART_PAUSE);

            if let Err(failure) = ensure(&host) {
                tracing::warn!(?failure, "failed to restart containerd");
            }
        }
    });

    Ok(())
}

/// Starts containerd unless it is already running.
fn ensure(host: &HostLayout) -> Result<(), Failure> {
    if is_running(host) {
        return Ok(());
    }

    let dir = host.dir();

    for folder in ["containerd/root", "containerd/state", "log", "cni/net.d"] {
        std::fs::create_dir_all(dir.join(folder)).step("cannot create containerd's directories")?;
    }

    let config = dir.join("containerd/config.toml");
    std::fs::write(&config, setup(host).to_string()).step("cannot write containerd's configuration")?;
    spawn(host, &config)?;
    let began = Instant::now();

    while !is_running(host) {
        if began.elapsed() > START_MAX {
            return Err(Failure::new(FailureCode::TimedOut, "containerd did not start")
                .why(format!(
                    "{} did not accept connections within {START_MAX:?}",
                    host.runtime_socket().display()
                ))
                .fix(format!("see {}", host.runtime_log().display())));
        }

        std::thread::sleep(Duration::from_millis(5));
    }

    Ok(())
}

fn spawn(host: &HostLayout, config: &Path) -> Result<(), Failure> {
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(host.runtime_log())
        .step("cannot open containerd's log")?;

    let tracked = cgroup::ensure(&host.cgroup())?;

    // The shell enters the cgroup before it executes containerd, so that all shims start in that cgroup too.
    let script = format!(
        "echo $$ >'{}' && exec containerd --config '{}'",
        tracked.display(),
        config.display()
    );

    let errors = log
        .try_clone()
        .step("cannot duplicate the handle of containerd's log")?;

    Command::new("sh")
        .args(["-c", &script])
        .env("PATH", shell::path())
        .envs(crate::sources::proxy_exceptions(host))
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0)
        .spawn()
        // Without a parent that waits for it, it would remain a zombie.
        .map(|mut child| drop(std::thread::spawn(move || child.wait())))
        .step("cannot start containerd")
}

fn is_running(host: &HostLayout) -> bool {
    std::os::unix::net::UnixStream::connect(host.runtime_socket()).is_ok()
}

fn setup(host: &HostLayout) -> ContainerdConfig {
    let dir = host.dir().join("containerd");

    ContainerdConfig {
        root: dir.join("root"),
        state: dir.join("state"),
        handler_state: dir,
        socket: host.runtime_socket(),
        plugins: crate::plugin::programs().into(),
        networks: host.dir().join("cni/net.d"),
        handlers: containerd::handlers(),
        has_systemd_cgroups: false,
        restricts_oom_score: !user_namespace::may_lower_oom_scores(),
        has_apparmor: user_namespace::has_apparmor(),
        // The files of a host are in an overlay, with the labels of the machine's user.
        has_selinux: false,
    }
}
