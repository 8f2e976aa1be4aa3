//! Finds the rule of a request within its budget. A search that is stopped refuses the request, and never yields a later rule.

use std::ops::Range;
use std::sync::Arc;

use http::request::Parts;
use values::patterns::{MatchBudget, SearchStopped};

use super::edit;
use super::effort::WorkBudget;
use super::refusal::{INVALID, NO_RULE, ProxyRefusal};
use super::rule::ActiveRule;
use super::table::{HostRules, MatchedRule, RoutingTable, SearchExhausted, select};
use crate::config::{INGRESS, ListenerAddress, PathKind, RouteMatch};

/// The rule of a request.
pub struct SelectedRule {
    pub rule: Arc<ActiveRule>,
    index: usize,
    /// The path that the pattern has matched, and the groups in it that templates use.
    groups: Option<(String, Vec<Range<usize>>)>,
}

/// Which readings of a path select a rule.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PathReadings {
    Literal,
    All,
}

impl SelectedRule {
    pub async fn find(
        (table, effort): (&Arc<RoutingTable>, &WorkBudget<'_>),
        (address, host): (&ListenerAddress, &str),
        head: &Parts,
        readings: PathReadings,
    ) -> Result<Self, ProxyRefusal> {
        let readings = if address.0 == INGRESS {
            readings
        } else {
            PathReadings::Literal
        };

        let namespace = match effort
            .inline(|budget| table.with_hosts(address, host, |hosts| route(hosts, head, readings, budget)))
        {
            Ok(routed) => return routed,
            Err(SearchExhausted(namespace)) => namespace,
        };

        let table = table.clone();
        let address = address.clone();
        let host = host.to_owned();
        let head = head.clone();

        let searching = effort.pooled(&namespace, move |budget| {
            // The table stays unlocked meanwhile: a waiting change would make all requests wait.
            let kept: Vec<_> =
                table.with_hosts(&address, &host, |hosts| hosts.iter().copied().cloned().collect());

            route(&kept.iter().collect::<Vec<_>>(), &head, readings, budget)
                .map_err(|_| SearchStopped::Exceeded)
        });

        Box::pin(searching).await?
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
    hosts: &[&Arc<HostRules>],
    head: &Parts,
    readings: PathReadings,
    budget: &mut MatchBudget<'_>,
) -> Result<Result<SelectedRule, ProxyRefusal>, SearchExhausted> {
    let path = edit::merged(head.uri.path());
    let mut find = |path: &str| select(hosts, path, head, budget);

    let chosen = match (find(&path)?, readings) {
        (chosen, PathReadings::Literal) => chosen.ok_or(NO_RULE),
        (chosen, PathReadings::All) => strictest(chosen, &path, find)?,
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

    Ok(Ok(SelectedRule { rule, index, groups }))
}

/// Backends read some paths in several ways. If one reading leads to a rule with restrictions, that rule applies.
fn strictest(
    mut chosen: Option<MatchedRule>,
    path: &str,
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
            None if index == 0 => chosen = Some(other),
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
