//! Chooses the addresses of a server: the one that other hosts and pods use, and the one in the administrator's
//! kubeconfig, at which the server always answers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use command::failure::{Failure, FailureCode, FailureContext};
use nix::sys::socket::{SockaddrStorage, getsockopt, sockopt};

/// Addresses of the documentation networks. A route to them is the route to other networks.
const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];
/// The interfaces for pods and Services. Their addresses stay while the host has none, and never lead to it.
const CLUSTER_INTERFACES: [&str; 4] = ["cni0", "kube-ipvs0", "kontiki-vxlan", "kontiki-wg"];
/// Any port serves to look up a route.
const DISCARD_PORT: u16 = 9;

/// The addresses of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServerAddresses {
    /// The address that other servers and pods use.
    pub advertise: IpAddr,
    /// The address in the kubeconfig. The API server listens on it.
    pub public: IpAddr,
    /// The address of the worker node. This host has it.
    pub node: IpAddr,
    /// If the host does not have `advertise`, the address of the node if the API server listens on it.
    pub inner: Option<IpAddr>,
}

/// The addresses that a socket accepts connections on.
#[derive(Clone, Copy, Debug)]
pub struct ListenScope {
    address: IpAddr,
    /// Whether the wildcard address of IPv6 includes IPv4.
    is_dual: bool,
}

/// The addresses of this host.
#[derive(Clone, Debug, Default)]
pub struct HostAddresses {
    /// The addresses that the host sends from, the preferred one first.
    outgoing: Vec<IpAddr>,
    /// The addresses of all interfaces.
    all: Vec<InterfaceAddress>,
}

/// An address that this host has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub(crate) address: IpAddr,
    pub(crate) interface: String,
    /// Whether its network has no other address, as is usual for one that moves between hosts.
    pub(crate) is_single: bool,
}

impl ListenScope {
    /// The addresses of a listening socket.
    ///
    /// # Errors
    /// The socket has no address.
    pub fn of(listener: &TcpListener) -> Result<Self, Failure> {
        let address = listener
            .local_addr()
            .step("cannot read the address of a listening socket")?
            .ip();

        let is_dual = address.is_ipv6() && getsockopt(listener, sockopt::Ipv6V6Only).is_ok_and(|only| !only);
        Ok(Self { address, is_dual })
    }

    fn accepts_family(&self, address: IpAddr) -> bool {
        address.is_ipv4() == self.address.is_ipv4() || (address.is_ipv4() && self.is_dual)
    }

    /// Whether the socket accepts connections to an address that this host gets later.
    pub fn accepts_later(&self, address: IpAddr) -> bool {
        self.address.is_unspecified() && self.accepts_family(address)
    }

    fn accepts(&self, address: IpAddr, host: &HostAddresses) -> bool {
        let is_own = address.is_loopback() || host.has(address);
        self.address == address || (self.address.is_unspecified() && self.accepts_family(address) && is_own)
    }
}

impl HostAddresses {
    /// Reads the addresses of this host.
    pub fn read() -> Self {
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();

        let all = interfaces.filter_map(|interface| {
            let is_single = match interface.netmask.as_ref().and_then(ip_of) {
                Some(IpAddr::V4(mask)) => mask.to_bits() == u32::MAX,
                Some(IpAddr::V6(mask)) => mask.to_bits() == u128::MAX,
                None => false,
            };

            Some(InterfaceAddress {
                address: ip_of(interface.address.as_ref()?)?,
                interface: interface.interface_name,
                is_single,
            })
        });

        Self {
            outgoing: outgoing().collect(),
            all: all.collect(),
        }
    }

    /// Whether an interface has this address.
    pub fn has(&self, address: IpAddr) -> bool {
        self.find(address).is_some()
    }

    pub(crate) fn find(&self, address: IpAddr) -> Option<&InterfaceAddress> {
        self.all.iter().find(|own| own.address == address)
    }

    /// Whether the host sends from this address, or prefers it.
    pub(crate) fn sends_from(&self, address: IpAddr) -> bool {
        self.outgoing.contains(&address)
    }

    /// Makes one of the addresses the most probable one.
    pub(super) fn prefer(&mut self, address: IpAddr) {
        self.outgoing.insert(0, address);
    }

