//! Unified diffs of pretty-printed objects, which the errors for rejected updates contain.
//!
//! The algorithm is that of Python's difflib including its junk heuristic, because upstream's text depends on
//! which of several equally good alignments it chooses.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/diff`, `github.com/pmezard/go-difflib/difflib`.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::Write;
use std::ops::Range;

/// Number of unchanged lines around a change.
const CONTEXT: usize = 3;

/// From this number of lines on, lines that make up more than one percent of the text do not start a match.
const POPULARITY_MIN_LINES: usize = 200;

/// Number of lines and pairs of lines that the search may visit. After that, the rest counts as changed. This also limits its
/// recursion, because each level visits a line for every level below it.
const STEPS_MAX: usize = 500_000;

/// The unified diff from `old` to `new`, without file headers. Empty when the texts are equal.
pub(crate) fn unified(old: &str, new: &str) -> String {
    let old: Vec<&str> = old.split('\n').collect();
    let new: Vec<&str> = new.split('\n').collect();
    let mut text = String::new();

    for hunk in hunks(edits(&old, &new)) {
        write_hunk(&mut text, &hunk, &old, &new);
    }

    text
}

/// A range of lines in `old` and the range in `new` that replaces it.
#[derive(Debug, Clone)]
struct Edit {
    equal: bool,
    old: Range<usize>,
    new: Range<usize>,
}

fn write_hunk(text: &mut String, hunk: &[Edit], old: &[&str], new: &[&str]) {
    let Some(first) = hunk.first() else {
        return;
    };

    let Some(last) = hunk.last() else {
        return;
    };

    let old_range = first.old.start..last.old.end;
    let new_range = first.new.start..last.new.end;

    let mut line = |prefix: &str, line: &str| {
        writeln!(text, "{prefix}{line}").expect("writing to a String cannot fail");
    };

    line(
        "",
        &format!("@@ -{} +{} @@", range(&old_range), range(&new_range)),
    );

    for edit in hunk {
        if edit.equal {
            old[edit.old.clone()].iter().for_each(|same| line(" ", same));
            continue;
        }

        old[edit.old.clone()]
            .iter()
            .for_each(|removed| line("-", removed));

        new[edit.new.clone()].iter().for_each(|added| line("+", added));
    }
}

fn range(lines: &Range<usize>) -> String {
    match lines.len() {
        1 => format!("{}", lines.start + 1),
        0 => format!("{},0", lines.start),
        length => format!("{},{length}", lines.start + 1),
    }
}

/// Groups edits into hunks with at most [`CONTEXT`] unchanged lines on each side.
fn hunks(mut edits: Vec<Edit>) -> Vec<Vec<Edit>> {
    if let Some(first) = edits.first_mut().filter(|edit| edit.equal) {
        keep_tail(first);
    }

    if let Some(last) = edits.last_mut().filter(|edit| edit.equal) {
        keep_head(last);
    }

    let mut hunks = Vec::new();
    let mut hunk = Vec::new();

    for mut edit in edits {
        if edit.equal && edit.old.len() > 2 * CONTEXT {
            let mut head = edit.clone();
            keep_head(&mut head);
            hunk.push(head);
            hunks.push(std::mem::take(&mut hunk));
            keep_tail(&mut edit);
        }

        hunk.push(edit);
    }

    hunks.push(hunk);
    hunks.retain(|hunk: &Vec<Edit>| hunk.iter().any(|edit| !edit.equal));
    hunks
}

fn keep_head(edit: &mut Edit) {
    edit.old.end = edit.old.end.min(edit.old.start + CONTEXT);
    edit.new.end = edit.new.end.min(edit.new.start + CONTEXT);
}

fn keep_tail(edit: &mut Edit) {
    edit.old.start = edit.old.start.max(edit.old.end.saturating_sub(CONTEXT));
    edit.new.start = edit.new.start.max(edit.new.end.saturating_sub(CONTEXT));
}

fn edits(old: &[&str], new: &[&str]) -> Vec<Edit> {
    let mut edits = Vec::new();
    let mut i = 0;
    let mut j = 0;

    for block in Matcher::new(old, new).blocks() {
        if i < block.old || j < block.new {
            edits.push(Edit {
                equal: false,
                old: i..block.old,
                new: j..block.new,
            });
        }

        i = block.old + block.size;
        j = block.new + block.size;

        if block.size > 0 {
            edits.push(Edit {
                equal: true,
                old: block.old..i,
                new: block.new..j,
            });
        }
    }

    edits
}

/// `size` equal lines that start at these positions.
#[derive(Debug, Clone, Copy)]
struct MatchingBlock {
    old: usize,
    new: usize,
    size: usize,
}

