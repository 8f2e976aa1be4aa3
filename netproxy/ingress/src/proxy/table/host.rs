//! The rules of one host. Paths are looked up, so that only patterns and the conditions of equal paths are tried one by one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use http::request::Parts;
use values::patterns::MatchBudget;

use super::{ConfigOwner, MatchedRule, OwnedEntry, SearchExhausted, prune, without};
use crate::config::{PathKind, RouteMatch};
use crate::proxy::client_tls::ClientVerifier;
use crate::proxy::rule::spend;

type RuleEntries = Vec<OwnedEntry<MatchedRule>>;

#[derive(Default, Clone)]
pub struct HostRules {
    /// Exact paths and prefixes, by their length.
    literal: BTreeMap<usize, HashMap<String, RuleEntries>>,
    /// Patterns and suffixes.
    scanned: RuleEntries,
    fallbacks: RuleEntries,
    /// The matches of each configuration, with which it is removed.
    owners: BTreeMap<Arc<ConfigOwner>, Vec<MatchedRule>>,
    verifiers: BTreeMap<Arc<ConfigOwner>, Arc<ClientVerifier>>,
    /// The configurations that have rules here although another namespace has the host.
    guests: BTreeSet<Arc<ConfigOwner>>,
}

/// The namespaces whose rules can get a request.
#[derive(Clone, Copy)]
pub struct ServedNamespaces<'a> {
    /// The namespace that has the host of the request. Without one, all rules count.
    pub keeper: Option<&'a str>,
    /// Whether the rules of guests count. Those for a wider host than the keeper's were admitted by another namespace.
    pub has_guests: bool,
}

impl HostRules {
    /// Adds all matches that a configuration has for this host. It decides about the handshake only if it has the host.
    pub fn insert(&mut self, owner: &Arc<ConfigOwner>, matches: Vec<MatchedRule>, has_host: bool) {
        for value in &matches {
            let entries = match (wanted(value), literal(value)) {
                (_, Some(path)) => self
                    .literal
                    .entry(path.len())
                    .or_default()
                    .entry(path.clone())
                    .or_default(),
                (
                    RouteMatch {
                        kind: PathKind::Fallback,
                        ..
                    },
                    _,
                ) => &mut self.fallbacks,
                _ => &mut self.scanned,
            };

            let entry = OwnedEntry {
                owner: owner.clone(),
                value: value.clone(),
            };

            entries.reserve_exact(usize::from(entries.is_empty()));

            entries.insert(
                entries.partition_point(|other| rank(other) <= rank(&entry)),
                entry,
            );
        }

        let verifier = matches
            .iter()
            .find_map(|(rule, _)| rule.verifier.clone())
            .filter(|_| has_host);

        self.verifiers
            .extend(verifier.map(|verifier| (owner.clone(), verifier)));

        self.guests.extend((!has_host).then(|| owner.clone()));
        self.owners.insert(owner.clone(), matches);
    }

    /// Returns the number of removed matches.
    pub fn remove(&mut self, owner: &ConfigOwner) -> usize {
        let matches = self.owners.remove(owner).unwrap_or_default();

        for path in matches.iter().map(literal).collect::<BTreeSet<_>>() {
            let Some(path) = path else {
                without(&mut self.scanned, &owner.name);
                without(&mut self.fallbacks, &owner.name);
                continue;
            };

            let paths = self.literal.entry(path.len()).or_default();
            prune(paths, path, |entries| without(entries, &owner.name));

            if paths.is_empty() {
                self.literal.remove(&path.len());
            }
        }

        self.verifiers.remove(owner);
        self.guests.remove(owner);
        matches.len()
    }

    pub fn is_empty(&self) -> bool {
        self.owners.is_empty()
    }

    pub fn size(&self) -> usize {
        self.literal
            .values()
            .flat_map(HashMap::values)
            .chain([&self.scanned, &self.fallbacks])
            .map(Vec::len)
            .sum()
    }

    /// The namespace that has this host for itself.
    pub fn keeper(&self) -> Option<&str> {
        self.owners
            .keys()
            .find(|owner| !self.guests.contains(*owner))
            .filter(|owner| owner.keeps_hosts)
            .map(|owner| owner.namespace.as_str())
    }

    /// The namespace that has this host, if it has rules here.
    pub fn holder(&self) -> Option<&str> {
        self.owners
            .keys()
            .find(|owner| !self.guests.contains(*owner))
            .map(|owner| owner.namespace.as_str())
    }

