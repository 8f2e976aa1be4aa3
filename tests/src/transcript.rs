//! Stories: transcripts of commands that a user types and of their masked output. They are specification and test at
//! the same time.
//!
//! ```text
//! # get: what this story tests, for docs/internals/testing.md
//! # on: dev
//! $ kubectl create configmap a --from-literal=k=v
//! configmap/a created
//! $~ kubectl get pods
//! ```
//! A command after `$` runs once. A command after `$~` is repeated until its output is the expected one or a minute has
//! passed; use it for results of controllers. `[exit N]` ends the output of a command that fails. If the output of
//! kubectl versions differs, `[kubectl 1.27]` begins the output of the named versions. `UPDATE=1` rewrites a
//! transcript: commit only differences that you can explain.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::mask::mask;
use crate::wait::Wait;

/// How a `$~` command is repeated. Some outputs last only for seconds, so the pause does not grow.
const SETTLE: Wait = Wait::MINUTE.every_ms(200);
/// When transcripts are rewritten, output that stays the same for this long is final.
const SETTLED: Duration = Duration::from_secs(4);

/// One command with its expected, masked output.
#[derive(Debug, Clone)]
pub struct TranscriptStep {
    /// The command line, for a POSIX shell.
    pub command: String,
    /// Whether it is repeated until its output is the expected one.
    pub settles: bool,
    /// The expected output.
    pub expected: String,
    /// The expected output of other kubectl versions, where it differs.
    pub variants: BTreeMap<String, String>,
}

impl TranscriptStep {
    fn expects(&self, version: &str) -> &str {
        self.variants.get(version).unwrap_or(&self.expected)
    }

    /// Stores the output of a client. The output of the newest version is the expected one; that of another version is
    /// only stored if it differs.
    fn take_over(&mut self, version: &str, newest: bool, seen: String) {
        self.variants.remove(version);

        if newest {
            self.expected = seen;
        } else if seen != self.expected {
            self.variants.insert(version.to_owned(), seen);
        }
    }
}

/// A parsed story.
#[derive(Debug, Clone)]
pub struct Story {
    /// The name of the story in docs/internals/testing.md.
    pub name: String,
    /// What the story tests, in one sentence.
    pub title: String,
    /// The cluster that it needs: `dev` or `node`.
    pub on: String,
    header: Vec<String>,
    pub steps: Vec<TranscriptStep>,
}

/// The environment in which commands run.
pub struct Shell<'a> {
    /// The folder of the `kubectl` to use. It is the first on the search path.
    pub tools: &'a Path,
    /// The version of that kubectl, such as `1.36`.
    pub version: &'a str,
    pub kubeconfig: &'a Path,
    /// The working directory, which also holds the files that a story writes.
    pub folder: &'a Path,
    /// Additional environment variables.
    pub environment: &'a [(&'a str, String)],
}

impl Story {
    /// Reads a story. Panics if the text is not a story.
    pub fn parse(text: &str) -> Self {
        let header: Vec<String> = text
            .lines()
            .take_while(|line| line.starts_with('#'))
            .map(str::to_owned)
            .collect();

        let field = |wanted: usize| header.get(wanted).and_then(|line| line[1..].split_once(':'));
        let (name, title) = field(0).expect("the first line is `# name: title`");
        let (key, on) = field(1).expect("the second line is `# on: dev|node`");
        assert_eq!(key.trim(), "on", "the second line is `# on: dev|node`");
        let name = name.trim().to_owned();
        let title = title.trim().to_owned();
        let on = on.trim().to_owned();
        let steps = steps(text.lines().skip(header.len()));

        Self {
            name,
            title,
            on,
            header,
            steps,
        }
    }

    /// Prints the story in the format that [`Story::parse`] reads.
    pub fn print(&self) -> String {
        let mut text = self.header.join("\n");

        for step in &self.steps {
            let mark = if step.settles { "$~" } else { "$" };
            let _ = write!(text, "\n\n{mark} {}", step.command.replace('\n', "\n> "));

            if !step.expected.is_empty() {
                let _ = write!(text, "\n{}", step.expected);
            }

            let mut shown: BTreeMap<&str, Vec<&str>> = BTreeMap::new();

            for (version, variant) in &step.variants {
                shown.entry(variant).or_default().push(version);
            }

            for (variant, versions) in shown {
                let _ = write!(text, "\n[kubectl {}]\n{variant}", versions.join(" "));
            }
        }

        text.push('\n');
        text
    }

