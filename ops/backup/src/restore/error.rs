//! Why a restore has failed, and what it has written by then.

use command::failure::{Failure, FailureCode};
use json_tree::{Value, json};
use serde::{Deserialize, Serialize};

/// The HTTP status for each cause. Any other one is an error of the server.
const STATUSES: [(FailureCode, u16); 8] = [
    (FailureCode::Usage, 400),
    (FailureCode::Permission, 403),
    (FailureCode::NotFound, 404),
    (FailureCode::Conflict, 409),
    (FailureCode::Skew, 412),
    (FailureCode::Damaged, 422),
    (FailureCode::Unavailable, 503),
    (FailureCode::TimedOut, 504),
];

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

impl RestoreError {
    /// The HTTP status of the response.
    pub fn http_status(&self) -> u16 {
        let code = Failure::from(self.clone()).code();
        let known = STATUSES.iter().find(|(cause, _)| *cause as u8 == code);
        known.map_or(500, |(_, status)| *status)
    }

    /// The body of the response: a `Status`, as kubectl expects it, with the fields of the variant.
    pub fn to_status(&self) -> Value {
        let mut status = json!(self);
        status["apiVersion"] = "v1".into();
        status["kind"] = "Status".into();
        status["status"] = "Failure".into();
        status["message"] = Failure::from(self.clone()).summary().into();
        status["code"] = json!(self.http_status());
        status
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(error: RestoreError, reason: &str, http_status: u16, exit_code: u8) {
        let status = error.to_status();
        assert_eq!(status["reason"], reason);
        assert_eq!(status["code"], json!(http_status));

        let received: RestoreError = serde_json::from_str(&status.to_string()).unwrap();
        assert_eq!(Failure::from(received).code(), exit_code);
    }

    #[test]
    fn an_error_has_the_status_and_the_exit_code_of_its_cause() {
        let failure = |code| Failure::new(code, "it failed");
        check(failure(FailureCode::NotFound).into(), "NothingRestored", 404, 6);
        check(failure(FailureCode::Damaged).into(), "NothingRestored", 422, 10);
        check(failure(FailureCode::Other).into(), "NothingRestored", 500, 1);

        let unconfirmed = RestoreError::Unconfirmed {
            failure: failure(FailureCode::Unavailable),
        };

        check(unconfirmed, "Unconfirmed", 503, 9);

        let incomplete = RestoreError::Incomplete {
            objects: 3,
            revision: 7,
            failure: failure(FailureCode::NotFound),
        };

        check(incomplete, "Incomplete", 409, 7);
    }
}
