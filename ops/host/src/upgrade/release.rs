//! Reads a release from a folder or a URL, and verifies its archives and packages.
//!
//! All hosts run the binary as root, and the checksum of each file comes from SHA256SUMS. One checksum or signature of that
//! list therefore covers the whole release. Plain HTTP is refused without either, because an attacker on the network could replace
//! the list together with the files.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::path::Path;
use std::process::{Command, Stdio};

use aws_lc_rs::digest::{Context, SHA256};
use command::failure::{Failure, FailureCode, FailureContext};

use super::signature::PublisherKey;

const SUMS: &str = "SHA256SUMS";
const SIGNATURE: &str = "SHA256SUMS.sig";
/// The list of a release has about a dozen lines.
const SUMS_BYTES_MAX: u64 = 1 << 20;
/// Ten times an archive with a container runtime.
const ARCHIVE_BYTES_MAX: u64 = 1 << 30;

/// A release of Kontiki in a directory or at a URL.
pub struct KontikiRelease {
    source: String,
    /// The checksum of SHA256SUMS. It tells two builds with the same version apart.
    pub id: String,
    /// The version in the names of its archives.
    pub version: String,
    /// The checksum of the archive for each processor.
    sums: BTreeMap<String, String>,
    /// The text of SHA256SUMS.
    list: String,
    /// The downloaded files by their names.
    verified: BTreeMap<String, File>,
}

impl KontikiRelease {
    /// Reads the list of files, whose checksum must be `pinned` and whose signature must be that of `key`, if they are given.
    pub fn open(source: &str, pinned: Option<&str>, key: Option<&PublisherKey>) -> Result<Self, Failure> {
        if source.starts_with("http://") && pinned.is_none() && key.is_none() {
            return Err(Failure::new(
                FailureCode::Usage,
                "a release over HTTP needs --sha256 or --public-key",
            )
            .why("others on the network could replace the binary that all hosts run as root")
            .fix("use HTTPS, or give the checksum of its file SHA256SUMS or the key of its publisher"));
        }

        let bytes = read_small(source, SUMS)?;

        if let Some(key) = key {
            let signature = read_small(source, SIGNATURE).map_err(|failure| {
                Failure::new(FailureCode::Damaged, "cannot get the signature of the release")
                    .why(failure.summary())
                    .fix("nothing was installed; name a release that its publisher has signed")
            })?;

            key.verify(&bytes, &signature)?;
        }

        let id = verify(SUMS, &bytes[..], pinned)?;
        let list = access::text_file::decode(&bytes).step(&format!("cannot read {SUMS}"))?;

        let (version, sums) = archives(&list).map_err(|why| {
            Failure::new(FailureCode::Usage, format!("{source} is not a release")).why(why).fix(
                "name a directory with SHA256SUMS and the files kontiki-VERSION-PROCESSOR.tar.gz of one version",
            )
        })?;

        Ok(Self {
            source: source.to_owned(),
            id,
            version,
            sums,
            list,
            verified: BTreeMap::new(),
        })
    }

    /// The archive for a processor as `uname -m` names it, and its checksum. It is downloaded once.
    pub fn archive(&mut self, machine: &str) -> Result<(File, String), Failure> {
        let processor = processor(machine);

        let sum = self.sums.get(processor).cloned().ok_or_else(|| {
            Failure::new(
                FailureCode::NotFound,
                format!("the release has no archive for {processor}"),
            )
            .fix("name a release that was built for the processors of all hosts")
        })?;

        self.file(&format!("kontiki-{}-{processor}.tar.gz", self.version), sum)
    }

    /// Like [`KontikiRelease::archive`], for the package in the format `deb` or `rpm`.
    pub fn package(&mut self, machine: &str, format: &str) -> Result<(File, String), Failure> {
        let end = if format == "deb" {
            format!("_{}.deb", processor(machine))
        } else {
            format!(".{machine}.rpm")
        };

        let found: Vec<_> = entries(&self.list)
            .filter(|(name, _)| name.ends_with(&end))
            .collect();

        let [(name, sum)] = &found[..] else {
            return Err(Failure::new(
                FailureCode::NotFound,
                format!("the release has no single package kontiki*{end}"),
            )
            .why(format!(
                "a host was installed from a .{format}, and SHA256SUMS lists {}",
                found.len()
            ))
            .fix("name a whole release, or leave the host out with --skip"));
        };

        let name = (*name).to_owned();
        let sum = sum.clone();
        self.file(&name, sum)
    }

    fn file(&mut self, name: &str, sum: String) -> Result<(File, String), Failure> {
        let file = match self.verified.entry(name.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let file = fetch(&self.source, name, ARCHIVE_BYTES_MAX)?;
                verify(name, &file, Some(&sum))?;
                place.insert(file)
            }
        };

        Ok((
            file.rewind()
                .and_then(|()| file.try_clone())
                .step(&format!("cannot read {name}"))?,
            sum,
        ))
    }
}

/// Debian's name for a processor.
fn processor(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// The names and checksums of Kontiki's files in the text of SHA256SUMS.
fn entries(text: &str) -> impl Iterator<Item = (&str, String)> {
    let is_plain = |name: &str| {
        name.bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".+-_~".contains(&byte))
    };

    let lines = text.lines().filter_map(|line| line.split_once(' '));

    lines
        .map(|(sum, name)| (name.trim_matches([' ', '*']), sum.to_lowercase()))
        .filter(move |(name, _)| name.starts_with("kontiki") && is_plain(name))
}

/// The reason why a file SHA256SUMS does not describe one release.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ChecksumsError {
    #[error("its SHA256SUMS lists no archive")]
    NoArchive,
    #[error("its SHA256SUMS lists several versions")]
    SeveralVersions,
}

