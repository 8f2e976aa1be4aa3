//! The invariants of the policy state: each counter and each set is what the pods, nodes and policies imply.

use std::collections::BTreeMap;

use super::{PeerIndex, PolicyState};
use crate::model::CHECKED_SIZE_MAX;

impl PolicyState {
    pub(super) fn is_small(&self) -> bool {
        let sizes = [
            self.cluster.namespaces.len(),
            self.cluster.addresses.len(),
            self.cluster.nodes.len(),
            self.active.len(),
            self.sets.len(),
        ];

        sizes.iter().all(|size| *size <= CHECKED_SIZE_MAX)
    }

    /// Asserts the invariants, which hold after a flush. It compares each set with all pods.
    pub(super) fn check(&self) {
        self.cluster.check();

        let selected_pods = occurrences(self.local.values().flat_map(|(policies, _)| policies));
        assert_eq!(
            self.active.len(),
            selected_pods.len(),
            "the kernel has the policies that select a pod of this node"
        );

        for (key, installed) in &self.active {
            assert!(
                self.policies.contains_key(key),
                "an installed policy exists: {key}"
            );
            assert_eq!(
                selected_pods.get(key),
                Some(&installed.pods),
                "a policy counts its pods: {key}"
            );
        }

        let users = occurrences(self.active.values().flat_map(|installed| &installed.groups));
        assert_eq!(
            self.sets.len(),
            users.len(),
            "the kernel has the sets that its policies use"
        );

        for (group, set) in &self.sets {
            assert_eq!(
                users.get(group),
                Some(&set.users),
                "a set counts its users: {group:?}"
            );

            for (address, key) in &set.members {
                let expected = self.cluster.member(group, *address);
                assert_eq!(
                    expected.as_ref(),
                    Some(key),
                    "a set has only members of its group: {group:?}"
                );
            }

            for address in self.cluster.members(group).keys() {
                assert!(
                    set.members.contains_key(address),
                    "a set has all members of its group: {group:?}"
                );
            }
        }
    }
}

impl PeerIndex {
    fn check(&self) {
        let pods = occurrences(self.addresses.values());
        assert_eq!(
            self.holders.len(),
            pods.len(),
            "only the addresses of pods have holders"
        );

        for (address, holders) in &self.holders {
            assert_eq!(
                pods.get(address),
                Some(&holders.len()),
                "each pod holds its address once: {address}"
            );
        }

        let nodes = occurrences(self.nodes.values().flatten().copied());
        assert_eq!(
            self.node_addresses, nodes,
            "an address counts the nodes that report it"
        );
    }
}

fn occurrences<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();

    for item in items {
        *counts.entry(item).or_default() += 1;
    }

    counts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::IpFamily;

    #[test]
    #[should_panic(expected = "an address counts the nodes that report it")]
    fn the_check_finds_the_address_of_a_removed_node() {
        let mut state = PolicyState::new("here", IpFamily::V4);
        state.set_node("other", &[[192, 0, 2, 2].into()]);
        state.cluster.nodes.clear();

        state.check();
    }
}
