//! Logs what happens to the cluster: servers that join and leave, new leaders, and the loss and return of the quorum.

use std::time::Duration;

use raft_store::{MemberId, MemberInfo, ReplicationState, Store};

/// How often a server of several looks for a change.
const INTERVAL: Duration = Duration::from_secs(1);

/// The state of the cluster as one of its servers knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct MembershipView {
    members: Vec<MemberInfo>,
    leader: Option<MemberId>,
    /// Whether this server, or a quorum if it leads, receives the log.
    has_quorum: bool,
}

/// A change of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MembershipEvent {
    Joined(MemberInfo),
    Promoted(MemberInfo),
    Moved(MemberInfo),
    Left(MemberInfo),
    LeaderElected(MemberId),
    QuorumLost,
    QuorumRestored,
}

impl MembershipView {
    fn of(store: &Store) -> Self {
        Self {
            members: store.members(),
            leader: store.leader(),
            has_quorum: store.replication() == ReplicationState::Replicating,
        }
    }

    /// The changes since an earlier state. A leader that is temporarily unknown is not a change.
    fn events_since(&self, before: &Self) -> Vec<MembershipEvent> {
        let known = |members: &[MemberInfo], id| members.iter().find(|member| member.id == id).cloned();

        let joined = self
            .members
            .iter()
            .filter_map(|member| match known(&before.members, member.id) {
                None => Some(MembershipEvent::Joined(member.clone())),
                Some(earlier) if member.is_voter && !earlier.is_voter => {
                    Some(MembershipEvent::Promoted(member.clone()))
                }
                Some(earlier) if member.address != earlier.address => {
                    Some(MembershipEvent::Moved(member.clone()))
                }
                Some(_) => None,
            });

        let left = before
            .members
            .iter()
            .filter(|member| known(&self.members, member.id).is_none());

        let led = self
            .leader
            .filter(|_| self.leader != before.leader)
            .map(MembershipEvent::LeaderElected);

        let quorum = match (before.has_quorum, self.has_quorum) {
            (true, false) => Some(MembershipEvent::QuorumLost),
            (false, true) => Some(MembershipEvent::QuorumRestored),
            _ => None,
        };

        joined
            .chain(left.cloned().map(MembershipEvent::Left))
            .chain(led)
            .chain(quorum)
            .collect()
    }
}

impl MembershipEvent {
    fn log(&self) {
        match self {
            Self::Joined(MemberInfo {
                id,
                address,
                is_voter,
                is_witness: true,
            }) => {
                tracing::info!(witness = %id, %address, voter = is_voter, "witness joined the cluster");
            }
            Self::Promoted(MemberInfo {
                id,
                address,
                is_witness: true,
                ..
            }) => {
                tracing::info!(witness = %id, %address, "witness became a voter");
            }
            Self::Left(MemberInfo {
                id,
                address,
                is_witness: true,
                ..
            }) => {
                tracing::info!(witness = %id, %address, "witness left the cluster");
            }
            Self::Joined(MemberInfo {
                id,
                address,
                is_voter,
                ..
            }) => {
                tracing::info!(server = %id, %address, voter = is_voter, "server joined the cluster");
            }
            Self::Promoted(MemberInfo { id, address, .. }) => {
                tracing::info!(server = %id, %address, "server became a voter");
            }
            Self::Moved(MemberInfo { id, address, .. }) => {
                tracing::info!(server = %id, %address, "server has another address");
            }
            Self::Left(MemberInfo { id, address, .. }) => {
                tracing::info!(server = %id, %address, "server left the cluster");
            }
            Self::LeaderElected(id) => tracing::info!(server = %id, "leader elected"),
            Self::QuorumLost => tracing::info!("quorum lost, refusing writes"),
            Self::QuorumRestored => tracing::info!("quorum restored, accepting writes"),
        }
    }
}

/// Logs every change. Never returns.
pub(super) async fn log(store: Store) {
    let mut membership = store.membership();

    // The state at the start is not a change, except that a restarted server first has to find the quorum.
    let mut before = MembershipView {
        leader: None,
        ..MembershipView::of(&store)
    };

    loop {
        if before.members.len() > 1 {
            tokio::time::sleep(INTERVAL).await;
        } else {
            // A server that is alone has nothing to log. The sender lives as long as `store`.
            let _ = membership.changed().await;
        }

        let mut now = MembershipView::of(&store);
        now.events_since(&before).iter().for_each(MembershipEvent::log);
        now.leader = now.leader.or(before.leader);
        before = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(voters: &[u64], learners: &[u64], leader: Option<u64>, has_quorum: bool) -> MembershipView {
        let member = |id: &u64, is_voter| MemberInfo {
            id: MemberId(*id),
            address: format!("server-{id}"),
            is_voter,
            is_witness: false,
        };

        let voters = voters.iter().map(|id| member(id, true));

        let members = voters
            .chain(learners.iter().map(|id| member(id, false)))
            .collect();

        MembershipView {
            members,
            leader: leader.map(MemberId),
            has_quorum,
        }
    }

    #[test]
    fn each_change_is_one_event() {
        let before = cluster(&[1], &[2], Some(1), true);

        let member = |id, is_voter| MemberInfo {
            id: MemberId(id),
            address: format!("server-{id}"),
            is_voter,
            is_witness: false,
        };

        for (now, events) in [
            (cluster(&[1], &[2], Some(1), true), vec![]),
            (
                cluster(&[1, 2], &[], Some(1), true),
                vec![MembershipEvent::Promoted(member(2, true))],
            ),
            (
                cluster(&[1], &[2, 4], Some(1), true),
                vec![MembershipEvent::Joined(member(4, false))],
            ),
            (
                cluster(&[1], &[], Some(1), true),
                vec![MembershipEvent::Left(member(2, false))],
            ),
            (
                cluster(&[1], &[2], Some(2), true),
                vec![MembershipEvent::LeaderElected(MemberId(2))],
            ),
            (
                cluster(&[1], &[2], None, false),
                vec![MembershipEvent::QuorumLost],
            ),
        ] {
            assert_eq!(now.events_since(&before), events, "{now:?}");
        }

        let lost = cluster(&[1], &[2], None, false);

        assert_eq!(
            before.events_since(&lost),
            [
                MembershipEvent::LeaderElected(MemberId(1)),
                MembershipEvent::QuorumRestored
            ]
        );
    }
}
