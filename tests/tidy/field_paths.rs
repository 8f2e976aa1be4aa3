//! The paths of fields that the product's code has as strings exist in the tables of the API.
//!
//! A misspelt path such as `"spec.nodename"` compiles, and then finds nothing. The check reads string literals outside
//! tests: paths with dots, such as `"spec.containers[{index}].name"`, and JSON pointers. A literal is a path if it
//! begins with the name of a field, or if a later segment is a field with a capital letter. It must lead from some
//! definition through its fields; which kind the code applies it to is not checked. A placeholder stands for any one
//! field, and at the beginning for any path.
//!
//! `field_paths.tsv` has the literals that look like paths and are something else: an expression and a reason.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use regex::Regex;

use crate::{is_product, read, root, rust_files, shown};

/// Stands for a placeholder of a format string and for `*`.
const ANY: &str = "*";

#[test]
fn string_paths_name_fields_of_the_api() {
    let schema = Schema::read();
    let syntax = Syntax::new();
    let table = read(&root().join("tests/tidy/field_paths.tsv"));
    let exceptions: Vec<Regex> = table.lines().skip(1).map(exception).collect();
    let mut wrong = Vec::new();
    let mut used = BTreeSet::new();
    let mut checked = 0;

    for file in rust_files() {
        for (number, line) in product_lines(&file) {
            for literal in syntax.literals(&line) {
                let Some(exists) = schema.check(&syntax.segments(literal)) else {
                    continue;
                };

                checked += 1;

                match exceptions
                    .iter()
                    .position(|exception| exception.is_match(literal))
                {
                    _ if exists => {}
                    Some(row) => drop(used.insert(row)),
                    None => wrong.push(format!("{}:{number}: {literal}", shown(&file))),
                }
            }
        }
    }

    let unused = exceptions
        .iter()
        .enumerate()
        .filter(|(row, _)| !used.contains(row));

    wrong.extend(unused.map(|(_, exception)| format!("field_paths.tsv: nothing needs {exception}")));

    assert!(
        wrong.is_empty(),
        "these paths are not in the tables of the API:\n{}",
        wrong.join("\n")
    );

    assert!(checked > 1000, "only {checked} paths were found");
}

#[test]
fn finds_misspelt_paths() {
    let schema = Schema::read();
    let syntax = Syntax::new();

    let check = |literal: &str, expected: Option<bool>| {
        let line = format!("at(pod, \"{literal}\") // \"spec.comment\"");

        let results: Vec<bool> = syntax
            .literals(&line)
            .filter_map(|literal| schema.check(&syntax.segments(literal)))
            .collect();

        assert_eq!(results, expected.into_iter().collect::<Vec<_>>(), "{literal}");
    };

    check("spec.nodeName", Some(true));
    check("spec.nodename", Some(false));
    check("sepc.nodeName", Some(false));
    check("status.nodeName.name", Some(false));
    check("metadata.nodeName", Some(false));
    check("spec.containers[{index}].image", Some(true));
    check("spec.containers[0].images", Some(false));
    check("spec.affinity.{kind}.{REQUIRED}", Some(true));
    check("metadata.labels.app", Some(true));
    check("{path}.nodeSelectorTerms", Some(true));
    check("{path}.nodeSelectorTerm", Some(false));
    check("/spec/containers/0/image", Some(true));
    check("/spec/container/0/image", Some(false));
    check("/etc/resolv.conf", None);
    check("ca.crt", None);
    check("kubernetes.io/hostname", None);
}

fn exception(row: &str) -> Regex {
    let (expression, reason) = row.split_once('\t').unwrap_or((row, ""));
    assert!(!reason.is_empty(), "field_paths.tsv: {row} has no reason");
    Regex::new(&format!("^(?:{expression})$")).expect("a valid expression")
}

/// Returns the lines of a file of the product before its module of tests, numbered from 1.
fn product_lines(file: &Path) -> Vec<(usize, String)> {
    let name = shown(file);
    let is_test = name.contains("/tests/") || name.ends_with("tests.rs");

    if is_test || !is_product(file) {
        return Vec::new();
    }

    let text = read(file);
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    (1..).zip(lines.map(str::to_owned)).collect()
}

