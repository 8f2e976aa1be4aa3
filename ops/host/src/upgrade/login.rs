//! Runs the steps of `steps.sh` as root on a host: through SSH, or directly on this machine.
//!
//! SSH also reaches hosts of the previous release and hosts whose service does not start, and no permission in the API lets a
//! user replace the program of a host.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};

use command::failure::{Failure, FailureCode, FailureContext};
use values::command_line;
use values::shell::CommandLine;

const SCRIPT: &str = include_str!("steps.sh");
const AS_ROOT: &str = r#"if [ "$(id -u)" = 0 ]; then exec "$@"; else exec sudo -n "$@"; fi"#;
/// ssh takes the first value of an option, so those of the user prevail.
const SSH_OPTIONS: &str = "-T -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=15";
/// The exit code of ssh for its own errors.
const SSH_FAILED: i32 = 255;

/// How the steps of an upgrade are run on one host.
pub struct HostLogin {
    /// The host in a message.
    pub label: String,
    /// The command for SSH in the syntax of the shell, and its destination. `None` for this machine.
    pub ssh: Option<(String, String)>,
}

/// The lock of a host, which ends with this value or with this process.
pub struct HostLock(Child);

impl HostLogin {
    /// Runs a step, and returns its output. `what` completes "cannot … HOST".
    pub fn run(&self, what: &str, step: &[&str]) -> Result<String, Failure> {
        self.run_with(what, step, Stdio::null())
    }

    /// Runs a step with a standard input, and returns its output. `what` is the text of the failure.
    pub fn run_with(&self, what: &str, step: &[&str], input: Stdio) -> Result<String, Failure> {
        let output = self.command(step).stdin(input).output().step("cannot run sh")?;

        if !output.status.success() {
            return Err(self.failure(what, &output));
        }

        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Locks the host against other upgrades.
    pub fn hold(&self) -> Result<HostLock, Failure> {
        let mut command = self.command(&["hold"]);

        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        let mut child = command.spawn().step("cannot run sh")?;

        // The profile of a shell may print further lines.
        let mut lines = BufReader::new(child.stdout.as_mut().expect("piped above"))
            .lines()
            .map_while(Result::ok);

        let answer = lines.find(|line| line == "held" || line == "taken");

        if answer.as_deref() == Some("held") {
            return Ok(HostLock(child));
        }

        let output = child.wait_with_output().step("cannot run sh")?;

        Err(match answer {
            None => self
                .failure("become root on", &output)
                .or_fix("use root, or an account whose sudo needs no password"),
            Some(_) => Failure::new(FailureCode::Conflict, "another command is upgrading this cluster")
                .why(format!("it holds /run/kontiki-upgrade.lock on {}", self.label))
                .fix("wait for it, or stop it"),
        })
    }

    fn command(&self, step: &[&str]) -> Command {
        let arguments = [
            &["-c", AS_ROOT, "sh", "sh", "-c", SCRIPT, "kontiki-upgrade"],
            step,
        ]
        .concat();

        let mut command = Command::new("sh");

        match &self.ssh {
            None => command.args(arguments),
            Some((ssh, destination)) => {
                let remote = String::from(command_line!("sh {}", CommandLine::of_words(&arguments)));

                command.args([
                    "-c",
                    &format!(r#"exec {ssh} {SSH_OPTIONS} -- "$@""#),
                    "sh",
                    destination,
                    &remote,
                ])
            }
        };

        command
    }

    fn failure(&self, what: &str, output: &Output) -> Failure {
        let failure = match &self.ssh {
            Some((ssh, destination)) if output.status.code() == Some(SSH_FAILED) => Failure::new(
                FailureCode::Unavailable,
                format!("cannot reach {} with SSH", self.label),
            )
            .fix(format!(
                "make `{ssh} {destination} true` work without a question, or use --ssh, --host or --skip"
            )),
            _ => Failure::new(FailureCode::Other, format!("cannot {what} {}", self.label)),
        };

        failure.why(String::from_utf8_lossy(&output.stderr).trim())
    }
}

impl HostLock {
    /// Fails if the lock has been lost.
    pub fn check(&mut self) -> Result<(), Failure> {
        match self.0.try_wait() {
            Ok(None) => Ok(()),
            _ => Err(Failure::new(
                FailureCode::Unavailable,
                "the connection that locks the upgrade has closed",
            )),
        }
    }
}

impl Drop for HostLock {
    fn drop(&mut self) {
        // Waiting closes the input of the step, which ends it.
        let _ = self.0.wait();
    }
}
