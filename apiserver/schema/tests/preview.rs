//! Judges the tables of the preview by the next release's module k8s.io/api, in the version that tests/server/clients/preview
//! requires. The test data of the module has one object of each kind with every field set, in JSON, YAML and protobuf.

use std::path::PathBuf;
use std::process::Command;

use schema::decode::{self, BodySyntax};
use schema::protobuf::{self, ProtobufEncoder};
use schema::{ApiRelease, Schema, Tree};

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

#[test]
fn the_tables_of_the_preview_are_those_of_the_module() {
    if module().is_none() {
        return;
    }

    let ended = Command::new("python3")
        .arg(format!("{REPOSITORY}/proto/k8s/generate/run"))
        .args(["--check", "--preview"])
        .arg(module_cache())
        .output()
        .expect("python3 starts");

    let printed = [ended.stdout, ended.stderr].concat();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&printed));
}

#[test]
fn every_field_of_the_next_release_is_decoded_and_encoded_only_with_the_preview() {
    let Some(module) = module() else { return };
    let token_request = ("authentication.k8s.io", "v1", "TokenRequest");
    let resources = k8s::tables::resources()
        .iter()
        .map(|row| (row.group, row.version, row.kind));
    let mut extended = Vec::new();

    for (group, version, kind) in resources.chain([token_request]) {
        // Other modules have these two kinds, and the next release removes this version.
        if matches!(kind, "APIService" | "CustomResourceDefinition") || version == "v1alpha2" {
            continue;
        }

        let stem = format!(
            "{}.{version}.{kind}",
            if group.is_empty() { "core" } else { group }
        );
        let read =
            |extension| std::fs::read(module.join(format!("testdata/HEAD/{stem}.{extension}"))).expect(&stem);
        let served = schema::kind(group, version, kind).expect("a built-in kind");

        if check(served, &read("json"), &read("yaml"), &read("pb")) {
            extended.push(kind);
        }
    }

    extended.sort_unstable();

    assert_eq!(
        extended.join(" "),
        "CSINode CronJob DaemonSet Deployment HorizontalPodAutoscaler Job Node PersistentVolumeClaim Pod PodTemplate ReplicaSet \
         ReplicationController ResourceClaim ResourceClaimTemplate ResourceSlice StatefulSet TokenRequest"
    );
}

/// Returns whether the next release adds fields to the kind.
fn check(served: &Schema, json: &[u8], yaml: &[u8], envelope: &[u8]) -> bool {
    let name = &*served.name;
    let preview = schema::definition_in(ApiRelease::Preview, name).expect(name);
    let message = protobuf::unwrap(envelope).expect(name).raw;
    let whole = decode::typed(preview, BodySyntax::Json, json).expect(name);

    assert_eq!(whole.strict, [""; 0], "{name}");
    assert_eq!(decode::typed(preview, BodySyntax::Yaml, yaml).expect(name), whole);
    assert_eq!(from_protobuf(preview, message, &whole.tree), whole.tree);

    let mut encoded = Vec::new();
    let encoder = ProtobufEncoder::of_release(ApiRelease::Preview, name).expect(name);
    encoder
        .encode(whole.tree.to_string().as_bytes(), &mut encoded)
        .expect(name);
    assert!(encoded == message, "{name} is encoded otherwise");

    // The preview drops exactly those fields that are unknown without it.
    let known = decode::typed(served, BodySyntax::Json, json).expect(name);
    let mut dropped = whole.tree;
    schema::preview::remove_fields(preview, &mut dropped, None, &[]);

    assert_eq!(dropped, known.tree);
    assert_eq!(from_protobuf(served, message, &known.tree), known.tree);
    !known.strict.is_empty()
}

/// Decodes a message as a server does. Its kind is that of `identity`.
fn from_protobuf(schema: &Schema, message: &[u8], identity: &Tree) -> Tree {
    let mut tree = protobuf::decode_in(schema.release, &schema.name, message).expect("a message");

    for name in ["apiVersion", "kind"] {
        tree[name] = identity[name].clone();
    }

    assert_eq!(
        decode::conform(schema, &mut tree),
        Ok(Vec::new()),
        "{}",
        schema.name
    );
    tree
}

/// The folder of the module, if it was fetched.
fn module() -> Option<PathBuf> {
    let required =
        std::fs::read_to_string(format!("{REPOSITORY}/tests/server/clients/preview/go.mod")).expect("go.mod");
    let version = required
        .lines()
        .find_map(|line| line.strip_prefix("\tk8s.io/api "));
    let module = module_cache().join(format!("k8s.io/api@{}", version.expect("go.mod has the module")));

    if !module.exists() {
        skipped::report!(
            "{} does not exist (.ci/deps clients fetches it)",
            module.display()
        );
        return None;
    }

    Some(module)
}

fn module_cache() -> PathBuf {
    let set = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let of_user = || set("XDG_CACHE_HOME").or_else(|| Some(set("HOME")?.join(".cache")));
    let cache = set("KONTIKI_CACHE")
        .or_else(|| Some(of_user()?.join("kontiki")))
        .expect("HOME is set");
    cache.join("go/mod")
}
