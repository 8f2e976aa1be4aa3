//! Generates docs/reference/commands.md from what `--help` prints, and compares the page with it. `UPDATE=1` rewrites the
//! page.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use tests::cluster::kontiki;

const INTRODUCTION: &str = "\
# Commands and flags

<!-- Generated from src/cli. Rewrite it with: cargo build -p kontiki && UPDATE=1 cargo test --workspace --test server command_line::reference -->

This page has the texts of `--help`. [cli.md](cli.md) describes the output, the exit codes, and which cluster a command uses. \
The flags of `kontiki server` and `kontiki agent` can also be set in [configuration files](configuration.md).
";

/// Commands that read a variable for each flag, named after the flag. Their help shows only some of these variables.
const CONFIGURABLE: [&str; 2] = ["kontiki server", "kontiki agent"];

/// Sets of flags that are listed once: a command that has exactly these flags, and the heading of their list. A command
/// that has all of them links to that list.
const SHARED: [(&str, &str); 4] = [
    ("kontiki token replace", SELECTION),
    ("kontiki dev", "kontiki dev"),
    ("kontiki server", "kontiki server"),
    ("kontiki agent", "kontiki agent"),
];

/// A command, and another one whose table describes the flags that both have.
const SIMILAR: [(&str, &str); 8] = [
    ("kontiki agent", "kontiki server"),
    ("kontiki controllers", "kontiki server"),
    ("kontiki dev", "kontiki server"),
    ("kontiki proxy", "kontiki server"),
    ("kontiki install witness", "kontiki witness"),
    ("kontiki local start", "kontiki local create"),
    ("kontiki cert rotate-token-key", "kontiki cert rotate-ca"),
    ("kontiki upgrade rollback", "kontiki upgrade apply"),
];

const SELECTION: &str = "Flags that select a cluster";
/// A flag that so many commands have, with the same text, is described once.
const COMMON_FROM: usize = 8;

/// clap indents the name of a flag by at most this many spaces, and the lines of its text by more.
const NAME_INDENT_MAX: usize = 6;

/// What clap appends to the text of a flag.
static NOTE: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r" ?\[(default|env|possible values|alias): ([^\]]*)\]").expect("a constant expression")
});

/// A possible value that has a text of its own.
static VALUE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"(?: Possible values:)? - ([a-z-]+): ").expect("a constant expression"));

#[test]
fn the_reference_of_commands_is_that_of_the_program() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/commands.md");
    let generated = page(&Help::of(&kontiki().expect("kontiki"), "kontiki"));

    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &generated).expect("a writable page");
    }

    let written = std::fs::read_to_string(&path).expect("docs/reference/commands.md");

    let difference = written
        .lines()
        .zip(generated.lines())
        .find(|(old, new)| old != new);

    assert!(
        written == generated,
        "docs/reference/commands.md is outdated; run this test with UPDATE=1\n{difference:#?}"
    );
}

#[test]
fn reads_both_layouts_of_the_help() {
    let text = "Run a\nserver\n\nUsage: kontiki server [OPTIONS]\n\nOptions:\n  -p, --peer-port <N>  Port of\n           \
                peers [default: 1]\n\nNode:\n      --cni <NAME>\n          Network\n\n          [env: CNI=]\n          \
                [possible values: a, b]\n";

    let (help, commands) = Help::parse("kontiki server", text);
    assert_eq!((help.about.as_str(), commands.len()), ("Run a server.", 0));

    assert_eq!(
        tables(&help.flags, true),
        "\n| Flag | Meaning | Default | Variable |\n|---|---|---|---|\n\
         | `-p, --peer-port <N>` | Port of peers. | `1` | `KONTIKI_PEER_PORT` |\n\
         \n**Node**\n\n| Flag | Meaning | Variable |\n|---|---|---|\n\
         | `--cni <NAME>` | Network. Values: `a`, `b`. | `CNI` |\n"
    );
}

/// What `--help` prints about a command and its subcommands.
struct Help {
    /// The words of the command, beginning with `kontiki`.
    name: String,
    about: String,
    usage: String,
    flags: Vec<Flag>,
    commands: Vec<Help>,
}

/// A flag or a positional argument.
#[derive(Clone, PartialEq)]
struct Flag {
    /// The heading in the help; empty for `Options` and `Arguments`.
    section: String,
    /// The names with the placeholder of the value, such as `-p, --port <PORT>`.
    syntax: String,
    meaning: String,
    default: String,
    variable: String,
}

impl Help {
    fn of(program: &Path, name: &str) -> Self {
        // The help shows the values of variables that are set.
        let output = Command::new(program)
            .env_clear()
            .args(name.split(' ').skip(1))
            .arg("--help")
            .output();

        let output = output.expect("kontiki runs");
        assert!(output.status.success(), "{name} --help failed");
        let (help, commands) = Self::parse(name, &String::from_utf8_lossy(&output.stdout));

        let commands = commands
            .iter()
            .map(|command| Self::of(program, &format!("{name} {command}")));

        Self {
            commands: commands.collect(),
            ..help
        }
    }

