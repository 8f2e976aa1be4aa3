//! Runs the program of a client, prints its output, and fails if the program fails.
//!
//! The program prints `ok NAME` or `FAILED NAME: reason` for each check. With `! restart` it requests that the server
//! is killed with SIGKILL and started again; a line on its stdin confirms the restart.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::target::Target;

/// The longest duration of a program. All of them normally take far less.
const PROGRAM_MAX: Duration = Duration::from_secs(300);

/// Runs a program to its end. Fails if the program fails, takes too long or checks nothing.
pub(crate) fn run(name: &str, command: &mut Command, target: &mut Target) -> Result<()> {
    let log = tempfile::NamedTempFile::new()?;

    let mut child = command
        .env("KUBECONFIG", target.kubeconfig())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(log.reopen()?)
        .spawn()
        .with_context(|| format!("starting {name}"))?;

    let (mut stdin, stdout) = child
        .stdin
        .take()
        .zip(child.stdout.take())
        .context("stdin and stdout are pipes")?;

    let ended = mpsc::channel::<()>();
    let guard = child.id();

    let watchdog = std::thread::spawn(move || {
        if ended.1.recv_timeout(PROGRAM_MAX) == Err(mpsc::RecvTimeoutError::Timeout) {
            let _ = Command::new("kill").args(["-9", &guard.to_string()]).status();
        }
    });

    let mut passed = 0;
    let mut output = String::new();

    for line in BufReader::new(stdout).lines() {
        let line = line?;
        eprintln!("{name}: {line}");

        if line == "! restart" {
            target.restart()?;
            writeln!(stdin, "done")?;
        } else if line.starts_with("ok ") {
            passed += 1;
        } else {
            output.push_str(&line);
            output.push('\n');
        }
    }

    let status = child.wait()?;
    drop(ended.0);

    watchdog
        .join()
        .map_err(|_| anyhow::anyhow!("the watchdog panicked"))?;

    if !status.success() {
        bail!(
            "{name} ended with {status}:\n{output}\n{}",
            std::fs::read_to_string(log.path())?
        );
    }

    if passed == 0 {
        bail!("{name} has checked nothing");
    }

    Ok(())
}
