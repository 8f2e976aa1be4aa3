//! The program for libFuzzer. It contains all targets; `KONTIKI_FUZZ_TARGET` selects one. `tests/fuzz/run` builds and runs
//! it.

#![no_main]

use std::sync::LazyLock;

use fuzz::mutate::SplitMix64;
use fuzz::{FuzzTarget, structured};
use libfuzzer_sys::fuzzer_mutate;

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("KONTIKI_FUZZ_TARGET").expect("KONTIKI_FUZZ_TARGET is set");
    fuzz::target_named(&name).expect("KONTIKI_FUZZ_TARGET is the name of a target")
});

libfuzzer_sys::fuzz_target!(
    init: {
        if let Ok(path) = std::env::var("KONTIKI_FUZZ_DICTIONARY") {
            std::fs::write(path, fuzz::dictionary::dictionary()).expect("KONTIKI_FUZZ_DICTIONARY is a writable file");
            std::process::exit(0);
        }
    },
    |data: &[u8]| (TARGET.run)(data)
);

// Half of the changes are those of libFuzzer. The other half keep the input well formed, if it names a kind.
libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
    let mut numbers = SplitMix64::new(seed.into());

    let changed = if numbers.below(2) == 0 {
        structured::mutate(&data[..size], &mut numbers)
    } else {
        None
    };

    match changed {
        Some(changed) if changed.len() <= max_size => {
            data[..changed.len()].copy_from_slice(&changed);
            changed.len()
        }
        _ => fuzzer_mutate(data, size, max_size),
    }
});
