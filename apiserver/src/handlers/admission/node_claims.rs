//! Keeps a node from writing into its Node object what belongs to others: a range of addresses, or a WireGuard key.
//!
//! Both checks read all Nodes. They run only for a write that changes the value, which a node does once when its host starts.

use super::PluginRequest;
use crate::resources::status::{ApiError, ApiResult};
use kinds::networking::service_cidr;
use kinds::tree;
use schema::Tree;
use schema::go::quote;
use values::cidr::{self, IpNet};

/// The annotation with the public key of a node, as the routes between nodes read it.
const WIREGUARD_KEY: &str = "kontiki.local/wireguard-key";
/// The length of the prefix that the cluster assigns to a node. A larger range would use up the addresses of later nodes.
const PREFIX_V4: u8 = 24;
const PREFIX_V6: u8 = 64;

pub(super) fn validate(request: &PluginRequest<'_>, node: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !request.is_on("", "nodes", request.sub) {
        return Ok(());
    }

    let Some(name) = access::node::identity(&request.context.user) else {
        return Ok(());
    };

    let old = old.unwrap_or(&Tree::Null);

    match foreign_range(request, node, old).or_else(|| foreign_key(request, node, old)) {
        None => Ok(()),
        Some(why) => {
            let text = format!("node {} is not allowed to use {why}", quote(name));
            Err(ApiError::forbidden(&request.kind.group_resource, name, text))
        }
    }
}

fn foreign_range(request: &PluginRequest<'_>, node: &Tree, old: &Tree) -> Option<String> {
    let wanted = ranges(node);

    if wanted.is_empty() || wanted == ranges(old) {
        return None;
    }

    let refusal = |range: IpNet, why: &str| {
        format!("the pod range {range}, which {why}; leave spec.podCIDR empty, and the cluster assigns one")
    };

    let is_large = |range: &&IpNet| {
        range.prefix_len()
            < if range.addr().is_ipv4() {
                PREFIX_V4
            } else {
                PREFIX_V6
            }
    };

    if let Some(range) = wanted.iter().find(is_large) {
        return Some(refusal(
            *range,
            &format!("is larger than /{PREFIX_V4}, or /{PREFIX_V6} for IPv6"),
        ));
    }

    let objects = request.objects();
    let services = objects.all("networking.k8s.io", "servicecidrs");
    let nodes = objects.all("", "nodes");

    let services = services
        .iter()
        .map(|owner| ("ServiceCIDR", owner, service_ranges(owner)));

    services
        .chain(nodes.iter().map(|owner| ("node", owner, ranges(owner))))
        .find_map(|(kind, owner, taken)| {
            let range = wanted
                .iter()
                .find(|range| taken.iter().any(|taken| cidr::overlap(**range, *taken)))?;

            Some(refusal(
                *range,
                &format!(
                    "overlaps that of {kind} {}",
                    quote(tree::str_at(owner, "metadata.name"))
                ),
            ))
        })
}

/// WireGuard identifies a peer by its key, so a copy would redirect the packets for the node that has the key.
fn foreign_key(request: &PluginRequest<'_>, node: &Tree, old: &Tree) -> Option<String> {
    let wanted = key(node).filter(|wanted| !wanted.is_empty() && key(old) != Some(wanted))?;
    let is_mentioned = |json: &[u8]| std::str::from_utf8(json).is_ok_and(|json| json.contains(wanted));
    let nodes = request.objects().core_where("nodes", "", is_mentioned);

    let owner = tree::str_at(
        nodes.iter().find(|other| key(other) == Some(wanted))?,
        "metadata.name",
    );

    Some(format!(
        "the WireGuard key of node {}; if this host had that name before, delete that node",
        quote(owner)
    ))
}

fn key(node: &Tree) -> Option<&str> {
    node["metadata"]["annotations"][WIREGUARD_KEY].as_str()
}

fn ranges(node: &Tree) -> Vec<IpNet> {
    tree::strings_at(node, "spec.podCIDRs")
        .into_iter()
        .filter_map(|text| cidr::parse(text).ok())
        .collect()
}

fn service_ranges(owner: &Tree) -> Vec<IpNet> {
    service_cidr::ranges(owner)
        .into_iter()
        .map(|(address, length)| cidr::around(address, length))
        .collect()
}
