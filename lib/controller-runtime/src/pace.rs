//! Combines the writes of a summary, such as a status or a list of endpoints, while the pods behind it change quickly.
//!
//! The first writes of a key never wait. During a burst, the pause between two writes grows with the number of pods, as their cost
//! does.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::metadata::ObjectKey;

/// Writes that follow each other without a pause. The replacement of one pod causes three.
const BURST: u32 = 3;
const PAUSE_A_POD: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The recent writes of one controller.
#[derive(Debug, Default)]
pub struct WritePacer(Mutex<BTreeMap<ObjectKey, PacedWrites>>);

#[derive(Debug)]
struct PacedWrites {
    /// When the writes so far would have ended if each had paused.
    paced_until: Instant,
    next: Instant,
    is_urgent: bool,
}

impl WritePacer {
    /// The time for which the next write should wait, if any.
    pub fn pause(&self, key: &ObjectKey) -> Option<Duration> {
        let mut all = self.lock();
        let writes = all.get_mut(key)?;
        let is_urgent = std::mem::take(&mut writes.is_urgent);

        Some(writes.next.saturating_duration_since(Instant::now()))
            .filter(|pause| !is_urgent && !pause.is_zero())
    }

    /// Records the write of a summary of this many pods.
    pub fn wrote(&self, key: &ObjectKey, pods: usize) {
        let now = Instant::now();
        let mut all = self.lock();
        let pause = (PAUSE_A_POD * u32::try_from(pods).unwrap_or(u32::MAX)).min(PAUSE_MAX);

        let writes = all.entry(key.clone()).or_insert(PacedWrites {
            paced_until: now,
            next: now,
            is_urgent: false,
        });

        let ahead = (writes.paced_until.saturating_duration_since(now) + pause).min(pause * BURST);
        writes.paced_until = now + ahead;
        writes.next = now + ahead.saturating_sub(pause * (BURST - 1));
    }

    /// Lets the next write pass, also if another one is under way.
    pub fn hurry(&self, key: &ObjectKey) {
        if let Some(writes) = self.lock().get_mut(key) {
            writes.is_urgent = true;
        }
    }

    /// Drops what is kept for a deleted object.
    pub fn forget(&self, key: &ObjectKey) {
        self.lock().remove(key);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, PacedWrites>> {
        self.0.lock()
    }
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn only_a_burst_waits() {
    let pace = WritePacer::default();
    let key = ObjectKey::new("a", "b");

    let write = async |pods| {
        let pause = pace.pause(&key).unwrap_or_default();
        tokio::time::advance(pause).await;
        pace.wrote(&key, pods);
        pause.as_millis()
    };

    for (pods, pauses) in [(25, [0, 0, 0, 100, 100]), (9000, [0, 0, 0, 1000, 1000])] {
        for pause in pauses {
            assert_eq!(write(pods).await, pause);
        }

        pace.hurry(&key);
        assert_eq!([write(pods).await, write(pods).await], [0, pauses[4]]);
        tokio::time::advance(PAUSE_MAX * BURST).await;
    }
}
