//! Plans the routes of the Gateway API. What cannot be served as its author meant is closed: its requests get an error. Leaving it
//! out would give them to a wider rule, without the filter that may protect the backend.

mod filters;
mod matches;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use netproxy::views::{UntypedObject, items};

use super::attach::{self, ListenerOwner};
use super::budget::{self, ConfigBudget};
use super::context::{PlanContext, PlanInputKind};
use super::plan::{self, ConfigPlan, PlanProblem};
use super::withdrawal::NO_LONGER_SERVED;
use super::{shared_hosts, shares};
use crate::config::{CompiledConfig, EVERY_HOST, ListenerConfig, RouteConfig, RouteRule};
use rules::{BackendAccess, RuleCompiler};

/// The listeners that a route closes although its namespace has no room left. They fit into the bytes that are not counted.
const FREE_LISTENERS_MAX: usize = 32;

type RoutePlaces = Vec<(ListenerConfig, String)>;

/// A route and the listeners that it is attached to.
struct AttachedRoute<'a> {
    context: &'a PlanContext<'a>,
    kind: PlanInputKind,
    route: &'a UntypedObject,
    listeners: BTreeMap<BackendAccess, BTreeSet<ListenerConfig>>,
}

pub fn route(context: &PlanContext<'_>, kind: PlanInputKind, route: &UntypedObject) -> ConfigPlan {
    let mut attached = AttachedRoute {
        context,
        kind,
        route,
        listeners: BTreeMap::new(),
    };

    let mut parents = Vec::new();
    let mut gateway_namespaces = BTreeSet::new();

    for parent in items(&route.spec["parentRefs"]) {
        let Some(owner) = ListenerOwner::of_parent(context, parent, route) else {
            continue;
        };

        let found = owner.attach(context, (kind, route), parent);

        for listener in found
            .iter()
            .flatten()
            .filter_map(|listener| owner.compiled(listener))
        {
            let access = BackendAccess::of(kind, &owner.gateway, &listener);
            attached.listeners.entry(access).or_default().insert(listener);
        }

        gateway_namespaces.insert(owner.gateway.metadata.namespace.clone());
        parents.push((parent, found.err()));
    }

    let mut compiler = RuleCompiler::new(context, kind, route);
    let mut refusal = None;
    let mut partial = None;

    // The earlier rules of a route that has become too large may lack a filter that it has now.
    let config = attached.open(&mut compiler).unwrap_or_else(|(_, why)| {
        refusal = Some(("UnsupportedValue", format!("all rules answer 503, because {why}")));
        attached.closed()
    });

    if refusal.is_none()
        && let Some((position, (reason, why))) = compiler.closed.first_key_value()
    {
        if compiler.closed.len() == items(&route.spec["rules"]).len() {
            refusal = Some((*reason, format!("all rules answer 503; {why}")));
        } else {
            // The API prescribes the first words.
            partial = Some((
                *reason,
                format!("Dropped Rule: spec.rules[{position}] answers 503; {why}"),
            ));
        }
    }

    let config = (config.matches() > 0).then_some(config);
    let mut warnings = Vec::new();

    if let Some(config) = &config {
        warnings.extend(refusal.iter().chain(&partial).cloned());
        warnings.extend(shared_hosts::warnings(context, config, &gateway_namespaces));
    } else if context.stored.is_some() {
        let why = "Kontiki no longer serves this route, because no Gateway of its classes accepts it";
        warnings.push((NO_LONGER_SERVED, why.to_owned()));
    }

    let problems = [refusal, compiler.unresolved, partial];

    ConfigPlan {
        config,
        status: plan::status_by_parent(context, route, ["parents", "parentRef"], parents, problems),
        warnings,
        ..ConfigPlan::default()
    }
}

impl AttachedRoute<'_> {
    fn open(&self, compiler: &mut RuleCompiler<'_>) -> Result<CompiledConfig, PlanProblem> {
        let given = items(&self.route.spec["rules"]);
        let mut budget = ConfigBudget::default();
        let mut routes = Vec::new();

        // The status of a route without listeners still says what is wrong with its rules.
        let detached = BTreeMap::from([(BackendAccess::default(), BTreeSet::new())]);
        let groups = if self.listeners.is_empty() {
            &detached
        } else {
            &self.listeners
        };

        for (access, listeners) in groups {
            let mut route = RouteConfig::default();
            compiler.access = access.clone();

            for (position, rule) in given.iter().enumerate() {
                route.rules.push(budget.take(compiler.rule(position, rule))?);
            }

            route.places = self.places(listeners.iter(), &mut budget)?;
            routes.push(route);
        }

        self.admitted(self.config(routes))
    }

    /// Closes as little as fits: the matches of the route, else its hosts, else its listeners.
    fn closed(&self) -> CompiledConfig {
        let listeners = || self.listeners.values().flatten();

        let closing = |places: RoutePlaces, matches| {
            self.config(vec![RouteConfig {
                places,
                rules: vec![RouteRule::closed(matches)],
                client_auth: None,
            }])
        };

        if let Ok(places) = self.places(listeners(), &mut ConfigBudget::default()) {
            let given = items(&self.route.spec["rules"]).iter();
            let own = given.flat_map(|rule| matches::of_rule(rule).0);

            for matches in [
                own.map(matches::without_patterns).collect(),
                vec![matches::everything()],
            ] {
                if let Ok(config) = self.admitted(closing(places.clone(), matches)) {
                    return config;
                }
            }
        }

        let whole = |count: usize| {
            let places = listeners()
                .take(count)
                .map(|listener| (listener.clone(), EVERY_HOST.to_owned()));
            closing(places.collect(), vec![matches::everything()])
        };

        self.admitted(whole(usize::MAX))
            .unwrap_or_else(|_| whole(FREE_LISTENERS_MAX))
    }

    fn places<'l>(
        &self,
        listeners: impl Iterator<Item = &'l ListenerConfig>,
        budget: &mut ConfigBudget,
    ) -> Result<RoutePlaces, PlanProblem> {
        let mut places = Vec::new();

        for listener in listeners {
            for host in attach::hosts(self.route, &listener.host) {
                places.push(budget.take((listener.clone(), host.to_owned()))?);
            }
        }

        Ok(places)
    }

    fn config(&self, routes: Vec<RouteConfig>) -> CompiledConfig {
        let mut config = CompiledConfig::of(self.route);
        let places = routes.iter().flat_map(|route| &route.places);
        let places = places.map(|(listener, host)| (listener, host.as_str()));
        config.shared_hosts = shared_hosts::claim(self.context, (self.kind, self.route), places);

        match self.kind {
            PlanInputKind::HttpRoute | PlanInputKind::GrpcRoute => config.routes = routes,
            _ => config.streams = routes,
        }

        config
    }

    fn admitted(&self, config: CompiledConfig) -> Result<CompiledConfig, PlanProblem> {
        if config.matches() == 0 {
            return Ok(config);
        }

        shares::admitted(self.context, budget::checked(config)?)
    }
}
