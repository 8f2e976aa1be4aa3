//! Decompresses an image archive, and finds the names of its images while it is copied.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use json_tree::Value;

use crate::images::reference;

const BLOCK: usize = 512;
/// Largest list of images in an archive, in bytes. An image takes about 1 KiB.
const LIST_MAX: u64 = 16 << 20;

/// Opens a file by the ending of its name, and returns the tar archive in it.
pub fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let name = path.to_string_lossy().to_lowercase();
    let file = File::open(path)?;
    let is = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));

    Ok(match () {
        () if is(&[".tar"]) => Box::new(file),
        () if is(&[".tar.gz", ".tgz"]) => Box::new(flate2::read::MultiGzDecoder::new(file)),
        () if is(&[".tar.zst", ".tzst"]) => Box::new(zstd::Decoder::new(file)?),
        () if is(&[".tar.bz2", ".tbz"]) => Box::new(Decompressor::start("bzip2", file)?),
        () if is(&[".tar.lz4"]) => Box::new(Decompressor::start("lz4", file)?),
        () => {
            let endings = ".tar, .tar.gz, .tgz, .tar.zst, .tzst, .tar.bz2, .tbz or .tar.lz4";

            return Err(io::Error::other(format!(
                "the name of an archive must end with {endings}"
            )));
        }
    })
}

/// Copies a tar archive, and returns the names that containerd gives to its images.
pub fn copy(archive: impl Read, to: &mut impl Write) -> io::Result<BTreeSet<String>> {
    let mut index = Value::Null;
    let mut manifest = Value::Null;

    // The library would read extended headers of any size into memory, and the names of the lists need none.
    for entry in tar::Archive::new(TeeReader {
        from: archive,
        to: &mut *to,
    })
    .entries()?
    .raw(true)
    {
        let mut entry = entry.map_err(|error| match error.kind() {
            // The library's message repeats the bytes of the header.
            ErrorKind::Other => io::Error::other("it is not a tar archive"),
            _ => error,
        })?;

        let name = entry.path_bytes().into_owned();

        let list = match name.strip_prefix(b"./").unwrap_or(&name) {
            b"index.json" => &mut index,
            b"manifest.json" => &mut manifest,
            _ => continue,
        };

        if entry.size() <= LIST_MAX {
            let mut text = Vec::new();
            entry.read_to_end(&mut text)?;
            *list = serde_json::from_slice(&text).unwrap_or_default();
        }
    }

    // The library stops at the first of the two empty blocks, and so may the receiver.
    let _ = to.write_all(&[0; BLOCK]);
    Ok(names(&index, &manifest))
}

/// Passes on all that is read.
struct TeeReader<From, To> {
    from: From,
    to: To,
}

impl<From: Read, To: Write> Read for TeeReader<From, To> {
    /// The library would take the end of the file for that of the archive. The kind `Other` is left to its own errors.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer).map_err(|error| match error.kind() {
            ErrorKind::Other => io::Error::new(ErrorKind::InvalidData, error),
            _ => error,
        })?;

        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "it is cut off"));
        }

        self.to.write_all(&buffer[..count])?;
        Ok(count)
    }
}

/// containerd prefers the index of an OCI layout to the manifest of `docker save`.
fn names(index: &Value, manifest: &Value) -> BTreeSet<String> {
    if let Some(entries) = index["manifests"].as_array() {
        let name = |entry: &Value| {
            let annotation = |key: &str| entry["annotations"][key].as_str();
            let whole = annotation("org.opencontainers.image.ref.name").filter(|name| name.contains('/'));

            annotation("io.containerd.image.name")
                .or(whole)
                .map(str::to_owned)
        };

        return entries.iter().filter_map(name).collect();
    }

    let tags = manifest
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|image| image["RepoTags"].as_array());

    tags.flatten()
        .filter_map(Value::as_str)
        .map(reference::listed)
        .collect()
}

/// The output of a program that decompresses a file.
struct Decompressor(Child);

impl Decompressor {
    fn start(program: &str, file: File) -> io::Result<Self> {
        let mut command = Command::new(program);

        let child = command
            .arg("-dc")
            .stdin(file)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();

        child.map(Self).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                io::Error::other(format!("install the package {program}, or use gzip or zstd"))
            }
            _ => error,
        })
    }
}

impl Read for Decompressor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.stdout.as_mut().expect("a piped stdout").read(buffer)
    }
}

impl Drop for Decompressor {
    fn drop(&mut self) {
        // The program may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn names_are_those_of_containerd() {
        let entry = |key: &str, name: &str| json!({"annotations": {key: name}});

        let index = json!({"manifests": [
            entry("io.containerd.image.name", "r.example/a:1"),
            entry("org.opencontainers.image.ref.name", "r.example/b:1"),
            entry("org.opencontainers.image.ref.name", "1"),
            {},
        ]});

        let manifest = json!([{"RepoTags": ["c:1"]}, {"RepoTags": null}]);

        assert_eq!(
            names(&index, &manifest).into_iter().collect::<Vec<_>>(),
            ["r.example/a:1", "r.example/b:1"]
        );

        assert_eq!(
            names(&Value::Null, &manifest).into_iter().collect::<Vec<_>>(),
            ["docker.io/library/c:1"]
        );
    }

    #[test]
    fn whole_archives_are_copied_and_damaged_ones_are_errors() {
        let mut builder = tar::Builder::new(Vec::new());

        for (name, content) in [
            (&*"layer".repeat(30), "x"),
            ("./manifest.json", r#"[{"RepoTags": ["r.example/a:1"]}]"#),
        ] {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);

            builder
                .append_data(&mut header, name, content.as_bytes())
                .unwrap();
        }

        let whole = builder.into_inner().unwrap();
        let mut copied = Vec::new();

        assert_eq!(
            copy(&whole[..], &mut copied)
                .unwrap()
                .into_iter()
                .collect::<Vec<_>>(),
            ["r.example/a:1"]
        );

        assert_eq!(copied, whole);

        for size in (0..whole.len() - BLOCK).step_by(BLOCK / 2) {
            assert_eq!(
                copy(&whole[..size], &mut io::sink()).unwrap_err().to_string(),
                "it is cut off"
            );
        }

        assert_eq!(
            copy(&[b'x'; BLOCK][..], &mut io::sink()).unwrap_err().to_string(),
            "it is not a tar archive"
        );
    }

    #[test]
    fn all_frames_of_zstd_are_read() {
        // A frame with one uncompressed block of one byte, and a frame to be skipped.
        let frame = |byte: u8| [0x28, 0xb5, 0x2f, 0xfd, 0, 0, 9, 0, 0, byte];
        let skipped = [0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 7, 7];
        let file = tempfile::Builder::new().suffix(".TZST").tempfile().unwrap();
        std::fs::write(&file, [skipped, frame(b'a'), skipped, frame(b'b')].concat()).unwrap();
        assert_eq!(io::read_to_string(open(file.path()).unwrap()).unwrap(), "ab");
    }
}
