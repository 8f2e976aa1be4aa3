//! Compares the output of a command with the text that a page shows.
//!
//! The text must appear in the output as whole lines, after `tests::mask` has masked times, ages and addresses in both. A page
//! that is no runbook writes `…` for any text in a line, and alone for any lines. A runbook shows real output instead, in which
//! only the numbers and ids of [`VARYING`] may differ.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;
use tests::mask::mask;

/// What differs between two runs of a runbook: a value in its context, and the form that it must have.
const VARYING: [(&str, &str); 7] = [
    (r"(?:revision |rev:|log entry |term )(\d+)\b", r"\d+"),
    (r"\b(\d+) objects", r"\d+"),
    // Revisions and the random ids of servers. The first server always has the id 1.
    (r"^(\d\d+)  ", r"\d+"),
    (r"server (\d\d+) ", r"\d+"),
    // How far a server is behind the leader.
    (r"voter  reachable  (\d+)", r"\d+"),
    // The id of the backup of a volume.
    (r"^([0-9a-f]{8}) ", "[0-9a-f]{8}"),
    (
        r"\b((?:\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d)\b",
        r"(?:\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d",
    ),
];

static CONTEXTS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    let compiled = VARYING.map(|(context, form)| (Regex::new(context).expect(context), form));
    compiled.into()
});

/// For each varying value of a page, the one that the output had in its place.
pub type ActualValues = BTreeMap<String, String>;

/// Whether the output has a text with ellipses.
pub fn has_outline(shown: &str, output: &str) -> bool {
    let line_pattern = |line: &str| match line {
        "…" => r"(?:.*\n)*?".to_owned(),
        _ => regex::escape(line).replace('…', ".*") + " *\n",
    };

    let lines: String = mask(shown).lines().map(line_pattern).collect();
    pattern(&lines).is_match(&masked_lines(output))
}

/// Finds a sample in the output.
pub fn find_sample(shown: &str, output: &str) -> Option<ActualValues> {
    let shown = mask(shown);
    let mut values = Vec::new();
    let mut lines = String::new();

    for line in shown.lines() {
        let mut end = 0;

        for (start, (value, form)) in varying_values(line) {
            lines += &format!("{}({form})", regex::escape(&line[end..start]));
            end = start + value.len();
            values.push(value.to_owned());
        }

        lines += &format!("{} *\n", regex::escape(&line[end..]));
    }

    let output = masked_lines(output);
    let found = pattern(&lines).captures(&output)?;
    let actual = found
        .iter()
        .skip(1)
        .flatten()
        .map(|value| value.as_str().to_owned());

    Some(values.into_iter().zip(actual).collect())
}

/// The commands with the revisions that a reader would have copied from the output of an earlier step.
pub fn with_actual_revisions(script: &str, actual: &ActualValues) -> String {
    let revision = Regex::new(r"--at rev:(\d+)").expect("a constant expression");

    let replaced = revision.replace_all(script, |found: &regex::Captures<'_>| {
        format!(
            "--at rev:{}",
            actual.get(&found[1]).map_or(&found[1], String::as_str)
        )
    });

    replaced.into_owned()
}

/// The values in a line and their forms, by their offsets. The first context that has a value decides.
fn varying_values(line: &str) -> BTreeMap<usize, (&str, &'static str)> {
    let mut values = BTreeMap::new();

    for (context, form) in CONTEXTS.iter() {
        for value in context.captures_iter(line).filter_map(|found| found.get(1)) {
            values.entry(value.start()).or_insert((value.as_str(), *form));
        }
    }

    values
}

fn pattern(lines: &str) -> Regex {
    Regex::new(&format!("(?m)^{lines}")).expect("an escaped text is a valid expression")
}

fn masked_lines(output: &str) -> String {
    format!("{}\n", mask(output))
}

#[test]
fn only_the_varying_values_of_a_sample_may_differ() {
    let shown = "revision 214 of 2027-01-04T09:12:40Z has 230 objects\n1 come back, 0 change";

    for (output, is_found) in [
        (
            "first\nrevision 7 of 2030-05-06T07:08:09Z has 19 objects\n1 come back, 0 change\nlast",
            true,
        ),
        (
            "revision 7 of 2030-05-06T07:08:09Z has 19 objects\n2 come back, 0 change",
            false,
        ),
        (
            "revision 7 of 2030-05-06T07:08:09Z has no objects\n1 come back, 0 change",
            false,
        ),
        (
            "revision 7 of yesterday has 19 objects\n1 come back, 0 change",
            false,
        ),
        (
            "revision 7 of 2030-05-06T07:08:09Z has 19 objects\nbetween\n1 come back, 0 change",
            false,
        ),
    ] {
        assert_eq!(find_sample(shown, output).is_some(), is_found, "{output}");
    }
}

#[test]
fn a_later_step_uses_the_revision_that_was_printed() {
    let actual = find_sample("214   created", "97   created").expect("the same line");

    assert_eq!(
        with_actual_revisions("restore --at rev:214; restore --at rev:3", &actual),
        "restore --at rev:97; restore --at rev:3"
    );
}
