//! The members of a cluster as a server lists them, and the changes that an administrator can request.
//!
//! During an upgrade, the command and the server have different versions. So new fields are optional, and no field gets new values.

use std::collections::BTreeMap;
use std::time::Duration;

use apiserver::signing::SERVERS;
use command::failure::{Failure, FailureCode};
use json_tree::Value;
use raft_store::{MemberId, MemberLevel, MembershipError, NoAnswerError, ReplicationState, Store};
use serde::{Deserialize, Serialize};

use super::contacts::LastContact;

const TRANSFER_MAX: Duration = Duration::from_secs(3);

/// The role of a server in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRole {
    /// Accepts writes and replicates them.
    Leader,
    /// Votes, and takes over if the leader fails.
    Voter,
    /// Receives the log, and becomes a voter once it has caught up.
    Learner,
}

/// The reason why a server that answers does not receive the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ReplicationFault {
    /// It has no contact with a leader, or has not caught up since its start.
    Detached,
    /// Heartbeats arrive, but entries do not.
    Stalled,
    /// Its data went back in time, and it has not caught up yet.
    RolledBack,
    /// It and the leader have different writes.
    Forked,
}

/// A server of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedMember {
    /// The server's number, as text because some JSON readers lose digits of large numbers.
    pub id: String,
    /// The name of its node or its host, once it has published one.
    pub name: Option<String>,
    /// `HOST:PORT` at which the other servers reach it.
    pub address: String,
    /// Whether the member leads, votes or only receives the log.
    pub role: MemberRole,
    /// Whether it is a witness. A witness also has one of the roles.
    #[serde(default, rename = "witness", skip_serializing_if = "std::ops::Not::not")]
    pub is_witness: bool,
    /// Seconds since the server last answered the asked one. Absent for the asked server itself, and for a server that
    /// has not answered since the asked one started.
    pub silent_seconds: Option<u64>,
    /// Whether the server answers the asked one. Absent if it was not asked.
    pub reachable: Option<bool>,
    /// Number of log entries that the server lacks compared with the reachable one that has most.
    pub behind: Option<u64>,
    /// The version of its program, if it answers and tells it.
    pub version: Option<String>,
    /// Milliseconds that its clock is ahead of the asked server's, under the same condition.
    pub skew_ms: Option<i64>,
    /// Why it does not receive the log although it answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<ReplicationFault>,
}

/// All servers of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The servers, sorted by number.
    pub members: Vec<ListedMember>,
}

impl ReplicationFault {
    fn of(state: ReplicationState) -> Option<Self> {
        match state {
            ReplicationState::Unspecified | ReplicationState::Replicating => None,
            ReplicationState::Detached => Some(Self::Detached),
            ReplicationState::Stalled => Some(Self::Stalled),
            ReplicationState::RolledBack => Some(Self::RolledBack),
            ReplicationState::Forked => Some(Self::Forked),
        }
    }
}

impl ListedMember {
    /// Whether it answers and receives the log, as far as that is known.
    pub fn replicates(&self) -> bool {
        self.reachable != Some(false) && self.fault.is_none()
    }

    /// The word for it in a sentence.
    pub fn noun(&self) -> &'static str {
        if self.is_witness { "witness" } else { "server" }
    }

    /// The server in a sentence: its name with its address, or its address.
    pub fn label(&self) -> String {
        self.name.as_ref().map_or_else(
            || self.address.clone(),
            |name| format!("{name} ({})", self.address),
        )
    }
}

impl MemberList {
    /// Finds servers by their number, address, name or host. Several servers may run on one host, and have its name.
    pub fn find(&self, name: &str) -> Vec<&ListedMember> {
        let host = |address: &str| {
            address
                .rsplit_once(':')
                .map(|(host, _)| host.trim_matches(['[', ']']).to_owned())
        };

        let is_exact = |member: &&ListedMember| member.id == name || member.address == name;

        if let Some(exact) = self.members.iter().find(is_exact) {
            return vec![exact];
        }

        let is_called = |member: &&ListedMember| {
            [member.name.clone(), host(&member.address)]
                .iter()
                .flatten()
                .any(|own| own == name)
        };

        self.members.iter().filter(is_called).collect()
    }

    /// The only server with this number, address or host, if there is one.
    ///
    /// # Errors
    /// Several servers run on the host.
    pub fn find_one(&self, name: &str) -> Result<Option<&ListedMember>, Failure> {
        let found = self.find(name);

        if found.len() > 1 {
            let ids: Vec<&str> = found.iter().map(|member| &*member.id).collect();

            return Err(Failure::new(
                FailureCode::Conflict,
                format!("{} servers run on {name}", found.len()),
            )
            .why(format!("their ids are {}", ids.join(", ")))
            .fix("give the id of the server; `kontiki member list` shows which one is reachable"));
        }

        Ok(found.first().copied())
    }

