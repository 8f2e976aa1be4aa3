//! Makes each thread return its empty pages from time to time.
//!
//! mimalloc does so only after thousands of allocations on its slow path. A thread that allocates rarely, like the seven of sled,
//! would keep a page of each size that it has ever used.

use std::cell::Cell;

use crate::purge;

/// A thread reads the clock after so many allocations. One of sled makes only a few in a minute.
const ALLOCATIONS: u8 = 8;
/// A thread that has read it so often in one interval is busy, and reads it as rarely as possible for the rest.
const READINGS_OF_BUSY: u16 = 10_000;
const INTERVAL_SECONDS: libc::time_t = 10;

// Without destructors, so they allocate nothing and last until the thread has ended.
thread_local! {
    static LEFT: Cell<u8> = const { Cell::new(0) };
    static READINGS: Cell<u16> = const { Cell::new(0) };
    static DUE: Cell<Option<libc::time_t>> = const { Cell::new(None) };
}

/// Counts an allocation of this thread.
#[inline]
pub(crate) fn count() {
    match LEFT.get() {
        0 => collect_if_due(),
        left => LEFT.set(left - 1),
    }
}

#[cold]
fn collect_if_due() {
    READINGS.set(READINGS.get().saturating_add(1));

    LEFT.set(if READINGS.get() < READINGS_OF_BUSY {
        ALLOCATIONS
    } else {
        u8::MAX
    });

    let now = seconds();

    if READINGS.get() == READINGS_OF_BUSY {
        purge::on_busy(now);
    }

    match DUE.get() {
        Some(due) if now < due => return,
        Some(_) => purge::collect(now),
        None => {}
    }

    READINGS.set(0);
    DUE.set(Some(now + INTERVAL_SECONDS));
}

/// The coarse clock needs no system call and no hardware, whatever the kernel's clock source is.
fn seconds() -> libc::time_t {
    let mut now = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };

    // SAFETY: the call only writes `now`.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC_COARSE, &raw mut now) };
    now.tv_sec
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;
    use crate::PAGE_BYTES;

    /// The threads of sled grew by a megabyte each.
    #[test]
    fn a_freed_block_leaves_the_memory_after_few_allocations() {
        let is_returned = |_| {
            let block = black_box(vec![1_u8; 100_000]);
            let middle = block.as_ptr().wrapping_add(block.len() / 2);
            drop(block);
            DUE.set(Some(seconds()));
            (0..=ALLOCATIONS).for_each(|number| drop(black_box(Box::new(number))));
            let page = middle.map_addr(|address| address & !(PAGE_BYTES - 1));
            let mut resident = 0_u8;

            // SAFETY: the call only writes one byte for the page.
            assert_eq!(
                unsafe { libc::mincore(page.cast_mut().cast(), PAGE_BYTES, &raw mut resident) },
                0
            );

            resident & 1 == 0
        };

        // Another test may take the page at once.
        assert!((0..20).any(is_returned));
    }
}