    /// Returns the help without its subcommands, and their names.
    fn parse(name: &str, text: &str) -> (Self, Vec<String>) {
        let (about, rest) = text.split_once("Usage: ").expect("a usage line");
        let (usage, rest) = rest.split_once("\n\n").expect("a list of flags");
        let mut entries: Vec<(&str, &str, String)> = Vec::new();
        let mut section = "";

        for line in rest.lines().filter(|line| !line.trim().is_empty()) {
            let content = line.trim_start();

            match (line.len() - content.len(), entries.last_mut()) {
                (0, _) => section = line.trim_end_matches(':'),
                (indent, Some((_, _, text))) if indent > NAME_INDENT_MAX => text.extend([" ", content]),
                _ => {
                    let (syntax, text) = content.split_once("  ").unwrap_or((content, ""));
                    entries.push((section, syntax, text.to_owned()));
                }
            }
        }

        let (commands, flags): (Vec<_>, Vec<_>) = entries
            .iter()
            .partition(|entry| entry.0.to_lowercase().ends_with("commands"));

        let help = Self {
            name: name.to_owned(),
            about: sentence(about),
            usage: usage.lines().next().unwrap_or_default().to_owned(),
            flags: flags
                .iter()
                .map(|(section, syntax, text)| Flag::new(section, syntax, text))
                .collect(),
            commands: Vec::new(),
        };

        (
            help,
            commands
                .iter()
                .map(|entry| entry.1.to_owned())
                .filter(|name| name != "help")
                .collect(),
        )
    }

    fn is_configurable(&self) -> bool {
        CONFIGURABLE.contains(&self.name.as_str())
    }

    /// All commands below this one, each before its own subcommands.
    fn descendants(&self) -> Vec<&Self> {
        self.commands
            .iter()
            .flat_map(|command| [command].into_iter().chain(command.descendants()))
            .collect()
    }
}

impl Flag {
    fn new(section: &str, syntax: &str, text: &str) -> Self {
        let text = format!(" {}", one_line(text));

        let note = |name: &str| {
            NOTE.captures_iter(&text)
                .find(|note| &note[1] == name)
                .map(|note| note[2].to_owned())
        };

        let plain = NOTE.replace_all(&text, "");

        let mut meaning = sentence(&VALUE.replace_all(&plain, |value: &Captures<'_>| {
            let is_first = value.get(0).is_some_and(|all| all.start() == 0);
            format!("{}`{}`: ", if is_first { "" } else { ". " }, &value[1])
        }));

        if let Some(values) = note("possible values") {
            meaning = format!("{meaning} Values: `{}`.", values.replace(", ", "`, `"));
        }

        if let Some(alias) = note("alias") {
            meaning = format!("{meaning} The same as `{alias}`.");
        }

        Self {
            section: if matches!(section, "Options" | "Arguments") {
                ""
            } else {
                section
            }
            .to_owned(),
            syntax: syntax.to_owned(),
            meaning,
            default: note("default").unwrap_or_default(),
            variable: note("env").unwrap_or_default().trim_end_matches('=').to_owned(),
        }
    }

    /// The long name of a flag, or the placeholder of a positional argument.
    fn name(&self) -> &str {
        let mut words = self.syntax.split([' ', '[']);
        words.find(|word| word.starts_with("--")).unwrap_or(&self.syntax)
    }

    /// The variable that the help names, or for a configurable command the one that is named after the flag.
    fn variable(&self, is_configurable: bool) -> String {
        match self.name().strip_prefix("--") {
            Some(long) if is_configurable && self.variable.is_empty() => {
                format!("KONTIKI_{}", long.replace('-', "_").to_uppercase())
            }
            _ => self.variable.clone(),
        }
    }
}

