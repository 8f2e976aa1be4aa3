//! What is left of a cluster: the servers that still run, and the volumes that still have a claim. A command that would split
//! the cluster or delete data asks first.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::directories;
use api_objects::tree::{list_at, str_at};
use apiserver::signing::SERVERS;
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::{Client, ResourceType, failure};
use futures::future::join_all;
use json_tree::Value;
use k8s::k8s_openapi::api::core::v1::PersistentVolume;
use raft_store::{MemberId, MemberInfo};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::joining::servers;

/// How long a host may take to accept a connection. It covers the first repetition of a lost packet.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// How long the API may take to answer for one volume.
const ANSWER_MAX: Duration = Duration::from_secs(15);
/// A name in the certificate of every API server.
const API_NAME: &str = "kubernetes.default.svc";

/// Whether a program accepts connections at `HOST:PORT`.
pub async fn is_listening(address: &str) -> bool {
    matches!(timeout(CONNECT_MAX, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Refuses to make a new cluster from the stopped member `own` while the old one can work. Any program on a peer port counts,
/// because a member that has a later CA could not be told from a stranger.
///
/// # Errors
/// The members that run are a majority, with `own` or without it.
pub async fn need_lost_majority(own: MemberId, members: &[MemberInfo]) -> Result<(), Failure> {
    let voters: Vec<&MemberInfo> = members.iter().filter(|member| member.is_voter).collect();
    let answers = join_all(voters.iter().map(|member| is_listening(&member.address))).await;

    let running: Vec<&MemberInfo> = voters
        .iter()
        .zip(answers)
        .filter_map(|(member, answers)| answers.then_some(*member))
        .collect();

    let is_own = |member: &&MemberInfo| member.id == own;
    let could_start = voters.iter().any(is_own) && !running.iter().any(is_own);

    if running.is_empty() || running.len() + usize::from(could_start) <= voters.len() / 2 {
        return Ok(());
    }

    let addresses: Vec<&str> = running.iter().map(|member| member.address.as_str()).collect();

    Err(Failure::new(FailureCode::Conflict, "the cluster has not lost its majority")
        .why(format!(
            "these members still run, and a recovery would split the cluster in two: {}",
            addresses.join(", ")
        ))
        .fix("start this server, or replace it with `kontiki member remove`; if the others have wrong data, stop them first"))
}

/// The servers that the states of a cluster name, and the CAs by which they are recognized.
#[derive(Default)]
pub struct KnownServers {
    addresses: BTreeSet<String>,
    /// In PEM.
    authorities: BTreeSet<String>,
}

impl KnownServers {
    /// Adds those of one state. `object` reads an object by its resource, namespace and name.
    pub fn add(&mut self, object: &dyn Fn(&str, &str, &str) -> Option<Value>) {
        let published = object("configmaps", "kube-system", SERVERS).unwrap_or_default();
        self.addresses
            .extend(servers::api_addresses(&published).iter().map(ToString::to_string));

        // Backups of 0.5.0 and earlier have addresses only here.
        let endpoints = object("endpoints", "default", "kubernetes").unwrap_or_default();

        for subset in list_at(&endpoints, "subsets") {
            let port = subset["ports"][0]["port"]
                .as_u64()
                .and_then(|port| u16::try_from(port).ok());

            for address in list_at(subset, "addresses") {
                let ip = str_at(address, "ip").parse::<IpAddr>().ok();
                self.addresses
                    .extend(ip.zip(port).map(|pair| SocketAddr::from(pair).to_string()));
            }
        }

        let root = object("configmaps", "kube-system", "kube-root-ca.crt").unwrap_or_default();
        self.authorities
            .extend(root["data"]["ca.crt"].as_str().map(str::to_owned));
    }
}

/// Refuses to restore a cluster while one of its servers runs. Another cluster may have the addresses by now.
///
/// # Errors
/// A server answers with a certificate of this cluster.
pub async fn need_stopped_servers(known: &KnownServers) -> Result<(), Failure> {
    let mut connectors = Vec::new();

    for pem in &known.authorities {
        for authority in access::pki::certificates(pem) {
            let tls = access::pki::client_config(&authority, None).step("cannot use the CA in the backup")?;
            connectors.push(TlsConnector::from(Arc::new(tls)));
        }
    }

    let mut attempts = Vec::new();

    for connector in &connectors {
        for address in &known.addresses {
            attempts.push(async move { is_trusted(connector, API_NAME, address).await.then_some(address) });
        }
    }

    let Some(address) = join_all(attempts).await.into_iter().flatten().next() else {
        return Ok(());
    };

    Err(
        Failure::new(FailureCode::Conflict, "the cluster of this backup still runs")
            .why(format!(
                "its server at {address} answers, and two clusters would act as the same one"
            ))
            .fix("stop all its servers first; for a trial beside it, add --copy"),
    )
}

/// Whether the server at `HOST:PORT` has a certificate for this name that the connector trusts.
pub(crate) async fn is_trusted(connector: &TlsConnector, name: &'static str, address: &str) -> bool {
    let handshake = async {
        let name = ServerName::try_from(name).expect("a valid name");
        connector.connect(name, TcpStream::connect(address).await?).await
    };

    matches!(timeout(CONNECT_MAX, handshake).await, Ok(Ok(_)))
}

/// Whether some of the voters answer, and would be a majority with one more.
pub fn lack_one_vote(answering: usize, voters: usize) -> bool {
    answering > 0 && answering == voters / 2
}

/// The owners of these datasets of a node, each as a part of a sentence.
///
/// # Errors
/// The API does not answer, so any dataset may have an owner.
pub async fn owners_of(client: &Client, datasets: &[Dataset]) -> Result<Vec<String>, Failure> {
    let resource = ResourceType::of::<PersistentVolume>();
    let mut owners = Vec::new();

    for dataset in datasets {
        let what = format!("cannot read the volume {}", dataset.volume);
        let reading = client.get::<Value>(&resource, "", &dataset.volume);

        let volume = match timeout(ANSWER_MAX, reading).await.step(&what)? {
            Err(error) if failure::is_not_found(&error) && !failure::is_unserved(&error) => continue,
            read => read.step(&what)?,
        };

        if Dataset::of(&volume).as_ref() == Some(dataset) {
            owners.extend(owner(&volume));
        }
    }

    Ok(owners)
}

/// The owners of the built-in volumes on the node with this host name.
///
/// # Errors
/// The API does not answer.
pub async fn owners_on(client: &Client, hostname: &str) -> Result<Vec<String>, Failure> {
    let volumes = client
        .list::<Value>(&ResourceType::of::<PersistentVolume>(), "", &[])
        .await
        .step("cannot list the volumes")?;

    let is_there = |volume: &&Value| directories::is_own(volume) && directories::hostname(volume) == hostname;

    Ok(volumes.items.iter().filter(is_there).filter_map(owner).collect())
}

/// The claim of a volume, or the volume itself if it is retained. `None` if it is being deleted with its claim.
fn owner(volume: &Value) -> Option<String> {
    let is_released = str_at(volume, "status.phase") == "Released";

    if is_released && directories::goes_with_claim(volume) {
        return None;
    }

    if is_released || directories::claim_uid(volume).is_empty() {
        return Some(format!("the retained volume {}", str_at(volume, "metadata.name")));
    }

    let namespace = str_at(volume, "spec.claimRef.namespace");
    let name = str_at(volume, "spec.claimRef.name");

    Some(format!("the claim {namespace}/{name}"))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn only_a_volume_that_is_being_deleted_has_no_owner() {
        let claim = json!({"metadata": {"namespace": "shop", "name": "data", "uid": "u"}});

        for (phase, policy, expected) in [
            ("Bound", "Delete", Some("the claim shop/data")),
            ("Released", "Retain", Some("the retained volume pvc-u")),
            ("Released", "Delete", None),
        ] {
            let mut volume =
                api_objects::provisioning::volume(&claim, &json!({"reclaimPolicy": policy}), "n", None);
            volume["status"] = json!({"phase": phase});
            assert_eq!(owner(&volume).as_deref(), expected);
        }
    }

    #[tokio::test]
    async fn a_recovery_needs_a_lost_majority() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap().to_string();

        // The first member is the stopped one. No connection leads to port 0.
        for (are_running, is_allowed) in [
            (&[false][..], true),
            (&[true], false),
            (&[false, false, false], true),
            (&[false, true, false], false),
            (&[false, true, true], false),
            (&[false, true, false, false, false], true),
        ] {
            let member = |(is_running, id): (&bool, u64)| MemberInfo {
                id: MemberId(id),
                address: if *is_running {
                    open.clone()
                } else {
                    "127.0.0.1:0".to_owned()
                },
                is_voter: true,
                is_witness: false,
            };

            let members: Vec<_> = are_running.iter().zip(1..).map(member).collect();
            let result = need_lost_majority(MemberId(1), &members).await;
            assert_eq!(result.is_ok(), is_allowed, "{are_running:?}");
        }
    }
}
