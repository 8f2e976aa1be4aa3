//! Compares the states of the members and decides whether one of them is wrong. Pure.
//!
//! While it applies entries, each member records a mark of its state at every 64th index and at the newest one. The
//! leader collects the marks with its heartbeats, and sends all members the newest mark on which a majority of the
//! voters agrees. A member with a different mark for that index has a wrong state. This can be the leader itself.
//!
//! ```text
//! leader     64:a  128:b  130:c              sends  agreed 128:b
//! follower   64:a  128:b  130:c
//! follower   64:a  128:X  129:Y              128:X differs from 128:b: this state is wrong
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use mvcc::{HashForm, Revision, StateHash, StoreState};
use proto::peer as wire;

/// Number of entries between two marks. The newest index is marked too, so that an idle cluster compares its last
/// write.
const INTERVAL: u64 = 64;

/// Number of marks that are kept. Members whose logs are further apart than this many intervals are compared later.
const KEPT: usize = 64;

/// Summary of a state after the log up to an index was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StateMark {
    pub(crate) index: u64,
    revision: Revision,
    compacted: Revision,
    hash: StateHash,
    feature_level: u32,
}

impl StateMark {
    pub(crate) fn of(state: &StoreState, index: u64) -> Self {
        let revision = state.revision();
        let compacted = state.history().oldest();

        Self {
            index,
            revision,
            compacted,
            hash: state.hash(),
            feature_level: state.feature_level(),
        }
    }

    /// Whether every member records a mark at this index.
    pub(crate) fn is_due(index: u64) -> bool {
        index.is_multiple_of(INTERVAL)
    }

    pub(super) fn to_wire(self) -> wire::StateMark {
        wire::StateMark {
            index: self.index,
            revision: self.revision.0,
            compacted: self.compacted.0,
            state_hash: Bytes::copy_from_slice(&self.hash.to_bytes()),
            form: HashForm::at(self.feature_level) as u32,
            feature_level: self.feature_level,
        }
    }

    /// Reads a mark; `None` if its form cannot be compared.
    pub(super) fn read(mark: &wire::StateMark) -> Option<Self> {
        let is_comparable = mark.form == HashForm::at(mark.feature_level) as u32;
        let hash = is_comparable.then(|| StateHash::from_bytes(&mark.state_hash))??;
        let revision = Revision(mark.revision);
        let compacted = Revision(mark.compacted);

        Some(Self {
            index: mark.index,
            revision,
            compacted,
            hash,
            feature_level: mark.feature_level,
        })
    }
}

/// The marks of this member, and those that a leader has received from the others.
#[derive(Debug, Default)]
pub(crate) struct ConsistencyLedger {
    /// Marks at multiples of the interval, in order of index.
    own: VecDeque<StateMark>,
    newest: Option<StateMark>,
    voters: BTreeSet<u64>,
    received: BTreeMap<u64, Vec<StateMark>>,
    /// Members that differ from this one while there is no majority for either state. They have been reported.
    disputed: BTreeSet<u64>,
}

impl ConsistencyLedger {
    /// Adds marks of this member, in order of index.
    pub(crate) fn note(&mut self, marks: &[StateMark], newest: StateMark) {
        for mark in marks {
            assert!(
                StateMark::is_due(mark.index),
                "only multiples of the interval are kept"
            );

            assert!(
                self.own.back().is_none_or(|last| last.index < mark.index),
                "marks are in order of index"
            );

            if self.own.len() == KEPT {
                self.own.pop_front();
            }

            self.own.push_back(*mark);
        }

        let last = self
            .own
            .back()
            .into_iter()
            .chain(&self.newest)
            .map(|mark| mark.index)
            .max();

        assert!(last <= Some(newest.index), "applying never goes back in the log");
        self.newest = Some(newest);
    }

    /// Sets the voters.
    pub(crate) fn set_voters(&mut self, voters: BTreeSet<u64>) {
        self.received.retain(|member, _| voters.contains(member));
        self.voters = voters;
    }

    /// Removes the marks of this member, because its state has been replaced.
    pub(crate) fn begin_again(&mut self) {
        self.own.clear();
        self.newest = None;
    }

