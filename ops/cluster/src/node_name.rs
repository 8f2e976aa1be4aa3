//! The name of a node that joins. Two hosts with one name would write the same Node object in turn.

use std::net::IpAddr;

use access::seal::Keyring;
use command::failure::{Failure, FailureCode};
use controller_runtime::ResourceType;
use k8s::k8s_openapi::api::core::v1::Node;
use netproxy::views::decoded_host_addresses;
use raft_store::Store;
use values::command_line;

use crate::node::is_ready;

/// Returns the failure of a host with the address `own` that joins as `name`, if another host has this name. A node that is
/// not Ready may be this host before it lost its data or changed its address.
///
/// # Errors
/// The API does not answer the question.
pub async fn taken(
    api: &controller_runtime::Client,
    name: &str,
    own: IpAddr,
) -> Result<Option<Failure>, kube::Error> {
    let known: Node = match api.get(&ResourceType::of::<Node>(), "", name).await {
        Ok(known) => known,
        Err(error) if controller_runtime::failure::is_not_found(&error) => return Ok(None),
        Err(error) => return Err(error),
    };

    Ok(conflict(known, name, own))
}

/// Checks a server whose node has had the name `before`, against the nodes in its own store.
///
/// # Errors
/// Another host has the new name.
pub fn check_renamed(
    store: &Store,
    keyring: &Keyring,
    before: &str,
    (name, address): (&str, IpAddr),
) -> Result<(), Failure> {
    if before == name {
        return Ok(());
    }

    let view = store.view();

    let known = view
        .find("nodes", "", name)
        .and_then(|entry| apiserver::stored::decode(&entry.object, Some(keyring)).ok())
        .and_then(|node| json_tree::from_value(node).ok());

    known
        .and_then(|known| conflict(known, name, address))
        .map_or(Ok(()), Err)?;

    tracing::warn!(
        name,
        before,
        fix = format!(
            "to keep the node, start with --name {before}; otherwise run `{}` and restart the host",
            command_line!("kubectl delete node {}", before)
        ),
        "this server registers a node with another name; the pods and local volumes of the earlier one do not move to it"
    );

    Ok(())
}

fn conflict(known: Node, name: &str, own: IpAddr) -> Option<Failure> {
    let is_ready = is_ready(&known);

    let addresses = known
        .status
        .and_then(|status| status.addresses)
        .unwrap_or_default();

    let address = decoded_host_addresses(&addresses).next();
    let address = address.map_or_else(|| "another host".to_owned(), |address| address.address.clone());

    if !is_ready || address == own.to_string() {
        return None;
    }

    let command = command_line!("kubectl delete node {}", name);
    let failure = Failure::new(
        FailureCode::Conflict,
        format!("the cluster already has a node {name}"),
    )
    .why(format!("the node is Ready and has the address {address}"))
    .fix(format!(
        "choose another name with --name\nif it was this machine: {command}, then start again"
    ));

    Some(failure)
}
