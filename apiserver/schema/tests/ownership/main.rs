//! Field managers, server-side apply and patches, for seeded histories of random objects. The tests in this file check that the
//! results do not depend on how a tree is held in memory. Those in [`upstream`] compare them with the results of upstream's code.
//! With `KONTIKI_FULL`, there are many more seeds.

#![expect(clippy::print_stdout, reason = "the output of a failed test names its seed")]

mod generate;
mod upstream;

use generate::Random;
use json_tree::json;
use schema::fields::apply::scale::{self, ReplicasField};
use schema::fields::apply::{self, ApplyRequest};
use schema::fields::{self, FieldSet, ManagedUpdate, VersionedUpdate};
use schema::structural::StructuralSchema;
use schema::{Schema, Tree, decode, default, patch};

const STEPS: usize = 14;

fn seeds() -> std::ops::Range<u64> {
    0..if std::env::var_os("KONTIKI_FULL").is_some() {
        4000
    } else {
        160
    }
}

/// A kind with the schemas of its versions.
struct Kind {
    group: &'static str,
    name: &'static str,
    versions: Vec<(&'static str, &'static Schema)>,
}

impl Kind {
    fn convert(&self, tree: &Tree, to: &str) -> Option<(&'static Schema, Tree)> {
        let (_, schema) = self.versions.iter().find(|(version, _)| *version == to)?;
        let mut tree = tree.clone();

        if schema.custom.is_some() {
            tree["apiVersion"] = json!(to);
            decode::conform(schema, &mut tree).ok()?;
        }

        Some((schema, tree))
    }
}

fn kinds() -> Vec<Kind> {
    let built_in = |group, name, api_version| Kind {
        group,
        name,
        versions: vec![(api_version, schema::kind(group, "v1", name).expect("a kind"))],
    };

    let widget = |versions| Kind {
        group: "example.com",
        name: "Widget",
        versions,
    };

    let [one, two] = widget_versions().map(|(api_version, root)| {
        let schema = Schema::from_structural("Widget".to_owned(), StructuralSchema::read(&root));
        (api_version, &*Box::leak(Box::new(schema)))
    });

    vec![
        built_in("", "Pod", "v1"),
        built_in("", "Service", "v1"),
        built_in("", "ConfigMap", "v1"),
        built_in("apps", "Deployment", "apps/v1"),
        built_in(
            "apiextensions.k8s.io",
            "CustomResourceDefinition",
            "apiextensions.k8s.io/v1",
        ),
        widget(vec![one]),
        widget(vec![one, two]),
    ]
}

/// The versions of the custom kind, each with its `openAPIV3Schema`.
fn widget_versions() -> [(&'static str, Tree); 2] {
    [
        ("example.com/v1", custom(false)),
        ("example.com/v2", custom(true)),
    ]
}

/// The later version has an atomic struct, and lacks a field.
fn custom(is_later: bool) -> Tree {
    let object = |properties: Tree| json!({"type": "object", "properties": properties});
    let text = json!({"type": "string"});
    let number = json!({"type": "integer"});
    let set = json!({"type": "array", "x-kubernetes-list-type": "set", "items": number});
    let item = object(json!({"name": text, "id": {"type": "integer", "default": 1}, "set": set}));
    let list = json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name", "id"], "items": item});
    let mut inner = object(json!({"a": text, "set": set, "deep": object(json!({"b": text}))}));
    inner["x-kubernetes-map-type"] = json!(if is_later { "atomic" } else { "granular" });

    let mut spec = object(json!({
        "replicas": number, "list": list, "inner": inner, "ratio": {"type": "number"},
        "map": {"type": "object", "additionalProperties": item}, "any": {"x-kubernetes-preserve-unknown-fields": true},
        "open": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}, "atoms": {"type": "array", "items": text},
    }));

    if !is_later {
        spec["properties"]["early"] = text;
    }

    object(json!({"spec": spec, "status": object(json!({"conditions": list, "replicas": number}))}))
}

/// The tree as the store returns it.
fn lazy(tree: &Tree) -> Tree {
    json_tree::parse_lazily(tree.to_string().into()).expect("JSON")
}

/// The tree without texts and shared maps.
fn eager(tree: &Tree) -> Tree {
    json_tree::parse(tree.to_string().as_bytes()).expect("JSON")
}

/// Checks our answer to a question, both in the form of the program in `judge`. Returns whether a server could store its objects.
type Check<'a> = &'a mut dyn FnMut(&Kind, Tree, Tree) -> bool;

