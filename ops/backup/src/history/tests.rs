//! Which state is found among backups whose histories, servers and clocks differ.

use jiff::Timestamp;

use super::*;

/// The tests of pruning need it, too.
pub(crate) const GAP: u64 = super::GAP;

pub(crate) struct Folder {
    /// They are named by the indexes of their descriptions.
    pub(crate) backups: Vec<Backup>,
    frames: Vec<Vec<Option<(u64, Timestamp)>>>,
}

/// Describes a backup. Unless a test says otherwise, it is scheduled and names no history.
#[derive(Default)]
pub(crate) struct TestBackup {
    backup: Backup,
    /// The revision and the time of each frame; `None` if it is damaged.
    frames: Vec<Option<(u64, Timestamp)>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Found {
    Revision(u64),
    Nothing,
    ExitCode(u8),
}

pub(crate) fn backup_of_server(server: u32) -> TestBackup {
    let mut described = TestBackup::default();
    described.backup.server = server.to_string();
    described.backup.scheduled = true;
    described
}

pub(crate) fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

pub(crate) fn member(identity: &str, revision: u64) -> RunningServer {
    RunningServer {
        cluster: String::new(),
        identity: identity.into(),
        server: "1".into(),
        revision,
    }
}

impl TestBackup {
    pub(crate) fn history(mut self, identity: &str) -> Self {
        self.backup.history = Some(BackupLineage {
            identity: identity.to_owned(),
            rewinds: 0,
            follows: [].into(),
        });

        self
    }

    /// Its history began when the `earlier` one had reached this revision.
    pub(crate) fn follows(mut self, earlier: &str, revision: u64) -> Self {
        let lineage = self.backup.history.as_mut().expect("the history is named first");
        lineage.follows.insert(format!("{earlier}-0"), revision);
        self
    }

    pub(crate) fn unscheduled(mut self) -> Self {
        self.backup.scheduled = false;
        self
    }

    pub(crate) fn snapshot(mut self, revision: u64, time: Timestamp) -> Self {
        self.backup.revision = revision;
        self.backup.time = time;
        self
    }

    pub(crate) fn frame(mut self, revision: u64, time: Timestamp) -> Self {
        self.frames.push(Some((revision, time)));
        self
    }

    fn damaged_frame(mut self) -> Self {
        self.frames.push(None);
        self
    }
}

impl Folder {
    pub(crate) fn of(described: &[&TestBackup]) -> Self {
        let mut backups = Vec::new();
        let mut frames = Vec::new();

        for (index, one) in described.iter().enumerate() {
            backups.push(Backup {
                name: index.to_string(),
                path: format!("{index}.json").into(),
                ..one.backup.clone()
            });

            frames.push(one.frames.clone());
        }

        backups.sort_by_key(|backup| (backup.revision, backup.time));
        Self { backups, frames }
    }

    pub(crate) fn read(&self, backup: &Backup, at: RestoreTarget) -> Result<ArchivePosition, Failure> {
        let mut reach = ArchivePosition {
            time: backup.time,
            revision: backup.revision,
            ..ArchivePosition::default()
        };

        for frame in &self.frames[backup.name.parse::<usize>().unwrap()] {
            match (*frame, at) {
                (_, RestoreTarget::Revision(wanted)) if reach.revision >= wanted => break,
                (None, _) => {
                    return Ok(ArchivePosition {
                        damage: Some(Failure::new(FailureCode::Damaged, "damaged")),
                        ..reach
                    });
                }
                (Some((next, time)), RestoreTarget::Time(wanted)) if time > wanted => {
                    return Ok(ArchivePosition {
                        next: Some(next),
                        ..reach
                    });
                }
                (Some(state), _) => (reach.revision, reach.time) = state,
            }
        }

        Ok(reach)
    }

