//! The limit for the work and the memory of searches.

/// The steps between two calls of the function that cancels a search: less than a millisecond.
pub(super) const POLL_STEPS: u64 = 1 << 16;

/// Why a search has no result. The text may match or not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SearchStopped {
    /// It needs more steps or memory than its budget has.
    #[error("matching the pattern takes too much work")]
    Exceeded,
    /// The caller no longer needs it.
    #[error("matching the pattern was cancelled")]
    Cancelled,
}

/// The work that searches may do together, and the memory that each may take.
///
/// A step takes a few nanoseconds. An ordinary pattern needs one for each byte to decide whether a text matches.
pub struct MatchBudget<'a> {
    steps_max: u64,
    bytes_max: usize,
    spent: u64,
    /// With this many spent steps, the limit and `is_cancelled` are checked next.
    checkpoint: u64,
    is_cancelled: Option<&'a (dyn Fn() -> bool + Sync)>,
}

impl MatchBudget<'static> {
    /// A budget of which nothing is spent.
    pub fn new(steps: u64, bytes: usize) -> Self {
        Self {
            steps_max: steps,
            bytes_max: bytes,
            spent: 0,
            checkpoint: 0,
            is_cancelled: None,
        }
    }

    /// Stops the searches when a function returns true. It is called at the next step, and then about once in 65,536 steps.
    pub fn cancelled_by(self, is_cancelled: &(dyn Fn() -> bool + Sync)) -> MatchBudget<'_> {
        MatchBudget {
            is_cancelled: Some(is_cancelled),
            checkpoint: 0,
            ..self
        }
    }
}

impl MatchBudget<'_> {
    /// The steps so far.
    pub fn spent(&self) -> u64 {
        self.spent
    }

    /// Spends steps. After the first excess, every call fails.
    #[inline]
    pub fn spend(&mut self, steps: u64) -> Result<(), SearchStopped> {
        self.spent = self.spent.saturating_add(steps);

        if self.spent < self.checkpoint {
            Ok(())
        } else {
            self.check()
        }
    }

    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Checks the memory that a search is about to hold.
    pub(super) fn hold(&self, bytes: usize) -> Result<(), SearchStopped> {
        if bytes > self.bytes_max {
            Err(SearchStopped::Exceeded)
        } else {
            Ok(())
        }
    }

    #[cold]
    fn check(&mut self) -> Result<(), SearchStopped> {
        if self.spent > self.steps_max {
            return Err(SearchStopped::Exceeded);
        }

        if self.is_cancelled.is_some_and(|is_cancelled| is_cancelled()) {
            return Err(SearchStopped::Cancelled);
        }

        self.checkpoint = self.spent.saturating_add(POLL_STEPS).min(self.steps_max);
        Ok(())
    }
}
