//! Compares our answers with those of upstream's Go code, which the program in `judge` calls.

mod differences;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use json_tree::json;
use schema::{Tree, decode};

use crate::{Check, Kind};
use differences::Difference;

/// Go visits a map in a random order, which decides the first error of a patch or a configuration, and the order of directives.
/// Our answer has to be one of upstream's, so a question is repeated up to this many times. Only a failure takes them all.
const ATTEMPTS_MAX: usize = 2000;

#[test]
fn managers_are_those_of_upstream() {
    judge(crate::play_histories);
}

#[test]
fn patches_have_the_results_of_upstream() {
    judge(crate::play_patches);
}

fn judge(play: fn(Check<'_>)) {
    let Some(mut judge) = Judge::start() else {
        skipped::report!("go is not installed");
        return;
    };

    let mut asked: BTreeMap<String, usize> = BTreeMap::new();
    let mut excused: BTreeMap<(String, Difference), usize> = BTreeMap::new();

    play(&mut |kind, question, mut ours| {
        let ask = question["ask"].as_str().expect("a text");
        *asked.entry(ask.to_owned()).or_default() += 1;

        if ask == "strategic" {
            differences::print_like_go(&mut ours);
        }

        let difference = judge.compare(kind, &question, &ours);

        if let Some(difference) = difference {
            *excused.entry((ask.to_owned(), difference)).or_default() += 1;
        }

        difference != Some(Difference::InvalidObject)
    });

    println!("questions: {asked:?}\nknown differences: {excused:?}");

    for ((ask, difference), count) in excused {
        let all = asked[&ask];

        assert!(
            count * 100 <= all * difference.percent_max(),
            "{difference:?} in {count} of {all} of {ask}"
        );
    }
}

fn is_about_types(error: &str) -> bool {
    error.starts_with("failed to create typed patch object")
        || error.starts_with("failed to convert new object")
}

/// The running Go program.
struct Judge {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Judge {
    /// Returns `None` if there is no Go.
    fn start() -> Option<Self> {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ownership/judge");
        let mut command = Command::new("go");

        command
            .args(["run", "."])
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());

        let mut child = match command.spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            child => child.expect("go starts"),
        };

        let answers = BufReader::new(child.stdout.take().expect("a pipe"));
        let mut judge = Self { child, answers };

        for (api_version, root) in crate::widget_versions() {
            let question =
                json!({"ask": "define", "apiVersion": api_version, "kind": "Widget", "sent": root});

            assert_eq!(judge.exchange(&question), json!({}));
        }

        Some(judge)
    }

    /// Returns `None` if upstream has our answer, and panics if it differs in a way that is not known.
    fn compare(&mut self, kind: &Kind, question: &Tree, ours: &Tree) -> Option<Difference> {
        let mut theirs = Tree::Null;

        for _ in 0..ATTEMPTS_MAX {
            theirs = self.ask(kind, question);

            if differences::is_same(ours, &theirs) {
                return None;
            }

            let known = differences::known(kind, question, ours, &theirs, &mut |other| self.ask(kind, other));

            if known.is_some() {
                return known;
            }

            if question["ask"] != "strategic" && !theirs["error"].as_str().is_some_and(is_about_types) {
                break;
            }
        }

        panic!("upstream has another answer\nquestion {question}\nours     {ours}\nupstream {theirs}");
    }

    fn ask(&mut self, kind: &Kind, question: &Tree) -> Tree {
        let mut answer = self.exchange(question);

        while let Some(to) = answer["to"].as_str() {
            let converted = kind.convert(&answer["convert"], to).map(|(_, tree)| tree);
            answer = self.exchange(&converted.unwrap_or_default());
        }

        // Upstream prunes an applied custom resource only when it stores it.
        let version = kind
            .versions
            .iter()
            .find(|(version, _)| question["apiVersion"] == *version);

        let (_, schema) = version.expect("a version of the kind");

        if schema.custom.is_some() && answer["changed"] == true {
            decode::conform(schema, &mut answer["object"]).expect("metadata that can be decoded");
        }

        answer
    }

    fn exchange(&mut self, line: &Tree) -> Tree {
        let questions = self.child.stdin.as_mut().expect("a pipe");

        questions
            .write_all(format!("{line}\n").as_bytes())
            .expect("the judge runs");

        let mut answer = String::new();
        self.answers.read_line(&mut answer).expect("a line");

        assert!(
            !answer.is_empty(),
            "the judge has ended, and says why on standard error"
        );

        json_tree::parse(answer.as_bytes()).expect("JSON")
    }
}

impl Drop for Judge {
    fn drop(&mut self) {
        // This closes the input of the judge, which then ends.
        drop(self.child.wait());
    }
}
