//! Counts the work of pure functions, so that a caller can limit or cancel it.
//!
//! A schema, a rule and an object can each be small while their product takes minutes. The functions that combine them [`spend`]
//! steps of a few nanoseconds, and return early when that fails. Their result is then incomplete, so [`limited`] and
//! [`cancellable`] drop it. A caller can try with a low limit on a shared thread, and repeat the call on another one.
//!
//! The count belongs to the thread, for the same reason as that of [`crate::compilation`].

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::patterns::MatchBudget;
pub use crate::patterns::SearchStopped;

/// The memory of one search: that of the largest pattern with all of its instructions in progress.
const SEARCH_BYTES_MAX: usize = 32 << 20;

thread_local! {
    static SPENT: Cell<u64> = const { Cell::new(0) };
    /// The greatest value of `SPENT` that all enclosing limits allow.
    static LIMIT: Cell<u64> = const { Cell::new(u64::MAX) };
    static CANCELLED: RefCell<Option<Arc<AtomicBool>>> = const { RefCell::new(None) };
}

/// Runs a function that may spend this many steps. They also count for the enclosing limits.
pub fn limited<T>(steps: u64, work: impl FnOnce() -> T) -> Result<T, SearchStopped> {
    let _outer = OuterLimit(LIMIT.replace(LIMIT.get().min(SPENT.get().saturating_add(steps))));
    let result = work();
    spend(0).map(|()| result)
}

/// Runs a function until another thread sets a flag. The flag must then stay set.
pub fn cancellable<T>(is_cancelled: &Arc<AtomicBool>, work: impl FnOnce() -> T) -> Result<T, SearchStopped> {
    let _outer = OuterFlag(CANCELLED.replace(Some(is_cancelled.clone())));
    let result = work();
    spend(0).map(|()| result)
}

/// Runs a function to its end, because its result is kept for other callers. Its steps count afterwards.
pub fn uninterrupted<T>(work: impl FnOnce() -> T) -> T {
    let _outer = (OuterLimit(LIMIT.replace(u64::MAX)), OuterFlag(CANCELLED.take()));
    work()
}

/// Counts steps. After a failure, every call fails until the function of [`limited`] or [`cancellable`] returns.
#[inline]
pub fn spend(steps: usize) -> Result<(), SearchStopped> {
    SPENT.set(SPENT.get().saturating_add(steps as u64));

    if CANCELLED.with_borrow(|flag| flag.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed))) {
        return Err(SearchStopped::Cancelled);
    }

    if SPENT.get() > LIMIT.get() {
        Err(SearchStopped::Exceeded)
    } else {
        Ok(())
    }
}

/// Uses up the innermost limit, if there is one.
pub fn exhaust() {
    if let Some(beyond) = LIMIT.get().checked_add(1) {
        SPENT.set(SPENT.get().max(beyond));
    }
}

/// The steps of this thread so far.
pub fn spent() -> u64 {
    SPENT.get()
}

/// Runs searches with the steps that are left, but at most `steps_max`, and counts them.
pub fn search<T>(
    steps_max: u64,
    searches: impl FnOnce(&mut MatchBudget<'_>) -> Result<T, SearchStopped>,
) -> Result<T, SearchStopped> {
    let flag = CANCELLED.with_borrow(Clone::clone);
    let is_cancelled = || flag.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed));
    let steps = steps_max.min(LIMIT.get().saturating_sub(SPENT.get()));
    let mut budget = MatchBudget::new(steps, SEARCH_BYTES_MAX).cancelled_by(&is_cancelled);
    let result = searches(&mut budget);
    spend(usize::try_from(budget.spent()).unwrap_or(usize::MAX)).and(result)
}

/// Restores the enclosing limit, also after a panic.
struct OuterLimit(u64);

/// Restores the enclosing flag, also after a panic.
struct OuterFlag(Option<Arc<AtomicBool>>);

impl Drop for OuterLimit {
    fn drop(&mut self) {
        LIMIT.set(self.0);
    }
}

impl Drop for OuterFlag {
    fn drop(&mut self) {
        CANCELLED.set(self.0.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inner_steps_count_for_the_outer_limit() {
        assert_eq!(limited(10, || spend(10)), Ok(Ok(())));

        assert_eq!(
            limited(10, || spend(11).is_ok()),
            Err(SearchStopped::Exceeded),
            "the error cannot be ignored"
        );

        assert_eq!(
            limited(10, || limited(100, || spend(11))),
            Err(SearchStopped::Exceeded)
        );

        assert_eq!(
            limited(10, || limited(1, || spend(2))),
            Ok(Err(SearchStopped::Exceeded))
        );

        assert_eq!(limited(10, exhaust), Err(SearchStopped::Exceeded));
        let kept = limited(1, || assert_eq!(uninterrupted(|| spend(2)), Ok(())));
        assert_eq!(kept, Err(SearchStopped::Exceeded));
        assert_eq!(spend(1000), Ok(()), "there is no limit outside");
    }

    #[test]
    fn a_search_ends_at_the_limit_and_when_it_is_cancelled() {
        let pattern = crate::patterns::compile("b").unwrap();
        let text = "a".repeat(1 << 20);
        let run = || search(u64::MAX, |budget| pattern.matches(&text, budget));
        let before = spent();
        assert_eq!(limited(10_000, run), Err(SearchStopped::Exceeded));
        let flag = Arc::new(AtomicBool::new(true));
        assert_eq!(cancellable(&flag, run), Err(SearchStopped::Cancelled));
        assert!(spent() - before < 30_000);
        assert_eq!(run(), Ok(false));
    }
}
