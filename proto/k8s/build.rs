//! Passes the Kubernetes release in `VERSION` to the compiler, and creates a compressed table with the descriptions of
//! the definitions and fields in the tables of this crate.
//!
//! The descriptions are upstream's texts and are not part of this repository. They are read from the source
//! files of the k8s-openapi crate. Calling the crate instead would compile it a second time, which takes minutes.
//!
//! A row is `definition TAB field TAB text`. The rows are sorted like those of the other tables. The row of the
//! definition itself has the field `-`. In the text, a backslash, a newline and a tab are written as `\\`, `\n` and `\t`.

#[path = "build/schemas.rs"]
mod schemas;
#[path = "build/source.rs"]
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use schemas::Descriptions;

const FIELDS: &str = "tables/openapi-fields.tsv";
/// The rows that the next release adds.
const PREVIEW_FIELDS: &str = "tables/preview/openapi-fields.tsv";
/// The file with the Kubernetes release that is served.
const VERSION: &str = "VERSION";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={FIELDS}");
    println!("cargo::rerun-if-changed={PREVIEW_FIELDS}");
    println!("cargo::rerun-if-changed={VERSION}");
    let (major, minor) = export_version(fs::read_to_string(VERSION)?.trim())?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let source = source::of_k8s_openapi(&out)?;

    let mut table = served_descriptions(&source.join(format!("src/v{major}_{minor}")))?;
    add_preview_descriptions(&source.join(format!("src/v{major}_{}", minor + 1)), &mut table)?;
    write_descriptions(&table, &out.join("descriptions.tsv.gz"))
}

/// Sets the variables that `version.rs` reads, and returns the major and the minor version.
fn export_version(release: &str) -> Result<(u32, u32), Box<dyn Error>> {
    let [major, minor, _] = release.splitn(3, '.').collect::<Vec<_>>()[..] else {
        return Err(format!("{VERSION} must contain MAJOR.MINOR.PATCH, not {release:?}").into());
    };

    let major: u32 = major.parse()?;
    let minor: u32 = minor.parse()?;
    println!("cargo::rustc-env=KUBERNETES_RELEASE={release}");
    println!("cargo::rustc-env=KUBERNETES_MAJOR={major}");
    println!("cargo::rustc-env=KUBERNETES_MINOR={minor}");

    println!(
        "cargo::rustc-env=KUBERNETES_PREVIOUS_MINOR={}",
        minor.saturating_sub(1)
    );

    Ok((major, minor))
}

fn served_descriptions(types: &Path) -> Result<BTreeMap<String, Descriptions>, Box<dyn Error>> {
    let schemas = schemas::read(types)?;
    let fields = fs::read_to_string(FIELDS)?;

    let names: BTreeSet<&str> = fields
        .lines()
        .skip(1)
        .filter_map(|line| line.split('\t').next())
        .collect();

    let mut table = BTreeMap::new();

    for name in names {
        // See generate/promoted.py.
        let of_beta = || {
            [".v1beta2.", ".v1beta1."]
                .iter()
                .find_map(|beta| schemas.get(&name.replace(".v1.", beta)))
        };

        let Some(descriptions) = schemas.get(name).or_else(of_beta) else {
            // The crate has one type without a schema for all lists.
            if name.ends_with("List") {
                continue;
            }

            return Err(format!("{name} is in {FIELDS}, but has no schema in {}", types.display()).into());
        };

        table.insert(name.to_owned(), descriptions.clone());
    }

    Ok(table)
}

/// Adds the descriptions of the new definitions and fields. The others keep those of the served release.
fn add_preview_descriptions(
    types: &Path,
    table: &mut BTreeMap<String, Descriptions>,
) -> Result<(), Box<dyn Error>> {
    let fields = fs::read_to_string(PREVIEW_FIELDS)?;
    let rows: Vec<Vec<&str>> = fields
        .lines()
        .skip(1)
        .map(|line| line.split('\t').collect())
        .collect();

    // Without a preview, the crate need not have the next release.
    if rows.is_empty() {
        return Ok(());
    }

    let schemas = schemas::read(types)?;

    for row in rows {
        let name = row[0];
        let field = row[1];

        if let Some(text) = schemas.get(name).and_then(|schema| schema.get(field)) {
            let descriptions = table.entry(name.to_owned()).or_default();
            descriptions.insert(field.to_owned(), text.clone());
        }
    }

    Ok(())
}

fn write_descriptions(table: &BTreeMap<String, Descriptions>, file: &Path) -> Result<(), Box<dyn Error>> {
    let mut encoder = GzEncoder::new(fs::File::create(file)?, Compression::best());
    encoder.write_all(b"schema\tfield\tdescription\n")?;

    for (name, descriptions) in table {
        for (field, text) in descriptions {
            writeln!(encoder, "{name}\t{field}\t{}", escaped(text))?;
        }
    }

    encoder.finish()?;
    Ok(())
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('\n', "\\n")
        .replace('\t', "\\t")
}
