//! The volumes that are due, and the order in which one server backs them up. Namespaces take turns.
//!
//! In one common queue, a namespace with many or large volumes would delay the backups of all others. Each namespace
//! therefore has its own queue, and none may take all places of the server. Small volumes may start beside backups that have
//! run for a long time, which would otherwise hold their places until they end.

use std::time::Duration;

use api_objects::ids::VolumeName;
use controller_runtime::fair_queue::FairQueue;

/// Backups at a time. Each holds some tens of MiB in the server.
const RUNNING_MAX: usize = 4;
/// A node executes two at a time.
const OF_NODE_MAX: usize = 2;
/// The large volumes of one namespace leave a place to the others, in the server and on each node.
const OF_NAMESPACE_MAX: usize = RUNNING_MAX - 1;
/// A backup that has run for this long no longer keeps the small volumes waiting. Their node has a turn for them.
const LONG: Duration = Duration::from_secs(15);
/// A volume is small if its last backup had at most this many bytes, or if it has none.
const SMALL_BYTES_MAX: u64 = 1 << 30;
/// The limit for all backups together, in case many volumes were taken for small.
const WITH_LONG_MAX: usize = 3 * RUNNING_MAX;

/// A volume that needs a backup, with the facts that decide when it may begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DueVolume {
    pub(super) volume: VolumeName,
    pub(super) namespace: String,
    pub(super) hostname: String,
    /// The size of its last backup, or 0.
    pub(super) last_bytes: u64,
}

/// The caller adds each volume at most once.
#[derive(Default)]
pub(super) struct BackupQueue {
    waiting: FairQueue<DueVolume>,
}

impl BackupQueue {
    pub(super) fn push(&mut self, due: DueVolume) {
        self.waiting.push_for(due.namespace.as_str().into(), due);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.count() == 0
    }

    /// Takes the next volume that may begin beside the running ones, which come with their age.
    pub(super) fn pop(&mut self, running: &[(&DueVolume, Duration)]) -> Option<DueVolume> {
        let all: Vec<_> = running.iter().map(|(due, _)| *due).collect();

        let short: Vec<_> = running
            .iter()
            .filter(|(_, age)| *age < LONG)
            .map(|(due, _)| *due)
            .collect();

        // The last places are left to namespaces that have few.
        let may_pass = |due: &DueVolume| {
            let own = all.iter().filter(|one| one.namespace == due.namespace).count();
            due.last_bytes <= SMALL_BYTES_MAX && own < WITH_LONG_MAX / 2
        };

        self.pop_beside(&all, |_| true).or_else(|| {
            (short.len() < all.len() && all.len() < WITH_LONG_MAX)
                .then(|| self.pop_beside(&short, may_pass))?
        })
    }

    fn pop_beside(
        &mut self,
        running: &[&DueVolume],
        is_eligible: impl Fn(&DueVolume) -> bool,
    ) -> Option<DueVolume> {
        if running.len() >= RUNNING_MAX {
            return None;
        }

        let has_room = |namespace: &str| {
            running.iter().filter(|one| one.namespace == namespace).count() < OF_NAMESPACE_MAX
        };

        let fits = |due: &DueVolume| {
            let mut beside = running.iter().filter(|one| one.hostname == due.hostname);

            is_eligible(due)
                && beside.clone().count() < OF_NODE_MAX
                && beside.all(|one| one.namespace != due.namespace)
        };

        self.waiting
            .pop_chosen(|namespace, waiting| has_room(namespace).then(|| waiting.iter().position(fits))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A volume is named by its namespace and its node. That of a large one ends with a plus.
    fn queue(volumes: &str) -> BackupQueue {
        let mut queue = BackupQueue::default();

        for volume in volumes.split(' ') {
            queue.push(DueVolume {
                volume: VolumeName::new(volume),
                namespace: volume[..1].into(),
                hostname: volume[1..2].into(),
                last_bytes: if volume.ends_with('+') { u64::MAX } else { 0 },
            });
        }

        queue
    }

    fn names(volumes: impl IntoIterator<Item = DueVolume>) -> String {
        volumes
            .into_iter()
            .map(|due| due.volume.to_string())
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn namespaces_take_turns() {
        let mut queue = queue("a1 a2 a3 b1 c1 c2");
        assert_eq!(names(std::iter::from_fn(|| queue.pop(&[]))), "a1 b1 c1 a2 c2 a3");
        assert!(queue.is_empty());
    }

    #[test]
    fn no_namespace_takes_all_places_of_a_server_or_a_node() {
        for (waiting, expected) in [
            ("a1 a1 a1", "a1"),
            ("a1 a2 a3 a4", "a1 a2 a3"),
            ("a1 b1 c1 c2", "a1 b1 c2"),
            ("a1 b2 c3 d4 e5", "a1 b2 c3 d4"),
        ] {
            let mut queue = queue(waiting);
            let mut running = Vec::new();

            while let Some(due) = queue.pop(
                &running
                    .iter()
                    .map(|due| (due, Duration::ZERO))
                    .collect::<Vec<_>>(),
            ) {
                running.push(due);
            }

            assert_eq!(names(running), expected);
        }
    }

    #[test]
    fn small_volumes_pass_long_backups_within_a_bound() {
        for (waiting, expected) in [
            ("a1+ b1+ c1+ a1 c1", "a1+ b1+ c1 a1"),
            ("a1 a1 a1 a1 a1 a1 a1 a1", "a1 a1 a1 a1 a1 a1"),
        ] {
            let mut queue = queue(waiting);
            let mut running = Vec::new();

            while let Some(due) = queue.pop(&running.iter().map(|due| (due, LONG)).collect::<Vec<_>>()) {
                running.push(due);
            }

            assert_eq!(names(running), expected);
        }
    }
}
