//! Runs the tests that are written in Python. They print their own failures.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cluster::kontiki;

/// Runs a program, whose path is relative to the root of the repository, on the kontiki under test.
pub fn run(program: &str, arguments: &[&str]) -> Result<()> {
    succeed(python().arg(program).args(arguments).env("KONTIKI", kontiki()?))
}

/// Runs the files `test_*.py` of a folder.
pub fn unit_tests(folder: &str) -> Result<()> {
    succeed(python().args([
        "-m",
        "unittest",
        "discover",
        "--quiet",
        "--start-directory",
        folder,
    ]))
}

fn python() -> Command {
    let mut command = Command::new("python3");

    // It writes no bytecode into the repository.
    command
        .arg("-B")
        .current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));

    command
}

fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().context("cannot run python3")?;
    let words: Vec<_> = command.get_args().map(|word| word.to_string_lossy()).collect();

    ensure!(
        status.success(),
        "python3 {} has ended with {status}",
        words.join(" ")
    );

    Ok(())
}
