//! Decides which servers are endpoints of the `kubernetes` Service: the voters that respond, without witnesses.
//!
//! The leader hears from every member several times per second. A member that has been silent for 15 seconds, the
//! lifetime of the lease that upstream's API servers renew, is left out until it responds again. A new leader waits for
//! the same time before it leaves out any member. A server that stops in an orderly way is left out first, see [`withdrawal`].
//!
//! Every server also publishes its names, see [`servers`].
//!
//! Upstream: `pkg/controlplane/reconcilers`.

mod authority;
mod moved;
mod withdrawal;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use apiserver::signing::ServerNames;
use apiserver::{AdvertisedAddresses, ApiServer, until_renewal};
use controller_runtime::panics::retrying;
use jiff::Timestamp;
use raft_store::{MemberId, Store};
use tasks::TaskSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::client;
use crate::joining::servers;

/// How long a server may be silent before it is left out.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Interval between two checks. A check writes only differences. It is repeated to notice silent members, and changes
/// by others.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two checks if there is only one server, which cannot be silent. Changes by others are then reverted
/// when the Leases are renewed.
const CHECK_INTERVAL_ALONE: Duration = Duration::from_secs(10);

/// The members that are left out. Clones share this state.
#[derive(Clone)]
pub struct EndpointAdvertiser {
    store: Store,
    own: SocketAddr,
    names: ServerNames,
    /// The earlier and the present address of the API, if it has ever changed.
    moved: Option<(SocketAddr, SocketAddr)>,
    /// The certificate of the authority, for a server that nodes can join.
    pub authority_pem: Option<String>,
    silent: Arc<Mutex<BTreeSet<MemberId>>>,
    /// Cancelled when this server is about to stop.
    stopping: CancellationToken,
}

impl EndpointAdvertiser {
    /// `own` is the address of this server's API, and `moved_from` the address before its last change.
    pub fn new(store: &Store, own: SocketAddr, moved_from: Option<SocketAddr>, names: ServerNames) -> Self {
        let moved = moved_from.map(|from| (from, own));

        Self {
            store: store.clone(),
            own,
            names,
            moved,
            authority_pem: None,
            silent: Arc::default(),
            stopping: CancellationToken::new(),
        }
    }

    /// Returns the endpoints' addresses: the hosts of the members that serve the API.
    pub fn addresses(&self) -> AdvertisedAddresses {
        let advertising = self.clone();

        Arc::new(move || {
            let mut away = withdrawal::withdrawn(&advertising.store);
            away.extend(advertising.silent().iter());
            let members = advertising.store.members().into_iter();

            let members =
                members.filter(|member| member.is_voter && !member.is_witness && !away.contains(&member.id));

            let mut hosts: Vec<IpAddr> = members
                .filter_map(|member| Some(member.address.parse::<SocketAddr>().ok()?.ip()))
                .collect();

            if hosts.is_empty() {
                hosts.push(advertising.own.ip());
            }

            // The API refuses loopback addresses in endpoints.
            hosts.retain(|host| !host.is_loopback() && !host.is_unspecified());
            hosts.sort_unstable();
            hosts.dedup();
            hosts
        })
    }

    /// Keeps the endpoints up to date while this member leads, until `stop`. `host` names a server without a node.
    pub fn spawn(self, tasks: &mut TaskSet, api: &ApiServer, host: Option<String>, stop: &CancellationToken) {
        let api = api.clone();
        let stop = stop.clone();
        let user = access::UserInfo::authenticated(access::users::APISERVER, &[access::groups::MASTERS]);
        let client = client::local(&api, user, "kontiki", None);

        if let Some((from, to)) = self.moved {
            tasks.spawn_until(&stop, moved::tell(client.clone(), from, to));
        }

        let client = controller_runtime::Client::new(client);

        if let Some(pem) = self.authority_pem.clone() {
            let client = client.clone();

            let publishing = retrying("authority", move || {
                authority::publish(client.clone(), pem.clone())
            });

            tasks.spawn_until(&stop, publishing);
        }

        let store = self.store.clone();
        let names = self.names.clone();
        let own = self.own;
        let stopping = self.stopping.clone();

        let publishing = retrying("server-names", move || {
            servers::publish(
                client.clone(),
                store.clone(),
                names.clone(),
                own,
                host.clone(),
                stopping.clone(),
            )
        });

        tasks.spawn_until(&stop, publishing);
        let following = retrying("server-endpoints", move || self.clone().follow(api.clone()));
        tasks.spawn_until(&stop, following);
    }

    async fn follow(self, api: ApiServer) {
        let mut membership = self.store.membership();
        let mut leadership = self.store.leadership();
        let mut leads_since = None;
        let mut seen = None;
        let mut checked = self.store.revision();

        loop {
            tokio::select! {
                () = servers::changed(&self.store, checked) => {}
                _ = membership.changed() => {}
                _ = leadership.changed() => {}
                () = tokio::time::sleep(self.until_next_check()) => {}
            }

            checked = self.store.revision();

            let Some(_) = self.store.term() else {
                leads_since = None;
                seen = None;
                self.silent().clear();
                continue;
            };

            let since = *leads_since.get_or_insert_with(Instant::now);
            let mut silent = silent_members(&self.store.answered(), since.elapsed());
            let servers = self.store.servers();
            silent.retain(|silent| servers.iter().any(|server| server.id == *silent));
            let previous = std::mem::replace(&mut *self.silent(), silent.clone());
            log_changes(previous.symmetric_difference(&silent), &silent);
            api.advertise(&mut seen).await;
        }
    }

    fn until_next_check(&self) -> Duration {
        let is_alone = self.store.members().len() < 2;

        if is_alone {
            until_renewal(Timestamp::now(), CHECK_INTERVAL_ALONE)
        } else {
            CHECK_INTERVAL
        }
    }

    fn silent(&self) -> MutexGuard<'_, BTreeSet<MemberId>> {
        self.silent.lock().expect("no panic while the lock is held")
    }
}

/// The members that have been silent for too long, as seen by a leader that has led for the duration `led`.
fn silent_members(answered: &[(MemberId, Option<Duration>)], led: Duration) -> BTreeSet<MemberId> {
    let is_silent = |since: Option<Duration>| since.unwrap_or(led).min(led) >= SILENCE_MAX;

    answered
        .iter()
        .filter(|(_, since)| is_silent(*since))
        .map(|(member, _)| *member)
        .collect()
}

fn log_changes<'a>(changed: impl Iterator<Item = &'a MemberId>, silent: &BTreeSet<MemberId>) {
    for member in changed {
        if silent.contains(member) {
            tracing::warn!(%member, "server does not respond, removed from the endpoints of the kubernetes Service");
        } else {
            tracing::info!(%member, "server responds again, added to the endpoints of the kubernetes Service");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_left_out_after_fifteen_silent_seconds() {
        let seconds = Duration::from_secs;

        for (since, led, is_gone) in [
            (Some(0), 100, false),
            (Some(14), 100, false),
            (Some(15), 100, true),
            (None, 14, false),
            (None, 15, true),
            // Before this member led, the silent one may have responded to another leader.
            (Some(20), 3, false),
        ] {
            let answered = [(MemberId(2), since.map(seconds))];

            assert_eq!(
                silent_members(&answered, seconds(led)).contains(&MemberId(2)),
                is_gone,
                "{since:?} {led}"
            );
        }
    }
}
