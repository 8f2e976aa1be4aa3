//! The DNS names of Services and their endpoints, as defined by version 1.1 of the Kubernetes DNS specification. This
//! module is pure: it maps a question to an answer.

mod check;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use crate::model::{Protocol, ServiceId};

/// The records of one Service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceRecords {
    /// The cluster IPs; empty for a headless Service.
    pub addresses: Vec<IpAddr>,
    /// The name, protocol and number of each port. The name can be empty.
    pub ports: Vec<(String, Protocol, u16)>,
    /// The target of an ExternalName Service.
    pub external_name: Option<String>,
    /// Endpoints that are not ready have records too.
    pub publish_not_ready: bool,
}

/// One endpoint of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointRecord {
    /// The endpoint's address.
    pub address: IpAddr,
    /// The endpoint's hostname; if it has none, the address with dashes.
    pub hostname: String,
    /// The endpoint accepts connections.
    pub ready: bool,
    /// The name, protocol and number of each port. The name can be empty. The endpoints of a slice share the list.
    pub ports: Arc<[(String, Protocol, u16)]>,
}

/// The record types that the zone distinguishes.
#[allow(
    missing_docs,
    reason = "the names of the variants are those of the record types"
)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryType {
    A,
    Aaaa,
    Srv,
    Ptr,
    Txt,
    Cname,
    Ns,
    Soa,
    /// Any other type. The name may exist, but has no such record.
    Other,
}

/// The content of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordData {
    /// An A or AAAA record.
    Address(IpAddr),
    /// An SRV record.
    Srv {
        /// The port number.
        port: u16,
        /// The weight, computed as in CoreDNS: 100 divided by the number of records.
        weight: u16,
        /// The name of the host.
        target: String,
        /// The addresses of the host, which save the client another query.
        addresses: Vec<IpAddr>,
    },
    /// A PTR record.
    Ptr(String),
    /// A TXT record.
    Txt(String),
    /// A CNAME record.
    Cname(String),
    /// An NS record.
    Ns(String),
    /// The SOA record of the zone.
    Soa,
}

/// The answer to one question.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ZoneAnswer {
    /// The name is outside the cluster's domain.
    NotInZone,
    /// The name may exist, but not all Services are known yet.
    Unknown,
    /// The name does not exist.
    NoSuchName,
    /// The name exists. The list contains its records of the requested type, if any.
    Records(Vec<RecordData>),
}

/// The DNS names of a cluster.
#[derive(Debug)]
pub struct DnsZone {
    domain: String,
    /// The addresses at which the cluster's resolvers can be reached.
    servers: Vec<IpAddr>,
    /// Whether all existing Services and EndpointSlices have been added.
    is_complete: bool,
    /// When the zone has last changed, in seconds since 1970.
    serial: u32,
    namespaces: BTreeSet<String>,
    services: BTreeMap<ServiceId, ServiceRecords>,
    endpoints: BTreeMap<ServiceId, BTreeMap<String, Vec<EndpointRecord>>>,
    names_of_address: HashMap<IpAddr, BTreeSet<AddressOwner>>,
}

/// What an address belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct AddressOwner {
    service: ServiceId,
    /// The hostname of the endpoint; `None` if the address is a cluster IP.
    hostname: Option<String>,
    /// The endpoint accepts connections.
    ready: bool,
}

/// The implemented version of the DNS specification.
const SCHEMA_VERSION: &str = "1.1.0";
const WEIGHT_SUM: usize = 100;
/// More records than the largest reply holds, which is therefore marked as truncated.
const RECORDS_MAX: usize = 4200;

impl DnsZone {
    /// Creates an empty zone for a domain such as "cluster.local".
    pub fn new(domain: &str) -> Self {
        Self {
            domain: domain.trim_end_matches('.').to_ascii_lowercase(),
            servers: Vec::new(),
            is_complete: true,
            serial: 1,
            namespaces: BTreeSet::new(),
            services: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            names_of_address: HashMap::new(),
        }
    }

    /// Sets the addresses of the cluster's DNS, which the records of the domain itself name.
    #[must_use]
    pub fn served_at(mut self, servers: Vec<IpAddr>) -> Self {
        self.servers = servers;
        self
    }

    /// Answers [`ZoneAnswer::Unknown`] for the names and addresses of Services and pods until [`Self::complete`] is called.
    #[must_use]
    pub fn incomplete(mut self) -> Self {
        self.is_complete = false;
        self
    }

    /// Declares that all existing Services and EndpointSlices have been added.
    pub fn complete(&mut self) {
        self.is_complete = true;
    }

