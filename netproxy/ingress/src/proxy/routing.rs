//! Finds the rule of a request within its budget. A search that is stopped refuses the request, and never yields a later rule.

use std::ops::Range;
use std::sync::Arc;

use http::request::Parts;
use values::patterns::{MatchBudget, SearchStopped};

use super::client_tls::ClientVerifier;
use super::edit;
use super::effort::WorkBudget;
use super::refusal::{CLOSED, INVALID, MISDIRECTED, NO_RULE, ProxyRefusal};
use super::rule::ActiveRule;
use super::table::{Candidate, HostRules, MatchedRule, RoutingTable, SearchExhausted, precedence, select_of};
use crate::config::{ACME_PATH, INGRESS, ListenerAddress, PathKind, RouteMatch};

/// The rule of a request.
pub struct SelectedRule {
    pub rule: Arc<ActiveRule>,
    pub is_of_gateway: bool,
    /// What the port of its Gateway demands of the certificates of clients.
    pub verifier: Option<Arc<ClientVerifier>>,
    index: usize,
    /// The path that the pattern has matched, and the groups in it that templates use.
    groups: Option<(String, Vec<Range<usize>>)>,
}

/// Which readings of a path select a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PathReadings {
    Literal,
    /// The literal one, and the others if they lead to a rule with restrictions.
    Restricted,
    All,
}

/// Where a request has arrived, and what it asks for.
#[derive(Clone, Copy)]
pub struct RequestPlace<'a> {
    pub address: &'a ListenerAddress,
    pub host: &'a str,
    /// The name in the handshake of its connection.
    pub server_name: &'a str,
}

