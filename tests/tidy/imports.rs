//! The modules of a crate do not import each other in a circle. The rule has no exceptions.
//!
//! Imports are followed through re-exports. A module and the modules inside of it may import each other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::slice::Iter;
use std::sync::LazyLock;

use regex::Regex;

use crate::{EDGES, files, read, root, shown};

/// Comments, literals, and items for tests.
const NO_IMPORTS: &str =
    r##"(?s)//[^\n]*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|#\[cfg\(test\)\]\n[^;{]*(?:;|\{.*?\n\})"##;

/// The names from the root of a crate to a module or to an item.
type Names = Vec<String>;
/// For each module, the names that it imports and what they stand for.
type Modules = BTreeMap<Names, Vec<(String, Names)>>;

#[test]
fn modules_have_no_import_circles() {
    let is_code = |file: &Path| {
        file.extension().is_some_and(|extension| extension == "rs") && !shown(file).contains("tests")
    };
    let mut wrong = Vec::new();
    for (folder, _) in EDGES {
        let source = root().join(folder).join("src");
        let found = if source.is_dir() { files(&source, &is_code) } else { Vec::new() };
        let texts = found.iter().map(|file| (module_of(file, &source), read(file))).collect();
        wrong.extend(circles(&texts).into_iter().map(|circle| format!("{folder}: {circle}")));
    }
    assert!(
        wrong.is_empty(),
        "these modules import each other; move what they share below them:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn finds_circles() {
    let a = "use super::b::{Thing, other as second};\n#[cfg(test)]\nmod tests {\n    use crate::c::X;\n}";
    let b = "// use c::No;\nfn f<'a>() { crate::a::f(\"crate::c::f\", '\"') }";
    let check = |a: &str| {
        let files =
            [("", "mod a; mod b; mod c; pub use b::Thing;"), ("a", a), ("b", b), ("c", "use crate::Thing;")];
        circles(&files.map(|(name, text)| (names(name), text.to_owned())).into())
    };
    assert_eq!(check(a), ["a -> b -> a"]);
    assert_eq!(check("use crate::c::X;"), ["a -> c -> b -> a"], "through a re-export");
    assert_eq!(check(""), [""; 0]);
}

fn names(path: &str) -> Names {
    path.split("::").filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// The module in a file: `a` for `a.rs`, `a/mod.rs` and `a/a.rs`.
fn module_of(file: &Path, source: &Path) -> Names {
    let inside: PathBuf = file.strip_prefix(source).expect("a file of this folder").with_extension("");
    let mut path: Names = inside.iter().map(|name| name.to_string_lossy().into_owned()).collect();
    path.dedup();
    path.pop_if(|name| ["mod", "lib", "main"].contains(&&**name));
    path
}

fn circles(texts: &BTreeMap<Names, String>) -> Vec<String> {
    let modules: Modules = texts.iter().map(|(name, text)| (name.clone(), imports(text))).collect();
    let mut edges = BTreeMap::new();
    for (name, imported) in &modules {
        let used = imported.iter().filter_map(|(_, path)| resolve(&modules, name, path, 0));
        let used: BTreeSet<Names> =
            used.filter(|other| !other.starts_with(name) && !name.starts_with(other)).collect();
        edges.insert(name.clone(), used);
    }
    let (mut done, mut wrong) = (BTreeSet::new(), Vec::new());
    edges.keys().for_each(|name| visit(name, &edges, &mut Vec::new(), &mut done, &mut wrong));
    wrong
}

/// Follows the imports depth first and reports each one that leads back to a module of `above`.
fn visit(
    name: &Names,
    edges: &BTreeMap<Names, BTreeSet<Names>>,
    above: &mut Vec<Names>,
    done: &mut BTreeSet<Names>,
    wrong: &mut Vec<String>,
) {
    if let Some(start) = above.iter().position(|other| other == name) {
        let circle = above[start..].iter().chain([name]).map(|module| module.join("::"));
        wrong.push(circle.collect::<Vec<_>>().join(" -> "));
    } else if done.insert(name.clone()) {
        above.push(name.clone());
        edges[name].iter().for_each(|other| visit(other, edges, above, done, wrong));
        above.pop();
    }
}

/// The paths in `use`, and those in code that begin with `crate`, `self` or `super`.
fn imports(text: &str) -> Vec<(String, Names)> {
    static SKIPPED: LazyLock<Regex> = LazyLock::new(|| Regex::new(NO_IMPORTS).expect("a valid expression"));
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\w+|::|\S").expect("a valid expression"));
    let text = SKIPPED.replace_all(text, "");
    let tokens: Vec<&str> = TOKEN.find_iter(&text).map(|found| found.as_str()).collect();
    let (mut rest, mut found) = (tokens.iter(), Vec::new());
    while let Some(&token) = rest.next() {
        if token == "use" {
            import(&mut rest, &[], &mut found);
        } else if ["crate", "self", "super"].contains(&token) {
            import(&mut rest, &[token.to_owned()], &mut found);
        }
    }
    found
}

/// Reads one tree of names up to the character after it, which is returned.
fn import<'a>(rest: &mut Iter<'_, &'a str>, above: &[String], found: &mut Vec<(String, Names)>) -> &'a str {
    let (mut path, mut alias) = (above.to_vec(), None);
    while let Some(&token) = rest.next() {
        match token {
            "::" | "*" => {}
            "{" => {
                while import(rest, &path, found) == "," {}
                path.clear();
            }
            "as" => alias = rest.next().map(|name| (*name).to_owned()),
            _ if token.starts_with(|first: char| first.is_alphanumeric() || first == '_') => {
                path.push(token.to_owned())
            }
            _ => {
                if let Some(last) = path.get(above.len()..).and_then(<[String]>::last) {
                    found.push((alias.unwrap_or_else(|| last.clone()), path));
                }
                return token;
            }
        }
    }
    ";"
}

/// The module that defines what `path` means in the module `at`. Nothing for other crates.
fn resolve(modules: &Modules, at: &[String], path: &[String], depth: usize) -> Option<Names> {
    let import = |module: &[String], path: &[String]| {
        let (_, target) =
            modules[module].iter().find(|(name, target)| *name == path[0] && target != path && depth < 9)?;
        resolve(modules, module, &[target, &path[1..]].concat(), depth + 1)
    };
    let mut here = if path.first()? == "crate" { Vec::new() } else { at.to_vec() };
    let local = ["crate", "self", "super"].contains(&&*path[0]);
    if !local && !modules.contains_key(&[at, &path[..1]].concat()) {
        return import(at, path);
    }
    for (place, name) in path.iter().enumerate().skip(usize::from(path[0] == "crate")) {
        here.push(name.clone());
        if name == "super" {
            here.truncate(here.len().saturating_sub(2));
        } else if name == "self" || !modules.contains_key(&here) {
            here.pop();
            if name != "self" {
                return import(&here, &path[place..]).or(Some(here));
            }
        }
    }
    Some(here)
}
