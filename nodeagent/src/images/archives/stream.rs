//! Decompresses an image archive, and finds the names of its images while it is copied.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use json_tree::Value;

use crate::images::reference;

const BLOCK: u64 = 512;
/// Largest list of images in an archive, in bytes. An image takes about 1 KiB.
const LIST_MAX: u64 = 16 << 20;

/// Opens a file by the ending of its name, and returns the tar archive in it.
pub fn open(path: &Path) -> io::Result<Box<dyn Read + Send>> {
    let (name, file) = (path.to_string_lossy().to_lowercase(), File::open(path)?);
    let is = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    Ok(match () {
        () if is(&[".tar"]) => Box::new(file),
        () if is(&[".tar.gz", ".tgz"]) => Box::new(flate2::read::MultiGzDecoder::new(file)),
        () if is(&[".tar.zst", ".tzst"]) => Box::new(zstd::Decoder::new(file)?),
        () if is(&[".tar.bz2", ".tbz"]) => Box::new(Filter::start("bzip2", file)?),
        () if is(&[".tar.lz4"]) => Box::new(Filter::start("lz4", file)?),
        () => {
            let endings = ".tar, .tar.gz, .tgz, .tar.zst, .tzst, .tar.bz2, .tbz or .tar.lz4";
            return Err(io::Error::other(format!("the name of an archive must end with {endings}")));
        }
    })
}

/// Copies a tar archive, and returns the names that containerd gives to its images.
pub fn copy(mut archive: impl Read, to: &mut impl Write) -> io::Result<BTreeSet<String>> {
    let (mut index, mut manifest) = (Value::Null, Value::Null);
    loop {
        let mut header = [0; BLOCK as usize];
        archive.read_exact(&mut header)?;
        if header[0] == 0 {
            // The receiver may have stopped reading at the first of the two empty blocks.
            let _ = to.write_all(&[0; 2 * BLOCK as usize]);
            break;
        }
        let size = size(&header[124..136]).ok_or_else(|| io::Error::other("it is not a tar archive"))?;
        to.write_all(&header)?;
        let mut content = archive.by_ref().take(size.next_multiple_of(BLOCK));
        let name = header[..100].split(|byte| *byte == 0).next().unwrap_or_default();
        let list = match name.strip_prefix(b"./").unwrap_or(name) {
            b"index.json" => Some(&mut index),
            b"manifest.json" => Some(&mut manifest),
            _ => None,
        };
        if let Some(list) = list.filter(|_| size <= LIST_MAX) {
            let mut text = Vec::new();
            content.by_ref().take(size).read_to_end(&mut text)?;
            to.write_all(&text)?;
            *list = serde_json::from_slice(&text).unwrap_or_default();
        }
        io::copy(&mut content, to)?;
    }
    Ok(names(&index, &manifest))
}

/// containerd prefers the index of an OCI layout to the manifest of `docker save`.
fn names(index: &Value, manifest: &Value) -> BTreeSet<String> {
    if let Some(entries) = index["manifests"].as_array() {
        let name = |entry: &Value| {
            let annotation = |key: &str| entry["annotations"][key].as_str();
            let whole = annotation("org.opencontainers.image.ref.name").filter(|name| name.contains('/'));
            annotation("io.containerd.image.name").or(whole).map(str::to_owned)
        };
        return entries.iter().filter_map(name).collect();
    }
    let tags = manifest.as_array().into_iter().flatten().filter_map(|image| image["RepoTags"].as_array());
    tags.flatten().filter_map(Value::as_str).map(reference::listed).collect()
}

/// Reads the size in a header: octal text, or a binary number after a marker.
fn size(field: &[u8]) -> Option<u64> {
    match field {
        [0x80, 0, 0, 0, number @ ..] if number.first() == Some(&0) => {
            Some(u64::from_be_bytes(number.try_into().ok()?))
        }
        text => u64::from_str_radix(std::str::from_utf8(text).ok()?.trim_matches([' ', '\0']), 8).ok(),
    }
}

/// The output of a program that decompresses a file.
struct Filter(Child);

impl Filter {
    fn start(program: &str, file: File) -> io::Result<Self> {
        let mut command = Command::new(program);
        let child = command.arg("-dc").stdin(file).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        child.map(Self).map_err(|error| match error.kind() {
            ErrorKind::NotFound => {
                io::Error::other(format!("install the package {program}, or use gzip or zstd"))
            }
            _ => error,
        })
    }
}

impl Read for Filter {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.stdout.as_mut().expect("a piped stdout").read(buffer)
    }
}

impl Drop for Filter {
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
        assert_eq!(Vec::from_iter(names(&index, &manifest)), ["r.example/a:1", "r.example/b:1"]);
        assert_eq!(Vec::from_iter(names(&Value::Null, &manifest)), ["docker.io/library/c:1"]);
    }

    #[test]
    fn damaged_archives_are_errors() {
        assert_eq!(size(b"00000001000\0"), Some(512));
        assert_eq!(size(&[0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0]), Some(8 << 30));
        let mut cut = [b'0'; 512];
        cut[124..136].copy_from_slice(b"00000001000\0");
        for archive in [&[][..], &[0xff; 512], &cut] {
            assert!(copy(archive, &mut io::sink()).is_err());
        }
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
