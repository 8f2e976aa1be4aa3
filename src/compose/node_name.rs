//! The name of a node that joins. Two hosts with one name would write the same Node object in turn.

use std::net::IpAddr;

use k8s::k8s_openapi::api::core::v1::Node;
use runtime::Resource;

use super::node::is_ready;
use crate::failure::{Code, Failure};

/// Returns the failure of a host with the address `own` that joins as `name`, if another host has this name. A node that is
/// not Ready may be this host before it lost its data or changed its address.
///
/// # Errors
/// The API does not answer the question.
pub(super) async fn taken(
    api: &runtime::Client,
    name: &str,
    own: IpAddr,
) -> Result<Option<Failure>, kube::Error> {
    let known: Node = match api.get(&Resource::of::<Node>(), "", name).await {
        Ok(known) => known,
        Err(error) if runtime::failure::is_not_found(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    let is_ready = is_ready(&known);
    let addresses = known.status.and_then(|status| status.addresses).unwrap_or_default();
    let address = addresses.into_iter().find(|address| address.type_ == "InternalIP");
    let address = address.map_or_else(|| "another host".to_owned(), |address| address.address);
    if !is_ready || address == own.to_string() {
        return Ok(None);
    }
    let failure = Failure::new(Code::Conflict, format!("the cluster already has a node {name}"))
        .why(format!("the node is Ready and has the address {address}"))
        .fix(format!(
            "choose another name with --name\nif it was this machine: kubectl delete node {name}, then start again"
        ));
    Ok(Some(failure))
}
