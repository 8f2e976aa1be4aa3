//! Counts what has strained this server in the last half minute, for `kontiki status`. The other counters never decrease, so
//! a single report cannot tell from them whether something still happens.

use json_tree::json;
use schema::Tree;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

use parking_lot::Mutex;

const PERIOD: Duration = Duration::from_secs(10);
/// Number of periods that are counted, including the incomplete one.
const PERIODS: usize = 4;
/// Number of keys in a period. Clients choose them.
const KEYS_MAX: usize = 512;
const KEY_CHARS_MAX: usize = 253;
/// Number of keys in a report.
const REPORTED_MAX: usize = 10;

/// The events of one kind by their keys, which consist of names.
pub(crate) struct RecentCounts {
    began: Instant,
    periods: Mutex<[CountPeriod; PERIODS]>,
}

#[derive(Default)]
struct CountPeriod {
    number: u64,
    counts: BTreeMap<Vec<String>, u32>,
}

impl Default for RecentCounts {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            periods: Mutex::default(),
        }
    }
}

impl RecentCounts {
    pub(crate) fn count(&self, key: &[&str]) {
        let key: Vec<String> = key
            .iter()
            .map(|name| name[..name.floor_char_boundary(KEY_CHARS_MAX)].to_owned())
            .collect();

        let number = self.number();
        let mut periods = self.periods.lock();
        let period = &mut periods[(number % PERIODS as u64) as usize];

        if period.number != number {
            *period = CountPeriod {
                number,
                counts: BTreeMap::new(),
            };
        }

        if period.counts.len() < KEYS_MAX || period.counts.contains_key(&key) {
            *period.counts.entry(key).or_default() += 1;
            return;
        }

        // Each key loses one event, so that the frequent ones stay.
        period.counts.retain(|_, count| {
            *count -= 1;
            *count > 0
        });
    }

    /// The most frequent keys with their counts.
    pub(crate) fn report(&self) -> Tree {
        let number = self.number();
        let mut sums = BTreeMap::<Vec<String>, u32>::new();
        let periods = self.periods.lock();

        for period in periods
            .iter()
            .filter(|period| period.number + PERIODS as u64 > number)
        {
            for (key, count) in &period.counts {
                *sums.entry(key.clone()).or_default() += count;
            }
        }

        drop(periods);
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_key(|(_, count)| std::cmp::Reverse(*count));

        sums.into_iter()
            .take(REPORTED_MAX)
            .map(|(key, count)| json!({"key": key, "count": count}))
            .collect()
    }

    fn number(&self) -> u64 {
        self.began.elapsed().as_secs() / PERIOD.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_frequent_key_outlasts_rare_ones_and_expires() {
        let recent = RecentCounts::default();

        for number in 0..4 * KEYS_MAX {
            recent.count(&["busy"]);
            recent.count(&[&number.to_string()]);
        }

        tokio::time::advance(3 * PERIOD).await;
        assert_eq!(recent.report()[0]["key"][0], "busy");
        assert!(recent.report()[0]["count"].as_u64() > Some(3 * KEYS_MAX as u64));
        tokio::time::advance(PERIOD).await;
        assert_eq!(recent.report(), json!([]));
    }
}
