//! Decides which volumes the agent must read. Each deleted claim changes the Node object, so reading all open volumes after each
//! change would cost the square of their number.

use std::collections::{BTreeSet, VecDeque};

use api_objects::directories;

use crate::volumes::datasets::deleted::DeletedVolume;

/// The volumes that the Node object lists as unused.
#[derive(Default)]
pub(super) struct UnusedVolumes {
    listed: Vec<String>,
    /// Those that may leave the list. They stay in it until the agent has written the Node, which fails while the controller
    /// keeps adding to it.
    answered: BTreeSet<String>,
}

/// The kept datasets whose volumes are to be read, in turns.
#[derive(Default)]
pub(super) struct VolumeReadQueue {
    /// The datasets whose volumes were seen to be gone. These are read again before their removal.
    gone: BTreeSet<DeletedVolume>,
    waiting: VecDeque<DeletedVolume>,
}

impl UnusedVolumes {
    /// Takes the list of each version of the Node. A volume that has left it needs a new answer if it returns.
    pub(super) fn follow(&mut self, list: &str) {
        let names = list.split(',').filter(|name| directories::is_name(name));
        self.listed = names.map(str::to_owned).collect();

        let listed: BTreeSet<&String> = self.listed.iter().collect();
        self.answered.retain(|name| listed.contains(name));
    }

    /// Drops the answer for a volume that has its data back, although it has never left the list.
    pub(super) fn reopen(&mut self, name: &str) {
        self.answered.remove(name);
    }

    pub(super) fn answer(&mut self, name: String) {
        self.answered.insert(name);
    }

    /// The listed volumes without an answer.
    pub(super) fn open(&self) -> Vec<String> {
        let open = self.listed.iter().filter(|name| !self.answered.contains(*name));
        open.cloned().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }
}

impl VolumeReadQueue {
    /// Queues the datasets that are due for removal, or whose volumes may still exist. Returns how many wait.
    pub(super) fn refill(&mut self, all: &[DeletedVolume], is_due: impl Fn(&DeletedVolume) -> bool) -> usize {
        let kept: BTreeSet<_> = all.iter().collect();
        self.gone.retain(|deleted| kept.contains(deleted));

        let is_wanted = |deleted: &&DeletedVolume| is_due(deleted) || !self.gone.contains(*deleted);
        let mut wanted: BTreeSet<_> = all.iter().filter(is_wanted).collect();

        self.waiting.retain(|deleted| wanted.remove(deleted));
        self.waiting.extend(wanted.into_iter().cloned());
        self.waiting.len()
    }

    /// The caller stops at the first volume that is still being deleted, because the others are mostly in the same state. That
    /// one gets the last place with the next [`Self::refill`], so it cannot hold up the others.
    pub(super) fn pop(&mut self) -> Option<DeletedVolume> {
        self.waiting.pop_front()
    }

    pub(super) fn note_gone(&mut self, deleted: DeletedVolume) {
        self.gone.insert(deleted);
    }
}

#[cfg(test)]
mod tests {
    use api_objects::datasets::Dataset;

    use super::*;

    fn deleted(name: &str) -> DeletedVolume {
        DeletedVolume {
            since: 1,
            place: Dataset::parse(name).unwrap(),
            owner: Some("a".to_owned()),
        }
    }

    /// The reads for the deletion of some claims in the worst order: the agent looks after each step of the controller, which
    /// first lists all volumes, and then deletes the newest first.
    fn reads_for(claims: usize) -> usize {
        let names: Vec<String> = (0..claims).map(|number| format!("pvc-{number:04}")).collect();
        let mut unused = UnusedVolumes::default();
        let mut queue = VolumeReadQueue::default();
        let mut kept = Vec::new();
        let mut reads = 0;

        let listing = (1..=claims).map(|listed| (listed, claims));
        let deleting = (0..claims).rev().map(|existing| (0, existing));

        for (listed, existing) in listing.chain(deleting) {
            unused.follow(&names[..listed].join(","));

            for name in unused.open() {
                reads += 1;
                kept.push(deleted(&name));
                unused.answer(name);
            }

            queue.refill(&kept, |_| false);

            while let Some(next) = queue.pop() {
                reads += 1;

                if names[..existing].iter().any(|name| *name == *next.place.volume) {
                    break;
                }

                queue.note_gone(next);
            }
        }

        assert_eq!(kept.len(), claims, "each volume is set aside once");
        assert_eq!(queue.refill(&kept, |_| false), 0, "an idle node reads nothing");
        reads
    }

    #[test]
    fn the_reads_grow_with_the_number_of_deleted_claims() {
        for claims in [10, 100] {
            let reads = reads_for(claims);
            assert!(reads <= 4 * claims, "{reads} reads for {claims} claims");
        }
    }

    #[test]
    fn an_answer_counts_for_one_deletion() {
        let mut unused = UnusedVolumes::default();
        unused.follow("pvc-a,pvc-b,pvc-c");

        for name in unused.open() {
            unused.answer(name);
        }

        unused.follow("pvc-b,pvc-c");
        unused.follow("pvc-b,pvc-c,pvc-a");
        unused.reopen("pvc-c");
        assert_eq!(unused.open(), ["pvc-c", "pvc-a"]);
    }

    #[test]
    fn a_volume_that_stays_holds_up_no_other_and_each_is_read_before_its_removal() {
        let all = [deleted("pvc-a"), deleted("pvc-b")];
        let mut queue = VolumeReadQueue::default();

        queue.refill(&all, |_| false);
        assert_eq!(queue.pop().as_ref(), Some(&all[0]));
        queue.refill(&all, |_| false);
        assert_eq!(queue.pop().as_ref(), Some(&all[1]));

        queue.note_gone(all[1].clone());
        assert_eq!(queue.refill(&all, |_| false), 1);
        assert_eq!(queue.refill(&all, |_| true), 2);
    }
}
