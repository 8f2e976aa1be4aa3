//! Implements Services with nftables rules. Every change is one transaction.

use std::collections::BTreeMap;
use std::io;

use super::node_sets::NodeSets;
use super::{KernelState, Proxier};
use crate::compile::nftables::{
    ANNOUNCED, CLUSTER_IPS, ClusterNetworks, LOOPS, NftElement, NftField, NftTransaction, TABLE,
    TableObjects, base, table_objects,
};
use crate::diff::{FrontendChange, udp_backends};
use crate::kernel::{AddressWatch, Nft, NftTables, delete_flows};
use crate::model::{CHECKED_SIZE_MAX, Frontend};

/// Implements Services with nftables rules.
pub struct NftablesProxier {
    tables: NftTables,
    watch: AddressWatch,
    node_sets: NodeSets,
    networks: Vec<ClusterNetworks>,
    shared: SharedElements,
    kernel_state: KernelState,
    deleted_flows: u64,
}

/// For each address in the sets [`LOOPS`], [`ANNOUNCED`] and [`CLUSTER_IPS`], the number of frontends that need it.
#[derive(Debug, Default)]
struct SharedElements([BTreeMap<NftField, usize>; 3]);

impl SharedElements {
    /// Counts the objects of one frontend, and returns them without those that another frontend needs too.
    fn count(&mut self, mut objects: TableObjects, is_added: bool) -> TableObjects {
        objects.elements.retain(|NftElement { set, key, .. }| {
            let Some(index) = [LOOPS, ANNOUNCED, CLUSTER_IPS]
                .iter()
                .position(|shared| set == shared)
            else {
                return true;
            };

            let counts = &mut self.0[index];
            let users = counts.entry(key[0]).or_default();

            if is_added {
                *users += 1;
                return *users == 1;
            }

            *users = users
                .checked_sub(1)
                .expect("an element is counted while a Service needs it");

            *users == 0 && counts.remove(&key[0]).is_some()
        });

        objects
    }

    /// Asserts that each element has a user. One without would never be removed from the kernel.
    fn check(&self) {
        for (element, users) in self.0.iter().flatten() {
            assert!(*users > 0, "a shared element has a user: {element:?}");
        }
    }

    fn is_small(&self) -> bool {
        self.0.iter().all(|counts| counts.len() <= CHECKED_SIZE_MAX)
    }
}

impl NftablesProxier {
    /// Creates a proxier for pods with addresses in `networks`, in the network namespace of the calling thread.
    ///
    /// # Errors
    /// The kernel does not support netfilter.
    pub fn open(networks: Vec<ClusterNetworks>) -> io::Result<Self> {
        Ok(Self {
            tables: NftTables::open()?,
            watch: AddressWatch::open(None)?,
            node_sets: NodeSets::open()?,
            networks,
            shared: SharedElements::default(),
            kernel_state: KernelState::default(),
            deleted_flows: 0,
        })
    }

    /// Sends `changes` in one transaction. With `fixed` frontends, the table is replaced.
    async fn send(&mut self, fixed: Option<&[Frontend]>, changes: &[FrontendChange]) -> io::Result<()> {
        let mut transaction = NftTransaction::new(TABLE);

        for networks in &self.networks {
            // All Services are compared at once, because an address or a port can pass from one to another.
            let [mut old, mut new]: [TableObjects; 2] = Default::default();

            for change in changes {
                old.merge(
                    self.shared
                        .count(table_objects(change.old.as_slice(), networks), false),
                );
            }

            for change in changes {
                new.merge(
                    self.shared
                        .count(table_objects(change.new.as_slice(), networks), true),
                );
            }

            if let Some(fixed) = fixed {
                new.merge(self.shared.count(table_objects(fixed, networks), true));
                transaction.before.push_str(&base(networks));

                transaction
                    .after
                    .push_str(&Nft.affinities(networks.family, &new).await?);
            }

            transaction.change(networks.family, &old, &new);
        }

        if fixed.is_some() {
            self.node_sets.forget();
            self.node_sets.update(&mut transaction, &self.networks, None)?;
        }

        if cfg!(debug_assertions) && self.shared.is_small() {
            self.shared.check();
        }

        self.tables.commit(&transaction).await?;
        self.deleted_flows += delete_flows(udp_backends(changes)).await;
        self.kernel_state.confirm();
        Ok(())
    }
}

