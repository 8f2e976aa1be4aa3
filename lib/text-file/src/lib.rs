//! Reads the text files that people write: configurations, token files, certificates. Every component reads them through
//! this crate, so that all files may be saved in the same forms.
//!
//! Accepted are UTF-8 and, with a byte-order mark, UTF-16, as PowerShell writes it. Lines may end as on Windows.

use std::io;
use std::path::{Path, PathBuf};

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

#[cfg(test)]
mod tests {
    use super::*;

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