/// The expressions that recognize paths and split them.
struct Syntax {
    path: Regex,
    index: Regex,
}

impl Syntax {
    fn new() -> Self {
        let new = |expression: &str| Regex::new(expression).expect("a valid expression");
        let segment = r"(?:[A-Za-z0-9_$~-]+|\{[A-Za-z0-9_]*\}|\*)";
        let indexed = format!(r"{segment}(?:\[[^\]]*\])*");

        Self {
            path: new(&format!(
                r"^(?:\.?{indexed}(?:\.{indexed})+|(?:/{segment}){{2,}})$"
            )),
            index: new(r"\[[^\]]*\]"),
        }
    }

    /// Returns the string literals of a line that have the form of a path.
    fn literals<'a>(&'a self, line: &'a str) -> impl Iterator<Item = &'a str> {
        let code = line.split("// ").next().unwrap_or_default();

        let quoted = code
            .rsplit_once('"')
            .map_or("", |(before, _)| before)
            .split('"')
            .skip(1);

        // Code between two literals is no path either. The first conditions only save time.
        quoted.filter(|text| text.contains(['.', '/']) && !text.contains(' ') && self.path.is_match(text))
    }

    /// Returns the segments of a path. An index in brackets becomes a segment of its own.
    fn segments(&self, literal: &str) -> Vec<String> {
        let plain = self.index.replace_all(literal, ".0");
        let segments = plain.split(['.', '/']).filter(|segment| !segment.is_empty());

        segments
            .map(|segment| if segment.starts_with('{') { ANY } else { segment }.to_owned())
            .collect()
    }
}

/// The fields of all definitions.
struct Schema {
    /// The type of each field, by definition and name.
    definitions: BTreeMap<String, BTreeMap<String, String>>,
    /// The types of all fields with a name.
    fields: BTreeMap<String, BTreeSet<String>>,
}

impl Schema {
    fn read() -> Self {
        let mut schema = Self {
            definitions: BTreeMap::new(),
            fields: BTreeMap::new(),
        };

        let tables = ["openapi-fields.tsv", "preview/openapi-fields.tsv"]
            .map(|name| read(&root().join("proto/k8s/tables").join(name)));

        for row in tables.iter().flat_map(|table| table.lines().skip(1)) {
            let [owner, field, ty, ..] = row.split('\t').collect::<Vec<_>>()[..] else {
                continue;
            };

            if field != "-" {
                schema
                    .definitions
                    .entry(owner.into())
                    .or_default()
                    .insert(field.into(), ty.into());

                schema.fields.entry(field.into()).or_default().insert(ty.into());
            }
        }

        schema
    }

    /// Returns whether the path exists, or `None` if the segments are not a path of fields.
    fn check(&self, segments: &[String]) -> Option<bool> {
        let start = segments
            .iter()
            .position(|segment| segment != ANY && segment != "0")?;

        let (first, rest) = segments[start..].split_first()?;

        if let Some(types) = self.fields.get(first) {
            return Some(types.iter().any(|ty| self.leads(ty, rest)));
        }

        let has_capital = |segment: &String| segment.contains(char::is_uppercase);
        let is_field = |segment: &String| has_capital(segment) && self.fields.contains_key(segment);
        let is_camel_case = first.starts_with(char::is_lowercase) && has_capital(first);
        (is_camel_case || rest.iter().any(is_field)).then_some(false)
    }

    /// Returns whether the segments lead through the fields of a type.
    fn leads(&self, ty: &str, segments: &[String]) -> bool {
        let Some((first, rest)) = segments.split_first() else {
            return true;
        };

        if let Some(item) = ty.strip_prefix("[]") {
            // Upstream's messages leave out the index in some paths.
            let is_index = first == ANY || first == "-" || first.parse::<u32>().is_ok();
            return (is_index && self.leads(item, rest)) || self.leads(item, segments);
        }

        if let Some(value) = ty.strip_prefix("map:") {
            return self.leads(value, rest);
        }

        let mut fields = self.definitions.get(ty).into_iter().flatten();
        fields.any(|(name, ty)| (first == ANY || name == first) && self.leads(ty, rest))
    }
}
