//! Reads the commands of a page and their expected output.
//!
//! A block with the language `sh` contains commands, and a block with the language `text` after it contains their output.
//! `…` stands for any text in a line, and alone for any lines. A comment before a block contains directives, separated by
//! semicolons:
//!
//! ```text
//! <!-- test: skip: REASON -->      the commands are not run, and the test prints the reason
//! <!-- test: on NAME -->           they run on another machine than the first one
//! <!-- test: background -->        they continue to run while later blocks are played
//! <!-- test: exit 7 -->            they fail with this exit code
//! <!-- test: off NAME -->          the machine is lost at this place of the page
//! ```
//!
//! `<!-- test: prepare: COMMANDS -->` runs commands that the page does not show, to create the situation that it assumes.
//! Anything longer than a line is a function in prepare.sh.
//! `<!-- test: after docs/start/install.md -->` plays the page after that one, on its machines, so that both share a cluster.
//! `<!-- test: long -->` plays the page only if `PAGE` names it, as `./x test full manual` does.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use regex::Regex;

/// Commands that users type, perhaps after a prompt. A block that contains one must be played or skipped with a reason.
const COMMAND: &str = r"^\s*([\w@-]*[#$]\s+)?(sudo\s+)?(\./x|kontiki|kubectl|systemctl|curl|docker)\s";

/// The commands of a page.
#[derive(Debug)]
pub struct DocsPage {
    /// The file, relative to the root of the repository.
    pub path: PathBuf,
    /// The page whose machines this one continues to use.
    pub after: Option<PathBuf>,
    /// Whether the page takes too long for every change.
    pub is_long: bool,
    /// The blocks in their order.
    pub steps: Vec<CommandBlock>,
}

/// The commands of one block.
#[derive(Debug, PartialEq, Eq)]
pub struct CommandBlock {
    /// The line of the block in the page.
    pub line: usize,
    /// The commands.
    pub script: String,
    /// The name of the machine; empty for the first one.
    pub machine: String,
    /// Whether the machine is lost instead of running commands.
    pub is_lost: bool,
    /// Whether later steps start while the commands run.
    pub in_background: bool,
    /// The expected exit code.
    pub code: i32,
    /// The reason why the commands are not run.
    pub skipped: Option<String>,
    /// The expected output, if the page shows it.
    pub output: Option<String>,
}

impl CommandBlock {
    /// A block that starts at a line, with its directives.
    pub fn new(line: usize, script: String, directives: &str) -> Result<Self> {
        let mut step = Self {
            line,
            script,
            machine: String::new(),
            is_lost: false,
            in_background: false,
            code: 0,
            skipped: None,
            output: None,
        };

        for directive in directives
            .split(';')
            .map(str::trim)
            .filter(|directive| !directive.is_empty())
        {
            let (name, value) = directive.split_once(' ').unwrap_or((directive, ""));

            match name {
                "skip:" => step.skipped = Some(value.to_owned()),
                "on" => step.machine = value.to_owned(),
                "off" => {
                    step.machine = value.to_owned();
                    step.is_lost = true;
                }
                "background" => step.in_background = true,
                "exit" => step.code = value.parse().context("an exit code")?,
                _ => bail!("unknown directive {directive:?}"),
            }
        }

        Ok(step)
    }

    /// Whether the output is the one that the page shows. Both are masked.
    pub fn is_shown(&self, output: &str) -> bool {
        let Some(shown) = &self.output else { return true };

        let lines = tests::mask::mask(shown)
            .lines()
            .map(line_pattern)
            .collect::<String>();

        let pattern = Regex::new(&format!("(?m)^{lines}")).expect("an escaped text is a valid expression");
        pattern.is_match(&format!("{}\n", tests::mask::mask(output)))
    }
}

fn line_pattern(line: &str) -> String {
    let line = line.trim_end();

    if line == "…" {
        return r"(?:.*\n)*?".to_owned();
    }

    // `$` before the line feed allows for spaces at the end of a line.
    format!("{} *\n", regex::escape(line).replace('…', ".*"))
}