/// Finds the longest common range of lines, and then recursively those to its left and right.
struct Matcher<'a> {
    old: &'a [&'a str],
    new: &'a [&'a str],
    positions: HashMap<&'a str, Vec<usize>>,
    steps: Cell<usize>,
}

impl<'a> Matcher<'a> {
    fn new(old: &'a [&'a str], new: &'a [&'a str]) -> Matcher<'a> {
        let mut positions: HashMap<&str, Vec<usize>> = HashMap::new();

        for (index, line) in new.iter().enumerate() {
            positions.entry(line).or_default().push(index);
        }

        if new.len() >= POPULARITY_MIN_LINES {
            let popular = new.len() / 100 + 1;
            positions.retain(|_, indexes| indexes.len() <= popular);
        }

        Matcher {
            old,
            new,
            positions,
            steps: Cell::new(0),
        }
    }

    /// All matching blocks in order. Adjacent blocks are merged, and an empty block marks the end of both
    /// texts.
    fn blocks(&self) -> Vec<MatchingBlock> {
        let mut found = Vec::new();
        self.collect(0..self.old.len(), 0..self.new.len(), &mut found);
        let mut merged: Vec<MatchingBlock> = Vec::new();

        for block in found {
            match merged.last_mut() {
                Some(last) if last.old + last.size == block.old && last.new + last.size == block.new => {
                    last.size += block.size;
                }
                _ => merged.push(block),
            }
        }

        merged.push(MatchingBlock {
            old: self.old.len(),
            new: self.new.len(),
            size: 0,
        });

        merged
    }

    fn collect(&self, old: Range<usize>, new: Range<usize>, found: &mut Vec<MatchingBlock>) {
        let longest = self.longest(old.clone(), new.clone());

        if longest.size == 0 {
            return;
        }

        if old.start < longest.old && new.start < longest.new {
            self.collect(old.start..longest.old, new.start..longest.new, found);
        }

        found.push(longest);
        let old_end = longest.old + longest.size;
        let new_end = longest.new + longest.size;

        if old_end < old.end && new_end < new.end {
            self.collect(old_end..old.end, new_end..new.end, found);
        }
    }

    fn longest(&self, old: Range<usize>, new: Range<usize>) -> MatchingBlock {
        let mut best = MatchingBlock {
            old: old.start,
            new: new.start,
            size: 0,
        };

        let mut lengths: HashMap<usize, usize> = HashMap::new();

        for i in old.clone().take_while(|_| self.steps.get() < STEPS_MAX) {
            let mut next = HashMap::new();
            let positions = self.positions.get(self.old[i]).map_or(&[][..], Vec::as_slice);
            self.steps.update(|steps| steps + 1 + positions.len());

            for &j in positions {
                if j < new.start {
                    continue;
                }

                if j >= new.end {
                    break;
                }

                let size = j
                    .checked_sub(1)
                    .and_then(|before| lengths.get(&before))
                    .copied()
                    .unwrap_or(0)
                    + 1;

                next.insert(j, size);

                if size > best.size {
                    best = MatchingBlock {
                        old: i + 1 - size,
                        new: j + 1 - size,
                        size,
                    };
                }
            }

            lengths = next;
        }

        self.widen(best, &old, &new)
    }

    /// Extends a match to adjacent equal lines, including popular ones.
    fn widen(&self, mut block: MatchingBlock, old: &Range<usize>, new: &Range<usize>) -> MatchingBlock {
        while block.old > old.start
            && block.new > new.start
            && self.old[block.old - 1] == self.new[block.new - 1]
        {
            block = MatchingBlock {
                old: block.old - 1,
                new: block.new - 1,
                size: block.size + 1,
            };
        }

        while block.old + block.size < old.end
            && block.new + block.size < new.end
            && self.old[block.old + block.size] == self.new[block.new + block.size]
        {
            block.size += 1;
        }

        block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_have_three_lines_of_context() {
        let old = "a\nb\nc\nd\ne\nf\ng\nh";
        let new = "a\nb\nc\nd\nE\nf\ng\nh";

        assert_eq!(
            unified(old, new),
            "@@ -2,7 +2,7 @@\n b\n c\n d\n-e\n+E\n f\n g\n h\n"
        );

        assert_eq!(unified(old, old), "");
    }

    #[test]
    fn distant_changes_make_two_hunks() {
        let old: Vec<String> = (0..20).map(|line| line.to_string()).collect();
        let mut new = old.clone();
        new[1] = "x".to_owned();
        new.insert(15, "y".to_owned());
        let text = unified(&old.join("\n"), &new.join("\n"));

        assert_eq!(
            text,
            "@@ -1,5 +1,5 @@\n 0\n-1\n+x\n 2\n 3\n 4\n@@ -13,6 +13,7 @@\n 12\n 13\n 14\n+y\n 15\n 16\n 17\n"
        );
    }
}
