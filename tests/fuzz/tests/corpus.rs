//! Runs every target with its corpus, and with a bounded number of changed inputs.

use std::fs;
use std::panic::catch_unwind;
use std::path::PathBuf;

use fuzz::mutate::{SplitMix64, mutate};
use fuzz::{FuzzTarget, TARGETS, corpus};

/// Limits that keep the corpus small enough for a review.
const TARGET_INPUTS_MAX: usize = 200;
const TOTAL_BYTES_MAX: usize = 600 << 10;
/// Number of changed inputs for each target. `KONTIKI_FUZZ_MUTATIONS` and `KONTIKI_FUZZ_SEED` replace these values.
const MUTATIONS: usize = 400;
const SEED: u64 = 4;

fn from_env<T: std::str::FromStr>(variable: &str) -> Option<T> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

/// Writes a failing input to a file of its own, because most inputs have none.
fn save(name: &str, input: &[u8]) -> PathBuf {
    let path = std::env::temp_dir().join(format!("kontiki-fuzz-{name}"));
    fs::write(&path, input).expect("a folder for temporary files");
    path
}

fn fails(target: &FuzzTarget, input: &[u8]) -> bool {
    catch_unwind(|| (target.run)(input)).is_err()
}

#[test]
fn every_input_of_the_corpus_passes() {
    let mut failed = Vec::new();

    for target in TARGETS {
        (target.run)(b"");

        for input in corpus::inputs(target.name) {
            if fails(target, &input.bytes) {
                let path = save(&format!("{}-{}", target.name, input.name), &input.bytes);
                failed.push(format!(
                    "{}/{} fails; the input is in {}",
                    target.name,
                    input.name,
                    path.display()
                ));
            }
        }
    }

    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

#[test]
fn every_target_has_a_small_corpus() {
    let mut total = 0;

    for target in TARGETS {
        let inputs = corpus::inputs(target.name);
        assert!(!inputs.is_empty(), "{} has no corpus", target.name);

        assert!(
            inputs.len() <= TARGET_INPUTS_MAX,
            "{}: {} inputs",
            target.name,
            inputs.len()
        );

        total += inputs.iter().map(|input| input.bytes.len()).sum::<usize>();
    }

    assert!(total <= TOTAL_BYTES_MAX, "{total} bytes");
}

#[test]
fn changed_inputs_pass() {
    let mutations = from_env("KONTIKI_FUZZ_MUTATIONS").unwrap_or(MUTATIONS);
    let wanted: Option<String> = from_env("KONTIKI_FUZZ_TARGET");

    let targets = TARGETS
        .iter()
        .filter(|target| wanted.as_deref().is_none_or(|name| name == target.name));

    let failed: Vec<String> = targets
        .filter_map(|target| first_failure(target, mutations))
        .collect();

    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Writes the first failing input to a file. Returns the path and the input.
fn first_failure(target: &FuzzTarget, mutations: usize) -> Option<String> {
    let inputs = corpus::inputs(target.name);
    let mut numbers = SplitMix64::new(from_env("KONTIKI_FUZZ_SEED").unwrap_or(SEED));

    let mut changed = (0..mutations).map(|_| {
        let one = &inputs[numbers.below(inputs.len())].bytes;
        let other = &inputs[numbers.below(inputs.len())].bytes;
        mutate(one, other, &mut numbers)
    });

    let input = changed.find(|input| fails(target, input))?;
    let path = save(target.name, &input);

    Some(format!(
        "{} fails with {}:\n{}",
        target.name,
        path.display(),
        input.escape_ascii()
    ))
}
