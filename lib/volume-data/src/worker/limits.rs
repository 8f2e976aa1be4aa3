//! The limits of a worker's process.
//!
//! Memory is measured, not limited by the kernel. Under `RLIMIT_DATA`, the allocator maps each buffer anew, which costs a page fault
//! for every 4 KiB of a volume, and a failed allocation would end the process without a reason for the user.

use std::sync::Arc;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::link::WorkerPipes;
use crate::repository;
use crate::volume_commands::ControlMessage;

/// The variable that replaces [`MEMORY_MIB_MAX`].
const MEMORY_VARIABLE: &str = "KONTIKI_VOLUME_WORKER_MIB";
/// Enough for the index of some million blobs, or a directory with half a million entries.
const MEMORY_MIB_MAX: u64 = 1024;
/// A prune starts several threads with their buffers for each processor that it may use.
const PROCESSORS_MAX: usize = 4;
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// Sets the limits that later threads inherit. A worker can do its job without any of them, so errors are ignored.
pub(super) fn apply() {
    let _ = limit_processors();

    // If the host runs out of memory, the kernel should end the worker and no application.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");

    // Each clone of a file is kept by an open descriptor.
    let files = getrlimit(Resource::Nofile).maximum;

    let _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: files,
            maximum: files,
        },
    );
}

/// Ends the process if it takes too much memory, if a thread panics, or if the parent has stopped reading.
pub(super) fn watch(link: &Arc<WorkerPipes>) {
    let limit = std::env::var(MEMORY_VARIABLE)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(MEMORY_MIB_MAX);

    let watched = link.clone();
    let link = link.clone();

    on_crash(move |reason| end(&link, reason));

    std::thread::spawn(move || {
        while !watched.is_broken() {
            if memory_mib().is_some_and(|used| used > limit) {
                let reason = format!("the helper process needs more than {limit} MiB of memory");

                end(
                    &watched,
                    format!("{reason}; set a higher limit in the variable {MEMORY_VARIABLE} of Kontiki"),
                );
            }

            std::thread::sleep(WATCH_INTERVAL);
        }

        std::process::exit(1);
    });
}

/// Reports the panics of all threads, except those from which a job recovers.
pub(crate) fn on_crash(report: impl Fn(String) + Send + Sync + 'static) {
    std::panic::set_hook(Box::new(move |panic| {
        if !repository::is_about_late_loader(panic) {
            report(format!("the helper process crashed: {panic}"));
        }
    }));
}

fn end(link: &Arc<WorkerPipes>, reason: String) -> ! {
    /// The parent may not be reading, and the other threads go on meanwhile.
    const WAIT_MAX: Duration = Duration::from_millis(500);
    let link = link.clone();
    let (sender, sent) = std::sync::mpsc::channel();
    let _ = std::thread::Builder::new().spawn(move || sender.send(link.say(ControlMessage::Failed(reason))));
    let _ = sent.recv_timeout(WAIT_MAX);
    std::process::exit(1)
}

/// The resident memory without the pages of files.
fn memory_mib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;

    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"))?
        .split_whitespace()
        .next()?;

    kib.parse::<u64>().ok().map(|kib| kib >> 10)
}

/// Starts with the present processor, so that several worker processes use different ones.
fn limit_processors() -> nix::Result<()> {
    let this = Pid::from_raw(0);
    let allowed = sched_getaffinity(this)?;
    let first = sched_getcpu()?;
    let all = (first..CpuSet::count()).chain(0..first);
    let mut chosen = CpuSet::new();

    for processor in all
        .filter(|processor| allowed.is_set(*processor) == Ok(true))
        .take(PROCESSORS_MAX)
    {
        chosen.set(processor)?;
    }

    sched_setaffinity(this, &chosen)
}
