//! Each deliberate bug is found by a check.

use chaos::bugs::StoreBug;
use chaos::sim;
use clap::ValueEnum as _;

/// A seed in which the bug is found. After a change of the plan or the workload, `cargo run -p chaos -- sim --bug BUG
/// --seeds 1..40` finds another one.
const fn seed(bug: StoreBug) -> u64 {
    match bug {
        StoreBug::UnknownRepeated
        | StoreBug::FollowerReadsStale
        | StoreBug::StatesNotCompared
        | StoreBug::FenceIgnored => 2,
        StoreBug::SyncSkipped | StoreBug::TermRepeated => 3,
        StoreBug::ReadsNeedDisk | StoreBug::HistoryDenied | StoreBug::VoteForgotten => 4,
        StoreBug::VisibleBeforeCommit => 17,
        StoreBug::SnapshotForgets => 22,
        _ => 1,
    }
}

/// Whether a check of a promise that the bug breaks finds it.
fn is_found(bug: StoreBug) -> bool {
    let violations = sim::run(seed(bug), Some(bug)).violations;

    violations
        .iter()
        .any(|violation| bug.breaks().contains(&violation.promise))
}

#[test]
fn every_bug_is_found_by_the_check_of_what_it_breaks() {
    let missed: Vec<&StoreBug> = StoreBug::value_variants()
        .iter()
        .filter(|bug| !is_found(**bug))
        .collect();

    assert!(missed.is_empty(), "{missed:?}: not found in their seeds");
}