    fn found(&self, member: Option<&RunningServer>, at: RestoreTarget) -> Found {
        match find(&self.backups, member, at, &|backup, at| self.read(backup, at)) {
            Ok(Some((_, position))) => Found::Revision(position.revision),
            Ok(None) => Found::Nothing,
            Err(failure) => Found::ExitCode(failure.code()),
        }
    }

    fn lineage(&self, member: &RunningServer, is_lost: bool) -> BackupLineage {
        lineage(&self.backups, member, &|_| is_lost, &|backup, at| {
            self.read(backup, at)
        })
        .unwrap()
    }
}

#[track_caller]
fn check(backups: &[&TestBackup], at: RestoreTarget, expected: Found) {
    assert_eq!(Folder::of(backups).found(None, at), expected);
}

#[test]
fn latest_is_the_highest_revision_whatever_the_clocks_say() {
    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(0))
                .frame(90, time(9)),
            &backup_of_server(3)
                .history("a")
                .snapshot(10, time(0))
                .frame(50, time(5)),
            &backup_of_server(3).history("a").snapshot(50, time(500)),
        ],
        RestoreTarget::Latest,
        Found::Revision(90),
    );

    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(900))
                .frame(50, time(905)),
            &backup_of_server(1)
                .history("a")
                .snapshot(50, time(0))
                .frame(90, time(9)),
        ],
        RestoreTarget::Latest,
        Found::Revision(90),
    );

    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(0))
                .frame(50, time(9)),
            &backup_of_server(2)
                .history("a")
                .unscheduled()
                .snapshot(60, time(1)),
        ],
        RestoreTarget::Latest,
        Found::Revision(60),
    );
    check(&[], RestoreTarget::Latest, Found::Nothing);
}

#[test]
fn backups_without_a_history_count_alone_and_among_others() {
    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
            &backup_of_server(3).snapshot(50, time(500)),
        ],
        RestoreTarget::Latest,
        Found::Revision(90),
    );
    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
            &backup_of_server(3).history("a").snapshot(50, time(500)),
        ],
        RestoreTarget::Latest,
        Found::Revision(90),
    );
    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(50, time(9)),
            &backup_of_server(1)
                .history("a")
                .snapshot(50, time(10))
                .frame(90, time(11)),
        ],
        RestoreTarget::Latest,
        Found::Revision(90),
    );

    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
            &backup_of_server(1)
                .snapshot(GAP + 50, time(20))
                .frame(GAP + 60, time(21)),
        ],
        RestoreTarget::Latest,
        Found::Revision(GAP + 60),
    );

    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
            &backup_of_server(1)
                .history("b")
                .follows("unnamed", 90)
                .snapshot(GAP + 50, time(1)),
        ],
        RestoreTarget::Latest,
        Found::Revision(GAP + 50),
    );

    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
            &backup_of_server(1)
                .history("b")
                .follows("unnamed", 90)
                .snapshot(GAP + 50, time(20)),
        ],
        RestoreTarget::Revision(70),
        Found::Revision(90),
    );

    // An earlier version has restored the cluster twice.
    check(
        &[
            &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
            &backup_of_server(1)
                .snapshot(GAP + 80, time(20))
                .frame(GAP + 99, time(21)),
            &backup_of_server(1).snapshot(GAP + 20, time(30)),
        ],
        RestoreTarget::Latest,
        Found::ExitCode(7),
    );
}

#[test]
fn the_history_that_began_last_counts_even_with_lower_revisions_and_times() {
    let first = &backup_of_server(1)
        .history("a")
        .snapshot(10, time(100))
        .frame(90, time(109));
    let second = &backup_of_server(1)
        .history("b")
        .follows("a", 90)
        .snapshot(GAP + 50, time(120))
        .frame(GAP + 900, time(130));
    check(
        &[first, second],
        RestoreTarget::Latest,
        Found::Revision(GAP + 900),
    );

    check(
        &[
            first,
            second,
            &backup_of_server(2)
                .history("c")
                .follows("a", 90)
                .follows("b", GAP + 900)
                .snapshot(GAP + 20, time(0))
                .frame(GAP + 30, time(1)),
        ],
        RestoreTarget::Latest,
        Found::Revision(GAP + 30),
    );

    // The directories of two servers were copied together.
    check(
        &[
            first,
            &backup_of_server(2).history("b").snapshot(GAP + 50, time(0)),
        ],
        RestoreTarget::Latest,
        Found::Revision(GAP + 50),
    );
}

