//! Chooses the addresses of load balancers. A Service keeps what it has, and older Services are served first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use controller_runtime::ObjectKey;
use json_tree::Value;

use super::pool::AddressPool;
use super::sharing;
use crate::model::{
    BALANCER_CONDITION, INGRESS_NAMESPACE, IpFamily, KONTIKI_PORTS, SHARED_PROTOCOL, SSH_PORT,
    WIREGUARD_PORT, stored_address,
};
use crate::views::{Node, UntypedObject, items, port, text};

/// The `loadBalancerClass` of the built-in load balancer, which also serves Services without a class.
const CLASS: &str = "kontiki.local/load-balancer";
/// Highest number of nodes in the status of a Service.
const NODES_MAX: usize = 16;
/// Highest number of Services at one address. Each is compared with all others.
const HOLDERS_MAX: usize = 16;
const NODE_PORTS: std::ops::RangeInclusive<u16> = 30_000..=32_767;

const POOL_ADVICE: &str =
    "use another port, or set aside addresses in the ConfigMap kube-system/load-balancer";

const INGRESS_ADVICE: &str =
    "; to replace the built-in ingress proxy, start all hosts with --disable ingress";

/// The reason of the condition of an entrance of the ingress proxy that has a port after another one. It also stands for the
/// mode `Proxy` in its assignment.
pub const JOINED: &str = "Joined";

/// The addresses of a Service with their `ipMode`, or the reason and the message why it has none.
pub type BalancerAssignment = Result<Vec<(IpAddr, &'static str)>, (&'static str, String)>;

/// What the addresses depend on.
pub struct BalancerInputs<'a> {
    pub pool: &'a AddressPool,
    /// The addresses of the pool that other machines have.
    pub occupied: &'a BTreeSet<IpAddr>,
    /// The ports of the servers, which may not be the default ones.
    pub server_ports: &'a [u16],
    pub nodes: &'a [Arc<Node>],
    /// The names of the nodes with ready backends of a Service.
    pub backends: &'a dyn Fn(&ObjectKey) -> BTreeSet<String>,
}

/// The message of the condition of a Service that has these addresses.
pub fn message(addresses: impl Iterator<Item = IpAddr>) -> String {
    format!(
        "assigned {}",
        addresses
            .map(|address| address.to_string())
            .collect::<Vec<_>>()
            .join(", ")
    )
}

pub fn own_condition(service: &UntypedObject) -> Option<&Value> {
    items(&service.status["conditions"])
        .iter()
        .find(|condition| condition["type"] == BALANCER_CONDITION)
}

pub fn present(service: &UntypedObject) -> impl Iterator<Item = IpAddr> {
    items(&service.status["loadBalancer"]["ingress"])
        .iter()
        .filter_map(|entry| stored_address(text(&entry["ip"])))
}

/// Whether a Service has addresses, and none of them are those that this load balancer takes from the nodes.
pub fn has_own_address(service: &UntypedObject) -> bool {
    let entries = items(&service.status["loadBalancer"]["ingress"]);
    let has_nodes =
        own_condition(service).is_some() && entries.iter().any(|entry| entry["ipMode"] == "Proxy");

    !entries.is_empty() && !has_nodes
}

/// Whether this load balancer is responsible. It leaves a Service whose addresses another one has written.
pub fn is_ours(service: &UntypedObject) -> bool {
    let is_unchanged =
        || own_condition(service).is_some_and(|condition| condition["message"] == message(present(service)));

    matches!(text(&service.spec["loadBalancerClass"]), "" | CLASS)
        && (items(&service.status["loadBalancer"]["ingress"]).is_empty() || is_unchanged())
}

