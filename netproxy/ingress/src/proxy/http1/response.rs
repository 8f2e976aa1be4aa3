//! Decodes the responses of HTTP/1 (RFC 9112) from a buffer. httparse reads the lines.

use std::io;
use std::mem::MaybeUninit;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Version};
use http_body::Frame;
use httparse::Status;
use hyper::ext::ReasonPhrase;

use crate::proxy::edit::{items, remove_hop_headers};

/// Identity providers send cookies and policies of tens of kilobytes.
pub const HEAD_BYTES_MAX: usize = 512 << 10;
/// The lines of a head that fit on the stack, and of any head. A map of headers holds 24,576 names at most.
const HEADERS_MAX: [usize; 2] = [128, 16_384];
/// Size of the line before a chunk, and of the trailers. Each read parses them again.
const FRAMING_BYTES_MAX: usize = 16 << 10;
const TRAILERS_MAX: usize = 100;

/// What a body continues with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFraming {
    Length(u64),
    ChunkSize,
    /// The rest of a chunk, and the end of its line.
    Chunk(u64),
    Trailers,
    UntilClosed,
}

pub enum DecodedFrame {
    Frame(Frame<Bytes>),
    Incomplete,
    End,
}

/// Whether the bytes after the first `examined` can end the first line of a head, or the head. This bounds the attempts to parse it.
pub fn may_end_head(input: &[u8], examined: usize) -> bool {
    let old = &input[..examined];
    let new = &input[examined.saturating_sub(2)..];
    let mut lines = new.split(|byte| *byte == b'\n').skip(1).peekable();

    input.len() >= HEAD_BYTES_MAX
        || (lines.peek().is_some() && !old.contains(&b'\n'))
        || std::iter::from_fn(|| lines.next().filter(|_| lines.peek().is_some()))
            .any(|line| matches!(line, b"" | b"\r"))
}

/// Takes a head from the buffer, if it is complete.
pub fn head(input: &mut BytesMut) -> io::Result<Option<Response<()>>> {
    input.advance(
        input
            .iter()
            .take_while(|byte| matches!(byte, b'\r' | b'\n'))
            .count(),
    );

    let is_long = |error: &io::Error| {
        error.get_ref().and_then(|cause| cause.downcast_ref()) == Some(&httparse::Error::TooManyHeaders)
    };

    let parsed = match parse(input, &mut [const { MaybeUninit::uninit() }; HEADERS_MAX[0]]) {
        Err(error) if is_long(&error) => {
            parse(input, Vec::with_capacity(HEADERS_MAX[1]).spare_capacity_mut())?
        }
        parsed => parsed?,
    };

    let Some((response, length)) = parsed else {
        return Ok(None);
    };

    input.advance(length);
    Ok(Some(response))
}

/// Returns a complete head and its length.
fn parse<'a>(
    input: &'a [u8],
    lines: &mut [MaybeUninit<httparse::Header<'a>>],
) -> io::Result<Option<(Response<()>, usize)>> {
    let mut parsed = httparse::Response::new(&mut []);

    let status = httparse::ParserConfig::default()
        .allow_multiple_spaces_in_response_status_delimiters(true)
        .allow_spaces_after_header_name_in_responses(true)
        .parse_response_with_uninit_headers(&mut parsed, &input[..input.len().min(HEAD_BYTES_MAX)], lines);

    let length = match status.map_err(io::Error::other)? {
        Status::Complete(length) => length,
        Status::Partial if input.len() < HEAD_BYTES_MAX => return Ok(None),
        Status::Partial => return Err(io::Error::other("the head of the response is too large")),
    };

    let mut response = Response::new(());
    *response.status_mut() = StatusCode::from_u16(parsed.code.unwrap_or(0)).map_err(io::Error::other)?;

    *response.version_mut() = if parsed.version == Some(0) {
        Version::HTTP_10
    } else {
        Version::HTTP_11
    };

    *response.headers_mut() = header_map(&input[..length], parsed.headers)?;

    let reason = parsed
        .reason
        .filter(|reason| !reason.is_empty() && Some(*reason) != response.status().canonical_reason());

    if let Some(reason) = reason.and_then(|reason| ReasonPhrase::try_from(reason.as_bytes()).ok()) {
        response.extensions_mut().insert(reason);
    }

    Ok(Some((response, length)))
}

