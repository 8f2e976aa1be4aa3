//! Runs the programs of the node that make a volume available.

use std::ffi::OsStr;
use std::process::{ExitStatus, Output, Stdio};
use std::time::Duration;

/// Formatting a large disk is the slowest of these tasks.
const RUN_MAX: Duration = Duration::from_mins(10);

/// The reason why a program has failed. It never contains the arguments, which may be passwords.
#[derive(Debug, thiserror::Error)]
pub enum ProgramError {
    #[error("cannot run {program}: {error}; install it on the node")]
    Spawn { program: String, error: std::io::Error },
    #[error("{program} has not ended within {} s", RUN_MAX.as_secs())]
    Timeout { program: String },
    #[error("{program} failed ({status}): {stderr}")]
    Exit {
        program: String,
        status: ExitStatus,
        stderr: String,
    },
}

/// Runs a program to its end, whatever its exit code. It is killed if the pod ends before.
pub(super) async fn output(program: &OsStr, arguments: &[&str]) -> Result<Output, ProgramError> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);

    match tokio::time::timeout(RUN_MAX, command.output()).await {
        Ok(Ok(output)) => Ok(output),
        Ok(Err(error)) => Err(ProgramError::Spawn {
            program: program.display().to_string(),
            error,
        }),
        Err(_) => Err(ProgramError::Timeout {
            program: program.display().to_string(),
        }),
    }
}

/// Runs a program that must succeed, or end with one of the `harmless` codes. Returns what it has printed.
pub(super) async fn run(program: &str, arguments: &[&str], harmless: &[i32]) -> Result<String, ProgramError> {
    let output = output(program.as_ref(), arguments).await?;

    if output
        .status
        .code()
        .is_some_and(|code| code == 0 || harmless.contains(&code))
    {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();

    Err(ProgramError::Exit {
        program: program.to_owned(),
        status: output.status,
        stderr,
    })
}
