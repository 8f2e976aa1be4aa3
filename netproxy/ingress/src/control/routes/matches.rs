//! Compiles the matches of a route. One that cannot be compiled is replaced by one that takes at least its requests, so that the
//! closed rule gets them and no wider rule does.

use json_tree::Value;
use netproxy::views::{items, text};

use crate::config::{PathKind, RouteMatch, ValueMatch};
use crate::control::fields::{check_known, unsupported};
use crate::control::plan::PlanProblem;

/// The matches of a rule, and the first reason why one of them is not exact.
pub fn of_rule(rule: &Value) -> (Vec<RouteMatch>, Option<PlanProblem>) {
    let given = match items(&rule["matches"]) {
        [] => &[Value::Null],
        given => given,
    };

    let mut problem = None;
    let matches = given.iter().map(|one| compiled(one, &mut problem)).collect();
    (matches, problem)
}

/// A match for all requests, which precedes all others.
pub fn everything() -> RouteMatch {
    RouteMatch {
        kind: PathKind::Prefix,
        pattern: Some((String::new(), 0)),
        is_widened: true,
        ..RouteMatch::default()
    }
}

/// A match that takes at least the same requests, and needs no compiled pattern.
pub fn without_patterns(mut wanted: RouteMatch) -> RouteMatch {
    if let Some((source, _)) = &mut wanted.pattern {
        source.clear();
    }

    for pair in wanted.headers.iter_mut().chain(&mut wanted.query) {
        if pair.is_pattern {
            pair.value.clear();
        }
    }

    wanted
}

fn compiled(given: &Value, problem: &mut Option<PlanProblem>) -> RouteMatch {
    let mut wanted = match path(given, problem) {
        Ok(wanted) => wanted,
        Err(unknown) => {
            problem.get_or_insert(unknown);
            return everything();
        }
    };

    let mut unknown = check_known(given, &["path", "method", "headers", "queryParams"]).err();
    wanted.method = given["method"].as_str().map(str::to_owned);

    for (field, pairs) in [
        ("headers", &mut wanted.headers),
        ("queryParams", &mut wanted.query),
    ] {
        for condition in items(&given[field]) {
            match pair(condition, problem) {
                Ok(pair) => pairs.push(pair),
                Err(why) => unknown = Some(why),
            }
        }
    }

    if let Some(unknown) = unknown {
        problem.get_or_insert(unknown);
        wanted.is_widened = true;
    }

    wanted
}

/// In an HTTPRoute `method` is a string, and in a GRPCRoute an object that stands for a path.
fn path(given: &Value, problem: &mut Option<PlanProblem>) -> Result<RouteMatch, PlanProblem> {
    let method = &given["method"];

    if method.is_object() {
        return grpc_path(method, problem);
    }

    check_known(&given["path"], &["type", "value"])?;
    let value = text(&given["path"]["value"]);

    match text(&given["path"]["type"]) {
        "Exact" => Ok(literal(PathKind::Exact, value.to_owned())),
        "" | "PathPrefix" => Ok(literal(PathKind::Prefix, value.trim_end_matches('/').to_owned())),
        "RegularExpression" => Ok(patterned(value, problem)),
        other => Err(unsupported(format_args!("paths of the type {other}"))),
    }
}

fn grpc_path(given: &Value, problem: &mut Option<PlanProblem>) -> Result<RouteMatch, PlanProblem> {
    check_known(given, &["type", "service", "method"])?;
    let parts = ["service", "method"].map(|part| given[part].as_str());

    match (text(&given["type"]), parts) {
        ("" | "Exact", [Some(service), Some(method)]) => {
            Ok(literal(PathKind::Exact, format!("/{service}/{method}")))
        }
        ("" | "Exact", [Some(service), None]) => Ok(literal(PathKind::Prefix, format!("/{service}"))),
        ("" | "Exact", [None, Some(method)]) => Ok(literal(PathKind::Suffix, format!("/{method}"))),
        ("" | "Exact", [None, None]) => Ok(literal(PathKind::Prefix, String::new())),
        ("RegularExpression", _) => {
            let segments = parts.map(|part| format!("/(?:{})", part.unwrap_or("[^/]+")));
            Ok(patterned(&segments.concat(), problem))
        }
        (other, _) => Err(unsupported(format_args!("methods of the type {other}"))),
    }
}

fn literal(kind: PathKind, path: String) -> RouteMatch {
    RouteMatch {
        kind,
        path,
        ..RouteMatch::default()
    }
}

fn patterned(source: &str, problem: &mut Option<PlanProblem>) -> RouteMatch {
    RouteMatch {
        pattern: Some((anchored(source, problem), source.len())),
        is_partial: true,
        ..literal(PathKind::Prefix, beginning(source).to_owned())
    }
}

/// The text with which each match of a pattern begins, in any dialect.
fn beginning(source: &str) -> &str {
    if source.contains('|') {
        return "";
    }

    let source = source.strip_prefix('^').unwrap_or(source);
    let is_special = |letter: char| !letter.is_ascii_alphanumeric() && !"/-_".contains(letter);
    let (plain, rest) = source.split_at(source.find(is_special).unwrap_or(source.len()));

    // A repetition can leave out the letter before it.
    if rest.starts_with(['?', '*', '{']) {
        &plain[..plain.len().saturating_sub(1)]
    } else {
        plain
    }
}

/// A pattern that matches whole texts. An invalid one becomes the empty one, which matches all.
fn anchored(source: &str, problem: &mut Option<PlanProblem>) -> String {
    let whole = format!("^(?:{source})$");

    match values::patterns::check(&whole) {
        Ok(()) => whole,
        Err(error) => {
            problem.get_or_insert(unsupported(format_args!(
                "the regular expression {source:.200}: {error}"
            )));
            String::new()
        }
    }
}

fn pair(given: &Value, problem: &mut Option<PlanProblem>) -> Result<ValueMatch, PlanProblem> {
    check_known(given, &["type", "name", "value"])?;
    let value = text(&given["value"]);

    let (value, is_pattern) = match text(&given["type"]) {
        "" | "Exact" => (value.to_owned(), false),
        "RegularExpression" => (anchored(value, problem), true),
        other => return Err(unsupported(format_args!("matches of the type {other}"))),
    };

    Ok(ValueMatch {
        name: text(&given["name"]).to_owned(),
        value,
        is_pattern,
    })
}