/// The values share one copy of `text`, in which `lines` lie.
fn header_map(text: &[u8], lines: &[httparse::Header<'_>]) -> io::Result<HeaderMap> {
    let copy = Bytes::copy_from_slice(text);
    let mut headers = HeaderMap::with_capacity(lines.len() + 2);

    for line in lines {
        let at = if line.value.is_empty() {
            0
        } else {
            line.value.as_ptr().addr() - text.as_ptr().addr()
        };

        let value = HeaderValue::from_maybe_shared(copy.slice(at..at + line.value.len()))
            .map_err(io::Error::other)?;

        headers.append(HeaderName::try_from(line.name).map_err(io::Error::other)?, value);
    }

    Ok(headers)
}

/// How the body of a response ends, and whether another request may follow it.
pub fn framing(method: &Method, response: &Response<()>) -> io::Result<(BodyFraming, bool)> {
    let mut length = None;
    let mut is_chunked = false;
    let mut closes = false;
    let mut stays = response.version() == Version::HTTP_11;

    for (name, value) in response.headers() {
        if name == CONTENT_LENGTH {
            let digits = value.to_str().ok().filter(|digits| !digits.starts_with('+'));

            let stated = digits
                .and_then(|digits| digits.parse::<u64>().ok())
                .filter(|stated| *stated < 1 << 63);

            let stated = stated.filter(|stated| length.is_none_or(|earlier| earlier == *stated));

            length =
                Some(stated.ok_or_else(|| io::Error::other("the response has an invalid Content-Length"))?);
        } else if name == TRANSFER_ENCODING && !value.as_bytes().eq_ignore_ascii_case(b"identity") {
            is_chunked = value.as_bytes().eq_ignore_ascii_case(b"chunked");

            if !is_chunked {
                return Err(io::Error::other("the response has an unknown Transfer-Encoding"));
            }
        } else if name == CONNECTION {
            closes |= items(value).any(|item| item.eq_ignore_ascii_case(b"close"));
            stays = stays || items(value).any(|item| item.eq_ignore_ascii_case(b"keep-alive"));
        }
    }

    let is_persistent = stays && !closes;
    let code = response.status().as_u16();

    Ok(match length {
        _ if code == 101 => (BodyFraming::Length(0), false),
        // Backends that send a body with these do not always announce it.
        _ if method == Method::HEAD => (BodyFraming::Length(0), false),
        _ if code == 204 || code == 304 => (
            BodyFraming::Length(0),
            is_persistent && !is_chunked && length.unwrap_or(0) == 0,
        ),
        _ if is_chunked => {
            let is_plain = length.is_none() && response.version() == Version::HTTP_11;
            (BodyFraming::ChunkSize, is_persistent && is_plain)
        }
        Some(length) => (BodyFraming::Length(length), is_persistent),
        None => (BodyFraming::UntilClosed, false),
    })
}

impl BodyFraming {
    /// Takes the next frame from the buffer. After the last one, the state is `Length(0)`.
    pub fn decode(&mut self, input: &mut BytesMut) -> io::Result<DecodedFrame> {
        let malformed = || io::Error::other("the response has a malformed chunk");

        loop {
            let (used, next) = match self {
                Self::Length(0) => return Ok(DecodedFrame::End),
                _ if input.is_empty() => break,
                Self::Chunk(0) if **input == *b"\r" => break,
                Self::Chunk(0) if input.starts_with(b"\r\n") => (2, Self::ChunkSize),
                Self::Chunk(0) => return Err(malformed()),
                Self::Length(left) | Self::Chunk(left) => {
                    let count = (*left).min(input.len() as u64);
                    *left -= count;

                    return Ok(DecodedFrame::Frame(Frame::data(
                        input.split_to(count as usize).freeze(),
                    )));
                }
                Self::UntilClosed => return Ok(DecodedFrame::Frame(Frame::data(input.split().freeze()))),
                Self::ChunkSize if !input[0].is_ascii_hexdigit() => return Err(malformed()),
                Self::ChunkSize => match httparse::parse_chunk_size(input).map_err(|_| malformed())? {
                    Status::Complete((used, 0)) => (used, Self::Trailers),
                    Status::Complete((used, size)) => (used, Self::Chunk(size)),
                    Status::Partial => break,
                },
                Self::Trailers if input.starts_with(b"\r\n") => (2, Self::Length(0)),
                Self::Trailers => {
                    let mut lines = [httparse::EMPTY_HEADER; TRAILERS_MAX];
                    let parsed = httparse::parse_headers(input, &mut lines).map_err(io::Error::other)?;

                    let Status::Complete((used, lines)) = parsed else {
                        break;
                    };

                    // HTTP/2 forbids these in trailers too.
                    let mut trailers = header_map(&input[..used], lines)?;
                    remove_hop_headers(&mut trailers);
                    trailers.remove(CONTENT_LENGTH);

                    input.advance(used);
                    *self = Self::Length(0);
                    return Ok(DecodedFrame::Frame(Frame::trailers(trailers)));
                }
            };

            input.advance(used);
            *self = next;
        }

        if input.len() > FRAMING_BYTES_MAX {
            Err(malformed())
        } else {
            Ok(DecodedFrame::Incomplete)
        }
    }
}

/// For the fuzzer: the body of a response with its trailers, and whether the connection stays usable, if the bytes arrive in
/// pieces of this size.
pub fn decode_response(text: &[u8], size: usize) -> Option<(String, bool)> {
    let mut input = BytesMut::new();
    let mut state = None;
    let mut body = Vec::new();

    for piece in text.chunks(size) {
        let examined = input.len();
        input.extend_from_slice(piece);

        if state.is_none() && may_end_head(&input, examined) {
            state = head(&mut input)
                .ok()?
                .map(|found| framing(&Method::GET, &found))
                .transpose()
                .ok()?;
        }

        let Some((framing, _)) = &mut state else { continue };

        while let DecodedFrame::Frame(frame) = framing.decode(&mut input).ok()? {
            body.extend(
                frame
                    .into_data()
                    .unwrap_or_else(|frame| format!("{:?}", frame.trailers_ref()).into()),
            );
        }
    }

    let (_, is_persistent) =
        state.filter(|(framing, _)| matches!(framing, BodyFraming::Length(0) | BodyFraming::UntilClosed))?;

    Some((
        String::from_utf8_lossy(&body).into_owned(),
        is_persistent && input.is_empty(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_has_one_reading_however_it_is_split() {
        for (text, expected) in [
            ("1 200 OK|Empty:|Content-Length: 2||ab", Some(("ab", true))),
            ("1 200 OK|Content-Length: 2||abc", Some(("ab", false))),
            (
                "1 200 OK|Content-Length: 2|Connection: a, Close||ab",
                Some(("ab", false)),
            ),
            ("0 200 OK|Content-Length: 2||ab", Some(("ab", false))),
            ("1 200||ab", Some(("ab", false))),
            ("1 304 Same||", Some(("", true))),
            ("1 304 Same|Content-Length: 2||", Some(("", false))),
            ("1 204 None|Content-Length: 2||", Some(("", false))),
            (
                "1 200 OK|Transfer-Encoding: chunked||1;x=y|a|A|0123456789|0||",
                Some(("a0123456789", true)),
            ),
            (
                "1 200 OK|Transfer-Encoding: chunked||0|A: b||",
                Some((r#"Some({"a": "b"})"#, true)),
            ),
            (
                "1 200 OK|Transfer-Encoding: chunked|Content-Length: 1||2|ab|0||",
                Some(("ab", false)),
            ),
            ("1 200 OK|Transfer-Encoding: chunked||1|ab|0||", None),
            ("1 200 OK|Transfer-Encoding: chunked||||", None),
            ("1 200 OK|Transfer-Encoding: chunked||10000000000000000||", None),
            ("1 200 OK|Transfer-Encoding: gzip||ab", None),
            ("1 200 OK|Content-Length: 1|Content-Length: 2||ab", None),
            ("1 200 OK|Content-Length: +2||ab", None),
            ("1 200 OK|Content-Length: 3||ab", None),
        ] {
            let bytes = format!("HTTP/1.{}", text.replace('|', "\r\n")).into_bytes();

            for size in 1..=bytes.len() {
                assert_eq!(
                    decode_response(&bytes, size),
                    expected.map(|(body, stays)| (body.to_owned(), stays)),
                    "{text}"
                );

                for byte in *b"\0\n\r 0:f\xff" {
                    let mut damaged = bytes.clone();
                    damaged[size - 1] = byte;

                    assert_eq!(
                        decode_response(&damaged, 3),
                        decode_response(&damaged, usize::MAX),
                        "{}",
                        damaged.escape_ascii()
                    );
                }
            }
        }
    }
}
