//! The listeners, certificates and rules of all configurations, by listener address and host. The cost of a change depends only
//! on the number of hosts that the changed configuration names.

mod handshake;
mod host;
mod sharing;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use http::request::Parts;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use rustls::sign::CertifiedKey;
use values::patterns::MatchBudget;

use super::client_tls::ClientVerifier;
use super::rule::{ActiveRule, RuleBuilder, Tenant};
use crate::certificates;
use crate::config::{
    CompiledConfig, EVERY_HOST, INGRESS, ListenerAddress, ListenerConfig, ListenerSettings, MATCHES_MAX,
    RouteConfig,
};
use handshake::PortVerifier;
pub use handshake::TlsTarget;
use host::ServedNamespaces;
pub use host::{HostRules, precedence};
pub use sharing::Candidate;
use sharing::SharedPorts;

/// The positions in [`AddressTable::rules`].
const REQUESTS: usize = 0;
const STREAMS: usize = 1;
/// After this number of entries, a change unlocks the table for a moment. The rules of one host change at once.
const LOCKED_ENTRIES_MAX: usize = 8192;
const UNLOCKED_FOR: Duration = Duration::from_millis(1);
/// The public key of RSA with 3,072 bits fits. The time of a signature grows with the cube of the length.
const QUICK_KEY_BYTES_MAX: usize = 450;

#[derive(Default)]
pub struct RoutingTable {
    tables: RwLock<AddressTables>,
    shared: RwLock<SharedPorts>,
    tenants: Mutex<HashMap<String, Weak<Tenant>>>,
}

type AddressTables = HashMap<ListenerAddress, AddressTable>;

/// A search has used up its budget at a rule of this namespace.
#[derive(Debug)]
pub struct SearchExhausted(pub Arc<str>);

/// The keys are hosts. That of a wildcard is its domain with the dot, so that a lookup builds no string.
#[derive(Default)]
struct AddressTable {
    listeners: HashMap<String, ListenerConfig>,
    port_verifier: Option<PortVerifier>,
    /// The certificates that replace the next two if the port has a verifier.
    guarded: CertificatesByHost,
    /// By the hosts that objects list for them.
    certificates: CertificatesByHost,
    /// Those without listed hosts, by the names that they contain.
    named: CertificatesByHost,
    settings: Arc<ListenerSettings>,
    /// For requests and for TLS connections. By listener, then by the host of the route. A long search keeps a clone.
    rules: [HashMap<String, HashMap<String, Arc<HostRules>>>; 2],
}

/// The oldest configuration comes first.
type CertificatesByHost = HashMap<String, Vec<OwnedEntry<Arc<CertifiedKey>>>>;

/// A rule and the index of one of its matches.
pub type MatchedRule = (Arc<ActiveRule>, usize);

#[derive(Clone)]
struct OwnedEntry<T> {
    owner: Arc<ConfigOwner>,
    value: T,
}

/// The configuration of an entry. The oldest is the lowest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigOwner {
    age: String,
    name: String,
    namespace: String,
    keeps_hosts: bool,
}

/// The address, the listener and the host of a route.
type RouteKey<'a> = (&'a ListenerAddress, &'a str, &'a str);

impl SearchExhausted {
    pub fn of(rule: &ActiveRule) -> Self {
        Self(rule.policy.tenant.name.clone())
    }
}

impl ConfigOwner {
    fn of(name: &str, config: &CompiledConfig) -> Self {
        let age = config.age.clone();
        let namespace = config.namespace().to_owned();

        Self {
            age,
            name: name.to_owned(),
            namespace,
            keeps_hosts: config.keeps_hosts || config.is_exclusive,
        }
    }
}

