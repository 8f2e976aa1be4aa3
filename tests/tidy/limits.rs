//! The figures of docs/reference/limits.md come from the constants that `limits.tsv` names. `UPDATE=1` writes them into the page.
//!
//! The constants are read from the source, because most are private to their modules.

use regex::{Captures, Regex};

use crate::{read, root};

#[test]
fn the_reference_has_the_figures_of_the_constants() {
    let path = root().join("docs/reference/limits.md");
    let figure = Regex::new(r"\d+(?:[,.]\d+)*( [KMG]iB)?").expect("a valid expression");
    let mut page = read(&path);
    let mut wrong = Vec::new();

    for row in read(&root().join("tests/tidy/limits.tsv"))
        .lines()
        .filter(|row| !row.starts_with('#'))
    {
        let (what, sources) = row.split_once('\t').expect("two columns");
        let head = format!("\n| {what} | ");

        let start = page
            .find(&head)
            .unwrap_or_else(|| panic!("the page has no row `{what}`"))
            + head.len();

        let cell = start..start + page[start..].find(" | ").expect("a third cell");
        let present = &page[cell.clone()];
        let mut values = values(sources).into_iter();

        assert_eq!(
            figure.find_iter(present).count(),
            values.len(),
            "the figures and sources of `{what}`"
        );

        let generated = figure.replace_all(present, |found: &Captures<'_>| {
            let unit = found.get(1).map_or("", |unit| unit.as_str());

            values
                .next()
                .flatten()
                .map_or_else(|| found[0].to_owned(), |value| written(value, unit))
        });

        let generated = generated.into_owned();
        wrong.extend((generated != present).then(|| format!("{what}: {generated}")));
        page.replace_range(cell, &generated);
    }

    if std::env::var_os("UPDATE").is_some() {
        return std::fs::write(path, page).expect("the page is writable");
    }

    assert!(
        wrong.is_empty(),
        "limits have changed; run `UPDATE=1 ./x test lint limits::`\n{}",
        wrong.join("\n")
    );
}

fn values(sources: &str) -> Vec<Option<u64>> {
    let mut file = "";
    let mut values = Vec::new();

    for source in sources.split(' ') {
        let name;
        (file, name) = source.split_once(':').unwrap_or((file, source));

        values.push((name != "-").then(|| {
            constant(&read(&root().join(file)), name)
                .unwrap_or_else(|| panic!("cannot read {name} in {file}"))
        }));
    }

    values
}

/// The value of a constant that is a number, a product, a shift or a number of seconds. `NAME.part` is a field or an element.
fn constant(source: &str, name: &str) -> Option<u64> {
    let (name, part) = name.split_once('.').unwrap_or((name, "0"));
    let (_, rest) = source.split_once(&format!("const {name}: "))?;

    let whole = rest
        .split_once(" = ")?
        .1
        .split_once(';')?
        .0
        .trim_matches(['(', '[', ']']);

    let mut parts = whole.split([',', '{', '}']).map(str::trim);

    let expression = match part.parse() {
        Ok(index) => parts.nth(index)?,
        Err(_) => parts.find_map(|field| field.strip_prefix(part)?.strip_prefix(": "))?,
    };

    let expression = expression
        .trim_start_matches("Duration::from_secs(")
        .trim_end_matches(')')
        .replace('_', "");

    let (factors, shift) = expression.split_once(" << ").unwrap_or((&expression, "0"));

    let product: Option<u64> = factors
        .split(" * ")
        .map(|factor| factor.parse::<u64>().ok())
        .product();

    product?.checked_shl(shift.parse().ok()?)
}

fn written(value: u64, unit: &str) -> String {
    match [" KiB", " MiB", " GiB"].iter().position(|known| *known == unit) {
        Some(index) => format!("{}{unit}", value as f64 / f64::from(1024_u32 << (10 * index))),
        None if value < 1000 => value.to_string(),
        None => format!("{},{:03}", written(value / 1000, ""), value % 1000),
    }
}
