//! A printed command is built with `values::command_line!`, which quotes its arguments. `format!` would let the text of a
//! tenant run in the shell of the administrator who pastes the command.

use std::sync::LazyLock;

use regex::Regex;

use crate::{is_product, production_lines, rust_files, shown};

/// A comment, a character or a string, with the macro that a string follows.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r##"(?s)//[^\n]*|'(?:\\.|[^'\\])'|(command_line!\(\s*)?(r#".*?"#|"(?:\\.|[^"\\])*")"##;
    Regex::new(pattern).expect("a valid expression")
});

/// A command, up to a placeholder that is not a constant. Punctuation ends a command.
static COMMAND: LazyLock<Regex> = LazyLock::new(|| {
    let with_verb = r"(?:kubectl|kontiki|helm|systemctl|journalctl|docker|etcdutl) [a-z-]";
    let without_verb = r"(?:sudo|chown|chmod|rm|mv|mkdir|sysctl|du) |export [A-Z]";
    let words = r"(?:[^,;`()\n:]|:\S)*?";
    let placeholder = r"\{[a-z0-9_]*[}:]";

    let pattern = format!(r#"(?:^"|[\s`(])((?:{with_verb}|{without_verb}){words}{placeholder})"#);
    Regex::new(&pattern).expect("a valid expression")
});

/// Texts that only begin like a command.
const NO_COMMANDS: [&str; 8] = [
    // Sentences about the program.
    "kontiki is ",
    "kontiki it ",
    "kontiki has ",
    "kontiki runs ",
    // Its only argument is a number.
    "kubectl expose deployment web --port={port}",
    // Keys are derived from these.
    "kontiki agent token ",
    "kontiki web session ",
    "kontiki volume repository ",
];

/// The commands in a source text whose arguments are not quoted.
fn unquoted_commands(source: &str) -> Vec<String> {
    let mut found = Vec::new();

    for token in TOKEN.captures_iter(source) {
        let Some(literal) = token.get(2) else {
            continue;
        };

        let is_template = token.get(1).is_some();
        if is_template {
            continue;
        }

        let continued: Vec<&str> = literal.as_str().split("\\\n").map(str::trim_start).collect();
        let text = continued.concat().replace(r"\n", "\n");

        let commands = COMMAND.captures_iter(&text).map(|command| command[1].to_owned());
        found.extend(commands.filter(|command| !NO_COMMANDS.iter().any(|start| command.starts_with(start))));
    }

    found
}

#[test]
fn printed_commands_have_quoted_arguments() {
    let mut wrong = Vec::new();

    for file in rust_files().iter().filter(|file| is_product(file)) {
        let lines: Vec<String> = production_lines(file).into_iter().map(|(_, line)| line).collect();
        let commands = unquoted_commands(&lines.join("\n"));

        wrong.extend(
            commands
                .iter()
                .map(|command| format!("{}: {command}", shown(file))),
        );
    }

    assert!(
        wrong.is_empty(),
        "build these commands with `values::command_line!`:\n{}",
        wrong.join("\n")
    );
}

#[test]
fn finds_a_command_in_a_format_string() {
    for (source, expected) in [
        (
            r#"format!("or run: kontiki undelete {name}")"#,
            "kontiki undelete {name}",
        ),
        (r#"format!("see `kubectl -n {} get pods`", a)"#, "kubectl -n {}"),
        (r#"eprintln!("done\nrm -r {0}", a)"#, "rm -r {0}"),
        (
            "format!(\"helm rollback \\\n    {release}\")",
            "helm rollback {release}",
        ),
    ] {
        assert_eq!(unquoted_commands(source), [expected]);
    }

    for source in [
        r#"command_line!("kontiki undelete {}", name)"#,
        r#"format!("run kontiki status, and look for {name}")"#,
        r#"format!("journalctl -u {SERVICE}")"#,
        r#"// "kubectl delete {name}""#,
    ] {
        assert_eq!(unquoted_commands(source), [""; 0], "{source}");
    }
}
