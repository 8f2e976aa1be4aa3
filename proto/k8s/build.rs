//! Passes the Kubernetes release in `VERSION` to the compiler, and creates a compressed table with the descriptions of
//! the definitions and fields in the tables of this crate.
//!
//! The descriptions are upstream's texts and are not part of this repository. They are read from the doc comments in
//! the sources of the locked k8s-openapi crate. The only interface of that crate to them is its feature `schemars`,
//! which lacks the descriptions of lists and adds more than a minute to each first build.
//!
//! A row is `definition TAB field TAB text`. The rows are sorted like those of the other tables. The row of the
//! definition itself has the field `-`. In the text, a backslash, a newline and a tab are written as `\\`, `\n` and `\t`.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use flate2::Compression;
use flate2::write::GzEncoder;

const CRATE: &str = "k8s-openapi";
const LOCK: &str = "../../Cargo.lock";
const FIELDS: &str = "tables/openapi-fields.tsv";
/// The definition in the crate with the common fields of all lists.
const LIST: &str = "io.k8s.List";
/// The file with the Kubernetes release that is served.
const VERSION: &str = "VERSION";

/// Descriptions by definition and field.
type Rows = BTreeMap<(String, String), String>;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed={FIELDS}");
    println!("cargo::rerun-if-changed=Cargo.toml");
    println!("cargo::rerun-if-changed={VERSION}");
    let feature = export_version(fs::read_to_string(VERSION)?.trim())?;
    write_descriptions(&format!("src/{feature}"))
}

/// Sets the variables that `version.rs` reads, and returns the feature of k8s-openapi for this release.
fn export_version(release: &str) -> Result<String, Box<dyn Error>> {
    let [major, minor, _] = release.splitn(3, '.').collect::<Vec<_>>()[..] else {
        return Err(format!("{VERSION} must contain MAJOR.MINOR.PATCH, not {release:?}").into());
    };
    let (major, minor): (u32, u32) = (major.parse()?, minor.parse()?);
    println!("cargo::rustc-env=KUBERNETES_RELEASE={release}");
    println!("cargo::rustc-env=KUBERNETES_MAJOR={major}");
    println!("cargo::rustc-env=KUBERNETES_MINOR={minor}");
    println!("cargo::rustc-env=KUBERNETES_PREVIOUS_MINOR={}", minor.saturating_sub(1));
    Ok(format!("v{major}_{minor}"))
}

/// Writes the table of descriptions from the definitions in `version_folder` of k8s-openapi.
fn write_descriptions(version_folder: &str) -> Result<(), Box<dyn Error>> {
    let fields = fs::read_to_string(FIELDS)?;
    let mut known: BTreeSet<&str> =
        fields.lines().skip(1).filter_map(|line| line.split('\t').next()).collect();
    known.insert(LIST);

    let mut rows = Rows::new();
    for file in sources(&crate_folder(version_folder)?.join(version_folder))? {
        read(&fs::read_to_string(file)?, &known, &mut rows);
    }
    if rows.len() < known.len() {
        return Err("the k8s-openapi crate has another form than this script reads".into());
    }
    let out = PathBuf::from(std::env::var("OUT_DIR")?).join("descriptions.tsv.gz");
    let mut encoder = GzEncoder::new(fs::File::create(out)?, Compression::best());
    encoder.write_all(b"schema\tfield\tdescription\n")?;
    for ((definition, field), text) in &rows {
        writeln!(encoder, "{definition}\t{field}\t{}", escaped(text))?;
    }
    encoder.finish()?;
    Ok(())
}

/// Returns the folder with the sources of the locked version, which cargo has unpacked or which are vendored.
fn crate_folder(version_folder: &str) -> Result<PathBuf, Box<dyn Error>> {
    let folder = format!("{CRATE}-{}", locked_version()?);
    let unpacked = cargo_home().map(|home| home.join("registry/src"));
    let registries = unpacked.and_then(|sources| fs::read_dir(sources).ok()).into_iter().flatten().flatten();
    let mut candidates = registries.map(|registry| registry.path().join(&folder));
    match candidates.find(|candidate| candidate.is_dir()) {
        Some(found) => Ok(found),
        None => crate_folder_by_metadata(version_folder),
    }
}

fn cargo_home() -> Option<PathBuf> {
    let home = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".cargo"));
    std::env::var_os("CARGO_HOME").map(PathBuf::from).or_else(home)
}

