//! The history against a model that keeps every state.

mod dates;
mod evidence;
mod gaps;
mod sharing;
mod undeleting;

use std::sync::atomic::{AtomicU64, Ordering};

use mvcc::feature::{FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN};
use mvcc::{Command, CommandBody, Key, ProposalId, Term, Transaction, View, WriteOperation, WriteOrigin};

use super::*;
use crate::env::{Env, HashSeed};
use crate::machine::StateMachine;
use crate::tests::fixture::{key, object};

const DAY: Duration = Duration::from_secs(86_400);

const ALL: HistoryScope<'static> = HistoryScope {
    resource: "configmaps",
    namespace: None,
    name: None,
};

/// The seconds that have passed, and those that a test has added to the date.
#[derive(Default)]
struct Seconds(AtomicU64, AtomicU64);

impl Clock for Seconds {
    fn now(&self) -> Duration {
        self.steady() + Duration::from_secs(self.1.load(Ordering::Relaxed))
    }

    fn steady(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed))
    }
}

struct Rig {
    dir: tempfile::TempDir,
    machine: StateMachine,
    clock: Arc<Seconds>,
    history: Arc<History>,
    retention: HistoryRetention,
    /// The state after each transaction, with its time.
    states: Vec<(i64, View)>,
}

impl Rig {
    fn new(retention: HistoryRetention) -> Self {
        Self::at_level(FEATURE_LEVEL_MAX, retention)
    }

    fn at_level(level: u32, retention: HistoryRetention) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let machine = StateMachine::new(StoreState::default(), HashSeed(0));
        let clock = Arc::<Seconds>::default();

        let history = History::open(
            Some(dir.path().join("history")),
            machine.shared().clone(),
            clock.clone(),
        );

        history.retain(retention);

        let mut rig = Self {
            dir,
            machine,
            clock,
            history: Arc::new(history),
            retention,
            states: Vec::new(),
        };

        rig.raise(level);
        rig
    }

    fn raise(&mut self, level: u32) {
        self.apply(CommandBody::RaiseFeatureLevel { level, membership: 0 });
    }

    fn restart(&mut self) {
        let dir = Some(self.dir.path().join("history"));

        self.history = Arc::new(History::open(
            dir,
            self.machine.shared().clone(),
            self.clock.clone(),
        ));

        self.history.retain(self.retention);
    }

    fn apply(&mut self, body: CommandBody) {
        self.machine.apply(&Command::new(ProposalId(0), body), Term(1));
        self.machine.publish();
    }

    /// Commits a transaction one second after the last.
    fn commit(&mut self, operations: Vec<WriteOperation>) {
        self.clock.0.fetch_add(1, Ordering::Relaxed);
        let time_us = self.history.now_us();

        let origin = Some(Arc::new(WriteOrigin {
            time_us,
            user: "ann".into(),
            ..WriteOrigin::default()
        }));

        self.apply(CommandBody::Transact(Transaction {
            operations,
            origin,
            ..Transaction::default()
        }));

        self.states.push((time_us, self.machine.state().view().clone()));
    }

    fn put(&mut self, name: &str, content: &str) {
        self.commit(vec![WriteOperation::Put(object(name, content))]);
    }

    /// Lets all changes leave the memory.
    fn compact(&mut self) {
        self.apply(CommandBody::Compact(self.machine.state().revision()));
    }

    /// A member that has received the present state in a snapshot.
    fn newcomer(&self, retention: HistoryRetention) -> Self {
        let mut rig = Self::new(retention);

        rig.clock
            .0
            .store(self.clock.0.load(Ordering::Relaxed), Ordering::Relaxed);

        rig.machine.replace(self.machine.state().clone());
        rig.states.clone_from(&self.states);
        rig
    }

    /// Copies at most this many pages from another member, and returns their number.
    fn copy_from(&self, other: &Self, most: usize) -> usize {
        let mut unfinished = None;

        for pages in 0..most {
            let Some(arrival) = unfinished.or_else(|| IncomingGeneration::begin(&self.history)) else {
                return pages;
            };

            let page = other.history.reader().page(arrival.wanted()).unwrap();

            unfinished = match arrival.take(page).unwrap() {
                PageOutcome::Incomplete(arrival) => Some(arrival),
                PageOutcome::Complete => None,
                PageOutcome::NotNeeded => return pages,
            };
        }

        most
    }

    /// Checks every state that the history claims to have, by time and by revision. Returns their number.
    fn check(&self) -> usize {
        let mut reader = self.history.reader();
        let mut checked = 0;

        for (time_us, view) in &self.states {
            let found = reader.view_at(&[ALL], view.revision()).unwrap();
            assert_eq!(found.is_some(), view.revision() >= reader.oldest_of(ALL).revision);
            let Some(found) = found else { continue };
            assert_eq!(found.hash(), view.hash(), "at revision {}", view.revision());

            if *time_us >= reader.oldest().time_us && view.revision() > reader.oldest().revision {
                assert_eq!(
                    reader.revision_at("configmaps", time_us + 1).unwrap(),
                    Some(view.revision())
                );
            }

            checked += 1;
        }

        checked
    }
}