impl AddressTable {
    /// The rules for a host, the most specific first. Only the routes of the most specific listener count.
    fn hosts<'a>(
        &'a self,
        layer: usize,
        address: &ListenerAddress,
        host: &'a str,
    ) -> impl Iterator<Item = &'a Arc<HostRules>> + use<'a> {
        let listener = if address.0 == INGRESS {
            Some("")
        } else {
            keys(address, host).find(|key| self.listeners.contains_key(*key))
        };

        let hosts = listener.and_then(|listener| self.rules[layer].get(listener));
        let every = (address.0 != INGRESS).then_some(EVERY_HOST);
        every
            .into_iter()
            .chain(keys(address, host))
            .filter_map(move |key| hosts?.get(key))
    }

    /// The most specific listener for a host.
    fn listener(&self, address: &ListenerAddress, host: &str) -> Option<&ListenerConfig> {
        keys(address, host).find_map(|key| self.listeners.get(key))
    }

    /// A listener of a Gateway has only its own certificate, so one that cannot be served never borrows that of a wider one.
    fn certificate(&self, address: &ListenerAddress, host: &str) -> Option<&OwnedEntry<Arc<CertifiedKey>>> {
        if address.0 == INGRESS {
            return self
                .own_certificate(address, host)
                .or_else(|| self.certificates.get("")?.first());
        }

        let certificates = match self.port_verifier {
            Some(_) => &self.guarded,
            None => &self.certificates,
        };

        let listener = keys(address, host).find(|key| self.listeners.contains_key(*key))?;
        certificates.get(listener)?.first()
    }

    /// The most specific certificate of an Ingress for a host. Any namespace can put any name into a certificate, so a name
    /// counts only for the namespace that has the host, or while none has it.
    fn own_certificate(
        &self,
        address: &ListenerAddress,
        host: &str,
    ) -> Option<&OwnedEntry<Arc<CertifiedKey>>> {
        let specific = || keys(address, host).filter(|key| !key.is_empty());
        let listed = |key: &str| self.certificates.get(key)?.first();
        let routed = |key: &str| self.rules[REQUESTS].get("")?.get(key)?.holder();
        let guest = |key: &str| self.rules[REQUESTS].get("")?.get(key)?.guest();

        let holder = specific()
            .find_map(routed)
            .or_else(|| Some(specific().find_map(listed)?.owner.namespace.as_str()))
            .or_else(|| specific().find_map(guest));

        let preferred = holder.or_else(|| routed("")).or_else(|| guest(""));

        let own = |key: &str| {
            self.named
                .get(key)?
                .iter()
                .find(|entry| Some(&*entry.owner.namespace) == preferred)
        };

        specific()
            .find_map(|key| listed(key).or_else(|| own(key)))
            .or_else(|| {
                specific()
                    .filter(|_| holder.is_none())
                    .find_map(|key| self.named.get(key)?.first())
            })
    }
}

fn key(host: &str) -> String {
    host.trim_start_matches('*').to_owned()
}

/// The keys that match a name, the most specific first. The wildcard of an Ingress stands for one label.
fn keys<'a>(address: &ListenerAddress, host: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    let domains = host
        .match_indices('.')
        .map(|(at, _)| &host[at..])
        .take(if address.0 == INGRESS { 1 } else { usize::MAX });

    std::iter::once(host).chain(domains).chain([""])
}

/// Changes an entry, and removes it if `change` says that it is empty.
fn prune<K: Hash + Eq, V>(map: &mut HashMap<K, V>, key: &K, change: impl FnOnce(&mut V) -> bool) {
    if map.get_mut(key).is_some_and(change) {
        map.remove(key);
    }
}

fn without<T>(entries: &mut Vec<OwnedEntry<T>>, name: &str) -> bool {
    entries.retain(|entry| entry.owner.name != name);
    entries.is_empty()
}

impl RoutingTable {
    fn read(&self) -> RwLockReadGuard<'_, AddressTables> {
        self.tables.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, AddressTables> {
        self.tables.write()
    }