fn locked_version() -> Result<String, Box<dyn Error>> {
    println!("cargo::rerun-if-changed={LOCK}");
    let lock = fs::read_to_string(LOCK)?;
    let version = lock
        .split_once(&format!("name = \"{CRATE}\"\nversion = \""))
        .and_then(|(_, rest)| rest.split('"').next());
    version.map(str::to_owned).ok_or_else(|| format!("no {CRATE} in {LOCK}").into())
}

/// Asks cargo for the folder. This always finds the crate, but requires that the dependencies of all tests have been
/// downloaded.
fn crate_folder_by_metadata(version_folder: &str) -> Result<PathBuf, Box<dyn Error>> {
    let output = Command::new(std::env::var("CARGO")?)
        .args(["metadata", "--format-version=1", "--offline", "--filter-platform"])
        .arg(std::env::var("TARGET")?)
        .output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let text = String::from_utf8(output.stdout)?;
    let manifests = text.split("\"manifest_path\":\"").skip(1).filter_map(|rest| rest.split('"').next());
    manifests
        .filter_map(|manifest| Path::new(manifest).parent())
        .find(|folder| folder.join(version_folder).is_dir())
        .map(Path::to_owned)
        .ok_or_else(|| format!("no crate {CRATE} among the dependencies").into())
}

fn sources(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            found.append(&mut sources(&path)?);
        } else {
            found.push(path);
        }
    }
    Ok(found)
}

/// Reads the definition in a file. Its name is in a comment, followed by a struct or an enum with documented fields.
/// The JSON names of the fields are in the deserializer.
fn read(source: &str, known: &BTreeSet<&str>, rows: &mut Rows) {
    let name = source.lines().find_map(|line| line.strip_prefix("// Generated from definition "));
    let Some(name) = name.filter(|name| known.contains(name)) else { return };
    let json_names = json_names(source);
    let mut comment = String::new();
    let mut inside = false;
    for line in source.lines() {
        if let Some(text) = line.trim_start().strip_prefix("///") {
            comment.push_str(text.strip_prefix(' ').unwrap_or(text));
            comment.push('\n');
            continue;
        }
        let field = match line.trim_start().strip_prefix("pub ") {
            Some(_) if !inside => Some("-"),
            Some(rest) => rest
                .split_once(": ")
                .and_then(|(field, _)| json_names.get(field.trim_start_matches("r#")).copied()),
            None => None,
        };
        inside |= field.is_some();
        if let Some(field) = field.filter(|_| !comment.is_empty()) {
            rows.insert((name.to_owned(), field.to_owned()), plain(&comment));
        }
        // There may be attributes between a comment and the item it describes.
        if !line.trim_start().starts_with("#[") {
            comment.clear();
        }
        if line.starts_with("impl") {
            return;
        }
    }
}

/// Returns the JSON names of the fields by their names in Rust, from lines such as `"dnsPolicy" =>
/// Field::Key_dns_policy,`.
fn json_names(source: &str) -> BTreeMap<&str, &str> {
    source
        .lines()
        .filter_map(|line| {
            let (json, rust) = line.trim().split_once(" => Field::Key_")?;
            Some((rust.trim_end_matches(','), json.trim_matches('"')))
        })
        .collect()
}

/// Returns the text of a doc comment without escapes, and with tabs in place of four spaces.
fn plain(comment: &str) -> String {
    let mut text = String::new();
    let mut indented = false;
    for (index, line) in comment.trim_end().lines().enumerate() {
        let after_empty = index > 0 && text.ends_with("\n\n");
        indented = if after_empty { line.starts_with("  ") } else { indented && line.starts_with(' ') };
        let line = match line.strip_prefix("  ") {
            // In the first indented line of a paragraph, a tab is written as two spaces.
            Some(rest) if after_empty => format!("\t{rest}"),
            _ => tabbed(line, indented),
        };
        let mut characters = line.chars().peekable();
        while let Some(character) = characters.next() {
            let escapes =
                character == '\\' && characters.peek().is_some_and(|next| "\\[]<>`".contains(*next));
            text.push(if escapes { characters.next().unwrap_or(character) } else { character });
        }
        text.push('\n');
    }
    text.truncate(text.trim_end().len());
    text
}

fn tabbed(line: &str, indented: bool) -> String {
    let blanks = line.len() - line.trim_start_matches(' ').len();
    // The items of a list are indented by one more space than a tab. In a paragraph of code, every indentation is
    // possible.
    if !indented && !matches!(blanks % 4, 0 | 2) {
        return line.to_owned();
    }
    format!("{}{}", "\t".repeat(blanks / 4), &line[blanks / 4 * 4..])
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\n', "\\n").replace('\t', "\\t")
}
