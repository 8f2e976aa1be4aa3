//! The pauses between replacements of failed pods on a node, which grow if the pods fail again soon.

use std::collections::BTreeMap;

use controller_runtime::ObjectMetadata;
use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, MutexGuard};

const FIRST: SignedDuration = SignedDuration::from_secs(1);
const MAX: SignedDuration = SignedDuration::from_mins(15);

#[derive(Debug, Clone, Copy)]
struct ReplacementPause {
    since: Timestamp,
    length: SignedDuration,
}

/// The uid and the generation of a DaemonSet, and the name of a node. A corrected set does not wait for the pauses that
/// its earlier pods caused.
type SetOnNode = (String, i64, String);

#[derive(Debug, Default)]
pub(super) struct FailureBackoff(Mutex<BTreeMap<SetOnNode, ReplacementPause>>);

impl FailureBackoff {
    /// The end of the pause on a node.
    pub(super) fn end(&self, set: &ObjectMetadata, node: &str) -> Option<Timestamp> {
        let pauses = self.lock();
        let pause = pauses.get(&(set.uid.clone(), set.generation, node.to_owned()))?;
        pause.since.checked_add(pause.length).ok()
    }

    /// Begins a pause after a failed pod was deleted.
    pub(super) fn begin(&self, set: &ObjectMetadata, node: &str, now: Timestamp) {
        let mut pauses = self.lock();
        pauses.retain(|_, pause| now.duration_since(pause.since) <= MAX * 2);

        let next = ReplacementPause {
            since: now,
            length: FIRST,
        };

        pauses
            .entry((set.uid.clone(), set.generation, node.to_owned()))
            .and_modify(|pause| {
                *pause = ReplacementPause {
                    since: now,
                    length: (pause.length * 2).min(MAX),
                }
            })
            .or_insert(next);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SetOnNode, ReplacementPause>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_the_pods_have_run_for_long() {
        let pauses = FailureBackoff::default();
        let set = ObjectMetadata::default();
        let at = |second| Timestamp::from_second(second).expect("a time");
        assert_eq!(pauses.end(&set, "node"), None);

        let check = |now: i64, end: i64| {
            pauses.begin(&set, "node", at(now));
            assert_eq!(pauses.end(&set, "node"), Some(at(end)));
        };

        check(100, 101);
        check(102, 104);
        check(110, 114);

        for _ in 0..20 {
            pauses.begin(&set, "node", at(200));
        }

        check(200, 1100);
        check(10_000, 10_001);
        assert_eq!(pauses.end(&set, "other"), None);
        assert_eq!(pauses.end(&ObjectMetadata { generation: 2, ..set }, "node"), None);
    }
}
