//! `kontiki member`: lists, removes and replaces the servers of a cluster.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use super::answer;
use crate::compose::{Administration, Listed, Members, Membership, Role, run, server_of};
use crate::failure::{Code, Failure, Step};

#[derive(Debug, Subcommand)]
pub(super) enum Member {
    /// List the servers: id, address, role, whether and since when they are reachable from --server, and how many log
    /// entries they lack.
    List {
        #[command(flatten)]
        connection: Connection,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
    /// Remove a running or lost server from the cluster. Refused if the remaining servers would have no quorum.
    Remove {
        /// Id, address or host of the server.
        member: String,
        #[command(flatten)]
        connection: Connection,
    },
    /// Remove a server after a new one has joined and become a voter.
    Replace {
        /// Id, address or host of the server to remove.
        member: String,
        /// Id, address or host of the new server; start it with `kontiki server --join`.
        #[arg(long)]
        with: String,
        /// Seconds to wait until the new server has joined and caught up.
        #[arg(long, default_value_t = 120)]
        timeout: u64,
        #[command(flatten)]
        connection: Connection,
    },
    /// Make another server the leader if --server leads, for example before maintenance.
    TransferLeader {
        #[command(flatten)]
        connection: Connection,
    },
}

/// The server to ask, and the token that authenticates the request.
#[derive(Debug, Args)]
pub(super) struct Connection {
    /// URL of any server of the cluster.
    #[arg(long, default_value = "https://127.0.0.1:6443", value_name = "URL")]
    server: String,
    /// Data directory of a server on this host; the join token is read from it.
    #[arg(long, default_value = "/var/lib/kontiki")]
    pub(super) data_dir: PathBuf,
    /// File that contains the join token, if it is not in --data-dir.
    #[arg(long, env = "KONTIKI_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Output {
    Table,
    Json,
}

impl Output {
    /// Prints one of the two forms of a result.
    pub(super) fn print(self, json: &serde_json::Value, text: &str) -> Result<(), Failure> {
        if self.is_json() { answer(&format!("{json:#}")) } else { answer(text) }
    }

    pub(super) fn is_json(self) -> bool {
        matches!(self, Self::Json)
    }
}

impl Member {
    pub(super) fn run(self) -> Result<(), Failure> {
        run(async {
            match self {
                Self::List { connection, output } => list(&connection.members()?, output).await,
                Self::Remove { member, connection } => {
                    let members = connection.members()?;
                    let leaving = known(&members.list().await?, &member)?;
                    remove(&members, &leaving).await
                }
                Self::TransferLeader { connection } => {
                    let led = connection.members()?.transfer_leader().await?;
                    answer(if led { "leadership transferred" } else { "this server is not the leader" })
                }
                Self::Replace { member, with, timeout, connection } => {
                    let members = connection.members()?;
                    let leaving = known(&members.list().await?, &member)?;
                    let coming = members.joined(&with, Duration::from_secs(timeout)).await?;
                    if coming.id == leaving.id {
                        return Err(Failure::new(Code::Usage, "a server cannot replace itself"));
                    }
                    remove(&members, &leaving).await
                }
            }
        })
    }
}

impl Connection {
    /// An API client with the keys of the administrator from the data directory.
    pub(super) fn client(&self) -> Result<runtime::Client, Failure> {
        Ok(runtime::Client::new(
            Administration::read(&self.data_dir.join("server"), vec![server_of(&self.server)?])?.client(),
        ))
    }

    /// The same for the commands that use the JSON of the API.
    pub(super) fn api(&self) -> Result<super::api::Api, Failure> {
        super::api::Api::administrator(
            &format!("https://{}", server_of(&self.server)?),
            &self.data_dir.join("server"),
        )
    }

    pub(super) fn members(&self) -> Result<Members, Failure> {
        let token = self.token_file.clone().unwrap_or_else(|| self.data_dir.join("server/join-token"));
        Members::at(&self.server, &token)
    }
}

fn known(membership: &Membership, name: &str) -> Result<Listed, Failure> {
    membership.find_one(name)?.cloned().ok_or_else(|| {
        Failure::new(Code::NotFound, format!("no such server in this cluster: {name}"))
            .fix("list the servers with: kontiki member list")
    })
}

async fn list(members: &Members, output: Output) -> Result<(), Failure> {
    let membership = members.list().await?;
    match output {
        Output::Table => answer(&table(&membership)),
        Output::Json => {
            answer(&serde_json::to_string_pretty(&membership).step("cannot encode the list of servers")?)
        }
    }
}

async fn remove(members: &Members, leaving: &Listed) -> Result<(), Failure> {
    members.remove(leaving).await?;
    let voters = members.list().await?.voters();
    answer(&format!(
        "removed server {} at {}; {voters} voting servers remain, of which {} may fail",
        leaving.id,
        leaving.address,
        voters.saturating_sub(1) / 2,
    ))
}

pub(super) fn table(membership: &Membership) -> String {
    let row = |member: &Listed| {
        let role = match member.role {
            Role::Leader => "leader",
            Role::Voter => "voter",
            Role::Learner => "learner",
        };
        let state = match (member.reachable, member.silent_seconds) {
            (Some(true), _) => "reachable".to_owned(),
            (Some(false), Some(seconds)) => format!("unreachable for {seconds}s"),
            (Some(false), None) => "unreachable".to_owned(),
            (None, _) => "unknown".to_owned(),
        };
        let behind = member.behind.map_or("-".to_owned(), |entries| entries.to_string());
        [member.id.clone(), member.address.clone(), role.to_owned(), state, behind]
    };
    let head = ["ID", "ADDRESS", "ROLE", "STATE", "BEHIND"].map(str::to_owned);
    let mut members: Vec<&Listed> = membership.members.iter().collect();
    // Numbers are random. Addresses are also compared as text, because a host name is not a socket address.
    members.sort_by_key(|member| (member.address.parse::<SocketAddr>().ok(), &member.address));
    let rows: Vec<[String; 5]> = [head].into_iter().chain(members.into_iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or_default();
    let widths = [width(0), width(1), width(2), width(3)];
    let line = |[id, address, role, state, behind]: &[String; 5]| {
        let [one, two, three, four] = widths;
        format!("{id:<one$}   {address:<two$}   {role:<three$}   {state:<four$}   {behind}")
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_shown_in_columns() {
        let listed = |id: &str, host: u8, role, silent_seconds, behind: Option<u64>| Listed {
            id: id.into(),
            address: format!("10.0.0.{host}:6444"),
            role,
            silent_seconds,
            reachable: Some(behind.is_some()),
            behind,
            version: None,
            skew_ms: None,
        };
        let membership = Membership {
            members: vec![
                listed("1", 11, Role::Leader, None, Some(0)),
                listed("906", 13, Role::Learner, Some(71), None),
                listed("80224", 9, Role::Voter, Some(0), Some(12)),
            ],
        };
        let expected = "\
ID      ADDRESS          ROLE      STATE                 BEHIND
80224   10.0.0.9:6444    voter     reachable             12
1       10.0.0.11:6444   leader    reachable             0
906     10.0.0.13:6444   learner   unreachable for 71s   -";
        assert_eq!(table(&membership), expected);
    }
}
