//! Formats tables and values for a terminal. Cells contain what users wrote, which must not control the terminal.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use json_tree::Value;

pub(super) use command::terminal::line as safe;

/// Number of spaces between two columns.
const GAP: usize = 3;

/// Rows below a head, in columns.
pub(super) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut all: Vec<Vec<String>> = vec![head.iter().map(|word| safe(word)).collect()];

    all.extend(
        rows.into_iter()
            .map(|row| row.iter().map(|cell| safe(cell)).collect()),
    );

    let width = |column| {
        all.iter()
            .filter_map(|row| row.get(column))
            .map(|cell: &String| cell.chars().count())
            .max()
            .unwrap_or(0)
    };

    let widths: Vec<usize> = (0..head.len()).map(width).collect();

    let line = |row: &Vec<String>| {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.chars().count() + GAP));

        cells.collect::<String>().trim_end().to_owned()
    };

    all.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// A table whose cells continue on further lines where the terminal is too narrow. A pipe gets one line for each row.
pub(super) fn fitted(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_col > 0 => {
            wrapped(head, &rows.into_iter().collect::<Vec<_>>(), size.ws_col.into())
        }
        _ => table(head, rows),
    }
}

/// Narrows the widest column until the table fits. No column gets narrower than its title.
fn wrapped(head: &[&str], rows: &[Vec<String>], line_chars_max: usize) -> String {
    let longest = |at: usize| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);

    let mut widths: Vec<usize> = (0..head.len())
        .map(|at| longest(at).min(line_chars_max).max(head[at].len()))
        .collect();

    while widths.iter().map(|width| width + GAP).sum::<usize>() > line_chars_max + GAP
        && let Some(at) = (0..head.len())
            .rev()
            .filter(|at| widths[*at] > head[*at].len())
            .max_by_key(|at| widths[*at])
    {
        widths[at] -= 1;
    }

    let mut lines = Vec::new();

    for row in rows {
        let mut rests: Vec<&str> = row.iter().map(String::as_str).collect();

        while rests.iter().any(|rest| !rest.is_empty()) {
            lines.push(
                rests
                    .iter_mut()
                    .zip(&widths)
                    .map(|(rest, width)| take_line(rest, *width))
                    .collect(),
            );
        }
    }

    table(head, lines)
}

/// Removes the first line from a text, if possible at the end of a word or of a part of a path.
fn take_line(rest: &mut &str, chars_max: usize) -> String {
    let end = rest
        .char_indices()
        .nth(chars_max.max(1))
        .map_or(rest.len(), |(end, next)| {
            let boundary = rest[..end]
                .rfind(' ')
                .or_else(|| rest[..end].rfind(['.', ':', '/', '[', '-']));

            boundary.filter(|_| next != ' ').map_or(end, |at| at + 1)
        });

    let (line, after) = rest.split_at(end);
    *rest = after.trim_start();
    line.trim_end().to_owned()
}

/// A string without its quotes, and `-` for nothing.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::String(text) if !text.is_empty() => safe(text),
        Value::Null | Value::String(_) => "-".to_owned(),
        other => safe(&other.to_string()),
    }
}

/// A time in the zone of this host, as `--at` takes it. A time of today has no date.
pub(super) fn time(value: &Value) -> String {
    let Some(time) = value.as_str().and_then(|text| text.parse::<Timestamp>().ok()) else {
        return cell(value);
    };

    let time = time.to_zoned(TimeZone::system());
    let now = jiff::Zoned::now();

    time.strftime(if time.date() == now.date() { "%T" } else { "%F %T" })
        .to_string()
}

/// A number of bytes.
pub(super) fn size(value: &Value) -> String {
    let bytes = value.as_u64().unwrap_or(0);

    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")]
        .into_iter()
        .find(|(bits, _)| bytes >> bits > 0);

    unit.map_or(format!("{bytes} B"), |(bits, unit)| {
        format!("{:.1} {unit}", bytes as f64 / f64::from(1 << bits))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_table_wraps_its_cells_and_loses_nothing() {
        let rows = [vec![
            "12".to_owned(),
            "spec.template.größe ääääääääääääääää → b".to_owned(),
        ]];

        let letters = |text: &str| text.split_whitespace().collect::<String>();
        let whole = table(&["REV", "WHAT"], rows.clone());

        for width in 0..60 {
            let text = wrapped(&["REV", "WHAT"], &rows, width);

            assert!(
                text.lines().all(|line| line.chars().count() <= width.max(10)),
                "{text}"
            );

            assert_eq!(letters(&text), letters(&whole));
        }

        assert_eq!(wrapped(&["REV", "WHAT"], &rows, 46), whole);
    }

    #[test]
    fn columns_are_aligned_and_contain_no_control_characters() {
        let rows = [["größe", "a\x1b[2J\nb"], ["x", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&["A", "B"], rows), "A       B\ngröße   a [2J b\nx");
        assert_eq!([size(&3.into()), size(&(3 << 19).into())], ["3 B", "1.5 MiB"]);
    }
}
