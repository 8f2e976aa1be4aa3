//! Kinds of the coordination.k8s.io group, one per file, and the schedule on which leases are renewed.
//!
//! Upstream: `pkg/registry/coordination`, `pkg/apis/coordination`.

mod lease;

use std::time::Duration;

use jiff::Timestamp;

use crate::Strategy;

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&lease::LeaseStrategy]
}

/// Minimum time between two renewals. While the clock is slewed, a timer may fire slightly early, and a
/// second renewal within this time would be useless.
const APART_MIN: Duration = Duration::from_secs(1);

/// Returns the time until a Lease that was renewed at `now` is renewed again. Renewals happen at full
/// multiples of `every`, so that the Leases of one server share one sync of the log and wake their watchers
/// once.
pub fn until_renewal(now: Timestamp, every: Duration) -> Duration {
    let since = now.as_nanosecond().rem_euclid(every.as_nanos() as i128);
    let left = every - Duration::from_nanos(u64::try_from(since).unwrap_or(0));
    if left < APART_MIN { left + every } else { left }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_renewed_at_the_same_times() {
        let at = |text: &str| until_renewal(text.parse().expect("a time"), Duration::from_secs(10));
        assert_eq!(at("2026-01-01T00:00:00Z"), Duration::from_secs(10));

        assert_eq!(
            at("2026-01-01T00:00:00.000000001Z"),
            Duration::from_nanos(9_999_999_999)
        );

        assert_eq!(at("2026-01-01T00:00:12.75Z"), Duration::from_millis(7_250));
        assert_eq!(at("2026-01-01T00:00:19.75Z"), Duration::from_millis(10_250));
        assert_eq!(at("1969-12-31T23:59:59Z"), Duration::from_secs(1));
    }
}
