//! Reads the commands of a page and their expected output.
//!
//! A block with the language `sh` contains commands, and a block with the language `text` after it contains their output.
//! `sample` compares them. A comment before a block contains directives, separated by semicolons:
//!
//! ```text
//! <!-- test: skip: REASON -->      the commands are not run, and the test prints the reason
//! <!-- test: on NAME -->           they run on another machine than `server`
//! <!-- test: background -->        they continue to run while later blocks are played
//! <!-- test: exit 7 -->            they fail with this exit code
//! <!-- test: off NAME -->          the machine is lost at this place of the page
//! ```
//!
//! `<!-- test: prepare: FUNCTION -->` calls a function of prepare.sh that the page does not show; `hidden` has the rules.
//! `<!-- test: runbook -->` marks a page whose commands are in numbered steps (see `runbook`), and whose output is not shortened.
//! `<!-- test: after docs/start/install.md -->` plays the page after that one, on its machines, so that both share a cluster.
//! `<!-- test: long -->` plays the page only if `PAGE` names it, as `./x test full manual` does.
//! `<!-- test: part NAME -->` begins a part, which counts as a page of its own with the path `PAGE#NAME`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use regex::Regex;

use super::runbook::StepHosts;
use super::sample::{self, ActualValues};

/// The machine of the commands that name none.
const DEFAULT_MACHINE: &str = "server";

/// Commands that users type, perhaps after a prompt. A block that contains one must be played or skipped with a reason.
const COMMAND: &str = r"^\s*([\w@-]*[#$]\s+)?(sudo\s+)?(\./x|kontiki|kubectl|systemctl|curl|docker)\s";

/// The commands of a page.
#[derive(Debug)]
pub struct DocsPage {
    /// The file, relative to the root of the repository. That of a part ends with `#NAME`.
    pub path: PathBuf,
    /// The page whose machines this one continues to use.
    pub after: Option<PathBuf>,
    /// Whether the page takes too long for every change.
    pub is_long: bool,
    /// The blocks in their order.
    pub steps: Vec<CommandBlock>,
}

/// The commands of one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandBlock {
    /// The line of the block in the page.
    pub line: usize,
    /// The commands.
    pub script: String,
    /// The name of the machine.
    pub machine: String,
    /// Whether the machine is lost instead of running commands.
    pub is_lost: bool,
    /// Whether the page does not show the commands.
    pub is_hidden: bool,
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
            machine: DEFAULT_MACHINE.to_owned(),
            is_lost: false,
            is_hidden: false,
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

    /// `None` if the output is not the one that the page shows.
    pub fn compare(&self, output: &str) -> Option<ActualValues> {
        match &self.output {
            None => Some(ActualValues::new()),
            Some(shown) => sample::find_sample(shown, output),
        }
    }

    /// Whether later steps get the variables and the working directory that this one leaves.
    pub fn passes_state_on(&self) -> bool {
        !self.is_hidden || self.script.starts_with("given_")
    }
}

impl DocsPage {
    /// Fails if a command is in a block that is neither played nor skipped.
    pub fn parse(path: PathBuf, text: &str) -> Result<Self> {
        let steps = steps(text).with_context(|| path.display().to_string())?;

        let after = text
            .lines()
            .find_map(|line| line.strip_prefix("<!-- test: after ")?.strip_suffix(" -->"));

        Ok(Self {
            path,
            after: after.map(PathBuf::from),
            is_long: has_mark(text, "long"),
            steps,
        })
    }
}

/// Reads the steps of a page, and of each of its parts.
pub fn read(root: &Path, path: &Path) -> Result<Vec<DocsPage>> {
    let text =
        std::fs::read_to_string(root.join(path)).with_context(|| format!("reading {}", path.display()))?;

    parts(path, &text)
}

fn parts(path: &Path, text: &str) -> Result<Vec<DocsPage>> {
    let mut parts = vec![(path.to_owned(), String::new())];

    for (lines_before, line) in text.lines().enumerate() {
        let mark = line.strip_prefix("<!-- test: part ");

        if let Some(name) = mark.and_then(|rest| rest.strip_suffix(" -->")) {
            // The empty lines give each block the number that it has in the file.
            let beginning = "\n".repeat(lines_before + 1);
            parts.push((format!("{}#{name}", path.display()).into(), beginning));
        } else if let Some((_, text)) = parts.last_mut() {
            text.push_str(line);
            text.push('\n');
        }
    }

    parts
        .into_iter()
        .map(|(path, text)| DocsPage::parse(path, &text))
        .collect()
}

