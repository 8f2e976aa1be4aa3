//! Binary search in a sorted table of tab-separated lines.

/// Returns the lines that begin with the columns of `key`, which are separated by tabs. The result has no newline at
/// the end, and is empty if there are no such lines.
///
/// The table has a header line. All lines end with a newline and are sorted by as many columns as `key` has, in
/// ascending byte order.
pub(super) fn block<'a>(table: &'a str, key: &str) -> &'a str {
    let body = &table[table.find('\n').map_or(0, |at| at + 1)..];
    let columns = key.matches('\t').count() + 1;
    let start = lower_bound(body, |line| leading(line, columns) < key);
    let end = start + lower_bound(&body[start..], |line| leading(line, columns) <= key);
    body[start..end].trim_end_matches('\n')
}

/// Returns the first `columns` columns of a line.
fn leading(line: &str, columns: usize) -> &str {
    let line = line.trim_end_matches('\n');

    let end = line
        .match_indices('\t')
        .nth(columns - 1)
        .map_or(line.len(), |(at, _)| at);

    &line[..end]
}

/// Returns the offset of the first line that does not satisfy `before`.
fn lower_bound(body: &str, before: impl Fn(&str) -> bool) -> usize {
    let mut low = 0;
    let mut high = body.len();

    while low < high {
        let middle = body.floor_char_boundary(low + (high - low) / 2);
        let start = body[low..middle].rfind('\n').map_or(low, |at| low + at + 1);
        let end = body[start..].find('\n').map_or(body.len(), |at| start + at + 1);

        if before(&body[start..end]) {
            low = end;
        } else {
            high = start;
        }
    }

    low
}

#[cfg(test)]
mod tests {
    use super::block;

    const TABLE: &str = "name\tvalue\na\t1\nb\t2\nb\t3\nd\t4\n";

    #[test]
    fn finds_the_lines_of_one_key() {
        assert_eq!(block(TABLE, "a"), "a\t1");
        assert_eq!(block(TABLE, "b"), "b\t2\nb\t3");
        assert_eq!(block(TABLE, "d"), "d\t4");
        assert_eq!(block(TABLE, "b\t3"), "b\t3");

        for absent in ["", "c", "e", "bb"] {
            assert_eq!(block(TABLE, absent), "", "{absent}");
        }
    }

    #[test]
    fn the_middle_of_a_table_may_be_inside_a_character() {
        for padding in ["", "x", "xx", "xxxx"] {
            assert_eq!(block(&format!("header\na\t{padding}——————\nb\tc\n"), "b"), "b\tc");
        }
    }
}