impl SelectedRule {
    /// On a shared port, a host can have rules at several entrances.
    pub async fn find(
        means: (&Arc<RoutingTable>, &WorkBudget<'_>),
        place: RequestPlace<'_>,
        head: &Parts,
        readings: PathReadings,
    ) -> Result<Self, ProxyRefusal> {
        let table = means.0;
        let is_challenge = head.uri.path().starts_with(ACME_PATH);

        let Some(candidates) = table.candidates(place.address, place.host, is_challenge) else {
            return Self::find_at(means, (place, None), head, readings).await;
        };

        let mut best: Option<Self> = None;
        let mut refusal = NO_RULE;

        for Candidate { address, namespace } in &candidates {
            let place = RequestPlace { address, ..place };

            best = match (
                best,
                Self::find_at(means, (place, namespace.as_deref()), head, readings).await,
            ) {
                (best, Err(NO_RULE)) => best,
                // A Gateway without rules for the host has none that the request could evade.
                (best, Err(MISDIRECTED))
                    if table.with_hosts(address, place.host, |hosts| hosts.is_empty()) =>
                {
                    refusal = MISDIRECTED;
                    best
                }
                (None, found) => Some(found?),
                (Some(best), found) => Some(best.or_better(found?)?),
            };

            // The client certificates of an Ingress protect all paths of its host.
            if address.0 == INGRESS && table.verifier(address, place.host).is_some() {
                break;
            }
        }

        best.ok_or(refusal)
    }

    async fn find_at(
        (table, effort): (&Arc<RoutingTable>, &WorkBudget<'_>),
        (place, namespace): (RequestPlace<'_>, Option<&str>),
        head: &Parts,
        mut readings: PathReadings,
    ) -> Result<Self, ProxyRefusal> {
        let RequestPlace {
            address,
            host,
            server_name,
        } = place;
        let is_of_gateway = address.0 != INGRESS;
        let mut verifier = None;

        if is_of_gateway {
            verifier = table
                .check_handshake(address, host, server_name)
                .map_err(|_| MISDIRECTED)?;

            if readings == PathReadings::All {
                readings = PathReadings::Restricted;
            }
        }

        let quick = effort.inline(|budget| {
            table.with_hosts(address, host, |hosts| {
                route((hosts, namespace), head, readings, budget)
            })
        });

        let found = match quick {
            Ok(routed) => routed?,
            Err(SearchExhausted(costly)) => {
                let table = table.clone();
                let address = address.clone();
                let host = host.to_owned();
                let namespace = namespace.map(str::to_owned);
                let head = head.clone();

                let searching = effort.pooled(&costly, move |budget| {
                    // The table stays unlocked meanwhile: a waiting change would make all requests wait.
                    let kept: Vec<_> =
                        table.with_hosts(&address, &host, |hosts| hosts.iter().copied().cloned().collect());
                    let hosts: Vec<_> = kept.iter().collect();

                    route((&hosts, namespace.as_deref()), &head, readings, budget)
                        .map_err(|_| SearchStopped::Exceeded)
                });

                Box::pin(searching).await??
            }
        };

        Ok(Self {
            is_of_gateway,
            verifier,
            ..found
        })
    }

    /// Chooses between the rules of two entrances. Neither takes a request that the other would check.
    fn or_better(self, other: Self) -> Result<Self, ProxyRefusal> {
        let restricts = |one: &Self| one.rule.restricts() || one.verifier.is_some();

        match (restricts(&self), restricts(&other)) {
            (true, true) => Err(CLOSED),
            (true, false) => Ok(self),
            (false, true) => Ok(other),
            (false, false) if precedence(other.matched()) > precedence(self.matched()) => Ok(other),
            (false, false) => Ok(self),
        }
    }

    pub fn matched(&self) -> &RouteMatch {
        &self.rule.config.matches[self.index]
    }

    /// Whether the rule was selected by another reading of the path, which its rewrite does not fit.
    pub fn lacks_groups(&self) -> bool {
        self.groups.is_none() && self.rule.pattern_of(self.matched()).is_some()
    }

    pub fn group(&self, number: usize) -> Option<&str> {
        let (path, groups) = self.groups.as_ref()?;
        path.get(groups.get(number)?.clone())
    }
}

fn route(
    (hosts, namespace): (&[&Arc<HostRules>], Option<&str>),
    head: &Parts,
    readings: PathReadings,
    budget: &mut MatchBudget<'_>,
) -> Result<Result<SelectedRule, ProxyRefusal>, SearchExhausted> {
    let path = edit::merged(head.uri.path());
    let mut find = |path: &str| select_of(namespace, hosts, path, head, budget);

    let chosen = match (find(&path)?, readings) {
        (chosen, PathReadings::Literal) => chosen.ok_or(NO_RULE),
        (chosen, _) => strictest(chosen, (&path, readings), find)?,
    };

    let (rule, index) = match chosen {
        Ok(chosen) => chosen,
        Err(refused) => return Ok(Err(refused)),
    };

    // Such a rule only keeps the requests of a host from wider rules.
    if rule.config.matches[index].kind == PathKind::Fallback
        && rule.backends.is_empty()
        && !rule.config.is_closed
        && rule.policy.config.redirect.is_none()
    {
        return Ok(Err(NO_RULE));
    }

    let mut groups = None;

    if let Some((pattern, last)) = rule.pattern_of(&rule.config.matches[index]).zip(rule.last_group) {
        let found = pattern
            .groups(&path, budget)
            .map_err(|_| SearchExhausted::of(&rule))?;

        let range = |part: &str| {
            let start = part.as_ptr().addr() - path.as_ptr().addr();
            start..start + part.len()
        };

        groups = found.map(|found| {
            (
                path.to_string(),
                (0..=last)
                    .map(|number| found.get(number).map_or(0..0, range))
                    .collect(),
            )
        });
    }

    Ok(Ok(SelectedRule {
        rule,
        is_of_gateway: false,
        verifier: None,
        index,
        groups,
    }))
}

/// Backends read some paths in several ways. If one reading leads to a rule with restrictions, that rule applies.
fn strictest(
    mut chosen: Option<MatchedRule>,
    (path, wanted): (&str, PathReadings),
    mut find: impl FnMut(&str) -> Result<Option<MatchedRule>, SearchExhausted>,
) -> Result<Result<MatchedRule, ProxyRefusal>, SearchExhausted> {
    let mut readings = edit::other_readings(path);

    // A pattern ignores case, and must not take `/ADMIN` from a protected `/admin`.
    let ignores_case = chosen
        .as_ref()
        .is_some_and(|(rule, index)| rule.config.matches[*index].pattern.is_some());

    if ignores_case && path.bytes().any(|byte| byte.is_ascii_uppercase()) {
        readings.extend(
            readings
                .iter()
                .map(|other| other.to_ascii_lowercase())
                .collect::<Vec<_>>(),
        );

        readings.push(path.to_ascii_lowercase());
    }

    for (index, path) in readings.iter().enumerate() {
        let Some(other) = find(path)? else { continue };

        match &chosen {
            // nginx selects rules by the first reading.
            None if index == 0 && wanted == PathReadings::All => chosen = Some(other),
            // Another entrance of the port may have a wider rule.
            None if other.0.restricts() => chosen = Some(other),
            Some((rule, _)) if other.0.restricts() && (!rule.restricts() || other.0.config.is_closed) => {
                chosen = Some(other)
            }
            Some((rule, _)) if other.0.restricts() && !Arc::ptr_eq(&rule.policy, &other.0.policy) => {
                return Ok(Err(INVALID));
            }
            _ => {}
        }
    }

    Ok(chosen.ok_or(NO_RULE))
}
