//! Warns while this process takes most of its host's memory. The setting `memory-limit` counts only the stored objects.

use crate::filters::metrics::memory::ProcessMemory;
use crate::state::ApiServerState;
use std::sync::Arc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(30);
const WARN_EVERY: Duration = Duration::from_secs(600);

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let mut warned = None::<tokio::time::Instant>;

    while server
        .stopping
        .run_until_cancelled(tokio::time::sleep(LOOK_EVERY))
        .await
        .is_some()
    {
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
            && let Some(ProcessMemory {
                process_bytes,
                host_bytes,
            }) = ProcessMemory::now().filter(ProcessMemory::is_short)
        {
            warned = Some(tokio::time::Instant::now());
            let object_bytes = server.store.bytes();

            tracing::warn!(
                process_bytes,
                host_bytes,
                object_bytes,
                "memory is short: add memory, or delete objects and lower memory-limit"
            );
        }
    }
}
