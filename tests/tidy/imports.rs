//! The modules of a crate do not import each other in a circle. The rule has no exceptions.
//!
//! The parts of a module are its child modules, each with everything inside of it, and its own items, one by one. A use
//! from one part in another is an edge between the two, and re-exports are followed to the definition. No circle may pass
//! through two child modules, whether directly or through items of their parent. One child and the items of its parent may
//! use each other, as the files of one type do.
//!
//! The rule reads the text of formatted code. It sees names, so it does not see the call of a method.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::slice::Iter;
use std::sync::LazyLock;

use regex::Regex;

use crate::{EDGES, files, read, root};

/// Comments, literals, and items for tests.
const SKIPPED: &str =
    r##"(?s)//[^\n]*|r#".*?"#|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|#\[cfg\(test\)\]\n[^;{]*(?:;|\{.*?\n\})"##;

/// The beginning of an item, up to its keyword.
const ITEM: &str = r"(?m)^(?:pub(?:\([^)]*\))? )?(?:(?:const|async|unsafe) )*(fn|struct|enum|trait|type|const|static|impl|macro_rules!|mod|use)[ <]";
/// A path, with the text around it that makes it the name of a method, a field or a parameter.
const PATH: &str = r"(?-u)(?:\.|fn )?\w+(?:::\w+)*(?:: )?";
/// Number of re-exports that are followed. Imports that name each other end here.
const REEXPORTS_MAX: usize = 9;

/// The names from the root of a crate to a module or to an item.
type Names = Vec<String>;
type Modules = BTreeMap<Names, Module>;
/// For each part of one module, the other parts that it uses.
type Edges = BTreeMap<Part, BTreeSet<Part>>;

struct Module {
    /// The imported names, and the paths that they stand for.
    imports: Vec<(String, Names)>,
    /// The items, and the paths in them. An `impl` block belongs to its type.
    items: BTreeMap<String, BTreeSet<Names>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Child(String),
    Item(String),
}

