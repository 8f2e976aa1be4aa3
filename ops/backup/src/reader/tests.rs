//! Counts what a restore requests from a bucket. One claim used to download the whole archive twice, also if the history had its
//! moment.

use std::io::Read as _;

use raft_store::Key;
use restore_plan::ObjectSource;

use super::fixture::{ArchivingServer, second};
use super::*;
use crate::earlier::{EarlierSearch, EarlierState};
use crate::files::{self, ArchiveFormat};
use crate::folder::BackupLineage;
use crate::progress::DownloadProgress;
use crate::selection::RestoreSelection;

/// An archive has at most one part for each second.
const NINE_MINUTES: usize = 540;
const SIX_HOURS: usize = 21_600;

fn selection(resource: &str, name: &str) -> RestoreSelection {
    RestoreSelection {
        namespace: "shop".into(),
        object: Some((resource.into(), name.into())),
        with_data: false,
    }
}

fn search<'a>(
    server: &'a ArchivingServer,
    selection: &'a RestoreSelection,
    at: RestoreTarget,
) -> EarlierSearch<'a> {
    EarlierSearch {
        from: None,
        default: Some(&server.directory),
        at,
        selection,
        other_cluster: None,
        lineage: None,
        keys: &server.keys,
        progress: &|_| {},
    }
}

/// The most parts that the search for a moment reads: its probes, and the two parts around the moment.
fn searched(parts: usize) -> usize {
    parts.ilog2() as usize + 3
}

/// The pages of the archive, and one request each for the directory, the description and the snapshot.
fn fixed(parts: usize) -> usize {
    parts.div_ceil(1000) + 3
}

fn check_requests(server: &ArchivingServer, parts: usize) {
    let settings = selection("configmaps", "settings");
    let first = server.backups[0].revision;
    let last = first + parts as u64;

    for at in [
        RestoreTarget::Time(Timestamp::MAX),
        RestoreTarget::Revision(last - 1),
    ] {
        let (found, requests) =
            server.counted(|| EarlierState::search(&server.store, &search(server, &settings, at)));

        eprintln!("{parts} parts, from the history: {} requests", requests.total());
        assert_eq!(found.unwrap().state.source, ObjectSource::History);
        assert_eq!(requests.total(), 0, "{requests:?}");
    }

    for (at, needed) in [
        (RestoreTarget::Time(second(0)), 0),
        (RestoreTarget::Time(second(parts / 10)), parts / 10),
        (RestoreTarget::Revision(first + 7), 7),
        (RestoreTarget::Latest, parts),
    ] {
        let search = EarlierSearch {
            from: Some(&server.directory),
            ..search(server, &settings, at)
        };

        let (found, requests) = server.counted(|| EarlierState::search(&server.store, &search));

        eprintln!(
            "{parts} parts, {needed} of them from the bucket: {} requests",
            requests.total()
        );
        assert_eq!(found.unwrap().state.revision, first + needed as u64, "{at}");
        assert!(
            requests.total() <= needed + searched(parts) + fixed(parts),
            "{at}"
        );
        assert!(requests.repeated() <= searched(parts), "{at}");
    }
}

/// `KONTIKI_FULL=1` adds the default interval between two backups.
#[test]
fn a_restore_requests_what_it_needs_once() {
    let mut server = ArchivingServer::start(1);
    let longest = std::env::var_os("KONTIKI_FULL").map(|_| SIX_HOURS);
    let mut archived = 0;

    for parts in [NINE_MINUTES, 10 * NINE_MINUTES].into_iter().chain(longest) {
        server.archive(archived + 1..=parts);
        archived = parts;
        check_requests(&server, parts);
    }
}

/// A restore to the end of six hours used to take a request for each second. No archive has more parts than one that is just
/// about to merge all of them. `KONTIKI_FULL=1` plays the six hours.
#[test]
fn merged_parts_bound_the_requests_of_a_restore() {
    let mut server = ArchivingServer::start_with(1, ArchiveFormat::Encrypted);
    let longest = std::env::var_os("KONTIKI_FULL").map(|_| [20_479, SIX_HOURS]);
    let first = server.backups[0].revision;
    let mut archived = 0;

    for seconds in [255, 256, 4095].into_iter().chain(longest.into_iter().flatten()) {
        server.archive(archived + 1..=seconds);
        archived = seconds;

        for (at, frames) in [
            (RestoreTarget::Latest, seconds),
            (RestoreTarget::Time(second(seconds - 20)), seconds - 20),
        ] {
            let (loaded, requests) = server.counted(|| server.reader().load(None, at, &|_| {}));

            eprintln!("{frames} of {seconds} seconds: {} requests", requests.total());
            assert_eq!(loaded.unwrap().state.view().revision().0, first + frames as u64);
            assert!(requests.total() <= 64, "{requests:?}");
        }

        assert!(files::list(&server.backups[0].archive()).unwrap().len() < 320);
    }
}

#[test]
fn a_reader_goes_on_when_the_parts_that_it_has_listed_are_merged_and_removed() {
    let mut server = ArchivingServer::start_with(1, ArchiveFormat::Encrypted);
    server.archive(1..=10);

    let reader = server.reader();
    let listed = reader
        .locate(None, RestoreTarget::Latest)
        .unwrap()
        .position
        .revision;
    let first_part = files::list(&server.backups[0].archive()).unwrap().remove(0);

    server.archive(11..=300);
    assert!(files::open(&first_part).is_err());

    let loaded = reader.load(None, RestoreTarget::Latest, &|_| {}).unwrap();
    assert!(loaded.state.view().revision().0 >= listed);
}

