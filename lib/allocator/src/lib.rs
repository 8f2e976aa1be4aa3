//! The global allocator: mimalloc, which is asked for alignment only if an ordinary block does not have it anyway.
//!
//! The allocator of the crate `mimalloc` always asks for alignment, and mimalloc 3 then pads most sizes on a slow path. Replacing
//! `malloc` would avoid that too, but crashes with preloaded libraries such as libfaketime.

#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as mi;

/// The size of each block is a multiple of a word, and so is its address.
const ALIGNED: usize = size_of::<usize>();

/// The allocator that a binary declares as `#[global_allocator]`.
pub struct Mimalloc;

// SAFETY: each function returns null or a block of mimalloc that is aligned as requested. The callers pass only blocks of this
// allocator, and mimalloc frees and resizes them in any thread.
//
// Inlined, the functions would add 5 MB to the program, and would not be optimized in every profile.
unsafe impl GlobalAlloc for Mimalloc {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_malloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_malloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_zalloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_zalloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_realloc(block.cast(), size) }.cast(),
            align => unsafe { mi::mi_realloc_aligned(block.cast(), size, align) }.cast(),
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, _: Layout) {
        unsafe { mi::mi_free(block.cast()) }
    }
}

#[cfg(test)]
mod tests {
    #[global_allocator]
    static ALLOCATOR: super::Mimalloc = super::Mimalloc;

    #[derive(Clone, Copy, Default, PartialEq)]
    #[repr(align(256))]
    struct Wide(u8);

    fn check<T: Copy + Default + PartialEq>(value: T) {
        let mut grown = Vec::new();
        for length in 1..600 {
            grown.reserve_exact(1);
            grown.push(value);
            let fresh = vec![T::default(); length];
            assert!(grown.as_ptr().is_aligned() && fresh.as_ptr().is_aligned());
            assert!(grown.iter().all(|kept| *kept == value) && fresh.iter().all(|new| *new == T::default()));
        }
    }

    #[test]
    fn blocks_are_aligned_and_keep_their_content() {
        check(7_u8);
        check(7_u64);
        check(7_u128);
        check(Wide(7));
    }

    #[test]
    fn blocks_do_not_overlap_when_threads_resize_and_free_those_of_others() {
        let mut blocks = vec![Vec::<u8>::new(); 251];
        for round in 1..200 {
            let work = move || {
                for (mark, block) in (0_u8..).zip(&mut blocks) {
                    assert!(block.iter().all(|byte| *byte == mark));
                    let length = (usize::from(mark) * 37 + round * round) % 1100;
                    if length % 3 == 0 {
                        *block = Vec::new();
                    }
                    block.reserve_exact(length.saturating_sub(block.len()));
                    block.resize(length, mark);
                    block.shrink_to_fit();
                }
                blocks
            };
            blocks = std::thread::spawn(work).join().expect("no panic");
        }
    }
}
