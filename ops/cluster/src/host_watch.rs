//! Notices that the host is no longer as the process has read it at its start.
//!
//! `address` finds that an address has changed, after which the process starts again. `inputs` compares everything else that is
//! read only once, and `trial` checks that changed files are still valid. What is not followed is recorded as a problem, which `kontiki status` shows.

mod address;
mod inputs;
mod trial;

pub use address::{AddressChange, WatchedAddress, until_address_changes};
pub use inputs::StartInputs;
pub use trial::StartTrial;
