//! The thread of a store on a disk. The engine, its log and its connections are a chain of small tasks. On one thread, each passes
//! its work to the next without waking another thread, which would cost more than the work. Heartbeats also do not queue behind
//! the requests of the API.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// How long an unused thread for the disk stays. The threads of a burst take turns at later work, so with a longer time none would
/// ever end, and the allocator keeps megabytes for each.
const KEEP_ALIVE: Duration = Duration::from_millis(250);

/// A running thread. When this is dropped, the thread drops its tasks and ends.
pub(crate) struct StoreThread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl StoreThread {
    pub(crate) async fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (started, runtime) = oneshot::channel();

        std::thread::Builder::new().name("store".into()).spawn(move || {
            let runtime = Builder::new_current_thread()
                .enable_all()
                .thread_name("store-disk")
                .thread_keep_alive(KEEP_ALIVE)
                .build();

            match runtime {
                Ok(runtime) => {
                    let _ = started.send(Ok(runtime.handle().clone()));
                    let _ = runtime.block_on(stopped);
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;

        Ok(Self {
            runtime: runtime.await.map_err(io::Error::other)??,
            _stop: stop,
        })
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::{Arc, Barrier};

    use super::*;

    /// A few writes a second kept each thread that a burst had ever started.
    #[tokio::test]
    async fn the_threads_of_a_burst_end_while_other_work_goes_on() {
        thread_local!(static UNTIL_THE_END: Cell<Option<Arc<Barrier>>> = const { Cell::new(None) });
        const THREADS: usize = 4;
        let store = StoreThread::start().await.unwrap();
        let burst = Arc::new(Barrier::new(THREADS));

        for burst in vec![burst.clone(); THREADS] {
            store.runtime().spawn_blocking(move || {
                burst.wait();
                UNTIL_THE_END.set(Some(burst));
            });
        }

        for _ in 0..200 {
            store.runtime().spawn_blocking(|| ()).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;

            // This function holds one reference, and one thread may stay.
            if Arc::strong_count(&burst) <= 2 {
                return;
            }
        }

        panic!("{} threads stay", Arc::strong_count(&burst) - 1);
    }
}
