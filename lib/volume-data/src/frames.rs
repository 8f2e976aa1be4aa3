//! The frames between a server and a node, and between either and its worker: a kind of one byte, a length of four, and the
//! content.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::volume_commands::ControlMessage;

/// The largest content. Longer data is sent in several frames, so that control frames need not wait.
pub const BYTES_MAX: usize = 1 << 20;

const CONTROL: u8 = 0;
const DATA: u8 = 1;

/// The unit of a stream: a control message, or a piece of data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VolumeFrame {
    /// A message in JSON.
    Control(ControlMessage),
    /// The next bytes of the stream that the volume command uses.
    Data(Bytes),
}

impl VolumeFrame {
    /// Reads the next frame; `None` at the end of the stream. If it is cancelled, the stream cannot be used any more.
    ///
    /// # Errors
    /// The stream breaks, or the frame is invalid.
    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Self>> {
        let mut head = [0; 5];

        if from.read(&mut head[..1]).await? == 0 {
            return Ok(None);
        }

        from.read_exact(&mut head[1..]).await?;
        let mut content = vec![0; Self::length(head)?];
        from.read_exact(&mut content).await?;
        Self::decode(head, content).map(Some)
    }

    /// Writes the frame, and flushes the stream.
    ///
    /// # Errors
    /// The stream breaks, or the frame is too large.
    pub async fn write(&self, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let (head, content) = self.encode()?;
        to.write_all(&head).await?;
        to.write_all(&content).await?;
        to.flush().await
    }

    pub(crate) fn length([_, length @ ..]: [u8; 5]) -> io::Result<usize> {
        let length = u32::from_be_bytes(length) as usize;

        if length > BYTES_MAX {
            Err(invalid("a frame is too large"))
        } else {
            Ok(length)
        }
    }

    pub(crate) fn decode([kind, ..]: [u8; 5], content: Vec<u8>) -> io::Result<Self> {
        match kind {
            CONTROL => Ok(Self::Control(serde_json::from_slice(&content)?)),
            DATA => Ok(Self::Data(content.into())),
            _ => Err(invalid("a frame has an unknown kind")),
        }
    }

    pub(crate) fn encode(&self) -> io::Result<([u8; 5], Bytes)> {
        let (kind, content) = match self {
            Self::Control(message) => (CONTROL, serde_json::to_vec(message)?.into()),
            Self::Data(content) => (DATA, content.clone()),
        };

        Self::head(kind, content.len()).map(|head| (head, content))
    }

    pub(crate) fn data_head(length: usize) -> io::Result<[u8; 5]> {
        Self::head(DATA, length)
    }

    fn head(kind: u8, length: usize) -> io::Result<[u8; 5]> {
        let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
        let head = [kind, a, b, c, d];
        Self::length(head).map(|_| head)
    }
}

fn invalid(text: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
