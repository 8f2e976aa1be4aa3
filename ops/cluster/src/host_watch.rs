//! Notices that the host is no longer as the process has read it at its start.
//!
//! `address` finds that an address has changed, after which the process starts again. `inputs` compares everything else that is
//! read only once. What is not followed goes into `record`, from which `kontiki status` gets it.

mod address;
mod inputs;
mod record;

pub use address::{AddressChange, WatchedAddress, until_address_changes};
pub use inputs::StartInputs;
pub(crate) use record::set_problem;
pub use record::{HostProblem, problems};
