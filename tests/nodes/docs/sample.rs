//! Compares the output of a command with the text that a page shows.
//!
//! A page shows real output. It must appear in the output as whole lines, after `tests::mask` has masked times, ages and addresses
//! in both. Besides those, only the numbers and ids of [`VARYING`] may differ. A page that is no runbook may shorten its sample:
//! `…` alone stands for any lines, and in a line for any text.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::Regex;
use tests::mask::mask;

/// What differs between two runs of a page: a value in its context, and the form that it must have.
const VARYING: &[(&str, &str)] = &[
    // Revisions, and the random ids of members. The first server always has the id 1.
    (r"(?:revisions? |rev:|log entry |term )(\d+)\b", NUMBER),
    (r"revisions \d+ to (\d+)", NUMBER),
    (r#"(?:[rR]evision":|Version":")(\d+)"#, NUMBER),
    (r"^(\d\d+)  ", NUMBER),
    (r"  (\d+)  \d\d:\d\d:\d\d", NUMBER),
    (r"(?:server |witness[ :])(\d\d+)(?: |$)", NUMBER),
    // How far a member is behind the leader.
    (r"(?:voter|witness)  reachable  (\d+)", NUMBER),
    // Counts.
    (
        r"\b(\d+) (?:objects|kinds|bytes|created|updated|deleted)\b",
        NUMBER,
    ),
    (r"  (\d+)  (?:current|[\d.]+ KiB)$", NUMBER),
    // A measured size. A round one was configured, and must be equal.
    (r"\b(\d+\.[1-9] [KMG]iB)", r"[\d.]+ [KMG]?i?B"),
    // Backups: their names, their revisions and their cluster, and the id of one of a volume. A name ends with the id of
    // the server that was asked.
    (r"\b(20\d{6}-\d{6}-\d{3}-\d+)", r"\d{8}-\d{6}-\d{3}-\d+"),
    (r"  (\d+-\d+)  [0-9a-f]{8}$", r"\d+-\d+"),
    (r"  ([0-9a-f]{8})$", HEX),
    (r"^([0-9a-f]{8}) ", HEX),
    // Digests of images, ids of keys, and other generated names.
    (r"\b([0-9a-f]{12}|[0-9a-f]{16})\b", HEX),
    (r"^(\w{43})  ", r"\S+"),
    (r"^(?:kubernetes-|KUBECONFIG=/tmp/kontiki-dev-)(\d+)", NUMBER),
    (r"^web-(\w{5})  IPv4", r"\S+"),
    (r"=(/root)/\.local/", r"\S+"),
    // The scheduler chooses between these nodes.
    (
        r"(?:restored on |moved from |data on |iB  )(first)\b",
        "first|second",
    ),
    // The version of Kontiki.
    (r"(?:kontiki |  )(0\.\d+\.\d+)\b", r"\d+\.\d+\.\d+"),
    // Times and durations. A long age has two units, and the time before a step is aligned to the right.
    (
        r"\b((?:\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d)\b",
        r"(?:\d{4}-\d\d-\d\d )?\d\d:\d\d:\d\d",
    ),
    (r"  (\d{4}-\d\d-\d\d)\b", r"\d{4}-\d\d-\d\d"),
    (r"\b(\d+ ms|\d+\.\d s)\b", r"\d+ ms|\d+\.\d s"),
    (r"(<age>(?: <age>)?)", "<age>(?: <age>)?"),
    (r"^\[( +)<age>", " *"),
];

const NUMBER: &str = r"\d+";
/// A random id such as `1234567d` is masked as an age.
const HEX: &str = "[0-9a-f]{8,16}|<age>";

static CONTEXTS: LazyLock<Vec<(Regex, &str)>> = LazyLock::new(|| {
    VARYING
        .iter()
        .map(|(context, form)| (Regex::new(context).expect(context), *form))
        .collect()
});

/// For each varying value of a page, the one that the output had in its place.
pub type ActualValues = BTreeMap<String, String>;

/// Finds a sample in the output.
pub fn find_sample(shown: &str, output: &str) -> Option<ActualValues> {
    let shown = mask(shown);
    let mut values = Vec::new();
    let mut lines = String::new();

    for line in shown.lines() {
        if line == "…" {
            lines += r"(?:.*\n)*?";
            continue;
        }

        let mut end = 0;

        for (start, (value, form)) in varying_values(line) {
            lines += &format!("{}({form})", regex::escape(&line[end..start]));
            end = start + value.len();
            values.push(value.to_owned());
        }

        lines += &format!("{} *\n", regex::escape(&line[end..]).replace('…', ".*"));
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
fn measured_values_may_differ_and_configured_ones_may_not() {
    for (shown, output, is_found) in [
        ("100.0 MiB  28.1 KiB", "100.0 MiB  1.0 MiB", true),
        ("100.0 MiB  28.1 KiB", "200.0 MiB  28.1 KiB", false),
        ("[  0.8s] done (489 ms)", "[110.3s] done (109.5 s)", true),
        (
            "backup 20270104-180140-220-1: 280 objects",
            "backup 20300506-070809-071-3632695745098825046: 9 objects",
            true,
        ),
        ("68 pass, 0 fail", "68 pass, 1 fail", false),
        ("a\n…\nb …", "a\nbetween\nb and more", true),
        ("a\n…\nb …", "b and more\na", false),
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
