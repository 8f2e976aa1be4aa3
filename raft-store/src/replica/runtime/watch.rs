//! A channel that keeps only its latest value. Lock order: the value, then the state. Tasks are woken outside of both.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft::rt::watch::SendError;
use openraft::rt::{RecvError, Watch, WatchReceiver, WatchSender};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use super::spend_budget;

pub(crate) struct LatestChannel;

pub(crate) struct LatestSender<T>(Arc<LatestShared<T>>);

pub(crate) struct LatestReceiver<T> {
    shared: Arc<LatestShared<T>>,
    number: u64,
    /// The last version that this receiver has seen.
    seen: u64,
}

struct LatestShared<T> {
    value: RwLock<T>,
    state: Mutex<LatestState>,
}

#[derive(Default)]
struct LatestState {
    version: u64,
    senders: usize,
    receivers: usize,
    /// The number of the newest receiver.
    numbered: u64,
    /// At most one task for each receiver, with the receiver's number.
    waiting: Vec<(u64, Waker)>,
}

impl Watch for LatestChannel {
    type Sender<T: Send + Sync> = LatestSender<T>;
    type Receiver<T: Send + Sync> = LatestReceiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (LatestSender<T>, LatestReceiver<T>) {
        let state = Mutex::new(LatestState {
            senders: 1,
            ..LatestState::default()
        });

        let shared = Arc::new(LatestShared {
            value: RwLock::new(value),
            state,
        });

        let receiver = LatestReceiver::new(&shared, None);
        (LatestSender(shared), receiver)
    }
}

impl<T> LatestShared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read()
    }
}

fn wake_all(mut state: MutexGuard<'_, LatestState>) {
    if state.waiting.len() > 1 {
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    } else if let Some((_, waker)) = state.waiting.pop() {
        drop(state);
        waker.wake();
    }
}

impl<T: Send + Sync> WatchSender<LatestChannel, T> for LatestSender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.state.lock().receivers == 0 {
            return Err(SendError(value));
        }

        self.send_if_modified(|stored| {
            std::mem::swap(stored, &mut value);
            true
        });

        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();

        if !modify(&mut value) {
            return false;
        }

        let mut state = self.0.state.lock();
        state.version += 1;
        drop(value);
        wake_all(state);
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> LatestReceiver<T> {
        LatestReceiver::new(&self.0, None)
    }
}

impl<T> Clone for LatestSender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for LatestSender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;

        if state.senders == 0 {
            wake_all(state);
        }
    }
}

impl<T> LatestReceiver<T> {
    /// `None` has seen the present value.
    fn new(shared: &Arc<LatestShared<T>>, seen: Option<u64>) -> Self {
        let mut state = shared.state.lock();
        state.receivers += 1;
        state.numbered += 1;

        Self {
            shared: shared.clone(),
            number: state.numbered,
            seen: seen.unwrap_or(state.version),
        }
    }

    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut state = self.shared.state.lock();

        if state.version == self.seen && state.senders > 0 {
            match state
                .waiting
                .iter_mut()
                .find(|(number, _)| *number == self.number)
            {
                Some((_, waker)) => waker.clone_from(context.waker()),
                None => state.waiting.push((self.number, context.waker().clone())),
            }

            return Poll::Pending;
        }

        ready!(spend_budget(context));
        let has_changed = std::mem::replace(&mut self.seen, state.version) != state.version;
        Poll::Ready(if has_changed { Ok(()) } else { Err(RecvError(())) })
    }
}

impl<T: Send + Sync> WatchReceiver<LatestChannel, T> for LatestReceiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.state.lock().version;
        value
    }
}

impl<T> Clone for LatestReceiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.shared, Some(self.seen))
    }
}

impl<T> Drop for LatestReceiver<T> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.receivers -= 1;
        state.waiting.retain(|(number, _)| *number != self.number);
    }
}
