//! The FlowSchemas and PriorityLevelConfigurations that every cluster has, and how the server maintains them.
//!
//! The server restores mandatory objects after every change. It recreates suggested objects when they are
//! deleted, and updates them to the current defaults unless an administrator has changed them or disabled
//! updates with [`AUTO_UPDATE`].
//!
//! Upstream: `k8s.io/apiserver/pkg/apis/flowcontrol/bootstrap`, `pkg/registry/flowcontrol/ensurer`.

use std::sync::LazyLock;

use json_tree::{Value, json};

use crate::tree::{carry_over, list_at_mut, map_at, same_at, set, str_at};

/// The annotation that specifies whether the server keeps an object at its default.
pub(crate) const AUTO_UPDATE: &str = "apf.kubernetes.io/autoupdate-spec";

/// The field manager of the server's changes to these objects.
pub const FIELD_MANAGER: &str = "api-priority-and-fairness-config-producer-v1";

const API_VERSION: &str = "flowcontrol.apiserver.k8s.io/v1";

/// One default object.
#[derive(Debug)]
pub struct DefaultObject {
    /// The object with all defaults set.
    pub object: Value,
    /// Whether the object is mandatory.
    pub mandatory: bool,
}

/// All default objects. Priority levels come before the FlowSchemas that refer to them.
pub fn shipped() -> &'static [DefaultObject] {
    static SHIPPED: LazyLock<Vec<DefaultObject>> = LazyLock::new(|| parse(include_str!("bootstrap.txt")));
    &SHIPPED
}

/// The spec of the mandatory object with this kind and name.
pub(super) fn mandatory_spec(kind: &str, name: &str) -> Option<&'static Value> {
    let objects = shipped()
        .iter()
        .filter(|shipped| shipped.mandatory)
        .map(|shipped| &shipped.object);

    objects
        .into_iter()
        .find(|object| str_at(object, "kind") == kind && str_at(object, "metadata.name") == name)
}

/// The default object with the same kind and name.
pub fn of(object: &Value) -> Option<&'static DefaultObject> {
    let same = |path: &str, shipped: &DefaultObject| str_at(&shipped.object, path) == str_at(object, path);

    shipped()
        .iter()
        .find(|shipped| same("kind", shipped) && same("metadata.name", shipped))
}

/// Returns the updated version of a stored object, or `None` when it needs no update.
pub fn revised(stored: &Value, shipped: &DefaultObject) -> Option<Value> {
    let follows = shipped.mandatory || follows_table(stored);
    let is_marked = auto_update(stored) == Some(follows);
    let is_changed = follows && !same_at(stored, &shipped.object, "spec");

    if is_marked && !is_changed {
        return None;
    }

    let mut revised = stored.clone();

    if is_changed {
        carry_over(&mut revised, &shipped.object, "spec");

        set(
            &mut revised,
            "metadata.generation",
            crate::meta::next(crate::meta::generation(stored)),
        );
    }

    let mut annotations = map_at(&revised, "metadata.annotations")
        .cloned()
        .unwrap_or_default();

    annotations.insert(AUTO_UPDATE.to_owned(), json!(follows.to_string()));
    set(&mut revised, "metadata.annotations", Value::Object(annotations));
    Some(revised)
}

/// Whether a stored object is a default of an earlier version that no administrator has changed.
pub fn is_left_over(stored: &Value) -> bool {
    auto_update(stored) == Some(true) && of(stored).is_none()
}

fn follows_table(stored: &Value) -> bool {
    auto_update(stored).unwrap_or_else(|| crate::meta::generation(stored) == 1)
}

