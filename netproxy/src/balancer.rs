//! Services of type LoadBalancer without a cloud.
//!
//! The leader runs `assign`, which writes addresses into the status of the Services as `plan` computes them: from a `pool`, or
//! else those of the nodes. Each node runs `announce`, and holds the addresses from the pool for which it is responsible.

mod announce;
mod assign;
mod plan;
mod pool;

pub(crate) use announce::{Exposures, TABLE, announce};
pub use assign::assign;
