//! Finds the chains and elements that a change affects.
//!
//! The kernel has only the policies that select a pod of this node, and the groups that they refer to. A changed pod is compared
//! with these groups. A changed policy is compared with the pods of this node. Only a new group reads the pods of its namespaces.

mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use controller_runtime::ObjectKey;

use super::input::{NetworkPolicy, Pod};
use super::rules::{self, PeerGroup};
use crate::compile::nftables::{NftElement, NftField, NftTransaction, TableObjects};
use crate::model::{INGRESS_NAMESPACE, IpFamily};

type Labels = BTreeMap<String, String>;

/// The policies of one node in one address family.
#[derive(Debug)]
pub struct PolicyState {
    node: String,
    family: IpFamily,
    cluster: PeerIndex,
    /// Each policy with the number in the names of its chains.
    policies: BTreeMap<ObjectKey, (Arc<NetworkPolicy>, u64)>,
    last_number: u64,
    changed_addresses: BTreeSet<IpAddr>,
    changed_policies: BTreeSet<ObjectKey>,
    /// The pods of this node, with the policies that select them.
    local: BTreeMap<IpAddr, (BTreeSet<ObjectKey>, TableObjects)>,
    active: BTreeMap<ObjectKey, InstalledPolicy>,
    sets: BTreeMap<PeerGroup, PeerSet>,
}

#[derive(Debug, Default)]
struct PeerIndex {
    namespaces: BTreeMap<String, Labels>,
    addresses: BTreeMap<ObjectKey, IpAddr>,
    /// The status of a pod can still show an address that a newer one has got. The newest pod is the last, unless this
    /// node has one: another node could otherwise lift its policies by reporting its address.
    holders: BTreeMap<IpAddr, Vec<Arc<Pod>>>,
    nodes: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The number of nodes that report each address.
    node_addresses: BTreeMap<IpAddr, usize>,
}

/// A policy that the kernel has.
#[derive(Debug, Default)]
struct InstalledPolicy {
    pods: usize,
    groups: Vec<PeerGroup>,
    objects: TableObjects,
}

#[derive(Debug)]
struct PeerSet {
    name: String,
    users: usize,
    members: BTreeMap<IpAddr, Vec<NftField>>,
}

impl PeerIndex {
    fn pod(&self, address: IpAddr) -> Option<&Arc<Pod>> {
        self.holders.get(&address)?.last()
    }

    /// The key of an address in the set of a group, if it is a member.
    fn member(&self, group: &PeerGroup, address: IpAddr) -> Option<Vec<NftField>> {
        let Some(Pod { metadata, ports, .. }) = self.pod(address).map(Arc::as_ref) else {
            let is_node = *group == PeerGroup::Nodes && self.node_addresses.contains_key(&address);
            return is_node.then(|| vec![NftField::Address(address)]);
        };

        let is_member = match group {
            PeerGroup::Namespace(name, pods) => *name == metadata.namespace && pods.matches(&metadata.labels),
            PeerGroup::Namespaces(namespaces, pods) => {
                pods.matches(&metadata.labels)
                    && namespaces.matches(self.namespaces.get(&metadata.namespace)?)
            }
            PeerGroup::Nodes => false,
            PeerGroup::Port(name, protocol) => {
                let (.., number) = ports.iter().find(|port| port.0 == *name && port.1 == *protocol)?;
                return Some(vec![NftField::Address(address), NftField::Port(*number)]);
            }
        };

        is_member.then(|| vec![NftField::Address(address)])
    }

    fn members(&self, group: &PeerGroup) -> BTreeMap<IpAddr, Vec<NftField>> {
        let namespaces: Vec<&String> = match group {
            PeerGroup::Namespace(name, _) => vec![name],
            PeerGroup::Namespaces(selector, _) => self
                .namespaces
                .iter()
                .filter(|(_, labels)| selector.matches(labels))
                .map(|(name, _)| name)
                .collect(),
            PeerGroup::Port(..) => self.namespaces.keys().collect(),
            PeerGroup::Nodes => {
                let nodes = self.node_addresses.keys();

                return nodes
                    .filter_map(|address| Some((*address, self.member(group, *address)?)))
                    .collect();
            }
        };

        let pods = namespaces
            .into_iter()
            .flat_map(|namespace| within(&self.addresses, namespace));

        pods.filter_map(|(_, address)| Some((*address, self.member(group, *address)?)))
            .collect()
    }
}

