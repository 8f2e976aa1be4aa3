//! Compiles the filters of rules and backends. None is ever skipped.

use std::collections::BTreeSet;

use json_tree::Value;
use netproxy::views::{items, text};
use serde::de::DeserializeOwned;

use crate::config::{BackendConfig, Cors, Fraction, HeaderEdits, RouteRule, UrlChange, ValueMatch};
use crate::control::fields::{check_known, unsupported};
use crate::control::plan::PlanProblem;

const EDITS: &[&str] = &["set", "add", "remove"];

/// The supported filters: the type, the field with its settings, and the fields of these.
const FILTERS: [(&str, &str, &[&str]); 6] = [
    ("RequestHeaderModifier", "requestHeaderModifier", EDITS),
    ("ResponseHeaderModifier", "responseHeaderModifier", EDITS),
    (
        "RequestRedirect",
        "requestRedirect",
        &["scheme", "hostname", "port", "path", "statusCode"],
    ),
    ("URLRewrite", "urlRewrite", &["hostname", "path"]),
    (
        "RequestMirror",
        "requestMirror",
        &["backendRef", "percent", "fraction"],
    ),
    (
        "CORS",
        "cors",
        &[
            "allowOrigins",
            "allowMethods",
            "allowHeaders",
            "exposeHeaders",
            "allowCredentials",
            "maxAge",
        ],
    ),
];

pub fn add_to_rule(
    rule: &mut RouteRule,
    given: &Value,
    mut resolve: impl FnMut(&Value) -> BackendConfig,
) -> Result<(), PlanProblem> {
    for (kind, settings) in checked(given)? {
        match kind {
            "RequestHeaderModifier" => rule.request_headers = edits(settings)?,
            "ResponseHeaderModifier" => rule.response_headers = edits(settings)?,
            "RequestRedirect" => rule.redirect = Some(url_change(settings)?),
            "URLRewrite" => rule.rewrite = Some(url_change(settings)?),
            "CORS" => rule.cors = Some(Box::new(cors(settings))),
            "RequestMirror" => rule
                .mirrors
                .push((resolve(&settings["backendRef"]), share(settings))),
            other => return Err(unsupported(format_args!("the filter {other}"))),
        }
    }

    Ok(())
}

pub fn add_to_backend(backend: &mut BackendConfig, given: &Value) -> Result<(), PlanProblem> {
    for (kind, settings) in checked(given)? {
        match kind {
            "RequestHeaderModifier" => backend.request_headers = Some(Box::new(edits(settings)?)),
            "ResponseHeaderModifier" => backend.response_headers = Some(Box::new(edits(settings)?)),
            other => return Err(unsupported(format_args!("the filter {other} on a backend"))),
        }
    }

    Ok(())
}

/// The type and the settings of each filter of a rule or a backend.
fn checked(holder: &Value) -> Result<Vec<(&str, &Value)>, PlanProblem> {
    let mut filters = Vec::new();
    let mut seen = BTreeSet::new();

    for filter in items(&holder["filters"]) {
        let kind = text(&filter["type"]);

        let Some((_, field, known)) = FILTERS.into_iter().find(|(name, ..)| *name == kind) else {
            return Err(unsupported(format_args!("the filter {kind}")));
        };

        check_known(filter, &["type", field])?;
        check_known(&filter[field], known)?;

        if filter[field].is_null() {
            return Err(unsupported(format_args!("the filter {kind} without {field}")));
        }

        if !seen.insert(kind) && kind != "RequestMirror" {
            return Err(unsupported(format_args!("a second filter {kind}")));
        }

        filters.push((kind, &filter[field]));
    }

    Ok(filters)
}

fn read<T: DeserializeOwned>(value: &Value) -> Result<T, PlanProblem> {
    serde_json::from_slice(value.to_string().as_bytes()).map_err(unsupported)
}

fn edits(given: &Value) -> Result<HeaderEdits, PlanProblem> {
    for pair in items(&given["set"]).iter().chain(items(&given["add"])) {
        check_known(pair, &["name", "value"])?;
    }

    let edits: HeaderEdits = read(given)?;

    for ValueMatch { name, value, .. } in edits.set.iter().chain(&edits.add) {
        let frames_body = ["content-length", "transfer-encoding"].contains(&name.to_lowercase().as_str());

        if frames_body
            || http::HeaderName::try_from(name).is_err()
            || http::HeaderValue::from_str(value).is_err()
        {
            return Err(unsupported(format_args!("this value of the header {name}")));
        }
    }

    Ok(edits)
}

fn url_change(given: &Value) -> Result<UrlChange, PlanProblem> {
    let path = &given["path"];
    check_known(path, &["type", "replaceFullPath", "replacePrefixMatch"])?;

    match text(&path["type"]) {
        "" | "ReplaceFullPath" | "ReplacePrefixMatch" => read(given),
        other => Err(unsupported(format_args!(
            "changes of the path of the type {other}"
        ))),
    }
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
