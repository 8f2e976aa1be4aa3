//! The listeners, certificates and rules of all configurations, by listener address and host. The cost of a change depends only
//! on the number of hosts that the changed configuration names.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

use http::request::Parts;
use rustls::sign::CertifiedKey;

use super::edit;
use crate::config::{
    self, CompiledConfig, INGRESS, ListenerAddress, MATCHES_MAX, Match, PathKind, Route, Rule,
};

/// A rule, and the number of its requests.
pub type CountedRule = (Rule, AtomicU64);

#[derive(Default)]
pub struct Table(RwLock<HashMap<ListenerAddress, AddressTable>>);

/// The keys are hosts. That of a wildcard is its domain with the dot, so that a lookup builds no string.
#[derive(Default)]
struct AddressTable {
    /// Whether each listener has TLS.
    listeners: HashMap<String, bool>,
    certificates: HashMap<String, Vec<Entry<Arc<CertifiedKey>>>>,
    /// By listener, then by the host of the route.
    rules: HashMap<String, HashMap<String, Vec<Entry<MatchedRule>>>>,
}

/// A rule and the index of one of its matches.
pub type MatchedRule = (Arc<CountedRule>, usize);

struct Entry<T> {
    owner: Arc<Owner>,
    value: T,
}

/// The configuration of an entry. The oldest is the lowest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Owner {
    age: String,
    name: String,
    namespace: String,
    is_exclusive: bool,
}

fn key(host: &str) -> String {
    host.trim_start_matches('*').to_owned()
}

/// The keys that match a name, the most specific first. The wildcard of an Ingress stands for one label.
fn keys<'a>(address: &ListenerAddress, host: &'a str) -> impl Iterator<Item = &'a str> + use<'a> {
    let domains = host.match_indices('.').map(|(at, _)| &host[at..]).take(if address.0 == INGRESS {
        1
    } else {
        usize::MAX
    });
    std::iter::once(host).chain(domains).chain([""])
}

/// Changes an entry, and removes it if `change` says that it is empty.
fn prune<K: Hash + Eq, V>(map: &mut HashMap<K, V>, key: &K, change: impl FnOnce(&mut V) -> bool) {
    if map.get_mut(key).is_some_and(change) {
        map.remove(key);
    }
}

fn without<T>(entries: &mut Vec<Entry<T>>, name: &str) -> bool {
    entries.retain(|entry| entry.owner.name != name);
    entries.is_empty()
}

impl Table {
    fn read(&self) -> RwLockReadGuard<'_, HashMap<ListenerAddress, AddressTable>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the configuration with this name. A leader of an earlier version may have written one with too many matches.
    pub fn replace(&self, name: &str, old: &CompiledConfig, mut new: CompiledConfig) {
        if new.matches() > MATCHES_MAX {
            tracing::warn!(
                part = name,
                limit = MATCHES_MAX,
                "the rules of a route have too many matches, leaving them out"
            );
            new.routes.clear();
        }
        let owner = Arc::new(Owner {
            age: new.age.clone(),
            name: name.to_owned(),
            namespace: new.namespace().to_owned(),
            is_exclusive: new.is_exclusive,
        });
        let certified: Vec<_> = new
            .certificates
            .iter()
            .filter_map(|given| Some((given, config::certified(&given.pair).ok()?)))
            .collect();
        let mut tables = self.0.write().unwrap_or_else(PoisonError::into_inner);
        remove(&mut tables, name, old);
        for listener in new.listeners {
            tables
                .entry(listener.address)
                .or_default()
                .listeners
                .insert(key(&listener.host), listener.is_tls);
        }
        for (given, value) in certified {
            for host in &given.hosts {
                let entries = tables
                    .entry(given.address.clone())
                    .or_default()
                    .certificates
                    .entry(key(host))
                    .or_default();
                let at = entries.partition_point(|entry| entry.owner <= owner);
                entries.insert(at, Entry { owner: owner.clone(), value: value.clone() });
            }
        }
        for route in &mut new.routes {
            let mut found = Vec::new();
            for rule in route.rules.drain(..).map(|rule| Arc::<CountedRule>::new((rule, 0.into()))) {
                found.extend((0..rule.0.matches.len()).map(|index| (rule.clone(), index)));
            }
            for (listener, host) in &route.places {
                let entries = found.iter().map(|value| Entry { owner: owner.clone(), value: value.clone() });
                entries_at(&mut tables, (&listener.address, &listener.host, host)).extend(entries);
            }
        }
        let rank = |Entry { value: (rule, index), .. }: &Entry<MatchedRule>| {
            Reverse(precedence(&rule.0.matches[*index]))
        };
        for place in places(&new.routes) {
            entries_at(&mut tables, place)
                .sort_by(|one, other| rank(one).cmp(&rank(other)).then_with(|| one.owner.cmp(&other.owner)));
        }
    }

