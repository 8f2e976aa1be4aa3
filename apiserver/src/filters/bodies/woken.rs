//! Polls a future only after it was woken. A task that waits for many things otherwise polls all of them whenever one is ready.

use futures::task::AtomicWaker;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

pub(crate) struct WhenWoken<F> {
    future: F,
    signal: Arc<WakeSignal>,
    /// Wakes the signal.
    waker: Waker,
}

struct WakeSignal {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl<F> WhenWoken<F> {
    pub(crate) fn new(future: F) -> Self {
        let signal = Arc::new(WakeSignal {
            is_woken: AtomicBool::new(true),
            task: AtomicWaker::new(),
        });

        Self {
            future,
            waker: signal.clone().into(),
            signal,
        }
    }
}

impl<F: Future + Unpin> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let Self {
            future,
            signal,
            waker,
        } = self.get_mut();

        signal.task.register(context.waker());

        if !signal.is_woken.swap(false, Ordering::SeqCst) {
            return Poll::Pending;
        }

        Pin::new(future).poll(&mut Context::from_waker(waker))
    }
}

impl Wake for WakeSignal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}
