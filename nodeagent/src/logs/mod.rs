//! Container logs as the runtime writes them: `<time> stdout|stderr F|P <text>`, one file per start, rotated.
//!
//! [`line`] parses a line, `tail` finds the position of the last lines, `stream` sends a log and follows it, `rotate`
//! limits the size of the files, and `remains` removes those of containers that no longer exist.
//!
//! Upstream: `k8s.io/cri-client/pkg/logs`.

pub(crate) mod cleanup;
pub mod line;
pub(crate) mod rotate;
pub(crate) mod stream;
pub(crate) mod tail;