#[test]
fn modules_have_no_import_circles() {
    let mut wrong = Vec::new();

    for (folder, _) in EDGES {
        let source = root().join(folder).join("src");

        let is_code = |file: &Path| {
            let inside = file.strip_prefix(&source).unwrap_or(file).to_string_lossy();
            inside.ends_with(".rs") && !inside.contains("tests")
        };

        let mut texts = BTreeMap::<Names, String>::new();

        for file in if source.is_dir() {
            files(&source, &is_code)
        } else {
            Vec::new()
        } {
            texts
                .entry(module_of(&file, &source))
                .or_default()
                .push_str(&read(&file));
        }

        wrong.extend(
            circles(&texts)
                .into_iter()
                .map(|circle| format!("{folder}: {circle}")),
        );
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

    let with = |a| {
        [
            ("", "pub use b::Thing;"),
            ("a", a),
            ("b", b),
            ("c", "use crate::Thing;"),
        ]
    };

    check(&with(a), &["a -> b -> a"]);
    check(&with("use crate::c::X;"), &["a -> c -> b -> a"]);
    check(&with(""), &[]);
}

#[test]
fn finds_a_circle_between_two_folders_whose_files_have_none() {
    let with = |back| {
        [
            ("", ""),
            ("top", ""),
            ("top::a", ""),
            ("top::a::one", "use crate::top::b::one::Thing;"),
            ("top::a::two", ""),
            ("top::b", ""),
            ("top::b::one", ""),
            ("top::b::two", back),
        ]
    };

    check(
        &with("use super::super::a::two::Other;"),
        &["top::a -> top::b -> top::a"],
    );

    check(&with("use super::one::Thing;"), &[]);
}

#[test]
fn finds_a_circle_through_the_items_of_a_parent() {
    let with = |parent| {
        [
            ("", parent),
            ("a", "use crate::b::Thing;"),
            ("b", "use crate::Settings;"),
        ]
    };

    check(
        &with("struct Settings {\n    of_a: a::Settings,\n}"),
        &["a -> b -> Settings -> a"],
    );

    check(
        &with("struct Settings;\nimpl<T> From<T> for Settings {\n    fn from() { a::f() }\n}"),
        &["a -> b -> Settings -> a"],
    );

    check(
        &with("struct Settings;\nfn run(settings: Settings) {\n    a::f()\n}"),
        &[],
    );
}

#[test]
fn the_files_of_one_type_are_no_circle() {
    let parent = "enum Value {\n    List(list::List),\n    Map(map::Map),\n}";

    check(
        &[
            ("", parent),
            ("list", "use super::Value;"),
            ("map", "use super::Value;"),
        ],
        &[],
    );
}

#[track_caller]
fn check(files: &[(&str, &str)], expected: &[&str]) {
    let texts = files.iter().map(|(name, text)| (names(name), (*text).to_owned()));
    assert_eq!(circles(&texts.collect()), expected);
}

fn names(path: &str) -> Names {
    path.split("::")
        .filter(|name| !name.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The module in a file: `a` for `a.rs`, `a/mod.rs` and `a/a.rs`.
fn module_of(file: &Path, source: &Path) -> Names {
    let inside: PathBuf = file
        .strip_prefix(source)
        .expect("a file of this folder")
        .with_extension("");

    let mut path: Names = inside
        .iter()
        .map(|name| name.to_string_lossy().into_owned())
        .collect();

    path.dedup();
    path.pop_if(|name| ["mod", "lib", "main"].contains(&&**name));
    path
}

/// For each pair of child modules: the shortest way from one to the other, and a way back that avoids it.
fn circles(texts: &BTreeMap<Names, String>) -> Vec<String> {
    let modules: Modules = texts
        .iter()
        .map(|(name, text)| (name.clone(), Module::parse(text)))
        .collect();

    let mut wrong = Vec::new();

    for (parent, edges) in edges(&modules) {
        let children = || edges.keys().filter(|part| matches!(part, Part::Child(_)));
        let mut reported = BTreeSet::new();

        for (one, other) in children().flat_map(|one| children().map(move |other| (one, other))) {
            let Some(there) = way(&edges, one, other, &[]) else {
                continue;
            };

            let Some(back) = way(&edges, other, one, &there[1..]) else {
                continue;
            };

            let circle = [&there[..], &back[1..]].concat();

            if reported.insert(circle.clone().into_iter().collect::<BTreeSet<_>>()) {
                let shown = |(Part::Child(name) | Part::Item(name)): &Part| {
                    [&parent[..], std::slice::from_ref(name)].concat().join("::")
                };

                wrong.push(circle.into_iter().map(shown).collect::<Vec<_>>().join(" -> "));
            }
        }
    }

    wrong
}

/// The shortest way between two different parts that passes through none of `avoided`.
fn way<'a>(edges: &'a Edges, from: &'a Part, to: &Part, avoided: &[&'a Part]) -> Option<Vec<&'a Part>> {
    let mut seen: BTreeSet<&Part> = avoided.iter().copied().chain([from]).collect();
    let mut open = VecDeque::from([(from, vec![from])]);

    while let Some((last, way)) = open.pop_front() {
        for next in edges
            .get(last)
            .into_iter()
            .flatten()
            .filter(|next| seen.insert(*next))
        {
            let longer = [&way[..], &[next]].concat();

            if next == to {
                return Some(longer);
            }

            open.push_back((next, longer));
        }
    }

    None
}

/// The edges between the parts of each module. A use is an edge in the innermost module that contains both of its ends.
fn edges(modules: &Modules) -> BTreeMap<Names, Edges> {
    let mut all = BTreeMap::<Names, Edges>::new();

    for (at, module) in modules {
        let imported = module.imports.iter().map(|(_, path)| (None, path));

        let named = module
            .items
            .iter()
            .flat_map(|(item, paths)| paths.iter().map(move |path| (Some(item), path)));

        for (user, path) in imported.chain(named) {
            let Some((other, used)) = resolve(modules, at, path, 0) else {
                continue;
            };

            // Inside of an item, the name of a module alone is a variable.
            if user.is_some() && used.is_none() {
                continue;
            }

            let depth = at
                .iter()
                .zip(&other)
                .take_while(|(one, other)| one == other)
                .count();

            let from = at
                .get(depth)
                .cloned()
                .map(Part::Child)
                .or(user.cloned().map(Part::Item));

            let to = other
                .get(depth)
                .cloned()
                .map(Part::Child)
                .or(used.map(Part::Item));

            if let Some((from, to)) = from.zip(to) {
                all.entry(at[..depth].to_vec())
                    .or_default()
                    .entry(from)
                    .or_default()
                    .insert(to);
            }
        }
    }

    all
}

