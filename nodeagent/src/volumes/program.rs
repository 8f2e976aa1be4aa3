//! Runs the programs of the node that make a volume available.

use std::ffi::OsStr;
use std::process::{Output, Stdio};
use std::time::Duration;

/// Formatting a large disk is the slowest of these tasks.
const RUN_MAX: Duration = Duration::from_mins(10);

/// Runs a program to its end, whatever its exit code. It is killed if the pod ends before. Errors do not contain the
/// arguments, which may be passwords.
pub(super) async fn output(program: &OsStr, arguments: &[&str]) -> Result<Output, String> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(RUN_MAX, command.output()).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(error)) => Err(format!("cannot run {}: {error}; install it on the node", program.display())),
        Err(_) => Err(format!("{} has not ended within {} s", program.display(), RUN_MAX.as_secs())),
    }
}

/// Runs a program that must succeed, or end with one of the `harmless` codes. Returns what it has printed.
pub(super) async fn run(program: &str, arguments: &[&str], harmless: &[i32]) -> Result<String, String> {
    let output = output(program.as_ref(), arguments).await?;
    if output.status.code().is_some_and(|code| code == 0 || harmless.contains(&code)) {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("{program} failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim()))
}
