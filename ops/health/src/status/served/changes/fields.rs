//! Finds the fields in which two versions differ, and words them for one line. Pure.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;
use values::quantity::Quantity;

/// The fields of one change that are compared with the symptom.
const FIELDS_MAX: usize = 50;
const VALUE_CHARS_MAX: usize = 60;
/// What a shortened value keeps before its first difference from the other one.
const CONTEXT_CHARS: usize = 20;
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";

/// A field with two values. A value is `None` where the field is absent.
#[derive(Clone, Debug)]
pub(super) struct FieldChange {
    /// An item of a list has its name in brackets: `containers`, `[web]`, `image`.
    pub(super) path: Vec<String>,
    pub(super) from: Option<Value>,
    pub(super) to: Option<Value>,
}

pub(super) fn differences(old: &Value, new: &Value) -> Vec<FieldChange> {
    let mut found = Vec::new();
    compare(&mut Vec::new(), Some(old), Some(new), &mut found);
    found
}

fn compare(path: &mut Vec<String>, old: Option<&Value>, new: Option<&Value>, found: &mut Vec<FieldChange>) {
    let [old, new] = [old, new].map(|value| value.filter(|value| !value.is_null()));

    if old == new || found.len() >= FIELDS_MAX {
        return;
    }

    let Some((old_members, new_members)) = members(old).zip(members(new)) else {
        found.push(FieldChange {
            path: path.clone(),
            from: old.cloned(),
            to: new.cloned(),
        });

        return;
    };

    let mut names: BTreeSet<&String> = old_members.keys().chain(new_members.keys()).collect();

    // The path has the name of an item.
    if names.len() > 1 && path.last().is_some_and(|last| last.starts_with('[')) {
        names.retain(|name| *name != "name");
    }

    for name in names {
        path.push(name.clone());
        compare(
            path,
            old_members.get(name).copied(),
            new_members.get(name).copied(),
            found,
        );
        path.pop();
    }
}

/// The members of a map, or the items of a list in which each has its own name. `None` for a value that is compared whole.
fn members(value: Option<&Value>) -> Option<BTreeMap<String, &Value>> {
    match value {
        None => Some(BTreeMap::new()),
        Some(Value::Object(map)) => Some(map.iter().map(|(name, member)| (name.clone(), member)).collect()),
        Some(Value::Array(items)) => {
            let named: BTreeMap<_, _> = items
                .iter()
                .filter_map(|item| Some((format!("[{}]", item["name"].as_str()?), item)))
                .collect();

            (named.len() == items.len()).then_some(named)
        }
        Some(_) => None,
    }
}

impl FieldChange {
    /// Whether its path has one of these fields.
    pub(super) fn is_within(&self, fields: &[&str]) -> bool {
        self.path.iter().any(|field| fields.contains(&field.as_str()))
    }

    pub(super) fn is_of_pod(&self) -> bool {
        matches!(&self.path[..], [first, second, ..] if first == "template" && second == "spec")
    }

    pub(super) fn last(&self) -> &str {
        self.path.last().map_or("", String::as_str)
    }

    /// Whether a number or a quantity has grown, or has been set.
    pub(super) fn is_raised(&self) -> bool {
        let [from, to] = [&self.from, &self.to].map(|value| Quantity::from_tree(value.as_ref()?).ok());
        to > from
    }

    /// `image web:1 → web:2`
    pub(super) fn with_values(&self) -> String {
        let name = self.name();
        let [from, to] = [&self.from, &self.to].map(|value| value.as_ref().map(text));

        match (from, to) {
            (_, Some(_)) if self.last() == RESTARTED_AT => "restarted".to_owned(),
            (Some(from), Some(to)) => {
                let common = from
                    .chars()
                    .zip(to.chars())
                    .take_while(|(old, new)| old == new)
                    .count();
                let is_short = from.chars().count().max(to.chars().count()) <= VALUE_CHARS_MAX;
                let start = if is_short {
                    0
                } else {
                    common.saturating_sub(CONTEXT_CHARS)
                };

                format!("{name} {} → {}", excerpt(&from, start), excerpt(&to, start))
            }
            (None, Some(to)) => format!("{name} set to {}", excerpt(&to, 0)),
            (_, None) => self.without_values(),
        }
    }

    /// `data.password changed`
    pub(super) fn without_values(&self) -> String {
        let verb = match (&self.from, &self.to) {
            (None, _) => "added",
            (_, None) => "removed",
            _ => "changed",
        };

        format!("{} {verb}", self.name())
    }

    /// The path without the way to the pod and its container.
    fn name(&self) -> String {
        let path = match &self.path[..] {
            [_, _, list, _, rest @ ..] if self.is_of_pod() && list == "containers" && !rest.is_empty() => {
                rest
            }
            [_, _, rest @ ..] if self.is_of_pod() => rest,
            whole => whole,
        };

        excerpt(&path.join(".").replace(".[", "["), 0)
    }
}

fn text(value: &Value) -> String {
    match value.as_str() {
        Some(text) if !text.is_empty() => text.to_owned(),
        _ => value.to_string(),
    }
}

fn excerpt(text: &str, start: usize) -> String {
    let mut rest = text.chars().skip(start);
    let shown: String = rest.by_ref().take(VALUE_CHARS_MAX).collect();
    let before = if start > 0 { "…" } else { "" };
    let after = if rest.next().is_some() { "…" } else { "" };

    format!("{before}{}{after}", command::terminal::line(shown.trim_end()))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_field_is_worded_in_one_short_line() {
        let pod =
            |container: Value| json!({"template": {"spec": {"containers": [{"name": "log"}, container]}}});
        let file = |port: u16| json!({"data": {"conf": format!("{}\nport {port}\n", "#".repeat(99))}});

        for (old, new, expected) in [
            (
                pod(json!({"name": "web", "image": "a:1"})),
                pod(json!({"name": "web", "image": "a:2"})),
                "image a:1 → a:2",
            ),
            (
                pod(json!({"name": "web", "args": ["-v"]})),
                pod(json!({"name": "web", "env": [{"name": "MODE", "value": "safe"}]})),
                "args removed, env[MODE].value set to safe",
            ),
            (
                file(80),
                file(90),
                "data.conf …############## port 80 → …############## port 90",
            ),
        ] {
            let worded: Vec<_> = differences(&old, &new)
                .iter()
                .map(FieldChange::with_values)
                .collect();
            assert_eq!(worded.join(", "), expected);
        }
    }
}
