//! Commands and flags that the documentation names exist: those of `kontiki` in its help, those of `./x` in that script,
//! and the stages of the tests in their table.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::SystemTime;

use regex::Regex;

use crate::docs::check;
use crate::{files, read, root};

/// Pages whose flags without a command belong to `kontiki`. On other pages such a flag may be one of kubectl or cargo.
const MANUAL: [&str; 12] = [
    "README.md",
    "docs/start/local-cluster.md",
    "docs/operate/access-control.md",
    "docs/operate/effects-on-the-host.md",
    "docs/operate/hosts.md",
    "docs/operate/keys.md",
    "docs/operate/maintenance.md",
    "docs/operate/pod-network.md",
    "docs/operate/services.md",
    "docs/operate/upgrade.md",
    "docs/reference/cli.md",
    "docs/reference/files.md",
];

/// The beginning of a command line of `kontiki`, perhaps after a prompt, sudo and variables.
static PROGRAM: LazyLock<Regex> =
    LazyLock::new(|| expression(r"^\s*(\S*[#$]\s+)?(sudo\s+)?([A-Z_]+=\S+\s+)*kontiki\s+"));

#[test]
fn documents_name_commands_and_flags_of_kontiki_that_exist() {
    let Some(program) = current_program() else {
        skipped::report!("kontiki is not built from the present sources (cargo build -p kontiki)");
        return;
    };

    let help = Help::of(&program, &[]);

    check(&|page, line| {
        let in_manual = MANUAL.iter().any(|name| page.ends_with(name));

        line.code()
            .into_iter()
            .flat_map(|span| help.missing(span, in_manual))
            .collect()
    });
}

#[test]
fn documents_name_verbs_and_stages_that_exist() {
    let verbs = cases(&read(&root().join("x")), "\"${1:-help}\"");

    let table = read(&root().join("tests/runner/stages.py"));
    let name = expression(r"(?:Stage|Part)\(\s*'([\w-]+)'");
    let names = name.captures_iter(&table).map(|found| found.extract::<1>().1[0]);

    let stages: Vec<_> = names
        .chain(["system", "full", "changed"])
        .map(str::to_owned)
        .collect();

    assert!(verbs.contains(&"lint".to_owned()), "{verbs:?}");
    assert!(stages.contains(&"lint".to_owned()), "{stages:?}");
    let verb = expression(r"\./x ([a-z]\S*)");
    let stage = expression(r"\./x test (?:full )?([a-z][a-z0-9-]*)(?:$|[^\w:-])");

    check(&|_, line| {
        let spans = line.code();

        [
            missing_words(&spans, &verb, &verbs),
            missing_words(&spans, &stage, &stages),
        ]
        .concat()
    });
}

#[test]
fn the_runner_of_the_stages_passes_its_tests() -> anyhow::Result<()> {
    tests::python::unit_tests("tests/runner")
}

#[test]
fn finds_missing_commands() {
    let help = Help {
        commands: BTreeMap::from([(
            "local".to_owned(),
            Help {
                commands: BTreeMap::new(),
                flags: vec!["--port".to_owned(), "-p".to_owned()],
            },
        )]),
        flags: vec!["--help".to_owned()],
    };

    let check = |span: &str, expected: &[&str]| assert_eq!(help.missing(span, true), expected, "{span}");
    check("kontiki local NAME --port 80", &[]);
    check("first#  sudo kontiki local -p 80 # kontiki gone", &[]);
    check("kontiki gone", &["kontiki gone"]);
    check("kontiki local [--gone]", &["kontiki local --gone"]);
    check("kontiki local -- other --gone", &[]);
    check("--port", &[]);
    check("--gone=1", &["--gone"]);
    check("nft list table ip kontiki", &[]);

    assert_eq!(
        cases(
            "case $a in\n  b | c) case $d in e) ;; esac ;;\n  f) ;;\nesac",
            "$a"
        ),
        ["b", "c", "f"]
    );
}

/// What `--help` prints about a command.
struct Help {
    commands: BTreeMap<String, Help>,
    flags: Vec<String>,
}