    /// The marks that this member sends to the leader.
    pub(super) fn own(&self) -> impl Iterator<Item = StateMark> {
        self.own.back().into_iter().chain(&self.newest).copied()
    }

    /// Replaces the marks that were received from another member. Those of learners are ignored.
    pub(super) fn receive(&mut self, member: u64, marks: Vec<StateMark>) {
        if self.voters.contains(&member) {
            self.received.insert(member, marks);
        }

        assert!(
            self.received.len() <= self.voters.len(),
            "only the marks of voters are kept"
        );
    }

    /// The newest mark on which a majority of the voters agrees.
    pub(super) fn agreed(&self, me: u64) -> Option<StateMark> {
        let candidates = self
            .received
            .values()
            .flatten()
            .chain(self.newest.iter())
            .copied();

        let is_agreed = |mark: &StateMark| 2 * self.supporters(me, mark) > self.voters.len();
        candidates.filter(is_agreed).max_by_key(|mark| mark.index)
    }

    /// Whether this member has a different mark for the index of the agreed one.
    pub(super) fn differs(&self, agreed: &StateMark) -> bool {
        self.own_at(agreed.index).is_some_and(|own| own != agreed)
    }

    /// Members that differ from this one while there is no majority for either state. Each is returned once.
    pub(super) fn disputes(&mut self, me: u64) -> Vec<u64> {
        let contradicts = |marks: &Vec<StateMark>| {
            marks
                .iter()
                .any(|mark| self.differs(mark) && 2 * self.supporters(me, mark) <= self.voters.len())
        };

        let agreed = self.agreed(me).map_or(0, |agreed| agreed.index);
        let is_open = |marks: &Vec<StateMark>| marks.iter().any(|mark| mark.index > agreed);

        let now = self
            .received
            .iter()
            .filter(|(_, marks)| is_open(marks) && contradicts(marks));

        let now: BTreeSet<u64> = now.map(|(member, _)| *member).collect();
        let new = now.difference(&self.disputed).copied().collect();
        self.disputed = now;
        new
    }

    fn supporters(&self, me: u64, mark: &StateMark) -> usize {
        let supports = |voter: &&u64| {
            if **voter == me {
                self.own_at(mark.index) == Some(mark)
            } else {
                self.received.get(voter).is_some_and(|marks| marks.contains(mark))
            }
        };

        self.voters.iter().filter(supports).count()
    }

    fn own_at(&self, index: u64) -> Option<&StateMark> {
        self.newest
            .iter()
            .chain(self.own.iter().rev())
            .find(|mark| mark.index == index)
    }
}

#[cfg(test)]
mod tests {
    use mvcc::{Command, CommandBody, ProposalId, Term, Transaction};

    use super::*;
    use crate::tests::fixture;

    /// The mark at a log index. Equal contents make equal states.
    fn mark(index: u64, content: char) -> StateMark {
        let mut state = StoreState::default();
        let Transaction { operations, .. } = fixture::put("c", &content.to_string());

        let body = CommandBody::Transact(Transaction {
            operations,
            ..Transaction::default()
        });

        state.apply(
            &Command {
                proposal: ProposalId(0),
                feature_level: 0,
                body,
            },
            Term(1),
        );

        StateMark::of(&state, index)
    }

    /// The ledger of member 1 with its own marks, and those that it has received from the members 2, 3 and so on.
    fn ledger(voters: u64, own: &[StateMark], received: &[&[StateMark]]) -> ConsistencyLedger {
        let mut ledger = ConsistencyLedger::default();
        ledger.set_voters((1..=voters).collect());

        if let Some((newest, older)) = own.split_last() {
            ledger.note(older, *newest);
        }

        for (member, marks) in (2..).zip(received) {
            ledger.receive(member, marks.to_vec());
        }

        ledger
    }