#[test]
fn histories_that_ran_at_the_same_time_are_refused_except_by_their_servers() {
    let both = [
        &backup_of_server(1)
            .history("a")
            .snapshot(10, time(0))
            .frame(90, time(9))
            .frame(95, time(30)),
        &backup_of_server(1)
            .history("b")
            .follows("a", 90)
            .snapshot(GAP + 50, time(20))
            .frame(GAP + 60, time(21)),
    ];
    check(&both, RestoreTarget::Latest, Found::ExitCode(7));
    check(&both, RestoreTarget::Time(time(25)), Found::ExitCode(7));
    check(&both, RestoreTarget::Time(time(15)), Found::Revision(90));
    check(&both, RestoreTarget::Revision(95), Found::Revision(95));

    assert_eq!(
        Folder::of(&both).found(Some(&member("a", 99)), RestoreTarget::Latest),
        Found::Revision(95)
    );

    assert_eq!(
        Folder::of(&both).found(Some(&member("b", GAP + 99)), RestoreTarget::Latest),
        Found::Revision(GAP + 60)
    );
}

#[test]
fn a_time_means_the_highest_revision_that_was_recorded_by_then() {
    let at = RestoreTarget::Time(time(20));

    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(0))
                .frame(50, time(19))
                .frame(60, time(21)),
            &backup_of_server(3).snapshot(10, time(0)).frame(20, time(2)),
            &backup_of_server(3).snapshot(20, time(20)).frame(70, time(30)),
        ],
        at,
        Found::Revision(50),
    );

    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(0))
                .frame(50, time(19))
                .frame(60, time(21)),
            &backup_of_server(2)
                .history("a")
                .snapshot(10, time(0))
                .frame(20, time(2)),
        ],
        at,
        Found::Revision(50),
    );
    check(
        &[&backup_of_server(1).history("a").snapshot(10, time(21))],
        at,
        Found::Nothing,
    );
    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(0))
                .frame(50, time(19))
                .frame(90, time(21)),
            &backup_of_server(1)
                .history("b")
                .follows("a", 90)
                .snapshot(GAP + 10, time(30)),
        ],
        at,
        Found::Revision(50),
    );
    check(
        &[
            &backup_of_server(1)
                .history("a")
                .snapshot(10, time(0))
                .frame(90, time(9)),
            &backup_of_server(1)
                .history("b")
                .follows("a", 90)
                .snapshot(GAP + 10, time(15))
                .frame(GAP + 20, time(21)),
        ],
        at,
        Found::Revision(GAP + 10),
    );
}

#[test]
fn a_wrong_clock_is_outvoted() {
    let one = &backup_of_server(1)
        .history("a")
        .snapshot(10, time(0))
        .frame(50, time(19))
        .frame(60, time(21))
        .frame(90, time(50));
    let two = &backup_of_server(2)
        .history("a")
        .snapshot(10, time(0))
        .frame(48, time(18))
        .frame(60, time(22))
        .frame(90, time(50));
    let at = RestoreTarget::Time(time(20));
    check(
        &[
            one,
            two,
            &backup_of_server(3)
                .history("a")
                .snapshot(10, time(-100))
                .frame(50, time(-81))
                .frame(60, time(-79))
                .frame(90, time(-50)),
        ],
        at,
        Found::Revision(50),
    );
    check(
        &[
            one,
            two,
            &backup_of_server(3)
                .history("a")
                .snapshot(10, time(15))
                .frame(20, time(19))
                .frame(30, time(25))
                .frame(90, time(65)),
        ],
        at,
        Found::Revision(50),
    );

    // Between two servers, the earlier state lacks the change that is to be undone.
    check(
        &[
            one,
            &backup_of_server(3)
                .history("a")
                .snapshot(10, time(-100))
                .frame(90, time(-50)),
        ],
        at,
        Found::Revision(50),
    );
}

