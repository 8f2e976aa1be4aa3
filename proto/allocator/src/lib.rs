//! The global allocator: mimalloc, without a request for alignment where every block has it anyway.
//!
//! The allocator of the crate `mimalloc` always asks for alignment, and mimalloc 3 then pads most sizes on a slow path. Replacing
//! `malloc` would avoid that too, but crashes with preloaded libraries such as libfaketime.

#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as mi;

/// The size of each block is a multiple of a word, and so is its address.
const ALIGNED: usize = size_of::<usize>();

/// To be declared as `#[global_allocator]`.
pub struct Mimalloc;

// SAFETY: each function returns null or a block of the size that is aligned to `ALIGNED` or as requested. The callers pass only
// blocks of this allocator, and mimalloc frees and resizes those of both kinds with the same functions.
unsafe impl GlobalAlloc for Mimalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_malloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_malloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_zalloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_zalloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_realloc(block.cast(), size) }.cast(),
            align => unsafe { mi::mi_realloc_aligned(block.cast(), size, align) }.cast(),
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _layout: Layout) {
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
}
