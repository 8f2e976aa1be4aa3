//! Refuses to delete the data of a host that its cluster still needs: the only copy of a volume, or a vote for the quorum.

use std::io::ErrorKind;
use std::path::Path;

use api_objects::datasets::Dataset;
use api_objects::directories::ROOT;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::Client;
use kontiki_cluster::administration::AdminAccess;
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::config::own_url;
use kontiki_cluster::peers::{AdminClient, ListedMember, MemberList, MemberRole};
use kontiki_cluster::server_url::server_of;
use kontiki_cluster::{remains, witness, worker};
use raft_store::StoppedMember;
use values::command_line;

const KEEP: &str = "to remove only the program, add --keep-data; the data is then yours to delete";

/// `data_dir` is the data directory of the server, worker node or witness on this host.
pub(super) async fn check(data_dir: &Path, settings: &HostSettings) -> Result<(), Failure> {
    let dir = data_dir.join("server");
    let mut server = None;

    if dir.exists() {
        server = running_server(&dir, &own_url::find(data_dir, settings)).await;
    }

    check_volumes(data_dir, server.as_deref()).await?;
    check_witness(&data_dir.join(witness::FOLDER)).await?;

    match server {
        Some(server) => check_quorum(&dir, &server).await,
        None => Ok(()),
    }
}

/// `HOST:PORT` of the API of this server, or if it is stopped of another one. Servers usually have the same port.
async fn running_server(dir: &Path, own_url: &str) -> Option<String> {
    let own = server_of(own_url).ok()?;

    if remains::is_listening(&own).await {
        return Some(own);
    }

    let (_, port) = own.rsplit_once(':')?;
    let members = StoppedMember::open(dir).ok()?.members();

    for member in members.iter().filter(|member| !member.is_witness) {
        let (host, _) = member.address.rsplit_once(':')?;
        let address = format!("{host}:{port}");

        if remains::is_listening(&address).await {
            return Some(address);
        }
    }

    None
}

async fn check_volumes(data_dir: &Path, server: Option<&str>) -> Result<(), Failure> {
    let datasets = datasets(Path::new(ROOT)).step(&format!("cannot read {ROOT}"))?;

    if datasets.is_empty() {
        return Ok(());
    }

    let asking = async {
        let client = match server {
            Some(server) => AdminAccess::read(&data_dir.join("server"), vec![server.to_owned()])?.client(),
            None if data_dir.join("agent").exists() => worker::node_client(&data_dir.join("agent"))?.1,
            None => return Err(Failure::new(FailureCode::Unavailable, "no server answers")),
        };

        remains::owners_of(&Client::new(client), &datasets).await
    };

    let owners = asking.await.map_err(|failure| {
        Failure::new(
            FailureCode::Conflict,
            format!("cannot tell whether the volumes in {ROOT} are still needed"),
        )
        .why(failure.summary())
        .fix(format!(
            "start a server of the cluster, and repeat the command\n{KEEP}"
        ))
    })?;

    if owners.is_empty() {
        return Ok(());
    }

    Err(Failure::new(FailureCode::Conflict, "this host still has volumes")
        .why(format!("it has the only data of {}", owners.join(", ")))
        .fix(format!(
            "while its service runs, move them with `kontiki volume move --from-node NODE`, or delete their claims\n{KEEP}"
        )))
}

/// The data that pods may get. The names of deleted and replaced data begin with a dot.
fn datasets(root: &Path) -> std::io::Result<Vec<Dataset>> {
    let entries = match std::fs::read_dir(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut datasets = Vec::new();

    for entry in entries {
        datasets.extend(Dataset::parse(&entry?.file_name().to_string_lossy()));
    }

    Ok(datasets)
}

async fn check_witness(dir: &Path) -> Result<(), Failure> {
    if !witness::decides_quorum(dir).await? {
        return Ok(());
    }

    Err(Failure::new(FailureCode::Conflict, "the servers need this witness")
        .why("without its data, those that answer are no majority, and the cluster stops")
        .fix(format!(
            "start or replace the lost server first; to delete the whole cluster, stop the other servers\n{KEEP}"
        )))
}

async fn check_quorum(dir: &Path, server: &str) -> Result<(), Failure> {
    let Ok(own) = std::fs::read_to_string(dir.join("member")) else {
        return Ok(());
    };

    let asking = async {
        AdminClient::with_token_file(&format!("https://{server}"), &dir.join("join-token"))?
            .list()
            .await
    };

    // A cluster that refuses the token of this host has no use for its vote.
    let members = match asking.await {
        Err(failure) if failure.code() == FailureCode::Permission as u8 => return Ok(()),
        listed => listed
            .map_err(|failure| failure.fix(format!("stop this server, or repeat the command\n{KEEP}")))?,
    };

    if !decides_quorum(&members, own.trim()) {
        return Ok(());
    }

    let command = command_line!("kontiki member remove {}", own.trim());

    Err(
        Failure::new(FailureCode::Conflict, "the other servers need this one")
            .why("without its data, those that answer are no majority, and the cluster stops")
            .fix(format!(
                "while it runs, remove the lost servers from the cluster, and then this one: {command}\n\
             to delete the whole cluster, stop the other servers\n{KEEP}"
            )),
    )
}

/// Whether other members still answer, and have a majority only with this one.
fn decides_quorum(members: &MemberList, own: &str) -> bool {
    let voters = || {
        members
            .members
            .iter()
            .filter(|member| member.role != MemberRole::Learner)
    };
    let is_own = |member: &ListedMember| member.id == own;
    let others = voters()
        .filter(|member| !is_own(member) && member.replicates())
        .count();

    voters().any(is_own) && remains::lack_one_vote(others, members.voters())
}

#[test]
fn a_server_is_needed_if_the_others_have_a_majority_only_with_it() {
    for (answers, is_needed) in [
        (&[true][..], false),
        (&[true, true], true),
        (&[true, true, true], false),
        (&[true, true, false], true),
        (&[false, true, false], true),
        (&[true, false, false], false),
    ] {
        let member = |(answers, id): (&bool, u8)| {
            let member = json_tree::json!({"id": id.to_string(), "address": "a", "role": "voter", "reachable": answers});
            json_tree::from_value(member).unwrap()
        };

        let members = MemberList {
            members: answers.iter().zip(1..).map(member).collect(),
        };

        assert_eq!(decides_quorum(&members, "1"), is_needed, "{answers:?}");
        assert!(!decides_quorum(&members, "removed"));
    }
}
