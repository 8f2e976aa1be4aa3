//! Decides whether a disk has little space, and whether it is filling up. Servers and nodes use the same limits.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The interval of the samples for the trend.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// An hour, and some more.
const SAMPLES_MAX: usize = 370;
/// A disk is filling up if it has lost space in each of this many periods in a row. One burst falls into two at most.
const PERIODS: u64 = 4;
/// The length of a period in seconds, and how far such a trend is extended into the future.
const TRENDS: [(u64, u64); 3] = [(10, 5 * 60), (3 * 60, 3 * 3600), (15 * 60, 24 * 3600)];
/// A large disk has enough space with this much, even if it is a small share.
const AMPLE_BYTES: u64 = 5 << 30;
const FREE_PERCENT_MIN: u64 = 10;
const FREE_INODES_PERCENT_MIN: u64 = 5;

/// The free bytes and inodes of a device, oldest first.
#[derive(Default)]
pub struct FreeSpaceTrend {
    device: u64,
    free: VecDeque<(Instant, [u64; 2])>,
}

impl FreeSpaceTrend {
    /// Keeps a sample of the free bytes and inodes if one is due. Returns the seconds until either are used up, if they decline
    /// steadily.
    pub fn extend(&mut self, device: u64, present: [u64; 2], now: Instant) -> Option<u64> {
        if std::mem::replace(&mut self.device, device) != device {
            self.free.clear();
        }

        let trend = |index: usize| {
            let past = self
                .free
                .iter()
                .rev()
                .map(|(time, free)| (now.duration_since(*time).as_secs(), free[index]));

            full_in(
                &std::iter::once((0, present[index]))
                    .chain(past)
                    .collect::<Vec<_>>(),
            )
        };

        let seconds = [trend(0), trend(1)].into_iter().flatten().min();

        // The timer of the samples is not exact.
        if self
            .free
            .back()
            .is_none_or(|(time, _)| now.duration_since(*time) >= SAMPLE_EVERY * 9 / 10)
        {
            self.free.push_back((now, present));
        }

        if self.free.len() > SAMPLES_MAX {
            self.free.pop_front();
        }

        seconds
    }
}

/// Whether a disk is short of space.
pub fn lacks_bytes(free: u64, total: u64) -> bool {
    free < AMPLE_BYTES && is_below(free, total, FREE_PERCENT_MIN)
}

/// Whether a disk is short of inodes.
pub fn lacks_inodes(free: u64, total: u64) -> bool {
    is_below(free, total, FREE_INODES_PERCENT_MIN)
}

fn is_below(free: u64, total: u64, percent: u64) -> bool {
    free.saturating_mul(100) < total.saturating_mul(percent)
}

/// The seconds until nothing is left at the slowest rate of the last periods. `samples` has ages and amounts, newest first.
fn full_in(samples: &[(u64, u64)]) -> Option<u64> {
    let (_, present) = *samples.first()?;

    let within = |&(period, horizon): &(u64, u64)| {
        let mut later = samples[0];
        let mut seconds = 0;

        for _ in 0..PERIODS {
            let earlier = *samples
                .iter()
                .find(|(age, _)| *age >= later.0 + period * 9 / 10)?;

            let lost = earlier.1.checked_sub(later.1)?;
            seconds = seconds.max(present.saturating_mul(earlier.0 - later.0).checked_div(lost)?);
            later = earlier;
        }

        (seconds <= horizon).then_some(seconds)
    };

    TRENDS.iter().filter_map(within).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The trend after some seconds, if the free space is a function of the second.
    fn trend(seconds: u64, free: impl Fn(u64) -> u64) -> Option<u64> {
        let mut trend = FreeSpaceTrend::default();
        let began = Instant::now();
        let mut last = None;

        for second in (0..=seconds).step_by(5) {
            last = trend.extend(0, [free(second), 0], began + Duration::from_secs(second));
        }

        assert!(trend.free.len() <= SAMPLES_MAX);
        last
    }

    #[test]
    fn only_a_steady_decline_is_a_trend() {
        assert_eq!(trend(40, |second| 1000 - 10 * second), Some(60));

        assert_eq!(
            trend(30, |second| 1000 - 10 * second),
            None,
            "the server is young"
        );

        assert_eq!(trend(720, |second| 7920 - second), Some(2 * 3600));
        assert_eq!(trend(7200, |second| 79_200 - second), Some(20 * 3600));

        assert_eq!(
            trend(7200, |second| 200_000 - second),
            None,
            "more than a day is left"
        );

        for burst in (0..7200).step_by(45) {
            let free = |second: u64| 10_000_000 - second - 600_000 * second.saturating_sub(burst).min(15);
            assert_eq!(trend(7200, free), None, "one burst at {burst}");
        }

        assert_eq!(
            trend(725, |second| if second > 720 { 7920 } else { 7920 - second }),
            None,
            "files were deleted"
        );

        assert_eq!(
            trend(7200, |second| 1000 - second % 300),
            None,
            "the space returns regularly"
        );
    }
}