    /// The cluster's domain.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// The serial number of the SOA record.
    pub fn serial(&self) -> u32 {
        self.serial
    }

    /// Records the time of a change, in seconds since 1970. The serial number does not follow a clock that is set back.
    pub fn note_change(&mut self, seconds: u32) {
        self.serial = self.serial.max(seconds);
    }

    /// Adds or removes a namespace. One with Services exists in any case.
    pub fn set_namespace(&mut self, name: &str, exists: bool) {
        if exists {
            self.namespaces.insert(name.to_owned());
        } else {
            self.namespaces.remove(name);
        }
    }

    /// Adds or replaces the records of a Service; `None` removes them.
    pub fn set_service(&mut self, id: &ServiceId, records: Option<ServiceRecords>) {
        let owner = AddressOwner {
            service: id.clone(),
            hostname: None,
            ready: true,
        };

        if let Some(old) = self.services.remove(id) {
            for address in old.addresses {
                self.remove_owner(address, &owner);
            }
        }

        if let Some(records) = records {
            for address in &records.addresses {
                self.names_of_address
                    .entry(*address)
                    .or_default()
                    .insert(owner.clone());
            }

            self.services.insert(id.clone(), records);
        }

        if cfg!(debug_assertions) && self.is_small() {
            self.check();
        }
    }

    /// Adds or replaces the endpoints of an EndpointSlice; an empty list removes them.
    pub fn set_slice(&mut self, id: &ServiceId, slice: &str, endpoints: Vec<EndpointRecord>) {
        let old = self.endpoints.get_mut(id).and_then(|slices| slices.remove(slice));
        let mut removed = BTreeSet::new();

        for endpoint in old.unwrap_or_default() {
            self.remove_owner(endpoint.address, &owner_of(id, &endpoint));
            removed.insert(endpoint.address);
        }

        // An endpoint that moves to another slice is in both for a moment.
        let others = self
            .endpoints
            .get(id)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flatten();

        for endpoint in others
            .filter(|other| removed.contains(&other.address))
            .chain(&endpoints)
        {
            let owners = self.names_of_address.entry(endpoint.address).or_default();
            owners.insert(owner_of(id, endpoint));
        }

        if !endpoints.is_empty() {
            self.endpoints
                .entry(id.clone())
                .or_default()
                .insert(slice.to_owned(), endpoints);
        } else if self.endpoints.get(id).is_some_and(BTreeMap::is_empty) {
            self.endpoints.remove(id);
        }

        if cfg!(debug_assertions) && self.is_small() {
            self.check();
        }
    }

    fn remove_owner(&mut self, address: IpAddr, owner: &AddressOwner) {
        if let Some(owners) = self.names_of_address.get_mut(&address) {
            owners.remove(owner);

            if owners.is_empty() {
                self.names_of_address.remove(&address);
            }
        }
    }

    /// Answers a question. `name` has no trailing dot and is not case-sensitive.
    pub fn answer(&self, name: &str, question: QueryType) -> ZoneAnswer {
        let name = name.to_ascii_lowercase();

        if let Some(address) = reverse(&name) {
            return self.reverse_names(address, question);
        }

        let Some(inside) = name.strip_suffix(&self.domain) else {
            return ZoneAnswer::NotInZone;
        };

        if !inside.is_empty() && !inside.ends_with('.') {
            return ZoneAnswer::NotInZone;
        }

        let labels: Vec<&str> = inside
            .trim_end_matches('.')
            .rsplit('.')
            .filter(|label| !label.is_empty())
            .collect();

        match labels.as_slice() {
            [] => ZoneAnswer::Records(match question {
                QueryType::Ns => vec![RecordData::Ns(self.server_name())],
                QueryType::Soa => vec![RecordData::Soa],
                _ => Vec::new(),
            }),
            ["svc" | "pod" | "dns"] => ZoneAnswer::Records(Vec::new()),
            ["dns", "ns"] => ZoneAnswer::Records(of_family(self.servers.iter().copied(), question)),
            ["dns-version"] => records(question == QueryType::Txt, || {
                vec![RecordData::Txt(SCHEMA_VERSION.to_owned())]
            }),
            ["svc" | "pod", ..] if !self.is_complete => ZoneAnswer::Unknown,
            ["pod", namespace, address] => self.pod(namespace, address, question),
            ["pod" | "svc", namespace] => self.namespace(namespace),
            ["svc", namespace, service, rest @ ..] => {
                let id = ServiceId {
                    namespace: (*namespace).to_owned(),
                    name: (*service).to_owned(),
                };

                match self.services.get(&id) {
                    Some(records) => self.service(&id, records, rest, question),
                    None => ZoneAnswer::NoSuchName,
                }
            }
            _ => ZoneAnswer::NoSuchName,
        }
    }

