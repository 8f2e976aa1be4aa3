//! Reads the inputs that are kept for each target.
//!
//! An input with a name, such as that of a fixed bug, is a file in `corpus/TARGET/`. The generated inputs share the file
//! `corpus/TARGET.inputs`, which `packed.py` writes. Each line has a name, a space and the input, with `%XX` for `%` and for
//! each byte that is not printable ASCII. The lines are sorted, so that git can merge two versions.

use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub struct CorpusInput {
    pub name: String,
    pub bytes: Vec<u8>,
}

/// Returns the inputs of a target in the order of their names, on which the seeded mutations depend.
pub fn inputs(target: &str) -> Vec<CorpusInput> {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("corpus")
        .join(target);

    let mut inputs = named_inputs(&folder);
    inputs.extend(generated_inputs(&folder.with_extension("inputs")));
    inputs.sort_by(|one, other| one.name.cmp(&other.name));
    inputs
}

fn named_inputs(folder: &Path) -> Vec<CorpusInput> {
    if !folder.exists() {
        return Vec::new();
    }

    let mut inputs = Vec::new();

    for file in fs::read_dir(folder).expect("a readable folder") {
        let file = file.expect("a readable folder");

        inputs.push(CorpusInput {
            name: file.file_name().to_string_lossy().into_owned(),
            bytes: fs::read(file.path()).expect("a readable file"),
        });
    }

    inputs
}

fn generated_inputs(file: &Path) -> Vec<CorpusInput> {
    if !file.exists() {
        return Vec::new();
    }

    let text = fs::read_to_string(file).expect("a readable file");
    text.lines().map(parse_line).collect()
}

fn parse_line(line: &str) -> CorpusInput {
    // The line of an empty input has only its name.
    let (name, mut rest) = line.split_once(' ').unwrap_or((line, ""));
    let mut bytes = Vec::new();

    while let Some((plain, escaped)) = rest.split_once('%') {
        let (digits, after) = escaped.split_at(2);
        bytes.extend_from_slice(plain.as_bytes());
        bytes.push(u8::from_str_radix(digits, 16).expect("two hexadecimal digits after %"));
        rest = after;
    }

    bytes.extend_from_slice(rest.as_bytes());

    CorpusInput {
        name: name.to_owned(),
        bytes,
    }
}