/// A text that cannot be compressed by finding repetitions.
fn noise(seed: u64, bytes: usize) -> String {
    let random = Env::seeded(seed).random;

    (0..bytes)
        .map(|_| char::from(b'0' + (random.next() % 64) as u8))
        .collect()
}

/// A text that takes about `bytes` in the history. A character of noise has six bits, and zstd stores no more than those.
fn noise_of_stored_size(seed: u64, bytes: usize) -> String {
    noise(seed, bytes * 8 / 6)
}

#[test]
fn similar_versions_take_little_space() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    let content = noise(1, 4096);
    (0..4096).for_each(|round| rig.put("a", &format!("{content}{round}")));
    rig.history.write();

    assert!(
        rig.history.bytes() < 8 << 20,
        "{} bytes for 16 MiB of versions",
        rig.history.bytes()
    );
}

#[test]
fn versions_of_a_large_object_share_their_space_once_the_level_allows_it() {
    let retention = HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    };
    let mut rig = Rig::at_level(FEATURE_LEVEL_MIN, retention);
    let content = noise(1, 180_000);

    let bytes_of_versions = |rig: &mut Rig| {
        let before = rig.history.bytes();
        (0..24).for_each(|round| rig.put("a", &format!("{round}{content}")));
        rig.history.write();
        rig.compact();
        rig.history.bytes() - before
    };

    // The previous release could not read anything smaller.
    let with_lz4 = bytes_of_versions(&mut rig);
    assert!(with_lz4 > 23 * 180_000, "{with_lz4}");

    rig.raise(FEATURE_LEVEL_MAX);
    rig.restart();
    bytes_of_versions(&mut rig);
    assert_eq!(rig.check(), 48);

    let with_zstd = bytes_of_versions(&mut Rig::new(retention));
    assert!(with_zstd < 6 * 180_000, "{with_zstd}");
}

#[test]
fn the_cache_is_freed_after_many_writes_and_nothing_is_lost() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    let mut closings = 0;

    for round in 0..40 {
        rig.put("a", &noise_of_stored_size(round, 1 << 19));
        rig.history.write();
        rig.compact();
        closings += usize::from(!rig.history.inventory().generations[0].1.is_open());
    }

    assert_eq!((closings, rig.check()), (2, 40));
}

#[test]
fn every_state_is_readable_after_it_has_left_the_memory_and_after_restarts() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY / 64,
        bytes: 1 << 30,
    });

    let random = Env::seeded(7).random;

    for round in 0..400 {
        let names: std::collections::BTreeSet<u64> = (0..3).map(|_| random.next() % 12).collect();

        let operation = |name: u64| match rig.machine.state().view().entry(&key(&name.to_string())) {
            Some(entry) if random.next().is_multiple_of(3) => {
                WriteOperation::Delete(entry.object.key.clone())
            }
            // Some versions are larger than a part of a chunk.
            _ if random.next().is_multiple_of(2) => WriteOperation::Put(object(
                &name.to_string(),
                &noise(round, 16 << (random.next() % 13)),
            )),
            _ => WriteOperation::Put(object(
                &name.to_string(),
                &format!("{round} ").repeat(1 << (random.next() % 15)),
            )),
        };

        let operations = names.into_iter().map(operation).collect();
        rig.commit(operations);

        match random.next() % 40 {
            0 => rig.restart(),
            1..4 => {
                rig.history.write();
                rig.compact();
            }
            _ => {}
        }
    }

    assert!(rig.history.inventory().generations.len() > 1);
    assert_eq!(rig.check(), 400);
    let mut reader = rig.history.reader();
    let mut revisions = Vec::new();

    reader
        .changes(Revision(u64::MAX), &mut |record| {
            Ok((revisions.push(record.revision.0), true).1)
        })
        .unwrap();

    assert_eq!(
        revisions,
        (1..=rig.machine.state().revision().0).rev().collect::<Vec<_>>()
    );

    let inside = reader.view_at(&[ALL], Revision(1)).unwrap().unwrap();

    assert_eq!(
        inside.hash(),
        rig.states[0].1.hash(),
        "a transaction is read whole"
    );
}

