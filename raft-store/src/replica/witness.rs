//! The rules for witnesses: members that vote and keep the whole log, but serve no clients. Pure.
//!
//! There are never more voting witnesses than voting servers. Every quorum therefore has a server, to which a witness that has won
//! an election can hand over. docs/decisions/0017-witness.md has the reasons.

use std::collections::BTreeSet;

use openraft::ChangeMembers;
use proto::peer as wire;
use proto::store as stored;

use super::transport::PeerRequest;
use super::types::{Membership, RaftNode};

/// The reason why a change would leave more witnesses than servers among the voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum WitnessRuleError {
    #[error("the cluster would have more witnesses than servers; first add a server, or remove a witness")]
    TooManyWitnesses,
    #[error("server {id} is the last server, and a witness cannot run a cluster; first add another server")]
    LastServer { id: u64 },
    #[error(
        "without server {id} the cluster would have more witnesses than servers; first add another server, or \
         remove a witness"
    )]
    TooFewServers { id: u64 },
}

/// The request of a newcomer to become a member. A witness is named in a field of its own.
pub fn admission(envelope: wire::Envelope, newcomer: stored::Member) -> PeerRequest {
    let (member, witness) = if newcomer.is_witness {
        (None, Some(newcomer))
    } else {
        (Some(newcomer), None)
    };

    PeerRequest::Admit(wire::AdmitRequest {
        envelope: Some(envelope),
        member,
        witness,
    })
}

/// The word for a member in messages.
pub(super) fn role(is_witness: bool) -> &'static str {
    if is_witness { "witness" } else { "server" }
}

/// Checks that a change leaves at least as many servers as witnesses among the voters.
pub(super) fn check_change(
    now: &Membership,
    change: &ChangeMembers<u64, RaftNode>,
) -> Result<(), WitnessRuleError> {
    match change {
        ChangeMembers::AddVoterIds(ids) => {
            let voters = next_voters(now);
            let is_new = |id: &u64| is_witness(now, *id) && !voters.contains(id);

            if ids.iter().any(is_new) {
                check_room(now)
            } else {
                Ok(())
            }
        }
        ChangeMembers::RemoveVoters(ids) => ids.iter().try_for_each(|id| check_removal(now, *id)),
        _ => Ok(()),
    }
}

/// Checks that one more witness may vote.
pub(super) fn check_room(now: &Membership) -> Result<(), WitnessRuleError> {
    let (servers, witnesses) = counts(now);

    if witnesses < servers {
        return Ok(());
    }

    Err(WitnessRuleError::TooManyWitnesses)
}

/// Checks that the witnesses do not need this member.
pub(super) fn check_removal(now: &Membership, id: u64) -> Result<(), WitnessRuleError> {
    let (servers, witnesses) = counts(now);

    if witnesses < servers || is_witness(now, id) || !next_voters(now).contains(&id) {
        return Ok(());
    }

    if servers == 1 {
        Err(WitnessRuleError::LastServer { id })
    } else {
        Err(WitnessRuleError::TooFewServers { id })
    }
}

/// The voters after the change that is in progress.
fn next_voters(now: &Membership) -> BTreeSet<u64> {
    now.get_joint_config().last().cloned().unwrap_or_default()
}

/// The numbers of servers and witnesses among [`next_voters`].
fn counts(now: &Membership) -> (usize, usize) {
    let voters = next_voters(now);
    let witnesses = voters.iter().filter(|id| is_witness(now, **id)).count();
    (voters.len() - witnesses, witnesses)
}

pub(super) fn is_witness(now: &Membership, id: u64) -> bool {
    now.get_node(&id).is_some_and(|peer| peer.is_witness)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Members 1 to 5 are servers, and 7 to 9 witnesses. Two sets of voters are a change from the first to the second.
    fn membership(voter_sets: &[&[u64]]) -> Membership {
        let peers: BTreeMap<u64, RaftNode> = (1..=9)
            .map(|id| {
                (
                    id,
                    RaftNode {
                        address: String::new(),
                        is_witness: id >= 7,
                    },
                )
            })
            .collect();

        let voter_sets = voter_sets
            .iter()
            .map(|voters| voters.iter().copied().collect())
            .collect();

        Membership::new(voter_sets, peers).expect("voters that are members")
    }

    #[test]
    fn witnesses_never_outnumber_servers() {
        let add = |id: u64| ChangeMembers::AddVoterIds([id].into());
        let remove = |id: u64| ChangeMembers::RemoveVoters([id].into());

        let too_many_witnesses = Err(WitnessRuleError::TooManyWitnesses);
        let last_server = Err(WitnessRuleError::LastServer { id: 1 });
        let too_few_servers = Err(WitnessRuleError::TooFewServers { id: 1 });

        let check = |voter_sets: &[&[u64]], change, expected| {
            let found = check_change(&membership(voter_sets), &change);
            assert_eq!(found, expected, "{voter_sets:?} {change:?}");
        };

        check(&[&[1]], add(7), Ok(()));
        check(&[&[1, 2, 7]], add(8), Ok(()));
        check(&[&[1, 7]], add(2), Ok(()));
        check(&[&[1, 7]], add(7), Ok(()));
        check(&[&[1, 7]], add(8), too_many_witnesses);

        check(&[&[1, 2, 7]], remove(2), Ok(()));
        check(&[&[1, 7]], remove(7), Ok(()));
        check(&[&[1, 7]], remove(1), last_server);
        check(&[&[1, 2, 7, 8]], remove(1), too_few_servers);

        let while_removing_2: &[&[u64]] = &[&[1, 2, 7], &[1, 7]];
        check(while_removing_2, remove(1), last_server);
        check(while_removing_2, remove(2), Ok(()));
        check(while_removing_2, add(8), too_many_witnesses);
    }
}
