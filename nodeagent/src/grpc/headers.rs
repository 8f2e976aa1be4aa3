//! Rewrites the headers of gRPC requests, so that the HTTP/2 library accepts them.
//!
//! Many clients in Go, such as NVIDIA's device plugin and its exporter, send the path of the socket as the authority. The
//! library refuses that as malformed. This module reads the method from each block of headers (RFC 7541) and writes a new
//! block without an authority. All other frames pass unchanged.

use std::collections::VecDeque;
use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE_BYTES: usize = 24;
/// Types of frames and their flags (RFC 9113, section 6).
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const PRIORITY: u8 = 32;
/// Size limit of a frame and of a block of headers: the default for frames.
const BYTES_MAX: usize = 16 << 10;
/// The longest text whose length takes one byte. No method has a longer path.
const PATH_BYTES_MAX: u8 = 126;
/// Entries of the static table. The name of the fourth and the fifth is `:path`.
const STATIC_ENTRIES: usize = 61;
/// Entries that fit into the client's dynamic table of 4,096 bytes. The client never names one that it has evicted.
const DYNAMIC_ENTRIES_MAX: usize = 128;

/// The characters whose Huffman codes have 5, 6 and 7 bits, in the order of their codes. Paths of methods have no others.
const SHORT_CODES: [(u32, &[u8]); 3] = [
    (5, b"012aceiost"),
    (6, b" %-./3456789=A_bdfghlmnpru"),
    (7, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
];

/// The client's dynamic table, newest first: the value of each `:path`, and `None` for other fields.
#[derive(Default)]
struct HpackTable(VecDeque<Option<Vec<u8>>>);

/// Copies a connection until it ends or is malformed.
pub(super) async fn rewrite(
    mut client: impl AsyncRead + Unpin,
    mut server: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "malformed headers");
    let mut preface = [0; PREFACE_BYTES];
    let mut table = HpackTable::default();
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;

    loop {
        let (mut head, mut payload) = frame(&mut client).await?;

        if head[3] == HEADERS {
            let mut block = fragment(head[4], &payload).ok_or_else(malformed)?.to_vec();
            let mut flags = head[4];

            while flags & END_HEADERS == 0 {
                let (next, rest) = frame(&mut client).await?;

                if next[3] != CONTINUATION || block.len() + rest.len() > BYTES_MAX {
                    return Err(malformed());
                }

                block.extend(rest);
                flags = next[4];
            }

            payload = request(&table.path(&block).ok_or_else(malformed)?);

            let length = u16::try_from(payload.len())
                .expect("a path is short")
                .to_be_bytes();

            head[1] = length[0];
            head[2] = length[1];
            head[4] = head[4] & END_STREAM | END_HEADERS;
        }

        server.write_all(&[&head[..], &payload].concat()).await?;
    }
}

async fn frame(client: &mut (impl AsyncRead + Unpin)) -> io::Result<([u8; 9], Vec<u8>)> {
    let mut head = [0; 9];
    client.read_exact(&mut head).await?;
    let length = usize::from(u16::from_be_bytes([head[1], head[2]]));

    if head[0] != 0 || length > BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the frame is too large",
        ));
    }

    let mut payload = vec![0; length];
    client.read_exact(&mut payload).await?;
    Ok((head, payload))
}

/// Returns the payload of a frame of headers without its padding and priority.
fn fragment(flags: u8, mut payload: &[u8]) -> Option<&[u8]> {
    let padding = if flags & PADDED == 0 {
        0
    } else {
        *payload.split_off_first()?
    };

    let start = if flags & PRIORITY == 0 { 0 } else { 5 };
    payload.get(start..payload.len().checked_sub(padding.into())?)
}

/// Returns the block for a call of a method. It adds nothing to the server's table.
fn request(path: &[u8]) -> Vec<u8> {
    // The static entries for POST and http, and the name `:path`.
    let start = [
        0x83,
        0x86,
        0x04,
        u8::try_from(path.len()).expect("a path is short"),
    ];

    [&start[..], path, b"\x0f\x10\x10application/grpc"].concat()
}

impl HpackTable {
    /// Reads a block, and returns its path: `/` if no method can have it, and `None` if the block is malformed.
    fn path(&mut self, mut block: &[u8]) -> Option<Vec<u8>> {
        let mut path = b"/".to_vec();

        while let Some(first) = block.first() {
            let field = match first {
                0x80.. => self.entry(integer(&mut block, 7)?)?.map(<[u8]>::to_vec),
                0x40.. => {
                    let field = self.literal(&mut block, 6)?;
                    self.0.push_front(field.clone());
                    self.0.truncate(DYNAMIC_ENTRIES_MAX);
                    field
                }
                // A new size of the table.
                0x20.. => integer(&mut block, 5).map(|_| None)?,
                _ => self.literal(&mut block, 4)?,
            };

            path = field.filter(|value| !value.is_empty()).unwrap_or(path);
        }

        Some(path)
    }

