//! CPU and memory of the containers that run inside a kernel of their own, as with gVisor. The host charges all of it to the
//! sandbox, so the cgroup of such a container is empty or missing, and only the runtime knows its share.
//!
//! The runtime starts a program for each answer. Unlike the kubelet, the agent therefore asks only about these containers, and
//! only for a request.
//!
//! Upstream: `pkg/kubelet/stats`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use prost::Message;
use proto::cri::UInt64Value;
use tonic::transport::Channel;

use super::WINDOW_MIN;
use super::cgroup::MemoryStats;
use crate::grpc;

/// How long a request waits for the runtime. The API server leaves out a node after five seconds. Later answers serve the next
/// request.
const WAIT_MAX: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of containers about which the runtime is asked at the same time.
const CALLS_MAX: usize = 8;
/// An older reading would give an average instead of the recent CPU usage.
const WINDOW_MAX: Duration = Duration::from_secs(60);

/// The last answers of the runtime.
#[derive(Debug, Default)]
pub struct SandboxedUsage {
    /// By the id of the container. There are at most as many as running containers at the last request.
    readings: Mutex<BTreeMap<String, SandboxedReading>>,
    last_round: Mutex<Option<RoundOfCalls>>,
}

/// Ends with the round, and returns that moment.
type RoundOfCalls = Shared<BoxFuture<'static, Instant>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct SandboxedReading {
    at: Instant,
    /// Nanoseconds.
    pub(super) cpu_time: u64,
    pub(super) nano_cores: Option<u64>,
    pub(super) memory: MemoryStats,
}

/// The parts of CRI's `ContainerStatsResponse` that are read.
#[derive(Clone, PartialEq, Message)]
struct ContainerStatsResponse {
    #[prost(message, optional, tag = "1")]
    stats: Option<ContainerStats>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerStats {
    #[prost(message, optional, tag = "2")]
    cpu: Option<CpuUsage>,
    #[prost(message, optional, tag = "3")]
    memory: Option<MemoryUsage>,
}

#[derive(Clone, PartialEq, Message)]
struct CpuUsage {
    #[prost(message, optional, tag = "2")]
    usage_core_nano_seconds: Option<UInt64Value>,
}

#[derive(Clone, PartialEq, Message)]
struct MemoryUsage {
    #[prost(message, optional, tag = "2")]
    working_set_bytes: Option<UInt64Value>,
    #[prost(message, optional, tag = "4")]
    usage_bytes: Option<UInt64Value>,
    #[prost(message, optional, tag = "5")]
    rss_bytes: Option<UInt64Value>,
}

impl SandboxedUsage {
    /// Brings the readings up to date. `ids` are the running containers that no cgroup counts.
    pub async fn refresh(self: &Arc<Self>, runtime_endpoint: &str, ids: Vec<String>) {
        self.readings.lock().retain(|id, _| ids.contains(id));

        if ids.is_empty() {
            return;
        }

        let socket = runtime_endpoint
            .strip_prefix("unix://")
            .unwrap_or(runtime_endpoint);
        let channel = grpc::unix(Path::new(socket).into());

        let _ = tokio::time::timeout(WAIT_MAX, self.current_round(channel, ids)).await;
    }

    /// What the runtime has reported about a container.
    pub(super) fn of(&self, id: &str) -> Option<SandboxedReading> {
        self.readings.lock().get(id).copied()
    }

    /// Starts a round, unless one is under way or has just ended.
    fn current_round(self: &Arc<Self>, channel: Channel, ids: Vec<String>) -> RoundOfCalls {
        let mut last_round = self.last_round.lock();

        if let Some(round) = last_round.as_ref() {
            let ended = round.clone().now_or_never();

            if ended.is_none_or(|ended| ended.elapsed() < WINDOW_MIN) {
                return round.clone();
            }
        }

        let usage = Arc::clone(self);

        let running = tasks::spawn(async move {
            usage.run_round(&channel, ids).await;
            Instant::now()
        });

        let round = running.map(|ended| ended.unwrap_or_else(|_| Instant::now()));
        last_round.insert(round.boxed().shared()).clone()
    }

    async fn run_round(&self, channel: &Channel, ids: Vec<String>) {
        self.read_all(channel, ids).await;
        let without_rate = self.without_rate();

        if !without_rate.is_empty() {
            tokio::time::sleep(WINDOW_MIN).await;
            self.read_all(channel, without_rate).await;
        }
    }

    async fn read_all(&self, channel: &Channel, ids: Vec<String>) {
        let read = |id: String| async move {
            let stats = ask(channel.clone(), &id).await;
            self.record(id, stats, Instant::now());
        };

        futures::stream::iter(ids)
            .for_each_concurrent(CALLS_MAX, read)
            .await;
    }

