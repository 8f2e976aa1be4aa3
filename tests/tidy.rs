//! The repository rules that a program can check: which crate may depend on which, what pure code must not use,
//! and (in `tidy/`) the layout of the code, unused dependencies and names in the documentation.
//!
//! Only `UPDATE=1` changes a file. A rule is a table row or a short function with its reason. A comment in a checked
//! file cannot switch a rule off.

#[path = "tidy/advisories.rs"]
mod advisories;
#[path = "tidy/commands.rs"]
mod commands;
#[path = "tidy/docs.rs"]
mod docs;
#[path = "tidy/durable_files.rs"]
mod durable_files;
#[path = "tidy/field_paths.rs"]
mod field_paths;
#[path = "tidy/generic_code.rs"]
mod generic_code;
#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/kernel.rs"]
mod kernel;
#[path = "tidy/language.rs"]
mod language;
#[path = "tidy/layout.rs"]
mod layout;
#[path = "tidy/ledger.rs"]
mod ledger;
#[path = "tidy/limits.rs"]
mod limits;
#[path = "tidy/manifests.rs"]
mod manifests;
#[path = "tidy/names.rs"]
mod names;
#[path = "tidy/printed_commands.rs"]
mod printed_commands;
#[path = "tidy/shell.rs"]
mod shell;
#[path = "tidy/stored_objects.rs"]
mod stored_objects;
#[path = "tidy/upstream.rs"]
mod upstream;
#[path = "tidy/version.rs"]
mod version;

use std::path::{Path, PathBuf};