    /// The address of a worker node on this host: the given one, or the one that other hosts most probably reach.
    ///
    /// # Errors
    /// The given address is not one of this host, or the host has none that others can reach.
    pub fn node_address(&self, given: Option<IpAddr>) -> Result<IpAddr, Failure> {
        match given {
            Some(given) if self.has(given) && !given.is_loopback() => Ok(given),
            Some(given) => {
                let all = self
                    .all
                    .iter()
                    .map(|own| own.address)
                    .filter(|address| !address.is_loopback());
                let all: Vec<String> = all.map(|address| address.to_string()).collect();

                Err(Failure::new(FailureCode::Usage, format!("{given} cannot be the address of this node"))
                    .why(format!("the addresses of this host are: {}", all.join(", ")))
                    .fix("pass one of them with --node-ip; a public address that the host does not have belongs into --node-external-ip"))
            }
            None => self.reachable(|_| true).ok_or_else(|| {
                Failure::new(FailureCode::Unfit, "cannot determine the address of this host")
                    .why("no interface has an address that other hosts can reach")
                    .fix("connect this host to the network of the servers, or set its address with --node-ip")
            }),
        }
    }

    /// The address that other hosts most probably reach this one at.
    pub fn reachable(&self, accepts: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
        self.usable().find(|address| accepts(*address))
    }

    /// The addresses that other hosts may reach this one at, the most probable one first.
    pub fn usable(&self) -> impl Iterator<Item = IpAddr> {
        let is_link_local = |address: &IpAddr| match address {
            IpAddr::V4(address) => address.is_link_local(),
            IpAddr::V6(address) => address.is_unicast_link_local(),
        };

        let of_cluster = |own: &InterfaceAddress| CLUSTER_INTERFACES.contains(&own.interface.as_str());
        let outgoing = self
            .outgoing
            .iter()
            .copied()
            .filter(move |address| !self.find(*address).is_some_and(of_cluster));
        let others = self
            .all
            .iter()
            .filter(move |own| !of_cluster(own))
            .map(|own| own.address);

        outgoing.chain(others).filter(move |address| {
            !address.is_loopback() && !address.is_unspecified() && !is_link_local(address)
        })
    }

    /// A host for tests, from a text such as `eth0 10.0.0.5/24 default, eth1 10.1.0.5/32`.
    #[cfg(test)]
    pub(crate) fn described(text: &str) -> Self {
        let mut host = Self::default();

        for part in text.split_terminator(", ") {
            let words: Vec<&str> = part.split([' ', '/']).collect();
            let address = words[1].parse().expect("an address");

            if words.contains(&"default") {
                host.outgoing.push(address);
            }

            host.all.push(InterfaceAddress {
                address,
                interface: words[0].to_owned(),
                is_single: ["32", "128"].contains(&words[2]),
            });
        }

        host
    }
}

/// The addresses that this host sends from to other networks, at most one per family.
pub(crate) fn outgoing() -> impl Iterator<Item = IpAddr> {
    ELSEWHERE.into_iter().filter_map(source_towards)
}

/// The address that this host sends from to a destination. Sends nothing: connecting a UDP socket only makes the kernel choose
/// the source address from the routing table.
pub(crate) fn source_towards(destination: IpAddr) -> Option<IpAddr> {
    let any = match destination {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };

    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(SocketAddr::new(destination, DISCARD_PORT)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Whether this is the first address of this host in its network. Unlike [`HostAddresses::read`], it does not list the
/// addresses, of which each Service has one in IPVS mode.
pub(crate) fn is_primary(address: IpAddr) -> bool {
    source_towards(address) == Some(address)
}

fn ip_of(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip())))
}

