//! An address range in CIDR notation, as in `loadBalancerSourceRanges`.

use std::fmt;
use std::net::IpAddr;

use values::cidr::{self, IpNet};

use super::IpFamily;

/// An address and the number of its leading bits that are significant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct IpRange(IpNet);

/// Parses an address of an API object. An old object may have leading zeros, which do not make a number octal.
pub fn stored_address(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| cidr::parse_address_sloppy(text))
}

impl IpRange {
    /// Parses a range such as `10.0.0.0/8`; returns `None` if the text is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        cidr::parse(text.trim()).ok().map(Self)
    }

    /// Parses a range of an API object, with an address as in [`stored_address`].
    pub fn stored(text: &str) -> Option<Self> {
        Self::parse(text).or_else(|| cidr::parse_sloppy(text.trim()).map(Self))
    }

    /// The range of the addresses that share their first `bits` with `address`.
    pub fn around(address: IpAddr, bits: u8) -> Self {
        Self(cidr::around(address, bits))
    }

    /// The range with only this address.
    pub fn single(address: IpAddr) -> Self {
        Self(IpNet::from(address))
    }

    /// The first address. For a parsed range, it is the address as written.
    pub fn first(self) -> IpAddr {
        self.0.addr()
    }

    /// The last address.
    pub fn last(self) -> IpAddr {
        self.0.broadcast()
    }

    /// The number of leading bits that are significant.
    pub fn bits(self) -> u8 {
        self.0.prefix_len()
    }

    /// Whether the range contains `address`.
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address)
    }

    /// The address family.
    pub fn family(self) -> IpFamily {
        IpFamily::of(self.first())
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_ranges_are_parsed() {
        let read = |text| IpRange::parse(text).map(|range| range.to_string());
        assert_eq!(read(" 10.0.0.0/8 "), Some("10.0.0.0/8".to_owned()));
        assert_eq!(read("fd00::/64"), Some("fd00::/64".to_owned()));

        for wrong in ["10.0.0.0", "10.0.0.0/33", "fd00::/129", "10.0.0/8", "x/8", ""] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_address_belongs_to_a_network() {
        for (address, bits, expected) in [
            ("10.1.2.3", 16, "10.1.0.0/16"),
            ("10.1.2.3", 32, "10.1.2.3/32"),
            ("10.1.2.3", 0, "0.0.0.0/0"),
            ("fd00::1:2", 112, "fd00::1:0/112"),
            ("fd00::1", 0, "::/0"),
        ] {
            let range = IpRange::around(address.parse().expect("an address"), bits);
            assert_eq!(range.to_string(), expected);
        }
    }

    #[test]
    fn a_range_contains_the_addresses_with_its_leading_bits() {
        let contains = |range, address: &str| {
            IpRange::parse(range)
                .expect("a range")
                .contains(address.parse().expect("an address"))
        };

        assert!(contains("10.244.0.0/16", "10.244.255.1"));
        assert!(!contains("10.244.0.0/16", "10.245.0.1"));
        assert!(contains("10.0.0.1/32", "10.0.0.1"));
        assert!(contains("0.0.0.0/0", "192.0.2.1"));
        assert!(contains("fd00::/64", "fd00::ffff:0:0:1"));
        assert!(!contains("fd00::/64", "fd00:0:0:1::"));
        assert!(!contains("0.0.0.0/0", "::1"));
    }
}