/// The crates of this workspace that each crate may depend on. The missing entries are what the table is for: controllers,
/// nodeagent and netproxy are ordinary clients of the API, and the state machine `mvcc` does not depend on the log. Only
/// the binary depends on `ops/local` and `ops/migrate`, and no component depends on a crate in `ops/`.
const EDGES: [(&str, &[&str]); 51] = [
    ("proto", &[]),
    ("lib/allocator", &[]),
    ("lib/api-objects", &["json-tree", "values"]),
    ("lib/command", &["durable", "json-tree", "values"]),
    ("lib/cron", &["values"]),
    ("lib/dialer", &["tasks", "values"]),
    ("lib/durable", &[]),
    ("lib/json-tree", &[]),
    ("proto/k8s", &[]),
    ("lib/node-problems", &[]),
    ("lib/panics", &["values"]),
    ("lib/process-metrics", &["k8s", "values"]),
    ("lib/listener", &["tasks"]),
    ("lib/restore-plan", &["api-objects", "json-tree", "values"]),
    ("lib/tasks", &[]),
    ("lib/text-file", &[]),
    ("lib/values", &["json-tree"]),
    ("lib/volume-data", &["api-objects", "tasks"]),
    ("lib/x509", &[]),
    ("raft-store/mvcc", &["proto"]),
    (
        "raft-store",
        &["durable", "listener", "mvcc", "proto", "tasks", "values"],
    ),
    ("apiserver/schema", &["json-tree", "k8s", "values"]),
    ("apiserver/cel", &["json-tree", "values"]),
    (
        "apiserver/kinds",
        &[
            "json-tree",
            "api-objects",
            "cel-k8s",
            "cron",
            "k8s",
            "schema",
            "values",
        ],
    ),
    (
        "apiserver/restoration",
        &["json-tree", "api-objects", "cron", "kinds", "mvcc", "values"],
    ),
    (
        "apiserver/journal",
        &[
            "access",
            "api-objects",
            "json-tree",
            "mvcc",
            "raft-store",
            "restoration",
        ],
    ),
    (
        "apiserver/access",
        &[
            "cel-k8s",
            "durable",
            "json-tree",
            "k8s",
            "text-file",
            "values",
            "x509",
        ],
    ),
    (
        "apiserver",
        &[
            "dialer",
            "durable",
            "journal",
            "json-tree",
            "api-objects",
            "cel-k8s",
            "k8s",
            "listener",
            "schema",
            "kinds",
            "access",
            "mvcc",
            "panics",
            "process-metrics",
            "raft-store",
            "restoration",
            "restore-plan",
            "tasks",
            "values",
        ],
    ),
    (
        "lib/controller-runtime",
        &["json-tree", "api-objects", "k8s", "panics", "tasks", "values"],
    ),
    (
        "controllers",
        &[
            "json-tree",
            "api-objects",
            "cron",
            "k8s",
            "controller-runtime",
            "kinds",
            "tasks",
            "values",
        ],
    ),
    (
        "nodeagent",
        &[
            "api-objects",
            "controller-runtime",
            "dialer",
            "durable",
            "json-tree",
            "k8s",
            "listener",
            "node-problems",
            "process-metrics",
            "proto",
            "schema",
            "tasks",
            "text-file",
            "values",
            "volume-data",
            "x509",
        ],
    ),
    (
        "netproxy",
        &[
            "controller-runtime",
            "durable",
            "json-tree",
            "listener",
            "node-problems",
            "tasks",
            "values",
        ],
    ),
    (
        "netproxy/acme",
        &["dialer", "json-tree", "ingress", "netproxy", "controller-runtime"],
    ),
    (
        "netproxy/ingress",
        &[
            "json-tree",
            "listener",
            "netproxy",
            "node-problems",
            "process-metrics",
            "controller-runtime",
            "tasks",
            "values",
            "x509",
        ],
    ),
    (
        "ops/backup",
        &[
            "access",
            "api-objects",
            "apiserver",
            "command",
            "dialer",
            "durable",
            "journal",
            "json-tree",
            "raft-store",
            "restoration",
            "restore-plan",
            "tasks",
            "values",
        ],
    ),
    (
        "ops/distribution",
        &[
            "access",
            "api-objects",
            "apiserver",
            "command",
            "dialer",
            "json-tree",
            "kontiki-backup",
            "kontiki-volumes",
            "nodeagent",
            "raft-store",
            "controller-runtime",
            "tasks",
            "values",
        ],
    ),
    (
        "ops/volumes",
        &[
            "access",
            "api-objects",
            "apiserver",
            "command",
            "json-tree",
            "kontiki-backup",
            "raft-store",
            "restore-plan",
            "controller-runtime",
            "tasks",
            "values",
            "volume-data",
        ],
    ),
    (
        "ops/cluster",
        &[
            "dialer",
            "access",
            "api-objects",
            "apiserver",
            "command",
            "json-tree",
            "k8s",
            "kontiki-backup",
            "netproxy",
            "node-problems",
            "nodeagent",
            "proto",
            "raft-store",
            "controller-runtime",
            "tasks",
            "values",
        ],
    ),
    (
        "ops/health",
        &[
            "access",
            "api-objects",
            "apiserver",
            "command",
            "dialer",
            "ingress",
            "json-tree",
            "kontiki-backup",
            "kontiki-cluster",
            "netproxy",
            "node-problems",
            "raft-store",
            "controller-runtime",
            "tasks",
            "values",
        ],
    ),
    (
        "ops/host",
        &[
            "access",
            "api-objects",
            "apiserver",
            "command",
            "controller-runtime",
            "durable",
            "json-tree",
            "kontiki-backup",
            "kontiki-cluster",
            "netproxy",
            "node-problems",
            "nodeagent",
            "raft-store",
            "values",
        ],
    ),
    ("ops/images", &["api-objects", "command", "json-tree", "tasks"]),
    (
        "ops/local",
        &[
            "command",
            "controller-runtime",
            "durable",
            "json-tree",
            "k8s",
            "kontiki-cluster",
            "kontiki-host",
            "kontiki-images",
            "listener",
            "netproxy",
            "nodeagent",
            "tasks",
            "values",
        ],
    ),
    (
        "ops/migrate",
        &[
            "access",
            "api-objects",
            "apiserver",
            "command",
            "controllers",
            "durable",
            "ingress",
            "json-tree",
            "k8s",
            "kinds",
            "kontiki-cluster",
            "netproxy",
            "raft-store",
            "restoration",
            "values",
        ],
    ),
    (
        "chaos",
        &[
            "access",
            "allocator",
            "apiserver",
            "controllers",
            "proto",
            "mvcc",
            "raft-store",
            "controller-runtime",
            "suite",
            "tests",
        ],
    ),
    ("chaos/suite", &["tests"]),
    ("tests", &[]),
    ("tests/skipped", &[]),
    (
        "tests/upstream/fields",
        &[
            "json-tree",
            "access",
            "apiserver",
            "k8s",
            "kinds",
            "raft-store",
            "schema",
            "tests",
        ],
    ),
    (
        "tests/fuzz",
        &[
            "json-tree",
            "cel-k8s",
            "proto",
            "k8s",
            "mvcc",
            "raft-store",
            "schema",
            "kinds",
            "access",
            "apiserver",
            "nodeagent",
            "netproxy",
            "ingress",
            "controller-runtime",
            "values",
            "fields",
        ],
    ),
    ("benches", &["tests", "volume-data"]),
    (
        ".",
        &[
            "access",
            "acme",
            "allocator",
            "api-objects",
            "apiserver",
            "command",
            "controller-runtime",
            "controllers",
            "durable",
            "ingress",
            "json-tree",
            "k8s",
            "kinds",
            "kontiki-backup",
            "kontiki-cluster",
            "kontiki-distribution",
            "kontiki-health",
            "kontiki-host",
            "kontiki-images",
            "kontiki-local",
            "kontiki-migrate",
            "kontiki-volumes",
            "netproxy",
            "node-problems",
            "nodeagent",
            "raft-store",
            "restore-plan",
            "tasks",
            "values",
            "volume-data",
        ],
    ),
];

