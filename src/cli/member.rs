//! `kontiki member`: lists, removes and replaces the servers of a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::run;
use kontiki_cluster::peers::members::ReplicationFault;
use kontiki_cluster::peers::{AdminClient, ListedMember, MemberList, MemberRole};
use values::command_line;

pub(super) use super::connection::ConnectionFlags;

#[derive(Debug, Subcommand)]
pub(super) enum MemberVerb {
    /// List the servers: id, name, address, role, whether and since when they are reachable from --server, and how many log
    /// entries they lack.
    List {
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Remove a running or lost server or witness from the cluster. Refused if the remaining servers would have no quorum.
    Remove {
        /// Name, id, address or host of the server.
        member: String,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// Remove a server after a new one has joined and become a voter.
    Replace {
        /// Name, id, address or host of the server to remove.
        member: String,
        /// Name, id, address or host of the new server; start it with `kontiki server --join`.
        #[arg(long)]
        with: String,
        /// Seconds to wait until the new server has joined and caught up.
        #[arg(long, default_value_t = 120)]
        timeout: u64,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// Make another server the leader if --server leads, for example before maintenance.
    TransferLeader {
        #[command(flatten)]
        connection: ConnectionFlags,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum OutputFormat {
    Table,
    Json,
}

impl OutputFormat {
    /// Prints one of the two forms of a result.
    pub(super) fn print(self, json: &json_tree::Value, text: &str) -> Result<(), Failure> {
        if self.is_json() {
            answer(&format!("{json:#}"))
        } else {
            answer(text)
        }
    }

    pub(super) fn is_json(self) -> bool {
        matches!(self, Self::Json)
    }
}

impl MemberVerb {
    pub(super) fn run(self) -> Result<(), Failure> {
        run(async {
            match self {
                Self::List { connection, output } => list(&connection.reading().members()?, output).await,
                Self::Remove { member, connection } => {
                    let members = connection.members()?;
                    let leaving = known(&members.list().await?, &member)?;
                    remove(&members, &leaving).await
                }
                Self::TransferLeader { connection } => {
                    let led = transfer_leader(&connection).await?;

                    answer(if led {
                        "leadership transferred"
                    } else {
                        "this server is not the leader"
                    })
                }
                Self::Replace {
                    member,
                    with,
                    timeout,
                    connection,
                } => {
                    let members = connection.members()?;
                    let leaving = known(&members.list().await?, &member)?;
                    let coming = members.joined(&with, Duration::from_secs(timeout)).await?;

                    if coming.id == leaving.id {
                        return Err(Failure::new(FailureCode::Usage, "a server cannot replace itself"));
                    }

                    if coming.is_witness && !leaving.is_witness {
                        let command = command_line!("kontiki member remove {}", leaving.id.to_string());
                        return Err(
                            Failure::new(FailureCode::Usage, "a witness cannot replace a server")
                                .why("it serves no API and has no keys")
                                .fix(format!("to have one server less: {command}")),
                        );
                    }

                    remove(&members, &leaving).await
                }
            }
        })
    }
}

/// The load balancer of a local cluster leads each request to the next server, so it is repeated until it reaches the leader.
async fn transfer_leader(connection: &ConnectionFlags) -> Result<bool, Failure> {
    const ATTEMPTS_MAX: usize = 30;
    let members = connection.members()?;

    for _ in 0..if connection.local()?.is_some() {
        ATTEMPTS_MAX
    } else {
        1
    } {
        if members.transfer_leader().await? {
            return Ok(true);
        }
    }

    Ok(false)
}

fn known(membership: &MemberList, name: &str) -> Result<ListedMember, Failure> {
    membership.find_one(name)?.cloned().ok_or_else(|| {
        Failure::new(
            FailureCode::NotFound,
            format!("no such server in this cluster: {name}"),
        )
        .fix("list the servers with: kontiki member list")
    })
}

async fn list(members: &AdminClient, output: OutputFormat) -> Result<(), Failure> {
    let membership = members.list().await?;

    match output {
        OutputFormat::Table => answer(&table(&membership)),
        OutputFormat::Json => {
            answer(&serde_json::to_string_pretty(&membership).step("cannot encode the list of servers")?)
        }
    }
}

async fn remove(members: &AdminClient, leaving: &ListedMember) -> Result<(), Failure> {
    let before = members.with_quorum(FailureCode::Conflict).await?;
    members.remove(leaving).await?;

    // The asked server may be the one that has left.
    let after = MemberList {
        members: before
            .members
            .iter()
            .filter(|one| one.id != leaving.id)
            .cloned()
            .collect(),
    };

    if after.voters() == 2 {
        let fix = "join a third server or a witness; to get a token: kontiki token create --role server";

        tracing::warn!(
            fix,
            "two voters are left, and the cluster stops if either of them fails"
        );
    }

    answer(&format!(
        "removed {} {} at {}; {} voting servers{} remain, of which {} may fail",
        leaving.noun(),
        before.handle(leaving),
        leaving.address,
        after.voters() - after.witnesses(),
        and_witnesses(&after),
        after.may_fail().unwrap_or_default(),
    ))
}

/// What follows the number of the voting servers in a sentence.
pub(super) fn and_witnesses(membership: &MemberList) -> String {
    match membership.witnesses() {
        0 => String::new(),
        1 => " and a witness".to_owned(),
        count => format!(" and {count} witnesses"),
    }
}

pub(super) fn table(membership: &MemberList) -> String {
    let row = |member: &ListedMember| {
        let role = match member.role {
            MemberRole::Leader | MemberRole::Voter if member.is_witness => "witness",
            MemberRole::Leader => "leader",
            MemberRole::Voter => "voter",
            MemberRole::Learner => "learner",
        };

        let state = match (member.reachable, member.silent_seconds) {
            (Some(true), _) => answering_state(member.fault).to_owned(),
            (Some(false), Some(seconds)) => format!("unreachable for {seconds}s"),
            (Some(false), None) => "unreachable".to_owned(),
            (None, _) => "unknown".to_owned(),
        };

        let behind = member
            .behind
            .map_or("-".to_owned(), |entries| entries.to_string());

        let name = member.name.clone().unwrap_or("-".to_owned());

        vec![
            member.id.clone(),
            member.address.clone(),
            role.to_owned(),
            state,
            behind,
            name,
        ]
    };

    let mut members: Vec<&ListedMember> = membership.members.iter().collect();

    // Numbers are random. Addresses are also compared as text, because a host name is not a socket address.
    members.sort_by_key(|member| (member.address.parse::<SocketAddr>().ok(), &member.address));

    super::table::table(
        &["ID", "ADDRESS", "ROLE", "STATE", "BEHIND", "NAME"],
        members.into_iter().map(row),
    )
}

fn answering_state(fault: Option<ReplicationFault>) -> &'static str {
    match fault {
        None => "reachable",
        Some(ReplicationFault::Detached) => "reachable, no leader",
        Some(ReplicationFault::Stalled) => "reachable, stalled",
        Some(ReplicationFault::RolledBack) => "reachable, rolled back",
        Some(ReplicationFault::Forked) => "reachable, forked",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_shown_in_columns() {
        let listed = |id: &str, host: u8, role, silent_seconds, behind: Option<u64>| ListedMember {
            id: id.into(),
            name: (host < 13).then(|| format!("host-{host}")),
            address: format!("10.0.0.{host}:6444"),
            role,
            is_witness: host == 9,
            silent_seconds,
            reachable: Some(behind.is_some()),
            behind,
            version: None,
            skew_ms: None,
            fault: None,
        };

        let membership = MemberList {
            members: vec![
                listed("1", 11, MemberRole::Leader, None, Some(0)),
                listed("906", 13, MemberRole::Learner, Some(71), None),
                listed("80224", 9, MemberRole::Voter, Some(0), Some(12)),
            ],
        };

        let expected = "\
ID      ADDRESS          ROLE      STATE                 BEHIND   NAME
80224   10.0.0.9:6444    witness   reachable             12       host-9
1       10.0.0.11:6444   leader    reachable             0        host-11
906     10.0.0.13:6444   learner   unreachable for 71s   -        -";

        assert_eq!(table(&membership), expected);
    }
}