/// The writes to one object.
struct History<'a> {
    kind: &'a Kind,
    check: Check<'a>,
    random: Random,
    live: Option<Tree>,
    /// The last configuration of each manager.
    configs: [Option<Tree>; 3],
    /// Numbers of applies that have changed the object, have not, have had a conflict, and have failed otherwise.
    applies: [usize; 4],
}

/// What all kinds of writes have.
struct Request {
    api_version: &'static str,
    schema: &'static Schema,
    manager: usize,
    subresource: &'static str,
    reset: FieldSet,
    time: String,
}

const MANAGERS: [&str; 3] = ["one", "kubectl", ""];

impl History<'_> {
    fn step(&mut self, step: usize) {
        let (api_version, schema) = self.random.pick(&self.kind.versions);

        let resets: [(&str, &[&[&str]]); 5] = [
            ("", &[&["status"]]),
            ("", &[&["status"]]),
            ("", &[]),
            ("status", &[&["spec"], &["metadata", "labels"]]),
            ("status", &[&["spec"], &["metadata"]]),
        ];

        let (subresource, reset) = self.random.pick(&resets);
        let manager = self.random.below(3);
        let time = format!("2025-01-01T00:00:{:02}Z", step / 3);

        let request = Request {
            api_version,
            schema,
            manager,
            subresource,
            reset: FieldSet::of_fields(reset),
            time,
        };

        let live = self
            .live
            .as_ref()
            .and_then(|live| self.kind.convert(live, api_version))
            .map(|(_, live)| live);

        let live = live.map(|live| if self.random.one_in(5) { live } else { lazy(&live) });

        let written = match (self.random.below(10), live) {
            (0, Some(mut live)) => {
                live.pointer_mut("/metadata/managedFields")
                    .into_iter()
                    .for_each(|all| self.random.damage(all));

                Some(live)
            }
            (1, Some(live)) => Some(self.scale(&request, live)),
            (2..6, live) => self.update(&request, live.as_ref()),
            (_, live) => self.apply(&request, live.as_ref()),
        };

        self.live = written.or(self.live.take());
    }

    /// A variation of an earlier object, or a new one.
    fn body(&mut self, request: &Request, earlier: Option<&Tree>) -> Tree {
        let mut body = earlier
            .cloned()
            .unwrap_or_else(|| self.random.value(request.schema, 0));

        (0..self.random.below(3)).for_each(|_| self.random.change(request.schema, &mut body, 0));
        body["apiVersion"] = json!(request.api_version);
        body["kind"] = json!(self.kind.name);
        body["metadata"]["name"] = json!("x");
        body
    }

    fn update(&mut self, request: &Request, live: Option<&Tree>) -> Option<Tree> {
        let Request {
            api_version,
            schema,
            subresource,
            ref reset,
            ref time,
            ..
        } = *request;

        self.random.wrong = if schema.custom.is_some() { 20 } else { 0 };
        let earlier = live.filter(|_| !self.random.one_in(5));
        let mut new = self.body(request, earlier);

        if let Some(managers) = new
            .pointer_mut("/metadata/managedFields")
            .filter(|_| self.random.one_in(8))
        {
            self.random.damage(managers);
        }

        decode::conform(schema, &mut new).ok()?;
        default::apply(schema, &mut new).ok()?;

        let in_version = |(version, _): &(&'static str, _)| {
            Some((
                *version,
                self.kind.convert(live?, version)?,
                self.kind.convert(&new, version)?.1,
            ))
        };

        let others = self
            .kind
            .versions
            .iter()
            .filter(|(version, _)| *version != api_version);

        let others: Vec<_> = others.filter_map(in_version).collect();

        let others: Vec<_> = others
            .iter()
            .map(|(api_version, (schema, old), new)| VersionedUpdate {
                api_version,
                schema,
                old,
                new,
            })
            .collect();

        let write = ManagedUpdate {
            manager: MANAGERS[request.manager],
            api_version,
            subresource,
            time,
            reset,
            others: &others,
        };

        let sent = new.clone();
        let mut expected = eager(&new);
        fields::update_managers(schema, live.map(eager).as_ref(), &mut expected, &write);
        fields::update_managers(schema, live, &mut new, &write);
        let question = self.question("update", request, live, &sent);
        assert_eq!(new.to_string(), expected.to_string(), "{question}");
        (self.check)(self.kind, question, json!({"object": new}));
        self.sets(request, live.unwrap_or(&new), &sent).then_some(new)
    }

    /// Checks the fields of an object and its differences from another one. Returns whether a server could store both.
    fn sets(&mut self, request: &Request, live: &Tree, sent: &Tree) -> bool {
        let sets = |live: &Tree, sent: &Tree| {
            let fields::FieldComparison {
                removed,
                modified,
                added,
            } = fields::compare(request.schema, sent, live);

            let [of, removed, modified, added] =
                [fields::of(request.schema, sent), removed, modified, added].map(|set| set.to_tree());

            json!({"of": of, "removed": removed, "modified": modified, "added": added})
        };

        let question = self.question("sets", request, Some(live), sent);
        let got = sets(live, sent);
        assert_eq!(got, sets(&eager(live), &eager(sent)), "{question}");
        (self.check)(self.kind, question, got)
    }

    fn apply(&mut self, request: &Request, stored: Option<&Tree>) -> Option<Tree> {
        let Request {
            api_version,
            schema,
            subresource,
            ref reset,
            ref time,
            manager,
        } = *request;

        self.random.wrong = 200;
        let earlier = self.configs[manager].take().filter(|_| !self.random.one_in(6));
        let mut config = self.body(request, earlier.as_ref());

        if !self.random.one_in(10) {
            generate::tidy(schema, &mut config);
        }

        let live = stored.cloned().unwrap_or_else(|| decode::zero(schema));
        let force = self.random.one_in(2);
        let is_conformed = stored.is_some();
        let mut question = self.question("apply", request, stored, &config);
        question["force"] = force.into();

        let request = ApplyRequest {
            manager: MANAGERS[manager],
            force,
            group: self.kind.group,
            version: api_version.rsplit('/').next()?,
            kind: self.kind.name,
            subresource,
            time,
            reset,
            convert: &|tree, _, to| self.kind.convert(tree, to),
            is_conformed,
        };

        let got = apply::apply(schema, &live, &config, &request).map_err(|error| error.to_string());

        let unshared = ApplyRequest {
            is_conformed: false,
            ..request
        };

        let expected = apply::apply(schema, &eager(&live), &config, &unshared);

        let shown = |result: &Result<apply::AppliedObject, String>| match result {
            Ok(applied) => json!({"object": applied.object, "changed": applied.changed}),
            Err(error) => json!({"error": error}),
        };

        let expected = shown(&expected.map_err(|error| error.to_string()));
        assert_eq!(shown(&got).to_string(), expected.to_string(), "{question}");
        (self.check)(self.kind, question, expected);
        let is_conflict = |error: &String| error.contains("conflict");

        self.applies[got.as_ref().map_or_else(
            |error| 3 - usize::from(is_conflict(error)),
            |got| usize::from(!got.changed),
        )] += 1;

        let mut object = got.ok()?.object;
        self.configs[manager] = Some(config);
        default::apply(schema, &mut object).ok()?;
        Some(object)
    }

    fn scale(&mut self, request: &Request, mut live: Tree) -> Tree {
        let replicas = |api_version| ReplicasField {
            api_version,
            field: vec!["spec", "replicas"],
        };

        let versions: Vec<_> = self
            .kind
            .versions
            .iter()
            .map(|(version, _)| replicas(version))
            .collect();

        let parent = live["metadata"].get("managedFields");
        let own = replicas(request.api_version);
        let seen = scale::of_parent(parent, &versions);

        let taken = json!([{"apiVersion": "autoscaling/v1", "fieldsType": "FieldsV1", "manager": "scaler", "operation": "Update",
            "subresource": "scale", "fieldsV1": {"f:spec": {"f:replicas": {}}}}]);

        let changed = self.random.pick(&[seen.clone().unwrap_or_default(), taken]);
        let got = scale::to_parent(parent, Some(&changed), &own, &versions);
        let question = self.question("scale", request, parent, &changed);
        let unshared = parent.map(eager);
        assert_eq!(seen, scale::of_parent(unshared.as_ref(), &versions), "{question}");

        assert_eq!(
            got,
            scale::to_parent(unshared.as_ref(), Some(&changed), &own, &versions),
            "{question}"
        );

        let answer = match (seen, &got) {
            (Ok(seen), Ok(got)) => json!({"scale": seen, "parent": got}),
            (Err(error), _) => json!({"error": error}),
            (_, Err(error)) => json!({"error": error}),
        };

        (self.check)(self.kind, question, answer);

        if let Ok(managers @ Tree::Array(_)) = got {
            live["metadata"]["managedFields"] = managers;
        }

        live
    }

    fn question(&self, ask: &str, request: &Request, live: Option<&Tree>, sent: &Tree) -> Tree {
        let versions: Tree = self.kind.versions.iter().map(|(version, _)| *version).collect();

        json!({
            "ask": ask, "apiVersion": request.api_version, "kind": self.kind.name, "versions": versions,
            "manager": MANAGERS[request.manager], "subresource": request.subresource, "time": request.time,
            "reset": request.reset.to_tree(), "live": live.cloned().unwrap_or_default(), "sent": sent,
        })
    }
}

