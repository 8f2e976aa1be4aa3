//! Buffers the first bytes of a connection, so that the load balancer can replay them to another server. Until a server has
//! answered, nothing on the connection has taken effect.

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The most that a client sends before the first answer: the hello of TLS, which is far smaller.
const OPENING_MAX: usize = 64 << 10;

/// What the client has sent so far.
#[derive(Default)]
pub struct ReplayBuffer {
    sent: Vec<u8>,
}

/// The result of sending the first bytes to a server.
#[derive(Debug, PartialEq)]
pub enum ReplayOutcome {
    /// The server has answered, or the client has sent more than can be repeated.
    Answered,
    /// The server has closed the connection without an answer.
    Refused,
    /// The client has closed the connection.
    Left,
}

impl ReplayBuffer {
    /// Sends the beginning to a server and forwards its first answer.
    pub async fn play<C, S>(&mut self, client: &mut C, server: &mut S) -> ReplayOutcome
    where
        C: AsyncRead + AsyncWrite + Unpin,
        S: AsyncRead + AsyncWrite + Unpin,
    {
        if server.write_all(&self.sent).await.is_err() {
            return ReplayOutcome::Refused;
        }

        let mut from_client = [0; 4096];
        let mut from_server = [0; 4096];

        while self.sent.len() < OPENING_MAX {
            tokio::select! {
                read = server.read(&mut from_server) => return match read {
                    Ok(0) | Err(_) => ReplayOutcome::Refused,
                    Ok(length) => match client.write_all(&from_server[..length]).await {
                        Ok(()) => ReplayOutcome::Answered,
                        Err(_) => ReplayOutcome::Left,
                    },
                },
                read = client.read(&mut from_client) => match read {
                    Ok(0) | Err(_) => return ReplayOutcome::Left,
                    Ok(length) => {
                        self.sent.extend_from_slice(&from_client[..length]);

                        if server.write_all(&from_client[..length]).await.is_err() {
                            return ReplayOutcome::Refused;
                        }
                    }
                },
            }
        }

        ReplayOutcome::Answered
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn a_connection_that_a_server_closes_begins_again_on_another_one() {
        let (mut client, mut outside) = duplex(64);
        outside.write_all(b"hello").await.expect("an open connection");
        let mut opening = ReplayBuffer::default();

        let (mut stopping, mut stopped) = duplex(64);

        let reads = async {
            let mut hello = [0; 5];
            stopped.read_exact(&mut hello).await.expect("the hello");
            drop(stopped);
            hello
        };

        let (opened, hello) = tokio::join!(opening.play(&mut client, &mut stopping), reads);
        assert_eq!((opened, &hello), (ReplayOutcome::Refused, b"hello"));

        let (mut server, mut other) = duplex(64);
        other.write_all(b"welcome").await.expect("an open connection");

        assert_eq!(
            opening.play(&mut client, &mut server).await,
            ReplayOutcome::Answered
        );

        let mut words = ([0; 5], [0; 7]);
        other.read_exact(&mut words.0).await.expect("the hello");
        outside.read_exact(&mut words.1).await.expect("the answer");
        assert_eq!(words, (*b"hello", *b"welcome"));
    }
}
