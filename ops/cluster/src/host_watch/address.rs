//! Decides whether the host has another address than the process uses.
//!
//! Listeners, certificates, rules and routes all contain the address, and a start already adapts them. So the process follows a
//! change by starting again. It never follows to another network by itself: the other hosts may not reach it there, and the
//! loss may be a pulled cable.

use std::net::IpAddr;
use std::time::Duration;

use node_problems::{NodeProblem, NodeProblems};

use crate::config::address::{self, HostAddresses, InterfaceAddress};
use crate::config::joined_network::JoinedNetwork;

const SAMPLE_EVERY: Duration = Duration::from_secs(5);
/// The number of equal samples after which a state counts. A network manager that restarts is back sooner, and a node that
/// follows does so before it is NotReady.
const SAMPLES_MIN: u32 = 3;
/// The bridges of Docker and libvirt. A host that boots before its router has no other address.
const PRIVATE_BRIDGES: [&str; 2] = ["docker0", "virbr0"];

/// An address that the process uses.
#[derive(Clone, Debug)]
pub struct WatchedAddress {
    own: InterfaceAddress,
    /// Whether a flag names it.
    is_pinned: bool,
    network: Option<JoinedNetwork>,
}

/// An address, and the one that the next start takes in its place.
#[derive(Clone, Copy, Debug)]
pub struct AddressChange {
    /// The address in use.
    pub from: IpAddr,
    /// The new address.
    pub to: IpAddr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressState {
    Unchanged,
    /// The host has it, but its default route has this one.
    Bypassed(IpAddr),
    Replaced(IpAddr),
    Lost,
}

/// Records the problems of the addresses, and returns when one of them has been replaced.
pub async fn until_address_changes(problems: &NodeProblems, addresses: &[WatchedAddress]) -> AddressChange {
    let sample = || addresses.iter().map(WatchedAddress::sample).collect();

    follow(problems, addresses, sample).await
}

async fn follow(
    problems: &NodeProblems,
    addresses: &[WatchedAddress],
    mut sample: impl FnMut() -> Vec<AddressState>,
) -> AddressChange {
    let mut last = Vec::new();
    let mut samples = 0;

    loop {
        tokio::time::sleep(SAMPLE_EVERY).await;
        let states = sample();
        samples = if states == last {
            SAMPLES_MIN.min(samples + 1)
        } else {
            1
        };
        last = states;

        if samples < SAMPLES_MIN {
            continue;
        }

        let mut bypassed = Vec::new();
        let mut lost = Vec::new();

        for (watched, state) in addresses.iter().zip(&last) {
            let from = watched.own.address;

            match *state {
                AddressState::Unchanged => {}
                AddressState::Bypassed(other) => bypassed.push(format!("{other} in place of {from}")),
                AddressState::Replaced(to) => return AddressChange { from, to },
                AddressState::Lost => lost.push(from.to_string()),
            }
        }

        problems.set_and_log(NodeProblem::RouteChanged, &bypassed);
        problems.set_and_log(NodeProblem::AddressLost, &lost);
    }
}

impl WatchedAddress {
    /// `pinned` are the addresses of the flags. Returns `None` for an address that cannot change: that of the loopback
    /// interface, or one of a NAT device.
    pub fn new(
        address: IpAddr,
        pinned: &[IpAddr],
        network: Option<&JoinedNetwork>,
        host: &HostAddresses,
    ) -> Option<Self> {
        if address.is_loopback() {
            return None;
        }

        Some(Self {
            own: host.find(address)?.clone(),
            is_pinned: pinned.contains(&address),
            network: network
                .filter(|network| network.address.is_ipv4() == address.is_ipv4())
                .cloned(),
        })
    }

    fn sample(&self) -> AddressState {
        let own = self.own.address;

        // The usual case needs no list of all addresses.
        let is_chosen = match &self.network {
            _ if self.is_pinned => true,
            Some(network) => network.interface == self.own.interface,
            None => address::outgoing().all(|other| other == own || other.is_ipv4() != own.is_ipv4()),
        };

        if is_chosen && address::is_primary(own) {
            return AddressState::Unchanged;
        }

        self.state(HostAddresses::read())
    }

