//! Finds nameservers that send queries back to this resolver. Such a query circles until a limit ends it.
//!
//! After a query has failed, each nameserver of its domain is asked for a random name. If that name arrives here, the nameserver
//! gets no queries for the domain until a later probe stays away. Without a failure, this module sends nothing.
//!
//! Upstream: `github.com/coredns/coredns/plugin/loop`.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use node_problems::{NodeProblem, NodeProblems};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::forward::exchange;

const PAUSE: Duration = Duration::from_secs(3);
/// How long further failures cause no probe. Names fail all the time for other reasons.
const TRUSTED_FOR: Duration = Duration::from_secs(60);

/// A domain and one of its nameservers.
type DomainServer = (Name, SocketAddr);

#[derive(Debug, Default)]
pub(super) struct LoopDetector {
    state: Mutex<LoopState>,
    suspected: Notify,
}

/// The settings bound the size of both maps.
#[derive(Debug, Default)]
struct LoopState {
    verdicts: BTreeMap<DomainServer, LoopVerdict>,
    /// The names of the probes that are under way, and whether each has come back.
    probes: BTreeMap<Name, bool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LoopVerdict {
    Suspected,
    Looping,
    TrustedSince(Instant),
}

impl LoopDetector {
    /// Records that these nameservers have failed to resolve a name in `domain`.
    pub(super) fn suspect(&self, domain: &Name, servers: &[SocketAddr]) {
        let mut state = self.state();

        for server in servers {
            let key = (domain.clone(), *server);

            let is_due = match state.verdicts.get(&key) {
                None => true,
                Some(LoopVerdict::TrustedSince(since)) => since.elapsed() >= TRUSTED_FOR,
                Some(LoopVerdict::Suspected | LoopVerdict::Looping) => false,
            };

            if is_due {
                state.verdicts.insert(key, LoopVerdict::Suspected);
                self.suspected.notify_one();
            }
        }
    }

    /// Returns those of `servers` that are not known to send the queries for `domain` back.
    pub(super) fn usable(&self, domain: &Name, servers: &[SocketAddr]) -> Vec<SocketAddr> {
        let state = self.state();
        let mut usable = servers.to_vec();

        usable.retain(|server| state.verdicts.get(&(domain.clone(), *server)) != Some(&LoopVerdict::Looping));
        usable
    }

    /// Records the arrival of a query, and returns whether it is one of our probes. Such a query must not be forwarded.
    pub(super) fn catch_probe(&self, name: &Name) -> bool {
        let mut state = self.state();

        let Some(has_returned) = state.probes.get_mut(name) else {
            return false;
        };

        *has_returned = true;
        true
    }

    /// Forgets all verdicts, because the settings have changed.
    pub(super) fn clear(&self) {
        self.state().verdicts.clear();
    }

    /// Probes the suspects and the known loops for as long as it is polled.
    pub(super) async fn watch(&self, problems: &NodeProblems) {
        loop {
            let mut due = self.state().verdicts.clone();
            due.retain(|_, verdict| !matches!(verdict, LoopVerdict::TrustedSince(_)));

            if due.is_empty() {
                self.suspected.notified().await;
                continue;
            }

            join_all(due.keys().map(|route| self.judge(problems, route))).await;
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn judge(&self, problems: &NodeProblems, route: &DomainServer) {
        let (domain, server) = route;
        let is_looping = self.probe(domain, *server).await.unwrap_or(false);
        let mut state = self.state();

        let Some(verdict) = state.verdicts.get_mut(route) else {
            return;
        };

        if !is_looping {
            *verdict = LoopVerdict::TrustedSince(Instant::now());
            return;
        }

        if *verdict != LoopVerdict::Looping {
            tracing::warn!(%server, %domain, "forwarding loop: a nameserver sends queries back to the cluster DNS, leaving it out");
        }

        *verdict = LoopVerdict::Looping;
        problems.note(
            NodeProblem::NameserverLoop,
            format_args!("{server}, for the domain {domain}"),
        );
    }

    /// Whether a query for `server` comes back. `None` if the domain is too long for another label.
    async fn probe(&self, domain: &Name, server: SocketAddr) -> Option<bool> {
        let random = RandomState::new().hash_one(server);
        let name = domain.prepend_label(format!("{random:016x}").as_str()).ok()?;

        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(name.clone(), RecordType::HINFO));
        let query = query.to_vec().ok()?;

        self.state().probes.insert(name.clone(), false);
        exchange(server, &query, true).await;
        self.state().probes.remove(&name)
    }

    fn state(&self) -> MutexGuard<'_, LoopState> {
        self.state.lock()
    }
}
