//! Closed loops: each client sends its next request after it has read the answer to the previous one.

use std::time::{Duration, Instant};

use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use ::tests::meter::{CpuMeter, MeterReading};

/// The result of a load.
#[derive(Debug)]
pub struct LoadResult {
    /// CPU time of the server and elapsed time.
    pub reading: MeterReading,
    /// Delays of all requests, sorted.
    pub delays: Vec<Duration>,
    /// Total length of all answers.
    pub bytes: usize,
}

/// Sends the calls over `clients` connections, which are open before the measurement begins.
pub async fn closed_loop(
    target: &LoadTarget,
    pids: &[u32],
    clients: usize,
    calls: Vec<EncodedRequest>,
) -> anyhow::Result<LoadResult> {
    let mut connections = LoadClients::connect(target, clients).await?;
    let meter = CpuMeter::start(pids)?;
    connections.send(calls).await?;
    Ok(connections.outcome(meter.read()?))
}

/// Open connections, and what they have received so far.
pub struct LoadClients {
    connections: Vec<LoadConnection>,
    delays: Vec<Duration>,
    bytes: usize,
}

impl LoadClients {
    /// Opens `count` connections and uses each of them once.
    pub async fn connect(target: &LoadTarget, count: usize) -> anyhow::Result<Self> {
        let mut connections = Vec::with_capacity(count);

        for _ in 0..count {
            let mut connection = target.connect().await?;
            connection.send(&EncodedRequest::get("/version")).await?;
            connections.push(connection);
        }

        Ok(Self {
            connections,
            delays: Vec::new(),
            bytes: 0,
        })
    }

    /// Deals the calls out to the connections and waits for all answers.
    pub async fn send(&mut self, calls: Vec<EncodedRequest>) -> anyhow::Result<()> {
        let mut shares = vec![Vec::new(); self.connections.len()];

        for (index, call) in calls.into_iter().enumerate() {
            shares[index % self.connections.len()].push(call);
        }

        let mut tasks = tokio::task::JoinSet::new();

        for (mut connection, calls) in self.connections.iter().cloned().zip(shares) {
            tasks.spawn(async move {
                let mut delays = Vec::with_capacity(calls.len());
                let mut bytes = 0;

                for call in &calls {
                    let sent = Instant::now();
                    bytes += connection.send(call).await?.bytes;
                    delays.push(sent.elapsed());
                }

                anyhow::Ok((delays, bytes))
            });
        }

        while let Some(done) = tasks.join_next().await {
            let (delays, bytes) = done??;
            self.delays.extend(delays);
            self.bytes += bytes;
        }

        Ok(())
    }

    /// Closes the connections and returns the result of all calls.
    pub fn outcome(mut self, reading: MeterReading) -> LoadResult {
        self.delays.sort_unstable();

        LoadResult {
            reading,
            delays: self.delays,
            bytes: self.bytes,
        }
    }
}

/// The delay that `percent` of the requests stay below, from sorted delays.
pub fn percentile(sorted: &[Duration], percent: usize) -> Duration {
    let index = (sorted.len() * percent / 100).min(sorted.len().saturating_sub(1));
    sorted.get(index).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_a_hundred() {
        let sorted: Vec<Duration> = (1..=100).map(Duration::from_millis).collect();
        assert_eq!(percentile(&sorted, 50), Duration::from_millis(51));
        assert_eq!(percentile(&sorted, 99), Duration::from_millis(100));
        assert_eq!(percentile(&[], 99), Duration::ZERO);
    }
}