/// Returns the outcome for each of our Services.
pub fn plan(
    services: &[Arc<UntypedObject>],
    inputs: &BalancerInputs<'_>,
) -> BTreeMap<ObjectKey, BalancerAssignment> {
    let mut services: Vec<&Arc<UntypedObject>> = services.iter().collect();

    services.sort_by_cached_key(|service| {
        (
            present(service).next().is_none(),
            own_condition(service).is_some_and(|condition| condition["reason"] == JOINED),
            service.metadata.creation_timestamp,
        )
    });

    let (services, foreign): (Vec<_>, Vec<_>) = services.into_iter().partition(|service| is_ours(service));

    let of_nodes = inputs
        .nodes
        .iter()
        .flat_map(|node| node.addresses.iter().copied());

    let reserved = of_nodes
        .chain(foreign.iter().flat_map(|service| present(service)))
        .collect();

    let mut allocations = BalancerAllocations {
        inputs,
        reserved,
        holders: BTreeMap::new(),
        ports: BTreeMap::new(),
    };

    for service in services.iter().copied() {
        for address in present(service) {
            if allocations.obstacle(service, address).is_none() {
                allocations.hold(service, address);
            }
        }
    }

    let mut assignments = BTreeMap::new();

    for service in services {
        assignments.insert(service.metadata.key(), allocations.assign(service));
    }

    if cfg!(debug_assertions) {
        allocations.check();
    }

    assignments
}

struct BalancerAllocations<'a> {
    inputs: &'a BalancerInputs<'a>,
    /// The addresses of nodes and of other load balancers.
    reserved: BTreeSet<IpAddr>,
    holders: BTreeMap<IpAddr, BTreeMap<ObjectKey, &'a UntypedObject>>,
    /// The first Service that has each port of the nodes, and whether it shares it.
    ports: BTreeMap<(IpFamily, String, u16), (ObjectKey, bool)>,
}

impl<'a> BalancerAllocations<'a> {
    /// Asserts that each Service may have the address of the pool that it got. It takes no longer than the plan did.
    fn check(&self) {
        for (address, holders) in &self.holders {
            assert!(
                self.inputs.pool.contains(*address),
                "an assigned address is in the pool: {address}"
            );
            assert!(
                !self.reserved.contains(address),
                "an assigned address is not reserved: {address}"
            );
            assert!(
                !self.inputs.occupied.contains(address),
                "no other machine has an assigned address: {address}"
            );
            assert!(
                holders.len() <= HOLDERS_MAX,
                "an address has a limited number of Services: {address}"
            );

            for (index, service) in holders.values().enumerate() {
                for other in holders.values().take(index) {
                    let obstacle = sharing::obstacle(service, other, *address);
                    assert_eq!(
                        obstacle, None,
                        "the Services at an address may share it: {address}"
                    );
                }
            }
        }
    }

    fn assign(&mut self, service: &'a UntypedObject) -> BalancerAssignment {
        let mut all = Vec::new();

        for family in items(&service.spec["ipFamilies"]) {
            let family = if family == "IPv6" {
                IpFamily::V6
            } else {
                IpFamily::V4
            };

            let has_pool = self.inputs.pool.addresses(family).next().is_some();

            all.extend(if has_pool {
                self.of_pool(service, family)
            } else {
                self.of_nodes(service, family)
            }?);
        }

        Ok(all)
    }

    fn of_pool(&mut self, service: &'a UntypedObject, family: IpFamily) -> BalancerAssignment {
        let wanted = stored_address(text(&service.spec["loadBalancerIP"]));

        let address = match wanted.filter(|wanted| IpFamily::of(*wanted) == family) {
            Some(wanted) => self.obstacle(service, wanted).map_or(Ok(wanted), |why| {
                Err((
                    "AddressUnavailable",
                    format!("the loadBalancerIP {wanted} is in use or not in the pool: {why}"),
                ))
            }),
            None => present(service)
                .chain(self.holders.keys().copied())
                .chain(self.inputs.pool.addresses(family))
                .find(|address| {
                    IpFamily::of(*address) == family && self.obstacle(service, *address).is_none()
                })
                .ok_or_else(|| {
                    let why = "all addresses are in use; add some to the ConfigMap kube-system/load-balancer";
                    ("PoolExhausted", why.to_owned())
                }),
        }?;

        self.hold(service, address);
        Ok(vec![(address, "VIP")])
    }

    /// Returns why a Service cannot have an address of the pool.
    fn obstacle(&self, service: &UntypedObject, address: IpAddr) -> Option<&'static str> {
        if !self.inputs.pool.contains(address) {
            return Some("add it to the ConfigMap kube-system/load-balancer");
        }