/// The restore of a cluster compares its moment with the last state, to warn about what was revoked since.
#[test]
fn the_last_state_continues_from_the_restored_one_and_both_report_their_progress() {
    let mut server = ArchivingServer::start(1);
    server.archive(1..=200);
    let first = server.backups[0].revision;

    let percents = RefCell::new(Vec::new());
    let progress = |progress: &DownloadProgress| percents.borrow_mut().push(progress.percent);

    let check = |loaded: Result<LoadedState, Failure>, frames: u64| {
        let percents = percents.take();

        assert_eq!(loaded.unwrap().state.view().revision().0, first + frames);
        assert!(
            percents.len() > 40 && percents.is_sorted_by(|a, b| a < b),
            "{percents:?}"
        );
        assert_eq!(percents.last(), Some(&100));
    };

    let ((), requests) = server.counted(|| {
        let reader = BackupReader::open(&server.directory).unwrap();
        check(
            reader.load(None, RestoreTarget::Time(second(150)), &progress),
            150,
        );
        check(reader.load_latest(&progress), 200);
    });

    assert!(
        requests.total() <= 200 + searched(200) + 1 + fixed(200),
        "{requests:?}"
    );
}

#[test]
fn the_archives_of_other_servers_are_only_searched() {
    let mut server = ArchivingServer::start(3);
    server.archive(1..=200);

    let at = RestoreTarget::Time(second(150));
    let (loaded, requests) =
        server.counted(|| BackupReader::open(&server.directory)?.load(None, at, &|_| {}));

    assert_eq!(loaded.unwrap().time, second(150));
    assert!(
        requests.total() <= 150 + 3 * (searched(200) + fixed(200)),
        "{requests:?}"
    );
}

#[test]
fn the_search_finds_what_reading_all_frames_finds() {
    let mut server = ArchivingServer::start(1);
    let backup = server.backups[0].clone();

    for parts in 1..=9 {
        server.archive(parts..=parts);
        let archive = StoredArchive::new(backup.archive());

        let times = (0..=parts + 1).map(|number| RestoreTarget::Time(second(number)));
        let revisions =
            (0..=parts as u64 + 1).map(|number| RestoreTarget::Revision(backup.revision + number));

        for at in times.chain(revisions).chain([RestoreTarget::Latest]) {
            let searched = backup.search(&archive, at).unwrap();
            let scanned = backup.scan(&archive, at).unwrap();
            assert_eq!(
                format!("{searched:?}"),
                format!("{scanned:?}"),
                "{parts} parts, {at}"
            );
        }
    }
}

#[test]
fn damage_that_the_search_skips_is_reported_or_avoided() {
    let mut server = ArchivingServer::start(2);
    server.archive(1..=20);

    let revision = server.backups[0].revision + 19;
    let load = |at| BackupReader::open(&server.directory)?.load(None, at, &|_| {});

    let damage = |backup: &Backup| {
        let part = &files::list(&backup.archive()).unwrap()[2];
        let mut bytes = Vec::new();
        files::open(part).unwrap().read_to_end(&mut bytes).unwrap();
        bytes[0] ^= 1;
        files::put(part, &bytes).unwrap();
    };

    // Each of the two is the damaged one once, and the second damage repairs it.
    for backup in &server.backups {
        damage(backup);
        let loaded = load(RestoreTarget::Revision(revision)).unwrap();
        assert_eq!(loaded.state.view().revision().0, revision);
        damage(backup);
    }

    server.backups.iter().for_each(damage);

    for at in [
        RestoreTarget::Revision(revision),
        RestoreTarget::Time(second(19)),
        RestoreTarget::Latest,
    ] {
        assert_eq!(
            load(at).err().map(|failure| failure.code()),
            Some(FailureCode::Damaged as u8),
            "{at}"
        );
    }

    assert!(load(RestoreTarget::Time(second(1))).is_ok());
}

#[test]
fn the_backups_count_where_they_may_have_more_than_the_history() {
    let mut server = ArchivingServer::start(1);
    server.archive(1..=3);

    let settings = selection("configmaps", "settings");
    let lease = selection("lease", "leader");
    let archived = RestoreTarget::Revision(server.backups[0].revision + 1);

    let source = |search: EarlierSearch<'_>| {
        let (found, requests) = server.counted(|| EarlierState::search(&server.store, &search));
        (found.unwrap().state.source, requests.total() > 0)
    };

    assert_eq!(
        source(search(&server, &settings, archived)),
        (ObjectSource::History, false)
    );
    assert_eq!(
        source(search(&server, &lease, archived)),
        (ObjectSource::Backup, true)
    );

    // The history begins later.
    let early = RestoreTarget::Time(second(2));
    assert_eq!(
        source(search(&server, &settings, early)),
        (ObjectSource::Backup, true)
    );

    // A server that was started from a copy of its data looks for writes that it has forgotten. Here its history is later.
    server.write(Key::new("configmaps", "shop", "later"));

    let rewound = EarlierSearch {
        lineage: Some(BackupLineage {
            rewinds: 1,
            ..BackupLineage::default()
        }),
        ..search(&server, &settings, RestoreTarget::Time(Timestamp::MAX))
    };

    assert_eq!(source(rewound), (ObjectSource::History, true));
}
