//! The addresses at which this member calls the others.
//!
//! The engine keeps a client for each member as long as it leads, also if the membership gets another address. A member
//! that has moved may also be needed for the quorum that records its address. Clients therefore look here before each call.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// The address of each member by its id.
#[derive(Default)]
pub(super) struct AddressBook(Mutex<BTreeMap<u64, MemberAddresses>>);

struct MemberAddresses {
    /// The address in the membership.
    listed: String,
    /// The listed address, or a later one at which the member has answered.
    used: String,
}

impl AddressBook {
    /// The address at which a member is called.
    pub(super) fn used(&self, member: u64) -> Option<String> {
        self.entries()
            .get(&member)
            .map(|addresses| addresses.used.clone())
    }

    /// Calls a member at another address, until the membership has another one than `listed`.
    pub(super) fn redirect(&self, member: u64, listed: &str, used: &str) {
        self.entries().insert(
            member,
            MemberAddresses {
                listed: listed.to_owned(),
                used: used.to_owned(),
            },
        );
    }

    /// Takes over the addresses that have changed in the membership, and forgets former members.
    pub(super) fn follow<'a>(&self, members: impl Iterator<Item = (u64, &'a str)>) {
        let mut entries = self.entries();
        let mut before = std::mem::take(&mut *entries);

        for (member, listed) in members {
            let kept = before
                .remove(&member)
                .filter(|addresses| addresses.listed == listed);

            let new = || MemberAddresses {
                listed: listed.to_owned(),
                used: listed.to_owned(),
            };

            entries.insert(member, kept.unwrap_or_else(new));
        }
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<u64, MemberAddresses>> {
        self.0.lock().expect("no panic while the lock is held")
    }
}
