//! Prints objects as upstream's internal Go structs: with every field, Go's names and Go's order.
//!
//! Upstream prints structs in this format in `Invalid value: {...}` and in the diffs of rejected updates, so
//! the format is part of the API's errors. It has no other use.
//!
//! Upstream: `pkg/apis/core`.

use std::collections::HashMap;
use std::sync::LazyLock;

use json_tree::Value;

use crate::field::{BadValue, go_json};
use crate::tree::at;

/// The value as a compact struct for [`BadValue`]. `ty` is a type in the tables, such as `PodIP`,
/// `*SecurityContext` or `[]PodIP`.
pub(crate) fn bad_value(ty: &'static str, value: Option<&Value>) -> BadValue {
    let mut text = String::new();
    node(&GoType::parse(ty), value, &Value::Null).compact(&mut text);
    BadValue::Printed(text)
}

/// The value as an indented struct for diffs.
pub(crate) fn pretty(ty: &'static str, value: &Value) -> String {
    let mut text = String::new();
    node(&GoType::parse(ty), Some(value), &Value::Null).pretty(&mut text, 0);
    text
}

/// A printed value that preserves the order of its fields.
enum PrintedValue {
    Leaf(String),
    List(Vec<PrintedValue>),
    Fields(Vec<(String, PrintedValue)>),
}

/// A type in the tables.
#[derive(Debug, Clone)]
enum GoType {
    /// Printed as its zero value when absent.
    Scalar(&'static str),
    AsIs,
    Selector,
    Struct(&'static str),
    Pointer(Box<GoType>),
    List(Box<GoType>),
    Map(Box<GoType>),
    Optional,
}

/// One field of a struct.
struct GoField {
    name: &'static str,
    ty: GoType,
    /// The dotted path of the JSON value.
    json: String,
    /// Whether the path starts at the enclosing object.
    enclosing: bool,
}

/// The tables of the API groups. The first one contains a comment about the format.
const TABLES: &[&str] = &[
    include_str!("internal.txt"),
    include_str!("../../flowcontrol/internal.txt"),
    include_str!("../../networking/internal.txt"),
    include_str!("../../resource_claims/internal.txt"),
];

static STRUCTS: LazyLock<HashMap<&'static str, Vec<GoField>>> = LazyLock::new(|| {
    let mut structs: HashMap<&str, Vec<GoField>> = HashMap::new();
    let mut current = "";

    let lines = TABLES
        .iter()
        .flat_map(|table| table.lines())
        .filter(|line| !line.starts_with('#'));

    for line in lines {
        match line.strip_prefix(' ') {
            Some(field) => structs.entry(current).or_default().push(GoField::parse(field)),
            None => current = line,
        }
    }

    structs
});

impl GoField {
    fn parse(line: &'static str) -> GoField {
        let mut words = line.split(' ');
        let name = words.next().unwrap_or("");
        let ty = GoType::parse(words.next().unwrap_or("v"));
        let json = words.next().map_or_else(|| lower_first(name), str::to_owned);

        match json.strip_prefix('^') {
            Some(json) => GoField {
                name,
                ty,
                json: json.to_owned(),
                enclosing: true,
            },
            None => GoField {
                name,
                ty,
                json,
                enclosing: false,
            },
        }
    }
}

impl GoType {
    fn parse(text: &'static str) -> GoType {
        if let Some(inner) = text.strip_prefix('*') {
            return GoType::Pointer(Box::new(GoType::parse(inner)));
        }

        if let Some(inner) = text.strip_prefix("[]") {
            return GoType::List(Box::new(GoType::parse(inner)));
        }

        if let Some(inner) = text.strip_prefix("{}") {
            return GoType::Map(Box::new(GoType::parse(inner)));
        }

        match text {
            "s" => GoType::Scalar("\"\""),
            "i" => GoType::Scalar("0"),
            "b" => GoType::Scalar("false"),
            "q" => GoType::Scalar("\"0\""),
            "t" => GoType::Scalar("null"),
            "v" => GoType::AsIs,
            "l" => GoType::Selector,
            "o" => GoType::Optional,
            name => GoType::Struct(name),
        }
    }
}

/// The name with its first letter in lower case, which is the JSON name of most Go fields.
pub(crate) fn lower_first(name: &str) -> String {
    let mut characters = name.chars();

    characters.next().map_or_else(String::new, |first| {
        first.to_lowercase().chain(characters).collect()
    })
}

fn node(ty: &GoType, value: Option<&Value>, enclosing: &Value) -> PrintedValue {
    let value = value.filter(|value| !value.is_null());

    match (ty, value) {
        (GoType::Scalar(zero), None) => PrintedValue::Leaf((*zero).to_owned()),
        (GoType::Struct(name), value) => fields(name, value.unwrap_or(&Value::Null), enclosing),
        (_, None) => PrintedValue::Leaf("null".to_owned()),
        (GoType::Pointer(inner), value) => node(inner, value, enclosing),
        (GoType::List(inner), Some(Value::Array(items))) => PrintedValue::List(
            items
                .iter()
                .map(|item| node(inner, Some(item), enclosing))
                .collect(),
        ),
        (GoType::Map(inner), Some(Value::Object(entries))) => {
            let mut entries: Vec<(&String, &Value)> = entries.iter().collect();
            entries.sort_by_key(|(key, _)| *key);

            PrintedValue::Fields(
                entries
                    .into_iter()
                    .map(|(key, item)| (key.clone(), node(inner, Some(item), enclosing)))
                    .collect(),
            )
        }
        (GoType::Selector, Some(selector)) => selector_node(selector),
        (_, Some(value)) => plain(value),
    }
}

