//! Chooses the addresses of load balancers. A Service keeps what it has, and older Services are served first.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use controller_runtime::ObjectKey;
use json_tree::Value;

use super::pool::AddressPool;
use super::sharing;
use crate::model::{
    BALANCER_CONDITION, INGRESS_NAMESPACE, IpFamily, KONTIKI_PORTS, SSH_PORT, WIREGUARD_PORT,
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
        .filter_map(|entry| text(&entry["ip"]).parse().ok())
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

    let mut taken = BalancerAllocations {
        inputs,
        reserved,
        holders: BTreeMap::new(),
        ports: BTreeMap::new(),
    };

    for service in services.iter().copied() {
        for address in present(service) {
            if taken.obstacle(service, address).is_none() {
                taken.hold(service, address);
            }
        }
    }

    services
        .into_iter()
        .map(|service| (service.metadata.key(), taken.assign(service)))
        .collect()
}

struct BalancerAllocations<'a> {
    inputs: &'a BalancerInputs<'a>,
    /// The addresses of nodes and of other load balancers.
    reserved: BTreeSet<IpAddr>,
    holders: BTreeMap<IpAddr, BTreeMap<ObjectKey, &'a UntypedObject>>,
    ports: BTreeMap<(IpFamily, String, u16), ObjectKey>,
}

impl<'a> BalancerAllocations<'a> {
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
        let wanted = text(&service.spec["loadBalancerIP"]).parse().ok();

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

        let ports: Vec<_> = ports
            .filter_map(|entry| Some((family, text(&entry["protocol"]).to_owned(), port(&entry["port"])?)))
            .collect();

        for wanted @ (_, _, number) in &ports {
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

            if let Some(owner) = self.ports.get(wanted) {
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

        self.ports
            .extend(ports.into_iter().map(|port| (port, key.clone())));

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

        let addresses: Vec<_> = addresses
            .take(NODES_MAX)
            .map(|address| (address, "Proxy"))
            .collect();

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

    /// Each Service is `PORT`, `PORT=OUR_ADDRESS`, `PORT!FOREIGN_ADDRESS` or `PORT?WANTED_ADDRESS`. Options follow after `+`.
    fn check(pool: &str, services: &str, right: &str) {
        let services = services.split(' ').enumerate().map(|(index, words)| {
            let (words, options) = words.split_once('+').unwrap_or((words, ""));
            let (port, address) = words.split_once(['=', '!', '?']).unwrap_or((words, ""));
            let mut service = UntypedObject::default();
            service.metadata.name = index.to_string();
            service.spec = json!({"ipFamilies": ["IPv4"], "ports": [{"protocol": "TCP", "port": port.parse::<u16>().ok()}]});

            if words.contains('?') {
                service.spec["loadBalancerIP"] = address.into();
            } else if !address.is_empty() {
                service.status = json!({"loadBalancer": {"ingress": [{"ip": address}]}});
            }

            if words.contains('=') {
                service.status["conditions"] = json!([{"type": BALANCER_CONDITION, "message": format!("assigned {address}")}]);
            }

            options.split_terminator('+').for_each(|option| set(&mut service, option));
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

        assert_eq!(shown.collect::<Vec<_>>().join(" "), right);
    }

    fn set(UntypedObject { metadata, spec, .. }: &mut UntypedObject, option: &str) {
        match option.split_once(':') {
            Some(("key", key)) => drop(
                metadata
                    .annotations
                    .insert("metallb.io/allow-shared-ip".into(), key.into()),
            ),
            Some(("in", namespace)) => metadata.namespace = namespace.into(),
            Some(("local", app)) => {
                spec["externalTrafficPolicy"] = "Local".into();
                spec["selector"] = json!({"app": app});
            }
            _ => spec["ports"][0]["protocol"] = option.into(),
        }
    }

    #[test]
    fn services_share_an_address_if_both_ask_and_nothing_collides() {
        check("", "53 53+UDP", "192.0.2.1 192.0.2.1");

        for (services, right) in [
            ("53 53+UDP", "@4 @5"),
            ("53?@6 53?@6+UDP 53?@6+UDP", "@6 @6 AddressUnavailable"),
            ("53=@6 53?@6+UDP", "@6 AddressUnavailable"),
            ("53?@6 54?@6+in:other", "@6 AddressUnavailable"),
            (
                "53?@6+in:kontiki-ingress 54?@6+in:kontiki-ingress",
                "@6 AddressUnavailable",
            ),
            (
                "53=@6+key:a 53+UDP+key:a 54+key:b 55+key:a+in:other",
                "@6 @6 @4 @5",
            ),
            ("53=@6+key:a 54=@6+key:a 53=@6+key:a 55=@7+key:a", "@6 @6 @7 @7"),
            ("53!@4+key:a 54+key:a", "@5"),
            (
                "53+key:a+local:x 54+key:a+local:x 55+key:a+local:y 56+key:a",
                "@4 @4 @5 @6",
            ),
        ] {
            check(
                "192.0.2.4/30",
                &services.replace('@', "192.0.2."),
                &right.replace('@', "192.0.2."),
            );
        }
    }

    #[test]
    fn a_port_of_the_nodes_has_one_user() {
        check(
            "",
            "80 81 80 22",
            "192.0.2.1 192.0.2.1 PortUnavailable PortUnavailable",
        );

        check("", "443", "PortUnavailable");
        check("2001:db8::/64", "80 80=192.0.2.1", "PortUnavailable 192.0.2.1");
    }

    #[test]
    fn an_address_of_the_pool_has_one_user() {
        check(
            "192.0.2.0/30",
            "22 22=192.0.2.2 22",
            "192.0.2.3 192.0.2.2 PoolExhausted",
        );

        check("192.0.2.5 - 192.0.2.6\r\n", "80 80!192.0.2.5", "192.0.2.6");

        check(
            "192.0.2.5,192.0.2.6",
            "80=192.0.2.5 80=192.0.2.5",
            "192.0.2.5 192.0.2.6",
        );

        check(
            "192.0.2.4/30",
            "80?192.0.2.7 80?192.0.2.7 80=192.0.2.99",
            "192.0.2.7 AddressUnavailable 192.0.2.4",
        );
    }

    #[test]
    fn invalid_pools_are_refused() {
        for pool in ["x", "192.0.2.9-192.0.2.1", "192.0.2.1-::1", "192.0.2.0/33"] {
            assert!(AddressPool::parse(pool).is_err_and(|why| why.contains(pool)));
        }
    }
}