    /// What member 1 concludes.
    struct Verdict<'a> {
        agreed: Option<StateMark>,
        /// Whether its own state differs from the agreed one.
        differs: bool,
        /// The members whose difference it reports.
        disputes: &'a [u64],
    }

    #[track_caller]
    fn check(mut ledger: ConsistencyLedger, expected: Verdict<'_>) {
        let agreed = ledger.agreed(1);
        assert_eq!(agreed, expected.agreed);

        let differs = agreed.is_some_and(|agreed| ledger.differs(&agreed));
        assert_eq!(differs, expected.differs);

        assert_eq!(ledger.disputes(1), expected.disputes);
        assert_eq!(ledger.disputes(1), [0; 0], "a difference is reported once");
    }

    #[test]
    fn the_state_of_most_voters_is_correct() {
        check(
            ledger(
                3,
                &[mark(64, 'a'), mark(70, 'b')],
                &[&[mark(64, 'a'), mark(70, 'b')], &[mark(64, 'a'), mark(70, 'b')]],
            ),
            Verdict {
                agreed: Some(mark(70, 'b')),
                differs: false,
                disputes: &[],
            },
        );

        check(
            ledger(
                3,
                &[mark(64, 'a'), mark(70, 'b')],
                &[&[mark(64, 'a'), mark(69, 'z')], &[mark(64, 'a'), mark(68, 'y')]],
            ),
            Verdict {
                agreed: Some(mark(64, 'a')),
                differs: false,
                disputes: &[],
            },
        );

        check(
            ledger(
                3,
                &[mark(64, 'a'), mark(70, 'b')],
                &[&[mark(64, 'x'), mark(70, 'y')], &[mark(64, 'a'), mark(70, 'b')]],
            ),
            Verdict {
                agreed: Some(mark(70, 'b')),
                differs: false,
                disputes: &[],
            },
        );

        check(
            ledger(
                3,
                &[mark(64, 'x'), mark(70, 'y')],
                &[&[mark(64, 'a'), mark(70, 'b')], &[mark(64, 'a'), mark(70, 'b')]],
            ),
            Verdict {
                agreed: Some(mark(70, 'b')),
                differs: true,
                disputes: &[],
            },
        );

        check(
            ledger(
                3,
                &[mark(64, 'a'), mark(128, 'b')],
                &[&[mark(64, 'a'), mark(128, 'b')], &[]],
            ),
            Verdict {
                agreed: Some(mark(128, 'b')),
                differs: false,
                disputes: &[],
            },
        );

        check(
            ledger(1, &[mark(64, 'a')], &[]),
            Verdict {
                agreed: Some(mark(64, 'a')),
                differs: false,
                disputes: &[],
            },
        );
    }

    #[test]
    fn without_a_majority_a_difference_is_only_reported() {
        check(
            ledger(3, &[mark(64, 'a')], &[&[mark(64, 'x')], &[]]),
            Verdict {
                agreed: None,
                differs: false,
                disputes: &[2],
            },
        );

        check(
            ledger(
                2,
                &[mark(64, 'a'), mark(70, 'b')],
                &[&[mark(64, 'a'), mark(70, 'x')]],
            ),
            Verdict {
                agreed: Some(mark(64, 'a')),
                differs: false,
                disputes: &[2],
            },
        );

        check(
            ledger(3, &[mark(64, 'a')], &[&[mark(64, 'x')], &[mark(64, 'y')]]),
            Verdict {
                agreed: None,
                differs: false,
                disputes: &[2, 3],
            },
        );

        check(
            ledger(3, &[mark(64, 'a')], &[&[], &[]]),
            Verdict {
                agreed: None,
                differs: false,
                disputes: &[],
            },
        );

        check(
            ledger(3, &[mark(128, 'a')], &[&[mark(64, 'x')], &[mark(64, 'y')]]),
            Verdict {
                agreed: None,
                differs: false,
                disputes: &[],
            },
        );
    }

    #[test]
    fn marks_of_another_form_are_ignored() {
        let mut received = mark(64, 'a').to_wire();
        assert_eq!(StateMark::read(&received), Some(mark(64, 'a')));
        received.form += 1;
        assert_eq!(StateMark::read(&received), None);

        let short = wire::StateMark {
            state_hash: Bytes::new(),
            ..mark(64, 'a').to_wire()
        };

        assert_eq!(StateMark::read(&short), None);
    }

    #[test]
    fn marks_of_a_replaced_state_are_not_compared() {
        let mut ledger = ledger(3, &[mark(64, 'a'), mark(70, 'b')], &[]);
        ledger.begin_again();
        assert!(!ledger.differs(&mark(64, 'x')));
        assert_eq!(ledger.own().count(), 0);
    }
}
