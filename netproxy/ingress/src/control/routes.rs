//! Plans HTTPRoutes and GRPCRoutes. A route that asks for something unsupported is refused as a whole, because a filter that is
//! skipped could be one that protects a backend.

use json_tree::{Value, json};
use netproxy::views::{Object, items, text};
use serde::de::DeserializeOwned;

use super::attach;
use super::budget::{self, Budget};
use super::context::{Kind, PlanContext, target};
use super::plan::{self, CONTROLLER, Plan, Problem, condition};
use crate::config::{Backend, CompiledConfig, Match, Pair, PathKind, Route, Rule};

pub fn route(context: &PlanContext<'_>, kind: Kind, route: &Object) -> Plan {
    let mut unresolved = None;
    let mut resolve = |reference: &Value| {
        let found = backend(context, (kind, route), reference).unwrap_or_else(|problem| {
            unresolved.get_or_insert(problem);
            Backend::default()
        });
        let weight = reference["weight"].as_u64().and_then(|weight| weight.try_into().ok()).unwrap_or(1);
        Backend { weight, is_http2: found.is_http2 || kind == Kind::GrpcRoute, ..found }
    };
    let mut budget = Budget::default();
    let rules: Result<Vec<Rule>, Problem> =
        items(&route.spec["rules"]).iter().map(|given| budget.take(rule(given, &mut resolve)?)).collect();
    let (mut places, mut parents) = (Ok(Vec::new()), Vec::new());
    for parent in attach::parents(route) {
        let gateway = context.get(Kind::Gateway, &target(parent, route));
        let Some(gateway) = gateway.filter(|gateway| attach::is_ours(context, gateway)) else { continue };
        let attached = attach::attach(context, &gateway, (kind, route), parent);
        for listener in attached.iter().flatten() {
            places = places.and_then(|mut places| {
                let compiled = attach::compiled(&gateway, listener);
                for host in attach::hosts(route, listener) {
                    places.push(budget.take((compiled.clone(), host.to_owned()))?);
                }
                Ok(places)
            });
        }
        parents.push((parent, attached.err()));
    }
    // A route that has become too large loses its configuration, which may rely on a ReferenceGrant that no longer exists.
    let config = rules.and_then(|rules| {
        budget::checked(CompiledConfig {
            routes: vec![Route { places: places?, rules }],
            ..CompiledConfig::of(route)
        })
    });
    let refusal = config.as_ref().err().map(|(_, why)| ("UnsupportedValue", why.clone()));
    let status = status(context, route, parents, [refusal, unresolved]);
    Plan {
        config: config.ok().filter(|config| !config.routes[0].places.is_empty()),
        status,
        ..Plan::default()
    }
}

