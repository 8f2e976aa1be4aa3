//! Plans HTTPRoutes, GRPCRoutes and TLSRoutes. A route that asks for something unsupported is refused as a whole, because a filter that is
//! skipped could be one that protects a backend.

use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};
use serde::de::DeserializeOwned;

use super::budget::{self, ConfigBudget};
use super::context::{PlanContext, PlanInputKind, target};
use super::plan::{self, ConfigPlan, PlanProblem};
use super::withdrawal::NO_LONGER_SERVED;
use super::{attach, backend_tls, shares};
use crate::config::{
    BackendConfig, CompiledConfig, Cors, Fraction, PathKind, RouteConfig, RouteMatch, RouteRule, ValueMatch,
};

pub fn route(context: &PlanContext<'_>, kind: PlanInputKind, route: &UntypedObject) -> ConfigPlan {
    let mut unresolved = None;

    let mut resolve = |reference: &Value| {
        let found = backend(context, (kind, route), reference).unwrap_or_else(|problem| {
            unresolved.get_or_insert(problem);
            BackendConfig::default()
        });

        let weight = reference["weight"]
            .as_u64()
            .and_then(|weight| weight.try_into().ok())
            .unwrap_or(1);

        BackendConfig {
            weight,
            is_http2: found.is_http2 || kind == PlanInputKind::GrpcRoute,
            ..found
        }
    };

    let mut budget = ConfigBudget::default();

    let rules: Result<Vec<RouteRule>, PlanProblem> = items(&route.spec["rules"])
        .iter()
        .map(|given| budget.take(rule(given, &mut resolve)?))
        .collect();

    let mut places = Ok(Vec::new());
    let mut parents = Vec::new();

    for parent in attach::parents(route) {
        let gateway = context.get(PlanInputKind::Gateway, &target(parent, route));

        let Some(gateway) = gateway.filter(|gateway| attach::is_ours(context, gateway)) else {
            continue;
        };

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
        let routes = vec![RouteConfig {
            places: places?,
            rules,
            client_auth: None,
        }];

        let config = CompiledConfig::of(route);

        budget::checked(match kind {
            PlanInputKind::TlsRoute => CompiledConfig {
                streams: routes,
                ..config
            },
            _ => CompiledConfig { routes, ..config },
        })
    });

    let config = config.and_then(|config| {
        if config.matches() > 0 {
            shares::admitted(context, config)
        } else {
            Ok(config)
        }
    });

    let refusal = config
        .as_ref()
        .err()
        .map(|(_, why)| ("UnsupportedValue", why.clone()));

    let status = plan::status_by_parent(
        context,
        route,
        ["parents", "parentRef"],
        parents,
        [refusal, unresolved],
    );

    let config = config.ok().filter(|config| config.matches() > 0);
    let why = "Kontiki no longer serves this route, because no Gateway of its classes accepts it";
    let warning = (config.is_none() && context.stored.is_some()).then(|| (NO_LONGER_SERVED, why.to_owned()));

    ConfigPlan {
        config,
        status,
        warnings: warning.into_iter().collect(),
        ..ConfigPlan::default()
    }
}

fn backend(
    context: &PlanContext<'_>,
    from: (PlanInputKind, &UntypedObject),
    reference: &Value,
) -> Result<BackendConfig, PlanProblem> {
    if reference["group"] != "" || reference["kind"] != "Service" {
        return Err(("InvalidKind", "only a Service can be a backend".to_owned()));
    }

    let key = target(reference, from.1);
    plan::permitted(context, from, ("Service", &key))?;
    let found = plan::backend(context, &key, &reference["port"])?;

    if from.0 == PlanInputKind::TlsRoute {
        return Ok(BackendConfig { tls: None, ..found });
    }

    match backend_tls::of_port(context, &key, &found.port) {
        Some(Ok(tls)) => Ok(BackendConfig {
            tls: Some(Box::new(tls)),
            ..found
        }),
        // The status of the policy says why.
        Some(Err(_)) => Ok(BackendConfig::default()),
        None if found.tls.is_some() => Err((
            "UnsupportedProtocol",
            format!("the port of the Service {key} needs TLS; create a BackendTLSPolicy for it"),
        )),
        None => Ok(found),
    }
}

fn unsupported(what: impl std::fmt::Display) -> PlanProblem {
    ("UnsupportedValue", format!("not supported: {what}"))
}

fn read<T: DeserializeOwned>(value: &Value) -> Result<T, PlanProblem> {
    serde_json::from_slice(value.to_string().as_bytes()).map_err(unsupported)
}

