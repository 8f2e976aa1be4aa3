//! All steps of a write for every served kind. A newly served kind needs no change here. The inputs are recorded
//! requests, which are changed a bounded number of times in JSON, YAML and protobuf, and bodies that fill each list,
//! map and text of a kind. `KONTIKI_FUZZ_FILL=3141632` fills them up to the limit of a body, which takes an hour.
//!
//! Time limits apply to the CPU time of a thread, so that other load does not matter. All processors are used; the
//! inputs of a kind do not depend on the processor.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use fuzz::chain::chain;
use fuzz::mutate::{SplitMix64, mutate};
use json_tree::json;
use kinds::Strategy;
use rustix::time::{ClockId, clock_gettime};
use schema::{ChildSchema, Schema, SchemaShape, Tree, protobuf};

/// Number of bytes in a filled field: enough to detect quadratic time, and small enough for every run of the tests.
const FILL_BYTES: usize = 32 << 10;
/// Number of changed bodies for each recorded body and encoding. `KONTIKI_FUZZ_MUTATIONS` replaces it.
const MUTATIONS: usize = 12;
/// Number of recorded bodies that are used for a kind.
const BODIES_MAX: usize = 6;
/// The longest CPU time for one input in a build without optimization. Linear work takes a tenth of it.
const TIME_MAX: Duration = Duration::from_secs(5);
/// A field is first filled with this fraction. If its time grows with the square or the cube and would be too long at
/// the full size, the first run takes longer than [`SUSPICIOUS`]. Otherwise the full size is not tested.
const FIRST_PART: usize = 4;
/// Slightly less than `TIME_MAX` divided by the cube of `FIRST_PART`.
const SUSPICIOUS: Duration = Duration::from_millis(75);
/// The maximum depth of a filled field. It includes the containers of a pod template.
const DEPTH_MAX: usize = 9;

/// Bodies of recorded requests by apiVersion and kind.
fn recorded() -> BTreeMap<(String, String), Vec<Tree>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../upstream/recorded/scenarios");
    let mut found: BTreeMap<_, Vec<Tree>> = BTreeMap::new();

    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the recorded requests")
        .flatten()
        .map(|entry| entry.path())
        .collect();

    files.sort();

    for file in files
        .iter()
        .filter(|file| !file.to_string_lossy().contains("answers"))
    {
        let text = std::fs::read_to_string(file).unwrap_or_default();

        for line in text.lines().filter(|line| line.starts_with('{')) {
            let step: Tree = serde_json::from_str(line).expect("JSON");
            let text = |field: &str| step["b"][field].as_str().unwrap_or_default().to_owned();

            if step["b"].is_object() {
                found
                    .entry((text("apiVersion"), text("kind")))
                    .or_default()
                    .push(step["b"].clone());
            }
        }
    }

    // The recordings have no kinds that need a feature gate.
    for line in include_str!("../../upstream/recorded/gated.jsonl").lines() {
        let body: Tree = serde_json::from_str(line).expect("JSON");
        let text = |field: &str| body[field].as_str().unwrap_or_default().to_owned();
        found.insert((text("apiVersion"), text("kind")), vec![body.clone()]);
    }

    found
}

fn number_from_env(variable: &str) -> Option<usize> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

fn fill_bytes() -> usize {
    number_from_env("KONTIKI_FUZZ_FILL").unwrap_or(FILL_BYTES)
}

fn processor_time() -> Duration {
    let now = clock_gettime(ClockId::ThreadCPUTime);

    Duration::new(
        now.tv_sec.unsigned_abs(),
        u32::try_from(now.tv_nsec).expect("below a second"),
    )
}

/// The CPU time for an input, or an error if it panics.
fn time_of(input: &[u8]) -> Result<Duration, String> {
    let began = processor_time();
    catch_unwind(|| chain(input)).map_err(|_| "panics".to_owned())?;
    Ok(processor_time() - began)
}

/// The reason why an input fails, if it does.
fn failure(input: &[u8]) -> Option<String> {
    match time_of(input) {
        Err(why) => Some(why),
        Ok(took) => (took > TIME_MAX).then(|| format!("takes {} s", took.as_secs())),
    }
}

/// Runs work items on all processors and returns the results in their order.
fn each<T: Sync>(work: &[T], find: impl Fn(&T) -> Vec<String> + Sync) -> Vec<String> {
    let next = AtomicUsize::new(0);
    let found = Mutex::new(BTreeMap::new());

    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some((at, one)) = take(&next, work) {
                    let texts = find(one);

                    found
                        .lock()
                        .expect("no panic while the lock is held")
                        .insert(at, texts);
                }
            });
        }
    });

    found
        .into_inner()
        .expect("every thread has ended")
        .into_values()
        .flatten()
        .collect()
}

