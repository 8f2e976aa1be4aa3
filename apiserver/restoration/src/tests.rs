//! The rules, one table at a time. An object is written as `RESOURCE/NAME UID`, and lives in the namespace `shop` unless it has no
//! namespace. A plan is shown with one line for each decision and each warning.

mod access;
mod definitions;
mod identities;
mod workloads;

use std::cell::Cell;
use std::sync::Arc;

use api_objects::tree::{entries_at, list_at, str_at};
use json_tree::json;
use mvcc::{Entry, Revision, StoredObject, View};

use super::*;

type Stored = (Key, Value);

const NOW: &str = "2026-01-01T12:00:00Z";
/// Selects all objects that have a namespace.
const EVERYTHING: &str = "everything";

fn key(name: &str) -> Key {
    let (short, name) = name.split_once('/').expect("RESOURCE/NAME");

    let known = kinds::all()
        .iter()
        .map(|strategy| strategy.resource())
        .find(|known| known.plural == short);

    match known {
        Some(known) => Key::new(
            &*known.stored_as,
            if known.namespaced { "shop" } else { "" },
            name,
        ),
        None => Key::new(format!("{short}.example.com"), "shop", name),
    }
}

fn object(head: &str, mut tree: Value) -> Stored {
    let (name, uid) = head.split_once(' ').expect("RESOURCE/NAME UID");
    let key = key(name);

    for (field, value) in [("name", &*key.name), ("namespace", &*key.namespace), ("uid", uid)] {
        tree["metadata"][field] = value.into();
    }

    (key, tree)
}

fn plain(head: &str) -> Stored {
    object(head, json!({}))
}

/// Gives an object a controller, which is written as `API-VERSION KIND NAME UID`.
fn owned((key, mut tree): Stored, owner: &str) -> Stored {
    let [version, kind, name, uid] = owner
        .split(' ')
        .collect::<Vec<_>>()
        .try_into()
        .expect("four words");

    tree["metadata"]["ownerReferences"] =
        json!([{"apiVersion": version, "kind": kind, "name": name, "uid": uid, "controller": true}]);

    (key, tree)
}

fn moved((key, tree): Stored, namespace: &str) -> Stored {
    (Key::new(key.resource, namespace, key.name), tree)
}

fn view(objects: &[Stored]) -> View {
    let entry = |(key, tree): &Stored| {
        let owners = list_at(tree, "metadata.ownerReferences").iter();
        let labels = entries_at(tree, "metadata.labels").into_iter();

        let ports = list_at(tree, "spec.ports")
            .iter()
            .filter_map(|port| port["nodePort"].as_i64());

        let object = StoredObject {
            key: key.clone(),
            uid: str_at(tree, "metadata.uid").into(),
            version: str_at(tree, "apiVersion").into(),
            sealing: None,
            labels: labels.map(|(name, value)| (name.into(), value.into())).collect(),
            attributes: ports
                .map(|port| (format!("held.port.{port}").into(), "1".into()))
                .collect(),
            owners: owners.map(|owner| str_at(owner, "uid").into()).collect(),
            metadata: 0..0,
            revision_at: 0,
            bytes: tree.to_string().into(),
        };

        (
            key.clone(),
            Some(Arc::new(Entry::new(object, Revision(1), Revision(1)))),
        )
    };

    View::default().rewritten(Revision(7), &objects.iter().map(entry).collect())
}

fn open(object: &StoredObject) -> Option<Value> {
    json_tree::parse(&object.bytes.read()).ok()
}

struct Outcome {
    /// The plan, or the refusal.
    text: String,
    written: BTreeMap<Key, Value>,
}

/// Brings back one object, or [`EVERYTHING`].
fn run(mode: RestoreMode, selection: &str, then: &[Stored], now: &[Stored]) -> Outcome {
    let named = (selection != EVERYTHING).then(|| key(selection));
    let count = Cell::new(0);

    let all = then
        .iter()
        .chain(now.iter().filter(|_| mode == RestoreMode::Restore))
        .map(|(key, _)| key.clone());

    let is_selected = |key: &Key| {
        named
            .as_ref()
            .map_or(!["", "other"].contains(&&*key.namespace), |it| it == key)
    };

    let keys = all.filter(is_selected).collect();
    let then = view(then);
    let now = view(now);

    let planned = plan(RestorationRequest {
        mode,
        now: StateAtRevision {
            view: &now,
            open: &open,
        },
        then: StateAtRevision {
            view: &then,
            open: &open,
        },
        keys: &keys,
        named: named.as_ref(),
        is_last_state: false,
        time: NOW.parse().expect("a time"),
        node_ports: (30_000, 30_100),
        new_uid: &|| format!("new-{}", count.replace(count.get() + 1)),
        may_list: &|_, namespace| mode == RestoreMode::Restore || namespace == "shop",
    });

    match planned {
        Ok(plan) => Outcome::of(plan, &then, &now),
        Err(RestorationRefusal { what, fix }) => Outcome {
            text: format!("refused: {what}; {fix}"),
            written: BTreeMap::new(),
        },
    }
}

impl Outcome {
    fn of(plan: RestorationPlan, then: &View, now: &View) -> Self {
        let short = |key: &Key| {
            format!(
                "{}/{}",
                key.resource.split('.').next().unwrap_or_default(),
                key.name
            )
        };

        let mut lines = Vec::new();
        let mut written = BTreeMap::new();

        for (key, decision) in plan.decisions {
            let verb = match decision {
                ObjectDecision::Write(object) => {
                    written.insert(
                        key.clone(),
                        object.or_else(|| open(&then.entry(&key)?.object)).unwrap(),
                    );

                    if now.entry(&key).is_some() {
                        "updates"
                    } else {
                        "creates"
                    }
                }
                ObjectDecision::Delete => "deletes",
                ObjectDecision::Collect => "collects",
                ObjectDecision::Keep => "keeps",
            };

            lines.push(format!("{verb} {}", short(&key)));
        }

        lines.extend(
            plan.kept_access
                .iter()
                .map(|kept| format!("lists {}", short(&kept.key))),
        );

        lines.extend(
            plan.warnings
                .iter()
                .map(|warning| format!("warning: {} {}", short(&warning.key), warning.text)),
        );

        Self {
            text: lines.join("\n"),
            written,
        }
    }

    /// Checks all lines of the plan. Each is given by its beginning, and `…` separates further parts of it.
    #[track_caller]
    fn is(self, expected: &[&str]) -> Self {
        let fits = |(line, pattern): (&str, &&str)| {
            let mut parts = pattern.split('…');
            parts.next().is_some_and(|first| line.starts_with(first)) && parts.all(|part| line.contains(part))
        };

        let is_equal =
            self.text.lines().count() == expected.len() && self.text.lines().zip(expected).all(fits);

        assert!(is_equal, "expected {expected:#?}, found:\n{}", self.text);
        self
    }

    #[track_caller]
    fn has(self, name: &str, path: &str, expected: Value) -> Self {
        let object = &self.written[&key(name)];

        assert_eq!(
            object.pointer(path).unwrap_or(&Value::Null),
            &expected,
            "{object}"
        );

        self
    }
}
