//! An address range in CIDR notation, as in `loadBalancerSourceRanges`.

use std::fmt;
use std::net::IpAddr;

use super::Family;

/// An address and the number of its leading bits that are significant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Range {
    address: IpAddr,
    bits: u8,
}

impl Range {
    /// Parses a range such as `10.0.0.0/8`; returns `None` if the text is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let (address, bits) = text.trim().split_once('/')?;
        let (address, bits) = (address.parse::<IpAddr>().ok()?, bits.parse().ok()?);
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        (bits <= bits_max).then_some(Self { address, bits })
    }

    /// The range of the addresses that share their first `bits` with `address`.
    pub fn around(address: IpAddr, bits: u8) -> Self {
        let address = match address {
            IpAddr::V4(address) => {
                let mask = u32::MAX.checked_shl(32_u32.saturating_sub(bits.into())).unwrap_or(0);
                IpAddr::V4((address.to_bits() & mask).into())
            }
            IpAddr::V6(address) => {
                let mask = u128::MAX.checked_shl(128_u32.saturating_sub(bits.into())).unwrap_or(0);
                IpAddr::V6((address.to_bits() & mask).into())
            }
        };
        Self { address, bits }
    }

    /// The first address.
    pub fn first(self) -> IpAddr {
        self.address
    }

    /// The last address.
    pub fn last(self) -> IpAddr {
        match self.address {
            IpAddr::V4(address) => {
                IpAddr::V4((address.to_bits() | u32::MAX.unbounded_shr(self.bits.into())).into())
            }
            IpAddr::V6(address) => {
                IpAddr::V6((address.to_bits() | u128::MAX.unbounded_shr(self.bits.into())).into())
            }
        }
    }

    /// The number of leading bits that are significant.
    pub fn bits(self) -> u8 {
        self.bits
    }

    /// Whether the range contains `address`.
    pub fn contains(self, address: IpAddr) -> bool {
        let differing = match (self.address, address) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        differing >= u32::from(self.bits)
    }

    /// The address family.
    pub fn family(self) -> Family {
        Family::of(self.address)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.address, self.bits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_ranges_are_parsed() {
        let read = |text| Range::parse(text).map(|range| range.to_string());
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
            let range = Range::around(address.parse().expect("an address"), bits);
            assert_eq!(range.to_string(), expected);
        }
    }

    #[test]
    fn a_range_contains_the_addresses_with_its_leading_bits() {
        let contains = |range, address: &str| {
            Range::parse(range).expect("a range").contains(address.parse().expect("an address"))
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