fn has_mark(text: &str, mark: &str) -> bool {
    let comment = format!("<!-- test: {mark} -->");
    text.lines().any(|line| line == comment)
}

fn steps(text: &str) -> Result<Vec<CommandBlock>> {
    let command = Regex::new(COMMAND).expect("a constant expression");
    let is_runbook = has_mark(text, "runbook");

    let mut steps: Vec<CommandBlock> = Vec::new();
    let mut directives = String::new();
    let mut hosts = StepHosts::default();
    let mut lines = (1..).zip(text.lines());

    while let Some((number, line)) = lines.next() {
        hosts.follow(line);

        let Some(language) = line.trim_start().strip_prefix("```") else {
            if let Some(comment) = line.trim().strip_prefix("<!-- test: ") {
                let comment = comment.trim_end_matches("-->").trim();

                if let Some((before, function)) = comment.split_once("prepare: ") {
                    let mut step = CommandBlock::new(number, function.to_owned(), before)?;
                    step.is_hidden = true;
                    steps.push(step);
                } else if comment.starts_with("off ") {
                    steps.push(CommandBlock::new(number, String::new(), comment)?);
                } else if !comment.starts_with("after ") && !["long", "runbook"].contains(&comment) {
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
        let block = body.join("\n");

        match (language.trim(), steps.last()) {
            ("sh", _) if is_runbook => {
                ensure!(
                    !hosts.0.is_empty(),
                    "line {number}: the block is in no step that begins with its host"
                );
                let step = CommandBlock::new(number, block, &directives)?;

                steps.extend(hosts.0.iter().map(|host| CommandBlock {
                    machine: host.clone(),
                    ..step.clone()
                }));
            }
            ("sh", _) => steps.push(CommandBlock::new(number, block, &directives)?),
            ("text", Some(last)) if last.output.is_none() => {
                ensure!(
                    !(is_runbook && block.contains('…')),
                    "line {number}: a runbook does not shorten its output"
                );
                let line = last.line;

                for step in steps.iter_mut().filter(|step| step.line == line) {
                    step.output = Some(block.clone());
                }
            }
            _ => {
                let typed = body.iter().find(|line| command.is_match(line));

                if let Some(typed) = typed.filter(|_| !directives.starts_with("skip: ")) {
                    bail!("line {number}: `{typed}` is not in a block with the language sh");
                }
            }
        }
    }

    Ok(steps)
}

#[test]
fn a_runbook_has_steps_with_hosts_and_real_output() {
    let runbook = |step: &str, output: &str| {
        steps(&format!(
            "<!-- test: runbook -->\n{step}\n\n   ```sh\n   a\n   ```\n\n   ```text\n   {output}\n   ```\n"
        ))
    };

    let played = runbook("1. On `b` and `c`, look at `d`:", "e").expect("a valid page");
    let machines: Vec<_> = played.iter().map(|step| &*step.machine).collect();

    assert_eq!(machines, ["b", "c"]);
    assert!(played.iter().all(|step| step.compare("f").is_none()));
    assert!(runbook("1. Look:", "e").is_err());
    assert!(runbook("On `b`, look:", "e").is_err());
    assert!(runbook("1. On `b`, look:", "e …").is_err());
}

#[test]
fn a_part_has_its_own_steps_and_marks() {
    let text = "```sh\na\n```\n<!-- test: part b -->\n<!-- test: long -->\n```sh\nc\n```\n";
    let parts = parts(Path::new("page.md"), text).expect("a valid page");

    let described: Vec<_> = parts
        .iter()
        .map(|part| {
            let steps: Vec<_> = part.steps.iter().map(|step| (step.line, &*step.script)).collect();
            (part.path.to_str(), part.is_long, steps)
        })
        .collect();

    assert_eq!(
        described,
        [
            (Some("page.md"), false, vec![(1, "a")]),
            (Some("page.md#b"), true, vec![(6, "c")])
        ]
    );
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

    assert!(step.compare("before\nc 1\nafter").is_some());
    assert!(step.compare("before c 1").is_none());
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
