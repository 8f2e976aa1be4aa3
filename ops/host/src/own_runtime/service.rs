//! Starts and restarts containerd: through systemd, or in a container of the node image as a child of this process.
//!
//! The child outlasts a process that replaces itself after a change of its address, so its id is kept in a file.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Once;
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext};
use command::shell;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use super::daemon::{self, RuntimeDaemon};
use super::{CONFIG, OF_RUNTIME, POLL_PAUSE, SERVICE, SOCKET, START_MAX};
use crate::files::replace;
use crate::node_image;

const PID_FILE: &str = "/run/kontiki-containerd/containerd.pid";
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// Does what the unit does. Its arguments are the file with the proxy variables, containerd, and the configuration.
const LAUNCH: &str = r#"set -a; [ ! -e "$0" ] || . "$0"; ulimit -n 1048576 2>/dev/null; exec "$1" --config "$2" --log-level warn"#;

/// Starts containerd unless it runs.
pub(super) fn start() -> Result<(), Failure> {
    if !node_image::is_this_host() {
        return shell::run_parts(&["systemctl", "start", SERVICE]).map(drop);
    }

    supervise();
    wait_for_other_than(None)
}

/// Makes containerd read its configuration and its variables again. Containers keep running.
pub(crate) fn restart() -> Result<(), Failure> {
    if !node_image::is_this_host() {
        return shell::run_parts(&["systemctl", "restart", SERVICE]).map(drop);
    }

    let earlier = child();

    if let Some(pid) = earlier {
        // It may have exited by itself.
        let _ = kill(pid, Signal::SIGTERM);
    }

    supervise();
    wait_for_other_than(earlier)
}

/// Keeps containerd running for as long as this process runs.
fn supervise() {
    static THREAD: Once = Once::new();

    THREAD.call_once(|| {
        std::thread::spawn(|| {
            loop {
                match child().map_or_else(spawn, Ok) {
                    Ok(pid) => reap(pid),
                    Err(failure) => tracing::warn!(error = failure.summary(), "failed to start containerd"),
                }

                std::thread::sleep(RESTART_PAUSE);
            }
        });
    });
}

fn child() -> Option<Pid> {
    let recorded = std::fs::read_to_string(PID_FILE).ok()?;
    recorded.parse().ok().map(Pid::from_raw)
}

fn spawn() -> Result<Pid, Failure> {
    let program = daemon::program().unwrap_or_default();

    // In a group of its own, it does not get the Ctrl-C of a terminal before the node has stopped.
    let child = Command::new("sh")
        .args(["-c", LAUNCH, OF_RUNTIME])
        .arg(program)
        .arg(CONFIG)
        .stdin(Stdio::null())
        .process_group(0)
        .spawn()
        .step("cannot start a shell")?;

    // Without the file, containerd still has to be waited for.
    if let Err(error) = replace(Path::new(PID_FILE), durable::PRIVATE, &child.id().to_string()) {
        tracing::warn!(%error, "cannot write {PID_FILE}");
    }

    Ok(Pid::from_raw(child.id().cast_signed()))
}

fn reap(pid: Pid) {
    while waitpid(pid, None) == Err(Errno::EINTR) {}

    let _ = std::fs::remove_file(PID_FILE);
    tracing::info!("containerd has exited, starting it again");
}

/// Like systemd, returns when a containerd listens. It must not be the process `earlier`.
fn wait_for_other_than(earlier: Option<Pid>) -> Result<(), Failure> {
    let began = Instant::now();

    while child() == earlier || RuntimeDaemon::at(Path::new(SOCKET)).is_none() {
        if began.elapsed() > START_MAX {
            return Err(Failure::new(FailureCode::TimedOut, "containerd does not start")
                .fix("read its messages in the log of the container"));
        }

        std::thread::sleep(POLL_PAUSE);
    }

    Ok(())
}