impl Proxier for NftablesProxier {
    async fn reset(&mut self, fixed: &[Frontend], changes: &[FrontendChange]) -> io::Result<()> {
        self.kernel_state.begin_reset();
        self.shared = SharedElements::default();
        self.send(Some(fixed), changes).await
    }

    async fn change(&mut self, changes: &[FrontendChange]) -> io::Result<()> {
        self.kernel_state.begin();
        self.send(None, changes).await
    }

    async fn probe(&mut self) -> io::Result<()> {
        let script: String = self.networks.iter().map(base).collect();
        Nft.check(&script).await
    }

    async fn wait_for_work(&mut self) {
        self.watch.changed().await;
    }

    async fn maintain(&mut self) -> io::Result<()> {
        self.kernel_state.begin();
        let mut transaction = NftTransaction::new(TABLE);
        self.node_sets.update(&mut transaction, &self.networks, None)?;
        self.tables.commit(&transaction).await?;
        self.kernel_state.confirm();
        Ok(())
    }

    fn sent_bytes(&self) -> u64 {
        self.tables.sent_bytes()
    }

    fn take_deleted_flows(&mut self) -> u64 {
        std::mem::take(&mut self.deleted_flows)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::model::{IpFamily, OpenRanges, Protocol, Service, ServiceModel, ServicePort};

    const NODE: [u8; 4] = [192, 0, 2, 1];
    const POOL: [u8; 4] = [192, 0, 2, 240];

    fn networks() -> ClusterNetworks {
        ClusterNetworks {
            family: IpFamily::V4,
            pods: "10.244.0.0/16".to_owned(),
            has_slots: true,
            node_ports: OpenRanges::default(),
            has_foreign_pods: false,
            masquerades_all: false,
        }
    }

    /// Compiles a Service with a load balancer at `POOL` and at the node's address. `is_announced` says whether that is the
    /// built-in one.
    fn objects(is_announced: bool) -> TableObjects {
        let service = Service {
            cluster: vec![[10, 96, 0, 7].into()],
            external: vec![POOL.into()],
            balancer: vec![POOL.into()],
            hosted: vec![NODE.into()],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: Some(30_080),
            }],
            is_announced,
            ..Service::default()
        };

        let mut state = ServiceModel::default();
        let id = service.id.clone();
        state.addresses = vec![NODE.into()];
        state.set_service(id.clone(), Some(service));
        table_objects(&state.frontends(&id, "here"), &networks())
    }

    fn announced(objects: &TableObjects) -> Vec<NftField> {
        objects
            .elements
            .iter()
            .filter(|element| element.set == ANNOUNCED)
            .map(|element| element.key[0])
            .collect()
    }

    /// The address is local on the node that holds it. Node ports there would bypass the source ranges of the load balancer.
    #[test]
    fn an_address_from_the_pool_has_no_node_ports() {
        assert_eq!(announced(&objects(true)), [NftField::Address(IpAddr::from(POOL))]);

        assert_eq!(
            announced(&objects(false)),
            [],
            "another load balancer may have the address of a node"
        );

        let script = base(&networks());

        let rules: Vec<&str> = script
            .lines()
            .filter(|rule| rule.contains("@nodeport-ips"))
            .collect();

        assert_eq!(rules.len(), 5);

        assert!(
            rules
                .iter()
                .all(|rule| rule.contains("ip daddr != @announced-ips")),
            "{rules:?}"
        );
    }

    #[test]
    fn a_shared_address_is_added_for_the_first_service_and_removed_with_the_last() {
        let mut shared = SharedElements::default();

        let sent = [true, true, false, false]
            .map(|is_added| announced(&shared.count(objects(true), is_added)).len());

        assert_eq!(sent, [1, 0, 0, 1]);
    }

    #[test]
    #[should_panic(expected = "a shared element has a user")]
    fn the_check_finds_an_element_without_users() {
        let mut shared = SharedElements::default();
        shared.0[0].insert(NftField::Address(POOL.into()), 0);

        shared.check();
    }
}
