//! The global allocator: mimalloc, without a request for alignment where every block has it anyway.
//!
//! The allocator of the crate `mimalloc` always asks for alignment, and mimalloc 3 then pads most sizes on a slow path. Replacing
//! `malloc` would avoid that too, but crashes with preloaded libraries such as libfaketime.

#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys as mi;

/// The size of each block is a multiple of a word, and so is its address.
const ALIGNED: usize = size_of::<usize>();

struct Mimalloc;

#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

// SAFETY: each function returns null or a block of the size that is aligned to `ALIGNED` or as requested. The callers pass only
// blocks of this allocator, and mimalloc frees and resizes those of both kinds with the same functions.
unsafe impl GlobalAlloc for Mimalloc {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_malloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_malloc_aligned(layout.size(), align) }.cast(),
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_zalloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_zalloc_aligned(layout.size(), align) }.cast(),
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        match layout.align() {
            ..=ALIGNED => unsafe { mi::mi_realloc(block.cast(), size) }.cast(),
            align => unsafe { mi::mi_realloc_aligned(block.cast(), size, align) }.cast(),
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, _layout: Layout) {
        unsafe { mi::mi_free(block.cast()) }
    }
}