impl Help {
    fn of(program: &PathBuf, command: &[&str]) -> Self {
        let output = Command::new(program)
            .args(command)
            .arg("--help")
            .output()
            .expect("kontiki runs");

        let text = String::from_utf8(output.stdout).expect("help is text");
        assert!(output.status.success(), "kontiki {command:?} --help failed");
        let flag = expression(r"(?m)^\s+(?:(-\w)(?:, )?)?(--[a-z][a-z0-9-]*)?");

        let flags = flag.captures_iter(&text).flat_map(|found| {
            [1, 2]
                .map(|group| found.get(group).map(|name| name.as_str().to_owned()))
                .into_iter()
                .flatten()
        });

        let sections = text.split("\n\n").filter_map(|section| section.split_once(":\n"));

        let names = sections
            .filter(|(heading, _)| heading.to_lowercase().ends_with("commands"))
            .flat_map(|(_, lines)| lines.lines())
            .filter_map(|line| {
                let name = line.strip_prefix("  ")?.split(' ').next()?;
                (!name.is_empty() && name != "help").then(|| name.to_owned())
            });

        let commands = names.map(|name| {
            let path: Vec<&str> = command.iter().copied().chain([name.as_str()]).collect();
            let help = Self::of(program, &path);
            (name, help)
        });

        let mut help = Self {
            commands: commands.collect(),
            flags: flags.collect(),
        };

        // The values of an argument may stand in the place of a command.
        if !help.commands.is_empty() {
            let arguments = text
                .split("Arguments:\n")
                .nth(1)
                .and_then(|rest| rest.split("Options:\n").next());

            for value in expression(r"(?m)^\s+- ([a-z-]+):").captures_iter(arguments.unwrap_or_default()) {
                let flags = help.flags.clone();

                help.commands.insert(
                    value[1].to_owned(),
                    Self {
                        commands: BTreeMap::new(),
                        flags,
                    },
                );
            }
        }

        help
    }

    /// The commands and flags in a code span that do not exist.
    fn missing(&self, span: &str, in_manual: bool) -> Vec<String> {
        if span.starts_with("--") && in_manual {
            let flag = name_of(span.split(' ').next().unwrap_or_default());

            return if self.anywhere(flag) {
                Vec::new()
            } else {
                vec![flag.to_owned()]
            };
        }

        let commands = span.split(['|', ';', '&']).filter_map(|command| {
            let found = PROGRAM.find(command)?;

            // What follows ` -- ` belongs to another program.
            command[found.end()..].split(" -- ").next()
        });

        commands.flat_map(|command| self.missing_in(command)).collect()
    }

    fn missing_in(&self, command: &str) -> Vec<String> {
        let mut path = "kontiki".to_owned();
        let mut help = self;
        let mut missing = Vec::new();

        for word in command
            .split_whitespace()
            .take_while(|word| !word.starts_with('#'))
        {
            let name = name_of(word);

            // A single dash is the name of the standard input.
            if name.starts_with('-') && name != "-" {
                if !help.flags.iter().any(|flag| flag == name) {
                    missing.push(format!("{path} {name}"));
                }
            } else if let Some(next) = help.commands.get(name) {
                path = format!("{path} {name}");
                help = next;
            } else if !help.commands.is_empty() && name.starts_with(|first: char| first.is_lowercase()) {
                missing.push(format!("{path} {name}"));
                break;
            }
        }

        missing
    }

    fn anywhere(&self, flag: &str) -> bool {
        self.flags.iter().any(|known| known == flag)
            || self.commands.values().any(|command| command.anywhere(flag))
    }
}

/// A word without the brackets and values of a usage line.
fn name_of(word: &str) -> &str {
    let word = word.trim_matches(['[', ']', ',', '.', '…']);
    word.split('=').next().unwrap_or(word)
}

/// The built program, unless its command line has changed since.
fn current_program() -> Option<PathBuf> {
    let changed = |file: &PathBuf| std::fs::metadata(file).and_then(|file| file.modified()).ok();
    let program = tests::cluster::kontiki().ok()?;

    let sources = ["src", "ops"]
        .map(|folder| files(&root().join(folder), &|_| true))
        .concat();

    let newest = sources
        .iter()
        .filter_map(changed)
        .max()
        .unwrap_or(SystemTime::UNIX_EPOCH);

    (changed(&program)? >= newest).then_some(program)
}

/// The names that a shell script tells apart in `case WORD in`.
fn cases(script: &str, word: &str) -> Vec<String> {
    let begin = format!("case {word} in\n");

    let body = script
        .split(&begin)
        .nth(1)
        .unwrap_or_else(|| panic!("no line `{begin}`"));

    let end = expression(r"(?m)^\s*esac");
    let body = end.split(body).next().unwrap_or(body);
    let arm = expression(r"(?m)^\s*([a-z0-9][a-z0-9-]*(?: \| [a-z0-9][a-z0-9-]*)*)\)");

    arm.captures_iter(body)
        .flat_map(|found| found[1].split(" | ").map(str::to_owned).collect::<Vec<_>>())
        .collect()
}

/// The words that an expression finds in code and that are not known.
fn missing_words(spans: &[&str], expression: &Regex, known: &[String]) -> Vec<String> {
    let found = spans.iter().flat_map(|span| expression.captures_iter(span));

    found
        .filter(|found| !known.iter().any(|name| *name == found[1]))
        .map(|found| found[0].to_owned())
        .collect()
}

fn expression(text: &str) -> Regex {
    Regex::new(text).expect("a valid expression")
}
