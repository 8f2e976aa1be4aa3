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

/// The request of a newcomer to become a member. A witness is named in a field of its own, so that a leader of an older version
/// refuses the request instead of admitting a server.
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

/// Checks that a change leaves at least as many servers as witnesses among the voters. The error is the reason for the user.
pub(super) fn check_change(now: &Membership, change: &ChangeMembers<u64, RaftNode>) -> Result<(), String> {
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
pub(super) fn check_room(now: &Membership) -> Result<(), String> {
    let (servers, witnesses) = counts(now);

    if witnesses < servers {
        return Ok(());
    }

    let reason =
        "the cluster would have more witnesses than servers; first add a server, or remove a witness";

    Err(reason.to_owned())
}

/// Checks that the witnesses do not need this member.
pub(super) fn check_removal(now: &Membership, id: u64) -> Result<(), String> {
    let (servers, witnesses) = counts(now);

    if witnesses < servers || is_witness(now, id) || !next_voters(now).contains(&id) {
        return Ok(());
    }

    let reason = if servers == 1 {
        format!(
            "server {id} is the last server, and a witness cannot run a cluster; first add another server"
        )
    } else {
        format!(
            "without server {id} the cluster would have more witnesses than servers; first add another server, or \
             remove a witness"
        )
    };

    Err(reason)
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

    /// Members 1 to 5 are servers, and 7 to 9 witnesses. `12 1` is a change from the voters 1 and 2 to the voter 1.
    fn membership(voters: &str) -> Membership {
        let ids = |set: &str| {
            set.bytes()
                .map(|digit| u64::from(digit - b'0'))
                .collect::<BTreeSet<u64>>()
        };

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

        Membership::new(voters.split(' ').map(ids).collect(), peers).expect("voters that are members")
    }

    #[test]
    fn witnesses_never_outnumber_servers() {
        let add = |id: u64| ChangeMembers::AddVoterIds([id].into());
        let remove = |id: u64| ChangeMembers::RemoveVoters([id].into());

        for (voters, change, refusal) in [
            ("1", add(7), ""),
            ("127", add(8), ""),
            ("17", add(2), ""),
            ("17", add(7), ""),
            ("17", add(8), "more witnesses than servers"),
            ("127", remove(2), ""),
            ("17", remove(7), ""),
            ("17", remove(1), "the last server"),
            ("1278", remove(1), "more witnesses than servers"),
            ("127 17", remove(1), "the last server"),
            ("127 17", remove(2), ""),
            ("127 17", add(8), "more witnesses than servers"),
        ] {
            let found = check_change(&membership(voters), &change)
                .err()
                .unwrap_or_default();

            assert!(
                found.contains(refusal) && found.is_empty() == refusal.is_empty(),
                "{voters} {change:?}: {found}"
            );
        }
    }
}
