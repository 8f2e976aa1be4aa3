//! Gives each pod addresses from the ranges of its node that no other running pod has.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use controller_runtime::{Cache, ObjectKey};
use values::cidr::IpNet;

use super::views::Pod;

/// The first two addresses of a range are those of the network and of the node.
const FIRST: u32 = 2;
/// Number of addresses that are used of a larger range.
const USED_MAX: u32 = 4096;

/// The addresses that the cache of pods may not show yet.
#[derive(Default)]
pub(super) struct PodAddressAllocator {
    by_pod: BTreeMap<ObjectKey, (String, Vec<String>)>,
    reserved: BTreeSet<String>,
    /// Counts the allocations, so that the successor of a pod gets another address.
    turn: u32,
}

impl PodAddressAllocator {
    /// One address of each range; the same ones until they are released. `None` if a range is full.
    pub(super) fn reserve(&mut self, pods: &Cache<Pod>, pod: &Pod, ranges: &[IpNet]) -> Option<Vec<String>> {
        let key = pod.metadata.key();

        if let Some((_, addresses)) = self.by_pod.get(&key).filter(|(uid, _)| *uid == pod.metadata.uid) {
            return Some(addresses.clone());
        }

        self.release(&key);

        let addresses: Vec<String> = ranges
            .iter()
            .map(|range| self.free(pods, *range))
            .collect::<Option<_>>()?;

        self.turn = self.turn.wrapping_add(1);
        self.reserved.extend(addresses.iter().cloned());

        self.by_pod
            .insert(key, (pod.metadata.uid.clone(), addresses.clone()));

        Some(addresses)
    }

    /// Called when the cache shows the addresses of a pod, or that it is gone.
    pub(super) fn release(&mut self, pod: &ObjectKey) {
        for address in self
            .by_pod
            .remove(pod)
            .into_iter()
            .flat_map(|(_, addresses)| addresses)
        {
            self.reserved.remove(&address);
        }
    }

    /// The address of a pod that has ended is taken last, because its status still shows it.
    fn free(&self, pods: &Cache<Pod>, range: IpNet) -> Option<String> {
        let size = 1_u32.checked_shl((range.max_prefix_len() - range.prefix_len()).into());
        let count = size.map_or(USED_MAX, |size| size.saturating_sub(FIRST + 1).min(USED_MAX));

        let is_shown =
            |address: &str, is_terminal| pods.count_group(&Pod::with_address(address, is_terminal)) > 0;

        let mut free = (0..count)
            .map(|step| nth(range, FIRST + (self.turn % count + step) % count).to_string())
            .filter(|address| !self.reserved.contains(address) && !is_shown(address, false));

        let fallback = free.clone().next();
        free.find(|address| !is_shown(address, true)).or(fallback)
    }
}

/// An address of a range, counted from its first.
pub(super) fn nth(range: IpNet, position: u32) -> IpAddr {
    match range.network() {
        IpAddr::V4(first) => Ipv4Addr::from_bits(first.to_bits().wrapping_add(position)).into(),
        IpAddr::V6(first) => Ipv6Addr::from_bits(first.to_bits().wrapping_add(position.into())).into(),
    }
}
