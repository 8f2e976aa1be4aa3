//! The addresses of its host at which a node opens node ports and the ports of load balancers.
//!
//! Upstream: `pkg/proxy/util`.

use std::net::IpAddr;

use super::{IpFamily, IpRange, SliceEndpoints};

/// The annotation of a Node with the addresses that its load balancers have, separated by commas. Without it, they have the
/// node's internal addresses.
pub const BALANCER_ADDRESSES: &str = "kontiki.local/load-balancer-addresses";

/// The ranges of the addresses with open ports. Without any, all addresses have them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenRanges(Vec<IpRange>);

/// How a node is reached from outside the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeExposure {
    /// Where node ports open.
    pub ranges: OpenRanges,
    /// The address of load balancers in each family that has one; `None` for the addresses of the node.
    pub balancers: Option<Vec<BalancerAddress>>,
    /// The address that the server on this host advertises without having it, and one at which it listens.
    pub server: Option<(IpAddr, IpAddr)>,
}

/// The address of the load balancers on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BalancerAddress {
    /// What the status of a Service shows.
    pub shown: IpAddr,
    /// The destination that packets have when they arrive. It differs if a NAT device has `shown`.
    pub served: IpAddr,
}

impl OpenRanges {
    /// Leaves out the ranges that others contain, because nftables refuses a set whose elements overlap.
    pub fn new(ranges: impl IntoIterator<Item = IpRange>) -> Self {
        let mut ranges: Vec<IpRange> = ranges
            .into_iter()
            .map(|range| IpRange::around(range.first(), range.bits()))
            .collect();

        ranges.sort_unstable();
        ranges.dedup_by(|later, earlier| earlier.contains(later.first()));
        Self(ranges)
    }

    /// Whether ports are open at an address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.is_empty() || self.0.iter().any(|range| range.contains(address))
    }

    /// The ranges of a family; `None` if ports are open at all addresses.
    pub fn of(&self, family: IpFamily) -> Option<Vec<IpRange>> {
        (!self.0.is_empty()).then(|| {
            self.0
                .iter()
                .copied()
                .filter(|range| range.family() == family)
                .collect()
        })
    }
}

impl NodeExposure {
    /// Chooses the addresses of load balancers for a node with the addresses `node` and `external`, on a host that has the
    /// addresses `host`.
    pub fn new(ranges: OpenRanges, node: &[IpAddr], external: &[IpAddr], host: &[IpAddr]) -> Self {
        let choose = |own: &IpAddr| {
            let is_of_family = |address: &IpAddr| IpFamily::of(*address) == IpFamily::of(*own);
            let external = external.iter().copied().find(is_of_family);
            let on_host = external.filter(|external| host.contains(external));
            let mut candidates = on_host.into_iter().chain([*own]).chain(host.iter().copied());
            let served = candidates.find(|address| is_of_family(address) && ranges.contains(*address))?;

            Some(BalancerAddress {
                shown: external.filter(|_| on_host.is_none()).unwrap_or(served),
                served,
            })
        };

        let balancers: Vec<BalancerAddress> = node.iter().filter_map(choose).collect();

        let is_default = balancers
            .iter()
            .map(|chosen| (chosen.shown, chosen.served))
            .eq(node.iter().map(|own| (*own, *own)));

        Self {
            ranges,
            balancers: (!is_default).then_some(balancers),
            server: None,
        }
    }

    /// The value of [`BALANCER_ADDRESSES`], if the node needs one.
    pub fn annotation(&self) -> Option<String> {
        let shown = self
            .balancers
            .as_ref()?
            .iter()
            .map(|address| address.shown.to_string());

        Some(shown.collect::<Vec<_>>().join(","))
    }

    /// The addresses at which a node serves a load balancer whose status has the addresses `listed`. A leader of an earlier
    /// version lists those of the node.
    pub(super) fn served(&self, node: &[IpAddr], listed: &[IpAddr]) -> Vec<IpAddr> {
        let Some(balancers) = &self.balancers else {
            return listed
                .iter()
                .copied()
                .filter(|address| node.contains(address))
                .collect();
        };

        let is_listed = |own: &&BalancerAddress| {
            let is_own = |address: &IpAddr| *address == own.shown || node.contains(address);

            listed
                .iter()
                .any(|address| IpFamily::of(*address) == IpFamily::of(own.served) && is_own(address))
        };

        balancers.iter().filter(is_listed).map(|own| own.served).collect()
    }

    /// Lets pods reach the server on their own host directly. Many NAT devices do not send packets back to their sender.
    pub(super) fn shorten(&self, slice: &mut SliceEndpoints) {
        if !slice.service.is_of_api() {
            return;
        }

        let Some((advertised, own)) = self.server else {
            return;
        };

        for endpoint in slice
            .endpoints
            .iter_mut()
            .filter(|endpoint| endpoint.address.ip() == advertised)
        {
            endpoint.address.set_ip(own);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<IpAddr> {
        text.split_whitespace()
            .map(|address| address.parse().expect("an address"))
            .collect()
    }

    fn ranges(text: &str) -> OpenRanges {
        OpenRanges::new(
            text.split_whitespace()
                .map(|range| IpRange::parse(range).expect("a range")),
        )
    }

    /// The node has 10.0.0.5 and fd00::5, and its host also 192.0.2.5.
    #[track_caller]
    fn check(open: &str, external: &str, expected: &str) {
        let node = addresses("10.0.0.5 fd00::5");
        let host = addresses("192.0.2.5 10.0.0.5 fd00::5");
        let chosen = NodeExposure::new(ranges(open), &node, &addresses(external), &host).balancers;

        let shown = chosen.map(|all| {
            all.iter()
                .map(|one| format!("{} served at {}", one.shown, one.served))
                .collect::<Vec<_>>()
        });

        assert_eq!(shown.map_or("default".to_owned(), |all| all.join(", ")), expected);
    }

    #[test]
    fn load_balancers_have_the_external_address_and_open_only_within_the_ranges() {
        check("", "", "default");
        check("10.0.0.0/8 fd00::/8", "", "default");
        check(
            "",
            "203.0.113.9",
            "203.0.113.9 served at 10.0.0.5, fd00::5 served at fd00::5",
        );
        check(
            "",
            "192.0.2.5",
            "192.0.2.5 served at 192.0.2.5, fd00::5 served at fd00::5",
        );
        check("192.0.2.0/24", "", "192.0.2.5 served at 192.0.2.5");
        check("192.0.2.0/24", "203.0.113.9", "203.0.113.9 served at 192.0.2.5");
        check("10.0.0.0/8", "192.0.2.5", "10.0.0.5 served at 10.0.0.5");
        check("198.51.100.0/24", "203.0.113.9", "");
    }

    #[test]
    fn ranges_do_not_overlap() {
        let merged =
            ranges("10.1.0.0/16 10.0.0.7/8 192.0.2.1/32 10.0.0.0/24 10.200.0.0/16 192.0.2.1/32 ::/0");

        assert_eq!(
            merged,
            OpenRanges(
                ["10.0.0.0/8", "192.0.2.1/32", "::/0"]
                    .map(|range| IpRange::parse(range).unwrap())
                    .into()
            )
        );
    }
}
