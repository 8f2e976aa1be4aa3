//! Passes the Kubernetes release in `VERSION` to the compiler, and creates a compressed table with the descriptions of
//! the definitions and fields in the tables of this crate.
//!
//! The descriptions are upstream's texts and are not part of this repository. They come from the JSON schemas of the
//! k8s-openapi crate, which is compiled a second time for this script.
//!
//! A row is `definition TAB field TAB text`. The rows are sorted like those of the other tables. The row of the
//! definition itself has the field `-`. In the text, a backslash, a newline and a tab are written as `\\`, `\n` and `\t`.

#[path = "build/roots.rs"]
mod roots;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

use flate2::Compression;
use flate2::write::GzEncoder;
use k8s_openapi::schemars::SchemaGenerator;

const FIELDS: &str = "tables/openapi-fields.tsv";
/// The file with the Kubernetes release that is served.
const VERSION: &str = "VERSION";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={FIELDS}");
    println!("cargo::rerun-if-changed={VERSION}");
    export_version(fs::read_to_string(VERSION)?.trim())?;
    write_descriptions()
}

/// Sets the variables that `version.rs` reads.
fn export_version(release: &str) -> Result<(), Box<dyn Error>> {
    let [major, minor, _] = release.splitn(3, '.').collect::<Vec<_>>()[..] else {
        return Err(format!("{VERSION} must contain MAJOR.MINOR.PATCH, not {release:?}").into());
    };
    let (major, minor): (u32, u32) = (major.parse()?, minor.parse()?);
    println!("cargo::rustc-env=KUBERNETES_RELEASE={release}");
    println!("cargo::rustc-env=KUBERNETES_MAJOR={major}");
    println!("cargo::rustc-env=KUBERNETES_MINOR={minor}");
    println!("cargo::rustc-env=KUBERNETES_PREVIOUS_MINOR={}", minor.saturating_sub(1));
    Ok(())
}

fn write_descriptions() -> Result<(), Box<dyn Error>> {
    let mut generator = SchemaGenerator::default();
    roots::add_to(&mut generator);
    let fields = fs::read_to_string(FIELDS)?;
    let names: BTreeSet<&str> = fields.lines().skip(1).filter_map(|line| line.split('\t').next()).collect();

    let mut rows = BTreeMap::new();
    for name in names {
        let Some(schema) = generator.definitions().get(name) else {
            // The crate has one type without a schema for all lists.
            if name.ends_with("List") {
                continue;
            }
            return Err(format!("{name} has no description: add its type to build/roots.rs").into());
        };
        let properties = schema["properties"].as_object().into_iter().flatten();
        for (field, schema) in
            properties.map(|(field, schema)| (field.as_str(), schema)).chain([("-", schema)])
        {
            rows.extend(schema["description"].as_str().map(|text| ((name, field), text)));
        }
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?).join("descriptions.tsv.gz");
    let mut encoder = GzEncoder::new(fs::File::create(out)?, Compression::best());
    encoder.write_all(b"schema\tfield\tdescription\n")?;
    for ((definition, field), text) in rows {
        writeln!(encoder, "{definition}\t{field}\t{}", escaped(text))?;
    }
    encoder.finish()?;
    Ok(())
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n").replace('\t', "\\t")
}
