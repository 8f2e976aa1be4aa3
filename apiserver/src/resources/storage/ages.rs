//! Remembers how long ago a revision was superseded. A continue token expires
//! five minutes after another revision became the newest, even if the store still
//! has the old one, so that clients always have to handle expired tokens.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

/// Time for which a superseded list can be continued.
const TOKEN_LIFE: Duration = Duration::from_secs(300);

/// Which revision was the newest at some times of the last minutes.
#[derive(Default)]
pub(crate) struct RevisionAges {
    marks: Mutex<RevisionMarks>,
}

#[derive(Default)]
struct RevisionMarks {
    /// Marks that are younger than the life of a token, oldest first.
    young: VecDeque<(Duration, u64)>,
    /// The newest revision at the last mark that is older than the life of a token.
    ended: u64,
}

impl RevisionMarks {
    fn mark(&mut self, now: Duration, newest: u64) {
        self.young.push_back((now, newest));

        while self.young.front().is_some_and(|(at, _)| *at + TOKEN_LIFE <= now) {
            if let Some((_, revision)) = self.young.pop_front() {
                self.ended = revision;
            }
        }
    }
}

impl RevisionAges {
    /// Whether the revision was superseded longer ago than a token lives.
    pub(crate) fn is_expired(&self, revision: u64) -> bool {
        revision < self.marks.lock().ended
    }

    /// Records the newest revision at the current time.
    pub(crate) fn mark(&self, now: Duration, newest: u64) {
        self.marks.lock().mark(now, newest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_expires_five_minutes_after_its_revision_was_superseded() {
        let ages = RevisionAges::default();
        let at = Duration::from_secs;
        ages.mark(at(0), 7);
        ages.mark(at(60), 9);
        ages.mark(at(299), 9);
        assert!(!ages.is_expired(6));
        ages.mark(at(300), 9);
        assert!(ages.is_expired(6), "it was replaced before the first mark");
        assert!(!ages.is_expired(7), "it was the newest five minutes ago");
        ages.mark(at(360), 12);
        assert!(ages.is_expired(8));
        assert!(!ages.is_expired(9));
    }
}
