//! The global allocator: mimalloc, which is asked for alignment only if an ordinary block does not have it anyway.
//!
//! The allocator of the crate `mimalloc` always asks for alignment, and mimalloc 3 then pads most sizes on a slow path. Replacing
//! `malloc` would avoid that too, but crashes with preloaded libraries such as libfaketime.
//!
//! Large tables get their own pages from the kernel. mimalloc clears a reused block by writing to it, so each database of sled
//! would hold 6 MB of mostly empty tables in memory.
//!
//! Under `ulimit -d` or `ulimit -v`, all large blocks do. These limits count what is reserved, and mimalloc reserves 4 MiB for each
//! thread and each of a dozen large sizes, and never returns an arena. A server would crash with half of its limit in use.

#![expect(unsafe_code, reason = "an allocator has no safe interface")]

mod collect;
mod purge;

use std::alloc::{GlobalAlloc, Layout};
use std::sync::LazyLock;

use libmimalloc_sys as mi;

pub use purge::return_pages_while_quiet;

/// The size of each block is a multiple of a word, and so is its address.
const ALIGNED: usize = size_of::<usize>();

/// The smallest page of any processor.
const PAGE_BYTES: usize = 4096;
/// From this size on, two system calls cost little beside the work on the block.
const TABLE_BYTES_MIN: usize = 512 << 10;
/// The largest block that mimalloc takes from its pages of 512 KiB.
const MEDIUM_BYTES_MAX: usize = 80 << 10;
/// A table inside of a block of mimalloc begins this far into a page, which tells it from a mapping.
const INSIDE_OFFSET: usize = PAGE_BYTES / 2;

/// A program gets it with `use allocator as _`. Declared here, it is optimized even if the program is not.
#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

struct Mimalloc;

/// Makes all threads use one heap for `malloc`, which libraries in C such as zstd call. Call it before a thread starts.
///
/// glibc gives threads their own heaps, up to eight for each core, and each keeps the largest block that it once had. Any thread may
/// compress with a few megabytes, so a server would grow for hours, until all of them have done that.
pub fn use_one_heap_for_c() {
    // SAFETY: the call only stores the number.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// Whether the kernel limits the memory that this process reserves. It is read once, because it decides how a block is freed.
static IS_CAPPED: LazyLock<bool> = LazyLock::new(|| {
    [libc::RLIMIT_DATA, libc::RLIMIT_AS].into_iter().any(|resource| {
        let mut limit = libc::rlimit {
            rlim_cur: libc::RLIM_INFINITY,
            rlim_max: libc::RLIM_INFINITY,
        };

        // SAFETY: the call only writes `limit`.
        unsafe { libc::getrlimit(resource, &raw mut limit) };
        limit.rlim_cur != libc::RLIM_INFINITY
    })
});

/// Whether a block is a mapping of its own. Buffers of bytes usually are not: they are filled at once, and gain from being reused.
fn is_table(size: usize, align: usize) -> bool {
    size > MEDIUM_BYTES_MAX
        && align <= INSIDE_OFFSET
        && ((size >= TABLE_BYTES_MIN && align >= ALIGNED) || *IS_CAPPED)
}

/// Returns a zeroed table, or null.
fn map(size: usize) -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;

    // SAFETY: a new mapping at an address that the kernel chooses replaces no memory, and the advice changes no content.
    unsafe {
        let block = libc::mmap(std::ptr::null_mut(), size, access, flags, -1, 0);

        if block == libc::MAP_FAILED {
            return table_inside(size);
        }

        // One entry would otherwise take a huge page. A kernel without huge pages refuses the advice.
        libc::madvise(block, size, libc::MADV_NOHUGEPAGE);
        block.cast()
    }
}

/// Returns a zeroed table inside of a block of mimalloc, or null. Under `ulimit -d`, the free parts of its arenas count against the
/// limit, so the kernel refuses a mapping while there is still room.
fn table_inside(size: usize) -> *mut u8 {
    // SAFETY: the call has no precondition but that the alignment is a power of two.
    let block = unsafe { mi::mi_zalloc_aligned(size + INSIDE_OFFSET, PAGE_BYTES) }.cast::<u8>();

    if block.is_null() {
        block
    } else {
        block.wrapping_add(INSIDE_OFFSET)
    }
}

/// Resizes a table without a copy, so that the old and the new one never count together. Returns null if that is not possible.
///
/// # Safety
///
/// `block` is a block of this allocator with this layout, and is not used again if another one is returned.
unsafe fn remap(block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
    if !is_table(layout.size().min(size), layout.align()) || !block.addr().is_multiple_of(PAGE_BYTES) {
        return std::ptr::null_mut();
    }

    let moved = unsafe { libc::mremap(block.cast(), layout.size(), size, libc::MREMAP_MAYMOVE) };

    if moved == libc::MAP_FAILED {
        std::ptr::null_mut()
    } else {
        moved.cast()
    }
}