#[test]
fn the_changes_of_an_object_have_their_origin_and_the_replaced_version() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.put("a", "one");
    rig.put("ab", "other");
    rig.put("a", "two");
    rig.history.write();
    rig.compact();
    rig.commit(vec![WriteOperation::Delete(key("a"))]);
    let mut seen = Vec::new();

    let mut visit = |record: &HistoryRecord| {
        let previous = record.previous()?.map(|entry| entry.object.bytes.clone());

        seen.push(format!(
            "{} {:?} {} {previous:?}",
            record.revision,
            record.kind,
            record.origin.as_ref().unwrap().user
        ));

        Ok(true)
    };

    rig.history.reader().changes_of(&key("a"), &mut visit).unwrap();

    assert_eq!(
        seen,
        [
            "4 Deleted ann Some(b\"two\")",
            "3 Updated ann Some(b\"one\")",
            "1 Created ann None"
        ]
    );
}

#[test]
fn the_oldest_changes_go_when_they_exceed_the_size_or_the_age() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 32 << 20,
    });

    for round in 0..100 {
        rig.put("a", &noise(round, 1 << 19));
        rig.history.write();
        rig.compact();

        assert!(
            rig.history.bytes() <= rig.retention.bytes,
            "{} bytes",
            rig.history.bytes()
        );
    }

    assert!(
        (8..64).contains(&rig.check()),
        "{} states of 512 KiB",
        rig.check()
    );

    rig.clock.0.fetch_add(2 * DAY.as_secs(), Ordering::Relaxed);
    rig.put("a", "new");
    rig.history.write();
    assert_eq!(rig.check(), 2);
    rig.history.retain(HistoryRetention { age: DAY, bytes: 0 });
    rig.history.write();

    assert_eq!(
        std::fs::read_dir(rig.dir.path().join("history")).unwrap().count(),
        0
    );
}

#[test]
fn after_a_gap_no_wrong_state_is_shown() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.put("a", "one");
    rig.history.write();
    rig.put("a", "missed");
    rig.compact();

    // As if the member had received this state in a snapshot.
    rig.machine.replace(rig.machine.state().clone());
    rig.put("a", "three");
    assert_eq!(rig.check(), 2);
    rig.history.write();
    rig.restart();
    assert_eq!((rig.check(), rig.history.oldest().revision), (2, Revision(2)));
}

#[test]
fn changes_that_are_compacted_before_the_next_look_leave_no_gap() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.put("a", "one");
    rig.history.write();
    rig.put("a", "burst");
    rig.compact();
    rig.put("a", "three");
    assert_eq!((rig.check(), rig.history.oldest().revision), (3, Revision::ZERO));
}

#[test]
fn data_without_its_extent_is_written_again() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.put("a", "one");
    rig.history.write();
    let extent = rig.dir.path().join(format!("history/{:020}/extent", 1));
    let before = std::fs::read(&extent).unwrap();
    (0..20).for_each(|round| rig.put("a", &round.to_string().repeat(5000)));
    rig.history.write();
    std::fs::write(&extent, before).unwrap();
    rig.restart();
    rig.put("b", "one");
    rig.history.write();
    rig.compact();
    assert_eq!(rig.check(), 22);
}

#[test]
fn damaged_files_are_given_up() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.put("a", "one");
    rig.history.write();
    rig.restart();

    std::fs::write(
        rig.dir.path().join(format!("history/{:020}/conf", 1)),
        "segment_size: 3\n____",
    )
    .unwrap();

    for content in ["two", "three"] {
        rig.put("a", content);
        rig.history.write();
        rig.compact();
    }

    assert_eq!(rig.check(), 2);
    assert!(!rig.history.is_failing());
}

#[test]
fn leases_are_only_in_the_memory() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    let lease = Key::new(FLEETING[0], "default", "a");

    for content in ["one", "two"] {
        rig.commit(vec![WriteOperation::Put(mvcc::StoredObject {
            key: lease.clone(),
            ..object("a", content)
        })]);
    }

    let first = |rig: &Rig| {
        rig.history
            .reader()
            .view_at(&[HistoryScope::of(&lease)], Revision(1))
            .unwrap()
    };

    assert_eq!(first(&rig).unwrap().get(&lease).unwrap().object.bytes, "one");
    rig.history.write();
    rig.compact();
    assert!(first(&rig).is_none());
}

#[test]
fn the_extent_follows_leases_across_a_restart() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.put("a", "one");
    rig.put("a", "two");

    let lease = mvcc::StoredObject {
        key: Key::new(FLEETING[0], "default", "a"),
        ..object("a", "renewed")
    };

    // The text of the extent keeps its length in most rounds, and grows in one.
    for _ in 0..10 {
        rig.history.write();
        rig.commit(vec![WriteOperation::Put(lease.clone())]);
    }

    rig.history.write();
    rig.compact();
    rig.restart();

    let first = rig
        .history
        .reader()
        .view_at(&[ALL], Revision(1))
        .unwrap()
        .expect("the history has no gap");

    assert_eq!(first.get(&key("a")).unwrap().object.bytes, "one");
}