    /// The word that selects a server in a command: its name, or its number if it has no name of its own.
    pub fn handle<'a>(&self, member: &'a ListedMember) -> &'a str {
        let is_own = |name: &&str| matches!(self.find(name)[..], [only] if only.id == member.id);
        member.name.as_deref().filter(is_own).unwrap_or(&member.id)
    }

    /// Names a leader only if it can lead. A server remembers the last leader until another one is elected.
    fn without_former_leader(mut self) -> Self {
        let has_quorum = self.reaches_majority();

        for member in self
            .members
            .iter_mut()
            .filter(|member| member.role == MemberRole::Leader)
        {
            if !has_quorum || member.reachable == Some(false) {
                member.role = MemberRole::Voter;
            }
        }

        self
    }

    /// How many more servers may fail; `None` if those that replicate are no quorum.
    pub fn may_fail(&self) -> Option<usize> {
        self.beyond_majority(ListedMember::replicates)
    }

    /// Whether a majority of the voters answers, with or without a leader.
    pub fn reaches_majority(&self) -> bool {
        self.beyond_majority(|member| member.reachable != Some(false))
            .is_some()
    }

    fn beyond_majority(&self, counts: impl Fn(&ListedMember) -> bool) -> Option<usize> {
        let counted = self
            .members
            .iter()
            .filter(|member| member.role != MemberRole::Learner && counts(member));

        counted.count().checked_sub(self.voters() / 2 + 1)
    }

    /// The number of witnesses among the voters.
    pub fn witnesses(&self) -> usize {
        self.members
            .iter()
            .filter(|member| member.is_witness && member.role != MemberRole::Learner)
            .count()
    }

    /// The number of voters, including the leader and the witnesses.
    pub fn voters(&self) -> usize {
        self.members
            .iter()
            .filter(|member| member.role != MemberRole::Learner)
            .count()
    }
}

/// The members of the cluster, with what they have answered.
pub fn membership(store: &Store, asked: Vec<LastContact>) -> MemberList {
    let leader = store.leader();
    let own = store.own_member().map(|member| member.id);

    let most = asked
        .iter()
        .filter_map(|(answer, _)| answer.last_index)
        .max()
        .unwrap_or_default();

    let mut names = names(store);

    let listed = |(answer, since): LastContact| ListedMember {
        name: names.remove(&answer.member.id.to_string()),
        role: match answer.member.is_voter {
            _ if leader == Some(answer.member.id) => MemberRole::Leader,
            true => MemberRole::Voter,
            false => MemberRole::Learner,
        },
        is_witness: answer.member.is_witness,
        silent_seconds: since
            .filter(|_| own != Some(answer.member.id))
            .map(|since| since.as_secs()),
        reachable: Some(answer.supported.is_ok()),
        behind: answer
            .last_index
            .map(|last| behind(last, most, leader == Some(answer.member.id))),
        id: answer.member.id.to_string(),
        address: answer.member.address,
        version: answer.version,
        skew_ms: answer.skew_ms,
        fault: ReplicationFault::of(answer.replication),
    };

    MemberList {
        members: asked.into_iter().map(listed).collect(),
    }
    .without_former_leader()
}

/// The word that selects this server in a command, as [`MemberList::handle`] gives it at any server.
pub fn own_handle(store: &Store) -> Option<String> {
    let silent = |member| {
        (
            MemberLevel {
                member,
                supported: Err(NoAnswerError::NotAsked),
                last_index: None,
                version: None,
                skew_ms: None,
                replication: ReplicationState::Unspecified,
            },
            None,
        )
    };

    let all = membership(store, store.members().into_iter().map(silent).collect());
    let id = store.own_member()?.id.to_string();

    Some(
        all.members
            .iter()
            .find(|member| member.id == id)
            .map_or(&*id, |own| all.handle(own))
            .to_owned(),
    )
}

/// The names that the servers have published, by their numbers. They are known also without a quorum.
pub(crate) fn names(store: &Store) -> BTreeMap<String, String> {
    let Some((stored, _)) = apiserver::stored::own_config_map(&store.view(), SERVERS) else {
        return BTreeMap::new();
    };

    let entries = stored["data"].as_object().into_iter().flatten();

    entries
        .filter_map(|(id, entry)| Some((id.clone(), name_in(entry.as_str()?)?)))
        .collect()
}

/// Advice puts a name into commands, and users who may write the ConfigMap can choose any.
fn name_in(entry: &str) -> Option<String> {
    let entry: Value = serde_json::from_str(entry).ok()?;
    let name = entry["node"].as_str().or(entry["host"].as_str())?;
    is_plain_name(name).then(|| name.to_owned())
}

/// Whether a name is one word for a shell, and not longer than that of a host.
pub(crate) fn is_plain_name(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.len() <= 253
}

/// The servers answer at different moments, so a follower may report an entry that the leader wrote after its own answer.
fn behind(last: u64, most: u64, leads: bool) -> u64 {
    if leads { 0 } else { most - last }
}

