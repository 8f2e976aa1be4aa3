//! Reads what precedes HTTP on a connection: a header of the PROXY protocol, and the name in the first message of TLS.

use std::io;
use std::net::IpAddr;

use bytes::{Buf as _, BytesMut};
use tokio::io::AsyncReadExt as _;

use super::stream::ByteStream;

const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The limit of version 1 of the protocol.
const LINE_BYTES_MAX: usize = 107;
/// More than the longest header of version 2, and the longest message of TLS.
const AHEAD_BYTES_MAX: usize = 80 << 10;

/// Takes the header, and returns the address of the client. The health checks of a load balancer have none.
pub async fn proxy_header(stream: &mut impl ByteStream, ahead: &mut BytesMut) -> io::Result<Option<IpAddr>> {
    let invalid =
        || io::Error::other("the connection does not begin with a valid header of the PROXY protocol");

    fill(stream, ahead, "PROXY UNKNOWN\r\n".len()).await?;

    if ahead.starts_with(SIGNATURE) {
        fill(stream, ahead, 16).await?;
        ahead.advance(SIGNATURE.len());
        let command = ahead.get_u8();
        let family = ahead.get_u8();
        let length = ahead.get_u16().into();
        fill(stream, ahead, length).await?;
        let mut rest = ahead.split_to(length);

        return match (command, family, length) {
            (0x20, ..) | (0x21, 0, _) => Ok(None),
            (0x21, 0x11, 12..) => Ok(Some(rest.get_u32().to_be_bytes().into())),
            (0x21, 0x21, 36..) => Ok(Some(rest.get_u128().to_be_bytes().into())),
            _ => Err(invalid()),
        };
    }

    let line = loop {
        match ahead
            .windows(2)
            .take(LINE_BYTES_MAX - 1)
            .position(|pair| pair == b"\r\n")
        {
            Some(at) => break ahead.split_to(at + 2),
            None if ahead.len() >= LINE_BYTES_MAX => return Err(invalid()),
            None => fill(stream, ahead, ahead.len() + 1).await?,
        }
    };

    match String::from_utf8_lossy(&line)
        .trim_end()
        .split(' ')
        .collect::<Vec<_>>()[..]
    {
        ["PROXY", "UNKNOWN", ..] => Ok(None),
        ["PROXY", "TCP4" | "TCP6", source, _, _, _] => source.parse().map(Some).map_err(|_| invalid()),
        _ => Err(invalid()),
    }
}

/// Returns the name that the client asks for, and leaves the message in `ahead`. The name is empty if there is none, and if the
/// message is invalid, which the handshake then reports to the client.
pub async fn server_name(stream: &mut impl ByteStream, ahead: &mut BytesMut) -> io::Result<String> {
    let mut acceptor = rustls::server::Acceptor::default();
    let mut used = 0;

    loop {
        fill(stream, ahead, used + 1).await?;
        used += acceptor.read_tls(&mut &ahead[used..])?;

        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                return Ok(accepted
                    .client_hello()
                    .server_name()
                    .unwrap_or_default()
                    .trim_end_matches('.')
                    .to_ascii_lowercase());
            }
            Err(_) => return Ok(String::new()),
        }
    }
}

async fn fill(stream: &mut impl ByteStream, ahead: &mut BytesMut, length: usize) -> io::Result<()> {
    while ahead.len() < length {
        ahead.reserve(2048);

        if length > AHEAD_BYTES_MAX || stream.read_buf(ahead).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    Ok(())
}
