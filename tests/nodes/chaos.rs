//! Short runs of `chaos run` on real clusters, each with a new seed. `KONTIKI_SEED` repeats the faults of a run.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use tests::cluster::{built, kontiki};
use tests::local::LocalCluster;

/// What a run prints that has broken no guarantee, but was too short for one of its operations.
const TOO_SHORT: &str = "that began during the faults has completed; raise --time";

#[test]
fn mixed_faults_break_no_guarantee() -> Result<()> {
    run("mixed", 120, &[])
}

#[test]
fn a_witness_keeps_the_writes_of_lost_leaders() -> Result<()> {
    let workloads = "set,register,clients";
    run("witness", 30, &["--agents", "0", "--workloads", workloads])
}

#[test]
fn volumes_keep_their_records_through_faults() -> Result<()> {
    run("volumes", 80, &["--agents", "0"])
}

/// Installs the faults of a scenario for some seconds. A slow machine gets more of them instead of a run without a verdict.
fn run(scenario: &str, seconds: u32, flags: &[&str]) -> Result<()> {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("faults on a real cluster ({reason})");
        return Ok(());
    }

    let program = built("chaos")?;
    let profile = program.parent().context("the folder of the profile")?;
    let seed = tests::random::seed() % 1_000_000_000;

    for factor in [1, 2, 4] {
        let mut chaos = Command::new(&program);

        chaos.args([
            "run",
            scenario,
            &format!("--time={}s", seconds * factor),
            &format!("--seed={seed}"),
        ]);

        chaos
            .args(flags)
            .arg("--out")
            .arg(profile.with_file_name(format!("chaos-short-{scenario}")));

        let output = chaos.env("KONTIKI", kontiki()?).output()?;

        let said = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
        eprintln!("{said}");

        if output.status.success() {
            return Ok(());
        }

        ensure!(
            said.contains(TOO_SHORT),
            "the run with KONTIKI_SEED={seed} has failed"
        );
    }

    bail!("no run with KONTIKI_SEED={seed} has a verdict")
}
