//! The executable of the pause image. `build.rs` compiles it from `program/main.rs`.

/// Empty for an architecture whose system calls the program does not know.
const EXECUTABLE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/pause"));

/// Returns the program as an ELF file, or `None` if there is none for this architecture.
pub fn executable() -> Option<&'static [u8]> {
    match EXECUTABLE {
        [] => None,
        file => Some(file),
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::process::{Child, Command};
    use std::time::Duration;

    use rustix::process::{Pid, Signal, kill_process};

    use super::*;

    /// Starts the program, and returns when it waits for signals.
    fn start(dir: &Path) -> Child {
        let file = dir.join("pause");
        std::fs::write(&file, executable().expect("a program")).expect("a file");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o755)).expect("an executable");

        // A process that another test starts can hold the file open for writing for a moment.
        let child = loop {
            match Command::new(&file).spawn() {
                Err(error) if error.kind() == ErrorKind::ExecutableFileBusy => std::thread::yield_now(),
                started => break started.expect("the kernel accepts the file"),
            }
        };

        // It sleeps only in rt_sigtimedwait.
        while !read_proc(child.id(), "status").contains("\nState:\tS") {
            std::thread::sleep(Duration::from_millis(1));
        }

        child
    }

    fn read_proc(pid: u32, file: &str) -> String {
        std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("a running process")
    }

    /// Returns `None` if the kernel does not count them.
    fn seccomp_filters(pid: u32) -> Option<u32> {
        let status = read_proc(pid, "status");
        let count = status
            .lines()
            .find_map(|line| line.strip_prefix("Seccomp_filters:\t"))?;

        count.parse().ok()
    }

    fn exit_code_after(signals: &[Signal], mut child: Child) -> Option<i32> {
        for signal in signals {
            kill_process(Pid::from_child(&child), *signal).expect("a signal");
        }

        child.wait().expect("an exit status").code()
    }

    /// The kernel runs the program: it waits, and exits with 0 on SIGTERM although it has no handler.
    #[test]
    fn the_program_ends_on_sigterm() {
        let dir = tempfile::tempdir().expect("a directory");
        let child = start(dir.path());

        let filters = seccomp_filters(child.id());
        let inherited = seccomp_filters(std::process::id());

        assert_eq!(exit_code_after(&[Signal::TERM], child), Some(0));
        assert_eq!(filters, inherited.map(|count| count + 1));
    }

    #[test]
    fn the_program_survives_other_signals_and_ends_on_sigint() {
        let dir = tempfile::tempdir().expect("a directory");
        let child = start(dir.path());

        let signals = [Signal::HUP, Signal::USR1, Signal::CHILD, Signal::INT];

        assert_eq!(exit_code_after(&signals, child), Some(0));
    }

    #[test]
    fn the_program_maps_no_library_and_cannot_execute_its_stack() {
        let dir = tempfile::tempdir().expect("a directory");
        let child = start(dir.path());
        let maps = read_proc(child.id(), "maps");
        exit_code_after(&[Signal::TERM], child);

        for mapping in maps.lines() {
            assert!(!mapping.contains('/') || mapping.ends_with("/pause"), "{mapping}");
            assert!(!mapping.contains(" rwx"), "{mapping}");
        }
    }
}