fn within<'a, T>(
    all: &'a BTreeMap<ObjectKey, T>,
    namespace: &'a str,
) -> impl Iterator<Item = (&'a ObjectKey, &'a T)> {
    all.range(ObjectKey::new(namespace, "")..)
        .take_while(move |(key, _)| key.namespace == namespace)
}

impl PolicyState {
    /// The state for a table that [`rules::base`] has just created.
    pub fn new(node: &str, family: IpFamily) -> Self {
        Self {
            node: node.to_owned(),
            family,
            cluster: PeerIndex::default(),
            policies: BTreeMap::new(),
            last_number: 0,
            changed_addresses: BTreeSet::new(),
            changed_policies: BTreeSet::new(),
            local: BTreeMap::new(),
            active: BTreeMap::new(),
            sets: BTreeMap::new(),
        }
    }

    /// Sets the labels of a namespace; `None` removes it.
    pub fn set_namespace(&mut self, name: &str, labels: Option<&Labels>) {
        let old = match labels {
            Some(labels) => self.cluster.namespaces.insert(name.to_owned(), labels.clone()),
            None => self.cluster.namespaces.remove(name),
        };

        if old.as_ref() != labels {
            self.changed_addresses
                .extend(within(&self.cluster.addresses, name).map(|(_, address)| address));

            if name == INGRESS_NAMESPACE {
                self.changed_policies.extend(self.active.keys().cloned());
            }
        }
    }

    /// Sets the addresses from which a node connects to pods. A removed node has none.
    pub fn set_node(&mut self, name: &str, sources: &[IpAddr]) {
        let new: BTreeSet<IpAddr> = sources
            .iter()
            .copied()
            .filter(|address| IpFamily::of(*address) == self.family)
            .collect();

        let old = self.cluster.nodes.remove(name).unwrap_or_default();

        for address in old.symmetric_difference(&new) {
            let count = self.cluster.node_addresses.remove(address).unwrap_or(0);

            let count = if new.contains(address) {
                count + 1
            } else {
                count - 1
            };

            self.cluster
                .node_addresses
                .extend((count > 0).then_some((*address, count)));

            self.changed_addresses.insert(*address);
        }

        self.cluster
            .nodes
            .extend((!new.is_empty()).then(|| (name.to_owned(), new)));
    }

    /// Adds or replaces a pod; `None` removes it.
    pub fn set_pod(&mut self, key: &ObjectKey, pod: Option<Arc<Pod>>) {
        if let Some(address) = self.cluster.addresses.remove(key) {
            let holders = self.cluster.holders.entry(address).or_default();
            holders.retain(|holder| holder.metadata.key() != *key);

            if holders.is_empty() {
                self.cluster.holders.remove(&address);
            }

            self.changed_addresses.insert(address);
        }

        let Some(pod) = pod.filter(|pod| pod.has_network) else {
            return;
        };

        let Some(address) = pod
            .addresses
            .iter()
            .copied()
            .find(|address| IpFamily::of(*address) == self.family)
        else {
            return;
        };

        self.cluster.addresses.insert(key.clone(), address);
        let holders = self.cluster.holders.entry(address).or_default();
        holders.push(pod);
        holders.sort_by_key(|holder| (holder.node == self.node, holder.metadata.creation_timestamp));
        self.changed_addresses.insert(address);
    }

    /// Adds or replaces a policy; `None` removes it.
    pub fn set_policy(&mut self, key: &ObjectKey, policy: Option<Arc<NetworkPolicy>>) {
        self.last_number += 1;

        let number = self
            .policies
            .remove(key)
            .map_or(self.last_number, |(_, number)| number);

        for (address, (selecting, _)) in &self.local {
            let pod = self
                .cluster
                .pod(*address)
                .filter(|pod| pod.metadata.namespace == key.namespace);

            let selects = policy
                .as_ref()
                .zip(pod)
                .is_some_and(|(policy, pod)| policy.spec.pod_selector.matches(&pod.metadata.labels));

            if selects || selecting.contains(key) {
                self.changed_addresses.insert(*address);
            }
        }

        self.policies
            .extend(policy.map(|policy| (key.clone(), (policy, number))));

        self.changed_policies.insert(key.clone());
    }

