//! Parses PEM blocks as Go's decoder does: malformed blocks and text between blocks are skipped.
//!
//! Upstream: `encoding/pem`.

use std::fmt;

use base64::Engine;
use base64::engine::DecodePaddingMode;
use base64::engine::general_purpose::{GeneralPurpose, GeneralPurposeConfig};

const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// One block.
#[derive(Debug, PartialEq, Eq)]
pub struct PemBlock {
    /// The type of the block, such as `CERTIFICATE`.
    pub label: String,
    /// Whether the block has `Name: value` lines before its content.
    pub has_headers: bool,
    /// The decoded content.
    pub bytes: Vec<u8>,
}

/// The block without its headers.
impl fmt::Display for PemBlock {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "-----BEGIN {}-----", self.label)?;

        self.bytes
            .chunks(48)
            .try_for_each(|line| writeln!(out, "{}", LENIENT.encode(line)))?;

        writeln!(out, "-----END {}-----", self.label)
    }
}

/// The blocks of a text, in order.
pub fn blocks(text: &[u8]) -> Vec<PemBlock> {
    let text = String::from_utf8_lossy(text);
    let mut blocks = Vec::new();
    let mut lines = text.lines();

    while let Some(line) = lines.next() {
        let Some(label) = between(line, "-----BEGIN ") else {
            continue;
        };

        let rest = lines.clone();
        let end = format!("-----END {label}-----");

        // No content has such a line. A search past it would read a text of only beginnings once for each.
        let body: Vec<&str> = rest.take_while(|line| !line.starts_with("-----")).collect();

        if lines
            .clone()
            .nth(body.len())
            .is_none_or(|line| line.trim_end() != end)
        {
            continue;
        }

        if let Some(block) = block(label, &body) {
            blocks.push(block);
            lines.nth(body.len());
        }
    }

    blocks
}

fn between<'a>(line: &'a str, begin: &str) -> Option<&'a str> {
    line.trim_end().strip_prefix(begin)?.strip_suffix("-----")
}

fn block(label: &str, body: &[&str]) -> Option<PemBlock> {
    let headers = body.iter().take_while(|line| line.contains(':')).count();

    let content: String = body[headers..]
        .iter()
        .flat_map(|line| line.split_whitespace())
        .collect();

    let bytes = LENIENT.decode(content).ok()?;

    Some(PemBlock {
        label: label.to_owned(),
        has_headers: headers > 0,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_blocks_are_skipped() {
        let text = "noise\n-----BEGIN A-----\n?\n-----END A-----\n-----BEGIN B-----\nX: y\n\nAAEC\n-----END B-----\n-----BEGIN C-----\nAAEC\n";
        let found = blocks(text.as_bytes());

        assert_eq!(
            found,
            [PemBlock {
                label: "B".to_owned(),
                has_headers: true,
                bytes: vec![0, 1, 2]
            }]
        );

        assert!(blocks(b"nope").is_empty());
    }
}