fn rule(given: &Value, resolve: &mut dyn FnMut(&Value) -> BackendConfig) -> Result<RouteRule, PlanProblem> {
    let references = items(&given["backendRefs"]);

    if references
        .iter()
        .any(|reference| !items(&reference["filters"]).is_empty())
    {
        return Err(unsupported("filters of a backend"));
    }

    let matches = match items(&given["matches"]) {
        [] => &[Value::Null],
        matches => matches,
    };

    let timeouts = ["request", "backendRequest"].into_iter().filter_map(|name| {
        text(&given["timeouts"][name])
            .parse::<jiff::SignedDuration>()
            .ok()
    });

    let mut rule = RouteRule {
        matches: matches.iter().map(matched).collect::<Result<_, _>>()?,
        backends: references.iter().map(&mut *resolve).collect(),
        timeout_ms: timeouts
            .filter_map(|timeout| u64::try_from(timeout.as_millis()).ok())
            .min_by_key(|ms| (*ms == 0, *ms)),
        ..RouteRule::default()
    };

    for filter in items(&given["filters"]) {
        match text(&filter["type"]) {
            "RequestHeaderModifier" => rule.request_headers = read(&filter["requestHeaderModifier"])?,
            "ResponseHeaderModifier" => rule.response_headers = read(&filter["responseHeaderModifier"])?,
            "RequestRedirect" => rule.redirect = read(&filter["requestRedirect"])?,
            "URLRewrite" => rule.rewrite = read(&filter["urlRewrite"])?,
            "CORS" => rule.cors = Some(Box::new(cors(&filter["cors"]))),
            "RequestMirror" => {
                let mirror = &filter["requestMirror"];
                rule.mirrors.push((resolve(&mirror["backendRef"]), share(mirror)));
            }
            other => return Err(unsupported(format_args!("the filter {other}"))),
        }
    }

    for ValueMatch { name, value, .. } in [&rule.request_headers, &rule.response_headers]
        .iter()
        .flat_map(|edits| edits.set.iter().chain(&edits.add))
    {
        let frames_body = ["content-length", "transfer-encoding"].contains(&name.to_lowercase().as_str());

        if frames_body || http::HeaderValue::from_str(value).is_err() {
            return Err(unsupported(format_args!("this value of the header {name}")));
        }
    }

    if rule.needs_this_version() {
        rule.withhold();
    }

    Ok(rule)
}

fn cors(given: &Value) -> Cors {
    let joined = |name: &str| {
        items(&given[name])
            .iter()
            .map(text)
            .collect::<Vec<_>>()
            .join(", ")
    };

    let origin = |origin: &Value| {
        let origin = text(origin).to_ascii_lowercase();

        let usual_port = if origin.starts_with("https:") {
            ":443"
        } else {
            ":80"
        };

        origin.strip_suffix(usual_port).unwrap_or(&origin).to_owned()
    };

    Cors {
        origins: items(&given["allowOrigins"]).iter().map(origin).collect(),
        methods: joined("allowMethods"),
        headers: joined("allowHeaders"),
        exposed: joined("exposeHeaders"),
        allows_credentials: given["allowCredentials"] == true,
        age_seconds: given["maxAge"].as_u64().unwrap_or(5),
        is_of_gateway: true,
    }
}

fn share(mirror: &Value) -> Fraction {
    let number = |value: &Value| value.as_u64().and_then(|number| u32::try_from(number).ok());
    let numerator = number(&mirror["fraction"]["numerator"]).or(number(&mirror["percent"]));

    (
        numerator.unwrap_or(100),
        number(&mirror["fraction"]["denominator"]).unwrap_or(100),
    )
}

/// A pattern that matches whole texts.
fn anchored(source: &str) -> Result<String, PlanProblem> {
    let whole = format!("^(?:{source})$");
    let checked = values::patterns::check(&whole);

    checked
        .map(|()| whole)
        .map_err(|error| unsupported(format_args!("the regular expression {source}: {error}")))
}

fn pair(given: &Value) -> Result<ValueMatch, PlanProblem> {
    let value = text(&given["value"]);
    let is_pattern = given["type"] == "RegularExpression";

    let value = if is_pattern {
        anchored(value)?
    } else {
        value.to_owned()
    };

    Ok(ValueMatch {
        name: text(&given["name"]).to_owned(),
        value,
        is_pattern,
    })
}

/// In an HTTPRoute `method` is a string, and in a GRPCRoute an object that stands for a path.
fn matched(given: &Value) -> Result<RouteMatch, PlanProblem> {
    let path = &given["path"];
    let method = &given["method"];
    let headers = items(&given["headers"]);
    let query = items(&given["queryParams"]);

    let source = match (text(&path["type"]), text(&method["type"])) {
        ("RegularExpression", _) => Some(text(&path["value"]).to_owned()),
        (_, "RegularExpression") => Some(
            ["service", "method"]
                .map(|part| format!("/(?:{})", method[part].as_str().unwrap_or("[^/]+")))
                .concat(),
        ),
        _ => None,
    };

    let (kind, path) = match (method["service"].as_str(), method["method"].as_str()) {
        _ if source.is_some() => (PathKind::Exact, String::new()),
        (Some(service), Some(method)) => (PathKind::Exact, format!("/{service}/{method}")),
        (Some(service), None) => (PathKind::Prefix, format!("/{service}")),
        (None, Some(method)) => (PathKind::Suffix, format!("/{method}")),
        (None, None) if path["type"] == "Exact" => (PathKind::Exact, text(&path["value"]).to_owned()),
        (None, None) => (
            PathKind::Prefix,
            text(&path["value"]).trim_end_matches('/').to_owned(),
        ),
    };

    let pairs = |given: &[Value]| given.iter().map(pair).collect::<Result<_, _>>();

    Ok(RouteMatch {
        kind,
        path,
        method: method.as_str().map(str::to_owned),
        headers: pairs(headers)?,
        query: pairs(query)?,
        pattern: source
            .map(|source| anchored(&source).map(|whole| (whole, source.len())))
            .transpose()?,
        is_partial: false,
    })
}