    /// A container without an answer loses its reading, which would otherwise pass for a new one.
    fn record(&self, id: String, stats: Option<ContainerStats>, now: Instant) {
        let mut readings = self.readings.lock();
        let before = readings
            .remove(&id)
            .filter(|before| now - before.at <= WINDOW_MAX);

        if let Some(reading) = stats.and_then(|stats| SandboxedReading::after(before, &stats, now)) {
            readings.insert(id, reading);
        }
    }

    fn without_rate(&self) -> Vec<String> {
        let readings = self.readings.lock();
        let first = readings
            .iter()
            .filter(|(_, reading)| reading.nano_cores.is_none());

        first.map(|(id, _)| id.clone()).collect()
    }
}

impl SandboxedReading {
    /// `None` if the container has ended, for which the runtime reports only its disk.
    fn after(before: Option<Self>, stats: &ContainerStats, now: Instant) -> Option<Self> {
        let number = |field: Option<UInt64Value>| field.map_or(0, |field| field.value);
        let cpu_time = number(stats.cpu.as_ref()?.usage_core_nano_seconds);
        let reported = stats.memory.as_ref()?;

        let memory = MemoryStats {
            used: number(reported.usage_bytes),
            working_set: number(reported.working_set_bytes),
            rss: number(reported.rss_bytes),
            ..MemoryStats::default()
        };

        let rate = |before: Self| {
            let used = u128::from(cpu_time.saturating_sub(before.cpu_time));
            u64::try_from((used * 1_000_000_000).checked_div((now - before.at).as_nanos())?).ok()
        };

        Some(Self {
            at: now,
            cpu_time,
            nano_cores: before.and_then(rate),
            memory,
        })
    }
}

async fn ask(channel: Channel, id: &str) -> Option<ContainerStats> {
    // The id is the first field of the request, as in protobuf's wrapper of a string.
    let request = id.to_owned().encode_to_vec();
    let method = "/runtime.v1.RuntimeService/ContainerStats";
    let answer = grpc::unary(channel, method, request, CALL_TIMEOUT).await;

    match answer.and_then(grpc::decode::<ContainerStatsResponse>) {
        Ok(response) => response.stats,
        Err(error) => {
            tracing::debug!(%error, id, "failed to read the usage of a container from the runtime");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::super::fixture::{CgroupFixture, pod};
    use super::super::measure::UsageSource;
    use super::super::rates::CpuRates;
    use super::*;
    use crate::cgroups::CgroupDriver;

    const OF_CONTAINER: &str = "/kubepods/besteffort/podu/id-a";

    fn stats(cpu_seconds: u64) -> ContainerStats {
        let number = |value| Some(UInt64Value { value });

        ContainerStats {
            cpu: Some(CpuUsage {
                usage_core_nano_seconds: number(cpu_seconds * 1_000_000_000),
            }),
            memory: Some(MemoryUsage {
                working_set_bytes: number(7000),
                ..MemoryUsage::default()
            }),
        }
    }

    /// The containers of gVisor had no usage in `kubectl top` and for autoscalers.
    #[test]
    fn a_container_whose_cgroup_counts_nothing_has_the_usage_that_the_runtime_reports() {
        let fixture = CgroupFixture::new(CgroupDriver::Cgroupfs);
        let pods = [pod()];
        let rates = CpuRates::default();
        let start = Instant::now();

        let source = UsageSource {
            cgroups: &fixture.cgroups,
            pods: &pods,
            rates: &rates,
        };

        let shown_after = |seconds, stats| {
            let now = start + Duration::from_secs(seconds);
            rates.sandboxed.record("id-a".to_owned(), stats, now);

            let sample = source.read(Timestamp::UNIX_EPOCH);
            let (_, usage) = &sample.pods[0].containers[0];
            (usage.nano_cores, usage.memory.map(|memory| memory.working_set))
        };

        assert_eq!(source.uncounted(), ["id-a"], "the cgroup is missing");
        fixture.add(OF_CONTAINER, 0, 0);
        assert_eq!(source.uncounted(), ["id-a"], "the cgroup is empty");

        assert_eq!(shown_after(0, Some(stats(1))), (None, Some(7000)));
        assert_eq!(shown_after(10, Some(stats(6))), (Some(500_000_000), Some(7000)));
        assert_eq!(shown_after(600, Some(stats(9))), (None, Some(7000)));
        assert_eq!(shown_after(610, None), (None, Some(0)));

        fixture.add(OF_CONTAINER, 1, 1000);
        assert_eq!(source.uncounted(), Vec::<String>::new());
    }
}
