//! Waiting for a condition. Tests never assert how long something takes; the limit only ends a test that would wait for ever.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// The longest time to wait. All events normally take far less.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// Repeats a check until it succeeds. An error counts as "not yet".
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    loop {
        let now = holds().await;
        if matches!(now, Ok(true)) {
            return Ok(());
        }
        if began.elapsed() > PATIENCE {
            bail!("timed out after {PATIENCE:?}: {what} ({now:?})");
        }
        tokio::time::sleep(PAUSE).await;
    }
}
