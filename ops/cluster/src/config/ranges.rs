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

fn range(text: &str) -> Result<IpRange, String> {
    let given = cidr::parse(text.trim()).map_err(|error| match error {
        CidrError::NoLength => "it has no length; an example is 10.96.0.0/16".to_owned(),
        CidrError::Address => "it is not a range such as 10.96.0.0/16 or fd00:10:96::/112".to_owned(),
        CidrError::Length { bits_max } => {
            format!("the length after / must be a number from 0 to {bits_max}")
        }
    })?;

    let range = IpRange::around(given.addr(), given.prefix_len());

    if given == given.trunc() {
        Ok(range)
    } else {
        Err(format!("the range begins at {}; write {range}", range.first()))
    }
}

impl FromStr for CidrRanges {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split(',').map(range).collect::<Result<Vec<_>, _>>()?[..] {
            [only] => Ok(Self(only, None)),
            [v4, v6] if v4.family() < v6.family() => Ok(Self(v4, Some(v6))),
            _ => Err("give one range, or one of IPv4 and then one of IPv6".to_owned()),
        }
    }
}

impl fmt::Display for CidrRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.texts().join(","))
    }
}

impl TryFrom<String> for CidrRanges {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
            .map_err(|why| format!("invalid range {text:?}: {why}"))
    }
}

impl From<CidrRanges> for String {
    fn from(ranges: CidrRanges) -> Self {
        ranges.to_string()
    }
}
