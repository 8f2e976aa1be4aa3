//! The result of one check of a host, of the network of a cluster, or of an upgrade.

use std::fmt;

use serde::Serialize;

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HostCheckResult {
    /// The check has passed, and the user has nothing to do.
    Ok,
    /// It works, but not as well as it could.
    Warn,
    /// It does not work.
    Fail,
}

/// What a check has found.
#[derive(Clone, Debug, Serialize)]
pub struct HostFinding {
    /// A stable name for programs that read the output.
    pub check: &'static str,
    /// Whether the check has passed.
    pub result: HostCheckResult,
    /// What was found, in one line.
    pub message: String,
    /// What the user can do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fix: Option<String>,
    /// The change that `--fix` makes; `None` if the command cannot correct the finding itself.
    #[serde(skip)]
    pub(crate) repair: Option<HostRepair>,
}

/// A change that `--fix` makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HostRepair {
    /// Loads a kernel module.
    Module(&'static str),
    /// Sets the sysctl with this key to this value, now and for later starts of the host.
    Sysctl(&'static str, u64),
}

impl HostFinding {
    pub(crate) fn ok(check: &'static str, message: impl Into<String>) -> Self {
        Self {
            check,
            result: HostCheckResult::Ok,
            message: message.into(),
            fix: None,
            repair: None,
        }
    }

    pub(crate) fn warn(check: &'static str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            result: HostCheckResult::Warn,
            fix: Some(fix.into()),
            ..Self::ok(check, message)
        }
    }

    pub(crate) fn fail(check: &'static str, message: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            result: HostCheckResult::Fail,
            fix: Some(fix.into()),
            ..Self::ok(check, message)
        }
    }

    pub(crate) fn with_repair(mut self, repair: HostRepair) -> Self {
        self.repair = Some(repair);
        self
    }
}

impl fmt::Display for HostFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result = match self.result {
            HostCheckResult::Ok => "ok",
            HostCheckResult::Warn => "warn",
            HostCheckResult::Fail => "FAIL",
        };

        write!(f, "{result:<4}  {}", self.message)?;

        match &self.fix {
            Some(fix) => write!(f, "\n        fix: {fix}"),
            None => Ok(()),
        }
    }
}
