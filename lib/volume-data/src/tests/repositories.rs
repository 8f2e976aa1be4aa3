//! No failure of the destination, and no prune, damages a backup.

use std::sync::atomic::{AtomicBool, Ordering};

use super::trees::Random;
use super::*;
use crate::jobs::PRUNE_GRACE;

/// Fails the call with this number, or also all later ones. Returns whether that call has been made.
fn fail_at(repository: &Memory, number: usize, is_lasting: bool) -> Arc<AtomicBool> {
    let has_failed = Arc::new(AtomicBool::new(false));
    let flag = has_failed.clone();
    let mut numbers = 0..;

    repository.on_call(move |_, _| match numbers.next().unwrap() {
        next if next == number || (is_lasting && next > number) => {
            flag.store(true, Ordering::SeqCst);
            Err(io::ErrorKind::StorageFull.into())
        }
        _ => Ok(()),
    });

    has_failed
}

fn heal(repository: &Memory) {
    repository.on_call(|_, _| Ok(()));
}

fn prune(forget: &[&str], grace: Duration) -> RepositoryTask {
    RepositoryTask::Prune {
        forget: forget.iter().map(|id| SnapshotId::new(*id)).collect(),
        grace,
    }
}

/// Returns the first and the second backup. They share a file in a pack of which the second needs only a part.
fn with_two_backups() -> (Site, SnapshotId, (SnapshotId, Description)) {
    let site = Site::new();
    let mut random = Random(0);
    site.write("kept", random.bytes(20_000));
    site.write("replaced", random.bytes(300_000));
    let (first, _) = site.back_up();
    site.write("replaced", random.bytes(30_000));
    let second = site.back_up();
    (site, first, second)
}

#[test]
fn the_key_of_a_repository_never_changes() {
    assert_eq!(
        key().0,
        "VHW57TuxgWlL4F6YlQwl1q7kFccmflK2uks10+ubYPKj8TdoaxBSUIsfl/s5EOu/2We4GsT+uS3CIFAS2QlscQ=="
    );

    assert_ne!(RepositoryKey::derive(PASSWORD, "pvc-b"), key());
}

#[test]
fn init_completes_an_interrupted_one_and_replaces_nothing() {
    let (site, _, (snapshot, expected)) = with_two_backups();

    let init = || {
        maintain(
            &site.repository,
            RepositoryTask::Prepare {
                password: PASSWORD.to_owned(),
                suspects: Vec::new(),
            },
        )
    };

    let before = site.repository.files();
    init().unwrap();
    assert_eq!(site.repository.files(), before);

    // Another server has found no repository, and writes its configuration late.
    let other = Memory::with(Files::new());
    assert_eq!(maintain(&other, RepositoryTask::Snapshots).unwrap().snapshots, []);

    other.on_call(|_, path| {
        if path == "keys" {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    });

    maintain(
        &other,
        RepositoryTask::Prepare {
            password: PASSWORD.to_owned(),
            suspects: Vec::new(),
        },
    )
    .unwrap_err();

    site.repository
        .put("config", other.files()["config"].clone())
        .unwrap();

    assert_eq!(site.restore(&snapshot).unwrap(), expected);

    site.repository
        .files
        .lock()
        .unwrap()
        .retain(|path, _| !path.starts_with("keys"));

    init().unwrap();
    assert_eq!(site.repository.count("keys"), 1);

    // A new configuration would hide that the snapshots were written with another password.
    site.repository.remove("config").unwrap();

    for path in before.keys().filter(|path| path.starts_with("snapshots")) {
        site.repository.put(path, vec![0; 100].into()).unwrap();
    }

    assert!(init().unwrap_err().to_string().contains("config is missing"));
    assert!(maintain(&site.repository, RepositoryTask::Snapshots).is_err());
}

#[test]
fn a_backup_whose_destination_fails_at_any_request_leaves_all_snapshots_or_none() {
    let (a, _, (earlier, expected)) = with_two_backups();
    let b = Site::new();
    let files = a.repository.files();
    let empty = b.repository.files();
    a.write("new", "content");
    cool_down();

    for number in 0.. {
        *a.repository.files.lock().unwrap() = files.clone();
        *b.repository.files.lock().unwrap() = empty.clone();
        let has_failed = fail_at(&a.repository, number, false);

        let result = command(
            &backup_job(&[&b, &a], a.scratch()),
            TUNING,
            &[&b.repository, &a.repository],
            |message| {
                if *message == ControlMessage::Hold {
                    a.write("hot", "content");
                }
            },
        );

        heal(&a.repository);
        let added = usize::from(result.is_ok());

        assert_eq!(
            (a.repository.count("snapshots"), b.repository.count("snapshots")),
            (2 + added, added),
            "{number}"
        );

        assert_eq!(a.restore(&earlier).unwrap(), expected);
        maintain(&a.repository, RepositoryTask::Verify(DataSubset::ALL)).unwrap();

        match result {
            Ok(outcome) => assert_eq!(a.restore(&outcome.snapshots[1].id).unwrap(), describe(&a.files)),
            Err(error) => assert!(error.to_string().contains("no storage space"), "{error}"),
        }

        if !has_failed.load(Ordering::SeqCst) {
            return assert!(number > 10 && added == 1);
        }
    }
}

#[test]
fn a_large_backup_to_a_full_destination_ends_with_the_reason() {
    let site = Site::new();
    let block = Random(0).bytes(1 << 20);

    site.write(
        "large",
        (0..30).map(|cut| &block[cut..]).collect::<Vec<_>>().concat(),
    );

    cool_down();

    site.repository.on_call(|operation, _| {
        if operation == "put" {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    });

    let error = command(&site.job(), TUNING, &[&site.repository], |_| {})
        .unwrap_err()
        .to_string();

    assert!(
        error.starts_with("cannot write data/") && error.contains("no storage space"),
        "{error}"
    );
}

#[test]
fn a_prune_frees_space_after_the_grace_period_and_restic_accepts_the_result() {
    let (site, first, (second, expected)) = with_two_backups();
    maintain(&site.repository, prune(&[&first, "unknown"], PRUNE_GRACE)).unwrap();
    assert!(site.repository.bytes() > 350_000);

    assert_eq!(
        maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL))
            .unwrap()
            .snapshots
            .iter()
            .map(|kept| &kept.id)
            .collect::<Vec<_>>(),
        [&second]
    );

    site.restic(&["check", "--read-data"]);
    maintain(&site.repository, prune(&[&first], Duration::ZERO)).unwrap();
    assert!(site.repository.bytes() < 60_000, "{}", site.repository.bytes());
    assert_eq!(site.restore(&second).unwrap(), expected);
}

