//! Reads the text files that people write: configurations, token files, certificates. Every component reads them through
//! this crate, so that all files may be saved in the same forms.
//!
//! Accepted are UTF-8 and, with a byte-order mark, UTF-16, as PowerShell writes it. Lines may end as on Windows.

use std::io;
use std::path::{Path, PathBuf};

/// The extensions of files in YAML.
pub const YAML: &[&str] = &["yaml", "yml"];
/// The extensions of manifests.
pub const YAML_OR_JSON: &[&str] = &["yaml", "yml", "json"];

/// Why a text file cannot be used.
#[allow(missing_docs, reason = "the messages describe the fields")]
#[derive(Debug, thiserror::Error)]
pub enum TextFileError {
    /// Reading the file failed.
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    /// The file does not contain text.
    #[error("cannot read {}: {why}", path.display())]
    NotText { path: PathBuf, why: NotText },
}

/// Why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// The text has a zero byte.
    #[error(
        "it is binary, or in UTF-16 without a byte-order mark; save text as UTF-8, and certificates and keys as PEM"
    )]
    Binary,
    /// A legacy encoding, such as a code page of Windows, or a damaged file.
    #[error("line {line} has a character that is not in {encoding}; save the file as UTF-8")]
    Malformed {
        /// The line, starting at 1.
        line: usize,
        /// The encoding that the byte-order mark names; UTF-8 without one.
        encoding: &'static str,
    },
}

/// Reads a text file. Line ends of Windows become those of Unix.
///
/// # Errors
/// The file cannot be read or does not contain text.
pub fn read(path: &Path) -> Result<String, TextFileError> {
    let bytes = std::fs::read(path).map_err(|source| TextFileError::Unreadable {
        path: path.to_owned(),
        source,
    })?;

    decode(&bytes).map_err(|why| TextFileError::NotText {
        path: path.to_owned(),
        why,
    })
}

/// Like [`read`], for a caller whose own error names the file.
///
/// # Errors
/// The file cannot be read or does not contain text.
pub fn read_to_string(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// Decodes the content of a text file, as [`read`] does.
///
/// # Errors
/// The bytes are not text.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    // A byte-order mark selects its own encoding, and is removed.
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);

    if text.contains('\0') {
        return Err(NotText::Binary);
    }

    if is_malformed {
        let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();

        return Err(NotText::Malformed {
            line: 1 + before.matches('\n').count(),
            encoding: encoding.name(),
        });
    }

    Ok(text.replace("\r\n", "\n"))
}

/// Whether a file of a folder is to be read: it has one of the extensions, in any case, and a person has written it.
pub fn is_input(path: &Path, extensions: &[&str]) -> bool {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();

    // macOS keeps the attributes of a.yaml in ._a.yaml, and Emacs its lock in .#a.yaml.
    if name.starts_with(b"._") || name.starts_with(b".#") {
        return false;
    }

    let extension = path.extension().unwrap_or_default();
    extensions
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known))
}

/// The files directly in a folder for which [`is_input`] holds, in the order of their names.
///
/// # Errors
/// The folder cannot be read.
pub fn in_folder(folder: &Path, extensions: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();

    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();

        if is_input(&path, extensions) && !path.is_dir() {
            files.push(path);
        }
    }

    files.sort();
    Ok(files)
}

/// Whether the name of a file begins with a dot.
pub fn is_hidden(path: &Path) -> bool {
    path.file_name()
        .unwrap_or_default()
        .as_encoded_bytes()
        .starts_with(b".")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_count_in_any_case_and_the_files_of_editors_do_not() {
        for name in ["a.yaml", "dir/shop.YAML", "a.Yml", "a.b.JSON"] {
            assert!(is_input(Path::new(name), YAML_OR_JSON), "{name}");
        }

        for name in [
            "dir/._a.yaml",
            ".#a.yaml",
            "#a.yaml#",
            "a.yaml~",
            ".a.yaml.swp",
            "a.yaml.bak",
            "yaml",
        ] {
            assert!(!is_input(Path::new(name), YAML_OR_JSON), "{name}");
        }
    }

    fn little(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn text_is_read_in_the_encodings_of_editors() {
        let big = |text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>();
        let marked = |text: &str| format!("\u{feff}{text}");

        for bytes in [
            "jörg: 😀\nb\n".as_bytes().to_vec(),
            marked("jörg: 😀\nb\n").into_bytes(),
            little(&marked("jörg: 😀\r\nb\r\n")),
            big(&marked("jörg: 😀\r\nb\r\n")),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok("jörg: 😀\nb\n"));
        }

        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused_with_the_cause() {
        let malformed = |line, encoding| Err(NotText::Malformed { line, encoding });
        let key_in_der = b"\x30\x81\x87\x02\x01\x00";

        assert_eq!(decode(b"a: b\nname: j\xf6rg\n"), malformed(2, "UTF-8"));
        assert_eq!(decode(b"\xff\xfea"), malformed(1, "UTF-16LE"));
        assert_eq!(decode(&little("a: b")), Err(NotText::Binary));
        assert_eq!(decode(key_in_der), Err(NotText::Binary));
    }
}