fn page(root: &Help) -> String {
    let commands = root.descendants();

    let own_flags = |command: &Help| -> Vec<Flag> {
        let is_global = |flag: &&Flag| root.flags.iter().any(|global| global.syntax == flag.syntax);

        command
            .flags
            .iter()
            .filter(|flag| !is_global(flag))
            .cloned()
            .collect()
    };

    let shared = SHARED.map(|(name, heading)| {
        (
            heading,
            own_flags(commands.iter().find(|command| command.name == name).expect(name)),
        )
    });

    let common = common_flags(
        &commands
            .iter()
            .flat_map(|command| own_flags(command))
            .collect::<Vec<_>>(),
    );

    let mut parts = vec![
        INTRODUCTION.to_owned(),
        "\n| Command | Purpose |\n|---|---|\n".to_owned(),
    ];

    parts.extend(root.commands.iter().map(|command| {
        format!(
            "| [`{}`](#{}) | {} |\n",
            command.name,
            anchor(&command.name),
            command.about
        )
    }));

    parts.push(format!(
        "\n## Flags of all commands\n{}",
        tables(&root.flags, false)
    ));

    parts.push(format!("\n## {SELECTION}\n{}", tables(&shared[0].1, false)));
    parts.push(format!("\n## Common flags\n{}", tables(&common, false)));

    for command in &commands {
        let level = if command.name.matches(' ').count() == 1 {
            "##"
        } else {
            "###"
        };

        parts.push(format!("\n{level} {}\n\n{}\n", command.name, command.about));

        // A command that only groups others has no flags that they do not list.
        if command.usage.ends_with("<COMMAND>") && !command.commands.is_empty() {
            continue;
        }

        parts.push(format!("\n`{}`\n", command.usage));
        let mut flags = own_flags(command);

        for (heading, list) in shared.iter().filter(|(heading, _)| *heading != command.name) {
            if list.iter().all(|flag| flags.contains(flag)) {
                flags.retain(|flag| !list.contains(flag));

                let title = if *heading == SELECTION {
                    heading.to_lowercase()
                } else {
                    format!("flags of `{heading}`")
                };

                parts.push(format!("\nIt takes the [{title}](#{}).\n", anchor(heading)));
            }
        }

        let named: Vec<Flag> = flags.extract_if(.., |flag| common.contains(flag)).collect();
        let similar = take_flags_of_similar(command, &commands, &mut flags);

        parts.push(tables(&flags, command.is_configurable()));
        parts.push(similar);
        parts.push(list_of_names("[Common flags](#common-flags)", &named));
    }

    parts.concat()
}

/// Removes the flags that a similar command describes, and returns the paragraph that refers to them.
fn take_flags_of_similar(command: &Help, commands: &[&Help], flags: &mut Vec<Flag>) -> String {
    let Some((_, name)) = SIMILAR.iter().find(|(name, _)| *name == command.name) else {
        return String::new();
    };

    let similar = commands.iter().find(|other| other.name == *name).expect(name);
    let has_same_variables = similar.is_configurable() == command.is_configurable();

    let is_described =
        |flag: &mut Flag| similar.flags.contains(flag) && (has_same_variables || flag.variable.is_empty());

    let described: Vec<Flag> = flags.extract_if(.., is_described).collect();
    let exception = if has_same_variables {
        ""
    } else {
        ", but without variables"
    };

    list_of_names(
        &format!("As in [`{name}`](#{}){exception}", anchor(name)),
        &described,
    )
}

fn list_of_names(title: &str, flags: &[Flag]) -> String {
    if flags.is_empty() {
        return String::new();
    }

    let names: Vec<&str> = flags.iter().map(Flag::name).collect();
    format!("\n{title}: `{}`\n", names.join("`, `"))
}

/// Commands refer to these by their names, so each has one meaning. `--name` has two frequent ones, and is left out.
fn common_flags(all: &[Flag]) -> Vec<Flag> {
    let mut common: Vec<Flag> = Vec::new();

    for flag in all
        .iter()
        .filter(|flag| flag.syntax.starts_with('-') && !flag.syntax.starts_with("--name "))
    {
        let is_frequent = all.iter().filter(|other| *other == flag).count() >= COMMON_FROM;

        if is_frequent && !common.iter().any(|other| other.syntax == flag.syntax) {
            common.push(flag.clone());
        }
    }

    common
}

/// One table for each section, without the columns that would be empty.
fn tables(flags: &[Flag], is_configurable: bool) -> String {
    let code = |text: &str| {
        if text.is_empty() {
            String::new()
        } else {
            format!("`{text}`")
        }
    };

    let mut parts = Vec::new();

    for section in flags.chunk_by(|one, other| one.section == other.section) {
        if !section[0].section.is_empty() {
            parts.push(format!("\n**{}**\n", section[0].section));
        }

        let rows: Vec<[String; 4]> = section
            .iter()
            .map(|flag| {
                let variable = flag.variable(is_configurable);

                [
                    code(&flag.syntax),
                    flag.meaning.clone(),
                    code(&flag.default),
                    code(&variable),
                ]
            })
            .collect();

        let columns: Vec<usize> = (0..4)
            .filter(|column| rows.iter().any(|row| !row[*column].is_empty()))
            .collect();

        let line = |row: &[String; 4]| {
            let cells: Vec<String> = columns
                .iter()
                .map(|column| row[*column].replace('|', r"\|"))
                .collect();

            format!("| {} |\n", cells.join(" | "))
        };

        let head = line(&["Flag", "Meaning", "Default", "Variable"].map(str::to_owned));
        parts.push(format!("\n{head}{}|\n", "|---".repeat(columns.len())));
        parts.extend(rows.iter().map(line));
    }

    parts.concat()
}

fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-")
}

/// clap removes the full stop from a text of one paragraph.
fn sentence(text: &str) -> String {
    format!("{}.", one_line(text).trim_end_matches('.'))
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