    /// The name of the cluster's DNS server in the records of the domain itself.
    pub fn server_name(&self) -> String {
        format!("ns.dns.{}", self.domain)
    }

    fn namespace(&self, namespace: &str) -> ZoneAnswer {
        let first = ServiceId {
            namespace: namespace.to_owned(),
            name: String::new(),
        };

        let known = self
            .services
            .range(first..)
            .next()
            .is_some_and(|(id, _)| id.namespace == namespace);

        if known || self.namespaces.contains(namespace) {
            ZoneAnswer::Records(Vec::new())
        } else {
            ZoneAnswer::NoSuchName
        }
    }

    fn pod(&self, namespace: &str, dashed: &str, question: QueryType) -> ZoneAnswer {
        let address = dashed
            .replace('-', ".")
            .parse()
            .or_else(|_| dashed.replace('-', ":").parse::<IpAddr>());

        match address {
            Ok(address) if self.namespace(namespace) != ZoneAnswer::NoSuchName => {
                ZoneAnswer::Records(of_family([address].into_iter(), question))
            }
            _ => ZoneAnswer::NoSuchName,
        }
    }

    fn service(
        &self,
        id: &ServiceId,
        records: &ServiceRecords,
        rest: &[&str],
        question: QueryType,
    ) -> ZoneAnswer {
        if let Some(target) = &records.external_name {
            let shown =
                matches!(question, QueryType::A | QueryType::Aaaa | QueryType::Cname) && rest.is_empty();

            return if rest.is_empty() {
                ZoneAnswer::Records(if shown {
                    vec![RecordData::Cname(target.clone())]
                } else {
                    Vec::new()
                })
            } else {
                ZoneAnswer::NoSuchName
            };
        }

        let (hostname, wanted) = match rest {
            [] => (None, None),
            [hostname] => (Some(*hostname), None),
            [protocol, port] => (None, Some((unprefixed(port), unprefixed(protocol)))),
            _ => return ZoneAnswer::NoSuchName,
        };

        let mut targets = self.targets(id, records, hostname, wanted).peekable();

        if targets.peek().is_none() {
            return ZoneAnswer::NoSuchName;
        }

        ZoneAnswer::Records(match question {
            QueryType::Srv => services(&self.name_of(id), targets),
            _ => of_family(targets.map(|target| target.address), question),
        })
    }

    /// Returns the addresses of a Service: its cluster IPs, or the endpoints of a headless Service or with a `hostname`. If a
    /// port is `wanted` by name and protocol, only addresses with this port are returned.
    fn targets<'a>(
        &'a self,
        id: &ServiceId,
        records: &'a ServiceRecords,
        hostname: Option<&'a str>,
        wanted: Option<(&'a str, &'a str)>,
    ) -> impl Iterator<Item = ServiceAddress<'a>> {
        let is_of_endpoints = records.addresses.is_empty() || hostname.is_some();
        let own = records.addresses.iter().filter(move |_| !is_of_endpoints);

        let own = own.map(|address| ServiceAddress {
            hostname: None,
            address: *address,
            ports: &records.ports,
        });

        let endpoints = self
            .published(id, records)
            .take_while(move |_| is_of_endpoints)
            .filter(move |endpoint| hostname.is_none_or(|hostname| hostname == endpoint.hostname))
            .map(
                |EndpointRecord {
                     hostname,
                     address,
                     ports,
                     ..
                 }| ServiceAddress {
                    hostname: Some(hostname),
                    address: *address,
                    ports,
                },
            );

        // Each list of ports is searched once, however many endpoints share it.
        let mut searched: &[_] = &[];
        let mut found = None;

        own.chain(endpoints).filter_map(move |target| {
            let Some((name, protocol)) = wanted else {
                return Some(target);
            };

            if !std::ptr::eq(searched, target.ports) {
                searched = target.ports;

                found = searched
                    .iter()
                    .find(|port| port.0 == name && port.1.name() == protocol);
            }

            Some(ServiceAddress {
                ports: std::slice::from_ref(found?),
                ..target
            })
        })
    }

    fn published<'a>(
        &'a self,
        id: &ServiceId,
        records: &'a ServiceRecords,
    ) -> impl Iterator<Item = &'a EndpointRecord> {
        let slices = self
            .endpoints
            .get(id)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flatten();

        slices.filter(|endpoint| endpoint.ready || records.publish_not_ready)
    }

    /// Returns the names of a cluster IP, or else of an endpoint.
    fn reverse_names(&self, address: IpAddr, question: QueryType) -> ZoneAnswer {
        // The machine's resolvers may know the names of other addresses.
        let Some(owners) = self.names_of_address.get(&address) else {
            return if self.is_complete {
                ZoneAnswer::NotInZone
            } else {
                ZoneAnswer::Unknown
            };
        };

        let names = |of_services: bool| {
            let shown = owners
                .iter()
                .filter(move |owner| owner.hostname.is_none() == of_services);

            let shown = shown.filter(|owner| owner.ready || self.publishes_unready(&owner.service));

            let names = shown.map(|owner| match &owner.hostname {
                None => self.name_of(&owner.service),
                Some(hostname) => format!("{hostname}.{}", self.name_of(&owner.service)),
            });

            names.take(RECORDS_MAX).map(RecordData::Ptr).collect::<Vec<_>>()
        };

        let mut shown = names(true);

        if shown.is_empty() {
            shown = names(false);
        }

        if shown.is_empty() {
            return ZoneAnswer::NotInZone;
        }

        ZoneAnswer::Records(if question == QueryType::Ptr {
            shown
        } else {
            Vec::new()
        })
    }

    fn publishes_unready(&self, id: &ServiceId) -> bool {
        self.services
            .get(id)
            .is_some_and(|records| records.publish_not_ready)
    }

    fn name_of(&self, id: &ServiceId) -> String {
        format!("{}.{}.svc.{}", id.name, id.namespace, self.domain)
    }
}

