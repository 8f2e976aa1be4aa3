//! Runs the programs of the operating system.

use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use tests::wait::Wait;

/// Runs a command and returns its output. An error contains the command and its message.
pub fn run(command: &mut Command) -> Result<String> {
    let output = command
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;

    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );

    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub fn ip(words: &str) -> Result<()> {
    run(Command::new("ip").args(words.split_whitespace())).map(drop)
}

/// A command in a network namespace.
pub fn inside(namespace: &str, program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}")).arg(program);
    command
}

pub fn wait(what: &str, mut holds: impl FnMut() -> bool) -> Result<()> {
    Wait::seconds(120).every_ms(100).block_until(what, || Ok(holds()))
}
