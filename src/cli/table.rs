//! Formats tables and values for a terminal. Cells contain what users wrote, which must not control the terminal.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use json_tree::Value;

pub(super) use crate::terminal::line as safe;

/// Rows below a head, in columns.
pub(super) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut all: Vec<Vec<String>> = vec![head.iter().map(|word| safe(word)).collect()];
    all.extend(rows.into_iter().map(|row| row.iter().map(|cell| safe(cell)).collect()));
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
            .map(|(cell, width)| cell.clone() + &" ".repeat(width - cell.chars().count() + 3));
        cells.collect::<String>().trim_end().to_owned()
    };
    all.iter().map(line).collect::<Vec<_>>().join("\n")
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
    let (time, now) = (time.to_zoned(TimeZone::system()), jiff::Zoned::now());
    time.strftime(if time.date() == now.date() { "%T" } else { "%F %T" }).to_string()
}

/// A number of bytes.
pub(super) fn size(value: &Value) -> String {
    let bytes = value.as_u64().unwrap_or(0);
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(bits, _)| bytes >> bits > 0);
    unit.map_or(format!("{bytes} B"), |(bits, unit)| {
        format!("{:.1} {unit}", bytes as f64 / f64::from(1 << bits))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_contain_no_control_characters() {
        let rows = [["größe", "a\x1b[2J\nb"], ["x", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&["A", "B"], rows), "A       B\ngröße   a [2J b\nx");
        assert_eq!([size(&3.into()), size(&(3 << 19).into())], ["3 B", "1.5 MiB"]);
    }
}
