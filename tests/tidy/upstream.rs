//! A module that mirrors upstream names the upstream packages in the last paragraph of its first comment, so that a
//! maintainer knows what to compare for a new release of Kubernetes.
//!
//! Upstream's source is not in the repository, so the rule does not check that the packages exist.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::LazyLock;

use regex::Regex;

use crate::{read, root, rust_files, shown};

const MARK: &str = "Upstream:";

/// Folders whose root and whose modules mirror upstream, each with the modules that have no counterpart there.
const MIRRORS: [(&str, &[&str]); 6] = [
    (
        "controllers/src",
        &[
            "decoded_pods",
            "described",
            "gated",
            "late_start",
            "lease",
            "resources",
            "uptime",
            "views",
            "workloads",
        ],
    ),
    (
        "apiserver/src/handlers/admission",
        &[
            "connections",
            "form",
            "joining",
            "key_secrets",
            "node_claims",
            "options",
            "rehearsal",
            "self_repair",
            "backup_interval",
            "server_records",
            "settings",
            "watched",
        ],
    ),
    (
        "apiserver/src/handlers",
        &["mod", "credentials", "endpoints", "history", "transaction"],
    ),
    (
        "apiserver/src/filters",
        &["bodies", "parties", "revocation", "scans", "sessions"],
    ),
    ("apiserver/kinds/src", &["members", "quantity", "resource"]),
    (
        "nodeagent/src",
        &[
            "check",
            "context",
            "evidence",
            "grpc",
            "leftovers",
            "locks",
            "options",
            "pause",
            "pod_table",
            "selinux",
            "state",
            "tree",
            "uninstall",
            "volume_commands",
        ],
    ),
];

#[test]
fn modules_that_mirror_upstream_name_its_packages() {
    let mut wrong = Vec::new();

    for (folder, own) in MIRRORS {
        let modules = modules(folder);

        for name in own.iter().filter(|name| !modules.contains(**name)) {
            wrong.push(format!("{folder}: MIRRORS lists {name}, which does not exist"));
        }

        for name in &modules {
            let file = root_file(folder, name);

            match (names_packages(&read(&file)), own.contains(&name.as_str())) {
                (false, false) => {
                    wrong.push(format!("{}: name a package, or list it in MIRRORS", shown(&file)))
                }
                (true, true) => wrong.push(format!("{}: remove it from MIRRORS", shown(&file))),
                _ => {}
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "the first comment must end with upstream's packages:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn upstream_packages_are_named_in_one_form() {
    let is_malformed = |text: &str| comment(text).any(|line| line.starts_with(MARK)) && !names_packages(text);

    let wrong: Vec<String> = rust_files()
        .iter()
        .filter(|file| is_malformed(&read(file)))
        .map(|file| shown(file))
        .collect();

    assert!(
        wrong.is_empty(),
        "end the first comment with \"{MARK} `a`, `b`.\":\n{}",
        wrong.join("\n")
    );
}

#[test]
fn finds_the_paragraph() {
    assert!(names_packages(
        "//! Jobs.\n//!\n//! Upstream: `pkg/a`,\n//! `k8s.io/b`.\n\nuse a;"
    ));

    assert!(
        !names_packages("//! Jobs.\n//! Upstream: `pkg/a`."),
        "not a paragraph"
    );

    assert!(
        !names_packages("//! Upstream: `pkg/a`.\n//!\n//! Jobs."),
        "not the last paragraph"
    );

    assert!(
        !names_packages("//! Jobs.\n//!\n//! Upstream: the controller."),
        "not a package"
    );

    assert!(
        !names_packages("//! Jobs.\n\n//! Upstream: `pkg/a`."),
        "not the first comment"
    );
}

/// The names of the files and folders with code in a folder, without the tests.
fn modules(folder: &str) -> BTreeSet<String> {
    let entries = std::fs::read_dir(root().join(folder))
        .expect("a folder of MIRRORS")
        .flatten();

    entries
        .filter_map(|entry| Some(entry.path().file_stem()?.to_str()?.to_owned()))
        .filter(|name| name != "tests" && root_file(folder, name).exists())
        .collect()
}

fn root_file(folder: &str, module: &str) -> PathBuf {
    let file = root().join(folder).join(format!("{module}.rs"));

    if file.exists() {
        file
    } else {
        file.with_extension("").join("mod.rs")
    }
}

/// The lines of the first comment of a file.
fn comment(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .map_while(|line| line.strip_prefix("//!"))
        .map(str::trim)
}

fn names_packages(text: &str) -> bool {
    static FORM: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(&format!(r"^{MARK} `[^`\s]+`(, `[^`\s]+`)*\.$")).expect("a valid expression")
    });

    let lines: Vec<&str> = comment(text).collect();

    lines
        .rsplit(|line| line.is_empty())
        .next()
        .is_some_and(|last| FORM.is_match(&last.join(" ")))
}
