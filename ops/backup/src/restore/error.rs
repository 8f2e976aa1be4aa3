//! Why a restore has failed, and what it has written by then.

use command::failure::{Failure, FailureCode};
use serde::{Deserialize, Serialize};

/// The failure of a restore. Each variant tells the client what the store may have.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "reason")]
pub enum RestoreError {
    /// No object was restored, and no volume will be.
    NothingRestored {
        /// The cause.
        failure: Failure,
    },
    /// A restore of several transactions was cancelled between two of them, or has lost its namespace.
    Incomplete {
        /// The number of objects that are written.
        objects: usize,
        /// The revision that they are from.
        revision: u64,
        /// The cause.
        failure: Failure,
    },
    /// The transaction may have been committed, with the operations on the volumes.
    Unconfirmed {
        /// The cause.
        failure: Failure,
    },
}

impl From<Failure> for RestoreError {
    fn from(failure: Failure) -> Self {
        Self::NothingRestored { failure }
    }
}

impl From<RestoreError> for Failure {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::NothingRestored { failure } | RestoreError::Unconfirmed { failure } => failure,
            RestoreError::Incomplete {
                objects,
                revision,
                failure,
            } => incomplete(&failure, objects, revision),
        }
    }
}

fn incomplete(cause: &Failure, objects: usize, revision: u64) -> Failure {
    let code = if cause.code() == FailureCode::Unavailable as u8 {
        FailureCode::Unavailable
    } else {
        FailureCode::Conflict
    };

    Failure::new(code, format!("the restore is incomplete after {objects} objects"))
        .why(cause.summary())
        .fix(format!(
            "correct that, and repeat the command with --at rev:{revision}"
        ))
}