// SAFETY: each function returns null or a block that is aligned as requested. The callers pass only blocks of this allocator with
// their layouts, which tell the mappings from the blocks of mimalloc. Any thread may free and resize both.
//
// Inlined, the functions would add 5 MB to the program, and would not be optimized in every profile.
unsafe impl GlobalAlloc for Mimalloc {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        collect::count();

        match layout.align() {
            align if is_table(layout.size(), align) => map(layout.size()),
            ..=ALIGNED => unsafe { mi::mi_malloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_malloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        collect::count();

        match layout.align() {
            align if is_table(layout.size(), align) => map(layout.size()),
            ..=ALIGNED => unsafe { mi::mi_zalloc(layout.size()) }.cast(),
            align => unsafe { mi::mi_zalloc_aligned(layout.size(), align) }.cast(),
        }
    }

    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        collect::count();

        match layout.align() {
            align if is_table(layout.size().max(size), align) => unsafe {
                let resized = remap(block, layout, size);

                if !resized.is_null() {
                    return resized;
                }

                let moved = self.alloc(Layout::from_size_align_unchecked(size, align));

                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, layout.size().min(size));
                    self.dealloc(block, layout);
                }

                moved
            },
            ..=ALIGNED => unsafe { mi::mi_realloc(block.cast(), size) }.cast(),
            align => unsafe { mi::mi_realloc_aligned(block.cast(), size, align) }.cast(),
        }
    }

    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if !is_table(layout.size(), layout.align()) {
            unsafe { mi::mi_free(block.cast()) }
        } else if block.addr().is_multiple_of(PAGE_BYTES) {
            unsafe { libc::munmap(block.cast(), layout.size()) };
        } else {
            unsafe { mi::mi_free(block.sub(INSIDE_OFFSET).cast()) }
        }
    }
}

#[cfg(test)]
mod tests {
    #[derive(Clone, Copy, Default, PartialEq)]
    #[repr(align(256))]
    struct Wide(u8);

    #[test]
    fn a_table_that_got_no_mapping_is_zeroed_and_can_grow() {
        const WORDS: usize = 1 << 17;

        // SAFETY: the table has this size, is zeroed, and belongs to the global allocator of the test.
        let mut table =
            unsafe { Vec::from_raw_parts(super::table_inside(8 * WORDS).cast::<u64>(), WORDS, WORDS) };

        table[WORDS - 1] = 1;
        table.push(2);
        assert_eq!(table.iter().sum::<u64>(), 3);
    }

    /// These 60 MB took 800 MB of the limit, and a server with 1 GiB crashed while it used 550 MB.
    #[test]
    fn large_blocks_of_many_sizes_and_threads_fit_under_a_cap() {
        const THREADS: usize = 16;

        if !*super::IS_CAPPED {
            let mut capped = std::process::Command::new("sh");

            capped.args([
                "-c",
                r#"ulimit -c 0 && ulimit -d 300000 && exec "$0" under_a_cap blocks_keep"#,
            ]);

            let ended = capped
                .arg(std::env::current_exe().expect("this program"))
                .output()
                .expect("a shell");

            let said = String::from_utf8_lossy(&ended.stdout);

            assert!(
                said.contains(" 2 passed"),
                "{said}{}",
                String::from_utf8_lossy(&ended.stderr)
            );

            return;
        }

        let all_allocated = std::sync::Barrier::new(THREADS);

        let hold = || {
            let blocks: Vec<_> = (0..13).map(|step| vec![7_u8; 90_000 + step * 35_000]).collect();
            all_allocated.wait();
            assert!(blocks.iter().all(|block| block.last() == Some(&7)));
        };

        std::thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(hold))));
    }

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
    fn blocks_keep_their_content_when_they_become_tables_and_cease_to_be() {
        let table = super::TABLE_BYTES_MIN / size_of::<u64>();
        let mut numbers = Vec::<u64>::new();

        for length in [
            9,
            table / 4,
            table - 1,
            table,
            3 * table + 1,
            table + 1,
            table - 1,
            table / 4,
            1,
        ] {
            numbers.reserve_exact(length.saturating_sub(numbers.len()));
            numbers.extend(numbers.len() as u64..length as u64);
            numbers.truncate(length);
            numbers.shrink_to_fit();
            assert!(numbers.iter().copied().eq(0..length as u64));
        }
    }

    /// Each opened generation of the history took the whole size of sled's tables.
    #[test]
    fn an_empty_table_takes_no_memory_after_other_blocks_were_used() {
        const BYTES: usize = 4 << 20;

        for _ in 0..10 {
            drop(std::hint::black_box(vec![1_u8; BYTES]));
            let mut table = vec![0_u64; BYTES / size_of::<u64>()];
            let mut pages = [0_u8; BYTES / super::PAGE_BYTES];

            // SAFETY: `pages` has a byte for each page of the table.
            assert_eq!(
                unsafe { libc::mincore(table.as_mut_ptr().cast(), BYTES, pages.as_mut_ptr()) },
                0
            );

            assert_eq!(pages.iter().filter(|page| *page & 1 == 1).count(), 0);
            assert!(table.iter().all(|entry| *entry == 0));
            table.fill(1);
        }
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
