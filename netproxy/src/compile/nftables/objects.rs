//! The nftables objects of one Service: chains with their rules, sets, and elements of shared maps and sets.

use std::net::{IpAddr, SocketAddr};

use super::base::{ANNOUNCED, ClusterNetworks, syntax};
use super::element::{NftElement, NftField};
use super::slots::{self, SLOTS_MAX};
use super::transaction::TableObjects;
use crate::model::{Frontend, FrontendBackends, IpFamily};

/// The set of backends, whose connections to themselves need another source address. Services share its elements.
pub const LOOPS: &str = "loops";
/// The set of cluster IPs. The ports of a Service share its elements.
pub const CLUSTER_IPS: &str = "cluster-ips";
/// Each address of a frontend has its own slots. Beyond this number of them, all addresses lead to one chain.
const FRONTEND_SLOTS_MAX: usize = 4 * SLOTS_MAX;
/// Maximum length of a name. The kernel allows 128 bytes including the terminating zero.
const NAME_MAX: usize = 120;

/// Compiles those frontends of one Service that belong to the address family of `networks`.
pub fn table_objects(frontends: &[Frontend], networks: &ClusterNetworks) -> TableObjects {
    let mut objects = TableObjects::default();

    for frontend in frontends
        .iter()
        .filter(|frontend| frontend.family == networks.family)
    {
        NftCompiler {
            frontend,
            networks,
            objects: &mut objects,
        }
        .compile();
    }

    objects
}

/// Compiles only the rules that IPVS needs in addition to its virtual servers: source restrictions, other backends
/// for clients inside the cluster if `externalTrafficPolicy` is `Local`, and everything for foreign addresses.
pub fn ipvs_exceptions(frontends: &[Frontend], networks: &ClusterNetworks) -> TableObjects {
    let mut objects = TableObjects::default();

    for frontend in frontends
        .iter()
        .filter(|frontend| frontend.family == networks.family)
    {
        let mut compiler = NftCompiler {
            frontend,
            networks,
            objects: &mut objects,
        };

        let node_port = frontend.port.node_port;
        let has_virtual_servers = node_port.is_some() || !frontend.announced.is_empty();

        if frontend.external_local
            && matches!(frontend.anywhere, FrontendBackends::To(_))
            && has_virtual_servers
        {
            let chain = compiler.external_chain("inside", &[]);
            compiler.map_to(&chain, &frontend.announced, node_port);
        }

        let foreign: Vec<IpAddr> = frontend.foreign().collect();
        compiler.outside(&foreign, None);
        compiler.pods_of_other_nodes();
        compiler.guard();
    }

    // The ledger of IPVS counts the users of these.
    objects.elements.retain(|element| element.set != LOOPS);
    objects
}

/// The kind of a frontend's sets, `ips` or `nodeports`, and its key in them.
type FrontendSetKey = (&'static str, Vec<NftField>);

struct NftCompiler<'a> {
    frontend: &'a Frontend,
    networks: &'a ClusterNetworks,
    objects: &'a mut TableObjects,
}

