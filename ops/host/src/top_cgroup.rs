//! Empties the top cgroup of a container, into which an engine such as Docker puts all processes.

use std::fs;
use std::io;
use std::path::Path;

pub(crate) const CGROUPS: &str = "/sys/fs/cgroup";
/// Number of attempts to empty the top cgroup. Each `docker exec` adds a process to it.
const MOVES_MAX: usize = 100;

/// Whether processes keep the top cgroup from passing its controllers on. That of a machine, which has no type, always can.
pub fn is_blocked() -> bool {
    let top = Path::new(CGROUPS);
    let processes = fs::read_to_string(top.join("cgroup.procs")).unwrap_or_default();
    top.join("cgroup.type").exists() && !processes.is_empty()
}

/// With cgroup v2, a cgroup passes its controllers on only while it has no processes of its own.
///
/// # Errors
/// The kernel refuses the change, or new processes keep arriving.
pub fn delegate_controllers() -> io::Result<()> {
    if !has_cgroup_v2() {
        return Ok(());
    }

    let top = Path::new(CGROUPS);
    let system = top.join("system");
    fs::create_dir_all(&system)?;

    // One write for all: the kernel would accept cpu or pids alone beside a process, and then refuse memory for ever.
    let available = fs::read_to_string(top.join("cgroup.controllers"))?;
    let request: Vec<String> = available
        .split_whitespace()
        .map(|name| format!("+{name}"))
        .collect();

    for _ in 0..MOVES_MAX {
        for process in fs::read_to_string(top.join("cgroup.procs"))?.lines() {
            // The process may have exited.
            let _ = fs::write(system.join("cgroup.procs"), process);
        }

        match fs::write(top.join("cgroup.subtree_control"), request.join(" ")) {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                std::thread::sleep(std::time::Duration::from_millis(20));
            }
            result => return result,
        }
    }

    Err(io::ErrorKind::ResourceBusy.into())
}

pub(crate) fn has_cgroup_v2() -> bool {
    Path::new(CGROUPS).join("cgroup.controllers").exists()
}
