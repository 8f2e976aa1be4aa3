//! Compares two values of a field line by line, if they are files or too long to be shown whole.

use super::fields::VALUE_BYTES_MAX;
use json_tree::json;
use schema::Tree;
use similar::udiff::UnifiedHunkHeader;
use similar::{Algorithm, DiffOp, DiffTag};
use std::borrow::Cow;
use std::io::Cursor;
use std::time::{Duration, Instant};

const CONTEXT_LINES: usize = 3;
/// A longer line is shown from shortly before its first change. Minified files consist of one line.
const LINE_CHARS_MAX: usize = 400;
const CONTEXT_CHARS: usize = 40;
/// The comparison needs about 100 bytes of memory for each line.
const COMPARED_LINES_MAX: usize = 100_000;
/// After this time the search settles for a difference that is correct, but longer than necessary.
const SEARCH_MAX: Duration = Duration::from_millis(200);
/// How much longer a value may become by indentation, which grows with the square of the depth.
const INDENTED_GROWTH_MAX: usize = 8;

/// The member `diff` of a field: at most `lines_max` lines of a unified diff. `None` if the two values say it as well.
pub(super) fn diff(from: Option<&Tree>, to: Option<&Tree>, lines_max: usize) -> Option<Tree> {
    if ![from, to].into_iter().flatten().any(needs_lines) {
        return None;
    }

    let old_text = text(from)?;
    let new_text = text(to)?;
    let old = lines_of(&old_text)?;
    let new = lines_of(&new_text)?;

    let deadline = Instant::now() + SEARCH_MAX;
    let operations = similar::capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(deadline));

    let mut unified = UnifiedDiff {
        old: &old,
        new: &new,
        marks_last_line: old_text.ends_with('\n') || new_text.ends_with('\n'),
        lines_max,
        lines: Vec::new(),
        more: 0,
        removed: 0,
        added: 0,
    };

    for hunk in similar::group_diff_ops(operations, CONTEXT_LINES) {
        unified.push(|| UnifiedHunkHeader::new(&hunk).to_string());

        for operation in &hunk {
            unified.push_operation(operation);
        }
    }

    Some(json!({
        "lines": unified.lines, "moreLines": unified.more, "removed": unified.removed, "added": unified.added,
    }))
}

fn needs_lines(value: &Tree) -> bool {
    let is_file = value.as_str().is_some_and(|text| text.trim_end().contains('\n'));
    is_file || value.to_string().len() > VALUE_BYTES_MAX
}

/// A string as it is, and any other value as indented JSON.
fn text(value: Option<&Tree>) -> Option<Cow<'_, str>> {
    let Some(value) = value else {
        return Some(Cow::Borrowed(""));
    };

    if let Some(text) = value.as_str() {
        return Some(Cow::Borrowed(text));
    }

    let mut buffer = vec![0; value.to_string().len() * INDENTED_GROWTH_MAX];
    let mut cursor = Cursor::new(buffer.as_mut_slice());
    serde_json::to_writer_pretty(&mut cursor, value).ok()?;

    let length = cursor.position() as usize;
    buffer.truncate(length);
    String::from_utf8(buffer).ok().map(Cow::Owned)
}

fn lines_of(text: &str) -> Option<Vec<&str>> {
    let lines: Vec<&str> = text.split_inclusive('\n').take(COMPARED_LINES_MAX + 1).collect();
    (lines.len() <= COMPARED_LINES_MAX).then_some(lines)
}

struct UnifiedDiff<'a> {
    old: &'a [&'a str],
    new: &'a [&'a str],
    /// Whether a missing line break at the end is worth a remark.
    marks_last_line: bool,
    lines_max: usize,
    lines: Vec<String>,
    /// The number of lines for which there is no room.
    more: usize,
    removed: usize,
    added: usize,
}

impl UnifiedDiff<'_> {
    fn push_operation(&mut self, operation: &DiffOp) {
        let (tag, old_range, new_range) = operation.as_tag_tuple();
        let old = &self.old[old_range];
        let new = &self.new[new_range];

        if tag == DiffTag::Equal {
            self.push_lines(' ', old, &[]);
            return;
        }

        self.removed += old.len();
        self.added += new.len();
        self.push_lines('-', old, new);
        self.push_lines('+', new, old);
    }

    /// `counterparts` are the lines at the same places on the other side.
    fn push_lines(&mut self, sign: char, lines: &[&str], counterparts: &[&str]) {
        for (index, line) in lines.iter().enumerate() {
            let counterpart = counterparts.get(index).copied().unwrap_or_default();
            self.push(|| format!("{sign}{}", excerpt(line, counterpart)));

            if self.marks_last_line && !line.ends_with('\n') {
                self.push(|| "\\ No newline at end of file".to_owned());
            }
        }
    }

    fn push(&mut self, line: impl FnOnce() -> String) {
        if self.lines.len() < self.lines_max {
            self.lines.push(line());
        } else {
            self.more += 1;
        }
    }
}

fn excerpt(line: &str, counterpart: &str) -> String {
    let line = line.strip_suffix('\n').unwrap_or(line);
    let length = line.chars().count();

    if length <= LINE_CHARS_MAX {
        return line.to_owned();
    }

    let pairs = line.chars().zip(counterpart.chars());
    let same = pairs.take_while(|(one, other)| one == other).count();
    let start = same.saturating_sub(CONTEXT_CHARS);

    let before = if start > 0 { "…" } else { "" };
    let shown: String = line.chars().skip(start).take(LINE_CHARS_MAX).collect();
    let after = if start + LINE_CHARS_MAX < length {
        "…"
    } else {
        ""
    };
    format!("{before}{shown}{after}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(from: &Tree, to: &Tree) -> Tree {
        diff(Some(from), Some(to), 100).unwrap()["lines"].take()
    }

    #[test]
    fn a_short_value_has_no_lines() {
        assert_eq!(diff(Some(&json!("a\n")), Some(&json!(["b"])), 100), None);
    }

    #[test]
    fn a_changed_line_stands_among_its_neighbours() {
        assert_eq!(
            lines(&json!("1\n2\n3\n4\n5\n6\n"), &json!("1\n2\n3\n4\nfive\n6\n")),
            json!(["@@ -2,5 +2,5 @@", " 2", " 3", " 4", "-5", "+five", " 6"])
        );
    }

    #[test]
    fn a_lost_line_break_is_visible() {
        assert_eq!(
            lines(&json!("a\nb\n"), &json!("a\nb")),
            json!([
                "@@ -1,2 +1,2 @@",
                " a",
                "-b",
                "+b",
                "\\ No newline at end of file"
            ])
        );
    }

    #[test]
    fn a_new_file_is_cut_and_counted() {
        assert_eq!(
            diff(None, Some(&json!("a\nb\nc\n")), 2),
            Some(json!({"lines": ["@@ -0,0 +1,3 @@", "+a"], "moreLines": 2, "removed": 0, "added": 3}))
        );
    }

    #[test]
    fn a_long_line_is_shown_from_its_change() {
        let line = |port: u16| json!(format!("{}{port}", "é".repeat(2000)));
        let shown = lines(&line(80), &line(443));
        assert_eq!(shown[2], json!(format!("+…{}443", "é".repeat(CONTEXT_CHARS))));
    }

    #[test]
    fn a_long_list_is_compared_by_its_items() {
        let list = |last: &str| json!(["x".repeat(VALUE_BYTES_MAX), last]);
        let shown = lines(&list("--fast"), &list("--safe"));
        assert_eq!(shown[3], json!("-  \"--fast\""));
        assert_eq!(shown[4], json!("+  \"--safe\""));
    }
}
