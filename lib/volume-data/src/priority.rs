//! Runs work at a lower priority than that of applications.

/// A thread with this value gets a third of the processor time of a usual one, so a backup still ends on a busy host. The I/O
/// schedulers that have priorities derive them from this value.
const NICENESS: i32 = 5;

/// Runs the work in a new thread, because only a privileged thread can raise its priority again. Further threads inherit it.
pub(crate) fn lowered<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            // The work is also correct at the usual priority.
            let _ = rustix::process::nice(NICENESS);
            work()
        });

        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
