//! The Kubernetes release is written in one file. Code reads it from there, and the pins that cannot are compared with it.

use regex::Regex;

use crate::{production_lines, read, root, rust_files, shown};

const VERSION: &str = "proto/k8s/VERSION";

/// Files that must name the minor version themselves, and the text in them, with `{}` for that version.
const PINS: [(&str, &str); 9] = [
    (".ci/deps", "install_kubectl {}"),
    ("Cargo.toml", "features = [\"v1_{}\"]"),
    ("packaging/programs.tsv", "/crictl-v1.{}."),
    ("packaging/programs.tsv", "/release/v1.{}."),
    ("tests/server/clients/client-go/go.mod", "k8s.io/client-go v0.{}."),
    (
        "tests/server/clients/controller-runtime/go.mod",
        "k8s.io/client-go v0.{}.",
    ),
    ("tests/server/clients/envtest/go.mod", "k8s.io/client-go v0.{}."),
    ("tests/server/clients/python/requirements.txt", "kubernetes=={}."),
    ("tests/src/cluster.rs", "\"1.{}\"];"),
];

fn minor() -> String {
    read(&root().join(VERSION))
        .split('.')
        .nth(1)
        .expect("MAJOR.MINOR.PATCH")
        .to_owned()
}

#[test]
fn pinned_versions_are_the_served_version() {
    let minor = minor();

    let wrong: Vec<String> = PINS
        .iter()
        .map(|(file, text)| (file, text.replace("{}", &minor)))
        .filter(|(file, text)| !read(&root().join(file)).contains(text))
        .map(|(file, text)| format!("{file} does not contain {text}"))
        .collect();

    assert!(
        wrong.is_empty(),
        "these files do not follow {VERSION}:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn the_product_has_no_copy_of_the_version() {
    let minor = minor();
    let copy = Regex::new(&format!(r#"(\bv|/|")1[._]{minor}\b|"{minor}\\?""#)).expect("a valid expression");
    let mut wrong = Vec::new();

    for file in rust_files() {
        let name = shown(&file);

        if ["benches/", "chaos/", "tests/"]
            .iter()
            .any(|folder| name.starts_with(folder))
        {
            continue;
        }

        for (number, line) in production_lines(&file) {
            if !line.trim_start().starts_with("//") && copy.is_match(&line) {
                wrong.push(format!("{name}:{number}: {}", line.trim()));
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "use k8s::version instead:\n{}",
        wrong.join("\n")
    );
}
