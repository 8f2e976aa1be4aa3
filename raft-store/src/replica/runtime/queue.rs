//! A bounded queue with many senders and one receiver. Tasks are woken, and messages dropped, outside of its lock.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft::rt::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::{Mutex, MutexGuard};

use super::spend_budget;

/// An empty queue keeps the memory for this many messages.
const KEPT_MAX: usize = 256;

pub(crate) struct BoundedQueue;

pub(crate) struct QueueSender<T>(Arc<Mutex<QueueState<T>>>);

/// A sender that does not keep the queue open.
pub(crate) struct WeakQueueSender<T>(Arc<Mutex<QueueState<T>>>);

pub(crate) struct QueueReceiver<T>(Arc<Mutex<QueueState<T>>>);

struct QueueState<T> {
    messages: VecDeque<T>,
    capacity: usize,
    senders: usize,
    has_receiver: bool,
    receiving: Option<Waker>,
    /// The tasks that wait for room. All are woken together, because some may have stopped waiting.
    sending: Vec<Waker>,
}

impl Mpsc for BoundedQueue {
    type Sender<T: Send> = QueueSender<T>;
    type Receiver<T: Send> = QueueReceiver<T>;
    type WeakSender<T: Send> = WeakQueueSender<T>;

    fn channel<T: Send>(capacity: usize) -> (QueueSender<T>, QueueReceiver<T>) {
        assert!(capacity > 0, "a queue has room for a message");
        let messages = VecDeque::new();
        let sending = Vec::new();

        let state = QueueState {
            messages,
            capacity,
            senders: 1,
            has_receiver: true,
            receiving: None,
            sending,
        };

        let state = Arc::new(Mutex::new(state));
        (QueueSender(state.clone()), QueueReceiver(state))
    }

    fn buffer_size_range() -> RangeInclusive<usize> {
        1..=usize::MAX
    }
}

impl<T> QueueSender<T> {
    /// Returns the message if the queue is full or closed.
    pub(crate) fn try_send(&self, message: T) -> Result<(), T> {
        let state = self.0.lock();

        if state.is_full() {
            Err(message)
        } else {
            push(state, message)
        }
    }
}

fn push<T>(mut state: MutexGuard<'_, QueueState<T>>, message: T) -> Result<(), T> {
    if !state.has_receiver {
        return Err(message);
    }

    state.messages.push_back(message);
    wake_receiver(state);
    Ok(())
}

fn wake_receiver<T>(mut state: MutexGuard<'_, QueueState<T>>) {
    let receiving = state.receiving.take();
    drop(state);
    receiving.into_iter().for_each(Waker::wake);
}

impl<T: Send> MpscSender<BoundedQueue, T> for QueueSender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let mut message = Some(message);

        poll_fn(move |context| {
            let mut state = self.0.lock();

            if !state.is_full() {
                return Poll::Ready(push(state, message.take().expect("sent once")).map_err(SendError));
            }

            if !state.sending.iter().any(|waker| waker.will_wake(context.waker())) {
                state.sending.push(context.waker().clone());
            }

            Poll::Pending
        })
    }

    fn downgrade(&self) -> WeakQueueSender<T> {
        WeakQueueSender(self.0.clone())
    }
}

impl<T> Clone for QueueSender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for QueueSender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;

        if state.senders == 0 {
            wake_receiver(state);
        }
    }
}

impl<T: Send> MpscWeakSender<BoundedQueue, T> for WeakQueueSender<T> {
    fn upgrade(&self) -> Option<QueueSender<T>> {
        let mut state = self.0.lock();

        (state.senders > 0).then(|| {
            state.senders += 1;
            QueueSender(self.0.clone())
        })
    }
}

impl<T> Clone for WeakQueueSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> QueueReceiver<T> {
    /// The number of messages in the queue.
    pub(crate) fn waiting(&self) -> usize {
        self.0.lock().messages.len()
    }

    /// `None` once the queue is empty and has no sender.
    pub(crate) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut state = self.0.lock();

        if state.messages.is_empty() && state.senders > 0 {
            match &mut state.receiving {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }

            return Poll::Pending;
        }

        ready!(spend_budget(context));
        Poll::Ready(pop(state))
    }
}

fn pop<T>(mut state: MutexGuard<'_, QueueState<T>>) -> Option<T> {
    let message = state.messages.pop_front();

    if state.messages.is_empty() {
        state.messages.shrink_to(KEPT_MAX);
    }

    wake_senders(state);
    message
}

fn wake_senders<T>(mut state: MutexGuard<'_, QueueState<T>>) {
    if !state.sending.is_empty() {
        let sending = std::mem::take(&mut state.sending);
        drop(state);
        sending.into_iter().for_each(Waker::wake);
    }
}

impl<T: Send> MpscReceiver<T> for QueueReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(|context| self.poll_recv(context))
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        let state = self.0.lock();

        match (state.messages.is_empty(), state.senders) {
            (true, 0) => Err(TryRecvError::Disconnected),
            (true, _) => Err(TryRecvError::Empty),
            (false, _) => Ok(pop(state).expect("not empty")),
        }
    }
}

impl<T> Drop for QueueReceiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.has_receiver = false;
        let unread = (std::mem::take(&mut state.messages), state.receiving.take());
        wake_senders(state);
        drop(unread);
    }
}

impl<T> QueueState<T> {
    /// A closed queue is empty.
    fn is_full(&self) -> bool {
        self.messages.len() >= self.capacity
    }
}
