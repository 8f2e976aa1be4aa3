//! A limited number of connections, shared fairly among their owners. Decides which connection makes room for a new one.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// The client that a connection counts against.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionOwner {
    Address(IpAddr),
    User(Arc<str>),
}

/// The connections by owner and number. An older connection has a lower number.
pub(crate) struct ConnectionPool<T> {
    count_max: usize,
    count: usize,
    owned: BTreeMap<ConnectionOwner, BTreeMap<u64, T>>,
    ranking: BTreeMap<OwnerRank, ConnectionOwner>,
}

/// Orders owners by the number of their connections, and then by the age of the oldest.
type OwnerRank = (usize, Reverse<u64>);

/// What a new connection needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PoolAdmission<T> {
    Free,
    /// This connection was removed, and has to be closed.
    Evicted(T),
    Refused,
}

/// The address that a client counts against. A host with IPv6 can choose any address of its network, so the network counts.
pub fn client_network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

impl ConnectionOwner {
    pub(crate) fn of(address: IpAddr) -> Self {
        Self::Address(client_network(address))
    }
}

impl<T> ConnectionPool<T> {
    pub(crate) fn new(count_max: usize) -> Self {
        Self {
            count_max,
            count: 0,
            owned: BTreeMap::new(),
            ranking: BTreeMap::new(),
        }
    }

    /// Makes room for a connection of `owner` at the expense of the owner that has the most: its oldest connection that is
    /// not busy is removed. A busy one is removed only for an owner that has fewer even with the new connection.
    pub(crate) fn make_room(
        &mut self,
        owner: &ConnectionOwner,
        is_busy: impl Fn(&T) -> bool,
    ) -> PoolAdmission<T> {
        self.make_room_beside(&Self::new(0), owner, is_busy)
    }

    /// Like [`Self::make_room`], for owners whose connections in another pool count too.
    pub(crate) fn make_room_beside(
        &mut self,
        other: &Self,
        owner: &ConnectionOwner,
        is_busy: impl Fn(&T) -> bool,
    ) -> PoolAdmission<T> {
        if self.count < self.count_max {
            return PoolAdmission::Free;
        }

        let count = |owner: &ConnectionOwner| {
            [&*self, other]
                .iter()
                .filter_map(|pool| pool.owned.get(owner))
                .map(BTreeMap::len)
                .sum::<usize>()
        };

        // The last of several with the same count makes room.
        let candidates = [other, &*self]
            .map(|pool| pool.ranking.values().next_back())
            .into_iter()
            .flatten()
            .chain([owner]);

        let largest = candidates
            .filter(|owner| self.owned.contains_key(owner))
            .max_by_key(|owner| count(owner));

        let Some(largest) = largest.cloned() else {
            return PoolAdmission::Refused;
        };

        let theirs = &self.owned[&largest];
        let most = count(&largest);
        let own = count(owner);
        let idle = theirs.iter().find(|(_, connection)| !is_busy(connection));

        let number = idle
            .or(theirs.first_key_value().filter(|_| own + 1 < most))
            .map(|(number, _)| *number);

        number
            .and_then(|number| self.remove(&largest, number))
            .map_or(PoolAdmission::Refused, PoolAdmission::Evicted)
    }

    pub(crate) fn insert(&mut self, owner: ConnectionOwner, number: u64, connection: T) {
        let own = self.owned.entry(owner.clone()).or_default();
        self.ranking.remove(&rank(own));
        own.insert(number, connection);
        self.ranking.insert(rank(own), owner);
        self.count += 1;
    }

    pub(crate) fn remove(&mut self, owner: &ConnectionOwner, number: u64) -> Option<T> {
        let own = self.owned.get_mut(owner)?;
        let before = rank(own);
        let connection = own.remove(&number)?;
        self.ranking.remove(&before);

        if own.is_empty() {
            self.owned.remove(owner);
        } else {
            self.ranking.insert(rank(own), owner.clone());
        }

        self.count -= 1;
        Some(connection)
    }
}

fn rank<T>(own: &BTreeMap<u64, T>) -> OwnerRank {
    (
        own.len(),
        Reverse(own.first_key_value().map_or(0, |(number, _)| *number)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The connections are listed from old to new. The first letter of a name is its owner.
    #[track_caller]
    fn check(open: &'static str, new: &str, expected: &PoolAdmission<&str>) {
        let mut pool = ConnectionPool::new(4);
        let owner = |word: &str| ConnectionOwner::User(word[..1].into());

        (0..)
            .zip(open.split(", "))
            .for_each(|(number, word)| pool.insert(owner(word), number, word));

        assert_eq!(
            &pool.make_room(&owner(new), |word| word.ends_with(" busy")),
            expected
        );
    }

    #[test]
    fn the_owner_with_the_most_connections_makes_room() {
        check("a1, b1, b2", "b", &PoolAdmission::Free);
        check("a1, b1, b2, b3", "c", &PoolAdmission::Evicted("b1"));
        check("a1, b1, b2, b3", "b", &PoolAdmission::Evicted("b1"));
        check("b1, a1, d1, c1", "e", &PoolAdmission::Evicted("b1"));
        check("b1, a1, d1, c1", "d", &PoolAdmission::Evicted("d1"));
        check("a1, b1 busy, b2, b3", "a", &PoolAdmission::Evicted("b2"));
        check(
            "a1, b1 busy, b2 busy, b3 busy",
            "a",
            &PoolAdmission::Evicted("b1 busy"),
        );
        check("a1, b1 busy, b2 busy, b3 busy", "b", &PoolAdmission::Refused);
        check("a1 busy, b1 busy, c1 busy, d1 busy", "e", &PoolAdmission::Refused);
    }

    #[test]
    fn an_ipv6_network_is_one_owner() {
        let owner = |text: &str| ConnectionOwner::of(text.parse().unwrap());
        assert_eq!(owner("2001:db8::1"), owner("2001:db8::2:3"));
        assert_ne!(owner("2001:db8::1"), owner("2001:db8:0:1::1"));
        assert_ne!(owner("::ffff:192.0.2.1"), owner("::ffff:192.0.2.2"));
    }
}
