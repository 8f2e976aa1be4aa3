//! The only test of this program, because it measures the whole process.

#![cfg(target_env = "gnu")]
#![expect(unsafe_code, reason = "the statistics of glibc have no safe interface")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::sync::{Barrier, Mutex};

const THREADS: usize = 8;
/// About what zstd needs to compress.
const BLOCK_BYTES: usize = 2 << 20;

fn use_a_block() {
    let layout = Layout::new::<[u8; BLOCK_BYTES]>();

    // SAFETY: the block is freed with its layout, and never read.
    unsafe { System.dealloc(black_box(System.alloc(layout)), layout) };
}

#[test]
fn threads_that_take_turns_reuse_one_block() {
    allocator::use_one_heap_for_c();

    // The first block is a mapping. After it, glibc takes blocks of this size from its heaps.
    use_a_block();

    let turn = Mutex::new(());
    let all_done = Barrier::new(THREADS);

    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let held = turn.lock().expect("no panic");
                use_a_block();
                drop(held);

                // A thread that ends would hand its heap to the next one.
                all_done.wait();
            });
        }
    });

    // SAFETY: the call has no precondition.
    let kept = unsafe { libc::mallinfo2() }.arena;
    assert!(kept < 3 * BLOCK_BYTES, "the heaps keep {kept} bytes");
}
