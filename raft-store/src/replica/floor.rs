//! The lower bound for the votes of a member, from what other members have told it. Pure.
//!
//! Raft relies on each member to remember its votes and the entries that it has acknowledged. A member whose disk went back in
//! time has forgotten some of both, and cannot tell that from a normal restart. So every member takes the missing knowledge from
//! the others, and votes as if it had not forgotten anything. A member that has forgotten nothing refuses no leader by this: a
//! candidate without a committed entry could not have won anyway.

use proto::store as stored;

use super::convert;
use super::types::{LogId, Vote};

/// The terms in which this member may have voted, and the entries that it may have acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct VoteFloor {
    /// The vote of another member, from a later term than this member knew.
    vote: Option<Vote>,
    /// An entry that this member lacked, and that is committed or was acknowledged by it.
    position: Option<LogId>,
    /// Whether this member has certainly lost entries. Otherwise it may only have been away.
    is_rolled_back: bool,
}

/// What another member knows.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PeerKnowledge {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    /// The last entry that this member has acknowledged to that one.
    pub(super) acknowledged: Option<LogId>,
}

/// What this member remembers.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnKnowledge {
    pub(super) term: u64,
    pub(super) last: Option<LogId>,
}

impl VoteFloor {
    /// The floor with the knowledge of another member.
    pub(super) fn raised(mut self, own: OwnKnowledge, peer: PeerKnowledge) -> Self {
        if let Some(vote) = peer.vote
            && vote.leader_id.term > own.term.max(self.term())
        {
            self.vote = Some(Vote::new(vote.leader_id.term, vote.leader_id.voted_for));
        }

        let needed = peer.committed.max(peer.acknowledged);

        if needed > own.last {
            self.is_rolled_back = self.is_rolled_back(own.last) || peer.acknowledged > own.last;
            self.position = self.position.max(needed);
        }

        self
    }

    /// Whether a log that ends here has all entries that a leader needs.
    pub(super) fn is_reached(&self, last: Option<LogId>) -> bool {
        last >= self.position
    }

    /// Whether a log that ends here lacks entries, and this member has certainly lost some.
    pub(super) fn is_rolled_back(&self, last: Option<LogId>) -> bool {
        self.is_rolled_back && !self.is_reached(last)
    }

    /// Whether the floor was raised because of a rollback, which may be over.
    pub(super) fn follows_rollback(&self) -> bool {
        self.is_rolled_back
    }

    /// The vote that this member may already have given in a term or after it.
    pub(super) fn vote_since(&self, term: u64) -> Option<Vote> {
        self.vote.filter(|vote| vote.leader_id.term >= term)
    }

    /// Whether this floor was raised after the other one.
    pub(super) fn is_above(&self, other: &Self) -> bool {
        (self.position, self.term(), self.is_rolled_back)
            > (other.position, other.term(), other.is_rolled_back)
    }

    pub(super) fn to_stored(self) -> stored::VoteFloor {
        stored::VoteFloor {
            vote: self.vote.as_ref().map(convert::vote),
            position: self.position.as_ref().map(convert::position),
            is_rolled_back: self.is_rolled_back,
        }
    }

    pub(super) fn read(stored: stored::VoteFloor) -> Self {
        Self {
            vote: stored.vote.map(convert::read_vote),
            position: stored.position.map(convert::read_position),
            is_rolled_back: stored.is_rolled_back,
        }
    }

    fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.leader_id.term)
    }
}

/// Whether no log can contain both entries, because the terms in a log never fall.
pub(super) fn exclude_each_other(one: LogId, other: LogId) -> bool {
    let earlier = one.min(other);
    let later = one.max(other);

    term_of(earlier) < term_of(later) && earlier.index() >= later.index()
}

/// The term of the leader that wrote an entry.
pub(super) fn term_of(entry: LogId) -> u64 {
    entry.committed_leader_id().term
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64, index: u64) -> LogId {
        convert::read_position(stored::LogPosition {
            term,
            leader: 0,
            index,
        })
    }

    fn own() -> OwnKnowledge {
        OwnKnowledge {
            term: 3,
            last: Some(entry(3, 10)),
        }
    }

    #[test]
    fn a_member_that_knows_as_much_as_the_other_has_no_floor() {
        let peer = PeerKnowledge {
            vote: Some(Vote::new_committed(3, 1)),
            committed: Some(entry(3, 10)),
            acknowledged: Some(entry(3, 9)),
        };

        assert_eq!(VoteFloor::default().raised(own(), peer), VoteFloor::default());
    }

    #[test]
    fn a_later_term_may_have_had_the_vote_of_this_member() {
        let peer = PeerKnowledge {
            vote: Some(Vote::new_committed(5, 1)),
            ..PeerKnowledge::default()
        };

        let floor = VoteFloor::default().raised(own(), peer);

        assert_eq!(floor.vote_since(5), Some(Vote::new(5, 1)));
        assert_eq!(floor.vote_since(6), None);
    }

    #[test]
    fn only_a_lost_acknowledgement_proves_a_rollback() {
        let away = PeerKnowledge {
            committed: Some(entry(3, 20)),
            ..PeerKnowledge::default()
        };

        let forgotten = PeerKnowledge {
            acknowledged: Some(entry(3, 15)),
            ..PeerKnowledge::default()
        };

        let floor = VoteFloor::default().raised(own(), away);
        assert!(!floor.is_reached(Some(entry(3, 19))));
        assert!(!floor.is_rolled_back(own().last));

        let floor = floor.raised(own(), forgotten).raised(own(), away);
        assert!(floor.is_rolled_back(Some(entry(3, 19))));
        assert!(!floor.is_rolled_back(Some(entry(3, 20))));
        assert_eq!(VoteFloor::read(floor.to_stored()), floor);
    }

    #[test]
    fn a_later_term_needs_a_later_index() {
        for (other, expected) in [
            (entry(3, 5), false),
            (entry(3, 15), false),
            (entry(2, 9), false),
            (entry(4, 11), false),
            (entry(2, 10), true),
            (entry(4, 10), true),
            (entry(4, 5), true),
        ] {
            assert_eq!(exclude_each_other(entry(3, 10), other), expected, "{other}");
        }
    }
}
