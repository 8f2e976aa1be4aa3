//! Runs the generators of `fuzz::growth` with seeds.
//!
//! `KONTIKI_FUZZ_TARGET` selects a generator, `KONTIKI_FUZZ_SEED` the first seed, `KONTIKI_FUZZ_SECONDS` runs each generator for so
//! long instead of a few seeds, and `KONTIKI_FUZZ_FILL` sets the size of the largest inputs.

use std::panic::catch_unwind;
use std::time::{Duration, Instant};

use fuzz::growth::{GENERATORS, PeakAlloc, many_groups};
use fuzz::mutate::SplitMix64;
use rustix::process::{Resource, Rlimit, setrlimit};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// An input that grows without a limit ends this process, and not another one on the machine.
const MEMORY_BYTES_MAX: u64 = 6 << 30;

fn from_env<T: std::str::FromStr>(variable: &str) -> Option<T> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

/// The only test of this program, because the oracle measures the whole process.
#[test]
fn no_input_costs_more_than_its_size_and_the_limits_allow() {
    let limit = Some(MEMORY_BYTES_MAX);

    setrlimit(
        Resource::Data,
        Rlimit {
            current: limit,
            maximum: limit,
        },
    )
    .expect("a lower limit");

    let wanted: Option<String> = from_env("KONTIKI_FUZZ_TARGET");
    let first = from_env("KONTIKI_FUZZ_SEED").unwrap_or(0);
    let seconds = from_env("KONTIKI_FUZZ_SECONDS");
    let mut failed = Vec::new();

    for (name, generate, seeds) in GENERATORS
        .iter()
        .filter(|(name, ..)| wanted.as_ref().is_none_or(|wanted| wanted == name))
    {
        let began = Instant::now();

        let goes_on = |seed: &u64| {
            seconds.map_or(*seed < first + seeds, |seconds| {
                began.elapsed() < Duration::from_secs(seconds)
            })
        };

        for seed in (first..).take_while(goes_on) {
            println!("== {name}, seed {seed}");

            if catch_unwind(|| generate(&mut SplitMix64::new(seed))).is_err() {
                failed.push(format!("KONTIKI_FUZZ_TARGET={name} KONTIKI_FUZZ_SEED={seed}"));
            }
        }
    }

    assert!(failed.is_empty(), "{}", failed.join("\n"));

    if from_env::<usize>("KONTIKI_FUZZ_FILL").is_none() && wanted.is_none_or(|wanted| wanted == "traffic") {
        many_groups();
    }
}
