//! The simulated control plane is deterministic, and each check of the suite finds the bug that breaks its promise.

use chaos::control_plane;
use chaos::plan::SimPlan;
use chaos::seed::RandomStream;
use clap::ValueEnum as _;
use suite::bugs::ClusterBug;
use suite::check::{PROMISES, broken};

#[test]
fn the_same_seed_gives_the_same_bytes() {
    for seed in 1..=2 {
        let [first, second] = [(); 2].map(|()| control_plane::run(seed, None));

        assert!(
            first.passed(),
            "seed {seed}: {:?} {:?}",
            first.failures,
            first.verdicts
        );

        first
            .history
            .iter()
            .zip(&second.history)
            .for_each(|(one, other)| assert_eq!(one, other, "seed {seed}"));

        assert_eq!(first.history.len(), second.history.len());
    }
}

/// Through the command, which users run with more seeds. The test above has the first two.
#[test]
fn further_seeds_pass() {
    let mut chaos = std::process::Command::new(env!("CARGO_BIN_EXE_chaos"));

    assert!(
        chaos
            .args(["plane", "--seeds", "3..10"])
            .status()
            .expect("chaos starts")
            .success()
    );
}

#[test]
fn every_bug_fails_exactly_its_check() {
    for bug in ClusterBug::value_variants()
        .iter()
        .filter(|bug| !bug.breaks().0.needs_hosts())
    {
        // A run with one server costs a fifth, and only a former leader needs more.
        let members = if *bug == ClusterBug::FenceIgnored { 3 } else { 1 };
        let seeds = (1..).filter(|seed| SimPlan::of(&RandomStream::new(*seed)).members == members);

        let failing = seeds
            .take(60)
            .map(|seed| control_plane::run(seed, Some(*bug)))
            .find(|run| !run.passed());

        let run = failing.unwrap_or_else(|| panic!("no seed finds {bug:?}"));

        assert_eq!(
            broken(&run.verdicts),
            [bug.breaks().1],
            "{bug:?}, seed {}: {:?}",
            run.seed,
            run.failures
        );

        eprintln!("{bug:?} is found by seed {}", run.seed);
    }
}

#[test]
fn every_promise_has_a_bug() {
    let with_bugs: Vec<&str> = ClusterBug::value_variants()
        .iter()
        .map(|bug| bug.breaks().1)
        .collect();

    assert_eq!(with_bugs, PROMISES.map(|(promise, _)| promise));
}