    fn tenant(&self, namespace: &str) -> Arc<Tenant> {
        let mut tenants = self.tenants.lock();

        tenants.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            if tenants.len() == tenants.capacity() {
                tenants.retain(|_, tenant| tenant.strong_count() > 0);
            }

            let tenant = Arc::new(Tenant {
                name: namespace.into(),
                ..Tenant::default()
            });

            tenants.insert(namespace.to_owned(), Arc::downgrade(&tenant));
            tenant
        })
    }

    /// Replaces the configuration with this name. The node checks its size itself, because it comes from a stored Secret.
    pub fn replace(&self, name: &str, old: &CompiledConfig, mut new: CompiledConfig) {
        if new.matches() > MATCHES_MAX {
            tracing::warn!(
                part = name,
                limit = MATCHES_MAX,
                "the rules of a route have too many matches, leaving them out"
            );

            new.routes.clear();
            new.streams.clear();
        }

        let holds = [old, &new].map(sharing::holds_of);
        let owner = Arc::new(ConfigOwner::of(name, &new));
        let settings = Arc::new(new.settings);
        let mut builder = RuleBuilder::new(new.policy, self.tenant(&owner.namespace));
        let layers = [&mut new.routes, &mut new.streams].map(|routes| matches_by_place(routes, &mut builder));

        let open = new.certificates.iter().map(|given| (given, false));

        let certified: Vec<_> = open
            .chain(new.guarded_certificates.iter().map(|given| (given, true)))
            .filter_map(|(given, is_guarded)| {
                Some((given, is_guarded, certificates::certified(&given.pair).ok()?))
            })
            .collect();

        let verifiers: Vec<_> = new
            .client_auths
            .iter()
            .filter_map(|(address, auth)| Some((address, ClientVerifier::new(auth).ok()?)))
            .collect();

        let mut tables = self.write();
        remove_listeners(&mut tables, name, old);

        // No request sees the new hosts before the new rules, which the lock of the tables still hides.
        let [old_holds, new_holds] = holds;
        self.shared.write().replace(old_holds, new_holds);

        for listener in new.listeners {
            let table = tables.entry(listener.address.clone()).or_default();
            table.listeners.insert(key(&listener.host), listener);
            table.settings = settings.clone();
        }

        for (address, verifier) in verifiers {
            tables.entry(address.clone()).or_default().port_verifier = Some(PortVerifier {
                verifier: Arc::new(verifier),
                namespace: owner.namespace.as_str().into(),
            });
        }

        for (given, is_guarded, value) in certified {
            for (hosts, is_listed) in [(&given.hosts, true), (&given.names, false)] {
                for host in hosts {
                    let table = tables.entry(given.address.clone()).or_default();

                    let all = if is_guarded {
                        &mut table.guarded
                    } else if is_listed {
                        &mut table.certificates
                    } else {
                        &mut table.named
                    };

                    let entries = all.entry(key(host)).or_default();
                    let at = entries.partition_point(|entry| entry.owner <= owner);

                    entries.insert(
                        at,
                        OwnedEntry {
                            owner: owner.clone(),
                            value: value.clone(),
                        },
                    );
                }
            }
        }

        self.replace_rules(
            tables,
            (old, &owner),
            layers,
            &new.contested.iter().map(String::as_str).collect(),
        );
    }

    /// The hosts that only the old configuration has are removed last, so that no request falls to a wider rule meanwhile.
    fn replace_rules<'a>(
        &'a self,
        mut tables: RwLockWriteGuard<'a, AddressTables>,
        (old, owner): (&CompiledConfig, &Arc<ConfigOwner>),
        layers: [BTreeMap<RouteKey<'_>, Vec<MatchedRule>>; 2],
        contested: &BTreeSet<&str>,
    ) {
        let former = ConfigOwner::of(&owner.name, old);
        let mut entries = 0;

        for (layer, (new, old)) in layers.into_iter().zip([&old.routes, &old.streams]).enumerate() {
            let stale: Vec<_> = places(old)
                .into_iter()
                .filter(|place| !new.contains_key(place))
                .collect();

            for ((address, listener, host), matches) in new
                .into_iter()
                .chain(stale.into_iter().map(|place| (place, Vec::new())))
            {
                if entries > LOCKED_ENTRIES_MAX {
                    drop(tables);
                    std::thread::sleep(UNLOCKED_FOR);
                    tables = self.write();
                    entries = 0;
                }

                tables.entry(address.clone()).or_default();

                change_address(&mut tables, address, |table| {
                    let hosts = table.rules[layer].entry(key(listener)).or_default();
                    let rules = Arc::make_mut(hosts.entry(key(host)).or_default());
                    entries += rules.remove(&former) + matches.len();

                    if !matches.is_empty() {
                        rules.insert(owner, matches, !contested.contains(host));
                    }

                    prune(hosts, &key(host), |rules| rules.is_empty());
                    prune(&mut table.rules[layer], &key(listener), |hosts| hosts.is_empty());
                });
            }
        }
    }

    /// Sets the addresses that share their ports with each other.
    pub fn share(&self, addresses: BTreeSet<ListenerAddress>) {
        self.shared.write().set_entrances(addresses);
    }

    pub fn is_shared(&self, address: &ListenerAddress) -> bool {
        self.shared.read().is_shared(address)
    }

    /// The entrances for a host, or `None` if this address serves all hosts itself.
    pub fn candidates(
        &self,
        address: &ListenerAddress,
        host: &str,
        is_challenge: bool,
    ) -> Option<Vec<Candidate>> {
        let shared = self.shared.read();
        shared.candidates(address, host, is_challenge)
    }

    /// The number of entries for rules, and for certificates.
    pub fn size(&self) -> (usize, usize) {
        let tables = self.read();

        let rules = tables
            .values()
            .flat_map(|table| &table.rules)
            .flat_map(HashMap::values)
            .flat_map(HashMap::values);

        (
            rules.map(|rules| rules.size()).sum(),
            tables
                .values()
                .flat_map(|table| [&table.certificates, &table.guarded, &table.named])
                .flat_map(HashMap::values)
                .map(Vec::len)
                .sum(),
        )
    }

    /// Whether a listener address has TLS, and its settings; `None` if it has no listener.
    pub fn listener(&self, address: &ListenerAddress) -> Option<(bool, Arc<ListenerSettings>)> {
        self.read()
            .get(address)
            .and_then(|table| Some((table.listeners.values().next()?.is_tls, table.settings.clone())))
    }

    pub fn certificate(&self, address: &ListenerAddress, host: &str) -> Option<Arc<CertifiedKey>> {
        Some(
            self.read()
                .get(address)?
                .certificate(address, host)?
                .value
                .clone(),
        )
    }

    /// The namespace of the certificate for a host, if its signatures take milliseconds.
    pub fn owner_of_slow_key(&self, address: &ListenerAddress, host: &str) -> Option<Arc<str>> {
        let tables = self.read();
        let OwnedEntry { owner, value } = tables.get(address)?.certificate(address, host)?;
        (value.key.public_key()?.len() > QUICK_KEY_BYTES_MAX).then(|| owner.namespace.as_str().into())
    }

    /// Whether an Ingress of a namespace has a certificate for exactly this host.
    pub fn is_secured(&self, host: &str, namespace: &str) -> bool {
        static HTTPS: LazyLock<ListenerAddress> = LazyLock::new(|| (INGRESS.to_owned(), 443));
        let tables = self.read();

        let first = tables
            .get(&*HTTPS)
            .and_then(|table| table.certificates.get(host)?.first());

        first.is_some_and(|entry| entry.owner.namespace == namespace)
    }

    /// What asks for a client's certificate in a handshake for this host.
    pub fn verifier(&self, address: &ListenerAddress, host: &str) -> Option<Arc<ClientVerifier>> {
        self.read()
            .get(address)?
            .hosts(REQUESTS, address, host)
            .next()?
            .verifier()
            .cloned()
    }

    /// The rule that gets the connections for a host. The wildcard of an Ingress takes no name that has its own rules.
    pub fn stream(&self, address: &ListenerAddress, host: &str) -> Option<Arc<ActiveRule>> {
        let tables = self.read();
        let table = tables.get(address)?;
        let (rule, _) = table.hosts(STREAMS, address, host).next()?.first()?;

        let names = |layer: usize| {
            table.rules[layer]
                .get("")
                .is_some_and(|hosts| hosts.contains_key(host))
        };

        (address.0 != INGRESS || names(STREAMS) || !names(REQUESTS)).then(|| rule.clone())
    }

    /// Shows the rules for the requests of a host to a function, the most specific first. The table is locked meanwhile.
    pub fn with_hosts<T>(
        &self,
        address: &ListenerAddress,
        host: &str,
        read: impl FnOnce(&[&Arc<HostRules>]) -> T,
    ) -> T {
        let tables = self.read();

        read(
            &tables
                .get(address)
                .into_iter()
                .flat_map(|table| table.hosts(REQUESTS, address, host))
                .collect::<Vec<_>>(),
        )
    }
}

