//! Splits the body of a response into lines. A line that lies within one piece of the body is not copied.

use bytes::{Buf as _, Bytes};
use http_body_util::BodyExt as _;
use kube::client::Body;

pub(crate) struct LineSplitter {
    body: Body,
    /// The last piece, from the last returned line on.
    piece: Bytes,
    /// The length of that line in the piece.
    returned: usize,
    /// A line that has begun in an earlier piece.
    joined: Vec<u8>,
}

impl LineSplitter {
    pub(crate) fn new(body: Body) -> Self {
        Self {
            body,
            piece: Bytes::new(),
            returned: 0,
            joined: Vec::new(),
        }
    }

    /// The next line, with its line feed. A call that is dropped may lose a line.
    pub(crate) async fn next(&mut self) -> Result<Option<&[u8]>, kube::Error> {
        self.piece.advance(std::mem::take(&mut self.returned));
        self.joined = Vec::new();

        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.piece) {
                self.returned = end + 1;

                if self.joined.is_empty() {
                    return Ok(Some(&self.piece[..=end]));
                }

                self.joined.extend_from_slice(&self.piece[..=end]);
                return Ok(Some(&self.joined));
            }

            self.joined.extend_from_slice(&std::mem::take(&mut self.piece));

            match next_piece(&mut self.body).await? {
                Some(piece) => self.piece = piece,
                None => return Ok(Some(&self.joined[..]).filter(|rest| !rest.is_empty())),
            }
        }
    }
}

pub(crate) async fn next_piece(body: &mut Body) -> Result<Option<Bytes>, kube::Error> {
    Ok(body
        .frame()
        .await
        .transpose()?
        .map(|frame| frame.into_data().unwrap_or_default()))
}

#[cfg(test)]
#[tokio::test]
async fn lines_do_not_depend_on_the_pieces() {
    use futures::StreamExt as _;
    const TEXT: &[u8] = b"one\n\nthe third\nrest";

    for size in 1..=TEXT.len() {
        let respond = move |_| async move {
            let pieces = futures::stream::iter(TEXT.chunks(size)).map(Bytes::from_static);
            let frames = pieces.map(|piece| Ok::<_, kube::Error>(http_body::Frame::data(piece)));
            Ok::<_, kube::Error>(http::Response::new(http_body_util::StreamBody::new(frames)))
        };

        let client = kube::Client::new(tower::service_fn(respond), "a");

        let mut lines = LineSplitter::new(
            client
                .send(http::Request::new(Body::empty()))
                .await
                .unwrap()
                .into_body(),
        );

        for expected in TEXT.split_inclusive(|byte| *byte == b'\n') {
            assert_eq!(lines.next().await.unwrap(), Some(expected));
        }

        assert_eq!(lines.next().await.unwrap(), None);
    }
}
