//! Only `apiserver::stored` reads the bytes of a stored object, because it decrypts them. A reader that parses them itself works
//! until an administrator encrypts its resource.

use regex::Regex;

use crate::{code_of, is_product, production_lines, rust_files, shown};

/// The paths that may use the bytes, each with the reason.
const EXEMPT: [(&str, &str); 5] = [
    ("raft-store/", "stores and sends them, and never parses them"),
    ("apiserver/src/stored.rs", "decrypts them"),
    (
        "ops/backup/src/format.rs",
        "compresses against them, and never parses them",
    ),
    (
        "apiserver/src/resources/storage/codec.rs",
        "encrypts them, and serves parts of plain objects",
    ),
    (
        "apiserver/src/resources/catalog/conversion.rs",
        "recognizes converted objects, which are plain",
    ),
];

#[test]
fn stored_objects_are_read_through_the_function_that_decrypts() {
    let files = rust_files();
    let is_exempt = |path: &str| EXEMPT.iter().any(|(exempt, _)| path.starts_with(exempt));
    let rule = Rule::new();
    let mut readers = Vec::new();

    for file in files
        .iter()
        .filter(|file| is_product(file) && !is_exempt(&shown(file)))
    {
        let lines = production_lines(file);
        let code: Vec<_> = lines.iter().map(|(_, line)| code_of(line).trim()).collect();

        if rule.is_broken_by(&code.concat()) {
            readers.push(shown(file));
        }
    }

    assert!(
        readers.is_empty(),
        "use `apiserver::stored::decode` or `plain` in {readers:?}"
    );
}

#[test]
fn the_rule_finds_each_way_to_the_bytes() {
    let rule = Rule::new();

    for (code, expected) in [
        ("parse(&entry.object.bytes.read())", true),
        ("let content = &entry.object.bytes;", true),
        ("old.bytes.to_bytes()", true),
        ("old.bytes.append_to(0..9, out)", true),
        ("let StoredObject { key, bytes, .. } = old;", true),
        ("fn parse(content: &ObjectBytes)", true),
        ("entry.object.bytes.len()", false),
        ("object.bytes = sealed.into();", false),
        ("StoredObject {bytes: sealed.into(),..old}", false),
    ] {
        assert_eq!(rule.is_broken_by(code), expected, "{code}");
    }
}

struct Rule {
    /// Taking the size, and writing.
    allowed: Regex,
    access: Regex,
}

impl Rule {
    fn new() -> Self {
        let access = [
            r"\bobject\.bytes\b",
            r"\.bytes\.(read|read_part|to_bytes|append_to)\(",
            r"\bStoredObject \{[\w\s,]*\bbytes\b[\w\s,]*\.\.\s*\}",
            r"\bObjectBytes\b",
        ];

        Self {
            allowed: Regex::new(r"\.bytes(\.len\(\)| = )").expect("a valid expression"),
            access: Regex::new(&access.join("|")).expect("a valid expression"),
        }
    }

    fn is_broken_by(&self, code: &str) -> bool {
        self.access.is_match(&self.allowed.replace_all(code, " "))
    }
}
