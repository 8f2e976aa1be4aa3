//! Runs the operating system's tools (`ip`, `mount`, `systemctl`), and reports their errors.

use std::io::Write as _;
use std::process::{Command, Stdio};

use crate::failure::{Failure, FailureCode, FailureContext};

/// Runs a command line, which is split at spaces, and returns its output.
///
/// # Errors
/// The program is missing, or exits with a status other than 0; its stderr is the cause.
pub fn run(words: &str) -> Result<String, Failure> {
    let parts: Vec<&str> = words.split_whitespace().collect();
    run_parts(&parts)
}

/// As [`run`], for arguments that contain spaces.
///
/// # Errors
/// As [`run`].
pub fn run_parts(parts: &[&str]) -> Result<String, Failure> {
    run_for(&format!("`{}` failed", parts.join(" ")), parts)
}

/// As [`run_parts`], for a command that would not tell a user what failed. `what` is the text of the failure.
///
/// # Errors
/// As [`run`].
pub fn run_for(what: &str, parts: &[&str]) -> Result<String, Failure> {
    run_with(what, parts, Stdio::null())
}

/// As [`run_for`], with a standard input.
///
/// # Errors
/// As [`run`].
pub fn run_with(what: &str, parts: &[&str], input: Stdio) -> Result<String, Failure> {
    let (program, arguments) = parts.split_first().expect("a command has a name");
    let failed = |why: String| Failure::new(FailureCode::Other, what).why(why);

    let output = Command::new(program)
        .args(arguments)
        .env("PATH", path())
        .stdin(input)
        .output()
        .map_err(|error| failed(error.to_string()))?;

    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
    }

    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a few commands of `ip` in a network namespace. They share one process, whose start takes longer than a command.
///
/// # Errors
/// As [`run`]. The commands after the first one that fails do not run.
pub fn ip_batch(namespace: &str, commands: &[&str]) -> Result<(), Failure> {
    let (input, mut writer) = std::io::pipe().step("cannot create a pipe")?;

    // A pipe holds at least one page, so this does not wait for the reader.
    writeln!(writer, "{}", commands.join("\n")).step("cannot write to a pipe")?;
    drop(writer);

    let what = format!(
        "`ip -n {namespace}` failed in one of these commands: {}",
        commands.join("; ")
    );

    run_with(&what, &["ip", "-n", namespace, "-batch", "-"], input.into()).map(drop)
}

/// The search path, extended by the directories that contain administrative tools, and by that of the programs which a
/// package of Kontiki may contain.
pub fn path() -> String {
    let given = std::env::var("PATH").unwrap_or_default();
    format!("{given}:/usr/local/sbin:/usr/sbin:/sbin:/usr/local/bin:/usr/bin:/bin:/opt/kontiki/bin")
}

/// The path of `program`, if it is on the search path.
pub fn find(program: &str) -> Option<std::path::PathBuf> {
    path()
        .split(':')
        .map(|dir| std::path::Path::new(dir).join(program))
        .find(|file| file.is_file())
}