/// Plays the history of each seed.
fn play_histories(check: Check<'_>) {
    let kinds = kinds();
    let mut applies = [0; 4];

    for seed in seeds() {
        println!("seed {seed}");
        let kind = &kinds[seed as usize % kinds.len()];
        let random = Random::new(seed);

        let mut history = History {
            kind,
            check,
            random,
            live: None,
            configs: Default::default(),
            applies,
        };

        (0..STEPS).for_each(|step| history.step(step));
        applies = history.applies;
    }

    assert!(
        applies.iter().all(|count| *count > 20),
        "each outcome of an apply occurs: {applies:?}"
    );
}

/// Applies two merge patches and two strategic merge patches for each seed.
fn play_patches(check: Check<'_>) {
    let kinds = kinds();
    let mut applied = 0;

    for seed in seeds().flat_map(|seed| [2 * seed, 2 * seed + 1]) {
        println!("seed {seed}");
        let kind = &kinds[seed as usize % kinds.len()];
        let (api_version, schema) = kind.versions[0];
        let mut random = Random::new(seed);
        let mut old = random.value(schema, 0);
        let mut change = random.value(schema, 0);

        if random.one_in(2) {
            change = old.clone();
            (0..3).for_each(|_| random.change(schema, &mut change, 0));
        }

        if !random.one_in(4) {
            generate::tidy(schema, &mut old);
            generate::tidy(schema, &mut change);
        }

        let mut ask = |ask: &str, change: &Tree, got: Result<Tree, patch::PatchError>| {
            let question = json!({"ask": ask, "apiVersion": api_version, "kind": kind.name, "live": old, "sent": change});

            let answer = got.map_or_else(
                |error| json!({"error": error.to_string()}),
                |got| json!({"object": got}),
            );

            check(kind, question, answer);
        };

        let got = patch::merge(&lazy(&old), &change);
        assert_eq!(got, patch::merge(&eager(&old), &change), "{old}\n{change}");
        ask("merge", &change, got);
        random.direct(&mut change);
        let got = patch::strategic(schema, &lazy(&old), &change);

        assert_eq!(
            got,
            patch::strategic(schema, &eager(&old), &change),
            "{old}\n{change}"
        );

        applied += u64::from(got.is_ok());

        // No server accepts a strategic merge patch for a custom kind.
        if schema.custom.is_none() {
            ask("strategic", &change, got);
        }
    }

    assert!(applied > seeds().end / 2, "{applied}");
}

