//! Commits transactions to nftables. Changes of elements go over netlink, which takes a few hundred bytes. Everything else
//! goes through the program `nft`, which first reads the names of all sets and chains.

use std::io;

use nix::libc::NETLINK_NETFILTER;

use super::netlink::{Netlink, NetlinkBody, NetlinkRequest, attribute};
use super::nft::Nft;
use crate::compile::nftables::{ElementChange, NftField, NftTransaction, bytes};
use crate::model::IpFamily;

pub(super) const SUBSYSTEM: u16 = 10;
pub(super) const BEGIN: u16 = 0x10;
pub(super) const END: u16 = 0x11;
const GET_TABLE: u16 = SUBSYSTEM << 8 | 1;
const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
const GET_GENERATION: u16 = SUBSYSTEM << 8 | 16;
const NEW_ELEMENT: u16 = SUBSYSTEM << 8 | 12;
const DELETE_ELEMENT: u16 = SUBSYSTEM << 8 | 14;
const INET: u8 = 1;
const IPV4: u8 = 2;
const IPV6: u8 = 10;

// Attributes of a list of elements.
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
/// The attribute type of a list's entries, of an element's key and of the bytes in a key or value.
const FIRST: u16 = 1;
const VALUE: u16 = 2;

/// Creates the element if it does not exist; otherwise nothing happens.
const CREATE: u16 = 0x400;
/// A transaction has to fit into the socket's buffer of 200 KiB. An element takes less than 200 bytes.
pub(super) const ELEMENTS_MAX: usize = 1000;

/// The tables of one network namespace.
#[derive(Debug)]
pub struct NftTables {
    netfilter: Netlink,
    script_bytes: u64,
}

impl NftTables {
    /// Uses the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not support netfilter.
    pub fn open() -> io::Result<Self> {
        Ok(Self {
            netfilter: Netlink::open(NETLINK_NETFILTER)?,
            script_bytes: 0,
        })
    }

    /// Returns the number of bytes sent.
    pub fn sent_bytes(&self) -> u64 {
        self.netfilter.sent_bytes() + self.script_bytes
    }

    /// Applies all changes or none.
    ///
    /// # Errors
    /// The kernel rejected a change.
    pub async fn commit(&mut self, transaction: &NftTransaction) -> io::Result<()> {
        let NftTransaction {
            table,
            before,
            elements,
            after,
        } = transaction;

        if before.is_empty() && after.is_empty() && elements.len() <= ELEMENTS_MAX {
            return self.change_elements(table, elements);
        }

        let script = transaction.script();
        self.script_bytes += script.len() as u64;
        Nft.apply(&script).await
    }

    pub(super) fn change_elements(&mut self, table: &str, changes: &[ElementChange]) -> io::Result<()> {
        if changes.is_empty() {
            return Ok(());
        }

        let requests: Vec<NetlinkRequest> = changes.iter().map(|change| request(table, change)).collect();

        self.netfilter
            .send_transaction(&batch_message(BEGIN), &requests, &batch_message(END))
            .map_err(|error| {
                io::Error::new(
                    error.kind(),
                    format!("nftables rejected changes of set elements: {error}"),
                )
            })
    }
}

/// Notices when another program deletes or empties a table, as the reload of many firewalls does with `nft flush ruleset`.
pub(crate) struct TableMonitor {
    table: &'static str,
    /// The family in which the table has to exist. It is watched in the other one once it has been seen there.
    family: IpFamily,
    /// Whether the table had rules at the last check, for IPv4 and IPv6.
    had_rules: [bool; 2],
    checks: tokio::time::Interval,
}

impl TableMonitor {
    pub(crate) fn of(table: &'static str, family: IpFamily) -> Self {
        let mut checks = tokio::time::interval(std::time::Duration::from_secs(2));
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        Self {
            table,
            family,
            had_rules: [false; 2],
            checks,
        }
    }

    /// Waits until the table is missing or has lost its rules. The future can be dropped at any time.
    pub(crate) async fn lost(&mut self) -> io::Error {
        loop {
            self.checks.tick().await;

            if self.is_lost().unwrap_or(false) {
                return io::Error::other(format!(
                    "another program has deleted or emptied the nftables table {}",
                    self.table
                ));
            }
        }
    }

