//! The thread of a store on a disk. The engine, its log and its connections are a chain of small tasks. On one thread, each passes
//! its work to the next without waking another thread, which would cost more than the work. Heartbeats also do not queue behind
//! the requests of the API.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// How long an unused thread for the disk stays. An idle server writes every ten seconds, which is the default.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// A running thread. When this is dropped, the thread drops its tasks and ends.
pub(crate) struct StoreThread {
    runtime: Handle,
    _stop: oneshot::Sender<()>,
}

impl StoreThread {
    pub(crate) async fn start() -> io::Result<Self> {
        let ((stop, stopped), (started, runtime)) = (oneshot::channel(), oneshot::channel());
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
        Ok(Self { runtime: runtime.await.map_err(io::Error::other)??, _stop: stop })
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.runtime
    }
}
