//! Sends large lists in chunks while they are encoded, so that a response needs the memory of a chunk and not
//! of the whole list. Decides which lists are sent in chunks.

use crate::resources::catalog::Kind;
use crate::resources::encoding::negotiate::{Accepted, Format};
use crate::resources::encoding::render::ListMeta;
use crate::resources::encoding::reply::{self, Reply};
use crate::resources::status::ApiResult;
use crate::resources::storage::codec::Content;
use crate::state::context::Context;
use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use mvcc::Entry;
use std::io::Write as _;
use std::sync::Arc;

/// Lists whose stored objects have at least this size are sent in chunks.
const STREAM_FROM: usize = 1024 * 1024;
/// Size of a chunk before compression, large enough that the overhead per chunk does not matter.
const CHUNK_BYTES: usize = 256 * 1024;

/// Most objects are smaller than this.
const ITEM_BYTES: usize = 16 * 1024;

/// A list response in progress.
struct Chunks {
    context: Context,
    kind: Arc<Kind>,
    accepted: Accepted,
    items: Vec<Arc<Entry>>,
    /// Index of the next item.
    next: usize,
    /// The start of the list, empty after the first chunk.
    head: Vec<u8>,
    /// The end of the list; `None` after the last chunk.
    tail: Option<&'static [u8]>,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

/// Whether a list is large enough for chunks. Formats that need the whole list at once cannot be sent in
/// chunks.
pub(crate) fn fits(accepted: Accepted, items: &[Arc<Entry>]) -> bool {
    let whole = accepted.format != Format::Json || accepted.pretty;
    !whole && items.iter().map(|entry| entry.object.bytes.len()).sum::<usize>() >= STREAM_FROM
}

/// Responds with a list in chunks.
pub(crate) fn list(
    context: &Context,
    kind: &Arc<Kind>,
    accepted: Accepted,
    items: Vec<Arc<Entry>>,
    meta: &ListMeta,
) -> ApiResult<Reply> {
    let renderer = context.renderer(kind, accepted)?;
    let frame = renderer.list_frame(items.is_empty(), meta)?;
    let encoder = context.accepts_gzip().then(|| GzEncoder::new(Vec::new(), Compression::new(1)));
    let is_packed = encoder.is_some();
    let chunks = Chunks {
        context: context.clone(),
        kind: kind.clone(),
        accepted,
        items,
        next: 0,
        head: frame.head,
        tail: Some(frame.tail),
        encoder,
    };
    let stream = futures::stream::iter(chunks);
    Ok(reply::stream(200, accepted.format.media_type(), Body::from_stream(stream), is_packed))
}

impl Iterator for Chunks {
    type Item = Result<Bytes, EncodingFailed>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.tail.is_some() {
            match self.chunk() {
                Ok(chunk) if chunk.is_empty() => {}
                Ok(chunk) => return Some(Ok(chunk)),
                Err(error) => {
                    tracing::error!(status = %error.status(), "failed to encode a list response");
                    self.tail = None;
                    return Some(Err(EncodingFailed));
                }
            }
        }
        None
    }
}

impl Chunks {
    /// The next chunk; empty while the encoder buffers its input.
    fn chunk(&mut self) -> ApiResult<Bytes> {
        // Reserve space for one item beyond the chunk size, so that the buffer is not reallocated.
        let mut out = Vec::with_capacity(CHUNK_BYTES + ITEM_BYTES);
        out.append(&mut self.head);
        let renderer = self.context.renderer(&self.kind, self.accepted)?;
        while out.len() < CHUNK_BYTES
            && let Some(entry) = self.items.get(self.next)
        {
            renderer.write_item(self.next, Content::Entry(entry, entry.revision), &mut out)?;
            self.next += 1;
        }
        let ended = self.next == self.items.len();
        if ended && let Some(tail) = self.tail.take() {
            out.extend_from_slice(tail);
        }
        let Some(encoder) = &mut self.encoder else { return Ok(out.into()) };
        encoder.write_all(&out).expect("writing to a vector does not fail");
        if ended {
            encoder.try_finish().expect("writing to a vector does not fail");
        }
        Ok(std::mem::take(encoder.get_mut()).into())
    }
}

/// An item could not be encoded. As the response has started, the client only sees that the connection is
/// closed.
#[derive(Debug, thiserror::Error)]
#[error("failed to encode a list response")]
struct EncodingFailed;
