//! Generated inputs that try to grow, and the oracle that limits what they may cost.
//!
//! Random bytes never find an alias of an alias, or a list that is compared with itself. These generators build such inputs on
//! purpose. Most go through an API server in memory, which must also be able to read back whatever it accepts.
//!
//! The oracle measures the whole process, so only one input may run at a time. The program must use [`PeakAlloc`].

#![allow(clippy::print_stdout, reason = "a failing test shows the inputs that were printed")]

mod definitions;
mod documents;
mod expressions;
mod inflate;
mod mismatches;
mod queries;
mod server;
mod writes;

use std::sync::LazyLock;
use std::time::Duration;

pub use peak_alloc::PeakAlloc;
use rustix::time::{ClockId, clock_gettime};

use crate::mutate::Numbers;

/// Half the stack of the server's threads.
const STACK_BYTES: usize = 1 << 20;
/// The memory for one input is at most this multiple of its size, plus what the limits allow any input.
const BYTES_PER_BYTE: usize = 400;
const BYTES_BESIDES: usize = 128 << 20;
/// The limits on the result keep the memory of larger inputs at that of this size.
const PROPORTIONAL_BYTES_MAX: usize = 1 << 20;
/// The same for the CPU time, in a build without optimization.
const TIME_PER_BYTE: Duration = Duration::from_micros(30);
const TIME_BESIDES: Duration = Duration::from_secs(8);

/// Generates inputs from the numbers, and panics if one costs too much or cannot be read back.
pub type Generator = fn(&mut Numbers);

/// All generators by name.
pub const GENERATORS: &[(&str, Generator)] = &[
    ("decoders", documents::decoders),
    ("objects", writes::objects),
    ("patches", writes::patches),
    ("apply", writes::apply),
    ("mismatches", mismatches::mismatches),
    ("definitions", definitions::definitions),
    ("cel", expressions::cel),
    ("selectors", queries::selectors),
    ("ingress_rules", crate::ingress_rules::ingress_rules),
    ("dns", queries::dns),
];

/// Runs the work for an input of this size on a small stack. Panics if it takes too much memory or CPU time.
pub fn within(input_bytes: usize, work: impl FnOnce() + Send) {
    let (memory, time) = (PeakAlloc.current_usage(), processor_time());
    assert!(memory > 0, "PeakAlloc is not the global allocator");
    PeakAlloc.reset_peak_usage();
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work);
        thread.expect("a thread").join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let (memory, time) = (PeakAlloc.peak_usage().saturating_sub(memory), processor_time() - time);
    let memory_max = BYTES_PER_BYTE * input_bytes.min(PROPORTIONAL_BYTES_MAX) + BYTES_BESIDES;
    let time_max = TIME_PER_BYTE * u32::try_from(input_bytes).expect("inputs are small") + TIME_BESIDES;
    assert!(memory <= memory_max, "{input_bytes} bytes took {} MiB", memory >> 20);
    assert!(time <= time_max, "{input_bytes} bytes took {time:.1?} of CPU time");
}

/// The size that an input aims at. Most are small, so that many run. `KONTIKI_FUZZ_FILL` sets the largest.
fn size(numbers: &mut Numbers) -> usize {
    static LARGEST: LazyLock<usize> = LazyLock::new(|| {
        std::env::var("KONTIKI_FUZZ_FILL").ok().and_then(|text| text.parse().ok()).unwrap_or(48 << 10)
    });
    (*LARGEST >> numbers.below(5)).max(64)
}

/// A number of levels. Half of them are close to the limits.
fn depth(numbers: &mut Numbers) -> usize {
    match numbers.below(4) {
        0 => 1 + numbers.below(40),
        1 => 1 + numbers.below(3000),
        _ => 110 + numbers.below(20),
    }
}

fn pick<'a, T>(numbers: &mut Numbers, choices: &'a [T]) -> &'a T {
    &choices[numbers.below(choices.len())]
}

fn processor_time() -> Duration {
    let now = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).expect("below a second"))
}
