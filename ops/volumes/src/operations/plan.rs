//! The decisions of operations. Every function is pure: time and ids are arguments.

pub(super) mod admission;
pub(super) mod attempt;
pub(super) mod automatic;
pub(super) mod cleanup;
pub(super) mod nodes;
pub(super) mod offers;
pub(super) mod pods;
#[cfg(test)]
mod tests;
pub(super) mod volumes;