fn fields(name: &'static str, value: &Value, enclosing: &Value) -> PrintedValue {
    let declared = STRUCTS.get(name).map_or(&[][..], Vec::as_slice);
    let mut printed = Vec::with_capacity(declared.len());

    for field in declared {
        let source = if field.enclosing { enclosing } else { value };
        let content = at(source, &field.json);

        if matches!(field.ty, GoType::Optional) && content.is_none() {
            continue;
        }

        printed.push((field.name.to_owned(), node(&field.ty, content, value)));
    }

    PrintedValue::Fields(printed)
}

/// Label selectors are printed with JSON names even inside internal structs, with the labels first.
fn selector_node(selector: &Value) -> PrintedValue {
    let part = |name: &str| at(selector, name).map(|value| (name.to_owned(), plain(value)));

    PrintedValue::Fields(
        [part("matchLabels"), part("matchExpressions")]
            .into_iter()
            .flatten()
            .collect(),
    )
}

fn plain(value: &Value) -> PrintedValue {
    match value {
        Value::Array(items) => PrintedValue::List(items.iter().map(plain).collect()),
        Value::Object(entries) => PrintedValue::Fields(
            entries
                .iter()
                .map(|(key, value)| (key.clone(), plain(value)))
                .collect(),
        ),
        scalar => PrintedValue::Leaf(go_json(scalar)),
    }
}

impl PrintedValue {
    fn compact(&self, text: &mut String) {
        match self {
            PrintedValue::Leaf(leaf) => text.push_str(leaf),
            PrintedValue::List(items) => {
                text.push('[');

                for (index, item) in items.iter().enumerate() {
                    separate(text, index);
                    item.compact(text);
                }

                text.push(']');
            }
            PrintedValue::Fields(fields) => {
                text.push('{');

                for (index, (name, item)) in fields.iter().enumerate() {
                    separate(text, index);
                    text.push_str(&go_json(&Value::from(name.as_str())));
                    text.push(':');
                    item.compact(text);
                }

                text.push('}');
            }
        }
    }

    fn pretty(&self, text: &mut String, depth: usize) {
        match self {
            PrintedValue::List(items) if !items.is_empty() => {
                text.push('[');

                for (index, item) in items.iter().enumerate() {
                    separate(text, index);
                    new_line(text, depth + 1);
                    item.pretty(text, depth + 1);
                }

                new_line(text, depth);
                text.push(']');
            }
            PrintedValue::Fields(fields) if !fields.is_empty() => {
                text.push('{');

                for (index, (name, item)) in fields.iter().enumerate() {
                    separate(text, index);
                    new_line(text, depth + 1);
                    text.push_str(&go_json(&Value::from(name.as_str())));
                    text.push_str(": ");
                    item.pretty(text, depth + 1);
                }

                new_line(text, depth);
                text.push('}');
            }
            flat => flat.compact(text),
        }
    }
}

fn separate(text: &mut String, index: usize) {
    if index > 0 {
        text.push(',');
    }
}

fn new_line(text: &mut String, depth: usize) {
    text.push('\n');
    text.extend(std::iter::repeat_n(' ', depth));
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn every_struct_type_of_a_field_is_defined() {
        fn mentioned(ty: &GoType) -> Option<&'static str> {
            match ty {
                GoType::Struct(name) => Some(name),
                GoType::Pointer(inner) | GoType::List(inner) | GoType::Map(inner) => mentioned(inner),
                _ => None,
            }
        }

        for field in STRUCTS.values().flatten() {
            if let Some(name) = mentioned(&field.ty) {
                assert!(STRUCTS.contains_key(name), "{name}");
            }
        }
    }

    #[test]
    fn structs_are_printed_with_all_fields_in_order() {
        let context = json!({"runAsGroup": -1, "seccompProfile": {"type": "X"}});

        assert_eq!(
            bad_value("*SecurityContext", Some(&context)),
            BadValue::Printed(
                r#"{"Capabilities":null,"Privileged":null,"SELinuxOptions":null,"WindowsOptions":null,"RunAsUser":null,"RunAsGroup":-1,"RunAsNonRoot":null,"ReadOnlyRootFilesystem":null,"AllowPrivilegeEscalation":null,"ProcMount":null,"SeccompProfile":{"Type":"X","LocalhostProfile":null},"AppArmorProfile":null}"#
                    .to_owned()
            )
        );

        assert_eq!(
            bad_value("[]PodIP", Some(&json!([{"ip": "a"}]))),
            BadValue::Printed(r#"[{"IP":"a"}]"#.to_owned())
        );

        assert_eq!(
            bad_value("*SecurityContext", None),
            BadValue::Printed("null".to_owned())
        );
    }

    #[test]
    fn host_namespaces_are_printed_in_the_security_context() {
        let text = pretty("PodSpec", &json!({"hostNetwork": true}));

        assert!(
            text.contains(" \"SecurityContext\": {\n  \"HostNetwork\": true,\n  \"HostPID\": false,"),
            "{text}"
        );

        assert!(text.starts_with("{\n \"Volumes\": null,\n"));
    }
}
