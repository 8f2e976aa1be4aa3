//! Answers the one gRPC call that device plugins make to the agent.
//!
//! Many of them send the path of the socket as the authority of the request, which the HTTP/2 library refuses as
//! malformed. The socket has only one method, so that this server reads the frames itself and skips the headers.

use std::io;

use prost::Message as _;
use proto::plugins::Register;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Types of frames and their flags (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// Size limit of a frame and of a request: the default for frames.
const BYTES_MAX: usize = 16 << 10;
/// Flag and length before a gRPC message.
const EMPTY_MESSAGE: [u8; 5] = [0; 5];

/// Decides about a registration. The error is sent to the plugin.
pub(super) type Accept<'a> = dyn Fn(Register) -> Result<(), &'static str> + Sync + 'a;

/// Serves a connection until it ends.
pub(super) async fn serve(mut stream: UnixStream, accept: &Accept<'_>) -> io::Result<()> {
    let (mut preface, mut request) = ([0; PREFACE.len()], Vec::new());
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    stream.read_exact(&mut preface).await?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, id @ ..] = head;
        let length = usize::from(u16::from_be_bytes([middle, low]));
        if preface != *PREFACE || high != 0 || request.len() + length > BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload).await?;
        match kind {
            SETTINGS if flags & ACK == 0 => stream.write_all(&frame(SETTINGS, ACK, 0, &[])).await?,
            PING if flags & ACK == 0 => stream.write_all(&frame(PING, ACK, 0, &payload)).await?,
            DATA => request.extend(payload),
            _ => {}
        }
        if kind == DATA && flags & END_STREAM != 0 {
            let message = request.get(EMPTY_MESSAGE.len()..).and_then(|bytes| Register::decode(bytes).ok());
            let result = message.ok_or("cannot decode the request").and_then(accept);
            stream.write_all(&answer(u32::from_be_bytes(id), result)).await?;
            request.clear();
        }
    }
}

fn answer(id: u32, result: Result<(), &str>) -> Vec<u8> {
    // Status 3 stands for an invalid argument.
    let (status, message) = result.map_or_else(|why| ("3", why), |()| ("0", ""));
    [
        frame(HEADERS, END_HEADERS, id, &fields([[":status", "200"], ["content-type", "application/grpc"]])),
        frame(DATA, 0, id, &EMPTY_MESSAGE),
        frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            id,
            &fields([["grpc-status", status], ["grpc-message", message]]),
        ),
    ]
    .concat()
}

/// Literal fields without indexing (RFC 7541, section 6.2.2).
fn fields(pairs: [[&str; 2]; 2]) -> Vec<u8> {
    let mut block = Vec::new();
    for pair in pairs {
        block.push(0);
        for text in pair {
            block.push(
                u8::try_from(text.len())
                    .ok()
                    .filter(|length| *length < 127)
                    .expect("the texts are short constants"),
            );
            block.extend(text.bytes());
        }
    }
    block
}

fn frame(kind: u8, flags: u8, id: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("frames are small").to_be_bytes();
    [&length[1..], &[kind, flags], &id.to_be_bytes(), payload].concat()
}
