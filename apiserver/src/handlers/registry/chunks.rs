//! Sends large lists in chunks while they are encoded, so that a response needs the memory of a chunk and not
//! of the whole list. Decides which lists are sent in chunks.

use super::lean;
use super::remaining::{SendInterruption, UnsentObjects, stored_bytes};
use crate::filters::bodies::{PASS_BYTES_MAX, ResponseSender, StreamedResponse};
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::layout::{self, ListLayout};
use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat};
use crate::resources::encoding::render::{ListMeta, ObjectRenderer};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use mvcc::Entry;
use std::io::Write as _;
use std::sync::Arc;
use tokio_stream::wrappers::ReceiverStream;

/// Lists whose stored objects have at least this size are sent in chunks. In protobuf, that encodes each object twice.
const STREAM_FROM: usize = 1024 * 1024;
const STREAM_PROTOBUF_FROM: usize = 16 * 1024 * 1024;
/// Size of the stored objects of a chunk, large enough that the overhead per chunk does not matter.
const CHUNK_BYTES: usize = 256 * 1024;
/// The same for the caches of this process. A list gets one chunk for each turn of all tasks, and new pods wait for these lists
/// while thousands of nodes connect.
const LEAN_CHUNK_BYTES: usize = 2 * 1024 * 1024;
/// Size of the smallest chunk before compression. The rows of a Table can be far smaller than their objects.
const CHUNK_BYTES_MIN: usize = 16 * 1024;
/// The memory of a compressor.
const ENCODER_BYTES: usize = 384 * 1024;

/// A list response in progress.
struct ChunkedList {
    context: RequestContext,
    kind: Arc<ServedKind>,
    accepted: AcceptedMedia,
    is_lean: bool,
    layout: ListLayout,
    items: UnsentObjects,
    /// Items that are encoded, but too few for a chunk.
    begun: Vec<u8>,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

/// Responds with a list of stored objects.
pub(super) async fn list(
    context: &RequestContext,
    kind: &Arc<ServedKind>,
    accepted: AcceptedMedia,
    items: Vec<Arc<Entry>>,
    meta: &ListMeta,
) -> ApiResult<ApiResponse> {
    let is_lean = lean::is_asked(context, accepted);
    let has_lengths = layout::has_lengths(accepted);

    let renderer = ObjectRenderer {
        is_lean,
        ..context.renderer(kind, accepted)?
    };

    if stored_bytes(&items)
        < if has_lengths {
            STREAM_PROTOBUF_FROM
        } else {
            STREAM_FROM
        }
    {
        return Ok(lean::marked(
            context.reply(200, accepted, renderer.list(&items, meta)?),
            is_lean,
        ));
    }

    let encoder = context
        .accepts_gzip()
        .then(|| GzEncoder::new(Vec::new(), Compression::new(1)));

    let is_packed = encoder.is_some();
    let revision = kind.translation.is_none().then_some(meta.revision);

    let items = UnsentObjects::new(
        context,
        items,
        revision,
        if is_packed { ENCODER_BYTES } else { CHUNK_BYTES_MIN },
    )?;

    let mut items_bytes = 0;

    for entry in items.iter().filter(|_| has_lengths) {
        let before = items_bytes / CHUNK_BYTES;
        items_bytes += layout::item_bytes(renderer, entry)?;

        if items_bytes / CHUNK_BYTES > before {
            tokio::task::yield_now().await;
        }
    }

    let layout = ListLayout::new(renderer, meta, items_bytes)?;

    let mut chunks = ChunkedList {
        context: context.clone(),
        kind: kind.clone(),
        accepted,
        is_lean,
        layout,
        items,
        begun: Vec::new(),
        encoder,
    };

    let (outlet, pieces) = context.outlet();

    tasks::spawn(async move {
        let is_complete = panics::contained("request", "list", chunks.send(&outlet)).await;
        drop(chunks);

        if is_complete != Some(true) {
            outlet.break_off().await;
        }
    });

    let body = Body::from_stream(ReceiverStream::new(pieces));
    let mut reply = reply::stream(200, accepted.format.media_type(), body, is_packed);
    reply.extensions_mut().insert(StreamedResponse);
    Ok(lean::marked(reply, is_lean))
}

impl ChunkedList {
    /// Returns whether the whole list was sent.
    async fn send(&mut self, outlet: &ResponseSender) -> bool {
        let context = self.context.clone();

        while let (count @ 1.., bytes) = self.next_size() {
            let room = match self.items.room(&context, outlet, bytes.max(CHUNK_BYTES)).await {
                Ok(room) => room,
                Err(SendInterruption::ClientGone) => return false,
                Err(SendInterruption::NoMemory(error)) => {
                    tracing::debug!(status = %error.status(), "ended a list that its client does not read");
                    return false;
                }
            };

            let is_indented = self.accepted.pretty || self.accepted.format == MediaFormat::Yaml;
            let is_costly = is_indented || bytes > self.chunk_bytes() + PASS_BYTES_MAX;

            match context.step(is_costly, || self.chunk(count, bytes)).await {
                // The items wait for further ones, here or in the compressor.
                Ok(chunk) if chunk.is_empty() => {}
                Ok(chunk) => {
                    if outlet.send(room, chunk).is_err() {
                        return false;
                    }
                }
                Err(error) => {
                    tracing::error!(status = %error.status(), "failed to encode a list response");
                    return false;
                }
            }

            tokio::task::yield_now().await;
        }

        true
    }

    fn chunk_bytes(&self) -> usize {
        if self.is_lean {
            LEAN_CHUNK_BYTES
        } else {
            CHUNK_BYTES
        }
    }

    /// The number and the stored size of the objects of the next chunk.
    fn next_size(&self) -> (usize, usize) {
        let mut count = 0;
        let mut bytes = 0;

        for entry in self.items.iter() {
            count += 1;
            bytes += entry.object.bytes.len();

            if bytes >= self.chunk_bytes() {
                break;
            }
        }

        (count, bytes)
    }

    fn chunk(&mut self, count: usize, bytes: usize) -> ApiResult<Bytes> {
        let renderer = ObjectRenderer {
            is_lean: self.is_lean,
            ..self.context.renderer(&self.kind, self.accepted)?
        };

        let mut out = std::mem::take(&mut self.begun);
        out.reserve(bytes + bytes / 8);
        let mut entries = self.items.iter().take(count);
        let mut written = 0;

        // Defaults and columns can make an item much larger than it is stored.
        while out.len() < 2 * self.chunk_bytes()
            && let Some(entry) = entries.next()
        {
            self.layout.write_item(renderer, entry, &mut out)?;
            written += 1;
        }

        drop(entries);
        self.items.advance(written);
        let has_ended = self.items.iter().next().is_none();

        if has_ended {
            self.layout.write_tail(&mut out);
        } else if out.len() < CHUNK_BYTES_MIN {
            out.shrink_to_fit();
            self.begun = out;
            return Ok(Bytes::new());
        }

        if let Some(encoder) = &mut self.encoder {
            encoder
                .write_all(&out)
                .expect("writing to a vector does not fail");

            if has_ended {
                encoder.try_finish().expect("writing to a vector does not fail");
            }

            out = std::mem::take(encoder.get_mut());
        }

        // Only the length of a chunk is counted for a client on the network.
        if !self.is_lean {
            out.shrink_to(out.len() + out.len() / 4);
        }

        Ok(out.into())
    }
}
