//! The sending end of a response that is encoded while it is sent. The sender asks for room before it encodes a piece, so a
//! response that is not read holds one piece, and those of a party together hold what [`unsent`](super::unsent) allows.
//!
//! The sender is a task, or it is [inline](Outlet::inline): the reader of the response then runs it, which saves a channel and the
//! wake-up of a task for each piece.

use super::open::RequestMemory;
use super::unsent::{UnsentGuard, UnsentResponses};
use super::woken::WhenWoken;
use axum::body::Body;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body::Frame;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll};
use tokio::sync::{Notify, mpsc};

use parking_lot::{Mutex, MutexGuard};

/// Number of places between the sender and the connection. A piece waits until one is free for each this many of its bytes.
const PLACES: usize = 64;
const PLACE_BYTES: usize = 1024;
/// Unwritten bytes of one response from which on it waits for its connection.
const WINDOW_BYTES: usize = 64 << 10;
/// Unwritten bytes of one response that need no room of its party, so that small events pass a client that hangs.
const FREE_BYTES: usize = 8 << 10;

/// The receiving end.
pub(crate) type PieceReceiver = mpsc::Receiver<Result<Bytes, BrokenResponse>>;

pub(crate) struct ResponseSender {
    sender: PieceSender,
    unwritten: Arc<UnwrittenBytes>,
    /// `None` for a component of this process.
    client: Option<(Arc<UnsentResponses>, Arc<RequestMemory>)>,
}

enum PieceSender {
    Task(mpsc::Sender<Result<Bytes, BrokenResponse>>),
    Inline(Arc<InlinePieces>),
}

/// The pieces of an inline sender, and the places that they have taken since the queue was empty.
#[derive(Default)]
struct InlinePieces(Mutex<(VecDeque<Result<Bytes, BrokenResponse>>, usize)>);

/// A response that runs its sender whenever it has no piece.
struct InlineBody {
    pieces: Arc<InlinePieces>,
    /// `None` after its end.
    sending: Option<WhenWoken<BoxFuture<'static, ()>>>,
}

/// The bytes of one response that its connection has not written.
#[derive(Default)]
pub(crate) struct UnwrittenBytes {
    count: AtomicUsize,
    written: Notify,
}

/// The permission to send one piece.
pub(crate) struct SendPermit {
    counted: Option<UnsentGuard>,
    bytes_max: usize,
}

/// Marks a response whose pieces an outlet counts.
#[derive(Clone)]
pub(crate) struct StreamedResponse;

/// The client has closed the response.
pub(crate) struct ClientGone;

/// A response cannot be completed. As it has started, the client only sees that its stream or connection is closed.
#[derive(Debug, thiserror::Error)]
#[error("the response cannot be completed")]
pub(crate) struct BrokenResponse;

/// Counts until the connection drops it.
struct CountedPiece {
    bytes: Bytes,
    unwritten: Arc<UnwrittenBytes>,
    _counted: Option<UnsentGuard>,
}

impl ResponseSender {
    pub(super) fn new(client: Option<(Arc<UnsentResponses>, Arc<RequestMemory>)>) -> (Self, PieceReceiver) {
        let (sender, pieces) = mpsc::channel(PLACES);

        (
            Self {
                sender: PieceSender::Task(sender),
                unwritten: Arc::default(),
                client,
            },
            pieces,
        )
    }

    /// A response for a component of this process. The future runs only while the response is read, and is dropped with it.
    pub(crate) fn inline(send: impl FnOnce(Self) -> BoxFuture<'static, ()>) -> Body {
        let pieces = Arc::<InlinePieces>::default();

        let outlet = Self {
            sender: PieceSender::Inline(pieces.clone()),
            unwritten: Arc::default(),
            client: None,
        };

        Body::new(InlineBody {
            pieces,
            sending: Some(WhenWoken::new(send(outlet))),
        })
    }

    /// The room for a piece, if there is some now.
    pub(crate) fn room_now(&self, bytes: usize) -> Option<Result<SendPermit, ClientGone>> {
        let (is_free, bytes_max) = match &self.sender {
            PieceSender::Inline(pieces) => return pieces.has_room().then_some(Ok(SendPermit::UNCOUNTED)),
            PieceSender::Task(sender) if sender.capacity() < places(bytes) || sender.is_closed() => {
                (false, 0)
            }
            PieceSender::Task(_) if self.client.is_none() => (true, usize::MAX),
            PieceSender::Task(_) => (self.unwritten.get() + bytes <= FREE_BYTES, FREE_BYTES),
        };

        if is_free {
            Some(Ok(SendPermit {
                counted: None,
                bytes_max,
            }))
        } else {
            self.room(bytes).now_or_never()
        }
    }