#[test]
fn a_prune_that_is_interrupted_at_any_request_damages_nothing() {
    let (site, first, (second, expected)) = with_two_backups();
    let files = site.repository.files();

    for number in 0.. {
        *site.repository.files.lock().unwrap() = files.clone();
        let has_failed = fail_at(&site.repository, number, true);
        let result = maintain(&site.repository, prune(&[&first], Duration::ZERO));
        heal(&site.repository);
        assert_eq!(result.is_err(), has_failed.load(Ordering::SeqCst), "{number}");
        assert_eq!(site.restore(&second).unwrap(), expected, "{number}");
        maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL)).unwrap();

        if result.is_ok() {
            return assert!(number > 10);
        }
    }
}

#[test]
fn a_backup_fails_if_a_prune_has_marked_what_it_uses() {
    let (site, first, (second, _)) = with_two_backups();

    let result = command(&site.job(), TUNING, &[&site.repository], |message| {
        if let ControlMessage::Done(_) = message {
            let run = || maintain(&site.repository, prune(&[&first, &second], PRUNE_GRACE)).unwrap();
            std::thread::scope(|scope| scope.spawn(run).join().unwrap());
        }
    });

    assert!(matches!(result, Err(SessionError::Pruned)), "{result:?}");
    assert_eq!(site.repository.count("snapshots"), 0);
    let (snapshot, expected) = site.back_up();
    assert_eq!(site.restore(&snapshot).unwrap(), expected);
}

#[test]
fn a_prune_keeps_what_a_backup_has_come_to_use_meanwhile() {
    let (site, first, (second, expected)) = with_two_backups();

    // The snapshot appears when the prune has made its plan.
    let mut late = site
        .repository
        .files
        .lock()
        .unwrap()
        .remove_entry(&format!("snapshots/{second}"));

    let repository = Arc::downgrade(&site.repository);

    site.repository.on_call(move |operation, _| {
        repository
            .upgrade()
            .unwrap()
            .files
            .lock()
            .unwrap()
            .extend(late.take_if(|_| operation == "put"));

        Ok(())
    });

    maintain(&site.repository, prune(&[&first], PRUNE_GRACE)).unwrap();
    assert_eq!(site.restore(&second).unwrap(), expected);
}

