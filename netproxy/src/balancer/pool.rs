//! The addresses that an administrator has set aside for load balancers.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::model::{IpFamily, IpRange};

/// Ranges of addresses.
#[derive(Debug, Default)]
pub struct AddressPool(Vec<RangeInclusive<IpAddr>>);

impl AddressPool {
    /// Parses addresses, CIDRs and `FIRST-LAST`, separated by commas or lines.
    pub fn parse(text: &str) -> Result<Self, String> {
        let parts = text
            .trim_start_matches('\u{feff}')
            .split([',', '\n'])
            .map(str::trim)
            .filter(|part| !part.is_empty());

        let invalid = |part: &str| {
            format!("\"{part:.100}\" is not an address, a CIDR or a range such as 192.0.2.10-192.0.2.20")
        };

        parts
            .map(|part| range(part).ok_or_else(|| invalid(part)))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&address))
    }

    /// All addresses of a family. In most IPv4 networks, those that end with 0 or 255 cannot belong to a host.
    pub fn addresses(&self, family: IpFamily) -> impl Iterator<Item = IpAddr> {
        let ranges = self
            .0
            .iter()
            .filter(move |range| IpFamily::of(*range.start()) == family);

        let all = ranges.flat_map(|range| {
            std::iter::successors(Some(*range.start()), |at| (at < range.end()).then(|| after(*at)))
        });

        all.filter(
            |address| !matches!(address, IpAddr::V4(address) if matches!(address.octets()[3], 0 | 255)),
        )
    }
}

fn after(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => IpAddr::V4((address.to_bits() + 1).into()),
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() + 1).into()),
    }
}

fn range(text: &str) -> Option<RangeInclusive<IpAddr>> {
    if let Some(range) = IpRange::parse(text) {
        return Some(IpRange::around(range.first(), range.bits()).first()..=range.last());
    }

    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: IpAddr = first.trim().parse().ok()?;
    let last: IpAddr = last.trim().parse().ok()?;
    (first.is_ipv4() == last.is_ipv4() && first <= last).then_some(first..=last)
}
