//! No shell statement begins with `!` where its status has no effect, and no pipeline fails by chance.
//!
//! `set -e` ignores a command that is negated with `!`, so `! test -e file` is a check that cannot fail. The rule reads the
//! scripts, the shell blocks and test comments of documents, the commands of stories, and the strings in Rust and Python.
//!
//! With `pipefail`, a pipeline fails if its reader ends early and the writer has more to write, which depends on their timing.

use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use crate::{files, root, shown};

/// This file contains the refused form in its test.
const EXEMPT: &str = "tests/tidy/shell.rs";

#[test]
fn no_shell_statement_ignores_its_negation() {
    let mut wrong = Vec::new();

    let is_read = |file: &Path| {
        file.extension()
            .is_none_or(|kind| ["sh", "md", "txt", "rs", "py"].iter().any(|known| kind == *known))
    };

    for file in [root(), root().join(".ci")]
        .iter()
        .flat_map(|folder| files(folder, &is_read))
    {
        let name = shown(&file);

        // A file without an extension may be a program.
        let text = std::fs::read_to_string(&file).unwrap_or_default();

        if name != EXEMPT {
            wrong.extend(
                ignored_negations(&name, &text)
                    .iter()
                    .map(|number| format!("{name}:{number}")),
            );
        }
    }

    assert!(
        wrong.is_empty(),
        "`set -e` ignores a statement that begins with `!`; write `! COMMAND || exit 1`:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn no_reader_ends_early_under_pipefail() {
    let scripts = files(&root(), &|file: &Path| {
        file.extension().is_some_and(|kind| kind == "sh")
    });

    let text = |file: &Path| std::fs::read_to_string(file).expect("a script");

    // The scripts of a folder source each other.
    let strict: Vec<_> = scripts
        .iter()
        .filter(|file| text(file).contains("pipefail"))
        .map(|file| file.parent())
        .collect();

    let mut wrong = Vec::new();

    for file in scripts.iter().filter(|file| strict.contains(&file.parent())) {
        let lines = shell_lines("a.sh", &text(file))
            .into_iter()
            .filter(|(_, line)| ends_early(line));

        wrong.extend(lines.map(|(number, _)| format!("{}:{number}", shown(file))));
    }

    assert!(
        wrong.is_empty(),
        "the writer can get SIGPIPE; read everything, with `sed -n 1p` or `grep … >/dev/null`:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn finds_readers_that_end_early() {
    for refused in [
        "a | head",
        "a | head -n 1",
        "a | head -1)",
        "a | grep -om1 b",
        "a |& grep -F -q b",
    ] {
        assert!(ends_early(refused), "{refused}");
    }

    for accepted in [
        "a || grep -q b c",
        "a | grep -o b",
        "a | head -c 9",
        "yes a | head -n 9",
        "a | headers",
    ] {
        assert!(!ends_early(accepted), "{accepted}");
    }
}

/// Whether a pipeline has a reader that stops after some lines. `yes` and a number of bytes cut the output on purpose.
fn ends_early(line: &str) -> bool {
    static READER: LazyLock<Regex> =
        LazyLock::new(|| expression(r"[^|]\|&? *(head($|\)| -[n0-9])|grep( -\w+)* -[a-zA-Z]*[qm])"));

    READER.is_match(line) && !line.contains("yes ")
}

#[test]
fn finds_ignored_negations_in_scripts() {
    let count = |script: &str| ignored_negations("a.sh", script).len();

    for refused in [
        "! test -e a",
        "    ! ip route | grep .",
        "a; ! b; c || d",
        "for file in a b; do ! test -e $file; done",
        "if a; then ! b; fi",
        "if ! a; then b; else ! c; fi",
        "a && ! b",
        "! a && b",
        "{ ! a; }",
        "(! a; b)",
        "case a in b) ! c ;; esac",
        "! grep 'a || b' file",
        "f() { ! a; b; }",
    ] {
        assert_eq!(count(refused), 1, "{refused}");
    }

    for accepted in [
        "if ! a; then b; fi",
        "if a || ! b && c; then d; elif ! e; then f; fi",
        "while ! a; do b; done",
        "until a &&\n    ! b; do c; done",
        "! a || fail",
        "! grep 'a; b' file \\\n    || fail",
        "(! a) 2>refused",
        "lacks() { ! grep -r \"$@\"; }",
        "[ ! -e a ]; test ! -e b; wait $! && c",
        "# ! a",
    ] {
        assert_eq!(count(accepted), 0, "{accepted}");
    }
}

#[test]
fn finds_scripts_in_other_files() {
    let check =
        |name: &str, text: &str, lines: &[usize]| assert_eq!(ignored_negations(name, text), lines, "{text}");

    check(
        "a.md",
        "! a\n```sh\n! a\n```\n```text\n! a\n```\n<!-- test: prepare: ! a -->",
        &[3, 8],
    );

    check("tests/stories/a.txt", "$ ! a\n! output\n> ! b", &[1, 3]);

    check(
        "a.rs",
        "run(\"! a; b\");\nrun(r#\"\n    ! a\n\"#);\nrun(\"a\\n! b\");\n// a; ! b",
        &[1, 3, 5],
    );

    check(
        "a.rs",
        "run(\"! a && b\");\nformat!(\"! {text}\");\nfn f() -> ! {\nif !a {",
        &[],
    );

    check("run", "#!/bin/sh\n! a", &[2]);
    check("LICENSE", "! a", &[]);
}

/// The numbers of the lines on which a statement with an ignored negation begins.
fn ignored_negations(name: &str, text: &str) -> Vec<usize> {
    static NEGATION: LazyLock<Regex> =
        LazyLock::new(|| expression(r#"(?:^|[;{("]|\) |&&|\|\||\b(?:then|do|else) |\w: |\\n)\s*! "#));

    let mut found = Vec::new();

    if !text.contains("! ") {
        return found;
    }

    for (number, line) in shell_lines(name, text)
        .iter()
        .filter(|(_, line)| line.contains("! "))
    {
        let is_ignored = |found: regex::Match<'_>| {
            !is_used(line[..found.end() - "! ".len()].trim_end(), &line[found.end()..])
        };

        if NEGATION.find_iter(line).any(is_ignored) {
            found.push(*number);
        }
    }

    found
}

/// Whether the status of a negated command has an effect, from the text on both sides of the `!`.
fn is_used(before: &str, after: &str) -> bool {
    static EXPRESSIONS: LazyLock<[Regex; 2]> = LazyLock::new(|| {
        [
            r"\b(if|elif|while|until|then|do|else|fi|done)\b",
            r#"'[^']*'|"[^"]*""#,
        ]
        .map(expression)
    });

    let [keyword, quoted] = &*EXPRESSIONS;
    let last_keyword = keyword.find_iter(before).last().map(|found| found.as_str());
    let is_condition = matches!(last_keyword, Some("if" | "elif" | "while" | "until"));

    // The caller of a script with one statement gets its status.
    let is_whole_string = before.ends_with('"')
        && after.split_once('"').is_some_and(|(script, _)| {
            !script.contains(';') && !script.trim_end_matches("\\n").contains("\\n")
        });

    let after = quoted.replace_all(after, "").replace("\\n", ";");
    let (statement, rest) = after.split_once(';').unwrap_or((&after, ""));

    // `set -e` sees the status of a subshell and of a function.
    let is_whole_subshell =
        before.ends_with('(') && statement.matches(')').count() > statement.matches('(').count();

    let is_whole_function = before.ends_with("() {") && rest.trim_start().starts_with('}');
    is_condition || statement.contains("||") || is_whole_string || is_whole_subshell || is_whole_function
}

/// The lines of a file that may contain shell code, with their numbers. A line that continues another is joined to it.
fn shell_lines(name: &str, text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::<(usize, String)>::new();
    let mut is_in_block = false;

    for (index, line) in text.lines().map(str::trim).enumerate() {
        if let Some(language) = line.strip_prefix("```") {
            is_in_block = language == "sh";
        }

        let code = match Path::new(name).extension().and_then(|kind| kind.to_str()) {
            Some("md") => (is_in_block || line.starts_with("<!-- test")).then_some(line),
            Some("txt") => line.strip_prefix("$ ").or(line.strip_prefix("> ")),
            Some(_) => Some(line),
            None => text.starts_with("#!").then_some(line),
        };

        let Some(code) = code.filter(|code| !code.starts_with('#') && !code.starts_with("//")) else {
            continue;
        };

        match lines
            .last_mut()
            .filter(|(_, last)| last.ends_with(['\\', '|']) || last.ends_with("&&"))
        {
            Some((_, last)) => *last = format!("{} {code}", last.trim_end_matches('\\')),
            None => lines.push((index + 1, code.to_owned())),
        }
    }

    lines
}

fn expression(text: &str) -> Regex {
    Regex::new(text).expect("a valid expression")
}
