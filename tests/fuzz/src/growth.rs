//! Generated inputs that try to grow, and the oracle that limits what they may cost.
//!
//! Random bytes never find an alias of an alias, or a list that is compared with itself. These generators build such inputs on
//! purpose. Most go through an API server in memory. A second phase then uses what the server has stored, with the same oracle:
//! `uses` reads and watches an object and asks for its history, and `definitions`, `policies` and `traffic` send requests
//! through it.
//!
//! The oracle measures the whole process, so only one input may run at a time. The program must use [`PeakAlloc`].

#![allow(
    clippy::print_stdout,
    reason = "a failing test shows the inputs that were printed"
)]

mod definitions;
mod documents;
mod expressions;
mod histories;
mod inflate;
mod ingress_rules;
mod mismatches;
mod object;
mod patterns;
mod policies;
mod queries;
mod server;
mod traffic;
mod uses;
mod wire;
mod writes;

use std::sync::LazyLock;
use std::time::Duration;

pub use peak_alloc::PeakAlloc;
use rustix::time::{ClockId, clock_gettime};

use crate::mutate::SplitMix64;
pub use traffic::many_groups;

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
/// The size of the largest inputs, unless `KONTIKI_FUZZ_FILL` sets another.
const FILL_DEFAULT: usize = 48 << 10;

static FILL: LazyLock<usize> = LazyLock::new(|| {
    std::env::var("KONTIKI_FUZZ_FILL")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(FILL_DEFAULT)
});

/// Generates inputs from the numbers, and panics if one costs too much or cannot be read back.
pub type GrowthGenerator = fn(&mut SplitMix64);

/// All generators by name, each with the number of seeds of a usual run.
pub const GENERATORS: &[(&str, GrowthGenerator, u64)] = &[
    ("decoders", documents::decoders, 16),
    ("objects", writes::objects, 16),
    ("patches", writes::patches, 16),
    ("apply", writes::apply, 16),
    ("mismatches", mismatches::mismatches, 16),
    ("definitions", definitions::definitions, 16),
    ("histories", histories::histories, 5),
    ("schemas", definitions::schemas, 5),
    ("policies", policies::policies, 5),
    ("traffic", traffic::traffic, 5),
    ("cel", expressions::cel, 16),
    ("selectors", queries::selectors, 16),
    ("ingress_rules", ingress_rules::ingress_rules, 16),
    ("dns", queries::dns, 16),
];

/// Runs the work for an input of this size on a small stack. Panics if it takes too much memory or CPU time.
pub fn within(input_bytes: usize, work: impl FnOnce() + Send) {
    let memory = PeakAlloc.current_usage();
    let time = processor_time();
    assert!(memory > 0, "PeakAlloc is not the global allocator");
    PeakAlloc.reset_peak_usage();

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(scope, work);

        thread
            .expect("a thread")
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });

    let memory = PeakAlloc.peak_usage().saturating_sub(memory);
    let time = processor_time() - time;
    let memory_max = BYTES_PER_BYTE * input_bytes.min(PROPORTIONAL_BYTES_MAX) + BYTES_BESIDES;
    let time_max = TIME_PER_BYTE * u32::try_from(input_bytes).unwrap_or(u32::MAX) + TIME_BESIDES;

    assert!(
        memory <= memory_max,
        "{input_bytes} bytes took {} MiB",
        memory >> 20
    );

    assert!(
        time <= time_max,
        "{input_bytes} bytes took {time:.1?} of CPU time"
    );
}

/// The size that an input aims at. Most are small, so that many run.
fn size(numbers: &mut SplitMix64) -> usize {
    (*FILL >> numbers.below(5)).max(64)
}

/// A number of levels. Half of them are close to the limits.
fn depth(numbers: &mut SplitMix64) -> usize {
    match numbers.below(4) {
        0 => 1 + numbers.below(40),
        1 => 1 + numbers.below(3000),
        _ => 110 + numbers.below(20),
    }
}

fn pick<'a, T>(numbers: &mut SplitMix64, choices: &'a [T]) -> &'a T {
    &choices[numbers.below(choices.len())]
}

fn processor_time() -> Duration {
    let now = clock_gettime(ClockId::ProcessCPUTime);

    Duration::new(
        now.tv_sec.unsigned_abs(),
        u32::try_from(now.tv_nsec).expect("below a second"),
    )
}
