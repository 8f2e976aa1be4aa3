//! Address ranges in CIDR notation.
//!
//! A range is an [`IpNet`]. It keeps the address as written, with any bits after the prefix; [`IpNet::trunc`] clears them. The
//! parser of `ipnet` is not used, because it refuses some texts that API objects and settings may contain, such as `10.0.0.0/008`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use ipnet::IpNet;

/// The reason why a text is not a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CidrError {
    /// The text has no slash.
    #[error("the range has no prefix length")]
    NoLength,
    /// The text before the slash is not an address.
    #[error("the range has an invalid address")]
    Address,
    /// The text after the slash is not a prefix length for this address.
    #[error("the prefix length must be a number from 0 to {bits_max}")]
    Length {
        /// The number of bits of the address.
        bits_max: u8,
    },
}

/// Parses a range such as `10.0.0.0/8`. The address must not have leading zeros, and an IPv4-mapped one remains IPv6.
///
/// # Errors
/// The text is not a range.
pub fn parse(text: &str) -> Result<IpNet, CidrError> {
    let (address, length) = text.split_once('/').ok_or(CidrError::NoLength)?;
    let address: IpAddr = address.parse().map_err(|_| CidrError::Address)?;

    let range = length
        .parse()
        .ok()
        .and_then(|length| IpNet::new(address, length).ok());

    range.ok_or(CidrError::Length {
        bits_max: IpNet::from(address).max_prefix_len(),
    })
}

/// Parses a range in any notation that the older fields of the API accept. See [`parse_address_sloppy`].
pub fn parse_sloppy(text: &str) -> Option<IpNet> {
    let (written, length) = text.split_once('/')?;
    let address = parse_address_sloppy(written)?;
    let length: u8 = digits(length).filter(|digits| digits.len() <= 5)?.parse().ok()?;

    // The prefix length of an IPv4-mapped address counts the bits of the IPv6 address.
    let is_mapped = written.contains(':') && address.is_ipv4();

    IpNet::new(
        address,
        if is_mapped {
            length.checked_sub(96)?
        } else {
            length
        },
    )
    .ok()
}

/// Parses an address in any notation, leading zeros included. An IPv4-mapped address is returned as IPv4.
pub fn parse_address_sloppy(text: &str) -> Option<IpAddr> {
    let Some((head, tail)) = text.rsplit_once(':') else {
        return parse_v4_sloppy(text).map(IpAddr::V4);
    };

    let address: Ipv6Addr = match text.parse() {
        Ok(address) => address,
        // An embedded IPv4 part may have leading zeros.
        Err(_) => format!("{head}:{}", parse_v4_sloppy(tail)?).parse().ok()?,
    };

    Some(address.to_canonical())
}

/// The range of the addresses that share their first `length` bits with `address`. A greater length than the address has selects
/// only the address.
pub fn around(address: IpAddr, length: u8) -> IpNet {
    IpNet::new(address, length).map_or_else(|_| address.into(), |range| range.trunc())
}

/// Whether two ranges have an address in common.
pub fn overlap(one: IpNet, other: IpNet) -> bool {
    one.contains(&other) || other.contains(&one)
}

fn parse_v4_sloppy(text: &str) -> Option<Ipv4Addr> {
    let mut octets = [0_u8; 4];
    let mut parts = text.split('.');

    for octet in &mut octets {
        *octet = digits(parts.next()?)?.parse().ok()?;
    }

    parts.next().is_none().then(|| Ipv4Addr::from(octets))
}

/// Refuses the sign that the parser of integers would accept.
fn digits(text: &str) -> Option<&str> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_keeps_its_address_as_written() {
        for (text, expected) in [
            ("10.1.2.3/8", Ok("10.1.2.3/8")),
            ("10.0.0.0/008", Ok("10.0.0.0/8")),
            ("FD00:0::1/64", Ok("fd00::1/64")),
            ("::ffff:10.0.0.0/104", Ok("::ffff:10.0.0.0/104")),
            ("10.0.0.0", Err(CidrError::NoLength)),
            ("010.0.0.0/8", Err(CidrError::Address)),
            (" 10.0.0.0/8", Err(CidrError::Address)),
            ("10.0.0.0/", Err(CidrError::Length { bits_max: 32 })),
            ("10.0.0.0/33", Err(CidrError::Length { bits_max: 32 })),
            ("fd00::/129", Err(CidrError::Length { bits_max: 128 })),
        ] {
            assert_eq!(
                parse(text).map(|range| range.to_string()),
                expected.map(str::to_owned),
                "{text}"
            );
        }
    }

    #[test]
    fn the_sloppy_notation_has_leading_zeros_and_mapped_addresses() {
        for (text, expected) in [
            ("010.000.0.0001/00008", Some("10.0.0.1/8")),
            ("::ffff:10.0.0.0/104", Some("10.0.0.0/8")),
            ("::ffff:010.0.0.0/128", Some("10.0.0.0/32")),
            ("fd00::1/64", Some("fd00::1/64")),
            ("::ffff:10.0.0.0/95", None),
            ("::ffff:10.0.0.0/129", None),
            ("10.0.0.0/000008", None),
            ("10.0.0.0/+8", None),
            ("10.0.0.0/", None),
            ("10.0.0.0/33", None),
            ("+10.0.0.0/8", None),
            ("10..0.0/8", None),
            ("10.0.0.256/8", None),
            ("10.0.0.0.0/8", None),
            ("fe80::1%eth0/64", None),
        ] {
            assert_eq!(
                parse_sloppy(text).map(|range| range.to_string()).as_deref(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn the_range_around_an_address_has_no_bits_after_the_prefix() {
        let address = IpAddr::from([10, 1, 2, 3]);
        let ranges = [0, 16, 32, 255].map(|length| around(address, length).to_string());
        assert_eq!(ranges, ["0.0.0.0/0", "10.1.0.0/16", "10.1.2.3/32", "10.1.2.3/32"]);
    }

    #[test]
    fn only_ranges_of_one_family_overlap() {
        let check = |one, other| overlap(parse(one).unwrap(), parse(other).unwrap());
        assert!(check("10.1.2.3/8", "10.200.0.0/24"));
        assert!(check("10.200.0.0/24", "10.1.2.3/8"));
        assert!(!check("10.0.0.0/24", "10.0.1.0/24"));
        assert!(!check("::/0", "10.0.0.0/8"));
    }
}
