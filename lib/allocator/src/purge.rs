//! Decides when the kernel gets the pages that have become empty.
//!
//! mimalloc keeps an empty page for a second. If it reuses the page in that time, all of it stays resident, even for one block. In a
//! small process, such pages are half of the heap. Without the delay, a busy process pays with page faults.

use std::ffi::{c_int, c_long};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

/// `mi_option_purge_delay`, and its default.
const DELAY: c_int = 15;
const DELAY_MS: c_long = 1000;
/// How long the delay stays after a thread was busy. A thread that remains busy reports that again within this time.
const BUSY_SECONDS: libc::time_t = 20;

static IS_ADAPTIVE: AtomicBool = AtomicBool::new(false);
static BUSY_UNTIL: AtomicI64 = AtomicI64::new(0);

unsafe extern "C" {
    /// Frees the empty pages of this thread. With `force`, also those that it keeps for reuse, and the kernel gets them at once.
    safe fn mi_collect(force: bool);
    /// Writes one word, which other threads read at each use.
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// From now on, the kernel gets each page as soon as it is empty, unless a thread is busy.
pub fn return_pages_while_quiet() {
    IS_ADAPTIVE.store(true, Relaxed);
    collect(0);
}

/// Notes that a thread allocates a lot.
pub(crate) fn on_busy(now: libc::time_t) {
    if IS_ADAPTIVE.load(Relaxed) {
        BUSY_UNTIL.store(now + BUSY_SECONDS, Relaxed);
        mi_option_set(DELAY, DELAY_MS);
    }
}

/// Returns the empty pages of this thread.
pub(crate) fn collect(now: libc::time_t) {
    // This comes first: without a delay, mimalloc no longer looks at the pages that are waiting.
    mi_collect(true);

    if IS_ADAPTIVE.load(Relaxed) && now >= BUSY_UNTIL.load(Relaxed) {
        mi_option_set(DELAY, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// The option belongs to the process, so the test runs in one of its own.
    #[test]
    fn the_delay_exists_only_while_a_thread_is_busy() {
        const IS_ALONE: &str = "ALLOCATOR_TEST_IS_ALONE";

        if std::env::var_os(IS_ALONE).is_none() {
            let mut alone = std::process::Command::new(std::env::current_exe().expect("this program"));
            alone.env(IS_ALONE, "1").arg("the_delay_exists_only");

            let ended = alone.output().expect("this program");
            let said = String::from_utf8_lossy(&ended.stdout);
            assert!(said.contains(" 1 passed"), "{said}");
            return;
        }

        // No other option has this default, so it shows that the number still fits this version of mimalloc.
        assert_eq!(mi_option_get(DELAY), DELAY_MS);

        return_pages_while_quiet();
        assert_eq!(mi_option_get(DELAY), 0);

        (0..200_000).for_each(|number| drop(black_box(Box::new(number))));
        assert_eq!(mi_option_get(DELAY), DELAY_MS);

        collect(BUSY_UNTIL.load(Relaxed) - 1);
        assert_eq!(mi_option_get(DELAY), DELAY_MS);

        collect(BUSY_UNTIL.load(Relaxed));
        assert_eq!(mi_option_get(DELAY), 0);
    }
}