pub(super) async fn remove(store: &Store, member: MemberId) -> Result<(), Failure> {
    store.remove(member).await.map_err(|error| match error {
        // The client repeats the request. The member may already be removed by then.
        MembershipError::NotLeader { .. } | MembershipError::Unknown { .. } => {
            Failure::new(FailureCode::Unavailable, error.to_string()).fix("see `kontiki status`")
        }
        _ => Failure::new(FailureCode::Conflict, error.to_string()),
    })
}

/// Transfers leadership to another server. Returns whether this server was the leader.
pub(super) async fn transfer(store: &Store) -> Result<bool, Failure> {
    let leads = store.term().is_some();
    let mut leadership = store.leadership();

    // `hand_over` waits only as long as a server that shuts down can.
    let late = async {
        tokio::time::timeout(TRANSFER_MAX, leadership.wait_for(Option::is_none))
            .await
            .is_ok()
    };

    if leads && !store.hand_over().await && !late.await {
        return Err(Failure::new(
            FailureCode::Conflict,
            "no other voting server took over; see `kontiki member list`",
        ));
    }

    Ok(leads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_found_by_number_address_or_host() {
        let listed = |id: &str, address: &str, role| ListedMember {
            id: id.into(),
            name: Some(if id < "20" {
                format!("n{id}")
            } else {
                "same".to_owned()
            }),
            address: address.into(),
            role,
            is_witness: false,
            silent_seconds: None,
            reachable: None,
            behind: None,
            version: None,
            skew_ms: None,
            fault: None,
        };

        let membership = MemberList {
            members: vec![
                listed("1", "10.0.0.11:6444", MemberRole::Leader),
                listed("18", "[fd00::1]:6444", MemberRole::Voter),
                listed("20", "10.0.0.13:6444", MemberRole::Learner),
                listed("22", "127.0.0.1:6444", MemberRole::Voter),
                listed("24", "127.0.0.1:7444", MemberRole::Voter),
            ],
        };

        for (name, ids) in [
            ("1", vec!["1"]),
            ("10.0.0.11:6444", vec!["1"]),
            ("10.0.0.11", vec!["1"]),
            ("fd00::1", vec!["18"]),
            ("20", vec!["20"]),
            ("127.0.0.1:7444", vec!["24"]),
            ("127.0.0.1", vec!["22", "24"]),
            ("n18", vec!["18"]),
            ("same", vec!["20", "22", "24"]),
            ("10.0.0.1", vec![]),
            ("", vec![]),
        ] {
            let found: Vec<&str> = membership
                .find(name)
                .into_iter()
                .map(|member| &*member.id)
                .collect();

            assert_eq!(found, ids, "{name}");
        }

        let ambiguous = membership
            .find_one("127.0.0.1")
            .expect_err("two servers run there");

        assert!(
            ambiguous.to_string().contains("their ids are 22, 24"),
            "{ambiguous}"
        );

        assert_eq!(membership.voters(), 4);

        assert_eq!(
            [1, 2].map(|index| membership.handle(&membership.members[index])),
            ["n18", "20"]
        );
    }

    #[test]
    fn only_a_server_that_answers_and_has_a_majority_is_the_leader() {
        for (reachable, leads) in [
            ([true, true, false], true),
            ([false, true, true], false),
            ([true, false, false], false),
        ] {
            let member = |(role, reachable)| json_tree::json!({"id": "", "address": "", "role": role, "reachable": reachable});

            let members: Value = ["leader", "voter", "voter"]
                .into_iter()
                .zip(reachable)
                .map(member)
                .collect();

            let membership = MemberList {
                members: json_tree::from_value(members).expect("valid"),
            };

            assert_eq!(
                membership.without_former_leader().members[0].role == MemberRole::Leader,
                leads,
                "{reachable:?}"
            );
        }
    }

    /// Regression test: a server whose disk had gone back in time answered and never caught up, and one server "could fail".
    #[test]
    fn only_servers_that_replicate_may_stand_in_for_another() {
        for (faults, expected) in [
            ([None, None, None], Some(1)),
            ([None, None, Some("rolledBack")], Some(0)),
            ([None, Some("stalled"), Some("forked")], None),
        ] {
            let member = |fault: Option<&str>| json_tree::json!({"id": "", "address": "", "role": "voter", "reachable": true, "fault": fault});
            let members: Value = faults.into_iter().map(member).collect();

            let membership = MemberList {
                members: json_tree::from_value(members).expect("valid"),
            };

            assert_eq!(membership.may_fail(), expected, "{faults:?}");
            assert!(membership.reaches_majority());
        }
    }

    #[test]
    fn a_name_is_a_plain_word() {
        for (entry, name) in [
            (r#"{"node": "a", "host": "b"}"#, Some("a")),
            (r#"{"node": null, "host": "b.example"}"#, Some("b.example")),
            (r#"{"node": null, "names": ["c"]}"#, None),
            (r#"{"node": "a; reboot"}"#, None),
            (r#"{"node": "--server"}"#, None),
        ] {
            assert_eq!(name_in(entry).as_deref(), name, "{entry}");
        }
    }

    #[test]
    fn the_leader_is_never_behind() {
        assert_eq!([behind(7, 8, true), behind(7, 8, false)], [0, 1]);
    }
}