    #[expect(
        clippy::option_option,
        reason = "the outer one means malformed, as in the other functions"
    )]
    fn entry(&self, index: usize) -> Option<Option<&[u8]>> {
        match index {
            0 => None,
            4 | 5 => Some(Some(b"")),
            _ if index <= STATIC_ENTRIES => Some(None),
            _ => self.0.get(index - STATIC_ENTRIES - 1).map(Option::as_deref),
        }
    }

    #[expect(
        clippy::option_option,
        reason = "the outer one means malformed, as in the other functions"
    )]
    fn literal(&self, block: &mut &[u8], bits: u32) -> Option<Option<Vec<u8>>> {
        let is_path = match integer(block, bits)? {
            0 => text(block)? == b":path",
            index => self.entry(index)?.is_some(),
        };

        text(block).map(|value| is_path.then_some(value))
    }
}

/// Reads a number that begins in the low bits of the first byte.
fn integer(block: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1 << bits) - 1;
    let mut number = usize::from(*block.split_off_first()?) & mask;

    if number < mask {
        return Some(number);
    }

    for shift in [0, 7, 14, 21] {
        let byte = *block.split_off_first()?;
        number += usize::from(byte & 0x7f) << shift;

        if byte < 0x80 {
            return Some(number);
        }
    }

    None
}

/// Reads a text. It is empty if no method can have it as its path.
fn text(block: &mut &[u8]) -> Option<Vec<u8>> {
    let is_compressed = *block.first()? >= 0x80;
    let length = integer(block, 7)?;
    let bytes = block.split_off(..length)?;

    let text = if is_compressed {
        decompress(bytes)
    } else {
        Some(bytes.to_vec())
    };

    Some(
        text.filter(|text| text.len() <= PATH_BYTES_MAX.into())
            .unwrap_or_default(),
    )
}

/// Returns `None` for a text with a long code.
fn decompress(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut code = 0;
    let mut length = 0;

    for bit in bytes
        .iter()
        .flat_map(|byte| (0..8).rev().map(move |at| usize::from(byte >> at & 1)))
    {
        code = code << 1 | bit;
        length += 1;

        // The codes of one length follow those of the shorter ones.
        let mut first = 0;

        for (bits, characters) in SHORT_CODES {
            if let Some(character) = (bits == length).then(|| characters.get(code - first)).flatten() {
                text.push(*character);
                code = 0;
                length = 0;
            }

            first = (first + characters.len()) << 1;
        }

        if length > 7 {
            return None;
        }
    }

    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_is_found_in_each_form_and_beside_any_authority() {
        let mut table = HpackTable::default();

        let mut path = |block: &[u8]| {
            table
                .path(block)
                .map(|path| String::from_utf8(path).expect("text"))
        };

        let found = |path: &str| Some(path.to_owned());

        // Both fields enter the table, and the next request names them by their indexes.
        assert_eq!(path(b"\x83\x44\x04/a/B\x41\x09/k/k.sock"), found("/a/B"));
        assert_eq!(path(b"\x83\xbf\xbe"), found("/a/B"));

        // The name comes from the entry 63, and the value is compressed.
        assert_eq!(path(b"\x7f\x00\x83\x60\x6c\x17"), found("/a/e"));
        assert_eq!(path(b"\xbe"), found("/a/e"));
        assert_eq!(path(b"\x20\x00\x05:path\x02/c\x10\x01x\x02/d"), found("/c"));
        assert_eq!(path(b"\x04\x82\xff\xff"), found("/"));

        for malformed in [
            &b"\x80"[..],
            b"\xfe",
            b"\x04\x05/a",
            b"\x04\x7f\xff\xff\xff\xff\xff",
        ] {
            assert_eq!(path(malformed), None, "{malformed:?}");
        }
    }

    #[tokio::test]
    async fn padding_priority_and_continuations_are_removed() {
        let frame = |kind, flags, payload: &[u8]| {
            [
                &[
                    0,
                    0,
                    u8::try_from(payload.len()).expect("short"),
                    kind,
                    flags,
                    0,
                    0,
                    0,
                    1,
                ],
                payload,
            ]
            .concat()
        };

        let preface = vec![b'P'; PREFACE_BYTES];
        let data = frame(0, END_STREAM, b"data");
        let first = frame(HEADERS, PADDED | PRIORITY, b"\x02\0\0\0\0\0\x04\x04/a\0\0");

        let sent = [
            preface.clone(),
            first,
            frame(CONTINUATION, END_HEADERS, b"/B"),
            data.clone(),
        ]
        .concat();

        let mut passed = Vec::new();

        let end = rewrite(&sent[..], &mut passed)
            .await
            .expect_err("the connection ends");

        assert_eq!(end.kind(), io::ErrorKind::UnexpectedEof);

        assert_eq!(
            passed,
            [preface, frame(HEADERS, END_HEADERS, &request(b"/a/B")), data].concat()
        );
    }
}