impl NftCompiler<'_> {
    fn compile(&mut self) {
        for address in &self.frontend.cluster {
            self.objects
                .elements
                .insert(NftElement::of(CLUSTER_IPS, &[NftField::Address(*address)]));
        }

        for address in &self.frontend.announced {
            self.objects
                .elements
                .insert(NftElement::of(ANNOUNCED, &[NftField::Address(*address)]));
        }

        self.inside();
        self.outside(&self.frontend.external, self.frontend.port.node_port);
        self.pods_of_other_nodes();
        self.guard();
    }

    fn inside(&mut self) {
        let chain = self.name("service");
        let entries = self.entries(&self.frontend.cluster, None);

        match &self.frontend.internal {
            FrontendBackends::To(backends) if self.fits_slots(&entries, backends) => {
                self.fill_slots(&entries, backends)
            }
            FrontendBackends::To(backends) => {
                let mut rules = Vec::new();

                for address in &self.frontend.cluster {
                    self.verdict("service-ips", self.key(*address), format!("goto {chain}"));
                    let ip = syntax(self.frontend.family).ip;
                    rules.push(format!(
                        "{ip} daddr {address} {}",
                        self.networks.cluster_ip_masquerade()
                    ));
                }

                rules.extend(self.balance(backends));
                self.objects.chains.insert(chain, rules);
            }
            FrontendBackends::Reject => self.add_to("rejected", &entries),
            FrontendBackends::Drop => self.add_to("dropped", &entries),
        }
    }

    fn outside(&mut self, addresses: &[IpAddr], node_port: Option<u16>) {
        let entries = self.entries(addresses, node_port);

        if entries.is_empty() {
            return;
        }

        match &self.frontend.outside {
            FrontendBackends::To(backends)
                if self.fits_slots(&entries, backends) && !self.frontend.external_local =>
            {
                self.add_to("external", &entries);
                self.fill_slots(&entries, backends);
            }
            FrontendBackends::To(backends) => {
                let chain = self.external_chain("external", backends);
                self.map_to(&chain, addresses, node_port);
            }
            FrontendBackends::Reject => self.add_to("rejected", &entries),
            FrontendBackends::Drop => {
                // Packets from clients inside the cluster get another destination here. The rule that drops packets
                // only matches those whose destination is unchanged.
                let chain = self.external_chain("external", &[]);
                self.map_to(&chain, addresses, node_port);
                self.add_to("dropped", &entries);
            }
        }
    }

    fn entries(&self, addresses: &[IpAddr], node_port: Option<u16>) -> Vec<FrontendSetKey> {
        let protocol = NftField::Protocol(self.frontend.port.protocol);
        let port = NftField::Port(self.frontend.port.port);

        let addresses = addresses
            .iter()
            .map(|address| ("ips", vec![NftField::Address(*address), protocol, port]));

        addresses
            .chain(node_port.map(|port| ("nodeports", vec![protocol, NftField::Port(port)])))
            .collect()
    }

    fn add_to(&mut self, set: &str, entries: &[FrontendSetKey]) {
        self.objects.elements.extend(
            entries
                .iter()
                .map(|(kind, key)| NftElement::of(format!("{set}-{kind}"), key)),
        );
    }

    fn fits_slots(&self, entries: &[FrontendSetKey], backends: &[SocketAddr]) -> bool {
        let fits = backends.len() <= SLOTS_MAX && entries.len() * backends.len() <= FRONTEND_SLOTS_MAX;
        self.networks.has_slots && self.frontend.affinity.is_none() && fits
    }

    fn fill_slots(&mut self, entries: &[FrontendSetKey], backends: &[SocketAddr]) {
        let elements = &mut self.objects.elements;

        elements.extend(
            entries
                .iter()
                .flat_map(|(kind, key)| slots::elements(kind, key, backends)),
        );

        elements.extend(
            backends
                .iter()
                .map(|backend| NftElement::of(LOOPS, &[NftField::Address(backend.ip()); 2])),
        );
    }

    /// Sends the packets for these addresses and this node port to a chain.
    fn map_to(&mut self, chain: &str, addresses: &[IpAddr], node_port: Option<u16>) {
        let verdict = format!("goto {chain}");

        for address in addresses {
            self.verdict("service-ips", self.key(*address), verdict.clone());
        }

        if let Some(port) = node_port {
            self.verdict(
                "service-nodeports",
                format!("{} . {port}", self.frontend.port.protocol.name()),
                verdict,
            );
        }
    }

    /// With the policy `Local`, a pod keeps its source address. If it is on another node and sends to an address of this one, the
    /// responses of a backend elsewhere would not return through this node. So it gets the backends on this node. If there
    /// are none, an external address gives it another source address, and a node port drops it, as upstream's e2e tests demand.
    fn pods_of_other_nodes(&mut self) {
        let frontend = self.frontend;

        let FrontendBackends::To(all) = &frontend.anywhere else {
            return;
        };

        if frontend.outside == frontend.anywhere {
            return;
        }

        let rules = match &frontend.outside {
            FrontendBackends::To(local) => self.balance(local),
            FrontendBackends::Reject | FrontendBackends::Drop => {
                [vec!["jump mark-for-masquerade".to_owned()], self.balance(all)].concat()
            }
        };

        let chain = self.name("remote");
        let verdict = format!("goto {chain}");
        self.objects.chains.insert(chain, rules);

        for address in frontend.foreign() {
            self.verdict("remote-ips", self.key(address), verdict.clone());
        }

        if let Some(port) = frontend.port.node_port {
            let verdict = match frontend.outside {
                FrontendBackends::To(_) => verdict,
                FrontendBackends::Reject | FrontendBackends::Drop => "drop".to_owned(),
            };

            self.verdict(
                "remote-nodeports",
                format!("{} . {port}", frontend.port.protocol.name()),
                verdict,
            );
        }
    }

    /// Drops packets to restricted addresses from other sources than the allowed ones, before any other rule applies.
    fn guard(&mut self) {
        let frontend = self.frontend;
        let Some(guard) = &frontend.guard else { return };
        let ip = syntax(self.frontend.family).ip;

        let allowed = guard
            .sources
            .iter()
            .map(|range| format!("{ip} saddr {range} return"));

        let rules = allowed.chain(["goto drop-chain".to_owned()]).collect();
        let chain = self.name("guard");

        for address in &guard.addresses {
            self.verdict("guarded-ips", self.key(*address), format!("goto {chain}"));
        }

        self.objects.chains.insert(chain, rules);
    }

    /// The chain for traffic from outside. With the policy `Cluster`, the source address becomes that of this node, so
    /// that responses return through it. With the policy `Local`, the source address is kept and only backends on this
    /// node are used; pods and this node itself still use all backends.
    fn external_chain(&mut self, kind: &str, backends: &[SocketAddr]) -> String {
        let mut rules = Vec::new();

        if self.frontend.external_local {
            rules.extend(self.inside_clients_rules());
        } else {
            rules.push("jump mark-for-masquerade".to_owned());
        }

        if !backends.is_empty() {
            rules.extend(self.balance(backends));
        }

        let chain = self.name(kind);
        self.objects.chains.insert(chain.clone(), rules);
        chain
    }

    fn inside_clients_rules(&mut self) -> Vec<String> {
        let FrontendBackends::To(backends) = &self.frontend.anywhere else {
            return Vec::new();
        };

        let rules = self.balance(backends);
        let chain = self.name("anywhere");
        self.objects.chains.insert(chain.clone(), rules);
        let ip = syntax(self.frontend.family).ip;

        // The packets of the node itself have arrived at no device.
        vec![
            format!("{ip} saddr {} goto {chain}", self.networks.pod_match()),
            "meta iif 0 jump mark-for-masquerade".to_owned(),
            format!("meta iif 0 goto {chain}"),
        ]
    }

    /// Returns the rules that send a packet to one of `backends`, and adds the chains of these backends.
    fn balance(&mut self, backends: &[SocketAddr]) -> Vec<String> {
        let ip = syntax(self.frontend.family).ip;
        let mut rules = Vec::new();
        let mut choices = Vec::new();

        for (number, backend) in backends.iter().enumerate() {
            let chain = self.endpoint(*backend);

            if self.frontend.affinity.is_some() {
                rules.push(format!(
                    "{ip} saddr @{} goto {chain}",
                    self.affinity_set(*backend)
                ));
            }

            choices.push(format!("{} : goto {chain}", random_share(number, backends.len())));
        }

        rules.push(format!("meta random vmap {{ {} }}", choices.join(", ")));
        rules
    }

    fn endpoint(&mut self, backend: SocketAddr) -> String {
        let family = syntax(self.frontend.family);

        let mut rules = vec![format!(
            "{} saddr {} jump mark-for-masquerade",
            family.ip,
            backend.ip()
        )];

        if let Some(affinity) = self.frontend.affinity {
            let set = self.affinity_set(backend);

            let definition = format!(
                "type {}; flags dynamic,timeout; timeout {}s;",
                family.address,
                affinity.as_secs()
            );

            self.objects.sets.insert(set.clone(), definition);
            rules.push(format!("update @{set} {{ {} saddr }}", family.ip));
        }

        rules.push(format!(
            "meta l4proto {} dnat to {backend}",
            self.frontend.port.protocol.name()
        ));

        let chain = self.name(&format!("endpoint/{}/{}", backend.ip(), backend.port()));
        self.objects.chains.insert(chain.clone(), rules);
        chain
    }

    fn affinity_set(&self, backend: SocketAddr) -> String {
        // The timeout of a set cannot change.
        let seconds = self.frontend.affinity.unwrap_or_default().as_secs();
        self.name(&format!("affinity/{seconds}/{}/{}", backend.ip(), backend.port()))
    }

    fn verdict(&mut self, map: &'static str, key: String, verdict: String) {
        self.objects.verdicts.insert((map, key), verdict);
    }

    fn key(&self, address: IpAddr) -> String {
        format!(
            "{address} . {} . {}",
            self.frontend.port.protocol.name(),
            self.frontend.port.port
        )
    }

    /// Returns the name of one of this port's objects: readable, unique, and within the kernel's limit.
    fn name(&self, kind: &str) -> String {
        let Frontend { service, port, .. } = self.frontend;

        let readable = format!(
            "{}/{}/{}/{}",
            service.namespace,
            service.name,
            port.protocol.name(),
            port.name
        );

        let kind = if self.frontend.family == IpFamily::V6 {
            kind.replace(':', "_")
        } else {
            kind.to_owned()
        };

        // The hash distinguishes names that are equal after truncation, and names whose parts contain a slash.
        let mut name = format!(
            "{}-{:08x}-{readable}",
            kind.replace('/', "_"),
            fingerprint(&format!("{readable}/{}", port.port))
        );

        name.truncate(NAME_MAX);
        name
    }
}

/// One of `count` equal ranges that together contain every value of `meta random`.
fn random_share(index: usize, count: usize) -> String {
    let start = |index: usize| ((index as u64) << u32::BITS) / count as u64;
    format!("{}-{}", start(index), start(index + 1) - 1)
}

/// 32-bit FNV-1a. Names in the kernel have to be the same in every run and build, which this hash guarantees.
fn fingerprint(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number in a gap would select no backend.
    #[test]
    fn the_shares_of_the_backends_have_no_gaps() {
        assert_eq!(random_share(0, 1), "0-4294967295");

        assert_eq!(
            [0, 1, 2].map(|index| random_share(index, 3)),
            ["0-1431655764", "1431655765-2863311529", "2863311530-4294967295"]
        );
    }
}
