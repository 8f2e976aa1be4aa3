//! Elements of sets, and of maps whose values are data. The kernel changes them without validating any rule, so their cost
//! does not depend on the size of the table.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;

use crate::model::Protocol;

/// One part of a key or of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NftField {
    /// An IP address.
    Address(IpAddr),
    /// A transport protocol.
    Protocol(Protocol),
    /// A port number.
    Port(u16),
    /// Some bits of `meta random`, which `nft` takes to be in the byte order of the network.
    Slot(u32),
    /// The index of a network device.
    Device(u32),
}

/// An element of a set or of a map.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NftElement {
    /// The name of the set or map.
    pub set: Cow<'static, str>,
    /// An address, or several fields.
    pub key: Vec<NftField>,
    /// Empty in a set.
    pub value: Vec<NftField>,
}

impl NftElement {
    /// An element of a set.
    pub fn of(set: impl Into<Cow<'static, str>>, key: &[NftField]) -> Self {
        Self {
            set: set.into(),
            key: key.to_vec(),
            value: Vec::new(),
        }
    }
}

/// Fields as the kernel stores them: each is padded to a multiple of four bytes.
pub fn bytes(fields: &[NftField]) -> Vec<u8> {
    let mut bytes = Vec::new();

    for field in fields {
        match field {
            NftField::Address(IpAddr::V4(address)) => bytes.extend(address.octets()),
            NftField::Address(IpAddr::V6(address)) => bytes.extend(address.octets()),
            NftField::Protocol(protocol) => bytes.push(protocol.number()),
            NftField::Port(port) => bytes.extend(port.to_be_bytes()),
            NftField::Slot(slot) => bytes.extend(slot.to_be_bytes()),
            NftField::Device(index) => bytes.extend(index.to_ne_bytes()),
        }

        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }

    bytes
}

/// The syntax of `nft`.
impl fmt::Display for NftElement {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, field) in self.key.iter().chain(&self.value).enumerate() {
            if index > 0 {
                out.write_str(if index == self.key.len() { " : " } else { " . " })?;
            }

            match field {
                NftField::Address(address) => address.fmt(out),
                // For a name, `nft` would read /etc/protocols each time.
                NftField::Protocol(protocol) => protocol.number().fmt(out),
                NftField::Port(port) => port.fmt(out),
                NftField::Slot(slot) => slot.fmt(out),
                NftField::Device(index) => index.fmt(out),
            }?;
        }

        Ok(())
    }
}
