//! Creates and removes an empty chain in an nftables table that other programs may use too.
//!
//! The program `nft` is not used. Its `add table` would wake a dormant table, and its `delete table` removes the rules that
//! another program has just added.

use std::io::{self, ErrorKind};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_NONREC};
use nix::libc::NETLINK_NETFILTER;

use super::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute};
use super::tables::{BEGIN, END, SUBSYSTEM, batch_message, in_table};
use crate::model::IpFamily;

const NEW_TABLE: u16 = SUBSYSTEM << 8;
const DELETE_TABLE: u16 = SUBSYSTEM << 8 | 2;
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const GET_CHAIN: u16 = SUBSYSTEM << 8 | 4;
const DELETE_CHAIN: u16 = SUBSYSTEM << 8 | 5;
const HEADER_BYTES: usize = 4;

// Attributes of a chain.
const NAME: u16 = 3;
const USER_DATA: u16 = 12;

// The comments of our chain as `nft` encodes them: a type, a length and the text. The table gets none, because it may outlast
// the chain. Kernels before 5.10 store no comment, so the chain stays there until the next boot.
const OWN_CHAIN: &[u8] = b"\0\x08kontiki\0";
const OWN_CHAIN_AND_TABLE: &[u8] = b"\0\x18kontiki, with the table\0";

/// A chain without a hook and without rules, in the network namespace of the calling thread.
pub(crate) struct EmptyChain {
    pub(crate) family: IpFamily,
    pub(crate) table: &'static str,
    pub(crate) name: &'static str,
}

impl EmptyChain {
    /// Whether any program has created the chain.
    pub(crate) fn exists(&self) -> bool {
        self.comment().is_some()
    }

    /// Creates the chain, and its table if that is missing. What exists is not changed.
    pub(crate) fn create(&self) -> io::Result<()> {
        let creation = |kind, body| request(kind, NLM_F_CREATE | NLM_F_EXCL, body);
        let chain = |comment: &[u8]| creation(NEW_CHAIN, self.key().with(USER_DATA, comment));
        let table = creation(NEW_TABLE, in_table(self.family, self.table));

        if !commit_unless(ErrorKind::AlreadyExists, &[table, chain(OWN_CHAIN_AND_TABLE)])? {
            commit_unless(ErrorKind::AlreadyExists, &[chain(OWN_CHAIN)])?;
        }

        Ok(())
    }

    /// Removes what [`Self::create`] has created, unless another program has added something to it.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let comment = self.comment().unwrap_or_default();
        let is_own_table = comment == OWN_CHAIN_AND_TABLE;

        if is_own_table || comment == OWN_CHAIN {
            let chain = request(DELETE_CHAIN, NLM_F_NONREC, self.key());
            commit_unless(ErrorKind::ResourceBusy, &[chain])?;
        }

        if is_own_table {
            let table = request(DELETE_TABLE, NLM_F_NONREC, in_table(self.family, self.table));
            commit_unless(ErrorKind::ResourceBusy, &[table])?;
        }

        Ok(())
    }

    /// `None` if the chain, or nftables, does not exist.
    fn comment(&self) -> Option<Vec<u8>> {
        let mut netfilter = Netlink::open(NETLINK_NETFILTER).ok()?;
        let answers = netfilter.query(&request(GET_CHAIN, 0, self.key()), false).ok()?;
        let attributes = answers.first()?.get(HEADER_BYTES..)?;

        Some(attribute(attributes, USER_DATA).unwrap_or_default().to_vec())
    }

    fn key(&self) -> NetlinkBody {
        in_table(self.family, self.table).text(NAME, self.name)
    }
}

fn request(kind: u16, flags: u16, body: NetlinkBody) -> NetlinkRequest {
    NetlinkRequest {
        kind,
        flags,
        body: body.0,
    }
}

/// Returns whether the kernel has executed the requests. It executes none if it refuses one for the `expected` reason.
fn commit_unless(expected: ErrorKind, requests: &[NetlinkRequest]) -> io::Result<bool> {
    let mut netfilter = Netlink::open(NETLINK_NETFILTER)?;

    match netfilter.send_transaction(&batch_message(BEGIN), requests, &batch_message(END)) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == expected => Ok(false),
        Err(error) => Err(error),
    }
}
