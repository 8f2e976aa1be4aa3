//! Gives a Service addresses and node ports that are free and within the present ranges, and a node its range of addresses.
//!
//! A value that the cluster has assigned is replaced. One that the user has chosen is probably configured elsewhere, so the user
//! decides which Service gets it.

use std::net::IpAddr;

use api_objects::tree::{at, carry_over, list_at, list_at_mut, remove, set, str_at, strings_at};
use json_tree::{Value, json};
use kinds::core::service::allocation::held;
use kinds::networking::service_cidr;
use mvcc::Key;

use crate::lookups::LoadBalancerAddresses;
use crate::state::{ADDRESSES, NODES, SERVICES, StateAtRevision, is_chosen, shown};
use crate::{
    ObjectDecision, ObjectDraft, RestorationPlanner, RestorationRefusal, RestorationRequest, RestoreMode,
};

const INGRESS: &str = "status.loadBalancer.ingress";
/// The number of addresses at the end of a range that are searched for a free one.
const SEARCHED_MAX: usize = 1 << 16;
/// A range of node ports that begins lower has ports that the nodes need themselves.
const SEARCHED_PORT_MIN: u16 = 10_257;
/// The port of WireGuard between the nodes.
const TUNNEL_PORT: u16 = 51_820;

impl LoadBalancerAddresses {
    fn of(now: StateAtRevision<'_>) -> Self {
        let mut all = Self::default();

        for (_, node) in now.list(NODES, None) {
            let addresses = list_at(&node, "status.addresses").iter();

            all.of_nodes
                .extend(addresses.map(|known| str_at(known, "address").to_owned()));
        }

        for (key, service) in now.list(SERVICES, None) {
            for address in balanced(&service) {
                all.holders
                    .entry(address.to_owned())
                    .or_default()
                    .push((key.clone(), ports(&service)));
            }
        }

        all
    }
}

