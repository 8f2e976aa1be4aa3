//! The address ranges of pods or Services: one for each address family of the cluster.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use netproxy::model::{IpFamily, IpRange};
use serde::{Deserialize, Serialize};
use values::cidr::{self, CidrError};

/// One range, or one of IPv4 and then one of IPv6, separated by a comma.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CidrRanges(IpRange, Option<IpRange>);

/// The reason why a text is not a [`CidrRanges`].
#[derive(Debug, thiserror::Error)]
pub enum RangeError {
    /// An address lacks the `/` and the number after it.
    #[error("it has no length; an example is 10.96.0.0/16")]
    NoLength,
    /// The part before the `/` is not an IP address.
    #[error("it is not a range such as 10.96.0.0/16 or fd00:10:96::/112")]
    Address,
    /// The length is not a number, or is above this maximum of the address family.
    #[error("the length after / must be a number from 0 to {0}")]
    Length(u8),
    /// The address is within this range, but is not its first.
    #[error("the range begins at {first}; write {0}", first = .0.first())]
    HostBits(IpRange),
    /// There are too many ranges, or their families are in the wrong order.
    #[error("give one range, or one of IPv4 and then one of IPv6")]
    Families,
}

/// A [`RangeError`] in a file. It quotes the text, which serde does not do.
#[derive(Debug, thiserror::Error)]
#[error("invalid range {text:?}: {reason}")]
pub struct InvalidRange {
    text: String,
    reason: RangeError,
}

impl CidrRanges {
    /// The range of the cluster's primary family.
    pub fn primary(self) -> IpRange {
        self.0
    }

    /// The ranges, the primary one first.
    pub fn all(self) -> impl Iterator<Item = IpRange> {
        std::iter::once(self.0).chain(self.1)
    }

    /// The address family of each range.
    pub fn families(self) -> Vec<IpFamily> {
        self.all().map(IpRange::family).collect()
    }

    /// Each range in CIDR notation.
    pub fn texts(self) -> Vec<String> {
        self.all().map(|range| range.to_string()).collect()
    }

    /// The address with this index in the primary range, which itself begins at 0.
    pub fn address(self, index: u32) -> IpAddr {
        match self.0.first() {
            IpAddr::V4(first) => IpAddr::V4(first.to_bits().saturating_add(index).into()),
            IpAddr::V6(first) => IpAddr::V6(first.to_bits().saturating_add(index.into()).into()),
        }
    }

    /// Those of a range of IPv4 and one of IPv6 that belong to `families`.
    pub fn selected([v4, v6]: [&str; 2], families: &[IpFamily]) -> Self {
        let texts: Vec<&str> = families
            .iter()
            .map(|family| if *family == IpFamily::V4 { v4 } else { v6 })
            .collect();

        texts.join(",").parse().expect("constant ranges")
    }
}

fn range(text: &str) -> Result<IpRange, RangeError> {
    let given = cidr::parse(text.trim()).map_err(|error| match error {
        CidrError::NoLength => RangeError::NoLength,
        CidrError::Address => RangeError::Address,
        CidrError::Length { bits_max } => RangeError::Length(bits_max),
    })?;

    let range = IpRange::around(given.addr(), given.prefix_len());
    if given != given.trunc() {
        return Err(RangeError::HostBits(range));
    }

    Ok(range)
}

impl FromStr for CidrRanges {
    type Err = RangeError;

    fn from_str(text: &str) -> Result<Self, RangeError> {
        match text.split(',').map(range).collect::<Result<Vec<_>, _>>()?[..] {
            [only] => Ok(Self(only, None)),
            [v4, v6] if v4.family() < v6.family() => Ok(Self(v4, Some(v6))),
            _ => Err(RangeError::Families),
        }
    }
}

impl fmt::Display for CidrRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.texts().join(","))
    }
}

impl TryFrom<String> for CidrRanges {
    type Error = InvalidRange;

    fn try_from(text: String) -> Result<Self, InvalidRange> {
        text.parse().map_err(|reason| InvalidRange { text, reason })
    }
}

impl From<CidrRanges> for String {
    fn from(ranges: CidrRanges) -> Self {
        ranges.to_string()
    }
}