/// The status of a route, or null if it has it already. Each parent comes with the reason why the route is not attached to it.
fn status(
    context: &PlanContext<'_>,
    route: &Object,
    parents: Vec<(&Value, Option<Problem>)>,
    [refusal, unresolved]: [Option<Problem>; 2],
) -> Value {
    let (old, mut own) = (items(&route.status["parents"]), Vec::new());
    for (parent, detached) in parents {
        let is_same =
            |status: &&Value| status["controllerName"] == CONTROLLER && status["parentRef"] == *parent;
        let before = (route, old.iter().find(is_same).unwrap_or(&Value::Null));
        let conditions = [
            condition(context, before, "Accepted", detached.as_ref().or(refusal.as_ref())),
            condition(context, before, "ResolvedRefs", unresolved.as_ref()),
        ];
        own.push(json!({"parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions}));
    }
    // Other controllers have their own entries, and may sort the list.
    let (ours, others): (Vec<Value>, Vec<Value>) =
        old.iter().cloned().partition(|status| status["controllerName"] == CONTROLLER);
    let is_shown = ours.len() == own.len() && own.iter().all(|status| ours.contains(status));
    let parents = [others, own].concat();
    if is_shown { Value::Null } else { json!({"parents": parents}) }
}

fn backend(context: &PlanContext<'_>, from: (Kind, &Object), reference: &Value) -> Result<Backend, Problem> {
    if reference["group"] != "" || reference["kind"] != "Service" {
        return Err(("InvalidKind", "only a Service can be a backend".to_owned()));
    }
    let key = target(reference, from.1);
    plan::permitted(context, from, ("Service", &key))?;
    plan::backend(context, &key, &reference["port"])
}

fn unsupported(what: impl std::fmt::Display) -> Problem {
    ("UnsupportedValue", format!("not supported: {what}"))
}

fn read<T: DeserializeOwned>(value: &Value) -> Result<T, Problem> {
    serde_json::from_slice(value.to_string().as_bytes()).map_err(unsupported)
}

fn rule(given: &Value, resolve: &mut dyn FnMut(&Value) -> Backend) -> Result<Rule, Problem> {
    let references = items(&given["backendRefs"]);
    if references.iter().any(|reference| !items(&reference["filters"]).is_empty()) {
        return Err(unsupported("filters of a backend"));
    }
    let matches = match items(&given["matches"]) {
        [] => &[Value::Null],
        matches => matches,
    };
    let timeouts = ["request", "backendRequest"]
        .into_iter()
        .filter_map(|name| text(&given["timeouts"][name]).parse::<jiff::SignedDuration>().ok());
    let mut rule = Rule {
        matches: matches.iter().map(matched).collect::<Result<_, _>>()?,
        backends: references.iter().map(resolve).collect(),
        timeout_ms: timeouts
            .filter_map(|timeout| u64::try_from(timeout.as_millis()).ok())
            .min_by_key(|ms| (*ms == 0, *ms)),
        ..Rule::default()
    };
    for filter in items(&given["filters"]) {
        match text(&filter["type"]) {
            "RequestHeaderModifier" => rule.request_headers = read(&filter["requestHeaderModifier"])?,
            "ResponseHeaderModifier" => rule.response_headers = read(&filter["responseHeaderModifier"])?,
            "RequestRedirect" => rule.redirect = read(&filter["requestRedirect"])?,
            "URLRewrite" => rule.rewrite = read(&filter["urlRewrite"])?,
            other => return Err(unsupported(format_args!("the filter {other}"))),
        }
    }
    for Pair { name, value } in [&rule.request_headers, &rule.response_headers]
        .iter()
        .flat_map(|edits| edits.set.iter().chain(&edits.add))
    {
        let frames_body = ["content-length", "transfer-encoding"].contains(&name.to_lowercase().as_str());
        if frames_body || http::HeaderValue::from_str(value).is_err() {
            return Err(unsupported(format_args!("this value of the header {name}")));
        }
    }
    Ok(rule)
}

/// In an HTTPRoute `method` is a string, and in a GRPCRoute an object that stands for a path.
fn matched(given: &Value) -> Result<Match, Problem> {
    let (path, method, headers, query) =
        (&given["path"], &given["method"], items(&given["headers"]), items(&given["queryParams"]));
    if headers.iter().chain(query).chain([path, method]).any(|part| part["type"] == "RegularExpression") {
        return Err(unsupported("regular expressions"));
    }
    let (kind, path) = match (method["service"].as_str(), method["method"].as_str()) {
        (Some(service), Some(method)) => (PathKind::Exact, format!("/{service}/{method}")),
        (Some(service), None) => (PathKind::Prefix, format!("/{service}")),
        (None, Some(method)) => (PathKind::Suffix, format!("/{method}")),
        (None, None) if path["type"] == "Exact" => (PathKind::Exact, text(&path["value"]).to_owned()),
        (None, None) => (PathKind::Prefix, text(&path["value"]).trim_end_matches('/').to_owned()),
    };
    let pairs = |given: &[Value]| given.iter().map(read).collect::<Result<_, _>>();
    Ok(Match {
        kind,
        path,
        method: method.as_str().map(str::to_owned),
        headers: pairs(headers)?,
        query: pairs(query)?,
    })
}