/// The version and the checksums of the archives in the text of SHA256SUMS.
fn archives(text: &str) -> Result<(String, BTreeMap<String, String>), ChecksumsError> {
    let mut versions: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();

    for (name, sum) in entries(text) {
        let name = name
            .strip_prefix("kontiki-")
            .and_then(|name| name.strip_suffix(".tar.gz"));

        if let Some((version, processor)) = name.and_then(|name| name.rsplit_once('-')) {
            versions
                .entry(version.to_owned())
                .or_default()
                .insert(processor.to_owned(), sum);
        }
    }

    let first = versions.pop_first().ok_or(ChecksumsError::NoArchive)?;

    if versions.is_empty() {
        Ok(first)
    } else {
        Err(ChecksumsError::SeveralVersions)
    }
}

/// Returns the SHA-256 of a file in hexadecimal digits. Fails if `expected` is given and differs.
fn verify(name: &str, mut file: impl std::io::Read, expected: Option<&str>) -> Result<String, Failure> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];

    while let count @ 1.. = file.read(&mut buffer).step(&format!("cannot read {name}"))? {
        context.update(&buffer[..count]);
    }

    let found: String = context
        .finish()
        .as_ref()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();

    match expected.filter(|expected| !expected.eq_ignore_ascii_case(&found)) {
        None => Ok(found),
        Some(expected) => Err(
            Failure::new(FailureCode::Damaged, format!("{name} has the wrong checksum"))
                .why(format!("it is {found}, not {expected}"))
                .fix("nothing was installed; get the release again"),
        ),
    }
}

/// The content of SHA256SUMS or of its signature.
fn read_small(source: &str, name: &str) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();

    fetch(source, name, SUMS_BYTES_MAX)?
        .take(SUMS_BYTES_MAX)
        .read_to_end(&mut bytes)
        .step(&format!("cannot read {name}"))?;

    Ok(bytes)
}

/// Downloads with curl, as install.sh does, so that the same proxies and authorities apply.
fn fetch(source: &str, name: &str, bytes_max: u64) -> Result<File, Failure> {
    let Some((scheme @ ("http" | "https"), _)) = source.split_once("://") else {
        let path = Path::new(source).join(name);

        return File::open(&path).map_err(|error| {
            Failure::new(FailureCode::NotFound, format!("cannot read {}", path.display()))
                .why(error)
                .fix("name the directory or the URL of a whole release")
        });
    };

    let url = format!("{}/{name}", source.trim_end_matches('/'));
    let what = format!("cannot download {url}");
    let file = tempfile::NamedTempFile::new().step(&what)?;

    let output = Command::new("curl")
        .args([
            "--fail",
            "--silent",
            "--show-error",
            "--location",
            "--globoff",
            "--retry",
            "2",
        ])
        .args([
            "--connect-timeout",
            "20",
            "--speed-limit",
            "1",
            "--speed-time",
            "60",
        ])
        .args([
            "--proto-redir",
            &format!("=https,{scheme}"),
            "--max-filesize",
            &bytes_max.to_string(),
        ])
        .args([url.as_ref(), "--output".as_ref(), file.path().as_os_str()])
        .stdin(Stdio::null())
        .output()
        .map_err(|error| {
            Failure::new(FailureCode::Unfit, "cannot run curl")
                .why(error)
                .fix("install it, or name a directory with the release")
        })?;

    if !output.status.success() {
        return Err(Failure::new(FailureCode::Unavailable, what)
            .why(String::from_utf8_lossy(&output.stderr).trim())
            .fix("check the URL; sudo passes HTTPS_PROXY only with --preserve-env"));
    }

    Ok(file.into_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_has_the_archives_of_one_version() {
        let text =
            "AB  kontiki-1.0.0-rc.1-amd64.tar.gz\r\ncd *kontiki-1.0.0-rc.1-arm64.tar.gz\r\nef  install.sh\n";
        let sums = [("amd64".into(), "ab".into()), ("arm64".into(), "cd".into())];
        assert_eq!(archives(text), Ok(("1.0.0-rc.1".into(), sums.into())));

        assert!(
            archives(&format!("{text}00  kontiki-2.0.0-amd64.tar.gz"))
                .unwrap_err()
                .to_string()
                .contains("several")
        );

        assert!(
            archives("00  kontiki\n00  kontiki-../../1-amd64.tar.gz")
                .unwrap_err()
                .to_string()
                .contains("no archive")
        );
    }

    #[test]
    fn files_with_other_checksums_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let source = folder.path().to_str().unwrap();
        let name = "kontiki-1.0.0-amd64.tar.gz";

        let code = |source, pinned, machine| {
            let archive =
                KontikiRelease::open(source, pinned, None).and_then(|mut release| release.archive(machine));

            archive.map_or_else(|failure| failure.code(), |_| 0)
        };

        assert_eq!(code(source, None, "x86_64"), FailureCode::NotFound as u8);
        let sum = verify("", &b"whole"[..], None).unwrap();
        std::fs::write(folder.path().join(SUMS), format!("{sum}  {name}\n")).unwrap();
        std::fs::write(folder.path().join(name), "who").unwrap();
        assert_eq!(code(source, None, "x86_64"), FailureCode::Damaged as u8);
        std::fs::write(folder.path().join(name), "whole").unwrap();
        assert_eq!(code(source, None, "x86_64"), 0);
        assert_eq!(code(source, None, "aarch64"), FailureCode::NotFound as u8);
        assert_eq!(code(source, Some(&sum), "x86_64"), FailureCode::Damaged as u8);

        assert_eq!(
            code("http://127.0.0.1:1", None, "x86_64"),
            FailureCode::Usage as u8
        );
    }
}
