//! Encoding and decoding of frames.
//!
//! ```text
//! data     0 stream:31 | flags:8 length:24 | payload
//! control  1 version:15 type:16 | flags:8 length:24 | payload
//! ```

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};

const VERSION: u16 = 3;
const FLAG_FIN: u8 = 1;
/// Head of the zlib stream that all header blocks of a connection belong to. It announces no dictionary.
const ZLIB_HEAD: [u8; 2] = [0x78, 0x01];
/// Largest accepted frame, in bytes. Bounds the memory that a peer can make a connection use.
const LENGTH_MAX: usize = 1 << 20;
/// Largest payload of a data frame that is sent or passed on, in bytes.
pub(crate) const DATA_MAX: usize = 32 * 1024;

/// A frame. Fields that the agent does not use are left out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SpdyFrame {
    /// Bytes of a stream; `fin` half-closes it.
    #[allow(missing_docs, reason = "the field names say everything")]
    Data { stream: u32, fin: bool, data: Bytes },
    /// Opens a stream. With `fin`, the sender will send no data. Header names are in lower case.
    #[allow(missing_docs, reason = "the field names say everything")]
    Open {
        stream: u32,
        fin: bool,
        headers: Vec<(String, String)>,
    },
    /// The peer accepts a stream. With `fin`, it will send no data.
    #[allow(missing_docs, reason = "the field names say everything")]
    Accepted { stream: u32, fin: bool },
    /// Closes a stream in both directions, with one of SPDY's status codes.
    #[allow(missing_docs, reason = "the field names say everything")]
    Reset { stream: u32, status: u32 },
    /// The receiver sends the same frame back.
    Ping(u32),
    /// The peer accepts no new streams.
    GoAway,
    /// A frame type that needs no reaction.
    Other(u16),
}

/// Encodes the frames of one connection.
#[derive(Debug, Default)]
pub struct SpdyEncoder {
    /// Whether the head of the zlib stream was written.
    begun: bool,
}

impl SpdyEncoder {
    /// Appends a frame.
    pub fn encode(&mut self, frame: &SpdyFrame, out: &mut BytesMut) {
        match frame {
            SpdyFrame::Data { stream, fin, data } => {
                out.put_u32(*stream & 0x7fff_ffff);
                put_length(out, *fin, data.len());
                out.put_slice(data);
            }
            SpdyFrame::Open { stream, fin, headers } => {
                let block = self.header_block(headers);
                put_control(out, 1, *fin, 10 + block.len());
                out.put_u32(*stream);

                // No associated stream, the highest priority, no credential slot.
                out.put_u32(0);
                out.put_u16(0);
                out.put_slice(&block);
            }
            SpdyFrame::Accepted { stream, fin } => {
                let block = self.header_block(&[]);
                put_control(out, 2, *fin, 4 + block.len());
                out.put_u32(*stream);
                out.put_slice(&block);
            }
            SpdyFrame::Reset { stream, status } => {
                put_control(out, 3, false, 8);
                out.put_u32(*stream);
                out.put_u32(*status);
            }
            SpdyFrame::Ping(id) => {
                put_control(out, 6, false, 4);
                out.put_u32(*id);
            }
            SpdyFrame::GoAway => {
                put_control(out, 7, false, 8);
                out.put_u64(0);
            }
            SpdyFrame::Other(_) => {}
        }
    }

    /// Encodes names and values as the next part of the zlib stream.
    fn header_block(&mut self, headers: &[(String, String)]) -> Vec<u8> {
        let mut plain = BytesMut::new();
        plain.put_u32(u32::try_from(headers.len()).expect("a stream has few headers"));

        for (name, value) in headers {
            for text in [name, value] {
                plain.put_u32(u32::try_from(text.len()).expect("headers are short"));
                plain.put_slice(text.as_bytes());
            }
        }

        let mut out = if std::mem::replace(&mut self.begun, true) {
            Vec::new()
        } else {
            ZLIB_HEAD.to_vec()
        };

        out.extend(stored(&plain));

        // An empty block flushes the zlib stream, so that the reader gets the headers at once.
        out.extend(stored(&[]));
        out
    }
}

impl SpdyFrame {
    /// Removes the first frame from `input`; `None` if it is incomplete. The headers of an opened stream are not decoded.
    pub fn decode(input: &mut BytesMut) -> io::Result<Option<Self>> {
        Self::split(input)?.map(Self::parse).transpose()
    }

    /// Like [`SpdyFrame::decode`], with the bytes of the frame. A long data frame is taken as several frames.
    pub(crate) fn take(input: &mut BytesMut) -> io::Result<Option<(Self, Bytes)>> {
        let bytes = match header(input) {
            Some((stream, fin, length)) if stream >> 31 == 0 && length > DATA_MAX => {
                let Some(data) = input.get(8..8 + DATA_MAX).map(Bytes::copy_from_slice) else {
                    return Ok(None);
                };

                let mut first = BytesMut::new();
                let mut rest = BytesMut::from(&input[..4]);

                SpdyEncoder::default().encode(
                    &SpdyFrame::Data {
                        stream,
                        fin: false,
                        data,
                    },
                    &mut first,
                );

                put_length(&mut rest, fin, length - DATA_MAX);
                input.advance(DATA_MAX);
                input[..8].copy_from_slice(&rest);
                Some(first.freeze())
            }
            _ => Self::split(input)?,
        };

        bytes
            .map(|bytes| Ok((Self::parse(bytes.clone())?, bytes)))
            .transpose()
    }