/// rustic panicked if a tree was damaged while the tree of another snapshot was still on its way. The check recovered, but only in
/// tests: a real worker ended at the panic.
#[test]
fn verify_names_the_damage_in_a_slow_store() {
    let (site, ..) = with_two_backups();
    let (crash, crashes) = std::sync::mpsc::channel();

    // Other tests of this process may panic too.
    crate::worker::limits::on_crash(move |reason| {
        eprintln!("{reason}");

        if reason.contains("rustic_core") {
            let _ = crash.send(reason);
        }
    });

    // The packs of data are larger.
    let mut trees = site.repository.files();
    trees.retain(|path, content| path.starts_with("data") && content.len() < 10_000);
    assert_eq!(trees.len(), 2);

    for (path, content) in &trees {
        site.repository.put(path, vec![0; content.len()].into()).unwrap();
    }

    site.repository.on_call(move |_, path| {
        if trees.contains_key(path) {
            std::thread::sleep(Duration::from_millis(400));
        }

        Ok(())
    });

    let result = maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL));
    assert!(matches!(result, Err(SessionError::Damaged(_))), "{result:?}");
    assert_eq!(crashes.try_iter().collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn verify_finds_a_flipped_byte_or_a_loss_in_any_file() {
    let (site, ..) = with_two_backups();
    let files = site.repository.files();

    for (path, content) in &files {
        let mut flipped = content.to_vec();
        flipped[content.len() / 2] ^= 1;
        site.repository.put(path, flipped.into()).unwrap();

        assert!(
            matches!(
                maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL)),
                Err(SessionError::Damaged(_))
            ),
            "{path}"
        );

        if path.starts_with("snapshots") {
            let listed = maintain(&site.repository, RepositoryTask::Snapshots).unwrap();
            assert_eq!((listed.snapshots.len(), listed.warnings.len()), (1, 1));
        } else {
            site.repository.remove(path).unwrap();

            assert!(
                matches!(
                    maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL)),
                    Err(SessionError::Damaged(_))
                ),
                "{path}"
            );
        }

        site.repository.put(path, content.clone()).unwrap();
    }

    maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL)).unwrap();
}

#[test]
fn one_share_finds_a_flipped_byte_and_each_finds_a_loss() {
    let (site, ..) = with_two_backups();

    let (path, content) = site
        .repository
        .files()
        .into_iter()
        .max_by_key(|(_, content)| content.len())
        .unwrap();

    let failures = || {
        (0..3)
            .filter(|number| {
                maintain(
                    &site.repository,
                    RepositoryTask::Verify(DataSubset {
                        number: *number,
                        of: 3,
                    }),
                )
                .is_err()
            })
            .count()
    };

    site.repository
        .put(
            &path,
            [&content[..100], &[!content[100]], &content[101..]]
                .concat()
                .into(),
        )
        .unwrap();

    assert_eq!(failures(), 1);
    site.repository.remove(&path).unwrap();
    assert_eq!(failures(), 3);
}

#[test]
fn a_destination_that_does_not_answer_is_not_damaged() {
    let (site, ..) = with_two_backups();

    site.repository.on_call(|_, path| {
        if path.starts_with("data/") {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    });

    let verified = maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL));
    assert!(matches!(verified, Err(SessionError::Failed(_))), "{verified:?}");
}

#[test]
fn a_restore_of_damaged_data_fails() {
    let (site, first, _) = with_two_backups();

    let (path, content) = site
        .repository
        .files()
        .into_iter()
        .max_by_key(|(_, content)| content.len())
        .unwrap();

    site.repository
        .put(
            &path,
            [&content[..100], &[!content[100]], &content[101..]]
                .concat()
                .into(),
        )
        .unwrap();

    assert!(site.restore(&first).is_err());
}

/// rustic's prune takes the two blobs for duplicates, and keeps only one.
#[test]
fn a_file_that_reads_like_an_empty_directory_survives_a_prune() {
    const EMPTY: &str = "{\"nodes\":[]}\n";
    let (site, first, (second, _)) = with_two_backups();
    fs::create_dir(site.files.join("empty")).unwrap();
    site.write("graphs/cold.json", EMPTY);
    let (third, _) = site.back_up();

    let outcome = command(&site.job(), TUNING, &[&site.repository], |message| {
        if *message == ControlMessage::Hold {
            site.write("hot.json", EMPTY);
        }
    });

    maintain(
        &site.repository,
        prune(&[&first, &second, &third], Duration::ZERO),
    )
    .unwrap();

    assert_eq!(
        site.restore(&outcome.unwrap().snapshots[0].id).unwrap(),
        describe(&site.files)
    );

    maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL)).unwrap();
}

#[test]
fn restic_reads_the_lock_of_a_server() {
    let site = Site::new();
    site.write("file", "text");
    site.back_up();

    let lock = crate::locks::RepositoryLock {
        hostname: "server 1".to_owned(),
        time: jiff::Timestamp::now(),
        ..Default::default()
    };

    let path = lock.write(&*site.repository, &key()).unwrap();
    let read = crate::locks::RepositoryLock::read(&*site.repository, &key(), &path);
    assert_eq!(read.unwrap(), Some(lock));

    site.restic(&["cat", "lock", path.trim_start_matches("locks/")]);
}