    /// Runs every command and returns the differences from the story. With `update`, the story takes over the output;
    /// `newest` says that the client is of the newest version.
    pub fn play(&mut self, shell: &Shell<'_>, update: bool, newest: bool) -> Vec<String> {
        let mut differences = Vec::new();

        for step in &mut self.steps {
            let seen = match (step.settles, update) {
                (true, true) => shell.settled(&step.command),
                (true, false) => shell.settle(&step.command, step.expects(shell.version)),
                (false, _) => shell.run(&step.command),
            };

            let wanted = step.expects(shell.version);

            if seen != wanted {
                differences.push(format!(
                    "$ {}\n--- want\n{wanted}\n--- got\n{seen}\n",
                    step.command
                ));

                if update {
                    step.take_over(shell.version, newest, seen);
                }
            }
        }

        differences
    }
}

fn steps<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<TranscriptStep> {
    let mut steps: Vec<TranscriptStep> = Vec::new();
    let mut versions: Vec<String> = Vec::new();

    for line in lines {
        if let Some(rest) = line.strip_prefix('$') {
            let settles = rest.starts_with('~');
            let command = rest.trim_start_matches('~').trim().to_owned();

            steps.push(TranscriptStep {
                command,
                settles,
                expected: String::new(),
                variants: BTreeMap::new(),
            });

            versions.clear();
            continue;
        }

        let Some(step) = steps.last_mut() else { continue };

        let names = line
            .strip_prefix("[kubectl ")
            .and_then(|rest| rest.strip_suffix(']'));

        if let Some(more) = line.strip_prefix("> ") {
            let _ = write!(step.command, "\n{more}");
        } else if let Some(names) = names {
            versions = names.split_whitespace().map(str::to_owned).collect();

            step.variants
                .extend(versions.iter().map(|version| (version.clone(), String::new())));
        } else if versions.is_empty() {
            step.expected.push_str(line);
            step.expected.push('\n');
        } else {
            for version in &versions {
                let variant = step.variants.entry(version.clone()).or_default();
                variant.push_str(line);
                variant.push('\n');
            }
        }
    }

    for text in steps
        .iter_mut()
        .flat_map(|step| std::iter::once(&mut step.expected).chain(step.variants.values_mut()))
    {
        text.truncate(text.trim_end().len());
    }

    steps
}

impl Shell<'_> {
    /// Runs a command and returns its masked output: stdout, then stderr, then the exit code if it is not 0.
    pub fn run(&self, command: &str) -> String {
        let path = format!(
            "{}:{}",
            self.tools.display(),
            std::env::var("PATH").unwrap_or_default()
        );

        let output = Command::new("sh")
            .args(["-c", command])
            .current_dir(self.folder)
            .env("PATH", path)
            .env("KUBECONFIG", self.kubeconfig)
            .env("HOME", self.folder)
            .env("TZ", "UTC")
            .env("KUBE_EDITOR", "true")
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .output()
            .expect("sh runs");

        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.push_str(&String::from_utf8_lossy(&output.stderr));
        let mut text = mask(&text).trim_end().to_owned();

        if !output.status.success() {
            let code = output
                .status
                .code()
                .map_or_else(|| "by a signal".to_owned(), |code| code.to_string());

            let _ = write!(text, "{}[exit {code}]", if text.is_empty() { "" } else { "\n" });
        }

        text
    }

    fn settle(&self, command: &str, expected: &str) -> String {
        let mut seen = String::new();

        // After a timeout, the caller reports the difference.
        let _ = SETTLE.block_until(command, || {
            seen = self.run(command);
            Ok(seen == expected)
        });

        seen
    }

    /// Repeats a command until its output no longer changes.
    fn settled(&self, command: &str) -> String {
        let mut shown = self.run(command);
        let mut since = Instant::now();

        // After a timeout, the last output is taken.
        let _ = SETTLE.block_until(command, || {
            let seen = self.run(command);

            if seen != shown {
                shown = seen;
                since = Instant::now();
            }

            Ok(since.elapsed() >= SETTLED)
        });

        shown
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_story_can_be_read_again() {
        let text = "# get: lists things\n# on: dev\n\n$ kubectl get cm\nNAME\na\n\n$~ cat <<X\n> b\n> X\nb\n[exit 1]\n";
        let story = Story::parse(text);
        assert_eq!(story.name, "get");
        assert_eq!(story.steps.len(), 2);
        assert_eq!(story.steps[1].command, "cat <<X\nb\nX");
        assert_eq!(story.print(), text);
    }

    #[test]
    fn stores_different_output_of_clients() {
        let text = "# n: t\n# on: dev\n\n$ a\nnew\n[kubectl 1.27 1.33]\nold\n\n$ b\nsame\n";
        let mut story = Story::parse(text);
        assert_eq!(story.steps[0].expects("1.27"), "old");
        assert_eq!(story.steps[0].expects("1.36"), "new");
        assert_eq!(story.print(), text);
        story.steps[1].take_over("1.27", false, "same".to_owned());
        story.steps[0].take_over("1.33", false, "new".to_owned());
        assert_eq!(story.print(), text.replace(" 1.33", ""));
    }
}