/// Files and folders with pure code, which has no effects, and words that pure code does not contain.
const PURE: [&str; 27] = [
    "chaos/suite/src/check",
    "chaos/suite/src/report",
    "lib/api-objects/src",
    "lib/cron/src",
    "netproxy/acme/src/ledger.rs",
    "lib/restore-plan/src",
    "lib/values/src",
    "raft-store/mvcc/src",
    "apiserver/cel/src",
    "apiserver/schema/src",
    "apiserver/kinds/src",
    "apiserver/restoration/src",
    "controllers/src/scheduler/cycle.rs",
    "netproxy/src/model",
    "ops/volumes/src/operations/plan",
    "netproxy/src/compile",
    "netproxy/src/balancer/plan.rs",
    "netproxy/src/policy/rules.rs",
    "netproxy/src/policy/state.rs",
    "netproxy/src/diff.rs",
    "netproxy/src/dns/zone.rs",
    "nodeagent/src/container",
    "nodeagent/src/model",
    "nodeagent/src/pod/conditions.rs",
    "nodeagent/src/pod/phase.rs",
    "nodeagent/src/pod/status.rs",
    "ops/local/src/layout.rs",
];

const IMPURE_WORDS: [&str; 13] = [
    "async fn",
    ".await",
    "SystemTime::now",
    "Instant::now",
    "Timestamp::now",
    "std::fs::",
    "std::net::TcpStream",
    "std::process::",
    "thread::spawn",
    "rand::",
    "tokio::",
    "tasks::",
    "RandomState",
];

/// Marks of unfinished features and of tests that check nothing. Written in two parts so that this file does not contain them.
const UNFINISHED: [[&str; 2]; 4] = [
    ["todo", "!("],
    ["unimplemented", "!("],
    ["#[ign", "ore"],
    ["assert!(tr", "ue)"],
];

