//! Checks from a follower that the API responds at the address of `--vip`. A leader that was started without the flag, or whose
//! network drops the address, does not notice that itself.

use std::net::SocketAddr;
use std::time::Duration;

use kontiki_backup::schedule::is_copy;
use node_problems::{NodeProblem, NodeProblems};
use raft_store::Store;
use tokio::net::TcpStream;

const CHECK_EVERY: Duration = Duration::from_secs(5);
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Without a leader, no server holds the address.
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// Runs for as long as it is polled.
pub(super) async fn run(address: SocketAddr, store: Store, problems: NodeProblems) {
    loop {
        tokio::time::sleep(CHECK_EVERY).await;

        if store.term().is_some() || !store.in_contact(SILENCE_MAX) || is_copy(&store.view()) {
            continue;
        }

        if !matches!(
            tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await,
            Ok(Ok(_))
        ) {
            problems.note(
                NodeProblem::VirtualAddress,
                format_args!("no server responds at {address}"),
            );
        }
    }
}