    fn is_lost(&mut self) -> io::Result<bool> {
        let request = NetlinkRequest {
            kind: GET_TABLE,
            flags: 0,
            body: in_table(self.family, self.table).0,
        };

        let found = Netlink::open(NETLINK_NETFILTER)?.query(&request, false);
        let mut is_lost = found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);

        for (family, had_rules) in [IpFamily::V4, IpFamily::V6].into_iter().zip(&mut self.had_rules) {
            let has_rules = has_rules(family, self.table)?;
            is_lost |= std::mem::replace(had_rules, has_rules) && !has_rules;
        }

        Ok(is_lost)
    }
}

/// Whether a table exists and has a rule.
pub(crate) fn has_rules(family: IpFamily, table: &'static str) -> io::Result<bool> {
    let request = NetlinkRequest {
        kind: GET_RULE,
        flags: 0,
        body: in_table(family, table).0,
    };

    Netlink::open(NETLINK_NETFILTER)?.has_any(&request)
}

/// A number that changes with every change of any table; `None` if this table, or nftables, does not exist. `family` is a
/// keyword of `nft`.
pub(crate) fn generation_with(family: &str, table: &str) -> Option<u32> {
    let family = match family {
        "ip" => IPV4,
        "ip6" => IPV6,
        _ => INET,
    };

    let mut netfilter = Netlink::open(NETLINK_NETFILTER).ok()?;
    let body = NetlinkBody::new(&[family, 0, 0, 0]).text(LIST_TABLE, table);

    netfilter
        .query(
            &NetlinkRequest {
                kind: GET_TABLE,
                flags: 0,
                body: body.0,
            },
            false,
        )
        .ok()?;

    let answers = netfilter
        .query(
            &NetlinkRequest {
                kind: GET_GENERATION,
                flags: 0,
                body: vec![0; 4],
            },
            false,
        )
        .ok()?;

    attribute(answers.first()?.get(4..)?, FIRST)?
        .try_into()
        .ok()
        .map(u32::from_be_bytes)
}

pub(super) fn in_table(family: IpFamily, table: &str) -> NetlinkBody {
    NetlinkBody::new(&[if family == IpFamily::V4 { IPV4 } else { IPV6 }, 0, 0, 0]).text(LIST_TABLE, table)
}

pub(super) fn batch_message(kind: u16) -> NetlinkRequest {
    let [high, low] = SUBSYSTEM.to_be_bytes();

    NetlinkRequest {
        kind,
        flags: 0,
        body: vec![0, 0, high, low],
    }
}

fn request(
    table: &str,
    ElementChange {
        family,
        is_added,
        element,
    }: &ElementChange,
) -> NetlinkRequest {
    let data = |fields: &[NftField]| NetlinkBody::default().with(FIRST, &bytes(fields));
    let mut entry = NetlinkBody::default().nested(FIRST, &data(&element.key));

    if *is_added && !element.value.is_empty() {
        entry = entry.nested(VALUE, &data(&element.value));
    }

    let body = in_table(*family, table)
        .text(LIST_SET, &element.set)
        .nested(LIST_ELEMENTS, &NetlinkBody::default().nested(FIRST, &entry));

    let (kind, flags) = if *is_added {
        (NEW_ELEMENT, CREATE)
    } else {
        (DELETE_ELEMENT, 0)
    };

    NetlinkRequest {
        kind,
        flags,
        body: body.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_lost_with_its_rules_in_either_family() {
        // The namespace ends with the thread.
        let checks = async {
            let fill = |ip| format!("table {ip} t {{\n chain c {{\n accept\n }}\n}}\n");

            if nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).is_err()
                || Nft.apply("").await.is_err()
            {
                return;
            }

            let mut presence = TableMonitor::of("t", IpFamily::V4);

            for damage in [
                "flush table ip t",
                "flush table ip6 t",
                "delete table ip6 t",
                "flush ruleset",
            ] {
                Nft.apply(&(fill("ip") + &fill("ip6") + "add table ip other"))
                    .await
                    .expect("valid rules");

                assert!(!presence.is_lost().expect("an answer"), "before {damage}");
                Nft.apply(damage).await.expect("a valid command");
                assert!(presence.is_lost().expect("an answer"), "{damage}");
            }
        };

        let runtime = || {
            tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime")
        };

        std::thread::spawn(move || runtime().block_on(checks))
            .join()
            .expect("the checks hold");
    }
}