/// Finds the rule of a request with one reading of its path.
pub fn select(
    hosts: &[&Arc<HostRules>],
    path: &str,
    request: &Parts,
    budget: &mut MatchBudget<'_>,
) -> Result<Option<MatchedRule>, SearchExhausted> {
    select_of(None, hosts, path, request, budget)
}

/// Like [`select`], among the rules of one namespace if it is given.
pub fn select_of(
    namespace: Option<&str>,
    hosts: &[&Arc<HostRules>],
    path: &str,
    request: &Parts,
    budget: &mut MatchBudget<'_>,
) -> Result<Option<MatchedRule>, SearchExhausted> {
    let mut fallback = None;
    let mut keeper = namespace;

    for rules in hosts {
        let served = ServedNamespaces {
            keeper: keeper.or(rules.keeper()),
            has_guests: keeper.is_none(),
        };

        keeper = served.keeper;

        if let Some(found) = rules.find(served, (path, request), budget)? {
            return Ok(Some(found.clone()));
        }

        if fallback.is_none() {
            fallback = rules.fallback(served, budget)?;
        }

        // A rule of a wider host would serve the request without the restriction or the redirect.
        if fallback.is_some_and(|(rule, _)| rule.restricts() || rule.policy.config.redirect.is_some()) {
            break;
        }
    }

    Ok(fallback.cloned())
}

