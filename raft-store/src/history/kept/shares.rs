//! Divides a size among namespaces, and the part of each among its resources. Pure.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::sync::Arc;

use crate::history::mark::RevisionTime;

pub(in crate::history) const NAMESPACES: &str = "namespaces";

/// A namespace and a resource. The objects without a namespace count as one namespace.
pub(in crate::history) type ChangeGroup = (Arc<str>, Arc<str>);

/// One or more consecutive changes of a group.
pub(in crate::history) trait ShareItem {
    /// The size that it is counted with.
    fn bytes(&self) -> u64;
    /// Its newest change.
    fn last(&self) -> RevisionTime;
}

/// What is kept of one group.
#[derive(Clone)]
pub(in crate::history) struct GroupShare<T> {
    /// Oldest first.
    pub(super) items: VecDeque<T>,
    /// The newest change that the group has lost. All items are newer.
    pub(super) lost: Option<RevisionTime>,
}

#[derive(Clone)]
pub(in crate::history) struct NamespaceShares<T>(pub(super) BTreeMap<ChangeGroup, GroupShare<T>>);

/// The object of a namespace counts as a part of it, so that no other namespace can displace it.
pub(super) fn group(resource: &str, namespace: &str, name: &str) -> ChangeGroup {
    (
        if resource == NAMESPACES { name } else { namespace }.into(),
        resource.into(),
    )
}

impl<T> Default for GroupShare<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            lost: None,
        }
    }
}

impl<T> Default for NamespaceShares<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: ShareItem> GroupShare<T> {
    /// Removes the items up to a change that is lost, and returns their size.
    pub(super) fn lose(&mut self, until: RevisionTime) -> u64 {
        let mut freed = 0;

        while let Some(item) = self
            .items
            .pop_front_if(|item| item.last().revision <= until.revision)
        {
            freed += item.bytes();
        }

        self.lost = self.lost.max(Some(until));
        freed
    }

    fn bytes(&self) -> u64 {
        self.items.iter().map(T::bytes).sum()
    }
}

impl<T: ShareItem> NamespaceShares<T> {
    /// Adds the newest item of a group.
    pub(super) fn push(&mut self, group: ChangeGroup, item: T) {
        self.0.entry(group).or_default().items.push_back(item);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().map(GroupShare::bytes).sum()
    }

    /// Removes the oldest item of the largest resource of the largest namespace, until the rest fits.
    pub(super) fn trim(&mut self, bytes_max: u64) {
        let mut resources = BTreeMap::<Arc<str>, BinaryHeap<(u64, Arc<str>)>>::new();

        for ((namespace, resource), share) in &self.0 {
            resources
                .entry(namespace.clone())
                .or_default()
                .push((share.bytes(), resource.clone()));
        }

        let mut namespaces: BinaryHeap<(u64, Arc<str>)> = resources
            .iter()
            .map(|(namespace, own)| (own.iter().map(|(bytes, _)| bytes).sum(), namespace.clone()))
            .collect();

        let mut total: u64 = namespaces.iter().map(|(bytes, _)| bytes).sum();

        while total > bytes_max {
            let (namespace_bytes, namespace) = namespaces.pop().expect("the total is their sum");
            let own = resources.get_mut(&namespace).expect("listed above");
            let (resource_bytes, resource) = own.pop().expect("the size of a namespace is their sum");

            let share = self
                .0
                .get_mut(&(namespace.clone(), resource.clone()))
                .expect("listed above");

            let freed = share.lose(share.items.front().expect("a group with a size has items").last());
            own.push((resource_bytes - freed, resource));
            namespaces.push((namespace_bytes - freed, namespace));
            total -= freed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mvcc::Revision;
    use proptest::prelude::*;

    impl ShareItem for (u64, u64) {
        fn bytes(&self) -> u64 {
            self.1
        }

        fn last(&self) -> RevisionTime {
            RevisionTime {
                revision: Revision(self.0),
                time_us: 0,
            }
        }
    }

    proptest! {
        #[test]
        fn a_namespace_within_an_equal_part_loses_nothing(
            items in prop::collection::vec((0..4_u8, 0..3_u8, 1..100_u64), 0..60),
            bytes_max in 0..3000_u64,
        ) {
            let mut shares = NamespaceShares::default();

            for (revision, (namespace, resource, bytes)) in (1..).zip(items) {
                shares.push(group(&resource.to_string(), &namespace.to_string(), ""), (revision, bytes));
            }

            let before = shares.clone();
            shares.trim(bytes_max);
            prop_assert!(shares.bytes() <= bytes_max);
            prop_assert!(shares.bytes() + 100 > bytes_max.min(before.bytes()), "no more goes than has to");

            for (group, had) in &before.0 {
                let has = &shares.0[group];
                let own = before.0.iter().filter(|(other, _)| other.0 == group.0);
                let is_modest = own.map(|(_, share)| share.bytes()).sum::<u64>() <= bytes_max / 4;
                prop_assert!(!is_modest || has.lost.is_none());
                let newer = had.items.iter().filter(|item| Some(item.last()) > has.lost);
                prop_assert!(newer.eq(&has.items));
            }
        }
    }
}