#[test]
fn crates_depend_only_on_allowed_crates() {
    let ours: Vec<String> = EDGES.iter().map(|(folder, _)| package_name(folder)).collect();
    let mut wrong = Vec::new();

    for (folder, allowed) in EDGES {
        for dependency in dependencies(folder) {
            if ours.contains(&dependency) && !allowed.contains(&dependency.as_str()) {
                wrong.push(format!("{folder} must not depend on {dependency}"));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_crate_has_a_row() {
    let manifests = files(&root(), &|path| {
        path.file_name().is_some_and(|name| name == "Cargo.toml")
    });

    for manifest in manifests {
        let folder = manifest
            .parent()
            .expect("a file in a folder")
            .strip_prefix(root())
            .expect("below the root");

        let folder = if folder.as_os_str().is_empty() {
            ".".to_owned()
        } else {
            folder.display().to_string()
        };

        assert!(
            EDGES.iter().any(|(row, _)| *row == folder),
            "{folder} has no row in EDGES"
        );
    }
}

#[test]
fn pure_code_has_no_effects() {
    let mut wrong = Vec::new();

    for file in rust_files().into_iter().filter(|file| is_pure(file)) {
        for (number, line) in production_lines(&file) {
            if let Some(word) = IMPURE_WORDS.iter().find(|word| code_of(&line).contains(**word)) {
                wrong.push(format!("{}:{number}: `{word}` in pure code", shown(&file)));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn no_feature_is_unfinished() {
    let mut wrong = Vec::new();

    for file in rust_files() {
        for (number, line) in read(&file).lines().enumerate() {
            if UNFINISHED
                .iter()
                .any(|parts| code_of(line).contains(&parts.concat()))
            {
                wrong.push(format!("{}:{}: {}", shown(&file), number + 1, line.trim()));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_module_has_a_header() {
    let wrong: Vec<String> = rust_files()
        .into_iter()
        .filter(|file| !read(file).trim_start().starts_with("//!"))
        .map(|file| shown(&file))
        .collect();

    assert!(
        wrong.is_empty(),
        "these files do not begin with a `//!` comment:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn finds_violations() {
    assert_eq!(code_of("let a = 1; // .await"), "let a = 1; ");
    assert!(is_pure(&root().join("raft-store/mvcc/src/apply.rs")));
    assert!(!is_pure(&root().join("raft-store/src/store.rs")));
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ is in the root")
        .to_owned()
}

fn shown(file: &Path) -> String {
    file.strip_prefix(root()).unwrap_or(file).display().to_string()
}

fn read(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

fn rust_files() -> Vec<PathBuf> {
    files(&root(), &|path| {
        path.extension().is_some_and(|extension| extension == "rs")
    })
}

fn files(folder: &Path, wanted: &dyn Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut found = Vec::new();

    for entry in std::fs::read_dir(folder).expect("a readable tree").flatten() {
        let path = entry.path();
        let name = entry.file_name();

        if path.is_dir() {
            if name != "target" && !name.to_string_lossy().starts_with('.') {
                found.extend(files(&path, wanted));
            }
        } else if wanted(&path) {
            found.push(path);
        }
    }

    found.sort();
    found
}

fn is_pure(file: &Path) -> bool {
    let shown = shown(file);
    file.file_name().is_some_and(|name| name == "plan.rs") || PURE.iter().any(|pure| shown.starts_with(pure))
}

fn is_product(file: &Path) -> bool {
    let shown = shown(file);
    !["benches/", "chaos/", "tests/"]
        .iter()
        .any(|folder| shown.starts_with(folder))
}

/// The lines before the test module of a file, numbered from 1.
fn production_lines(file: &Path) -> Vec<(usize, String)> {
    let in_tests = shown(file).contains("/tests/") || shown(file).ends_with("tests.rs");
    let text = if in_tests { String::new() } else { read(file) };

    text.lines()
        .enumerate()
        .take_while(|(_, line)| line.trim() != "#[cfg(test)]")
        .map(|(number, line)| (number + 1, line.to_owned()))
        .collect()
}

fn code_of(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

fn package_name(folder: &str) -> String {
    let manifest = read(&root().join(folder).join("Cargo.toml"));

    let line = manifest
        .lines()
        .skip_while(|line| *line != "[package]")
        .find(|line| line.starts_with("name"));

    line.and_then(|line| line.split('"').nth(1))
        .expect("a package has a name")
        .to_owned()
}

/// The ordinary and build dependencies of a crate. Tests may use any crate.
fn dependencies(folder: &str) -> Vec<String> {
    let manifest = read(&root().join(folder).join("Cargo.toml"));
    let mut section = String::new();
    let mut found = Vec::new();

    for line in manifest.lines() {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']).to_owned();
        } else if section == "dependencies" || section == "build-dependencies" {
            found.extend(
                line.split([' ', '=', '.'])
                    .next()
                    .filter(|name| !name.is_empty())
                    .map(str::to_owned),
            );
        }
    }

    found
}