    /// The number of entries for rules, and for certificates.
    pub fn size(&self) -> (usize, usize) {
        let tables = self.read();
        let rules = tables.values().flat_map(|table| table.rules.values()).flat_map(HashMap::values);
        (
            rules.map(Vec::len).sum(),
            tables.values().flat_map(|table| table.certificates.values()).map(Vec::len).sum(),
        )
    }

    /// Whether a listener address has TLS; `None` if it has no listener.
    pub fn is_tls(&self, address: &ListenerAddress) -> Option<bool> {
        self.read().get(address)?.listeners.values().next().copied()
    }

    pub fn certificate(&self, address: &ListenerAddress, host: &str) -> Option<Arc<CertifiedKey>> {
        let tables = self.read();
        keys(address, host)
            .find_map(|key| Some(tables.get(address)?.certificates.get(key)?.first()?.value.clone()))
    }

    /// Finds the rule of a request. Only the routes of the most specific listener count.
    pub fn rule(&self, address: &ListenerAddress, host: &str, request: &Parts) -> Option<MatchedRule> {
        let tables = self.read();
        let table = tables.get(address)?;
        let hosts = table.rules.get(keys(address, host).find(|key| table.listeners.contains_key(*key))?)?;
        let (mut fallback, mut keeper) = (None, None);
        for Entry { owner, value } in keys(address, host).filter_map(|key| hosts.get(key)).flatten() {
            if keeper.is_some_and(|namespace| namespace != &owner.namespace) {
                continue;
            }
            keeper = keeper.or(owner.is_exclusive.then_some(&owner.namespace));
            let wanted = &value.0.0.matches[value.1];
            if wanted.kind == PathKind::Fallback {
                fallback.get_or_insert(value);
            } else if matches(wanted, request) {
                return Some(value.clone());
            }
        }
        fallback.cloned()
    }
}

/// The addresses, listeners and hosts of routes. Each comes once, because thousands of routes can have the same.
fn places(routes: &[Route]) -> BTreeSet<(&ListenerAddress, &str, &str)> {
    let places = routes.iter().flat_map(|route| &route.places);
    places.map(|(listener, host)| (&listener.address, listener.host.as_str(), host.as_str())).collect()
}

fn entries_at<'a>(
    tables: &'a mut HashMap<ListenerAddress, AddressTable>,
    (address, listener, host): (&ListenerAddress, &str, &str),
) -> &'a mut Vec<Entry<MatchedRule>> {
    tables
        .entry(address.clone())
        .or_default()
        .rules
        .entry(key(listener))
        .or_default()
        .entry(key(host))
        .or_default()
}

fn remove(tables: &mut HashMap<ListenerAddress, AddressTable>, name: &str, old: &CompiledConfig) {
    let mut change = |address: &ListenerAddress, change: &dyn Fn(&mut AddressTable)| {
        prune(tables, address, |table| {
            change(table);
            table.listeners.is_empty() && table.certificates.is_empty() && table.rules.is_empty()
        });
    };
    for listener in &old.listeners {
        change(&listener.address, &|table| table.listeners.clear());
    }
    for certificate in &old.certificates {
        for host in &certificate.hosts {
            change(&certificate.address, &|table| {
                prune(&mut table.certificates, &key(host), |entries| without(entries, name))
            });
        }
    }
    for (address, listener, host) in places(&old.routes) {
        change(address, &|table| {
            prune(&mut table.rules, &key(listener), |hosts| {
                prune(hosts, &key(host), |entries| without(entries, name));
                hosts.is_empty()
            });
        });
    }
}

/// The order that the Gateway API prescribes, which includes that of Ingresses. Higher values come first.
fn precedence(wanted: &Match) -> [usize; 5] {
    let kind = match wanted.kind {
        PathKind::Exact => 3,
        PathKind::Prefix if !wanted.path.is_empty() => 2,
        PathKind::Suffix => 1,
        PathKind::Prefix | PathKind::Fallback => 0,
    };
    [kind, wanted.path.len(), wanted.method.iter().len(), wanted.headers.len(), wanted.query.len()]
}

fn matches(wanted: &Match, request: &Parts) -> bool {
    let path = request.uri.path();
    let has_path = match wanted.kind {
        PathKind::Exact => path == wanted.path,
        PathKind::Prefix | PathKind::Fallback => {
            path.strip_prefix(&wanted.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
        PathKind::Suffix => path.ends_with(&wanted.path),
    };
    let parameter = |name: &str| {
        let value =
            request.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
        Some(edit::unescaped(value, |_| true))
    };
    has_path
        && wanted.method.as_ref().is_none_or(|method| method == request.method.as_str())
        && wanted
            .headers
            .iter()
            .all(|pair| request.headers.get(&pair.name).is_some_and(|value| *value == pair.value))
        && wanted.query.iter().all(|pair| parameter(&pair.name).as_ref() == Some(&pair.value))
}
