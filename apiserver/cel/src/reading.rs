//! Limits the values that an evaluation reads, which upstream's cost does not describe.
//!
//! `[object] == [object]` has a constant cost and reads a whole object, and a loop can repeat that. An evaluation therefore costs at
//! least one unit for ten values that it reads. The count is a variable of the thread, because comparisons and library functions
//! do not know their evaluation, and an evaluation never waits.
//!
//! The parts of the expression that it evaluates, the values that it creates and the steps of its patterns count as well. All of
//! them are also spent as [`work`], so a caller can stop an evaluation.

use std::cell::Cell;

use values::budget::TreeSize;
use values::patterns::{MatchBudget, SearchStopped};
use values::work;

use crate::error::EvalError;

/// Values that cost nothing, so that evaluations on objects of usual sizes have exactly upstream's cost.
const FREE: u64 = 10_000;
const VALUES_PER_COST: u64 = 10;
/// The steps of [`work`] that reading a value counts as.
const STEPS_PER_VALUE: usize = 5;
/// The most steps of [`work`] that an evaluation takes for a unit of its cost, besides those of the free values.
pub const STEPS_PER_COST: u64 = STEPS_PER_VALUE as u64 * VALUES_PER_COST;
/// Texts are read many times faster than values.
const BYTES_PER_VALUE: usize = 256;
/// Constants are calculated and results are converted outside of an evaluation, where nothing would reset a count.
const NO_EVALUATION: u64 = u64::MAX;

thread_local! {
    /// The values that the present evaluation may still read. At zero, it has failed.
    static LEFT: Cell<u64> = const { Cell::new(NO_EVALUATION) };
}

/// The count of one evaluation. That of an enclosing evaluation continues when it is dropped.
pub(crate) struct ReadCounter {
    allowed: u64,
    enclosing: u64,
}

impl ReadCounter {
    pub(crate) fn start(cost_limit: u64) -> Self {
        let allowed = cost_limit
            .saturating_add(1)
            .saturating_mul(VALUES_PER_COST)
            .saturating_add(FREE)
            .min(NO_EVALUATION - 1);

        Self {
            allowed,
            enclosing: LEFT.replace(allowed),
        }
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
#[inline]
pub(crate) fn values(count: usize) -> Result<(), EvalError> {
    let is_stopped = work::spend(count.saturating_mul(STEPS_PER_VALUE)).is_err();
    take(if is_stopped { u64::MAX } else { count as u64 })
}

/// Counts steps of [`work`].
pub(crate) fn steps(count: usize) -> Result<(), EvalError> {
    values(count / STEPS_PER_VALUE)
}

/// Runs the searches of a pattern with what the evaluation has left. Upstream's cost follows the length of the source, and
/// `.{1000}` is short.
pub(crate) fn search<T>(
    searches: impl FnOnce(&mut MatchBudget<'_>) -> Result<T, SearchStopped>,
) -> Result<T, EvalError> {
    let before = work::spent();
    let result = work::search(LEFT.get().saturating_mul(STEPS_PER_VALUE as u64), searches);

    take(if result.is_ok() {
        (work::spent() - before) / STEPS_PER_VALUE as u64
    } else {
        u64::MAX
    })?;

    result.map_err(|_| EvalError::COST)
}

/// Counts a text of this length.
pub(crate) fn text(bytes: usize) -> Result<(), EvalError> {
    values(bytes / BYTES_PER_VALUE)
}

/// Counts a JSON value with everything in it.
pub(crate) fn tree(tree: &json_tree::Value) -> Result<(), EvalError> {
    let size = TreeSize::of(tree);
    values(size.values + size.bytes / BYTES_PER_VALUE)
}

#[inline]
fn take(count: u64) -> Result<(), EvalError> {
    if LEFT.get() == NO_EVALUATION {
        return Ok(());
    }

    let left = LEFT.get().saturating_sub(count);
    LEFT.set(left);
    if left == 0 { Err(EvalError::COST) } else { Ok(()) }
}
