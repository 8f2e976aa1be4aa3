//! Finds a server that advertises an address which this host has too.
//!
//! The first server has no route to another host, so it takes the address of its default route. On the virtual machines of
//! Vagrant, that address is the same for all, and a packet to it never leaves its host.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use node_problems::{NodeProblem, NodeProblems};
use raft_store::peers::Member;

use crate::config::address::is_primary;
use crate::servers::ServerPool;

const CHECK_EVERY: Duration = Duration::from_secs(5);

/// Records the problem on a worker node, for as long as it is polled. A node that needs a tunnel is in another private network,
/// where an equal address is no mistake.
pub(crate) async fn watch(
    problems: &NodeProblems,
    servers: &ServerPool,
    is_in_same_network: impl Fn() -> bool,
) {
    let mut suspects = Vec::new();

    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let mut found = Vec::new();

        for server in servers.unused() {
            let is_own = server
                .parse()
                .is_ok_and(|address: SocketAddr| is_primary(address.ip()));

            // A server may run on this host.
            if is_own && is_in_same_network() && !servers.is_ready(&server, &mut None).await {
                found.push(server);
            }
        }

        if found == suspects {
            problems.set_and_log(NodeProblem::ServerAddress, &found);
        }

        suspects = found;
    }
}

/// Refuses a server that listens at `bound` and would reach itself in place of every member.
///
/// # Errors
/// The members have addresses of this host, and its port.
pub(crate) fn check_members(
    members: &[Member],
    bound: SocketAddr,
    advertised: IpAddr,
) -> Result<(), Failure> {
    let leads_here = |member: &Member| {
        member.address.parse().is_ok_and(|address: SocketAddr| {
            address.port() == bound.port() && address.ip() != advertised && is_primary(address.ip())
        })
    };

    if !bound.ip().is_unspecified() || members.is_empty() || !members.iter().all(leads_here) {
        return Ok(());
    }

    Err(
        Failure::new(FailureCode::Conflict, "cannot reach the servers of the cluster")
            .why(format!(
                "a server advertises {}, and this host has that address too",
                members[0].address
            ))
            .fix(NodeProblem::ServerAddress.fix()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_does_not_ask_itself_for_admission() {
        for (member, bound, is_refused) in [
            ("127.0.0.1:6444", "0.0.0.0:6444", true),
            ("127.0.0.1:7444", "0.0.0.0:6444", false),
            ("127.0.0.1:6444", "127.0.0.2:6444", false),
            ("192.0.2.1:6444", "0.0.0.0:6444", false),
        ] {
            let members = [Member {
                id: 1,
                address: member.to_owned(),
                is_witness: false,
            }];

            let result = check_members(&members, bound.parse().unwrap(), [192, 0, 2, 9].into());

            assert_eq!(result.is_err(), is_refused, "{member} {bound}");
        }
    }
}
