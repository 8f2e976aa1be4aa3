//! Services of type LoadBalancer without a cloud.
//!
//! The leader runs `assign`, which writes addresses into the status of the Services. `plan` chooses them: from the `pool` if the
//! cluster has one, otherwise from the addresses of the nodes. Each node runs `announce`, which holds the addresses from the pool
//! for which that node is responsible.
//!
//! Upstream: `k8s.io/cloud-provider/controllers/service`.

mod announce;
mod assign;
mod contest;
mod plan;
mod pool;
mod sharing;
mod survey;

pub(crate) use announce::{ServiceExposures, TABLE, announce};
pub use assign::{ADDRESS_LOST, assign, check_pool, withdraw};
pub use plan::has_own_address;
