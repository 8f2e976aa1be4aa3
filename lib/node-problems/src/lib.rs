//! What can be wrong with a node or its host, and which of these problems exist now.
//!
//! 1. The component that sees a [`NodeProblem`] records it in the [`NodeProblems`] that it was given.
//! 2. `ops/cluster/src/node_report.rs` copies them into an annotation of the Node. A server has a second record for the problems
//!    of its own host, because it may have no node.
//! 3. `ops/health/src/status/served/problems.rs` makes a finding of each.
//!
//! Nothing here changes the readiness of a node.

mod problem;
mod record;

pub use problem::NodeProblem;
pub use record::NodeProblems;