impl ServerAddresses {
    /// Chooses the addresses of a server that listens on `bound`, with the addresses of `--advertise-address` and
    /// `--node-ip` if given.
    ///
    /// # Errors
    /// The given address cannot be an address of a host, or the host has none that others can reach.
    pub fn choose(
        bound: ListenScope,
        given: Option<IpAddr>,
        node: Option<IpAddr>,
        host: &HostAddresses,
    ) -> Result<Self, Failure> {
        if let Some(given) = given.filter(|given| given.is_unspecified() || given.is_multicast()) {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("{given} is not the address of a host"),
            )
            .fix("pass an address of this host with --advertise-address"));
        }

        let node = node.map(|node| host.node_address(Some(node))).transpose()?;

        let own = || match bound.address.is_unspecified() {
            false => Some(bound.address),
            true => node
                .filter(|node| bound.accepts_family(*node))
                .or_else(|| host.reachable(|address| bound.accepts_family(address))),
        };

        let advertise = given.or_else(own).ok_or_else(|| {
            Failure::new(FailureCode::Unfit, "cannot determine the address of this host")
                .why("no interface has an address that other hosts can reach")
                .fix("set it with --advertise-address IP; for this host only: --bind 127.0.0.1")
        })?;

        let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
        let public = [advertise, bound.address].into_iter().chain(loopback);

        let public = public
            .filter(|address| !address.is_unspecified())
            .find(|address| bound.accepts(*address, host))
            .unwrap_or(advertise);

        // The agent and the DNS resolver listen on the node's address, which pods have to reach.
        let is_foreign = !advertise.is_loopback() && advertise != bound.address && !host.has(advertise);

        let is_of_family = |address: IpAddr| address.is_ipv4() == advertise.is_ipv4();

        let other = || {
            let listening = host.reachable(|address| is_of_family(address) && bound.accepts(address, host));

            listening
                .or_else(|| host.reachable(is_of_family))
                .filter(|_| is_foreign || advertise.is_loopback())
        };

        let node = node.or_else(other).unwrap_or(advertise);
        let inner = (is_foreign && is_of_family(node) && bound.accepts(node, host)).then_some(node);

        Ok(Self {
            advertise,
            public,
            node,
            inner,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    /// The flags of a server that concern its addresses.
    #[derive(Debug)]
    struct Flags {
        bind: IpAddr,
        is_dual: bool,
        advertise: Option<IpAddr>,
        node: Option<IpAddr>,
    }

    fn bind(address: &str) -> Flags {
        Flags {
            bind: ip(address),
            is_dual: false,
            advertise: None,
            node: None,
        }
    }

    fn bind_dual_stack(address: &str) -> Flags {
        Flags {
            is_dual: true,
            ..bind(address)
        }
    }

    impl Flags {
        fn advertise(mut self, address: &str) -> Self {
            self.advertise = Some(ip(address));
            self
        }

        fn node(mut self, address: &str) -> Self {
            self.node = Some(ip(address));
            self
        }
    }

    fn check(host: &HostAddresses, given: Flags, expected: &str) {
        let bound = ListenScope {
            address: given.bind,
            is_dual: given.is_dual,
        };

        let chosen = match ServerAddresses::choose(bound, given.advertise, given.node, host) {
            Ok(ServerAddresses {
                advertise,
                public,
                node,
                inner,
            }) => {
                let mut text = format!("advertise {advertise}, public {public}, node {node}");
                if let Some(inner) = inner {
                    text += &format!(", inner {inner}");
                }

                text
            }
            Err(failure) => format!("exit code {}", failure.code()),
        };

        assert_eq!(chosen, expected, "{given:?}");
    }

    #[test]
    fn a_node_has_an_address_of_its_host() {
        let host = HostAddresses::described("lo 127.0.0.1/8, eth0 10.0.0.5/24 default, eth1 10.1.0.5/24");

        let chosen = |given| host.node_address(given).map_err(|failure| failure.code());
        assert_eq!(chosen(None), Ok(ip("10.0.0.5")));
        assert_eq!(chosen(Some(ip("10.1.0.5"))), Ok(ip("10.1.0.5")));
        assert_eq!(chosen(Some(ip("10.2.0.5"))), Err(FailureCode::Usage as u8));
        assert_eq!(chosen(Some(ip("127.0.0.1"))), Err(FailureCode::Usage as u8));

        assert_eq!(
            HostAddresses::default()
                .node_address(None)
                .map_err(|failure| failure.code()),
            Err(FailureCode::Unfit as u8)
        );
    }

    #[test]
    fn the_kubeconfig_has_an_address_that_the_server_listens_on() {
        let host = HostAddresses::described(
            "lo 127.0.0.1/8, eth0 10.0.0.5/24 default, eth1 10.1.0.5/24, lo ::1/128, eth0 fd00::5/64 default, eth0 fe80::5/64",
        );

        for (given, expected) in [
            (
                bind("0.0.0.0"),
                "advertise 10.0.0.5, public 10.0.0.5, node 10.0.0.5",
            ),
            (
                bind("0.0.0.0").advertise("10.1.0.5"),
                "advertise 10.1.0.5, public 10.1.0.5, node 10.1.0.5",
            ),
            (
                bind("0.0.0.0").advertise("127.0.0.1"),
                "advertise 127.0.0.1, public 127.0.0.1, node 10.0.0.5",
            ),
            (
                bind("0.0.0.0").node("10.1.0.5"),
                "advertise 10.1.0.5, public 10.1.0.5, node 10.1.0.5",
            ),
            (
                bind("0.0.0.0").advertise("10.0.0.5").node("10.1.0.5"),
                "advertise 10.0.0.5, public 10.0.0.5, node 10.1.0.5",
            ),
            (
                bind("10.0.0.5").node("10.1.0.5"),
                "advertise 10.0.0.5, public 10.0.0.5, node 10.1.0.5",
            ),
            (bind("0.0.0.0").node("203.0.113.9"), "exit code 2"),
            // The address of a NAT device, and one of the other family.
            (
                bind("0.0.0.0").advertise("203.0.113.9"),
                "advertise 203.0.113.9, public 127.0.0.1, node 10.0.0.5, inner 10.0.0.5",
            ),
            (
                bind("0.0.0.0").advertise("203.0.113.9").node("10.1.0.5"),
                "advertise 203.0.113.9, public 127.0.0.1, node 10.1.0.5, inner 10.1.0.5",
            ),
            (
                bind("10.1.0.5").advertise("203.0.113.9"),
                "advertise 203.0.113.9, public 10.1.0.5, node 10.1.0.5, inner 10.1.0.5",
            ),
            (
                bind("127.0.0.1").advertise("203.0.113.9"),
                "advertise 203.0.113.9, public 127.0.0.1, node 10.0.0.5",
            ),
            (
                bind("0.0.0.0").advertise("fd00::5"),
                "advertise fd00::5, public 127.0.0.1, node fd00::5",
            ),
            (
                bind("127.0.0.1"),
                "advertise 127.0.0.1, public 127.0.0.1, node 10.0.0.5",
            ),
            (
                bind("127.0.0.1").advertise("10.0.0.5"),
                "advertise 10.0.0.5, public 127.0.0.1, node 10.0.0.5",
            ),
            (
                bind("10.1.0.5"),
                "advertise 10.1.0.5, public 10.1.0.5, node 10.1.0.5",
            ),
            (
                bind("10.1.0.5").advertise("10.0.0.5"),
                "advertise 10.0.0.5, public 10.1.0.5, node 10.0.0.5",
            ),
            (bind("::"), "advertise fd00::5, public fd00::5, node fd00::5"),
            (
                bind("::").advertise("10.0.0.5"),
                "advertise 10.0.0.5, public ::1, node 10.0.0.5",
            ),
            (
                bind_dual_stack("::"),
                "advertise 10.0.0.5, public 10.0.0.5, node 10.0.0.5",
            ),
            (
                bind_dual_stack("::").advertise("fd00::5"),
                "advertise fd00::5, public fd00::5, node fd00::5",
            ),
            (
                bind_dual_stack("::").advertise("203.0.113.9"),
                "advertise 203.0.113.9, public 127.0.0.1, node 10.0.0.5, inner 10.0.0.5",
            ),
            (bind("::1"), "advertise ::1, public ::1, node fd00::5"),
            (bind("fd00::5"), "advertise fd00::5, public fd00::5, node fd00::5"),
            (
                bind("fd00::5").advertise("10.0.0.5"),
                "advertise 10.0.0.5, public fd00::5, node 10.0.0.5",
            ),
            (bind("0.0.0.0").advertise("0.0.0.0"), "exit code 2"),
            (bind("0.0.0.0").advertise("::"), "exit code 2"),
        ] {
            check(&host, given, expected);
        }
    }

    #[test]
    fn a_host_without_a_route_uses_the_address_of_an_interface() {
        let host = HostAddresses::described("lo 127.0.0.1/8, eth0 10.0.0.5/24");

        check(
            &host,
            bind("0.0.0.0"),
            "advertise 10.0.0.5, public 10.0.0.5, node 10.0.0.5",
        );

        let alone = HostAddresses::described("lo 127.0.0.1/8, cni0 10.244.0.1/24, kube-ipvs0 10.96.0.1/32");

        check(&alone, bind("0.0.0.0"), "exit code 4");
        check(
            &alone,
            bind("127.0.0.1"),
            "advertise 127.0.0.1, public 127.0.0.1, node 127.0.0.1",
        );
    }
}