impl RestorationPlanner<'_> {
    pub(crate) fn assign_addresses(
        &mut self,
        draft: &mut ObjectDraft<'_>,
        earlier: &Value,
    ) -> Result<(), RestorationRefusal> {
        match &*draft.key.resource {
            SERVICES => {
                self.assign_cluster_addresses(draft, earlier)?;
                self.assign_node_ports(draft, earlier)?;
                self.release_balancer(draft, earlier);

                // An update through the API does the same. The nodes would go on serving the address.
                let was_balanced = draft
                    .present
                    .as_ref()
                    .is_some_and(|it| it["spec"]["type"] == "LoadBalancer");

                if was_balanced
                    && draft.object["spec"]["type"] != "LoadBalancer"
                    && self.request.mode == RestoreMode::Restore
                {
                    set(&mut draft.object, "status", json!({"loadBalancer": {}}));
                }
            }
            NODES if !draft.is_continued => self.release_range(draft),
            _ => {}
        }

        Ok(())
    }

    fn assign_cluster_addresses(
        &mut self,
        draft: &mut ObjectDraft<'_>,
        earlier: &Value,
    ) -> Result<(), RestorationRefusal> {
        let key = draft.key;
        let own = draft.present.as_ref().map(held).unwrap_or_default().addresses;
        let mut addresses = held(&draft.object).addresses;

        if let Some(present) = draft
            .present
            .as_ref()
            .filter(|_| draft.is_continued && !own.is_empty())
        {
            // An update cannot change the first address.
            if addresses.first().is_some_and(|first| *first != own[0]) {
                for path in [
                    "spec.clusterIP",
                    "spec.clusterIPs",
                    "spec.ipFamilies",
                    "spec.ipFamilyPolicy",
                ] {
                    carry_over(&mut draft.object, present, path);
                }

                self.warn(key, format!("keeps its present address {}", own[0]));
                return Ok(());
            }
        }

        let ranges = self.ranges();
        let before = addresses.clone();

        for address in addresses.iter_mut().filter(|address| !own.contains(address)) {
            let holder =
                holder_of_address(self.request.now, address).filter(|holder| self.holds_on(holder, key));

            let parsed = values::cidr::parse_address_sloppy(address);

            let is_inside = |ip| {
                ranges
                    .iter()
                    .any(|(base, bits)| values::cidr::around(*base, *bits).contains(&ip))
            };

            let why = match holder {
                Some(holder) if is_chosen(earlier, "clusterIP") || is_chosen(earlier, "clusterIPs") => {
                    return Err(self.taken(key, address, &holder));
                }
                Some(_) => "another Service has it now",
                None if ranges.is_empty() || parsed.is_none_or(is_inside) => continue,
                None => "no ServiceCIDR contains it",
            };

            self.warn(key, format!("gets another address than {address}, because {why}"));

            *address = match self.request.mode {
                RestoreMode::Restore => {
                    self.free_address(&ranges, address.contains(':'))
                        .ok_or_else(|| RestorationRefusal {
                            what: format!(
                                "{} needs another address than {address}, and none is free",
                                shown(key)
                            ),
                            fix: "add a ServiceCIDR, and repeat the command".to_owned(),
                        })?
                }
                _ => String::new(),
            };
        }

        // The API assigns the addresses that are missing at the end of the list.
        addresses.truncate(addresses.iter().take_while(|address| !address.is_empty()).count());

        if addresses.is_empty() && !before.is_empty() {
            ["spec.clusterIP", "spec.clusterIPs"]
                .iter()
                .for_each(|path| drop(remove(&mut draft.object, path)));
        } else if addresses != before {
            set(&mut draft.object, "spec.clusterIP", addresses[0].as_str());
            set(&mut draft.object, "spec.clusterIPs", json!(addresses));
        }

        Ok(())
    }

    fn assign_node_ports(
        &mut self,
        draft: &mut ObjectDraft<'_>,
        earlier: &Value,
    ) -> Result<(), RestorationRefusal> {
        let key = draft.key;
        let own = draft.present.as_ref().map(held).unwrap_or_default().ports;

        let RestorationRequest {
            now,
            then,
            mode,
            node_ports: (first, last),
            ..
        } = self.request;

        for port in held(&draft.object)
            .ports
            .into_iter()
            .filter(|port| !own.contains(port))
        {
            let is_of_check = draft.object["spec"]["healthCheckNodePort"] == port;

            let why = match holder_of_port(now, port).filter(|holder| self.holds_on(holder, key)) {
                Some(holder)
                    if is_chosen(
                        earlier,
                        if is_of_check {
                            "healthCheckNodePort"
                        } else {
                            "nodePort"
                        },
                    ) =>
                {
                    return Err(self.taken(key, &format!("the node port {port}"), holder));
                }
                Some(_) => "another Service has it now".to_owned(),
                None if (i64::from(first)..=i64::from(last)).contains(&port) => continue,
                None => format!("the range is {first}-{last} now"),
            };

            // An earlier command may have replaced the port already, and clients use that one now.
            let used = held(&draft.object).ports;
            let was_free = |port: i64| holder_of_port(then, port).is_none_or(|holder| holder == key);

            let kept = own
                .iter()
                .copied()
                .find(|own| draft.is_continued && !used.contains(own) && was_free(*own));

            let what = kept.map_or("gets another node port than".to_owned(), |kept| {
                format!("keeps its present node port {kept} instead of")
            });

            self.warn(key, format!("{what} {port}, because {why}"));

            let free = match kept {
                None if mode == RestoreMode::Restore => Some(self.free_port().map(i64::from).ok_or_else(
                    || RestorationRefusal {
                        what: format!(
                            "{} needs another node port than {port}, and none is free",
                            shown(key)
                        ),
                        fix: "widen the setting service-node-port-range, and repeat the command".to_owned(),
                    },
                )?),
                kept => kept,
            };

            let replace = |parent: &mut Value, field: &str| match free {
                _ if parent[field] != port => {}
                Some(free) => set(parent, field, free),
                None => drop(remove(parent, field)),
            };

            replace(&mut draft.object["spec"], "healthCheckNodePort");

            list_at_mut(&mut draft.object, "spec.ports")
                .iter_mut()
                .for_each(|one| replace(one, "nodePort"));
        }

        Ok(())
    }

    /// The load balancer serves the older of two Services first, so a restored one would take the address of a running one.
    fn release_balancer(&mut self, draft: &mut ObjectDraft<'_>, earlier: &Value) {
        let key = draft.key;
        let now = self.request.now;
        let addresses: Vec<_> = balanced(earlier).collect();

        if draft.is_continued || addresses.is_empty() {
            return;
        }

        let balancers = self
            .balancers
            .take()
            .unwrap_or_else(|| LoadBalancerAddresses::of(now));

        let own_ports = ports(earlier);
        let is_shared = |address: &str| balancers.of_nodes.iter().any(|known| known == address);

        let is_taken = |address: &str| {
            balancers
                .holders
                .get(address)
                .into_iter()
                .flatten()
                .any(|(holder, ports)| {
                    self.holds_on(holder, key)
                        && (!is_shared(address) || ports.iter().any(|port| own_ports.contains(port)))
                })
        };

        let taken = addresses.iter().copied().find(|address| is_taken(address));
        let own = addresses.iter().copied().find(|address| !is_shared(address));
        self.balancers = Some(balancers);

        if let Some(address) = taken {
            if at(&draft.object, INGRESS).is_some() {
                set(&mut draft.object, "status", json!({"loadBalancer": {}}));
            }

            self.warn(key, format!("may get another load balancer address or none, because another Service uses {address} now"));
        } else if let Some(address) = own.filter(|_| self.request.mode == RestoreMode::Undelete)
            && str_at(earlier, "spec.loadBalancerIP").is_empty()
        {
            self.warn(key, format!("may get another load balancer address than {address}; set spec.loadBalancerIP to ask for it"));
        }
    }

    fn release_range(&mut self, draft: &mut ObjectDraft<'_>) {
        let own = strings_at(&draft.object, "spec.podCIDRs");
        let mut others = self.request.now.list(NODES, None);

        if others.any(|(_, node)| {
            strings_at(&node, "spec.podCIDRs")
                .iter()
                .any(|range| own.contains(range))
        }) {
            ["spec.podCIDR", "spec.podCIDRs"]
                .iter()
                .for_each(|path| drop(remove(&mut draft.object, path)));

            self.warn(
                draft.key,
                "gets another range of addresses for its pods, because another node has it now",
            );
        }
    }

    /// Whether another Service keeps what it has. One that is restored too gets what it had then, which was not the same.
    fn holds_on(&self, holder: &Key, service: &Key) -> bool {
        holder != service
            && self
                .plan
                .decisions
                .get(holder)
                .is_none_or(|decision| *decision == ObjectDecision::Keep)
    }

    fn taken(&self, service: &Key, what: &str, holder: &Key) -> RestorationRefusal {
        let is_visible = (self.request.may_list)(&holder.resource, &holder.namespace);

        let holder = if is_visible {
            holder.to_string()
        } else {
            "another Service".to_owned()
        };

        RestorationRefusal {
            what: format!("{} had {what}, which {holder} has now", shown(service)),
            fix: "delete that Service, repeat the command, and create it again".to_owned(),
        }
    }

    fn ranges(&self) -> Vec<(IpAddr, u8)> {
        let all = self
            .request
            .now
            .list("servicecidrs.networking.k8s.io", None)
            .map(|(_, object)| object);

        all.filter(service_cidr::is_usable)
            .flat_map(|object| service_cidr::ranges(&object))
            .collect()
    }

    /// The search begins at the end of a range, because users choose addresses at its beginning.
    fn free_address(&mut self, ranges: &[(IpAddr, u8)], is_ipv6: bool) -> Option<String> {
        let RestorationRequest { now, then, .. } = self.request;
        let own = ranges.iter().filter(|(base, _)| base.is_ipv6() == is_ipv6);

        let candidates = own.flat_map(|(base, bits)| {
            let range = values::cidr::around(*base, *bits);

            range
                .hosts()
                .rev()
                .take(SEARCHED_MAX)
                .filter(move |address| *address != range.network())
        });

        let is_free = |address: &String| {
            [now, then]
                .iter()
                .all(|it| !it.has(&Key::new(ADDRESSES, "", &**address)))
        };

        candidates
            .map(|address| address.to_string())
            .filter(is_free)
            .find(|it| self.assigned.insert(it.clone()))
    }

    fn free_port(&mut self) -> Option<u16> {
        let RestorationRequest {
            now,
            then,
            node_ports: (first, last),
            ..
        } = self.request;

        let is_free = |port: &u16| {
            *port != TUNNEL_PORT
                && [now, then]
                    .iter()
                    .all(|state| holder_of_port(*state, (*port).into()).is_none())
        };

        let first = if last < SEARCHED_PORT_MIN {
            first
        } else {
            first.max(SEARCHED_PORT_MIN)
        };

        (first..=last)
            .rev()
            .filter(is_free)
            .find(|port| self.assigned.insert(port.to_string()))
    }
}

fn holder_of_address(state: StateAtRevision<'_>, address: &str) -> Option<Key> {
    let held = state.get(&Key::new(ADDRESSES, "", address))?;

    let [resource, namespace, name] =
        ["resource", "namespace", "name"].map(|part| str_at(&held["spec"]["parentRef"], part));

    Some(Key::new(resource, namespace, name))
}

fn holder_of_port(state: StateAtRevision<'_>, port: i64) -> Option<&Key> {
    state
        .view
        .by_attribute(SERVICES, &format!("held.port.{port}"), "1")
        .next()
        .map(|entry| &entry.object.key)
}

fn ports(service: &Value) -> Vec<i64> {
    list_at(service, "spec.ports")
        .iter()
        .filter_map(|port| port["port"].as_i64())
        .collect()
}

/// The addresses at which the load balancer serves a Service.
fn balanced(service: &Value) -> impl Iterator<Item = &str> {
    list_at(service, INGRESS)
        .iter()
        .filter_map(|ingress| ingress["ip"].as_str())
}
