//! Every dependency that a manifest names is used, as far as a text search can tell, and packages are optimized as a whole.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{EDGES, code_of, files, read, root};

/// Dependencies that a crate needs although its sources do not name them: crate, dependency, reason.
const UNNAMED: [(&str, &str, &str); 1] = [("controllers", "k8s-openapi", "kube needs its version feature")];

/// Stands for `[workspace.dependencies]` in [`UNNAMED`].
const WORKSPACE: &str = "workspace";

#[test]
fn crates_use_the_dependencies_they_name() {
    let mut unused = BTreeSet::new();

    for (folder, _) in EDGES {
        let sources = sources_of(folder);

        for dependency in named_in(&manifest(folder), &is_of_crate) {
            if !sources.iter().any(|source| mentions(source, &dependency)) {
                unused.insert((folder.to_owned(), dependency));
            }
        }
    }

    compare(unused, &|folder| folder != WORKSPACE);
}

#[test]
fn workspace_dependencies_are_used_by_a_crate() {
    let used: BTreeSet<String> = EDGES
        .iter()
        .flat_map(|(folder, _)| named_in(&manifest(folder), &is_of_crate))
        .collect();

    let offered = named_in(&manifest("."), &|section| section == "workspace.dependencies");

    let unused = offered
        .into_iter()
        .filter(|dependency| !used.contains(dependency));

    compare(
        unused
            .map(|dependency| (WORKSPACE.to_owned(), dependency))
            .collect(),
        &|folder| folder == WORKSPACE,
    );
}

/// .ci/clippy lints a library only while it compiles its unit tests.
#[test]
fn every_library_is_compiled_for_unit_tests() {
    for (folder, _) in EDGES {
        let settings = named_in(&manifest(folder), &|section| section == "lib");
        let is_set = settings.iter().any(|name| name == "test");
        assert!(!is_set, "{folder}: remove `test` from [lib]");
    }
}

#[test]
fn packages_optimize_the_crates_that_the_release_build_does_not() {
    let text = manifest(".");
    let overridden = named_in(&text, &|section| section == "profile.dist.package");

    let (_, release) = text.split_once("[profile.release.package]\n").unwrap();
    let release = release.lines().take_while(|line| !line.starts_with('['));

    let forgotten: Vec<&str> = release
        .filter(|line| line.contains("opt-level = 0") || line.contains("opt-level = \"z\""))
        .filter_map(|line| line.split(' ').next())
        .filter(|name| !overridden.iter().any(|other| other == name))
        .collect();

    assert!(forgotten.is_empty(), "[profile.dist.package] lacks {forgotten:?}");
}

#[test]
fn finds_names_of_crates() {
    assert!(mentions("use tokio_util::sync::CancellationToken;", "tokio-util"));
    assert!(mentions("    let value: serde_json::Value;", "serde_json"));
    assert!(!mentions("use serde_json::Value;", "serde"));

    assert!(!mentions(
        "use rustls::pki_types::ServerName;",
        "rustls-pki-types"
    ));

    assert!(!mentions("let flate2 = 1;", "flate2"));

    let manifest =
        "[dependencies]\nserde = \"1\"\n[workspace.dependencies]\nhttp.workspace = true\n# a = 1\n";

    assert_eq!(
        named_in(manifest, &|section| section == "dependencies"),
        ["serde"]
    );

    assert_eq!(
        named_in(manifest, &|section| section == "workspace.dependencies"),
        ["http"]
    );
}

/// Fails for an unused dependency without a row in [`UNNAMED`], and for a row whose dependency is used or gone.
fn compare(unused: BTreeSet<(String, String)>, of_interest: &dyn Fn(&str) -> bool) {
    let allowed: BTreeSet<(String, String)> = UNNAMED
        .iter()
        .filter(|(folder, ..)| of_interest(folder))
        .map(|(folder, dependency, _)| ((*folder).to_owned(), (*dependency).to_owned()))
        .collect();

    let line = |(folder, dependency): &(String, String), what| format!("{folder}: {dependency} {what}");

    let wrong: Vec<String> = unused
        .difference(&allowed)
        .map(|pair| line(pair, "is not used: remove it from Cargo.toml"))
        .chain(
            allowed
                .difference(&unused)
                .map(|pair| line(pair, "needs no row in UNNAMED")),
        )
        .collect();

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

fn manifest(folder: &str) -> String {
    read(&root().join(folder).join("Cargo.toml"))
}

fn is_of_crate(section: &str) -> bool {
    ["dependencies", "dev-dependencies", "build-dependencies"].contains(&section)
}

/// The names in the sections of a manifest that `wanted` accepts.
fn named_in(manifest: &str, wanted: &dyn Fn(&str) -> bool) -> Vec<String> {
    let mut section = "";
    let mut found = Vec::new();

    for line in manifest.lines() {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
        } else if wanted(section) && line.starts_with(|first: char| first.is_alphanumeric()) {
            found.extend(line.split([' ', '=', '.']).next().map(str::to_owned));
        }
    }

    found
}

/// The code of a crate without that of the crates in its subfolders.
fn sources_of(folder: &str) -> Vec<String> {
    let own = root().join(folder).components().collect::<PathBuf>();

    let nested: Vec<PathBuf> = EDGES
        .iter()
        .map(|(other, _)| root().join(other).components().collect::<PathBuf>())
        .filter(|other| *other != own && other.starts_with(&own))
        .collect();

    let is_own = |file: &Path| !nested.iter().any(|other| file.starts_with(other));

    let is_source = |file: &Path| {
        file.extension()
            .is_some_and(|extension| extension == "rs" || extension == "inc")
    };

    files(&own, &|file| is_source(file) && is_own(file))
        .iter()
        .map(|file| read(file).lines().map(code_of).collect::<Vec<_>>().join("\n"))
        .collect()
}

/// Whether code names a crate: as the beginning of a path, or alone in a `use`.
fn mentions(code: &str, dependency: &str) -> bool {
    let name = dependency.replace('-', "_");

    code.match_indices(&name).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let after = &code[at + name.len()..];
        let begins = before.is_none_or(|letter| !letter.is_alphanumeric() && letter != '_');
        let imported = code[..at].ends_with("use ") && after.starts_with([';', ' ']);
        begins && (after.starts_with("::") || imported)
    })
}
