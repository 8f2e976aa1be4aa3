//! Neither the writes of another namespace nor a full disk take the past of a namespace. Both used to.

use std::cell::Cell;

use super::undeleting::{SMALL, after_a_deletion, delete, put, selected, undeleted, within};
use super::*;
use crate::housekeeping::{CompactionPlanner, StoreLimits};

thread_local! {
    /// The size of the disk, of which only the history takes a part.
    static DISK_BYTES: Cell<u64> = const { Cell::new(0) };
}

fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(folder) => folder.map(|file| size(&file.unwrap().path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

impl Rig {
    /// Leaves this much space free, and whatever the history gives up.
    fn fill_disk(&mut self, free_bytes: u64) {
        DISK_BYTES.set(size(self.dir.path()) + free_bytes);
        Arc::get_mut(&mut self.history).unwrap().measure =
            |dir| Ok(DISK_BYTES.get().saturating_sub(size(dir)));
    }

    /// Reads a scope at the time of each state. Returns how many were refused; the others must be exact.
    fn refused_times(&self, scope: HistoryScope<'_>) -> usize {
        let mut refused = 0;

        for (time_us, model) in &self.states {
            let mut reader = self.history.reader();
            reader.include_deletions().unwrap();
            let revision = reader.kept_revision_at(scope.resource, time_us + 1).unwrap();

            match revision.and_then(|revision| reader.view_at(&[scope], revision).unwrap()) {
                Some(view) => assert!(
                    selected(&view, scope) == selected(model, scope),
                    "{scope:?} {time_us}"
                ),
                None => refused += 1,
            }
        }

        refused
    }
}

/// Ann and Eve write in turns, until Eve's large objects have displaced the generations with Ann's changes.
fn after_a_flood() -> Rig {
    let mut rig = Rig::new(SMALL);

    for round in 0..6 {
        let content = round.to_string();
        let resource = ["configmaps", "secrets"][round % 2];
        rig.commit(["a", "b"].map(|name| put(resource, "ann", name, &content)).into());
        rig.commit(vec![put("configmaps", "eve", &content, "small")]);
    }

    rig.commit(vec![delete("configmaps", "ann", "b")]);
    rig.flood();
    rig.restart();
    rig
}

#[test]
fn a_flood_shortens_only_the_history_of_its_own_namespace() {
    let rig = after_a_flood();
    let own = within("configmaps", "ann");
    let noisy = within("configmaps", "eve");

    assert_eq!(rig.refused_times(own), 0);
    assert!(rig.refused_times(noisy) > 12);

    let mut reader = rig.history.reader();
    assert_eq!(reader.oldest_of(own).revision, Revision::ZERO);
    assert_eq!(reader.oldest_of(ALL), reader.oldest_of(noisy));
    assert!(reader.view_at(&[ALL], Revision(2)).unwrap().is_none());

    let inside = reader.view_at(&[own], Revision(1)).unwrap().unwrap();
    assert_eq!(selected(&inside, own).len(), 2, "a transaction is read whole");

    assert!(
        HistoryGeneration::read_extent(&rig.dir.path().join("history/changes")).is_none(),
        "an earlier version removes the folder"
    );
}

#[test]
fn the_kept_changes_of_an_object_and_of_a_namespace_are_in_order() {
    let rig = after_a_flood();
    let mut reader = rig.history.reader();
    let mut of_object = Vec::new();
    let mut of_namespace = Vec::new();

    let mut visit = |record: &HistoryRecord| {
        of_object.push(record.revision.0);
        Ok(true)
    };

    reader
        .changes_of(&Key::new("configmaps", "ann", "b"), &mut visit)
        .unwrap();

    let mut visit = |record: &HistoryRecord| {
        of_namespace.push(record.revision.0);
        Ok(true)
    };

    reader.changes_in("ann", Revision(13), &mut visit).unwrap();
    assert_eq!(of_object, [19, 14, 8, 2]);
    assert_eq!(of_namespace, [13, 11, 10, 8, 7, 5, 4, 2, 1]);
}

#[test]
fn a_full_disk_costs_the_oldest_changes_of_the_largest_namespace() {
    let mut rig = after_a_deletion(HistoryRetention {
        age: DAY,
        bytes: 256 << 20,
    });

    let content = noise(1, 1 << 20);

    for _ in 0..10 {
        (0..4).for_each(|_| rig.commit(vec![put("configmaps", "eve", "large", &content)]));
        rig.history.write();
        rig.compact();
    }

    assert_eq!(rig.history.oldest().revision, Revision::ZERO);
    let before = size(rig.dir.path());
    rig.fill_disk(0);
    rig.commit(vec![put("secrets", "ann", "c", "on the full disk")]);
    rig.history.write();
    rig.compact();

    assert!(size(rig.dir.path()) < before / 2, "the log gets room");
    assert!(rig.refused_times(within("configmaps", "eve")) > 20);

    // Another program takes that room too, so nothing can be written.
    rig.fill_disk(0);
    rig.commit(vec![delete("secrets", "ann", "c")]);
    rig.history.write();
    rig.compact();
    assert!(rig.history.is_failing());
    assert_eq!(rig.refused_times(within("secrets", "ann")), 0);

    rig.fill_disk(100 << 20);
    rig.history.write();
    assert!(!rig.history.is_failing());

    rig.restart();
    assert_eq!(rig.refused_times(within("secrets", "ann")), 0);
    assert_eq!(undeleted(&rig).unwrap(), "a two, b two");
}

/// The state used to compact the changes that waited for the disk, so a start found a gap.
#[test]
fn a_restart_after_an_hour_on_a_full_disk_keeps_the_history() {
    let mut rig = Rig::new(AMPLE);
    rig.put("a", "written");
    rig.history.write();
    rig.fill_disk(0);
    let mut planner = CompactionPlanner::default();

    for minute in 0..60 {
        rig.put("a", &minute.to_string());
        rig.history.write();
        rig.clock.0.fetch_add(59, Ordering::Relaxed);

        let due = planner.plan(
            rig.clock.now(),
            rig.machine.state().history(),
            &StoreLimits::default(),
            rig.history.waits_for_space(),
        );

        if let Some(at) = due {
            rig.apply(CommandBody::Compact(at));
        }
    }

    assert!(rig.history.is_failing());
    rig.restart();
    assert_eq!(rig.check(), 61);
}

#[test]
fn a_member_that_joins_gets_the_kept_changes() {
    let veteran = after_a_flood();
    let mut rig = veteran.newcomer(SMALL);
    rig.copy_from(&veteran, 100);
    let own = within("configmaps", "ann");
    assert!(rig.refused_times(own) > 12, "the generations lack them");

    for incoming in IncomingKept::missing(&rig.history) {
        let mut unfinished = Some(incoming);

        while let Some(copy) = unfinished {
            let page = veteran.history.kept_page(copy.wanted()).unwrap();
            unfinished = copy.take(&page).unwrap();
        }
    }

    for _ in 0..2 {
        assert!(IncomingKept::missing(&rig.history).is_empty());
        assert_eq!(rig.refused_times(own), 0);

        let deleted = Key::new("configmaps", "ann", "b");
        assert_eq!(rig.before_deletion(&deleted, own).unwrap(), ["4", "4"]);

        rig.history.write();
        rig.restart();
    }
}
