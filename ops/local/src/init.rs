//! Process 1 of a host. It holds the host's namespaces of processes, names and IPC, and lives in its network and its mounts.
//! So a pod with `hostPID` sees the processes of its host only, and `nsenter -t 1` enters the host and not the machine.
//!
//! It outlives kontiki and containerd. If it is killed, the kernel kills the whole host, and the next start creates new
//! namespaces of these kinds.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use command::failure::{Failure, FailureCode, FailureContext};
use command::shell;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};

use crate::layout::HostLayout;
use crate::{cgroup, processes};

const SCRIPT: &str = include_str!("init.sh");
/// Where the script mounts the new /proc. In a user namespace, the kernel permits that only while another one is visible.
const NEW_PROC: &str = "/run/.proc";

/// The PID namespace of a host, whose process 1 has this id on the machine.
#[derive(Debug, Clone, Copy)]
pub struct PidNamespace(i32);

impl PidNamespace {
    /// Starts process 1 of a host unless it runs. The namespaces of the host's network and mounts have to exist.
    ///
    /// # Errors
    /// The kernel refuses a namespace or a mount.
    pub fn ensure(host: &HostLayout) -> Result<Self, Failure> {
        if let Some(pid) = running(host) {
            return Ok(Self(pid));
        }

        // What is left belongs to a namespace that is ending, or to a start that was interrupted.
        cgroup::kill_all(&host.cgroup())?;

        let pid = start(host)?;
        std::fs::write(host.init_pid_file(), pid.to_string())
            .step("cannot write the pid file of process 1")?;

        Ok(Self(pid))
    }

    /// Starts a process in the host's namespaces of processes, names and IPC. It has to enter the others itself.
    ///
    /// # Errors
    /// Process 1 has ended, or the program cannot be started.
    pub fn spawn(self, command: &mut Command) -> Result<Child, Failure> {
        on_own_thread(|| {
            for kind in ["ns/pid", "ns/uts", "ns/ipc"] {
                enter(&processes::file(self.0, kind))?;
            }

            command.spawn().step("cannot start the host's process")
        })
    }
}

/// Does some work in the mount namespace of a host. Programs such as `mount` would miss /proc/self there.
///
/// # Errors
/// The namespace does not exist, or the work failed.
pub fn in_mounts<T: Send>(
    host: &HostLayout,
    work: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    on_own_thread(|| {
        // A thread can only enter a mount namespace if it shares no working directory and root with others.
        unshare(CloneFlags::CLONE_FS).step("cannot separate a thread")?;
        enter(&host.mounts_file())?;
        work()
    })
}

/// The id of process 1. The pid file alone does not show that it runs, because another process may have got the same id.
pub(crate) fn running(host: &HostLayout) -> Option<i32> {
    let recorded = std::fs::read_to_string(host.init_pid_file()).ok()?;
    let pid = recorded.trim().parse().ok()?;

    // The line has the id in each namespace, the innermost last.
    let status = std::fs::read_to_string(processes::file(pid, "status")).ok()?;
    let is_first = status
        .lines()
        .any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"));

    if !is_first {
        return None;
    }

    let namespaces = [
        ("ns/mnt", host.mounts_file()),
        ("ns/net", host.namespace_file()),
        ("ns/pid", processes::file(pid, "root/proc/1/ns/pid")),
    ];

    for (kind, of_host) in namespaces {
        if !is_same_file(&processes::file(pid, kind), &of_host) {
            return None;
        }
    }

    Some(pid)
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    match (one.metadata(), other.metadata()) {
        (Ok(one), Ok(other)) => one.dev() == other.dev() && one.ino() == other.ino(),
        _ => false,
    }
}

fn start(host: &HostLayout) -> Result<i32, Failure> {
    let script = host.dir().join("init.sh");
    let tracked = cgroup::ensure(&host.cgroup())?;
    std::fs::write(&script, SCRIPT).step("cannot write the script of process 1")?;
    let net = File::open(host.namespace_file()).step("cannot open the host's network namespace")?;

    let mut command = Command::new("sh");
    command
        .arg(script)
        .arg(tracked)
        .env_clear()
        .env("PATH", shell::path())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0);

    in_mounts(host, || {
        setns(&net, CloneFlags::CLONE_NEWNET).step("cannot enter the host's network namespace")?;

        unshare(CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWIPC)
            .step("cannot create the host's PID namespace")?;

        set_hostname(host)?;
        std::fs::create_dir_all(NEW_PROC).step("cannot create a directory for the host's /proc")?;

        let mut child = command.spawn().step("cannot start process 1 of the host")?;
        let mut output = String::new();
        child
            .stdout
            .take()
            .expect("a piped stdout")
            .read_to_string(&mut output)
            .step("cannot read the progress of process 1")?;

        if !output.ends_with("ready\n") {
            return Err(
                Failure::new(FailureCode::Other, "process 1 of the host did not start").why(output.trim()),
            );
        }

        replace_proc().step("cannot mount the host's /proc")?;
        i32::try_from(child.id()).step("cannot read the id of process 1")
    })
}

/// Removes the /proc of the machine or of an earlier namespace, so that no pod finds it below the new one.
fn replace_proc() -> std::io::Result<()> {
    while umount2("/proc", MntFlags::MNT_DETACH).is_ok() {}

    mount(
        Some(NEW_PROC),
        "/proc",
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?;

    while umount2(NEW_PROC, MntFlags::MNT_DETACH).is_ok() {}
    std::fs::remove_dir(NEW_PROC)
}

/// Gives this thread the name of the host, which pods in the host's network see.
fn set_hostname(host: &HostLayout) -> Result<(), Failure> {
    unshare(CloneFlags::CLONE_NEWUTS)
        .and_then(|()| nix::unistd::sethostname(&host.name))
        .step("cannot set the name of the host")
}

fn enter(namespace: &Path) -> Result<(), Failure> {
    let what = format!("cannot enter the namespace {}", namespace.display());
    setns(File::open(namespace).step(&what)?, CloneFlags::empty()).step(&what)
}

/// Does some work in a thread of its own, whose namespaces end with it.
fn on_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join().expect("the thread does not panic"))
}
