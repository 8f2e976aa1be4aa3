//! Limits the size of a configuration while it is built. Its lists are products of the lists in objects, so a small object can
//! compile to a large configuration.

use std::io;

use serde::Serialize;

use super::plan::PlanProblem;
use crate::config::{BYTES_MAX, CompiledConfig, MATCHES_MAX};

/// The reason of the event about an object that is too large.
pub const TOO_LARGE: &str = "SyncFailed";

/// The bytes that a configuration can still take.
pub struct ConfigBudget(usize);

impl Default for ConfigBudget {
    fn default() -> Self {
        Self(BYTES_MAX)
    }
}

impl ConfigBudget {
    /// Counts a piece before it is added to the configuration. After one piece was too large, all are.
    pub fn take<T: Serialize>(&mut self, piece: T) -> Result<T, PlanProblem> {
        let why = "the compiled rules and certificates exceed the limit of 1 MiB; divide them among several objects";

        serde_json::to_writer(self, &piece)
            .map(|()| piece)
            .map_err(|_| (TOO_LARGE, why.to_owned()))
    }
}

impl io::Write for ConfigBudget {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.0.checked_sub(bytes.len());
        self.0 = left.unwrap_or(0);

        left.map(|_| bytes.len())
            .ok_or_else(|| io::ErrorKind::FileTooLarge.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks a finished configuration, which also has the punctuation between its pieces.
pub fn checked(config: CompiledConfig) -> Result<CompiledConfig, PlanProblem> {
    let matches = config.matches();

    if matches > MATCHES_MAX {
        let why = format!(
            "listeners times hosts times matches are {matches}, and the limit is {MATCHES_MAX}; name fewer listeners with sectionName, or fewer hosts"
        );

        return Err((TOO_LARGE, why));
    }

    ConfigBudget::default().take(config)
}
