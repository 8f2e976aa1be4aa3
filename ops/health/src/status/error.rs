//! The reasons why a server cannot collect a fact about itself. Each becomes the text of a finding.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use command::failure::Failure;

/// It can be cloned, because all callers that wait for one computation get its result.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum FactError {
    #[error("no answer within {0:?}")]
    ApiTimedOut(Duration),
    #[error("no result within {0:?}")]
    CheckTimedOut(Duration),
    #[error("the file system has not answered within {0:?}")]
    DiskTimedOut(Duration),
    #[error("{}", controller_runtime::failure::message(.0))]
    Api(Arc<kube::Error>),
    #[error("{0}")]
    Disk(Arc<io::Error>),
    #[error("{}", .0.summary())]
    Certificates(Failure),
}

impl From<kube::Error> for FactError {
    fn from(error: kube::Error) -> Self {
        Self::Api(Arc::new(error))
    }
}

impl From<io::Error> for FactError {
    fn from(error: io::Error) -> Self {
        Self::Disk(Arc::new(error))
    }
}
