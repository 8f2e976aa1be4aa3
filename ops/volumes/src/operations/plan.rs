//! The decisions of operations. Every function is pure: time and ids are arguments.
//!
//! An operation must survive a crash or a change of the leader between any two steps. The decisions therefore start from the
//! record and the objects, and return writes that require the versions which they have read. The tests in `model` run the same
//! functions under such faults.

pub(super) mod admission;
pub(super) mod attempt;
pub(super) mod automatic;
pub(super) mod cleanup;
pub(super) mod nodes;
pub(super) mod offers;
pub(super) mod pods;
mod room;
#[cfg(test)]
mod tests;
pub(super) mod volumes;
