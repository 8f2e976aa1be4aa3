//! Words that plain technical English avoids, in everything that people read.

use std::path::PathBuf;

use regex::Regex;

use crate::{files, read, root, shown};

/// Words and comments to avoid, with what to write instead.
const AVOIDED: [(&str, &str); 6] = [
    (
        r"(?i)\b(nobody|whoever|whomever|somebody)\b",
        "name the actor, for example the caller or the leader",
    ),
    (
        r"(?i)\b(whatsoever|thereof|therein|heretofore)\b",
        "use the common word",
    ),
    (
        r"(?i)\bcannot be (listened on|asked|spoken to)\b",
        "name the operation that failed",
    ),
    (r"(?i)\brooms? of the (same )?house\b", "component"),
    (
        r"^\s*///\s*(Whose|Which|What|Who|Where|When|Why|How)\.?$",
        "say what it is, or remove the comment",
    ),
    (
        r"\bTODO\b|\bFIXME\b|\bXXX\b",
        "do it, or name the limit on the feature's page",
    ),
];

/// Files that contain these words because they are about them, or because recorded responses contain their objects.
const EXEMPT: [&str; 3] = [
    "tests/tidy/language.rs",
    "docs/internals/contributing.md",
    "tests/upstream/fields/bases/core.yaml",
];

const EXTENSIONS: [&str; 10] = [
    "rs", "md", "toml", "proto", "py", "go", "js", "sh", "yaml", "json",
];

#[test]
fn texts_use_plain_technical_english() {
    let avoided = AVOIDED.map(|(words, instead)| (Regex::new(words).expect("a valid expression"), instead));

    let texts = files(&root(), &|file| {
        file.extension()
            .is_some_and(|kind| EXTENSIONS.iter().any(|known| kind == *known))
    });

    let mut wrong = Vec::new();

    for file in texts.iter().chain(&scripts()) {
        let name = shown(file);

        if EXEMPT.contains(&&*name) {
            continue;
        }

        for (number, line) in read(file).lines().enumerate() {
            for (words, instead) in &avoided {
                if let Some(found) = words.find(line) {
                    let found = found.as_str().trim();
                    wrong.push(format!("{name}:{}: {found:?}: {instead}", number + 1));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// The files of .ci, and the scripts that `./x` and developers run. Their names have no extension.
fn scripts() -> Vec<PathBuf> {
    let mut scripts = files(&root().join(".ci"), &|_| true);
    scripts.push(root().join("x"));

    for name in [
        "benches",
        "examples",
        "packaging",
        "tests",
        "tests/fuzz",
        "tests/vm",
    ] {
        let folder = root().join(name);

        scripts.extend(files(&folder, &|file| {
            file.extension().is_none() && file.parent() == Some(folder.as_path())
        }));
    }

    scripts
}
