//! Random histories, of which parts are restored, undeleted and reverted. `run` in this folder generates and judges them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::cluster::kontiki;

/// Plays the seeds in `KONTIKI_SEEDS`, or a few.
#[test]
fn what_comes_back_is_what_the_report_says() -> Result<()> {
    play("histories", &[])
}

/// Runs the program of a folder beside this one. It prints its failures with their steps.
pub(crate) fn play(folder: &str, arguments: &[&str]) -> Result<()> {
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("server").join(folder).join("run");
    let status = Command::new("python3").arg(&program).args(arguments).env("KONTIKI", kontiki()?).status();
    let status = status.context("cannot run python3")?;
    ensure!(status.success(), "{} has ended with {status}", program.display());
    Ok(())
}