/// Parses the annotation with the values that Go accepts for booleans.
fn auto_update(stored: &Value) -> Option<bool> {
    match crate::meta::annotation(stored, AUTO_UPDATE)? {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

fn parse(table: &str) -> Vec<DefaultObject> {
    let mut shipped: Vec<DefaultObject> = Vec::new();

    for line in table.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split_whitespace().collect();

        match words[..] {
            ["level", name, rank, kind, ref numbers @ ..] => {
                shipped.push(object(
                    "PriorityLevelConfiguration",
                    name,
                    rank,
                    level(kind, numbers),
                ));
            }
            ["schema", name, rank, level, precedence, method] => {
                shipped.push(object(
                    "FlowSchema",
                    name,
                    rank,
                    schema(level, precedence, method),
                ));
            }
            ref rule => {
                let owner = shipped.last_mut().expect("a rule follows its schema");
                add_rule(&mut owner.object, rule);
            }
        }
    }

    shipped
}

fn object(kind: &str, name: &str, rank: &str, spec: Value) -> DefaultObject {
    let object = json!({
        "apiVersion": API_VERSION,
        "kind": kind,
        "metadata": {"name": name, "annotations": {AUTO_UPDATE: "true"}},
        "spec": spec,
    });

    DefaultObject {
        object,
        mandatory: rank == "mandatory",
    }
}

fn level(kind: &str, numbers: &[&str]) -> Value {
    let numbers: Vec<i64> = numbers
        .iter()
        .map(|number| number.parse().expect("a number"))
        .collect();

    let shares = json!({"nominalConcurrencyShares": numbers[0], "lendablePercent": numbers[1]});

    if kind == "Exempt" {
        return json!({"type": kind, "exempt": shares});
    }

    let mut limited = shares;

    limited["limitResponse"] = match numbers[2..] {
        [queues, hand, length] => {
            let queuing = json!({"queues": queues, "handSize": hand, "queueLengthLimit": length});
            json!({"type": "Queue", "queuing": queuing})
        }
        _ => json!({"type": "Reject"}),
    };

    json!({"type": kind, "limited": limited})
}

fn schema(level: &str, precedence: &str, method: &str) -> Value {
    let precedence: i64 = precedence.parse().expect("a number");

    let mut spec = json!({
        "priorityLevelConfiguration": {"name": level},
        "matchingPrecedence": precedence,
        "rules": [{}],
    });

    if method != "-" {
        spec["distinguisherMethod"] = json!({"type": method});
    }

    spec
}

fn add_rule(schema: &mut Value, words: &[&str]) {
    let rule = &mut list_at_mut(schema, "spec.rules")[0];

    match words {
        ["who", subjects @ ..] => {
            rule["subjects"] = subjects.iter().map(|subject| self::subject(subject)).collect();
        }
        ["may", verbs, groups, resources, namespaces, scope @ ..] => {
            let mut may = json!({
                "verbs": list(verbs), "apiGroups": list(groups), "resources": list(resources),
                "namespaces": list(namespaces),
            });

            if !scope.is_empty() {
                may["clusterScope"] = json!(true);
            }

            append(rule, "resourceRules", may);
        }
        ["gets", verbs, urls] => {
            append(
                rule,
                "nonResourceRules",
                json!({"verbs": list(verbs), "nonResourceURLs": list(urls)}),
            );
        }
        other => panic!("unknown line in the table of default objects: {other:?}"),
    }
}

fn append(rule: &mut Value, name: &str, item: Value) {
    match rule[name].as_array_mut() {
        Some(list) => list.push(item),
        None => rule[name] = json!([item]),
    }
}

fn subject(text: &str) -> Value {
    match text.split_once(':').expect("a subject has a letter and a colon") {
        ("g", name) => json!({"kind": "Group", "group": {"name": name}}),
        ("u", name) => json!({"kind": "User", "user": {"name": name}}),
        (_, account) => {
            let (namespace, name) = account
                .split_once('/')
                .expect("a service account has a namespace");

            json!({"kind": "ServiceAccount", "serviceAccount": {"namespace": namespace, "name": name}})
        }
    }
}

fn list(text: &str) -> Vec<&str> {
    if text == "\"\"" {
        vec![""]
    } else {
        text.split(',').collect()
    }
}