#[test]
fn damage_is_reported_if_it_may_hide_the_state() {
    let whole = &backup_of_server(1)
        .history("a")
        .snapshot(10, time(0))
        .frame(50, time(5));
    let damaged = &backup_of_server(2)
        .history("a")
        .snapshot(10, time(0))
        .frame(20, time(2))
        .damaged_frame();
    check(&[whole, damaged], RestoreTarget::Latest, Found::ExitCode(10));
    check(
        &[whole, damaged],
        RestoreTarget::Revision(50),
        Found::Revision(50),
    );
    check(
        &[whole, damaged],
        RestoreTarget::Revision(51),
        Found::ExitCode(10),
    );
    check(&[whole], RestoreTarget::Revision(51), Found::Nothing);

    check(
        &[
            whole,
            damaged,
            &backup_of_server(1)
                .history("b")
                .follows("a", 50)
                .snapshot(GAP + 50, time(9)),
        ],
        RestoreTarget::Latest,
        Found::Revision(GAP + 50),
    );

    check(
        &[
            whole,
            damaged,
            &backup_of_server(1)
                .history("b")
                .follows("a", 50)
                .snapshot(GAP + 50, time(9)),
        ],
        RestoreTarget::Revision(GAP + 50),
        Found::Revision(GAP + 50),
    );
}

#[test]
fn a_new_history_records_the_ends_of_the_others_once() {
    let follows = |lineage: BackupLineage| lineage.follows.into_iter().collect::<Vec<_>>();
    let old = Folder::of(&[
        &backup_of_server(1)
            .history("a")
            .snapshot(10, time(0))
            .frame(50, time(5)),
        &backup_of_server(2)
            .history("a")
            .snapshot(10, time(0))
            .frame(90, time(9)),
    ]);
    let new = member("b", GAP + 50);
    assert_eq!(follows(old.lineage(&new, false)), [("a-0".to_owned(), 90)]);
    let both = Folder::of(&[
        &backup_of_server(1)
            .history("a")
            .snapshot(10, time(0))
            .frame(99, time(50)),
        &backup_of_server(2)
            .history("b")
            .follows("a", 90)
            .snapshot(GAP + 50, time(20)),
    ]);
    assert_eq!(follows(both.lineage(&new, false)), [("a-0".to_owned(), 90)]);
    let unnamed = Folder::of(&[&backup_of_server(1).snapshot(10, time(0)).frame(50, time(5))]);

    assert!(
        unnamed.lineage(&member("a", 60), false).follows.is_empty(),
        "the same history after an upgrade"
    );

    assert_eq!(
        follows(unnamed.lineage(&new, false)),
        [("unnamed-0".to_owned(), 50)]
    );
}

#[test]
fn an_earlier_copy_of_the_data_begins_a_history() {
    for old in [
        &backup_of_server(1)
            .history("a")
            .snapshot(10, time(0))
            .frame(90, time(9)),
        &backup_of_server(1).snapshot(10, time(0)).frame(90, time(9)),
    ] {
        let lineage = Folder::of(&[old]).lineage(&member("a", 20), true);
        let mut folder = Folder::of(&[
            old,
            &backup_of_server(1)
                .history("a")
                .snapshot(20, time(20))
                .frame(30, time(21)),
        ]);
        folder.backups[1].history = Some(lineage);
        assert_eq!(folder.found(None, RestoreTarget::Latest), Found::Revision(30));
        assert_eq!(newest(&folder.backups, None).unwrap().name, "1");
    }
}
