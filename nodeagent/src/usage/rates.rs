//! The recent CPU usage of cgroups. The kernel only counts CPU time, so a usage needs two readings.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The last reading of each cgroup, by path. There are as many entries as cgroups at the last reading.
#[derive(Debug, Default)]
pub struct Rates(Mutex<BTreeMap<String, Reading>>);

#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    /// CPU time in nanoseconds.
    total: u64,
    /// Nanoseconds of CPU time per second since the reading before.
    rate: Option<u64>,
}

impl Rates {
    /// Replaces the readings. `times` has the path and the CPU time of every cgroup.
    pub fn update(&self, times: impl IntoIterator<Item = (String, u64)>, now: Instant) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let next = times.into_iter().map(|(path, total)| {
            let before = known.get(&path);
            let rate = before.and_then(|before| rate(before, total, now));
            (path, Reading { at: now, total, rate })
        });
        *known = next.collect();
    }

    /// The usage of a cgroup in nanoseconds per second; `None` before its second reading.
    pub fn of(&self, path: &str) -> Option<u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(path).and_then(|reading| reading.rate)
    }
}

fn rate(before: &Reading, total: u64, now: Instant) -> Option<u64> {
    let passed = now.duration_since(before.at).as_nanos();
    let used = u128::from(total.checked_sub(before.total)?);
    u64::try_from((used * 1_000_000_000).checked_div(passed)?).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_rate_needs_two_readings() {
        let (rates, start) = (Rates::default(), Instant::now());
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
}
