//! Makes each thread return its empty pages from time to time.
//!
//! mimalloc does so only after thousands of allocations on its slow path. A thread that allocates rarely, like the seven of sled,
//! would keep a page of each size that it has ever used.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// A thread reads the clock after so many allocations.
const ALLOCATIONS: u8 = 64;
const INTERVAL: Duration = Duration::from_secs(10);

// Without destructors, so they allocate nothing and last until the thread has ended.
thread_local! {
    static LEFT: Cell<u8> = const { Cell::new(ALLOCATIONS) };
    static DUE: Cell<Option<Instant>> = const { Cell::new(None) };
}

unsafe extern "C" {
    /// Frees the empty pages of this thread. With `force`, also those that it keeps for reuse, and the kernel gets them at once.
    safe fn mi_collect(force: bool);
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
    LEFT.set(ALLOCATIONS);
    let now = Instant::now();
    match DUE.get() {
        Some(due) if now < due => return,
        Some(_) => mi_collect(true),
        None => {}
    }
    DUE.set(Some(now + INTERVAL));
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
            DUE.set(Some(Instant::now()));
            (0..=ALLOCATIONS).for_each(|number| drop(black_box(Box::new(number))));
            let (page, mut resident) = (middle.map_addr(|address| address & !(PAGE_BYTES - 1)), 0_u8);
            // SAFETY: the call only writes one byte for the page.
            assert_eq!(unsafe { libc::mincore(page.cast_mut().cast(), PAGE_BYTES, &raw mut resident) }, 0);
            resident & 1 == 0
        };
        // Another test may take the page at once.
        assert!((0..20).any(is_returned));
    }
}