        if self.reserved.contains(&address) {
            return Some("a node or another load balancer has it");
        }

        if self.inputs.occupied.contains(&address) {
            return Some("another machine answers at it");
        }

        let holders = self
            .holders
            .get(&address)
            .filter(|holders| !holders.contains_key(&service.metadata.key()))?;

        if holders.len() >= HOLDERS_MAX {
            return Some("too many Services share it");
        }

        holders
            .values()
            .find_map(|holder| sharing::obstacle(service, holder, address))
    }

    fn hold(&mut self, service: &'a UntypedObject, address: IpAddr) {
        self.holders
            .entry(address)
            .or_default()
            .insert(service.metadata.key(), service);
    }

    /// The mode `Proxy` keeps other nodes from treating the address of a node as their own.
    fn of_nodes(&mut self, service: &UntypedObject, family: IpFamily) -> BalancerAssignment {
        let key = service.metadata.key();
        let ports = items(&service.spec["ports"]).iter();

        let is_entrance = key.namespace == INGRESS_NAMESPACE && service.spec["selector"].is_null();
        let mut mode = "Proxy";

        let of_port = |entry: &Value| {
            let wanted = (family, text(&entry["protocol"]).to_owned(), port(&entry["port"])?);
            Some((wanted, is_entrance && entry["appProtocol"] == SHARED_PROTOCOL))
        };

        let ports: Vec<_> = ports.filter_map(of_port).collect();

        for (wanted @ (_, _, number), shares) in &ports {
            if [SSH_PORT, WIREGUARD_PORT].contains(number)
                || KONTIKI_PORTS.iter().any(|(_, port)| port == number)
                || self.inputs.server_ports.contains(number)
                || NODE_PORTS.contains(number)
            {
                return Err((
                    "PortUnavailable",
                    format!("the nodes need port {number} themselves; {POOL_ADVICE}"),
                ));
            }

            if let Some((owner, owner_shares)) = self.ports.get(wanted) {
                if *shares && *owner_shares {
                    mode = JOINED;
                    continue;
                }

                let other = if owner.namespace == INGRESS_NAMESPACE {
                    INGRESS_ADVICE
                } else {
                    ""
                };

                return Err((
                    "PortUnavailable",
                    format!("the Service {owner} has port {number} of the nodes; {POOL_ADVICE}{other}"),
                ));
            }
        }

        for (wanted, shares) in ports {
            self.ports.entry(wanted).or_insert_with(|| (key.clone(), shares));
        }

        let local = if service.spec["externalTrafficPolicy"] == "Local" {
            (self.inputs.backends)(&key)
        } else {
            BTreeSet::new()
        };

        // Without backends a Service keeps addresses, and with them its ports.
        let nodes = self
            .inputs
            .nodes
            .iter()
            .filter(|node| local.is_empty() || local.contains(&node.metadata.name));

        let addresses = nodes.filter_map(|node| node.balancer_address(family));

        let addresses: Vec<_> = addresses.take(NODES_MAX).map(|address| (address, mode)).collect();

        if addresses.is_empty() {
            return Err((
                "NoNodes",
                "no Ready node can receive connections for this Service".to_owned(),
            ));
        }

        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// Builds a Service of type LoadBalancer with one port.
    struct TestService(UntypedObject);

    fn tcp(port: u16) -> TestService {
        service("TCP", port)
    }

    fn udp(port: u16) -> TestService {
        service("UDP", port)
    }

    fn service(protocol: &str, port: u16) -> TestService {
        let spec = json!({"ipFamilies": ["IPv4"], "ports": [{"protocol": protocol, "port": port}]});
        TestService(UntypedObject {
            spec,
            ..UntypedObject::default()
        })
    }

    impl TestService {
        fn wanting(mut self, address: &str) -> Self {
            self.0.spec["loadBalancerIP"] = address.into();
            self
        }

        fn assigned_by_another_balancer(mut self, address: &str) -> Self {
            self.0.status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
            self
        }

        fn assigned(self, address: &str) -> Self {
            let mut service = self.assigned_by_another_balancer(address);
            let message = format!("assigned {address}");
            service.0.status["conditions"] = json!([{"type": BALANCER_CONDITION, "message": message}]);
            service
        }

        fn sharing_key(mut self, key: &str) -> Self {
            self.0
                .metadata
                .annotations
                .insert("metallb.io/allow-shared-ip".into(), key.into());
            self
        }

        fn in_namespace(mut self, namespace: &str) -> Self {
            self.0.metadata.namespace = namespace.into();
            self
        }

        fn local_to_app(mut self, app: &str) -> Self {
            self.0.spec["externalTrafficPolicy"] = "Local".into();
            self.0.spec["selector"] = json!({"app": app});
            self
        }
    }

    const NO_POOL: &str = "";

    /// `expected` has the address of each of our Services, or the reason why it has none.
    #[track_caller]
    fn check(pool: &str, services: Vec<TestService>, expected: &[&str]) {
        let services = services
            .into_iter()
            .enumerate()
            .map(|(index, TestService(mut service))| {
                service.metadata.name = index.to_string();
                Arc::new(service)
            });

        let nodes = [Arc::new(Node {
            addresses: vec![[192, 0, 2, 1].into()],
            ..Node::default()
        })];

        let inputs = BalancerInputs {
            pool: &AddressPool::parse(pool).expect("a pool"),
            occupied: &BTreeSet::new(),
            nodes: &nodes,
            server_ports: &[443],
            backends: &|_| BTreeSet::new(),
        };

        let outcomes = plan(&services.collect::<Vec<_>>(), &inputs).into_values();

        let shown = outcomes
            .map(|outcome| outcome.map_or_else(|(reason, _)| reason.to_owned(), |all| all[0].0.to_string()));

        assert_eq!(shown.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn services_share_an_address_if_both_ask_and_nothing_collides() {
        check(NO_POOL, vec![tcp(53), udp(53)], &["192.0.2.1", "192.0.2.1"]);

        let pool = "192.0.2.4/30";

        check(pool, vec![tcp(53), udp(53)], &["192.0.2.4", "192.0.2.5"]);

        check(
            pool,
            vec![
                tcp(53).wanting("192.0.2.6"),
                udp(53).wanting("192.0.2.6"),
                udp(53).wanting("192.0.2.6"),
            ],
            &["192.0.2.6", "192.0.2.6", "AddressUnavailable"],
        );

        check(
            pool,
            vec![tcp(53).assigned("192.0.2.6"), udp(53).wanting("192.0.2.6")],
            &["192.0.2.6", "AddressUnavailable"],
        );

        check(
            pool,
            vec![
                tcp(53).wanting("192.0.2.6"),
                tcp(54).wanting("192.0.2.6").in_namespace("other"),
            ],
            &["192.0.2.6", "AddressUnavailable"],
        );

        check(
            pool,
            vec![
                tcp(53).wanting("192.0.2.6").in_namespace("kontiki-ingress"),
                tcp(54).wanting("192.0.2.6").in_namespace("kontiki-ingress"),
            ],
            &["192.0.2.6", "AddressUnavailable"],
        );

        check(
            pool,
            vec![
                tcp(53).assigned("192.0.2.6").sharing_key("a"),
                udp(53).sharing_key("a"),
                tcp(54).sharing_key("b"),
                tcp(55).sharing_key("a").in_namespace("other"),
            ],
            &["192.0.2.6", "192.0.2.6", "192.0.2.4", "192.0.2.5"],
        );

        check(
            pool,
            vec![
                tcp(53).assigned("192.0.2.6").sharing_key("a"),
                tcp(54).assigned("192.0.2.6").sharing_key("a"),
                tcp(53).assigned("192.0.2.6").sharing_key("a"),
                tcp(55).assigned("192.0.2.7").sharing_key("a"),
            ],
            &["192.0.2.6", "192.0.2.6", "192.0.2.7", "192.0.2.7"],
        );

        check(
            pool,
            vec![
                tcp(53).assigned_by_another_balancer("192.0.2.4").sharing_key("a"),
                tcp(54).sharing_key("a"),
            ],
            &["192.0.2.5"],
        );

        check(
            pool,
            vec![
                tcp(53).sharing_key("a").local_to_app("x"),
                tcp(54).sharing_key("a").local_to_app("x"),
                tcp(55).sharing_key("a").local_to_app("y"),
                tcp(56).sharing_key("a"),
            ],
            &["192.0.2.4", "192.0.2.4", "192.0.2.5", "192.0.2.6"],
        );
    }

    #[test]
    fn a_port_of_the_nodes_has_one_user() {
        check(
            NO_POOL,
            vec![tcp(80), tcp(81), tcp(80), tcp(22)],
            &["192.0.2.1", "192.0.2.1", "PortUnavailable", "PortUnavailable"],
        );

        check(NO_POOL, vec![tcp(443)], &["PortUnavailable"]);
        check(
            "2001:db8::/64",
            vec![tcp(80), tcp(80).assigned("192.0.2.1")],
            &["PortUnavailable", "192.0.2.1"],
        );
    }

    #[test]
    fn only_entrances_that_route_by_host_share_a_port_of_the_nodes() {
        let by_host = |namespace: &str| {
            let mut service = tcp(80).in_namespace(namespace);
            service.0.spec["ports"] =
                json!([{"protocol": "TCP", "port": 80, "appProtocol": SHARED_PROTOCOL}]);
            service
        };

        let entrance = || by_host(INGRESS_NAMESPACE);

        check(
            NO_POOL,
            vec![
                entrance(),
                entrance(),
                tcp(80).in_namespace(INGRESS_NAMESPACE),
                by_host("other"),
            ],
            &["192.0.2.1", "192.0.2.1", "PortUnavailable", "PortUnavailable"],
        );

        check(
            NO_POOL,
            vec![by_host("a"), entrance()],
            &["192.0.2.1", "PortUnavailable"],
        );
        check(
            "192.0.2.4/30",
            vec![entrance(), entrance()],
            &["192.0.2.4", "192.0.2.5"],
        );
    }

    #[test]
    fn an_address_of_the_pool_has_one_user() {
        check(
            "192.0.2.0/30",
            vec![tcp(22), tcp(22).assigned("192.0.2.2"), tcp(22)],
            &["192.0.2.3", "192.0.2.2", "PoolExhausted"],
        );

        check(
            "192.0.2.5 - 192.0.2.6\r\n",
            vec![tcp(80), tcp(80).assigned_by_another_balancer("192.0.2.5")],
            &["192.0.2.6"],
        );

        check(
            "192.0.2.5,192.0.2.6",
            vec![tcp(80).assigned("192.0.2.5"), tcp(80).assigned("192.0.2.5")],
            &["192.0.2.5", "192.0.2.6"],
        );

        check(
            "192.0.2.4/30",
            vec![
                tcp(80).wanting("192.0.2.7"),
                tcp(80).wanting("192.0.2.7"),
                tcp(80).assigned("192.0.2.99"),
            ],
            &["192.0.2.7", "AddressUnavailable", "192.0.2.4"],
        );
    }

    #[test]
    fn invalid_pools_are_refused() {
        for pool in ["x", "192.0.2.9-192.0.2.1", "192.0.2.1-::1", "192.0.2.0/33"] {
            assert!(AddressPool::parse(pool).is_err_and(|why| why.contains(pool)));
        }
    }

    #[test]
    #[should_panic(expected = "an assigned address is in the pool")]
    fn the_check_finds_an_address_outside_the_pool() {
        let TestService(service) = tcp(80);

        let inputs = BalancerInputs {
            pool: &AddressPool::parse("192.0.2.4/30").expect("a pool"),
            occupied: &BTreeSet::new(),
            nodes: &[],
            server_ports: &[],
            backends: &|_| BTreeSet::new(),
        };

        let mut allocations = BalancerAllocations {
            inputs: &inputs,
            reserved: BTreeSet::new(),
            holders: BTreeMap::new(),
            ports: BTreeMap::new(),
        };
        allocations.hold(&service, [192, 0, 2, 99].into());

        allocations.check();
    }
}
