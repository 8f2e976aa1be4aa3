//! Divides a load into short slices when two builds are compared, so that both meet the same state of the machine.

use std::time::Duration;

use tests::meter::{CpuMeter, MeterReading};

use super::ServerUnderTest;
use crate::client::EncodedRequest;
use crate::load::{LoadClients, LoadResult, closed_loop};

/// Number of slices of a row.
pub(super) const SLICES: usize = 10;

impl ServerUnderTest {
    /// Sends the calls of one row. In a comparison of builds, the CPU time includes the work that follows the answers:
    /// otherwise a build whose controllers fall behind would seem cheaper.
    pub(super) async fn load(
        &self,
        clients: usize,
        calls: Vec<EncodedRequest>,
    ) -> anyhow::Result<LoadResult> {
        if !self.turn.is_shared() {
            return closed_loop(&self.target, &self.pids, clients, calls).await;
        }

        let mut connections = LoadClients::connect(&self.target, clients).await?;
        self.hand_over().await?;
        let meter = CpuMeter::start(&self.pids)?;

        for slice in calls.chunks(calls.len().div_ceil(SLICES)) {
            connections.send(slice.to_vec()).await?;
            self.hand_over().await?;
        }

        Ok(connections.outcome(self.last_reading(&meter).await?))
    }

    /// Lets the other build do its next step, as soon as this server has no work left.
    pub(super) async fn hand_over(&self) -> anyhow::Result<()> {
        const LOOK: Duration = Duration::from_millis(4);
        /// CPU time in ms during a look, below which the server has no work.
        const IDLE: f64 = 0.2;
        /// Number of looks after which the other build goes on all the same.
        const LOOKS_MAX: usize = 2000;

        if !self.turn.is_shared() {
            return Ok(());
        }

        for _ in 0..LOOKS_MAX {
            let meter = CpuMeter::start(&self.pids)?;
            tokio::time::sleep(LOOK).await;

            if meter.read()?.cpu_ms < IDLE {
                break;
            }
        }

        self.turn.pass().await;
        Ok(())
    }

    /// Ends the measurement of a row. In a comparison of builds, it first waits for work that begins after a delay.
    pub(super) async fn last_reading(&self, meter: &CpuMeter<'_>) -> anyhow::Result<MeterReading> {
        if self.turn.is_shared() {
            self.settle().await?;
            self.turn.pass().await;
        }

        meter.read()
    }
}