/// Takes the rules out of routes.
fn matches_by_place<'a>(
    routes: &'a mut [RouteConfig],
    builder: &mut RuleBuilder,
) -> BTreeMap<RouteKey<'a>, Vec<MatchedRule>> {
    let mut found = BTreeMap::<_, Vec<_>>::new();

    for route in routes {
        let rules = builder.rules(route);

        let matches = rules
            .iter()
            .flat_map(|rule| (0..rule.config.matches.len()).map(|index| (rule.clone(), index)));

        for (listener, host) in route.places.iter().filter(|_| !rules.is_empty()) {
            found
                .entry((&listener.address, listener.host.as_str(), host.as_str()))
                .or_default()
                .extend(matches.clone());
        }
    }

    found
}

/// The addresses, listeners and hosts of routes. Each comes once, because thousands of routes can have the same.
fn places(routes: &[RouteConfig]) -> BTreeSet<RouteKey<'_>> {
    let places = routes.iter().flat_map(|route| &route.places);

    places
        .map(|(listener, host)| (&listener.address, listener.host.as_str(), host.as_str()))
        .collect()
}

/// Changes the table of an address, and removes it if it is empty.
fn change_address(
    tables: &mut AddressTables,
    address: &ListenerAddress,
    change: impl FnOnce(&mut AddressTable),
) {
    prune(tables, address, |table| {
        change(table);

        table.listeners.is_empty()
            && table.certificates.is_empty()
            && table.guarded.is_empty()
            && table.named.is_empty()
            && table.rules.iter().all(HashMap::is_empty)
    });
}

/// Removes the listeners and the certificates of a configuration.
fn remove_listeners(tables: &mut AddressTables, name: &str, old: &CompiledConfig) {
    for listener in &old.listeners {
        change_address(tables, &listener.address, |table| {
            table.listeners.clear();
            table.port_verifier = None;
        });
    }

    for certificate in &old.guarded_certificates {
        change_address(tables, &certificate.address, |table| {
            for host in &certificate.hosts {
                prune(&mut table.guarded, &key(host), |entries| without(entries, name));
            }
        });
    }

    for certificate in &old.certificates {
        change_address(tables, &certificate.address, |table| {
            for (hosts, all) in [
                (&certificate.hosts, &mut table.certificates),
                (&certificate.names, &mut table.named),
            ] {
                for host in hosts {
                    prune(all, &key(host), |entries| without(entries, name));
                }
            }
        });
    }
}
