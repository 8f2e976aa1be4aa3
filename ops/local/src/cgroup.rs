//! The cgroup of a host contains all its processes. They are listed and killed through it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use command::failure::{Failure, FailureContext};
use kontiki_host::top_cgroup;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::lock::CommandLock;

const ROOT: &str = "/sys/fs/cgroup";
/// Number of attempts to kill all processes. One attempt may not be enough, because a process can start another one
/// while the cgroup is being read.
const KILL_ROUNDS: usize = 100;

/// The cgroup hierarchies of this machine: a single one with cgroup v2, one per controller with v1.
fn hierarchies() -> Vec<PathBuf> {
    if Path::new(ROOT).join("cgroup.controllers").exists() {
        return vec![PathBuf::from(ROOT)];
    }

    let Ok(entries) = std::fs::read_dir(ROOT) else {
        return Vec::new();
    };

    entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.join("cgroup.procs").exists())
        .collect()
}

/// The hierarchy that is used to list the processes of a host.
fn tracking() -> PathBuf {
    let pids = Path::new(ROOT).join("pids");
    if pids.exists() { pids } else { PathBuf::from(ROOT) }
}

/// Lets the pods get limits if the machine is a container without an init system, such as that of a job in CI.
///
/// # Errors
/// The processes of the container cannot be moved.
pub fn prepare_container() -> Result<(), Failure> {
    let _lock = CommandLock::of_machine()?;

    if top_cgroup::is_blocked() {
        top_cgroup::delegate_controllers().step("cannot enable the cgroup controllers of this container")?;
    }

    Ok(())
}

/// Creates the cgroup for the daemons below `cgroup`, that of a host. A process enters it by writing its id to the returned
/// file.
///
/// # Errors
/// The cgroup cannot be created.
pub fn ensure(cgroup: &str) -> Result<PathBuf, Failure> {
    // Another command may be removing the parent of all clusters.
    let _lock = CommandLock::of_machine()?;
    let system = tracking().join(cgroup).join("system");
    std::fs::create_dir_all(&system).step("cannot create the host's cgroup")?;
    Ok(system.join("cgroup.procs"))
}

/// Kills all processes of a cluster or a host, and removes its cgroups.
///
/// # Errors
/// A process is still running.
pub fn remove(cgroup: &str) -> Result<(), Failure> {
    kill_all(cgroup)?;
    let _lock = CommandLock::of_machine()?;

    for hierarchy in hierarchies() {
        remove_tree(&hierarchy.join(cgroup));

        // This fails while other clusters have cgroups in it.
        let _ = std::fs::remove_dir(hierarchy.join("kontiki"));
    }

    Ok(())
}

/// Kills all processes of a cluster or a host.
///
/// # Errors
/// A process is still running.
pub fn kill_all(cgroup: &str) -> Result<(), Failure> {
    for _ in 0..KILL_ROUNDS {
        if signal(cgroup, Signal::SIGKILL) == 0 {
            return Ok(());
        }

        thaw(&Path::new(ROOT).join("freezer").join(cgroup));
        std::thread::sleep(Duration::from_millis(20));
    }

    let running = processes_below(&tracking().join(cgroup));

    if running.is_empty() {
        return Ok(());
    }

    Err(format!("still running: {running:?}")).step("cannot stop the processes")
}

/// Sends a signal to all processes of a cluster or a host. Returns how many there are.
pub fn signal(cgroup: &str, signal: Signal) -> usize {
    let processes = processes_below(&tracking().join(cgroup));

    for process in &processes {
        // The process may have exited in the meantime.
        let _ = kill(Pid::from_raw(*process), signal);
    }

    processes.len()
}

fn processes_below(cgroup: &Path) -> Vec<i32> {
    let mut processes: Vec<i32> = std::fs::read_to_string(cgroup.join("cgroup.procs"))
        .map(|text| text.lines().filter_map(|line| line.parse().ok()).collect())
        .unwrap_or_default();

    for child in children(cgroup) {
        processes.extend(processes_below(&child));
    }

    processes
}

/// With cgroup v1, a signal does not end a process that a backup has frozen.
fn thaw(cgroup: &Path) {
    // The file does not exist with cgroup v2.
    let _ = std::fs::write(cgroup.join("freezer.state"), "THAWED");
    children(cgroup).iter().for_each(|child| thaw(child));
}

fn remove_tree(cgroup: &Path) {
    for child in children(cgroup) {
        remove_tree(&child);
    }

    let _ = std::fs::remove_dir(cgroup);
}

fn children(cgroup: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(cgroup) else {
        return Vec::new();
    };

    entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .collect()
}
