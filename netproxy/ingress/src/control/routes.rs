//! Plans the routes of the Gateway API. What cannot be served as its author meant is closed: its requests get an error. Leaving it
//! out would give them to a wider rule, without the filter that may protect the backend.

mod filters;
mod matches;
mod rules;

use std::collections::BTreeSet;

use netproxy::views::{UntypedObject, items};

use super::budget::{self, ConfigBudget};
use super::context::{PlanContext, PlanInputKind, target};
use super::plan::{self, ConfigPlan, PlanProblem};
use super::withdrawal::NO_LONGER_SERVED;
use super::{attach, shares};
use crate::config::{CompiledConfig, EVERY_HOST, ListenerConfig, RouteConfig, RouteRule};
use rules::RuleCompiler;

/// The listeners that a route closes although its namespace has no room left. They fit into the bytes that are not counted.
const FREE_LISTENERS_MAX: usize = 32;

type RoutePlaces = Vec<(ListenerConfig, String)>;

/// A route and the listeners that it is attached to.
struct AttachedRoute<'a> {
    context: &'a PlanContext<'a>,
    kind: PlanInputKind,
    route: &'a UntypedObject,
    listeners: BTreeSet<ListenerConfig>,
}

pub fn route(context: &PlanContext<'_>, kind: PlanInputKind, route: &UntypedObject) -> ConfigPlan {
    let mut listeners = BTreeSet::new();
    let mut parents = Vec::new();

    for parent in attach::parents(route) {
        let gateway = context.get(PlanInputKind::Gateway, &target(parent, route));

        let Some(gateway) = gateway.filter(|gateway| attach::is_ours(context, gateway)) else {
            continue;
        };

        let attached = attach::attach(context, &gateway, (kind, route), parent);
        listeners.extend(
            attached
                .iter()
                .flatten()
                .map(|listener| attach::compiled(&gateway, listener)),
        );
        parents.push((parent, attached.err()));
    }

    let attached = AttachedRoute {
        context,
        kind,
        route,
        listeners,
    };

    let mut compiler = RuleCompiler::new(context, kind, route);
    let mut refusal = None;
    let mut partial = None;

    // The earlier rules of a route that has become too large may lack a filter that it has now.
    let config = attached.open(&mut compiler).unwrap_or_else(|(_, why)| {
        refusal = Some(("UnsupportedValue", format!("all rules answer 503, because {why}")));
        attached.closed()
    });

    if let (None, Some((position, (reason, why)))) = (&refusal, compiler.closed.first_key_value()) {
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

    if config.is_some() {
        warnings.extend(refusal.iter().chain(&partial).cloned());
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
        let mut budget = ConfigBudget::default();
        let mut rules = Vec::new();

        for (position, given) in items(&self.route.spec["rules"]).iter().enumerate() {
            rules.push(budget.take(compiler.rule(position, given))?);
        }

        self.admitted(self.config(self.places(&mut budget)?, rules))
    }

    /// Closes as little as fits: the matches of the route, else its hosts, else its listeners.
    fn closed(&self) -> CompiledConfig {
        let everything = || vec![RouteRule::closed(vec![matches::everything()])];

        if let Ok(places) = self.places(&mut ConfigBudget::default()) {
            let given = items(&self.route.spec["rules"]).iter();
            let own = given.flat_map(|rule| matches::of_rule(rule).0);
            let own = vec![RouteRule::closed(own.map(matches::without_patterns).collect())];

            for rules in [own, everything()] {
                if let Ok(config) = self.admitted(self.config(places.clone(), rules)) {
                    return config;
                }
            }
        }

        let whole = |count: usize| {
            let listeners = self.listeners.iter().take(count);
            let places = listeners.map(|listener| (listener.clone(), EVERY_HOST.to_owned()));
            self.config(places.collect(), everything())
        };

        self.admitted(whole(usize::MAX))
            .unwrap_or_else(|_| whole(FREE_LISTENERS_MAX))
    }

    fn places(&self, budget: &mut ConfigBudget) -> Result<RoutePlaces, PlanProblem> {
        let mut places = Vec::new();

        for listener in &self.listeners {
            for host in attach::hosts(self.route, &listener.host) {
                places.push(budget.take((listener.clone(), host.to_owned()))?);
            }
        }

        Ok(places)
    }

    fn config(&self, places: RoutePlaces, rules: Vec<RouteRule>) -> CompiledConfig {
        let mut config = CompiledConfig::of(self.route);

        let layer = match self.kind {
            PlanInputKind::HttpRoute | PlanInputKind::GrpcRoute => &mut config.routes,
            _ => &mut config.streams,
        };

        layer.push(RouteConfig {
            places,
            rules,
            client_auth: None,
        });

        config
    }

    fn admitted(&self, config: CompiledConfig) -> Result<CompiledConfig, PlanProblem> {
        if config.matches() == 0 {
            return Ok(config);
        }

        shares::admitted(self.context, budget::checked(config)?)
    }
}
