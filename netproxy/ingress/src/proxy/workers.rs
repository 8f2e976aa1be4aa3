//! The threads of the proxy. A connection stays on one thread with the connections to its backends, so that a request wakes no
//! other thread. The load of the proxy also does not delay the tasks of the store and the node agent.

use std::io;
use std::sync::Arc;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::pool::{self, BackendConnectionPool};

/// The proxy takes half of the cores, and leaves the rest to the pods. Each thread has its own unused connections.
const THREADS_MAX: usize = 16;
/// Unused connections to backends of one thread, of 8 to 50 KiB each. Together they may have an eighth of the open files.
const KEPT_MAX: usize = 1024;

/// The threads end with their connections when this is dropped.
pub struct ProxyWorkers {
    all: Vec<Arc<ProxyWorker>>,
    _running: DropGuard,
}

pub struct ProxyWorker {
    pub runtime: Handle,
    pub pool: BackendConnectionPool,
}

impl ProxyWorkers {
    pub async fn start() -> io::Result<Self> {
        let ended = CancellationToken::new();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);

        let mut workers = Self {
            all: Vec::new(),
            _running: ended.clone().drop_guard(),
        };

        let threads = cores.div_ceil(2).min(THREADS_MAX);
        let kept_max = listener::share_of_files(KEPT_MAX, 8 * threads);

        for _ in 0..threads {
            let pool = BackendConnectionPool::new(kept_max);
            let (started, handle) = tokio::sync::oneshot::channel();
            let sweeping = ended.clone().run_until_cancelled_owned(sweep(pool.clone()));

            std::thread::Builder::new()
                .name("ingress".to_owned())
                .spawn(move || match Builder::new_current_thread().enable_all().build() {
                    Ok(runtime) => {
                        drop(started.send(Ok(runtime.handle().clone())));
                        runtime.block_on(sweeping);
                    }
                    Err(error) => drop(started.send(Err(error))),
                })?;

            workers.all.push(Arc::new(ProxyWorker {
                runtime: handle.await.map_err(io::Error::other)??,
                pool,
            }));
        }

        Ok(workers)
    }

    /// The thread with the fewest connections. Each of them holds its worker.
    pub fn least_busy(&self) -> Arc<ProxyWorker> {
        self.all
            .iter()
            .min_by_key(|worker| Arc::strong_count(worker))
            .expect("there is a core")
            .clone()
    }
}

async fn sweep(pool: BackendConnectionPool) {
    loop {
        tokio::time::sleep(pool::SWEEP).await;
        pool.close_idle();
    }
}