#[test]
fn the_index_tells_objects_apart_that_share_its_values() {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    // So many that each bucket has several values.
    let names: Vec<String> = (0..600).map(|number| format!("{number:0>250}")).collect();

    for content in ["one", "two"] {
        rig.commit(
            names
                .iter()
                .map(|name| WriteOperation::Put(object(name, content)))
                .collect(),
        );
    }

    rig.history.write();
    rig.compact();
    let mut reader = rig.history.reader();

    for (first, name) in (1..).zip(&names).step_by(7) {
        let mut seen = Vec::new();

        reader
            .changes_of(&key(name), &mut |record| {
                Ok((seen.push(record.revision.0), true).1)
            })
            .unwrap();

        assert_eq!(seen, [first + 600, first]);
    }

    assert_eq!(rig.check(), 2);
}

const AMPLE: HistoryRetention = HistoryRetention {
    age: DAY,
    bytes: 1 << 30,
};

/// A member with 40 states: three generations of several pages, and changes that are only in the memory.
fn veteran() -> Rig {
    let mut rig = Rig::new(AMPLE);
    assert_eq!(rig.history.oldest().revision, Revision::ZERO);
    let content = noise(1, 1 << 16);

    for round in 0..40 {
        let names = ["a", "b", "c"].into_iter();

        rig.commit(
            names
                .map(|name| WriteOperation::Put(object(name, &format!("{content}{round}"))))
                .collect(),
        );

        if round % 12 == 11 {
            rig.history.write();
            rig.clock.0.fetch_add(DAY.as_secs() / 8, Ordering::Relaxed);
        }

        if round < 38 {
            rig.compact();
        }
    }

    assert_eq!(rig.history.inventory().generations.len(), 3);
    assert_eq!(rig.check(), 40);
    rig
}

#[test]
fn a_copy_has_every_state_also_after_an_interruption_and_a_restart() {
    let veteran = veteran();
    let mut rig = veteran.newcomer(AMPLE);
    assert_eq!(rig.check(), 3);
    rig.copy_from(&veteran, 2);
    assert_eq!(rig.check(), 5, "half a generation does not count");
    rig.restart();
    assert!(rig.copy_from(&veteran, 100) > 3, "generations have several pages");
    assert_eq!(rig.check(), 40);
    rig.put("a", "own");
    rig.history.write();
    rig.compact();
    rig.restart();
    assert_eq!((rig.check(), rig.copy_from(&veteran, 100)), (41, 0));
}

#[test]
fn a_copy_stays_within_the_limits() {
    let veteran = veteran();

    let young = veteran.newcomer(HistoryRetention {
        age: DAY / 6,
        ..AMPLE
    });

    young.copy_from(&veteran, 100);
    assert_eq!(young.check(), 17);
    let none = veteran.newcomer(HistoryRetention { bytes: 0, ..AMPLE });
    assert_eq!(none.copy_from(&veteran, 100), 0);
    assert!(!none.dir.path().join("history").exists());
}

#[test]
fn a_page_with_other_revisions_than_the_wanted_ones_is_refused() {
    let veteran = veteran();
    let rig = veteran.newcomer(AMPLE);
    let arrival = IncomingGeneration::begin(&rig.history).unwrap();
    let page = veteran.history.reader().page(arrival.wanted().next()).unwrap();

    assert!(
        arrival
            .take(page)
            .is_err_and(|error| error.to_string().contains("out of order"))
    );

    assert_eq!(rig.check(), 3);
}

#[test]
fn a_bridge_keeps_every_state_unless_the_files_are_ahead_of_the_log() {
    for (is_ahead, is_interrupted) in [(false, false), (false, true), (true, false)] {
        let mut rig = veteran();
        rig.history.write();
        rig.put("a", "only in the log");
        let last = rig.machine.state().clone();

        if is_ahead {
            rig.put("a", "lost");
            rig.states.pop();
            rig.history.write();
        }

        rig.restart();
        let next = Revision(1_000_000);
        let bridge = HistoryBridge::begin(rig.dir.path().join("history"), &last, next);
        let skipped = StoreState::restored(FEATURE_LEVEL_MAX, next, next, last.view().entries().cloned(), []);

        if !is_interrupted {
            bridge.finish(&skipped);
        }

        rig.machine.replace(skipped);
        rig.restart();
        rig.put("a", "new");
        assert_eq!(rig.check(), if is_ahead { 1 } else { 42 });
    }
}

#[test]
#[should_panic(expected = "the recent size is that of the recent changes")]
fn the_check_finds_a_wrong_size_of_the_recent_changes() {
    let inventory = super::HistoryInventory {
        recent_bytes: 1,
        ..super::HistoryInventory::default()
    };

    inventory.check();
}
