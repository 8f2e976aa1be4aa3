//! The configuration of an Ingress that is too large. Without rules, its requests would go to the wider rules of other Ingresses.

use std::collections::{BTreeMap, BTreeSet};

use netproxy::views::{UntypedObject, items, text};

use super::entrance::places_of;
use super::paths::IngressPath;
use crate::config::{CompiledConfig, PathKind, RouteConfig, RouteMatch, RouteRule};
use crate::control::context::PlanContext;
use crate::control::{budget, shares, traits};

/// Closes each path if that fits, and otherwise the hosts. `empty` has the claims of the Ingress.
pub fn config(
    context: &PlanContext<'_>,
    ingress: &UntypedObject,
    refused: &BTreeSet<&str>,
    empty: impl Fn() -> CompiledConfig,
) -> CompiledConfig {
    let mut paths: BTreeMap<&str, Vec<IngressPath<'_>>> = BTreeMap::new();

    for host in traits::hosts(ingress) {
        paths.insert(host, Vec::new());
    }

    for rule in items(&ingress.spec["rules"]) {
        let of_host = paths.entry(text(&rule["host"])).or_default();
        of_host.extend(traits::paths_of(rule).iter().map(IngressPath::of));
    }

    paths.retain(|host, _| !refused.contains(host));

    let fitting = |routes| {
        let config = budget::checked(CompiledConfig { routes, ..empty() }).ok()?;
        shares::admitted(context, config).ok()
    };

    if let Some(config) = fitting(of_paths(ingress, &paths)) {
        return config;
    }

    // Longer paths of other Ingresses would not get requests of this one anyway.
    let longest = paths.values().flatten().map(|given| given.path.len()).max();

    let whole = RouteMatch {
        kind: PathKind::Prefix,
        pattern: Some(("^".to_owned(), longest.unwrap_or(0) + 1)),
        ..RouteMatch::default()
    };

    // Only an Ingress with thousands of hosts, or with dozens in a namespace at its limit, loses some of them here.
    let mut hosts: Vec<&str> = paths.into_keys().collect();

    while !hosts.is_empty() {
        if let Some(config) = fitting(vec![route(&hosts, vec![whole.clone()])]) {
            return config;
        }

        hosts.truncate(hosts.len() * 3 / 4);
    }

    CompiledConfig {
        contested: Vec::new(),
        is_refused: true,
        ..empty()
    }
}

/// A rule that answers 503 for these hosts.
pub fn route(hosts: &[&str], matches: Vec<RouteMatch>) -> RouteConfig {
    RouteConfig {
        places: hosts.iter().flat_map(|host| places_of(host)).collect(),
        rules: vec![RouteRule::closed(matches)],
        ..RouteConfig::default()
    }
}

fn of_paths(ingress: &UntypedObject, paths: &BTreeMap<&str, Vec<IngressPath<'_>>>) -> Vec<RouteConfig> {
    let has_default = ingress.spec["defaultBackend"].is_object();
    let mut routes = Vec::new();

    // Another Ingress of a host may make patterns of these paths.
    for (host, paths) in paths {
        let mut matches: Vec<RouteMatch> = paths
            .iter()
            .flat_map(|given| given.closed_matches(true))
            .collect();
        matches.extend((has_default || paths.is_empty()).then(RouteMatch::default));
        routes.push(route(&[host], matches));
    }

    routes
}