    fn state(&self, mut host: HostAddresses) -> AddressState {
        let own = &self.own;
        let is_present = host.has(own.address);
        let unfollowed = if is_present {
            AddressState::Unchanged
        } else {
            AddressState::Lost
        };

        if let Some(network) = &self.network {
            network.apply(&mut host);
        }

        // A start would take this one.
        let choice = host.reachable(|address| address.is_ipv4() == own.address.is_ipv4());

        let Some(next) = choice.and_then(|address| host.find(address)) else {
            return unfollowed;
        };

        if self.is_pinned || next.address == own.address {
            return unfollowed;
        }

        let is_routed = host.sends_from(next.address);

        if next.interface == own.interface {
            // The hosts of some clouds have a single address too, but then the default route has it.
            let is_floating = next.is_single && !(own.is_single && is_routed);

            return if is_present || is_floating {
                unfollowed
            } else {
                AddressState::Replaced(next.address)
            };
        }

        let was_makeshift = match &self.network {
            Some(network) => network.interface == next.interface || network.address == next.address,
            None => is_routed && PRIVATE_BRIDGES.contains(&own.interface.as_str()),
        };

        if was_makeshift {
            AddressState::Replaced(next.address)
        } else if is_present && is_routed {
            AddressState::Bypassed(next.address)
        } else {
            unfollowed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::AddressState::{Bypassed, Lost, Replaced, Unchanged};
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    /// The address that a start chooses on this host.
    fn watched(start: &str, network: Option<&JoinedNetwork>) -> WatchedAddress {
        let mut host = HostAddresses::described(start);

        if let Some(network) = network {
            network.apply(&mut host);
        }

        WatchedAddress::new(host.node_address(None).unwrap(), &[], network, &host).unwrap()
    }

    #[track_caller]
    fn check(watched: &WatchedAddress, now: &str, expected: AddressState) {
        assert_eq!(watched.state(HostAddresses::described(now)), expected);
    }

    #[test]
    fn only_a_successor_on_the_same_interface_is_followed() {
        let own = &watched("eth0 10.0.0.5/24 default", None);
        let next = ip("10.0.0.6");

        check(own, "eth0 10.0.0.6/24 default", Replaced(next));
        check(own, "eth0 10.0.0.6/24, cni0 10.244.0.1/24", Replaced(next));
        check(own, "eth0 10.0.0.5/24, eth0 10.0.0.6/24 default", Unchanged);
        check(own, "eth0 10.0.0.5/24 default, eth0 10.0.0.200/32", Unchanged);
        check(own, "br0 10.0.0.5/24 default", Unchanged);
        check(own, "docker0 172.17.0.1/16, eth0 10.0.0.5/24", Unchanged);
        check(own, "eth0 10.0.0.5/24, wg0 10.0.0.6/32 default", Bypassed(next));
        check(own, "", Lost);
        check(own, "eth0 10.0.0.200/32 default", Lost);
        check(own, "eth0 169.254.0.1/16, cni0 10.244.0.1/24", Lost);
        check(own, "wwan0 10.0.0.6/24 default", Lost);

        let in_cloud = &watched("eth0 10.0.0.5/32 default", None);
        check(in_cloud, "eth0 10.0.0.6/32 default", Replaced(next));
        check(in_cloud, "eth0 10.0.0.200/32", Lost);
    }

    #[test]
    fn the_address_of_a_flag_is_never_replaced() {
        let host = HostAddresses::described("eth0 10.0.0.5/24 default");
        let address = ip("10.0.0.5");
        let own = &WatchedAddress::new(address, &[address], None, &host).unwrap();

        check(own, "eth0 10.0.0.6/24 default", Lost);
        check(own, "eth0 10.0.0.5/24, eth1 10.1.0.5/24 default", Unchanged);
    }

    #[test]
    fn a_host_that_has_started_before_its_network_moves_into_it() {
        let next = ip("10.1.0.5");

        let network = JoinedNetwork {
            address: next,
            interface: "eth1".to_owned(),
        };

        let both = "eth0 10.0.2.15/24 default, eth1 10.1.0.5/24";
        let only_nat = "eth0 10.0.2.15/24 default";
        check(&watched(only_nat, Some(&network)), both, Replaced(next));
        check(&watched(both, Some(&network)), only_nat, Lost);

        let own = &watched("docker0 172.17.0.1/16", None);
        check(
            own,
            "docker0 172.17.0.1/16, eth0 10.1.0.5/24 default",
            Replaced(next),
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_change_is_not_followed() {
        let own = [watched("eth0 10.0.0.5/24 default", None)];
        let brief = Replaced(ip("10.0.0.6"));
        let lasting = Replaced(ip("10.0.0.7"));
        let mut states = [brief, brief, Unchanged, Lost, brief, lasting, lasting, lasting].into_iter();

        let change = follow(&NodeProblems::default(), &own, || vec![states.next().unwrap()]).await;

        assert_eq!(change.to, ip("10.0.0.7"));
    }
}