/// The module that defines what `path` means in the module `at`, and the item unless it means the module. Nothing for
/// other crates and for variables.
fn resolve(
    modules: &Modules,
    at: &[String],
    path: &[String],
    depth: usize,
) -> Option<(Names, Option<String>)> {
    let mut here = at.to_vec();

    for (place, name) in path.iter().enumerate() {
        match name.as_str() {
            "crate" => here.clear(),
            "super" => drop(here.pop()),
            "self" => {}
            _ => {
                let module = modules.get(&here)?;
                let child = [&here[..], std::slice::from_ref(name)].concat();
                let is_child = modules.contains_key(&child);
                let is_item = module.items.contains_key(name);

                let import = module.imports.iter().find(|(alias, target)| {
                    alias == name && (target[0] != *name || (is_child && target.len() > 1))
                });

                // A function may have the name of a module, so the last name means the function.
                if is_child && (place + 1 < path.len() || (!is_item && import.is_none())) {
                    here = child;
                } else if let Some((_, target)) = import.filter(|_| !is_item && depth < REEXPORTS_MAX) {
                    return resolve(modules, &here, &[target, &path[place + 1..]].concat(), depth + 1);
                } else {
                    return (is_item || place > 0).then(|| (here, Some(name.clone())));
                }
            }
        }
    }

    Some((here, None))
}

impl Module {
    fn parse(text: &str) -> Self {
        static EXPRESSIONS: LazyLock<[Regex; 4]> = LazyLock::new(|| {
            [SKIPPED, ITEM, PATH, r"(?-u:\w+)|::|\S"]
                .map(|text| Regex::new(text).expect("a valid expression"))
        });

        let [skipped, item, path, token] = &*EXPRESSIONS;
        let text = skipped.replace_all(text, "");

        let mut module = Module {
            imports: Vec::new(),
            items: BTreeMap::new(),
        };

        for (at, _) in text
            .match_indices("use ")
            .filter(|(at, _)| !text[..*at].ends_with(is_in_name))
        {
            let tree = text[at + "use ".len()..]
                .split_inclusive(';')
                .next()
                .unwrap_or_default();

            let tokens: Vec<&str> = token.find_iter(tree).map(|found| found.as_str()).collect();
            import(&mut tokens.iter(), &[], &mut module.imports);
        }

        let starts: Vec<_> = item.captures_iter(&text).collect();

        let ends = starts
            .iter()
            .skip(1)
            .map(|next| next.get_match().start())
            .chain([text.len()]);

        for (start, end) in starts.iter().zip(ends) {
            let body = &text[start.get_match().end() - 1..end];

            let Some(name) = item_name(&start[1], body) else {
                continue;
            };

            let paths = path
                .find_iter(body)
                .map(|found| found.as_str())
                .filter(|path| path.contains("::") || !(path.starts_with('.') || path.contains(' ')));

            let paths: BTreeSet<&str> = paths
                .map(|path| path.trim_start_matches("fn ").trim_matches(['.', ':', ' ']))
                .collect();

            module
                .items
                .entry(name)
                .or_default()
                .extend(paths.into_iter().map(names));
        }

        module
    }
}

/// The name of an item, from its text after the keyword. An `impl` block has the name of its type.
fn item_name(keyword: &str, body: &str) -> Option<String> {
    let words = |text: &str| -> Names {
        text.split(|letter| !is_in_name(letter))
            .filter(|word| !word.is_empty())
            .map(str::to_owned)
            .collect()
    };

    let head = body.split('{').next().unwrap_or_default();

    match keyword {
        "use" => None,
        "mod" if !body.contains('{') => None,
        "impl" => {
            let mut outside = String::new();
            let mut depth = 0;

            for letter in head.replace("->", "").chars() {
                depth += i32::from(letter == '<') - i32::from(letter == '>');
                outside.push(if depth == 0 { letter } else { ' ' });
            }

            words(&outside)
                .into_iter()
                .take_while(|word| word != "where")
                .last()
        }
        _ => words(head).into_iter().next(),
    }
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Reads one tree of names up to the character after it, which is returned.
fn import<'a>(rest: &mut Iter<'_, &'a str>, above: &[String], found: &mut Vec<(String, Names)>) -> &'a str {
    let mut path = above.to_vec();
    let mut alias = None;

    while let Some(&token) = rest.next() {
        match token {
            "::" | "*" => {}
            "{" => {
                while import(rest, &path, found) == "," {}
                path.clear();
            }
            "as" => alias = rest.next().map(|name| (*name).to_owned()),
            _ if token.starts_with(is_in_name) => path.push(token.to_owned()),
            _ => {
                if path.len() > above.len() {
                    path.pop_if(|name| name == "self");
                    found.extend(alias.or(path.last().cloned()).map(|name| (name, path)));
                }

                return token;
            }
        }
    }

    ";"
}
