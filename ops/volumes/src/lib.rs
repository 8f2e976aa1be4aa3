//! Backups, restores and moves of the data in volumes. Servers run them; nodes only execute their orders.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `context`, `turns` | the server that runs the tasks, and the volumes that they work on |
//! | `inventory` | reads volumes, their nodes and their pods from the store |
//! | `nodes` | gives orders to nodes |
//! | `backups` | writes, lists, restores and removes the backups of volumes |
//! | `operations` | executes moves, restores, recoveries, clones and manual backups |

pub mod backups;
mod context;
pub mod inventory;
mod locks;
pub mod nodes;
pub mod operations;

pub use context::{MemberServer, SchedulerFilters, ServerLiveness, VolumeOpsContext};
