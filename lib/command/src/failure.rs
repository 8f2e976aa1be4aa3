//! The failure of a command: what failed, why, and how to fix it, with an exit code for scripts.
//!
//! This module defines the wording and the code. `main` prints the failure and exits.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::terminal;

/// Exit codes are a stable interface: see docs/reference/cli.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u8)]
pub enum FailureCode {
    /// Any failure without a more specific code.
    Other = 1,
    /// The command line, or a file that it names, is invalid.
    Usage = 2,
    /// The cluster works, but something needs attention.
    Degraded = 3,
    /// This host does not meet the requirements for a cluster.
    Unfit = 4,
    /// The operation did not finish within its time limit.
    TimedOut = 5,
    /// The named object does not exist.
    NotFound = 6,
    /// The object or port is already in use, or the operation would destroy data.
    Conflict = 7,
    /// The caller lacks root, an RBAC permission or a valid token.
    Permission = 8,
    /// The cluster has no quorum, or does not answer.
    Unavailable = 9,
    /// A backup is damaged.
    Damaged = 10,
    /// The versions of two programs do not fit.
    Skew = 11,
    /// Nothing is known to be wrong, but a part of the cluster could not be checked.
    Unknown = 12,
    /// A signal has ended the command.
    Interrupted = 130,
}

/// A failure as the user sees it. A process passes it to the command that started it as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failure {
    code: FailureCode,
    what: String,
    why: Option<String>,
    fix: Option<String>,
}

impl Failure {
    /// `what` names the failed operation, in lower case and without a full stop.
    pub fn new(code: FailureCode, what: impl Into<String>) -> Self {
        Self {
            code,
            what: what.into(),
            why: None,
            fix: None,
        }
    }

    /// Adds the cause.
    #[must_use]
    pub fn why(mut self, why: impl fmt::Display) -> Self {
        self.why = Some(why.to_string());
        self
    }

    /// Adds what the user can do about it.
    #[must_use]
    pub fn fix(mut self, fix: impl Into<String>) -> Self {
        self.fix = Some(fix.into());
        self
    }

    /// Adds what the user can do about it, unless the failure says that already.
    #[must_use]
    pub fn or_fix(mut self, fix: impl Into<String>) -> Self {
        self.fix.get_or_insert_with(|| fix.into());
        self
    }

    /// The failure as a line of the log in JSON, with the fields of the other lines.
    pub fn json(&self) -> String {
        json_tree::json!({
            "timestamp": jiff::Timestamp::now().to_string(),
            "level": "ERROR",
            "message": self.what,
            "why": self.why,
            "fix": self.fix,
            "exit_code": self.code(),
            "target": "kontiki",
        })
        .to_string()
    }

    /// What failed and why, in one line.
    pub fn summary(&self) -> String {
        self.why
            .as_ref()
            .map_or_else(|| self.what.clone(), |why| format!("{}: {why}", self.what))
    }

    /// What the user can do, if that is known.
    pub fn advice(&self) -> Option<&str> {
        self.fix.as_deref()
    }

    /// Whether the failure has this cause.
    pub fn is(&self, code: FailureCode) -> bool {
        self.code == code
    }

    /// The process's exit code.
    pub fn code(&self) -> u8 {
        self.code as u8
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", terminal::message(&self.what))?;

        for (name, text) in [("why", &self.why), ("fix", &self.fix)] {
            if let Some(text) = text {
                write!(f, "\n  {name}   {}", terminal::message(text))?;
            }
        }

        Ok(())
    }
}

impl std::error::Error for Failure {}

/// Turns the cause of a failed step into a [`Failure`] that names the step.
pub trait FailureContext<T> {
    /// Names the failed operation, in the form "cannot …".
    ///
    /// # Errors
    /// A [`Failure`] with [`FailureCode::Other`] that has the original error as its cause.
    fn step(self, what: &str) -> Result<T, Failure>;
}

impl<T, E: fmt::Display> FailureContext<T> for Result<T, E> {
    fn step(self, what: &str) -> Result<T, Failure> {
        self.map_err(|error| Failure::new(FailureCode::Other, what).why(error))
    }
}

/// The text of an error, followed by its causes.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(Some(error), |error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_shows_operation_cause_and_fix() {
        let failure = Failure::new(FailureCode::Permission, "kontiki local needs root")
            .why("it creates namespaces")
            .fix("run it with sudo");

        assert_eq!(
            failure.to_string(),
            "error: kontiki local needs root\n  why   it creates namespaces\n  fix   run it with sudo"
        );

        assert_eq!(failure.code(), 8);
    }

    #[test]
    fn what_a_server_has_answered_is_shown_as_text() {
        let failure = Failure::new(FailureCode::Other, "a\x1b[2J\nerror: b")
            .why("c\rd")
            .fix("e\u{9b}");

        assert_eq!(
            failure.to_string(),
            "error: a\\u001b[2J\n        error: b\n  why   c\\u000dd\n  fix   e\\u009b"
        );
    }
}
