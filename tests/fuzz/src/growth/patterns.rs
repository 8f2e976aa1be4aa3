//! Patterns that compile within the limits but are costly to match, and texts that keep many of their states alive.

use super::{pick, size};
use crate::mutate::SplitMix64;

/// Pieces that are repeated. `#` stands for a count.
const PIECES: [&str; 14] = [
    "(a?)",
    "(a|b)",
    "(.*)",
    "(a*)*",
    "((((a?))))",
    "(?:a|ab|b)",
    "a.{#}",
    "a[ab]{#}",
    "a.{0,#}",
    "(.){#}",
    "(a?){#}",
    r"a\pL{#}",
    r"\Ba.{#}",
    "(?:.*c|a)",
];

/// The characters of a text, the likely ones several times.
const ALPHABETS: [&str; 5] = ["a", "ab", "aaab", "aaab", "aaé"];

/// One pattern, or many that differ in their end, so that no two share a result.
pub(super) fn sources(numbers: &mut SplitMix64) -> Vec<String> {
    let bytes = size(numbers).min(60_000);
    let patterns = *pick(numbers, &[1, 1, 20, 200]);
    let count = pick(numbers, &["20", "100", "1000"]);
    let piece = pick(numbers, &PIECES);

    let most = if piece.contains('#') {
        3
    } else {
        1 + bytes / patterns / piece.len()
    };

    let body = piece
        .replace('#', count)
        .repeat(*pick(numbers, &[1, 1 + most / 8, most, most]));

    let head = pick(numbers, &["", ".*"]);
    let has_end = patterns > 1 || numbers.below(2) == 0;
    println!("{patterns} patterns of {} bytes: {head}{body:.60}", body.len());

    let end = |number| {
        if has_end {
            format!("c{number}")
        } else {
            String::new()
        }
    };

    (0..patterns)
        .map(|number| format!("{head}{body}{}", end(number)))
        .collect()
}

/// Half of the texts have the end of the first pattern.
pub(super) fn text(numbers: &mut SplitMix64) -> String {
    let alphabet: Vec<char> = pick(numbers, &ALPHABETS).chars().collect();
    let long = size(numbers);

    let text: String = (0..*pick(numbers, &[200, long, long]))
        .map(|_| *pick(numbers, &alphabet))
        .collect();

    text + pick::<&str>(numbers, &["", "c0"])
}

/// For each pattern, a CEL expression that searches a text with it. All are true, so that the next one is evaluated too.
pub(super) fn calls(numbers: &mut SplitMix64, text: &str, sources: &[String]) -> Vec<String> {
    let call = pick(
        numbers,
        &[
            "[TEXT.matches(r'#')].size() > 0",
            "TEXT.find(r'#') != 'z'",
            "TEXT.findAll(r'#').size() >= 0",
            "[1, 2, 3, 4, 5, 6, 7, 8].map(n, TEXT.matches(r'#' + string(n))).size() > 0",
        ],
    );

    sources
        .iter()
        .map(|source| call.replace("TEXT", text).replace('#', source))
        .collect()
}
