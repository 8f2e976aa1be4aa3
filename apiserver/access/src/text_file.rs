//! Reads the text files that people write: configurations, token files, certificates. Every component reads them through
//! this module, so that all files may be saved in the same forms.
//!
//! Accepted are UTF-8 and, with a byte-order mark, UTF-16, as PowerShell writes it. Lines may end as on Windows.

use std::path::{Path, PathBuf};

const UTF8_MARK: &[u8] = &[0xef, 0xbb, 0xbf];
const UTF16_LITTLE_MARK: &[u8] = &[0xff, 0xfe];
const UTF16_BIG_MARK: &[u8] = &[0xfe, 0xff];

/// Why a text file cannot be used.
#[allow(missing_docs, reason = "the messages describe the fields")]
#[derive(Debug, thiserror::Error)]
pub enum TextFileError {
    /// Reading the file failed.
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    /// The file does not contain text.
    #[error("cannot read {}: {why}", path.display())]
    NotText { path: PathBuf, why: NotText },
}

/// Why bytes are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// UTF-16 without a byte-order mark could have either byte order.
    #[error("it is in UTF-16 without a byte-order mark; save it as UTF-8")]
    Utf16,
    /// The text ends within a character.
    #[error("it is in UTF-16 and damaged; save it as UTF-8")]
    DamagedUtf16,
    /// A legacy encoding, such as a code page of Windows.
    #[error("line {line} has a character that is not in UTF-8; save the file as UTF-8")]
    NotUtf8 {
        /// The line, starting at 1.
        line: usize,
    },
    /// A binary file.
    #[error("it is not a text file")]
    Binary,
    /// A certificate or key in binary form.
    #[error("it is in DER format; convert it to PEM with openssl x509 -inform der")]
    Der,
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

/// Decodes the content of a text file, as [`read`] does.
///
/// # Errors
/// The bytes are not text.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = if let Some(rest) = bytes.strip_prefix(UTF16_LITTLE_MARK) {
        utf16(rest, u16::from_le_bytes)?
    } else if let Some(rest) = bytes.strip_prefix(UTF16_BIG_MARK) {
        utf16(rest, u16::from_be_bytes)?
    } else {
        utf8(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes))?.to_owned()
    };

    if text.contains('\0') {
        return Err(NotText::Binary);
    }

    Ok(if text.contains('\r') {
        text.replace("\r\n", "\n")
    } else {
        text
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let (pairs, rest) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();

    String::from_utf16(&units)
        .ok()
        .filter(|_| rest.is_empty())
        .ok_or(NotText::DamagedUtf16)
}

fn utf8(bytes: &[u8]) -> Result<&str, NotText> {
    // The first character of every text that the product reads is in ASCII.
    if matches!(bytes, [0, first, ..] | [first, 0, ..] if first.is_ascii() && *first != 0) {
        return Err(NotText::Utf16);
    }

    // A sequence of more than 127 bytes: the start of each certificate and key in binary form.
    if matches!(bytes, [0x30, 0x81 | 0x82, ..]) {
        return Err(NotText::Der);
    }

    std::str::from_utf8(bytes).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];

        NotText::NotUtf8 {
            line: 1 + before.iter().filter(|byte| **byte == b'\n').count(),
        }
    })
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
    fn other_encodings_are_refused_with_their_name() {
        assert_eq!(decode(&little("a: b")), Err(NotText::Utf16));
        assert_eq!(decode(b"\xff\xfea"), Err(NotText::DamagedUtf16));

        assert_eq!(
            decode(b"a: b\nname: j\xf6rg\n"),
            Err(NotText::NotUtf8 { line: 2 })
        );

        assert_eq!(decode(b"\x30\x82\x01\x02"), Err(NotText::Der));
        assert_eq!(decode(b"ab\0c"), Err(NotText::Binary));
    }
}
