//! Decides which entrances get the requests for a host on a port that several share. The kernel sends all connections of the port to
//! one of them.
//!
//! The controller has recorded which objects have a host. It belongs to their entrances on both ports, so a Gateway that listens on
//! only one of them does not leave the other to a stranger.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::config::{CompiledConfig, INGRESS, ListenerAddress};

#[derive(Default)]
pub struct SharedPorts {
    /// By the port. That of the Ingresses comes first.
    entrances: BTreeMap<u16, Vec<ListenerAddress>>,
    /// By the key of the host, with the number of configurations.
    holds: HashMap<String, BTreeMap<HostHold, usize>>,
}

/// An entrance that may get a request.
pub struct Candidate {
    pub address: ListenerAddress,
    /// The only namespace whose rules count. A Gateway cannot admit others to the host of an Ingress.
    pub namespace: Option<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostHold {
    kind: HoldKind,
    entrance: String,
    namespace: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HoldKind {
    Held,
    /// An Ingress that only answers a challenge of cert-manager. It must not take the host from a Gateway meanwhile.
    Solver,
    /// A wildcard that matches a name of another namespace. It gets the names that no namespace has.
    Remainder,
}

/// The keys of the hosts of a configuration, and how it has them.
pub fn holds_of(config: &CompiledConfig) -> BTreeSet<(String, HostHold)> {
    let mut holds = BTreeSet::new();

    let contested: BTreeSet<&str> = config.contested.iter().map(String::as_str).collect();

    let mut add = |host: &str, mut kind: HoldKind, entrance: &str| {
        if contested.contains(host) {
            kind = HoldKind::Remainder;
        }

        if kind == HoldKind::Remainder && !host.starts_with('*') {
            return;
        }

        let hold = HostHold {
            kind,
            entrance: entrance.to_owned(),
            namespace: config.namespace().to_owned(),
        };

        holds.insert((host.trim_start_matches('*').to_owned(), hold));
    };

    for claim in &config.shared_hosts {
        let kind = if claim.is_contested && !claim.is_admitted {
            HoldKind::Remainder
        } else {
            HoldKind::Held
        };
        add(&claim.host, kind, &claim.entrance);
    }

    for route in config.routes.iter().chain(&config.streams) {
        let is_solver = !route.rules.is_empty() && route.rules.iter().all(|rule| rule.is_exempt);
        let kind = if is_solver {
            HoldKind::Solver
        } else {
            HoldKind::Held
        };

        for (_, host) in route
            .places
            .iter()
            .filter(|(listener, _)| listener.address.0 == INGRESS)
        {
            add(host, kind, INGRESS);
        }
    }

    for certificate in config
        .certificates
        .iter()
        .filter(|found| found.address.0 == INGRESS)
    {
        for host in certificate.hosts.iter().filter(|host| !host.is_empty()) {
            add(host, HoldKind::Held, INGRESS);
        }
    }

    holds
}

impl SharedPorts {
    pub fn set_entrances(&mut self, addresses: BTreeSet<ListenerAddress>) {
        let (first, rest): (Vec<_>, Vec<_>) = addresses.into_iter().partition(|address| address.0 == INGRESS);
        self.entrances.clear();

        for address in first.into_iter().chain(rest) {
            self.entrances.entry(address.1).or_default().push(address);
        }
    }

    pub fn replace(&mut self, old: BTreeSet<(String, HostHold)>, new: BTreeSet<(String, HostHold)>) {
        for (key, hold) in new {
            *self.holds.entry(key).or_default().entry(hold).or_default() += 1;
        }

        for (key, hold) in old {
            let Some(holds) = self.holds.get_mut(&key) else {
                continue;
            };

            match holds.get_mut(&hold) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(holds.remove(&hold)),
            }

            if holds.is_empty() {
                self.holds.remove(&key);
            }
        }
    }

    pub fn is_shared(&self, address: &ListenerAddress) -> bool {
        self.entrances
            .get(&address.1)
            .is_some_and(|all| all.contains(address))
    }

    /// The entrances for a host, or `None` if this address serves all hosts itself.
    pub fn candidates(
        &self,
        address: &ListenerAddress,
        host: &str,
        is_challenge: bool,
    ) -> Option<Vec<Candidate>> {
        let members = self
            .entrances
            .get(&address.1)
            .filter(|all| all.contains(address))?;

        // The controller keeps Ingresses from the hosts of others.
        if members.len() == 1 && address.0 == INGRESS {
            return None;
        }

        let holders = self.holders(host);
        let has_ingress = holders.iter().any(|hold| hold.entrance == INGRESS);
        let is_solving = is_challenge && self.of_key(host, HoldKind::Solver).next().is_some();
        let mut candidates = Vec::new();

        for member in members {
            let mut own = holders.iter().filter(|hold| hold.entrance == member.0);

            let candidate = |namespace| Candidate {
                address: member.clone(),
                namespace,
            };

            if has_ingress && member.0 != INGRESS {
                candidates.extend(own.map(|hold| candidate(Some(hold.namespace.clone()))));
            } else if holders.is_empty() || own.next().is_some() || (is_solving && member.0 == INGRESS) {
                candidates.push(candidate(None));
            }
        }

        Some(candidates)
    }

    fn holders(&self, host: &str) -> Vec<&HostHold> {
        let domains = host.match_indices('.').map(|(at, _)| &host[at..]);

        for kind in [HoldKind::Held, HoldKind::Remainder] {
            for (labels, key) in std::iter::once(host).chain(domains.clone()).enumerate() {
                // The wildcard of an Ingress stands for one label.
                let fitting = self
                    .of_key(key, kind)
                    .filter(|hold| labels <= 1 || hold.entrance != INGRESS);
                let found: Vec<_> = fitting.collect();

                if !found.is_empty() {
                    return found;
                }
            }
        }

        self.of_key("", HoldKind::Held).collect()
    }

    fn of_key<'a>(&'a self, key: &str, kind: HoldKind) -> impl Iterator<Item = &'a HostHold> + use<'a> {
        let holds = self.holds.get(key).into_iter().flat_map(BTreeMap::keys);
        holds.filter(move |hold| hold.kind == kind)
    }
}
