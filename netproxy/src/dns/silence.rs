//! Finds out whether nameservers are silent. One query without a reply does not show that, because the servers of its domain
//! may be slow. So the nameservers are then asked for the root zone until they reply. Otherwise, this module sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use node_problems::{NodeProblem, NodeProblems};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::forward::exchange;

const PAUSE: Duration = Duration::from_secs(3);
/// A recursive query for the nameservers of the root zone. Any reply counts, also a refusal.
const QUERY: [u8; 17] = [0x4b, 0x54, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1];

/// The lists of nameservers that queries were sent to. The settings bound their number.
#[derive(Debug, Default)]
pub(super) struct NameserverHealth {
    lists: Mutex<NameserverLists>,
    suspected: Notify,
}

#[derive(Debug, Default)]
struct NameserverLists {
    /// Those that have ever replied.
    known: BTreeSet<Vec<SocketAddr>>,
    /// Those that have not replied since a query failed, and whether they had replied before.
    suspects: BTreeMap<Vec<SocketAddr>, bool>,
}

impl NameserverHealth {
    /// Records the result of a query.
    pub(super) fn note(&self, servers: &[SocketAddr], has_reply: bool) {
        let mut lists = self.lists();
        let is_known = lists.known.contains(servers);

        if has_reply {
            lists.suspects.remove(servers);
            lists.known.extend((!is_known).then(|| servers.to_vec()));
        } else if !servers.is_empty() {
            lists.suspects.insert(servers.to_vec(), is_known);
            self.suspected.notify_one();
        }
    }

    /// Counts the silence of new nameservers as a loss if those that they replace have replied.
    pub(super) fn replace(&self, earlier: &[SocketAddr], servers: &[SocketAddr]) {
        let mut lists = self.lists();

        if lists.known.contains(earlier) {
            lists.known.insert(servers.to_vec());
        }
    }

    /// Forgets the lists for which `is_used` is false.
    pub(super) fn retain(&self, is_used: impl Fn(&[SocketAddr]) -> bool) {
        let mut lists = self.lists();
        lists.known.retain(|servers| is_used(servers));
        lists.suspects.retain(|servers, _| is_used(servers));
    }

    /// Asks the suspects for as long as it is polled.
    pub(super) async fn watch(&self, problems: &NodeProblems) {
        loop {
            let suspects = self.lists().suspects.clone();

            if suspects.is_empty() {
                self.suspected.notified().await;
                continue;
            }

            join_all(
                suspects
                    .iter()
                    .map(|(servers, is_known)| self.ask(problems, servers, *is_known)),
            )
            .await;

            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask(&self, problems: &NodeProblems, servers: &[SocketAddr], is_known: bool) {
        let replies = join_all(servers.iter().map(|server| responds(*server))).await;

        if replies.contains(&true) {
            return self.note(servers, true);
        }

        let problem = if is_known {
            NodeProblem::NameserversLost
        } else {
            NodeProblem::NameserversSilent
        };

        problems.note(
            problem,
            servers
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", "),
        );
    }

    fn lists(&self) -> MutexGuard<'_, NameserverLists> {
        self.lists.lock()
    }
}

/// Whether a nameserver replies at all.
pub(super) async fn responds(server: SocketAddr) -> bool {
    exchange(server, &QUERY, true).await.is_some()
}