/// Reads the steps of a page. Fails if a command is in a block that is neither played nor skipped.
pub fn read(root: &Path, path: PathBuf) -> Result<DocsPage> {
    let text =
        std::fs::read_to_string(root.join(&path)).with_context(|| format!("reading {}", path.display()))?;

    let steps = steps(&text).with_context(|| path.display().to_string())?;

    let after = text
        .lines()
        .find_map(|line| line.strip_prefix("<!-- test: after ")?.strip_suffix(" -->"));

    let is_long = text.lines().any(|line| line == "<!-- test: long -->");

    Ok(DocsPage {
        path,
        after: after.map(PathBuf::from),
        is_long,
        steps,
    })
}

fn steps(text: &str) -> Result<Vec<CommandBlock>> {
    let command = Regex::new(COMMAND).expect("a constant expression");
    let mut steps: Vec<CommandBlock> = Vec::new();
    let mut directives = String::new();
    let mut lines = text.lines().enumerate();

    while let Some((number, line)) = lines.next() {
        let Some(language) = line.trim_start().strip_prefix("```") else {
            if let Some(comment) = line.trim().strip_prefix("<!-- test: ") {
                let comment = comment.trim_end_matches("-->").trim();

                if let Some((before, commands)) = comment.split_once("prepare: ") {
                    steps.push(CommandBlock::new(number + 1, commands.to_owned(), before)?);
                } else if comment.starts_with("off ") {
                    steps.push(CommandBlock::new(number + 1, String::new(), comment)?);
                } else if !comment.starts_with("after ") && comment != "long" {
                    directives = comment.to_owned();
                }
            } else if !line.trim().is_empty() {
                directives.clear();
            }

            continue;
        };

        // A block in a list is indented as a whole.
        let indent = line.len() - line.trim_start().len();

        let body: Vec<&str> = lines
            .by_ref()
            .map(|(_, line)| line.get(indent..).unwrap_or_default())
            .take_while(|line| line.trim() != "```")
            .collect();

        let directives = std::mem::take(&mut directives);

        match (language.trim(), steps.last_mut()) {
            ("sh", _) => steps.push(CommandBlock::new(number + 1, body.join("\n"), &directives)?),
            ("text", Some(step)) if step.output.is_none() => step.output = Some(body.join("\n")),
            _ => {
                let typed = body.iter().find(|line| command.is_match(line));

                if let Some(typed) = typed.filter(|_| !directives.starts_with("skip: ")) {
                    bail!(
                        "line {}: `{typed}` is not in a block with the language sh",
                        number + 1
                    );
                }
            }
        }
    }

    Ok(steps)
}

#[test]
fn reads_commands_with_their_output() {
    let text = "Run:\n<!-- test: on b; exit 7 -->\n```sh\na\nb\n```\nIt prints:\n```text\nc …\n```\n```yaml\nd: e\n```\n";
    let steps = steps(text).expect("a valid page");

    let [step] = steps.as_slice() else {
        panic!("{steps:?}")
    };

    assert_eq!(
        (step.line, step.script.as_str(), step.machine.as_str(), step.code),
        (3, "a\nb", "b", 7)
    );

    assert!(step.is_shown("before\nc 1\nafter"));
    assert!(!step.is_shown("before c 1"));
}

#[test]
fn every_command_is_played_or_skipped_with_a_reason() {
    assert!(steps("```\n$ kubectl get pods\n```\n").is_err());
    let indented = steps("1. Run:\n\n   ```sh\n   a\n\n   b\n   ```\n").expect("a valid page");
    assert_eq!(indented[0].script, "a\n\nb");
    let skipped = steps("<!-- test: skip: it needs a registry -->\n```sh\ndocker push a\n```\n");

    assert_eq!(
        skipped.expect("a valid page")[0].skipped.as_deref(),
        Some("it needs a registry")
    );
}
