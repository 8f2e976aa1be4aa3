//! The body of a request or of a response that passes through the proxy. It is never collected.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;

#[derive(Default)]
pub struct Body {
    pub relayed: Option<Incoming>,
    /// The body if nothing is relayed.
    pub text: &'static str,
    /// Set with each frame.
    pub moved: Option<Arc<AtomicBool>>,
    /// What is in use until the body has ended.
    pub held: Option<Box<dyn Send + Sync>>,
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(relayed) = &mut self.relayed else {
            let text = std::mem::take(&mut self.text);
            return Poll::Ready((!text.is_empty()).then(|| Ok(Frame::data(text.into()))));
        };
        let frame = std::task::ready!(Pin::new(relayed).poll_frame(context));
        if let Some(moved) = &self.moved {
            moved.store(true, Relaxed);
        }
        if frame.is_none() {
            self.held.take();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.relayed.as_ref().map_or(self.text.is_empty(), Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.relayed.as_ref().map_or(SizeHint::with_exact(self.text.len() as u64), Incoming::size_hint)
    }
}