#[test]
fn managers_are_the_same_for_lazy_and_eager_trees() {
    play_histories(&mut |_, _, _| true);
}

#[test]
fn patches_are_the_same_for_lazy_and_eager_trees() {
    play_patches(&mut |_, _, _| true);
}

#[test]
fn writes_share_what_they_do_not_change() {
    let schema = schema::kind("", "v1", "Pod").expect("a kind");
    let reset = FieldSet::default();
    let time = "2025-01-01T00:00:00Z";

    let write = |manager| ManagedUpdate {
        manager,
        api_version: "v1",
        subresource: "",
        time,
        reset: &reset,
        others: &[],
    };

    let mut pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i"}]}, "status": {}});
    fields::update_managers(schema, None, &mut pod, &write("creator"));
    let old = lazy(&pod);

    let change =
        json!({"spec": {"containers": [{"name": "c", "image": "i"}]}, "status": {"phase": "Running"}});

    let operations = json!([{"op": "test", "path": "/spec/containers/0/name", "value": "c"},
        {"op": "add", "path": "/status/phase", "value": "Running"}]);

    for new in [
        patch::merge(&old, &change),
        patch::strategic(schema, &old, &change),
        patch::json(&old, &operations),
    ] {
        let mut new = new.expect("a patch");
        fields::update_managers(schema, Some(&old), &mut new, &write("kubelet"));

        for pointer in ["/spec", "/metadata/managedFields/0"] {
            let [old, new] =
                [&old, &new].map(|tree| tree.pointer(pointer).and_then(Tree::as_object).expect("a map"));

            assert!(new.is_shared_with(old), "{pointer}");
        }

        assert_eq!(
            new["metadata"]["managedFields"][1]["fieldsV1"],
            json!({"f:status": {"f:phase": {}}})
        );
    }
}