    /// Adds the effects of all changes since the last call. If the transaction fails, this state has to be replaced.
    pub fn flush(&mut self, transaction: &mut NftTransaction) {
        let [mut old, mut new]: [TableObjects; 2] = Default::default();

        for address in std::mem::take(&mut self.changed_addresses) {
            self.update_members(address, &mut old, &mut new);
            self.update_pod(address, &mut old, &mut new);
        }

        let mut released = Vec::new();

        for key in std::mem::take(&mut self.changed_policies) {
            let Some(before) = self.active.remove(&key) else {
                continue;
            };

            old.merge(before.objects);
            released.extend(before.groups);

            if before.pods > 0 {
                self.activate(key, before.pods, &mut new);
            }
        }

        for group in released {
            let set = self
                .sets
                .get_mut(&group)
                .expect("a set exists while a policy uses it");

            set.users -= 1;

            if set.users == 0 {
                old.sets.insert(set.name.clone(), group.definition(self.family));
                self.sets.remove(&group);
            }
        }

        transaction.change(self.family, &old, &new);

        if cfg!(debug_assertions) && self.is_small() {
            self.check();
        }
    }

    fn update_members(&mut self, address: IpAddr, old: &mut TableObjects, new: &mut TableObjects) {
        for (group, set) in &mut self.sets {
            let member = self.cluster.member(group, address);

            if set.members.get(&address) != member.as_ref() {
                old.elements.extend(
                    set.members
                        .remove(&address)
                        .map(|key| NftElement::of(set.name.clone(), &key)),
                );

                new.elements
                    .extend(member.as_ref().map(|key| NftElement::of(set.name.clone(), key)));

                set.members.extend(member.map(|key| (address, key)));
            }
        }
    }

    fn update_pod(&mut self, address: IpAddr, old: &mut TableObjects, new: &mut TableObjects) {
        let (before, objects) = self.local.remove(&address).unwrap_or_default();
        old.merge(objects);
        let mut after = BTreeSet::new();

        if let Some(pod) = self.cluster.pod(address).filter(|pod| pod.node == self.node) {
            let policies = within(&self.policies, &pod.metadata.namespace)
                .map(|(_, (policy, number))| (&**policy, *number));

            let selecting: Vec<_> = policies
                .filter(|(policy, _)| policy.spec.pod_selector.matches(&pod.metadata.labels))
                .collect();

            after.extend(selecting.iter().map(|(policy, _)| policy.metadata.key()));
            let objects = rules::pod(address, &selecting);
            new.merge(objects.clone());
            self.local.insert(address, (after.clone(), objects));
        }

        for key in before.symmetric_difference(&after) {
            let active = self.active.entry(key.clone()).or_default();

            active.pods = if after.contains(key) {
                active.pods + 1
            } else {
                active.pods - 1
            };

            self.changed_policies.insert(key.clone());
        }
    }

    fn activate(&mut self, key: ObjectKey, pods: usize, new: &mut TableObjects) {
        let (policy, number) = self.policies.get(&key).expect("a removed policy selects no pod");
        let mut groups = Vec::new();
        let ingress_namespace = self.cluster.namespaces.get(INGRESS_NAMESPACE);

        let objects = rules::policy(policy, *number, self.family, ingress_namespace, &mut |group| {
            let set = self.sets.entry(group.clone()).or_insert_with(|| {
                self.last_number += 1;
                let name = format!("group-{}", self.last_number);
                let members = self.cluster.members(&group);
                new.sets.insert(name.clone(), group.definition(self.family));

                new.elements
                    .extend(members.values().map(|key| NftElement::of(name.clone(), key)));

                PeerSet {
                    name,
                    users: 0,
                    members,
                }
            });

            set.users += 1;
            groups.push(group);
            set.name.clone()
        });

        new.merge(objects.clone());

        self.active.insert(
            key,
            InstalledPolicy {
                pods,
                groups,
                objects,
            },
        );
    }
}