fn take<'a, T>(next: &AtomicUsize, work: &'a [T]) -> Option<(usize, &'a T)> {
    let at = next.fetch_add(1, Ordering::Relaxed);
    Some((at, work.get(at)?))
}

fn input(line: &str, body: &[u8], patch: &str) -> Vec<u8> {
    [line.as_bytes(), b"\n", body, b"\n----\n", patch.as_bytes()].concat()
}

#[test]
fn every_kind_in_every_encoding_changed() {
    let recorded = recorded();
    let kinds: Vec<(u64, &dyn Strategy)> = (0..).zip(kinds::all().iter().copied()).collect();

    let failed = each(&kinds, |(number, strategy)| {
        changed(&recorded, *strategy, *number)
    });

    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// Tests the recorded bodies of a kind and changes of them. Returns the failures.
fn changed(
    recorded: &BTreeMap<(String, String), Vec<Tree>>,
    strategy: &dyn Strategy,
    number: u64,
) -> Vec<String> {
    let mutations = number_from_env("KONTIKI_FUZZ_MUTATIONS").unwrap_or(MUTATIONS);
    let mut numbers = SplitMix64::new(7 + (number << 32));
    let mut failed = Vec::new();
    let resource = strategy.resource();
    let line = format!("{} {}", resource.api_version(), resource.kind);
    let schema = schema::kind(&resource.group, &resource.version, &resource.kind).expect("a schema");

    let Some(bodies) = recorded.get(&(resource.api_version(), resource.kind.clone())) else {
        if resource.verbs.iter().any(|verb| verb == "create") {
            failed.push(format!("{line}: no recorded request creates this kind"));
        }

        return failed;
    };

    for body in bodies.iter().take(BODIES_MAX) {
        let raw = protobuf::encode(&schema.name, body).expect("a known definition");

        let encodings = [
            body.to_string().into_bytes(),
            apiserver::untrusted::yaml_of(body).into_bytes(),
            protobuf::wrap(&resource.api_version(), &resource.kind, &raw),
        ];

        let other = bodies[numbers.below(bodies.len())].to_string();

        for encoded in encodings {
            let whole = input(&line, &encoded, &other);
            failed.extend(failure(&whole).map(|why| format!("{line}: {why} as recorded")));

            for _ in 0..mutations {
                let changed = mutate(&encoded, other.as_bytes(), &mut numbers);
                let whole = input(&line, &changed, &other);

                if let Some(why) = failure(&whole) {
                    failed.push(format!("{line} {why}:\n{}", whole.escape_ascii()));
                }
            }
        }
    }

    failed
}

/// Fills every list, map and text of each kind.
#[test]
fn every_kind_filled_to_the_limit() {
    let mut places: Vec<(String, Place)> = Vec::new();
    let mut seen = std::collections::BTreeSet::new();

    for strategy in kinds::all() {
        let resource = strategy.resource();
        let line = format!("{} {}", resource.api_version(), resource.kind);
        let schema = schema::kind(&resource.group, &resource.version, &resource.kind).expect("a schema");
        let mut of_kind = Vec::new();
        collect(schema, &mut Vec::new(), &mut of_kind);

        // Several kinds contain the spec of a pod, and all contain object metadata. Each definition is tested once.
        of_kind.retain(|place| seen.insert(place.last_two()));
        places.extend(of_kind.into_iter().map(|place| (line.clone(), place)));
    }

    println!("{} places", places.len());

    let failed = each(&places, |(line, place)| {
        let why = filled(line, place);

        why.map(|why| format!("{line}: {} {why}", place.name()))
            .into_iter()
            .collect()
    });

    assert!(failed.is_empty(), "{}", failed.join("\n"));
}

/// The reason why a filled field fails, if it does.
fn filled(line: &str, place: &Place) -> Option<String> {
    let body = |fill_bytes| {
        let mut tree = json!({"metadata": {"name": "a"}});
        place.fill(&mut tree, fill_bytes);

        input(
            line,
            tree.to_string().as_bytes(),
            r#"{"metadata":{"labels":{"a":"b"}}}"#,
        )
    };

    match time_of(&body(fill_bytes() / FIRST_PART)) {
        Ok(took) if took < SUSPICIOUS && number_from_env("KONTIKI_FUZZ_FILL").is_none() => None,
        Ok(_) => failure(&body(fill_bytes())),
        Err(why) => Some(why),
    }
}

/// A field that is filled.
struct Place {
    /// Field names from the root. `[]` stands for an item of a list and `{}` for a value of a map.
    path: Vec<String>,
    owner: String,
    schema: &'static Schema,
}

impl Place {
    fn name(&self) -> String {
        self.path.join(".")
    }

    /// The definition that contains the field, and the name of the field.
    fn last_two(&self) -> (String, String) {
        (self.owner.clone(), self.path.last().cloned().unwrap_or_default())
    }

    fn fill(&self, tree: &mut Tree, bytes: usize) {
        let mut at = tree;

        for step in &self.path {
            at = match step.as_str() {
                "[]" => {
                    *at = json!([null]);
                    &mut at[0]
                }
                "{}" => {
                    *at = json!({"a": null});
                    &mut at["a"]
                }
                field => {
                    if !at.is_object() {
                        *at = json!({});
                    }

                    &mut at[field]
                }
            };
        }

        *at = much(self.schema, bytes);
    }
}

/// Collects all lists, maps and texts of a schema.
fn collect(schema: &'static Schema, path: &mut Vec<String>, places: &mut Vec<Place>) {
    let SchemaShape::Struct(inner) = &schema.shape else {
        return;
    };

    if path.len() > DEPTH_MAX {
        return;
    }

    for field in &inner.fields {
        path.push(field.name.to_string());

        let mut add = || {
            places.push(Place {
                path: path.clone(),
                owner: schema.name.to_string(),
                schema: &field.child,
            });
        };

        match &field.child.shape {
            SchemaShape::List(list) => {
                add();
                descend(&list.item, "[]", path, places);
            }
            SchemaShape::Map(map) => {
                add();
                descend(&map.value, "{}", path, places);
            }
            SchemaShape::String
            | SchemaShape::Quantity
            | SchemaShape::IntOrString
            | SchemaShape::Time
            | SchemaShape::Bytes => add(),
            SchemaShape::Any | SchemaShape::Embedded => add(),
            _ => collect(&field.child, path, places),
        }

        path.pop();
    }
}

/// Generates a value of the given size for a schema.
fn much(schema: &Schema, bytes: usize) -> Tree {
    match &schema.shape {
        SchemaShape::List(list) => many(&list.item, bytes),
        SchemaShape::Map(map) => {
            let entry = |at: usize| (format!("k{at}"), small(&map.value));
            let count = bytes / (small(&map.value).to_string().len() + 12);
            Tree::Object((0..count).map(entry).collect())
        }
        SchemaShape::Any | SchemaShape::Embedded => {
            (0..1_000).fold(json!({}), |inner, _| json!({"f:a": inner}))
        }
        _ => json!("a".repeat(bytes)),
    }
}

fn descend(child: &'static ChildSchema, step: &str, path: &mut Vec<String>, places: &mut Vec<Place>) {
    path.push(step.to_owned());
    collect(child, path, places);
    path.pop();
}

/// A list of the given size. Items with a name have different names.
fn many(item: &Schema, bytes: usize) -> Tree {
    let one = small(item);
    let count = bytes / (one.to_string().len() + 8);

    let number = |at: usize| match &one {
        Tree::String(_) => json!(format!("a{at}")),
        Tree::Object(fields) if fields.contains_key("name") => {
            let mut item = one.clone();
            item["name"] = json!(format!("a{at}"));
            item
        }
        other => other.clone(),
    };

    (0..count).map(number).collect()
}

/// The smallest value that is not null.
fn small(schema: &Schema) -> Tree {
    match &schema.shape {
        SchemaShape::Struct(inner) => {
            let named = inner.fields.iter().find(|field| &*field.name == "name");
            named.map_or_else(|| json!({}), |_| json!({"name": "a"}))
        }
        SchemaShape::Map(_) | SchemaShape::Any | SchemaShape::Embedded | SchemaShape::Either { .. } => {
            json!({})
        }
        SchemaShape::List(_) => json!([]),
        SchemaShape::Boolean => json!(true),
        SchemaShape::Integer { .. } | SchemaShape::Number => json!(1),
        SchemaShape::Quantity | SchemaShape::IntOrString => json!("1"),
        SchemaShape::Time => json!("2026-01-02T03:04:05Z"),
        SchemaShape::MicroTime => json!("2026-01-02T03:04:05.000006Z"),
        SchemaShape::Bytes => json!("YQ=="),
        SchemaShape::String => json!("a"),
    }
}