/// One address of a Service or endpoint.
struct ServiceAddress<'a> {
    /// `None` for a cluster IP.
    hostname: Option<&'a str>,
    address: IpAddr,
    ports: &'a [(String, Protocol, u16)],
}

/// Returns one SRV record for each name and port.
fn services<'a>(service: &str, targets: impl Iterator<Item = ServiceAddress<'a>>) -> Vec<RecordData> {
    let sockets = targets.flat_map(|target| {
        target
            .ports
            .iter()
            .map(move |port| (target.hostname, port.2, target.address))
    });

    let mut addresses = BTreeMap::<_, BTreeSet<IpAddr>>::new();
    let mut count = 0;

    for (hostname, port, address) in sockets.take(RECORDS_MAX) {
        addresses.entry((hostname, port)).or_default().insert(address);
        count += 1;
    }

    let weight = u16::try_from(WEIGHT_SUM / count.max(1)).unwrap_or(1).max(1);

    let records = addresses
        .into_iter()
        .map(|((hostname, port), addresses)| RecordData::Srv {
            port,
            weight,
            target: hostname.map_or_else(|| service.to_owned(), |hostname| format!("{hostname}.{service}")),
            addresses: addresses.into_iter().collect(),
        });

    records.collect()
}

fn unprefixed(label: &str) -> &str {
    label.strip_prefix('_').unwrap_or(label)
}

fn owner_of(id: &ServiceId, endpoint: &EndpointRecord) -> AddressOwner {
    AddressOwner {
        service: id.clone(),
        hostname: Some(endpoint.hostname.clone()),
        ready: endpoint.ready,
    }
}

fn records(shown: bool, data: impl Fn() -> Vec<RecordData>) -> ZoneAnswer {
    ZoneAnswer::Records(if shown { data() } else { Vec::new() })
}

fn of_family(addresses: impl Iterator<Item = IpAddr>, question: QueryType) -> Vec<RecordData> {
    let mut found: Vec<IpAddr> = addresses
        .filter(|address| match question {
            QueryType::A => address.is_ipv4(),
            QueryType::Aaaa => address.is_ipv6(),
            _ => false,
        })
        .take(RECORDS_MAX)
        .collect();

    found.sort();
    found.dedup();
    found.into_iter().map(RecordData::Address).collect()
}

/// Returns the address that a name for reverse lookups contains.
fn reverse(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let octets: Vec<&str> = octets.rsplit('.').collect();
        return octets.join(".").parse().ok().filter(|_| octets.len() == 4);
    }

    let nibbles: Vec<&str> = name.strip_suffix(".ip6.arpa")?.rsplit('.').collect();
    let groups: Vec<String> = nibbles.chunks(4).map(<[&str]>::concat).collect();
    groups.join(":").parse().ok().filter(|_| nibbles.len() == 32)
}

#[cfg(test)]
mod tests;
