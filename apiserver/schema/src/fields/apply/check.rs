//! Checks an applied configuration against its schema: unknown fields, wrong types and duplicate items.
//!
//! Upstream: `sigs.k8s.io/structured-merge-diff/v6/typed`.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::super::element;
use crate::Tree;
use crate::budget::{self, DOCUMENT, FINDINGS_MAX, TreeBudget};
use crate::list_kind::ListKind;
use crate::node::{ListSchema, Schema, SchemaShape};

/// An error: the path and the message.
type ConfigViolation = (String, String);

struct ConfigViolations {
    list: Vec<ConfigViolation>,
    /// The identities of list items. They become a part of managedFields, and each can repeat the default of a key.
    identities: TreeBudget,
}

/// The place of a value. It becomes text only for an error.
struct ConfigPath<'a> {
    /// The place above, and the step from there. The root has none.
    way: Option<(&'a ConfigPath<'a>, ConfigPathStep<'a>)>,
    text: OnceCell<String>,
}

#[derive(Clone, Copy)]
enum ConfigPathStep<'a> {
    Key(&'a str),
    Index(usize),
    Element(&'a str),
}

impl<'a> ConfigPath<'a> {
    fn below(&'a self, step: ConfigPathStep<'a>) -> Self {
        Self {
            way: Some((self, step)),
            text: OnceCell::new(),
        }
    }

    fn text(&self) -> String {
        let Some((above, step)) = self.way else {
            return String::new();
        };

        let text = self.text.get_or_init(|| {
            let above = above.text();

            budget::path(match step {
                ConfigPathStep::Key(key) => format!("{above}.{key}"),
                ConfigPathStep::Index(index) => format!("{above}[{index}]"),
                ConfigPathStep::Element(name) => above + &element::describe(name),
            })
        });

        text.clone()
    }
}

/// Checks a configuration. The error has upstream's message.
pub(super) fn check(schema: &Schema, config: &Tree) -> Result<(), String> {
    let mut findings = ConfigViolations {
        list: Vec::new(),
        identities: TreeBudget::new(DOCUMENT),
    };

    value(
        schema,
        config,
        &ConfigPath {
            way: None,
            text: OnceCell::new(),
        },
        &mut findings,
    );

    findings
        .identities
        .spend(0, 0)
        .map_err(|excess| format!("the keys of its list items, with their defaults, have {excess}"))?;

    let line = |(path, text): &ConfigViolation| {
        if path.is_empty() {
            text.clone()
        } else {
            format!("{path}: {text}")
        }
    };

    match findings.list.as_slice() {
        [] => Ok(()),
        [one] => Err(line(one)),
        many => {
            let lines: Vec<String> = many
                .iter()
                .map(|finding| format!("  {}", line(finding)))
                .collect();

            Err(format!("errors:\n{}", lines.join("\n")))
        }
    }
}

fn value(schema: &Schema, tree: &Tree, path: &ConfigPath<'_>, findings: &mut ConfigViolations) {
    if tree.is_null() || findings.list.len() >= FINDINGS_MAX || findings.identities.spend(0, 0).is_err() {
        return;
    }

    let wrong = match (&schema.shape, tree) {
        (SchemaShape::Any | SchemaShape::Embedded, _)
        | (SchemaShape::String | SchemaShape::Bytes, Tree::String(_))
        | (SchemaShape::Boolean, Tree::Bool(_))
        | (SchemaShape::Integer { .. } | SchemaShape::Number, Tree::Number(_)) => return,
        (
            SchemaShape::IntOrString | SchemaShape::Quantity | SchemaShape::Time | SchemaShape::MicroTime,
            Tree::Number(_) | Tree::String(_) | Tree::Bool(_),
        ) => return,
        // Upstream publishes no type for these parts of a CRD, such as `items`. Their unknown fields are dropped later.
        (SchemaShape::Either { .. }, _) => return,
        (SchemaShape::Struct(_) | SchemaShape::Map(_), Tree::Object(_)) => {
            return members(schema, tree, path, findings);
        }
        (SchemaShape::List(list), Tree::Array(items)) => return list_items(list, items, path, findings),
        (SchemaShape::String | SchemaShape::Bytes, _) => {
            format!(
                "expected string, got &value.valueUnstructured{{Value:{}}}",
                go_syntax(tree)
            )
        }
        (SchemaShape::Boolean, _) => format!("expected boolean, got &{{{}}}", go_value(tree)),
        (SchemaShape::Integer { .. } | SchemaShape::Number, _) => {
            format!("expected numeric (int or float), got {}", go_type(tree))
        }
        (
            SchemaShape::IntOrString | SchemaShape::Quantity | SchemaShape::Time | SchemaShape::MicroTime,
            _,
        ) => {
            format!("expected any scalar, got &{{{}}}", go_value(tree))
        }
        (SchemaShape::Struct(_) | SchemaShape::Map(_), _) => {
            format!("expected map, got &{{{}}}", go_value(tree))
        }
        (SchemaShape::List(_), _) => format!("expected list, got &{{{}}}", go_value(tree)),
    };

    findings.list.push((path.text(), wrong));
}

/// Checks the members of an object. It stops at the first unknown field, as upstream does.
fn members(schema: &Schema, tree: &Tree, path: &ConfigPath<'_>, findings: &mut ConfigViolations) {
    for (key, member) in tree.as_object().into_iter().flatten() {
        let path = path.below(ConfigPathStep::Key(key));

        match &schema.shape {
            SchemaShape::Map(map) => value(&map.value, member, &path, findings),
            SchemaShape::Struct(inner) => match inner.field(key) {
                Some(field) => value(&field.child, member, &path, findings),
                // An object without properties has a free form. Its content is pruned later.
                None if inner.preserve_unknown || inner.fields.is_empty() => {}
                None => {
                    findings
                        .list
                        .push((path.text(), "field not declared in schema".to_owned()));

                    return;
                }
            },
            _ => {}
        }
    }
}

fn list_items(list: &ListSchema, items: &[Tree], path: &ConfigPath<'_>, findings: &mut ConfigViolations) {
    let mut seen = BTreeSet::new();

    for (index, item) in items.iter().enumerate() {
        if list.kind == ListKind::Atomic {
            value(
                &list.item,
                item,
                &path.below(ConfigPathStep::Index(index)),
                findings,
            );

            continue;
        }

        let Some(name) = element::item(list, item) else {
            findings.list.push((
                path.text(),
                format!("element {index}: {}", no_identity(&list.kind, item)),
            ));

            return;
        };

        if findings.identities.spend(0, name.len()).is_err() {
            return;
        }

        if seen.contains(&name) && findings.list.len() < FINDINGS_MAX {
            findings.list.push((
                path.text(),
                format!("duplicate entries for key {}", element::describe(&name)),
            ));
        }

        value(
            &list.item,
            item,
            &path.below(ConfigPathStep::Element(&name)),
            findings,
        );

        if index + 1 < items.len() {
            seen.insert(name);
        }
    }
}

/// Returns the reason why an item has no identity.
fn no_identity(kind: &ListKind, item: &Tree) -> String {
    match (kind, item) {
        (ListKind::Map(_), Tree::Null) => "associative list with keys may not have a null element".to_owned(),
        (ListKind::Map(keys), Tree::Object(_)) => {
            let keys: Vec<String> = keys.iter().map(|key| crate::go::quote(key)).collect();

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

/// Formats a value like Go's `%v`.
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
            let pairs: Vec<String> = object
                .iter()
                .map(|(key, value)| format!("{key}:{}", go_value(value)))
                .collect();

            format!("map[{}]", pairs.join(" "))
        }
    }
}

/// Formats a value like Go's `%#v`.
fn go_syntax(tree: &Tree) -> String {
    match tree {
        Tree::Null => "interface {}(nil)".to_owned(),
        Tree::String(text) => crate::go::quote(text),
        Tree::Array(items) => {
            format!(
                "[]interface {{}}{{{}}}",
                items.iter().map(go_syntax).collect::<Vec<_>>().join(", ")
            )
        }
        Tree::Object(object) => {
            let pairs: Vec<String> = object
                .iter()
                .map(|(key, value)| format!("{}:{}", crate::go::quote(key), go_syntax(value)))
                .collect();

            format!("map[string]interface {{}}{{{}}}", pairs.join(", "))
        }
        other => go_value(other),
    }
}

/// Formats a number like a double in Go, in the shortest form. All numbers of a configuration are doubles in Go.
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

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn wrong(kind: (&str, &str), config: Tree, expected: &str) {
        let schema = crate::kind(kind.0, "v1", kind.1).expect("a built-in kind");
        assert_eq!(check(schema, &config).unwrap_err(), expected, "{config}");
    }

    #[test]
    fn messages_are_those_of_upstream() {
        let map = ("", "ConfigMap");

        wrong(
            map,
            json!({"foo": {"a": 1}}),
            ".foo: field not declared in schema",
        );

        wrong(map, json!({"data": ["a"]}), ".data: expected map, got &{[a]}");

        wrong(
            map,
            json!({"data": {"a": 5}}),
            ".data.a: expected string, got &value.valueUnstructured{Value:5}",
        );

        wrong(
            map,
            json!({"immutable": "x"}),
            ".immutable: expected boolean, got &{x}",
        );

        wrong(
            ("apps", "Deployment"),
            json!({"spec": {"replicas": "x"}}),
            ".spec.replicas: expected numeric (int or float), got string",
        );

        let containers = |items: Tree| json!({"spec": {"containers": items}});

        wrong(
            ("", "Pod"),
            containers(json!([{"name": "a"}, {"name": "a"}])),
            ".spec.containers: duplicate entries for key [name=\"a\"]",
        );

        wrong(
            ("", "Pod"),
            containers(json!([{"name": "a", "x": 1}, {"name": "b", "image": true}])),
            "errors:\n  .spec.containers[name=\"a\"].x: field not declared in schema\n  .spec.containers[name=\"b\"].image: expected string, got &value.valueUnstructured{Value:true}",
        );

        wrong(
            map,
            json!({"metadata": {"finalizers": ["x", "x"]}}),
            ".metadata.finalizers: duplicate entries for key [=\"x\"]",
        );
    }

    #[test]
    fn an_item_without_its_key_has_an_empty_key() {
        let schema = crate::kind("", "v1", "Pod").expect("a built-in kind");

        assert_eq!(
            check(schema, &json!({"spec": {"containers": [{"image": "x"}]}})),
            Ok(())
        );
    }

    #[test]
    fn the_default_of_a_key_is_not_copied_without_a_limit() {
        let key = json!({"type": "string", "default": "x".repeat(1 << 20)});
        let items = json!({"type": "object", "properties": {"a": key, "b": {"type": "integer"}}});
        let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a", "b"], "items": items});

        let structural = crate::structural::StructuralSchema::read(
            &json!({"type": "object", "properties": {"list": list}}),
        );

        let schema = Schema::from_structural(String::new(), structural);
        let config = |count: usize| json!({"list": (0..count).map(|b| json!({"b": b})).collect::<Tree>()});
        assert_eq!(super::check(&schema, &config(2)), Ok(()));
        let error = super::check(&schema, &config(10_000)).unwrap_err();
        assert!(error.starts_with("the keys of its list items"), "{error}");
    }
}
