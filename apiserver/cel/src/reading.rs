//! Limits the values that an evaluation reads, which upstream's cost does not describe.
//!
//! `[object] == [object]` has a constant cost and reads a whole object, and a loop can repeat that. An evaluation therefore costs at
//! least one unit for ten values that it reads. The count is a variable of the thread, because comparisons and library functions
//! do not know their evaluation, and an evaluation never waits.

use std::cell::Cell;

use values::budget::Size;

use crate::error::Error;

/// Values that cost nothing, so that evaluations on objects of usual sizes have exactly upstream's cost.
const FREE: u64 = 10_000;
const VALUES_PER_COST: u64 = 10;
/// Texts are read many times faster than values.
const BYTES_PER_VALUE: usize = 256;

thread_local! {
    /// The values that the present evaluation may still read. At zero, it has failed.
    static LEFT: Cell<u64> = const { Cell::new(u64::MAX) };
}

/// The count of one evaluation. That of an enclosing evaluation continues when it is dropped.
pub(crate) struct ReadCounter {
    allowed: u64,
    enclosing: u64,
}

impl ReadCounter {
    pub(crate) fn start(cost_limit: u64) -> Self {
        let allowed = cost_limit.saturating_add(1).saturating_mul(VALUES_PER_COST).saturating_add(FREE);
        Self { allowed, enclosing: LEFT.replace(allowed) }
    }

    /// The least cost of the evaluation so far. It exceeds the cost limit if [`values`] has failed.
    pub(crate) fn cost(&self) -> u64 {
        (self.allowed - LEFT.get()).saturating_sub(FREE) / VALUES_PER_COST
    }
}

impl Drop for ReadCounter {
    fn drop(&mut self) {
        LEFT.set(self.enclosing);
    }
}

/// Counts values. After a failure, the evaluation fails even if a caller ignores the error.
pub(crate) fn values(count: usize) -> Result<(), Error> {
    let left = LEFT.get().saturating_sub(count as u64);
    LEFT.set(left);
    if left == 0 { Err(Error::COST) } else { Ok(()) }
}

/// Counts a text of this length.
pub(crate) fn text(bytes: usize) -> Result<(), Error> {
    values(bytes / BYTES_PER_VALUE)
}

/// Counts a JSON value with everything in it.
pub(crate) fn tree(tree: &json_tree::Value) -> Result<(), Error> {
    let size = Size::of(tree);
    values(size.values + size.bytes / BYTES_PER_VALUE)
}
