//! Messages of the channel protocols: a channel number, then bytes.
//!
//! Upstream: `k8s.io/streaming/pkg/httpstream/wsstream`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use tokio_tungstenite::tungstenite::Message;

/// Encoding of channel number and bytes in a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChannelEncoding {
    /// One byte for the channel, then the bytes, in a binary message.
    Binary,
    /// One digit for the channel, then base64, in a text message.
    Base64,
}

/// The variant of the protocol that client and agent agreed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChannelProtocol {
    /// Encoding of the messages.
    pub form: ChannelEncoding,
    /// The error channel carries a Status instead of a text.
    pub status: bool,
    /// The client can close its side of a single channel.
    pub half_close: bool,
}

/// Names of the supported protocols.
pub const KNOWN: [&str; 5] = [
    "v5.channel.k8s.io",
    "v4.channel.k8s.io",
    "v4.base64.channel.k8s.io",
    "channel.k8s.io",
    "base64.channel.k8s.io",
];

/// The channel number that closes another channel.
const CLOSE: u8 = 255;

/// A message from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClientMessage {
    /// Bytes of a channel.
    Data(u8, Bytes),
    /// The client closed its side of a channel.
    Close(u8),
    /// A message without effect.
    Nothing,
    /// The client closes the connection.
    End,
}

impl ChannelProtocol {
    /// The protocol with this name; the oldest one for an empty name.
    pub fn named(name: &str) -> Self {
        ChannelProtocol {
            form: if name.contains("base64") {
                ChannelEncoding::Base64
            } else {
                ChannelEncoding::Binary
            },
            status: name.starts_with("v4") || name.starts_with("v5"),
            half_close: name.starts_with("v5"),
        }
    }

    /// Decodes a message. An invalid one has no effect.
    pub fn read(self, message: Message) -> ClientMessage {
        let payload = match message {
            Message::Binary(payload) => payload,
            Message::Text(text) => Bytes::from(text),
            Message::Close(_) => return ClientMessage::End,
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => return ClientMessage::Nothing,
        };

        let Some(&first) = payload.first() else {
            return ClientMessage::Nothing;
        };

        match self.form {
            ChannelEncoding::Binary if first == CLOSE && self.half_close => payload
                .get(1)
                .map_or(ClientMessage::Nothing, |channel| ClientMessage::Close(*channel)),
            ChannelEncoding::Binary => ClientMessage::Data(first, payload.slice(1..)),
            ChannelEncoding::Base64 => match STANDARD.decode(&payload[1..]) {
                Ok(bytes) => ClientMessage::Data(first.wrapping_sub(b'0'), bytes.into()),
                Err(_) => ClientMessage::Nothing,
            },
        }
    }

    /// Encodes a message.
    pub fn write(self, channel: u8, bytes: &[u8]) -> Message {
        match self.form {
            ChannelEncoding::Binary => {
                let mut payload = Vec::with_capacity(bytes.len() + 1);
                payload.push(channel);
                payload.extend_from_slice(bytes);
                Message::Binary(payload.into())
            }
            ChannelEncoding::Base64 => {
                let digit = char::from(b'0' + channel);
                Message::Text(format!("{digit}{}", STANDARD.encode(bytes)).into())
            }
        }
    }
}

/// The text that protocols before version 4 send instead of a Status; empty for success.
pub fn status_text(status: &[u8]) -> String {
    let tree: json_tree::Value = serde_json::from_slice(status).unwrap_or_default();

    match tree["status"].as_str() {
        Some("Failure") => tree["message"].as_str().unwrap_or_default().to_owned(),
        Some(_) => String::new(),
        None => String::from_utf8_lossy(status).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded_and_encoded() {
        let v5 = ChannelProtocol::named("v5.channel.k8s.io");

        assert_eq!(
            v5.read(Message::Binary(Bytes::from_static(b"\x00hi"))),
            ClientMessage::Data(0, Bytes::from_static(b"hi"))
        );

        assert_eq!(
            v5.read(Message::Binary(Bytes::from_static(b"\xff\x00"))),
            ClientMessage::Close(0)
        );

        assert_eq!(v5.read(Message::Binary(Bytes::new())), ClientMessage::Nothing);
        assert_eq!(v5.write(1, b"x"), Message::Binary(Bytes::from_static(b"\x01x")));
        let v4 = ChannelProtocol::named("v4.channel.k8s.io");

        assert_eq!(
            v4.read(Message::Binary(Bytes::from_static(b"\xff\x00"))),
            ClientMessage::Data(255, Bytes::from_static(b"\0"))
        );

        let base64 = ChannelProtocol::named("base64.channel.k8s.io");

        assert_eq!(
            base64.read(Message::Text("0aGk=".into())),
            ClientMessage::Data(0, Bytes::from_static(b"hi"))
        );

        assert_eq!(base64.write(2, b"hi"), Message::Text("2aGk=".into()));
        assert!(!base64.status && v4.status && !v4.half_close);
    }

    #[test]
    fn old_protocols_send_a_text() {
        assert_eq!(status_text(br#"{"status":"Success"}"#), "");
        assert_eq!(status_text(br#"{"status":"Failure","message":"no"}"#), "no");
    }
}