    fn split(input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        let Some((_, _, length)) = header(input) else {
            return Ok(None);
        };

        if length > LENGTH_MAX {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "SPDY frame is too long",
            ));
        }

        Ok((input.len() >= 8 + length).then(|| input.split_to(8 + length).freeze()))
    }

    fn parse(mut payload: Bytes) -> io::Result<Self> {
        let (head, fin, _) = header(&payload).expect("a whole frame has a header");
        payload.advance(8);

        if head >> 31 == 0 {
            return Ok(SpdyFrame::Data {
                stream: head,
                fin,
                data: payload,
            });
        }

        let kind = (head & 0xffff) as u16;

        let needed = match kind {
            1 => 10,
            2 | 6 => 4,
            3 => 8,
            _ => 0,
        };

        if payload.len() < needed {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "SPDY frame is too short",
            ));
        }

        Ok(match kind {
            1 => SpdyFrame::Open {
                stream: payload.get_u32(),
                fin,
                headers: Vec::new(),
            },
            2 => SpdyFrame::Accepted {
                stream: payload.get_u32(),
                fin,
            },
            3 => SpdyFrame::Reset {
                stream: payload.get_u32(),
                status: payload.get_u32(),
            },
            6 => SpdyFrame::Ping(payload.get_u32()),
            7 => SpdyFrame::GoAway,
            other => SpdyFrame::Other(other),
        })
    }
}

/// The first word, the flag FIN and the length of the payload.
fn header(mut input: &[u8]) -> Option<(u32, bool, usize)> {
    let head = input.try_get_u32().ok()?;
    let flags_and_length = input.try_get_u32().ok()?;

    Some((
        head,
        flags_and_length >> 24 & u32::from(FLAG_FIN) != 0,
        (flags_and_length & 0x00ff_ffff) as usize,
    ))
}

fn put_control(out: &mut BytesMut, kind: u16, fin: bool, length: usize) {
    out.put_u16(0x8000 | VERSION);
    out.put_u16(kind);
    put_length(out, fin, length);
}

fn put_length(out: &mut BytesMut, fin: bool, length: usize) {
    let flags = if fin { u32::from(FLAG_FIN) << 24 } else { 0 };
    out.put_u32(flags | u32::try_from(length).expect("a frame is far shorter than 4 GiB"));
}

/// A deflate block without compression.
fn stored(plain: &[u8]) -> Vec<u8> {
    let length = u16::try_from(plain.len()).expect("headers are shorter than a stored block");
    let mut out = vec![0];
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&(!length).to_le_bytes());
    out.extend_from_slice(plain);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames() -> Vec<SpdyFrame> {
        vec![
            SpdyFrame::Open {
                stream: 1,
                fin: false,
                headers: Vec::new(),
            },
            SpdyFrame::Accepted { stream: 1, fin: true },
            SpdyFrame::Data {
                stream: 1,
                fin: false,
                data: Bytes::from_static(b"hello"),
            },
            SpdyFrame::Data {
                stream: 3,
                fin: true,
                data: Bytes::new(),
            },
            SpdyFrame::Reset { stream: 3, status: 5 },
            SpdyFrame::Ping(2),
            SpdyFrame::GoAway,
        ]
    }

    /// Encoded frames are decoded to the same frames, even if they arrive byte by byte.
    #[test]
    fn round_trip_byte_by_byte() {
        let mut out = BytesMut::new();
        let mut encoder = SpdyEncoder::default();
        frames().iter().for_each(|frame| encoder.encode(frame, &mut out));
        let mut input = BytesMut::new();
        let mut read = Vec::new();

        for byte in out {
            input.put_u8(byte);

            while let Some(frame) = SpdyFrame::decode(&mut input).expect("valid") {
                read.push(frame);
            }
        }

        assert_eq!(read, frames());
        assert!(input.is_empty(), "bytes remain");
    }

    /// The header blocks of two streams are one zlib stream that an ordinary decompressor reads.
    #[test]
    fn header_blocks_are_one_zlib_stream() {
        let mut encoder = SpdyEncoder::default();

        let block = |kind: &str, encoder: &mut SpdyEncoder| {
            encoder.header_block(&[("streamtype".into(), kind.into())])
        };

        let blocks = [block("error", &mut encoder), block("stdin", &mut encoder)].concat();
        let mut plain = Vec::with_capacity(1024);

        flate2::Decompress::new(true)
            .decompress_vec(&blocks, &mut plain, flate2::FlushDecompress::Sync)
            .expect("a zlib stream");

        let expected = |kind: &str| [b"\0\0\0\x01\0\0\0\nstreamtype\0\0\0\x05", kind.as_bytes()].concat();
        assert_eq!(plain, [expected("error"), expected("stdin")].concat());
    }

    #[test]
    fn a_frame_with_an_invalid_length_is_rejected() {
        let mut input = BytesMut::from(&[0x80, 3, 0, 6, 0, 0, 0, 2, 0, 0][..]);
        assert!(SpdyFrame::decode(&mut input).is_err());
        let mut input = BytesMut::from(&[0, 0, 0, 1, 0, 0xff, 0xff, 0xff][..]);
        assert!(SpdyFrame::decode(&mut input).is_err());
    }
}
