//! A backup is a line: `HISTORY SERVER [single] STATE…`. The first state is its snapshot, and the others are its frames. A state is
//! `REVISION@SECOND`, where `2G5` stands for the revision 2,000,000,005; `!` is damage. `b:a=90` is the history `b`, which began
//! when `a` had reached revision 90, and `-` is a backup that names no history.

use jiff::Timestamp;

use super::*;

pub(crate) struct Folder {
    /// They are named by the numbers of their lines.
    pub(crate) backups: Vec<Backup>,
    frames: Vec<Vec<Option<(u64, Timestamp)>>>,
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

fn revision(text: &str) -> u64 {
    let (gaps, rest) = text.split_once('G').unwrap_or(("0", text));
    gaps.parse::<u64>().unwrap() * GAP + rest.parse::<u64>().unwrap()
}

impl Folder {
    pub(crate) fn of(lines: &[&str]) -> Self {
        let mut backups = Vec::new();
        let mut frames = Vec::new();

        for (number, line) in lines.iter().enumerate() {
            let words: Vec<&str> = line.split(' ').filter(|word| *word != "single").collect();

            let state = |word: &&str| {
                word.split_once('@')
                    .map(|(at, second)| (revision(at), time(second.parse().unwrap())))
            };

            let mut names = words[0].split(':');
            let identity = names.next().unwrap().to_owned();

            let follows = names
                .filter_map(|pair| pair.split_once('='))
                .map(|(name, end)| (format!("{name}-0"), revision(end)));

            let (revision, time) = state(&words[2]).unwrap();

            backups.push(Backup {
                name: number.to_string(),
                path: format!("{number}.json").into(),
                server: words[1].into(),
                scheduled: !line.contains("single"),
                history: (identity != "-").then(|| BackupLineage {
                    identity,
                    rewinds: 0,
                    follows: follows.collect(),
                }),
                revision,
                time,
                ..Backup::default()
            });

            frames.push(words[3..].iter().map(state).collect());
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

    /// The revision that is found, `none`, or the exit code.
    fn found(&self, member: Option<&RunningServer>, at: RestoreTarget) -> String {
        match find(&self.backups, member, at, &|backup, at| self.read(backup, at)) {
            Ok(Some((_, ArchivePosition { revision, .. }))) if revision >= GAP => {
                format!("{}G{}", revision / GAP, revision % GAP)
            }
            Ok(Some((_, reach))) => reach.revision.to_string(),
            Ok(None) => "none".into(),
            Err(failure) => format!("exit {}", failure.code()),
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
fn check(lines: &[&str], at: RestoreTarget, expected: &str) {
    assert_eq!(Folder::of(lines).found(None, at), expected);
}

#[test]
fn latest_is_the_highest_revision_whatever_the_clocks_say() {
    check(
        &["a 1 10@0 90@9", "a 3 10@0 50@5", "a 3 50@500"],
        RestoreTarget::Latest,
        "90",
    );

    check(
        &["a 1 10@900 50@905", "a 1 50@0 90@9"],
        RestoreTarget::Latest,
        "90",
    );

    check(&["a 1 10@0 50@9", "a 2 single 60@1"], RestoreTarget::Latest, "60");
    check(&[], RestoreTarget::Latest, "none");
}

#[test]
fn backups_without_a_history_count_alone_and_among_others() {
    check(&["- 1 10@0 90@9", "- 3 50@500"], RestoreTarget::Latest, "90");
    check(&["- 1 10@0 90@9", "a 3 50@500"], RestoreTarget::Latest, "90");
    check(&["- 1 10@0 50@9", "a 1 50@10 90@11"], RestoreTarget::Latest, "90");

    check(
        &["- 1 10@0 90@9", "- 1 1G50@20 1G60@21"],
        RestoreTarget::Latest,
        "1G60",
    );

    check(
        &["- 1 10@0 90@9", "b:unnamed=90 1 1G50@1"],
        RestoreTarget::Latest,
        "1G50",
    );

    check(
        &["- 1 10@0 90@9", "b:unnamed=90 1 1G50@20"],
        RestoreTarget::Revision(70),
        "90",
    );

    // An earlier version has restored the cluster twice.
    check(
        &["- 1 10@0 90@9", "- 1 1G80@20 1G99@21", "- 1 1G20@30"],
        RestoreTarget::Latest,
        "exit 7",
    );
}

#[test]
fn the_history_that_began_last_counts_even_with_lower_revisions_and_times() {
    let first = "a 1 10@100 90@109";
    let second = "b:a=90 1 1G50@120 1G900@130";
    check(&[first, second], RestoreTarget::Latest, "1G900");

    check(
        &[first, second, "c:a=90:b=1G900 2 1G20@0 1G30@1"],
        RestoreTarget::Latest,
        "1G30",
    );

    // The directories of two servers were copied together.
    check(&[first, "b 2 1G50@0"], RestoreTarget::Latest, "1G50");
}

#[test]
fn histories_that_ran_at_the_same_time_are_refused_except_by_their_servers() {
    let both = ["a 1 10@0 90@9 95@30", "b:a=90 1 1G50@20 1G60@21"];
    check(&both, RestoreTarget::Latest, "exit 7");
    check(&both, RestoreTarget::Time(time(25)), "exit 7");
    check(&both, RestoreTarget::Time(time(15)), "90");
    check(&both, RestoreTarget::Revision(95), "95");

    assert_eq!(
        Folder::of(&both).found(Some(&member("a", 99)), RestoreTarget::Latest),
        "95"
    );

    assert_eq!(
        Folder::of(&both).found(Some(&member("b", GAP + 99)), RestoreTarget::Latest),
        "1G60"
    );
}

#[test]
fn a_time_means_the_highest_revision_that_was_recorded_by_then() {
    let at = RestoreTarget::Time(time(20));

    check(
        &["a 1 10@0 50@19 60@21", "- 3 10@0 20@2", "- 3 20@20 70@30"],
        at,
        "50",
    );

    check(&["a 1 10@0 50@19 60@21", "a 2 10@0 20@2"], at, "50");
    check(&["a 1 10@21"], at, "none");
    check(&["a 1 10@0 50@19 90@21", "b:a=90 1 1G10@30"], at, "50");
    check(&["a 1 10@0 90@9", "b:a=90 1 1G10@15 1G20@21"], at, "1G10");
}

#[test]
fn a_wrong_clock_is_outvoted() {
    let one = "a 1 10@0 50@19 60@21 90@50";
    let two = "a 2 10@0 48@18 60@22 90@50";
    let at = RestoreTarget::Time(time(20));
    check(&[one, two, "a 3 10@-100 50@-81 60@-79 90@-50"], at, "50");
    check(&[one, two, "a 3 10@15 20@19 30@25 90@65"], at, "50");

    // Between two servers, the earlier state lacks the change that is to be undone.
    check(&[one, "a 3 10@-100 90@-50"], at, "50");
}

#[test]
fn damage_is_reported_if_it_may_hide_the_state() {
    let whole = "a 1 10@0 50@5";
    let damaged = "a 2 10@0 20@2 !";
    check(&[whole, damaged], RestoreTarget::Latest, "exit 10");
    check(&[whole, damaged], RestoreTarget::Revision(50), "50");
    check(&[whole, damaged], RestoreTarget::Revision(51), "exit 10");
    check(&[whole], RestoreTarget::Revision(51), "none");

    check(
        &[whole, damaged, "b:a=50 1 1G50@9"],
        RestoreTarget::Latest,
        "1G50",
    );

    check(
        &[whole, damaged, "b:a=50 1 1G50@9"],
        RestoreTarget::Revision(GAP + 50),
        "1G50",
    );
}

#[test]
fn a_new_history_records_the_ends_of_the_others_once() {
    let follows = |lineage: BackupLineage| lineage.follows.into_iter().collect::<Vec<_>>();
    let old = Folder::of(&["a 1 10@0 50@5", "a 2 10@0 90@9"]);
    let new = member("b", GAP + 50);
    assert_eq!(follows(old.lineage(&new, false)), [("a-0".to_owned(), 90)]);
    let both = Folder::of(&["a 1 10@0 99@50", "b:a=90 2 1G50@20"]);
    assert_eq!(follows(both.lineage(&new, false)), [("a-0".to_owned(), 90)]);
    let unnamed = Folder::of(&["- 1 10@0 50@5"]);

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
    for old in ["a 1 10@0 90@9", "- 1 10@0 90@9"] {
        let lineage = Folder::of(&[old]).lineage(&member("a", 20), true);
        let mut folder = Folder::of(&[old, "a 1 20@20 30@21"]);
        folder.backups[1].history = Some(lineage);
        assert_eq!(folder.found(None, RestoreTarget::Latest), "30");
        assert_eq!(newest(&folder.backups, None).unwrap().name, "1");
    }
}
