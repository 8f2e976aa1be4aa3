//! The sizes of files and functions, and forms that pack code.
//!
//! The sizes count only lines with code, so that a blank line or a comment never costs anything. The rules read formatted text.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;

use crate::{read, rust_files, shown};

const FILE_LINES_MAX: usize = 900;
const FUNCTION_LINES_MAX: usize = 130;

/// Comments and literals, whose brackets and commas are not those of the code.
static NOT_CODE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r##"(?s)//[^\n]*|r#".*?"#|\br"[^"]*"|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'"##)
        .expect("a valid expression")
});

/// A `let` with a tuple as its pattern, up to the opening parenthesis of its value.
static TUPLE_PATTERN: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\blet \([^;=]*=\s*\(").expect("a valid expression"));

#[derive(Debug, PartialEq)]
struct Function {
    name: String,
    first_line: usize,
    code_lines: usize,
}

#[test]
fn files_and_functions_stay_small() {
    let mut wrong = Vec::new();

    for file in rust_files() {
        let text = read(&file);
        let name = shown(&file);

        let lines = code_lines(&text).count();
        if lines > FILE_LINES_MAX {
            wrong.push(format!("{name}: {lines} lines of code, at most {FILE_LINES_MAX}"));
        }

        for function in functions(&text) {
            if function.code_lines > FUNCTION_LINES_MAX {
                wrong.push(format!(
                    "{name}:{}: fn {} has {} lines of code, at most {FUNCTION_LINES_MAX}",
                    function.first_line, function.name, function.code_lines
                ));
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn code_is_not_packed() {
    let mut wrong = Vec::new();

    for file in rust_files() {
        let code = without_comments_and_literals(&read(&file));
        let name = shown(&file);

        for number in tuple_bindings(&code) {
            wrong.push(format!("{name}:{number}: write one `let` for each binding"));
        }

        for (offset, _) in code.match_indices("Vec::from_iter(") {
            wrong.push(format!("{name}:{}: use `.collect()`", line_number(&code, offset)));
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn blank_lines_and_comments_do_not_count() {
    let text = "/// Why.\nfn short() {\n    let one = 1;\n\n    // Why.\n    let two = 2;\n}\n";

    let expected = Function {
        name: "short".to_owned(),
        first_line: 2,
        code_lines: 4,
    };
    assert_eq!(functions(text), [expected]);
    assert_eq!(code_lines(text).count(), 4);
}

#[test]
fn finds_tuple_bindings() {
    let refused = |text: &str| tuple_bindings(&without_comments_and_literals(text));

    assert_eq!(refused("let (a, b) = (1, 2);"), [1]);
    assert_eq!(
        refused("// Why.\nlet (mut a, b): (u8, u8) =\n    (f(\")\"), g(1, 2));"),
        [2]
    );
    assert_eq!(refused("let (a, b) = (\n    1,\n    2,\n);"), [1]);

    assert!(refused("let (sender, receiver) = channel();").is_empty());
    assert!(refused("let (a, b) = (*pair(1, 2));").is_empty());
    assert!(refused("let (a, b) = (1, 2).max(other);").is_empty());
    assert!(refused("let (Some(a), Some(b)) = (one, other) else { return };").is_empty());
    assert!(refused("// let (a, b) = (1, 2);").is_empty());
}

/// Returns the lines that are neither blank nor comments, numbered from 1.
fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines()).filter(|(_, line)| {
        let code = line.trim_start();
        !code.is_empty() && !code.starts_with("//")
    })
}

/// rustfmt indents the closing brace of a function like its first line.
fn functions(text: &str) -> Vec<Function> {
    let mut found = Vec::new();
    let mut open_by_indent: BTreeMap<usize, Function> = BTreeMap::new();

    for (number, line) in code_lines(text) {
        let code = line.trim_start();
        let indent = line.len() - code.len();

        if let Some(name) = function_name(code)
            && !code.ends_with([';', '}'])
        {
            open_by_indent.insert(
                indent,
                Function {
                    name,
                    first_line: number,
                    code_lines: 0,
                },
            );
        }

        for function in open_by_indent.values_mut() {
            function.code_lines += 1;
        }

        if code == "}"
            && let Some(function) = open_by_indent.remove(&indent)
        {
            found.push(function);
        }
    }

    found
}

fn function_name(code: &str) -> Option<String> {
    const MODIFIERS: [&str; 7] = [
        "pub",
        "pub(crate)",
        "pub(super)",
        "const",
        "async",
        "unsafe",
        "extern",
    ];

    let mut words = code
        .split_whitespace()
        .skip_while(|word| MODIFIERS.contains(word));
    if words.next()? != "fn" {
        return None;
    }

    let name = words
        .next()?
        .chars()
        .take_while(|letter| letter.is_alphanumeric() || *letter == '_');
    Some(name.collect())
}

/// Keeps the line breaks, so that the numbers of the lines stay.
fn without_comments_and_literals(text: &str) -> String {
    let line_breaks = |found: &regex::Captures<'_>| "\n".repeat(found[0].matches('\n').count());
    NOT_CODE.replace_all(text, line_breaks).into_owned()
}

/// Returns the lines on which a tuple is built only to be taken apart. With `else`, a `let` tests its values together.
fn tuple_bindings(code: &str) -> Vec<usize> {
    TUPLE_PATTERN
        .find_iter(code)
        .filter(|found| is_tuple_and_end_of_statement(&code[found.end()..]))
        .map(|found| line_number(code, found.start()))
        .collect()
}

/// `code` begins after an opening parenthesis.
fn is_tuple_and_end_of_statement(code: &str) -> bool {
    let mut depth = 0;
    let mut has_comma = false;

    for (offset, letter) in code.char_indices() {
        match letter {
            ')' if depth == 0 => return has_comma && code[offset..].starts_with(");"),
            ',' if depth == 0 => has_comma = true,
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }

    false
}

fn line_number(text: &str, offset: usize) -> usize {
    text[..offset].matches('\n').count() + 1
}