    /// Waits until a piece of about this size may be encoded.
    pub(crate) async fn room(&self, bytes: usize) -> Result<SendPermit, ClientGone> {
        match &self.sender {
            // There is no other sender that could take the places.
            PieceSender::Task(sender) => {
                drop(sender.reserve_many(places(bytes)).await.map_err(|_| ClientGone)?)
            }
            PieceSender::Inline(pieces) => std::future::poll_fn(|context| pieces.poll_room(context)).await,
        }

        let Some((unsent, memory)) = &self.client else {
            return Ok(SendPermit::UNCOUNTED);
        };

        let waiting = async {
            loop {
                let unwritten = self.unwritten.get();

                if unwritten + bytes <= FREE_BYTES {
                    return SendPermit {
                        counted: None,
                        bytes_max: FREE_BYTES,
                    };
                }

                tokio::select! {
                    biased;
                    counted = unsent.reserve(&memory.party, &memory.connection, bytes), if unwritten < WINDOW_BYTES => {
                        return SendPermit { counted: Some(counted), bytes_max: usize::MAX };
                    }
                    () = self.unwritten.written.notified() => {}
                }
            }
        };

        tokio::select! {
            biased;
            room = waiting => Ok(room),
            () = self.closed() => Err(ClientGone),
        }
    }

    pub(crate) fn send(
        &self,
        SendPermit { mut counted, .. }: SendPermit,
        mut bytes: Bytes,
    ) -> Result<(), ClientGone> {
        if self.client.is_some() {
            counted.iter_mut().for_each(|counted| counted.resize(bytes.len()));
            self.unwritten.count.fetch_add(bytes.len(), SeqCst);

            bytes = Bytes::from_owner(CountedPiece {
                bytes,
                unwritten: self.unwritten.clone(),
                _counted: counted,
            });
        }

        match &self.sender {
            PieceSender::Task(sender) => sender.try_send(Ok(bytes)).map_err(|_| ClientGone),
            PieceSender::Inline(pieces) => {
                let (queue, taken) = &mut *pieces.lock();
                *taken += places(bytes.len());
                queue.push_back(Ok(bytes));
                Ok(())
            }
        }
    }

    /// Ends the response so that the client cannot take it for complete.
    pub(crate) async fn break_off(self) {
        match self.sender {
            // This fails if the client has already gone.
            PieceSender::Task(sender) => drop(sender.send(Err(BrokenResponse)).await),
            PieceSender::Inline(pieces) => pieces.lock().0.push_back(Err(BrokenResponse)),
        }
    }

    /// Waits until the client has closed the response.
    pub(crate) async fn closed(&self) {
        match &self.sender {
            PieceSender::Task(sender) => sender.closed().await,
            PieceSender::Inline(_) => std::future::pending().await,
        }
    }

    pub(crate) fn unwritten(&self) -> Arc<UnwrittenBytes> {
        self.unwritten.clone()
    }
}

fn places(bytes: usize) -> usize {
    (1 + bytes / PLACE_BYTES).min(PLACES)
}

impl InlinePieces {
    fn has_room(&self) -> bool {
        self.lock().1 < PLACES
    }

    fn poll_room(&self, context: &Context<'_>) -> Poll<()> {
        if self.has_room() {
            return Poll::Ready(());
        }

        // The response polls its sender again only when it has passed on all pieces.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn pop(&self) -> Option<Result<Bytes, BrokenResponse>> {
        let (queue, taken) = &mut *self.lock();

        if queue.len() == 1 {
            *taken = 0;
        }

        queue.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, (VecDeque<Result<Bytes, BrokenResponse>>, usize)> {
        self.0.lock()
    }
}

impl http_body::Body for InlineBody {
    type Data = Bytes;
    type Error = BrokenResponse;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenResponse>>> {
        let mut piece = self.pieces.pop();

        if piece.is_none() {
            self.sending
                .take_if(|sending| sending.poll_unpin(context).is_ready());

            piece = self.pieces.pop();
        }

        match piece {
            None if self.sending.is_some() => Poll::Pending,
            piece => Poll::Ready(piece.map(|piece| piece.map(Frame::data))),
        }
    }
}

impl SendPermit {
    const UNCOUNTED: Self = Self {
        counted: None,
        bytes_max: usize::MAX,
    };

    /// Whether a piece may be sent that has become larger than expected.
    pub(crate) fn fits(&self, bytes: usize) -> bool {
        bytes <= self.bytes_max
    }
}

impl UnwrittenBytes {
    pub(crate) fn get(&self) -> usize {
        self.count.load(SeqCst)
    }
}

impl AsRef<[u8]> for CountedPiece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedPiece {
    fn drop(&mut self) {
        self.unwritten.count.fetch_sub(self.bytes.len(), SeqCst);
        self.unwritten.written.notify_one();
    }
}
