//! Waits for a process that is exiting. It loses its command line first, and keeps its ports and locks until its last thread
//! has ended.

use std::time::{Duration, Instant};

use crate::processes;

/// A thread that waits for a slow disk cannot end.
const EXIT_MAX: Duration = Duration::from_secs(10);

/// Returns when a process without a command line has closed its files.
pub(crate) fn wait(pid: i32) {
    let began = Instant::now();

    while std::fs::read_to_string(processes::file(pid, "status")).is_ok_and(|status| holds_files(&status))
        && began.elapsed() < EXIT_MAX
    {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// After a restart of the machine, a thread of the kernel may have the process id. Its parent is process 2.
fn holds_files(status: &str) -> bool {
    let has = |line: &str| status.lines().any(|other| other == line);
    !(has("PPid:\t2") || (has("State:\tZ (zombie)") && has("Threads:\t1")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A host that was started right after `local kill` found its port in use.
    #[test]
    fn a_zombie_with_other_threads_still_has_its_ports() {
        assert!(holds_files("State:\tZ (zombie)\nPPid:\t1\nThreads:\t12\n"));
        assert!(holds_files("State:\tR (running)\nPPid:\t21\nThreads:\t1\n"));
        assert!(!holds_files("State:\tZ (zombie)\nPPid:\t1\nThreads:\t1\n"));
        assert!(!holds_files("State:\tI (idle)\nPPid:\t2\nThreads:\t1\n"));
    }
}
