//! The recent CPU usage of cgroups. The kernel only counts CPU time, so a usage needs two readings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::WINDOW_MIN;
use super::sandboxed::SandboxedUsage;

/// The readings that are kept between two requests.
#[derive(Debug, Default)]
pub struct CpuRates {
    /// The last reading of each cgroup, by path. There are as many entries as cgroups at the last reading.
    cgroups: Mutex<BTreeMap<String, CpuReading>>,
    /// Those of the containers that no cgroup counts.
    pub sandboxed: Arc<SandboxedUsage>,
}

/// How long the pods are measured after the last request. Autoscalers ask every 15 seconds.
const DEMAND_LASTS: Duration = Duration::from_mins(10);

/// The first and the last of the recent requests for the usage of pods.
#[derive(Debug, Default)]
pub struct RecentUsageRequests(Mutex<Option<(Instant, Instant)>>);

impl RecentUsageRequests {
    /// Notes a request. Returns how long it has to wait between two readings, unless earlier requests have caused them.
    pub fn note(&self, now: Instant) -> Option<Duration> {
        let mut requests = self.0.lock();

        let first = requests
            .filter(|(_, last)| now - *last < DEMAND_LASTS)
            .map_or(now, |(first, _)| first);

        *requests = Some((first, now));
        (now - first < 2 * WINDOW_MIN).then_some(WINDOW_MIN)
    }

    pub fn lasts(&self, now: Instant) -> bool {
        self.0.lock().is_some_and(|(_, last)| now - last < DEMAND_LASTS)
    }
}

#[derive(Debug, Clone, Copy)]
struct CpuReading {
    at: Instant,
    /// CPU time in nanoseconds.
    total: u64,
    /// Nanoseconds of CPU time per second since the reading before.
    rate: Option<u64>,
}

impl CpuRates {
    /// Replaces the readings. `times` has the path and the CPU time of every cgroup.
    pub fn update(&self, times: impl IntoIterator<Item = (String, u64)>, now: Instant) {
        let mut known = self.cgroups.lock();

        let next = times.into_iter().map(|(path, total)| {
            let before = known.get(&path);

            if let Some(before) = before.filter(|before| now - before.at < WINDOW_MIN / 2) {
                return (path, *before);
            }

            let rate = before.and_then(|before| rate(before, total, now));
            (path, CpuReading { at: now, total, rate })
        });

        *known = next.collect();
    }

    /// The usage of a cgroup in nanoseconds per second; `None` before its second reading.
    pub fn of(&self, path: &str) -> Option<u64> {
        self.cgroups.lock().get(path).and_then(|reading| reading.rate)
    }
}

fn rate(before: &CpuReading, total: u64, now: Instant) -> Option<u64> {
    let passed = now.duration_since(before.at).as_nanos();
    let used = u128::from(total.checked_sub(before.total)?);
    u64::try_from((used * 1_000_000_000).checked_div(passed)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_readings() {
        let rates = CpuRates::default();
        let start = Instant::now();

        let read = |seconds, times: &[(&str, u64)]| {
            let times = times.iter().map(|(path, total)| ((*path).to_owned(), *total));
            rates.update(times, start + Duration::from_secs(seconds));
        };

        read(0, &[("/a", 5_000_000_000), ("/b", 1)]);
        assert_eq!(rates.of("/a"), None);
        read(10, &[("/a", 10_000_000_000)]);
        assert_eq!((rates.of("/a"), rates.of("/b")), (Some(500_000_000), None));
        read(20, &[("/a", 0)]);
        assert_eq!(rates.of("/a"), None, "the cgroup was created anew");
    }

    #[test]
    fn only_the_first_requests_after_a_pause_wait_for_their_readings() {
        let demand = RecentUsageRequests::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(!demand.lasts(start));

        assert_eq!(
            [0, 0, 15, 600, 1200].map(|seconds| demand.note(at(seconds)).is_some()),
            [true, true, false, false, true]
        );

        assert_eq!(
            [1799, 1800].map(|seconds| demand.lasts(at(seconds))),
            [true, false]
        );
    }
}
