//! Checks an applied configuration against its schema: unknown fields, wrong types and duplicate items.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::super::element;
use schema::ListKind;
use schema::Tree;
use schema::budget::{self, Budget, DOCUMENT, FINDINGS_MAX};
use schema::{List, Schema, Shape};

type Finding = (String, String);

struct Findings {
    list: Vec<Finding>,
    identities: Budget,
}

pub(super) fn check(schema: &Schema, config: &Tree) -> Result<(), String> {
    let mut findings = Findings { list: Vec::new(), identities: Budget::new(DOCUMENT) };
    value(schema, config, "", &mut findings);
    findings
        .identities
        .spend(0, 0)
        .map_err(|excess| format!("the keys of its list items, with their defaults, have {excess}"))?;
    let line =
        |(path, text): &Finding| if path.is_empty() { text.clone() } else { format!("{path}: {text}") };
    match findings.list.as_slice() {
        [] => Ok(()),
        [one] => Err(line(one)),
        many => {
            let lines: Vec<String> = many.iter().map(|finding| format!("  {}", line(finding))).collect();
            Err(format!("errors:\n{}", lines.join("\n")))
        }
    }
}

fn value(schema: &Schema, tree: &Tree, path: &str, findings: &mut Findings) {
    if tree.is_null() || findings.list.len() >= FINDINGS_MAX || findings.identities.spend(0, 0).is_err() {
        return;
    }
    let wrong = match (&schema.shape, tree) {
        (Shape::Any | Shape::Embedded, _)
        | (Shape::String | Shape::Bytes, Tree::String(_))
        | (Shape::Boolean, Tree::Bool(_))
        | (Shape::Integer { .. } | Shape::Number, Tree::Number(_)) => return,
        (
            Shape::IntOrString | Shape::Quantity | Shape::Time | Shape::MicroTime,
            Tree::Number(_) | Tree::String(_) | Tree::Bool(_),
        ) => return,
        (Shape::Either { object, .. }, Tree::Object(_)) => return value(object, tree, path, findings),
        (Shape::Either { other, .. }, _) => return value(other, tree, path, findings),
        (Shape::Struct(_) | Shape::Map(_), Tree::Object(_)) => return members(schema, tree, path, findings),
        (Shape::List(list), Tree::Array(items)) => return list_items(list, items, path, findings),
        (Shape::String | Shape::Bytes, _) => {
            format!("expected string, got &value.valueUnstructured{{Value:{}}}", go_syntax(tree))
        }
        (Shape::Boolean, _) => format!("expected boolean, got &{{{}}}", go_value(tree)),
        (Shape::Integer { .. } | Shape::Number, _) => {
            format!("expected numeric (int or float), got {}", go_type(tree))
        }
        (Shape::IntOrString | Shape::Quantity | Shape::Time | Shape::MicroTime, _) => {
            format!("expected any scalar, got &{{{}}}", go_value(tree))
        }
        (Shape::Struct(_) | Shape::Map(_), _) => format!("expected map, got &{{{}}}", go_value(tree)),
        (Shape::List(_), _) => format!("expected list, got &{{{}}}", go_value(tree)),
    };
    findings.list.push((path.to_owned(), wrong));
}

fn members(schema: &Schema, tree: &Tree, path: &str, findings: &mut Findings) {
    for (key, member) in tree.as_object().into_iter().flatten() {
        let path = budget::path(format!("{path}.{key}"));
        match &schema.shape {
            Shape::Map(map) => value(&map.value, member, &path, findings),
            Shape::Struct(inner) => match inner.field(key) {
                Some(field) => value(&field.child, member, &path, findings),
                // An object without properties has a free form. Its content is pruned later.
                None if inner.preserve_unknown || inner.fields.is_empty() => {}
                None => {
                    findings.list.push((path, "field not declared in schema".to_owned()));
                    return;
                }
            },
            _ => {}
        }
    }
}