    /// The first namespace that has rules here although another one has the host.
    pub fn guest(&self) -> Option<&str> {
        self.guests.first().map(|owner| owner.namespace.as_str())
    }

    pub fn verifier(&self) -> Option<&Arc<ClientVerifier>> {
        self.verifiers.values().next()
    }

    /// The first rule that matches.
    pub fn find(
        &self,
        served: ServedNamespaces<'_>,
        (path, request): (&str, &Parts),
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<&MatchedRule>, SearchExhausted> {
        let fits = |entry: &OwnedEntry<MatchedRule>, budget: &mut MatchBudget<'_>| {
            let (rule, index) = &entry.value;

            let tried = match self.is_served(entry, served) {
                true => rule.matches(*index, path, request, budget),
                false => spend(budget, 0).map(|()| false),
            };

            tried.map_err(|_| SearchExhausted::of(rule))
        };

        let mut literal = None;

        'lengths: for (length, paths) in self.literal.range(..=path.len()).rev() {
            if spend(budget, *length).is_err()
                && let Some(entry) = paths.values().flatten().next()
            {
                return Err(SearchExhausted::of(&entry.value.0));
            }

            for entry in path
                .get(..*length)
                .and_then(|prefix| paths.get(prefix))
                .into_iter()
                .flatten()
            {
                if fits(entry, budget)? {
                    literal = Some(entry);
                    break 'lengths;
                }
            }
        }

        for entry in self
            .scanned
            .iter()
            .take_while(|entry| literal.is_none_or(|literal| rank(entry) < rank(literal)))
        {
            if fits(entry, budget)? {
                return Ok(Some(&entry.value));
            }
        }

        Ok(literal.map(|entry| &entry.value))
    }

    pub fn fallback(
        &self,
        served: ServedNamespaces<'_>,
        budget: &mut MatchBudget<'_>,
    ) -> Result<Option<&MatchedRule>, SearchExhausted> {
        for entry in &self.fallbacks {
            if self.is_served(entry, served) {
                return Ok(Some(&entry.value));
            }

            spend(budget, 0).map_err(|_| SearchExhausted::of(&entry.value.0))?;
        }

        Ok(None)
    }

    /// The first rule for TLS connections, which have no path.
    pub fn first(&self) -> Option<&MatchedRule> {
        self.owners.values().next()?.first()
    }

    fn is_served(&self, entry: &OwnedEntry<MatchedRule>, served: ServedNamespaces<'_>) -> bool {
        served.keeper.is_none_or(|keeper| keeper == entry.owner.namespace)
            || (served.has_guests && self.guests.contains(&entry.owner))
    }
}

fn wanted((rule, index): &MatchedRule) -> &RouteMatch {
    &rule.config.matches[*index]
}

fn literal(value: &MatchedRule) -> Option<&String> {
    let wanted = wanted(value);

    (wanted.pattern.is_none() && matches!(wanted.kind, PathKind::Exact | PathKind::Prefix))
        .then_some(&wanted.path)
}

/// Of two equal rules, one that restricts comes first: the other would get its requests unchecked.
fn rank(entry: &OwnedEntry<MatchedRule>) -> (Reverse<([usize; 6], bool)>, &ConfigOwner) {
    let restricts = entry.value.0.restricts();
    (
        Reverse((precedence(wanted(&entry.value)), restricts)),
        &entry.owner,
    )
}

/// The order that the Gateway API prescribes, which includes that of Ingresses. The highest match wins. As in ingress-nginx, a
/// pattern counts like a prefix of its length.
pub fn precedence(wanted: &RouteMatch) -> [usize; 6] {
    let kind = match wanted.kind {
        _ if wanted.pattern.is_some() && wanted.is_widened => 4,
        _ if wanted.pattern.is_some() => 2,
        PathKind::Exact => 3,
        PathKind::Prefix if !wanted.path.is_empty() => 2,
        PathKind::Suffix => 1,
        PathKind::Prefix | PathKind::Fallback => 0,
    };

    let length = wanted
        .pattern
        .as_ref()
        .map_or(wanted.path.len(), |(_, length)| *length);

    [
        kind,
        length,
        wanted.is_widened.into(),
        wanted.method.iter().len(),
        wanted.headers.len(),
        wanted.query.len(),
    ]
}
