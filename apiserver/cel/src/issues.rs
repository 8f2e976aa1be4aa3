//! Errors of the compilation with their places in the expression, printed as upstream prints them.
//!
//! Upstream: `github.com/google/cel-go/common`.

use std::fmt::Write;

/// Errors that are listed; the number of further errors is printed.
const SHOWN_MAX: usize = 100;
/// Errors that are kept. They are not found in the order of their places.
const KEPT_MAX: usize = 10 * SHOWN_MAX;
/// Longer lines are not quoted.
const LINE_MAX: usize = 16_384;

/// The errors that one compilation found.
#[derive(Debug, Default)]
pub(crate) struct CompileIssues {
    kept: Vec<CompileIssue>,
    count: usize,
}

#[derive(Debug)]
struct CompileIssue {
    /// The byte where the error is, or nothing if it concerns the whole expression.
    at: Option<u32>,
    message: String,
}

impl CompileIssues {
    pub(crate) fn report(&mut self, at: u32, message: impl Into<String>) {
        self.push(CompileIssue {
            at: Some(at),
            message: message.into(),
        });
    }

    /// Reports an error that has no place, such as an exceeded limit.
    pub(crate) fn report_general(&mut self, message: impl Into<String>) {
        self.push(CompileIssue {
            at: None,
            message: message.into(),
        });
    }

    fn push(&mut self, issue: CompileIssue) {
        self.count += 1;

        if self.kept.len() < KEPT_MAX {
            self.kept.push(issue);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// Returns all errors, ordered by their places.
    pub(crate) fn display(mut self, source: &str) -> String {
        self.kept.sort_by_key(|issue| issue.at.map_or(0, |at| at + 1));
        let more = self.count.saturating_sub(SHOWN_MAX);

        let mut lines: Vec<String> = self
            .kept
            .iter()
            .take(SHOWN_MAX)
            .map(|issue| issue.display(source))
            .collect();

        if more > 0 {
            lines.push(format!("{more} more errors were truncated"));
        }

        lines.join("\n")
    }
}

impl CompileIssue {
    fn display(&self, source: &str) -> String {
        let Some(at) = self.at else {
            return format!("ERROR: <input>:-1:0: {}", self.message);
        };

        if source.is_empty() {
            return format!("ERROR: <input>:1:0: {}", self.message);
        }

        let before = &source[..(at as usize).min(source.len())];
        let begin = before.rfind('\n').map_or(0, |newline| newline + 1);
        let number = before.matches('\n').count() + 1;
        let column = before[begin..].chars().count();

        let line = source[begin..]
            .split('\n')
            .next()
            .unwrap_or_default()
            .replace('\t', " ");

        let mut text = format!("ERROR: <input>:{number}:{}: {}", column + 1, self.message);

        if line.len() > LINE_MAX {
            return text;
        }

        let wide = |letter: char| letter.len_utf8() > 1;

        let dots: String = line
            .chars()
            .take(column)
            .map(|letter| if wide(letter) { '\u{ff0e}' } else { '.' })
            .collect();

        let mark = if line.chars().nth(column).is_some_and(wide) {
            '\u{ff3e}'
        } else {
            '^'
        };

        // Writing to a String cannot fail.
        let _ = write!(text, "\n | {line}\n | {dots}{mark}");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_the_place_in_its_line() {
        let mut issues = CompileIssues::default();
        issues.report(7, "second");
        issues.report(0, "first");

        assert_eq!(
            issues.display("é\n\tab c\nd"),
            "ERROR: <input>:1:1: first\n | é\n | \u{ff3e}\nERROR: <input>:2:5: second\n |  ab c\n | ....^"
        );
    }
}