fn list_items(list: &List, items: &[Tree], path: &str, findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for (index, item) in items.iter().enumerate() {
        let place = match (&list.kind, element::item(list, item)) {
            (ListKind::Atomic, _) => format!("[{index}]"),
            (kind, None) => {
                findings
                    .list
                    .push((path.to_owned(), format!("element {index}: {}", no_identity(kind, item))));
                return;
            }
            (_, Some(name)) if findings.identities.spend(0, name.len()).is_err() => return,
            (_, Some(name)) => {
                let shown = element::describe(&name);
                if !seen.insert(name) && findings.list.len() < FINDINGS_MAX {
                    findings.list.push((path.to_owned(), format!("duplicate entries for key {shown}")));
                }
                shown
            }
        };
        value(&list.item, item, &budget::path(format!("{path}{place}")), findings);
    }
}

fn no_identity(kind: &ListKind, item: &Tree) -> String {
    match (kind, item) {
        (ListKind::Map(_), Tree::Null) => "associative list with keys may not have a null element".to_owned(),
        (ListKind::Map(keys), Tree::Object(_)) => {
            let keys: Vec<String> = keys.iter().map(|key| schema::go::quote(key)).collect();
            format!(
                "associative list with keys has an element that omits all key fields [{}] (and doesn't have default values for any key fields)",
                keys.join(" ")
            )
        }
        (ListKind::Map(_), _) => "associative list with keys may not have non-map elements".to_owned(),
        (_, Tree::Object(_)) => "associative list without keys has an element that's a map type".to_owned(),
        (_, Tree::Array(_)) => "not supported: associative list with lists as elements".to_owned(),
        _ => "associative list without keys has an element that's an explicit null".to_owned(),
    }
}

fn go_type(tree: &Tree) -> &'static str {
    match tree {
        Tree::Null => "<nil>",
        Tree::Bool(_) => "bool",
        Tree::Number(_) => "float64",
        Tree::String(_) => "string",
        Tree::Array(_) => "[]interface {}",
        Tree::Object(_) => "map[string]interface {}",
    }
}

fn go_value(tree: &Tree) -> String {
    match tree {
        Tree::Null => "<nil>".to_owned(),
        Tree::Bool(flag) => flag.to_string(),
        Tree::Number(number) => go_float(number.as_f64().unwrap_or_default()),
        Tree::String(text) => text.clone(),
        Tree::Array(items) => {
            format!("[{}]", items.iter().map(go_value).collect::<Vec<_>>().join(" "))
        }
        Tree::Object(object) => {
            let pairs: Vec<String> =
                object.iter().map(|(key, value)| format!("{key}:{}", go_value(value))).collect();
            format!("map[{}]", pairs.join(" "))
        }
    }
}

fn go_syntax(tree: &Tree) -> String {
    match tree {
        Tree::Null => "interface {}(nil)".to_owned(),
        Tree::String(text) => schema::go::quote(text),
        Tree::Array(items) => {
            format!("[]interface {{}}{{{}}}", items.iter().map(go_syntax).collect::<Vec<_>>().join(", "))
        }
        Tree::Object(object) => {
            let pairs: Vec<String> = object
                .iter()
                .map(|(key, value)| format!("{}:{}", schema::go::quote(key), go_syntax(value)))
                .collect();
            format!("map[string]interface {{}}{{{}}}", pairs.join(", "))
        }
        other => go_value(other),
    }
}

fn go_float(number: f64) -> String {
    let short = format!("{number:e}");
    let (digits, exponent) = short.split_once('e').unwrap_or((&short, "0"));
    let exponent: i32 = exponent.parse().unwrap_or_default();
    if (-4..6).contains(&exponent) {
        return number.to_string();
    }
    let mut out = digits.to_owned();
    let sign = if exponent < 0 { '-' } else { '+' };
    write!(out, "e{sign}{:02}", exponent.abs()).expect("a string takes any text");
    out
}
