//! The small blocks that a thread has freed last. They are still in the cache of the processor, so the thread uses them first.
//! mimalloc would first use all other free blocks of a page, which lie between long-lived objects and have left the cache.

use std::cell::Cell;
use std::ptr::{self, NonNull};

use libmimalloc_sys as mi;

/// Sizes up to [`BYTES_MAX`] are rounded up to a multiple of this, and each multiple has a stack of blocks.
pub(crate) const STEP: usize = 16;
pub(crate) const BYTES_MAX: usize = 1024;
const STACKS: usize = BYTES_MAX / STEP;

/// The number of blocks of a size that a thread keeps: enough for the JSON trees of a request, which consist of short strings
/// and of nodes of 632 bytes. All stacks together hold less than 700 KiB.
const fn blocks_max(bytes: usize) -> usize {
    match bytes {
        ..=32 => 1024,
        640 => 512,
        33..=128 => 64,
        _ => 8,
    }
}

struct Stack {
    /// The first word of each block points to the next one.
    top: Cell<*mut u8>,
    room: Cell<usize>,
}

struct Stacks([Stack; STACKS]);

thread_local! {
    /// `GlobalAlloc` documents that thread-local variables do not use the global allocator.
    static RECENT: Stacks = const {
        let (mut stacks, mut at) = ([const { Stack::new(0) }; STACKS], 0);
        while at < STACKS {
            stacks[at] = Stack::new(blocks_max((at + 1) * STEP));
            at += 1;
        }
        Stacks(stacks)
    };
}

/// A block for this size, if the thread has one.
#[inline]
pub(crate) fn take(bytes: usize) -> Option<NonNull<u8>> {
    RECENT.try_with(|stacks| stacks.of(bytes)?.pop()).ok()?
}

/// Keeps a block, unless it is large, its stack is full or the thread is ending. Returns whether it was kept.
///
/// # Safety
/// The block is one of mimalloc, has at least this size after rounding, and is no longer used.
#[inline]
pub(crate) unsafe fn keep(block: *mut u8, bytes: usize) -> bool {
    // SAFETY: as promised by the caller.
    let push = |stacks: &Stacks| stacks.of(bytes).is_some_and(|stack| unsafe { stack.push(block) });
    RECENT.try_with(push).unwrap_or(false)
}

impl Stacks {
    #[inline]
    fn of(&self, bytes: usize) -> Option<&Stack> {
        self.0.get(bytes.wrapping_sub(1) / STEP)
    }
}

impl Drop for Stacks {
    fn drop(&mut self) {
        for block in self.0.iter().flat_map(|stack| std::iter::from_fn(|| stack.pop())) {
            // SAFETY: the stack was the only owner of this block of mimalloc.
            unsafe { mi::mi_free(block.as_ptr().cast()) }
        }
    }
}

#[expect(clippy::cast_ptr_alignment, reason = "every block of mimalloc is aligned to a word")]
impl Stack {
    const fn new(room: usize) -> Self {
        Self { top: Cell::new(ptr::null_mut()), room: Cell::new(room) }
    }

    /// # Safety
    /// As for [`keep`].
    #[inline]
    unsafe fn push(&self, block: *mut u8) -> bool {
        let Some(room) = self.room.get().checked_sub(1) else { return false };
        self.room.set(room);
        // SAFETY: the block is unused and larger than a word.
        unsafe { block.cast::<*mut u8>().write(self.top.replace(block)) };
        true
    }

    #[inline]
    fn pop(&self) -> Option<NonNull<u8>> {
        let block = NonNull::new(self.top.get())?;
        // SAFETY: `push` has written this word, and the stack has owned the block since.
        self.top.set(unsafe { block.as_ptr().cast::<*mut u8>().read() });
        self.room.set(self.room.get() + 1);
        Some(block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_keeps_a_limited_amount() {
        let sizes = (STEP..=BYTES_MAX).step_by(STEP);
        assert!(sizes.map(|bytes| bytes * blocks_max(bytes)).sum::<usize>() < 700 << 10);
        drop((0..100).map(|_| vec![0_u8; 1000]).collect::<Vec<_>>());
        let mut kept = 0;
        while let Some(block) = take(1008) {
            // SAFETY: `take` has passed the ownership.
            unsafe { mi::mi_free(block.as_ptr().cast()) };
            kept += 1;
        }
        assert_eq!(kept, blocks_max(1008));
        assert_eq!(take(BYTES_MAX + STEP), None);
    }
}
