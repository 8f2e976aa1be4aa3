//! Measures a server without clients.

use std::time::Duration;

use super::ServerUnderTest;
use crate::client::EncodedRequest;
use crate::table::ResultTable;
use ::tests::meter::CpuMeter;

/// Time until everything that begins at the start has finished.
pub(super) const SETTLE: Duration = Duration::from_secs(30);
/// Long enough to measure hundredths of a percent.
const WATCHED: Duration = Duration::from_secs(20);
/// Replaces both times with `--quick`.
pub(super) const QUICK: Duration = Duration::from_secs(2);

/// Measures memory 30 s after /readyz answers, then CPU usage for 20 s.
pub(super) async fn idle(subject: &ServerUnderTest, table: &mut ResultTable) -> anyhow::Result<()> {
    // The connection is closed again, so that the server has no clients during the measurement.
    subject
        .target
        .connect()
        .await?
        .send(&EncodedRequest::get("/readyz"))
        .await?;

    // Two builds are idle at the same time.
    subject.turn.leave();
    tokio::time::sleep(if subject.quick { QUICK } else { SETTLE }).await;
    table.memory("idle_rss", &subject.pids)?;
    let meter = CpuMeter::start(&subject.pids)?;
    tokio::time::sleep(if subject.quick { QUICK } else { WATCHED }).await;
    let reading = meter.read()?;

    table.value(
        "idle_cpu",
        reading.cpu_ms / reading.wall.as_secs_f64() / 10.0,
        "%",
    );

    Ok(())
}
