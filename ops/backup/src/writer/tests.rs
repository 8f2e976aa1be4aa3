//! A writer follows a store in memory.

use std::sync::LazyLock;

use access::seal::{OsRandom, SecureRandom as _};
use jiff::SignedDuration;
use nix::sys::stat::Mode;
use raft_store::backup::ArchiveFrame;
use raft_store::{Env, Key, StoreOptions, StoredObject, Transaction, WriteOperation};

use super::*;
use crate::bucket::fake::{StoreFault, serve};
use crate::keys::{self, BackupKeyring};
use crate::reader::BackupReader;

/// The keys of a cluster that this version has founded.
static KEYRING: LazyLock<Arc<Keyring>> = LazyLock::new(|| Arc::new(keys::generate_keyring()));

const NEVER: BackupRetention = BackupRetention {
    every: SignedDuration::MAX,
    keep: SignedDuration::MAX,
};

fn keys() -> BackupKeyring {
    BackupKeyring::new(&KEYRING)
}

fn writer_to(store: &Store, dir: &Path) -> BackupWriter {
    let target = BackupTarget::scheduled(dir.to_owned(), KnownDirectory::default());
    BackupWriter::new(store.clone(), KEYRING.clone(), target)
}

/// A store, and a runtime that lets the test block as the writer does.
fn new_store() -> (Store, tokio::runtime::Runtime) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let store = runtime.block_on(Store::open(StoreOptions::in_memory(), Env::system()));
    (store.unwrap(), runtime)
}

/// Takes a step with a quorum. A new backup has the revision of the store as its second.
fn follow(writer: &mut BackupWriter, retention: BackupRetention) -> Backup {
    let confirmed = LoadedState {
        state: writer.store.frozen(),
        time: Timestamp::from_second(writer.store.revision().0 as i64).unwrap(),
    };

    assert!(writer.step(retention, Some(confirmed), true).unwrap());
    writer.backup().unwrap()
}

fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    OsRandom.fill(&mut bytes);
    bytes
}

async fn write(store: &Store) -> u64 {
    write_bytes(store, b"{}").await
}

async fn write_bytes(store: &Store, bytes: &[u8]) -> u64 {
    let object = StoredObject {
        key: Key::new("configmaps", "default", "one"),
        uid: "1".into(),
        version: "v1".into(),
        sealing: None,
        labels: Vec::new(),
        attributes: Vec::new(),
        owners: Vec::new(),
        metadata: 0..0,
        revision_at: 0,
        bytes: bytes.to_vec().into(),
    };

    store
        .propose(Transaction {
            operations: vec![WriteOperation::Put(object)],
            ..Transaction::default()
        })
        .await
        .unwrap();

    store.revision().0
}

/// Each backup seems to be from 1970, so the next one is due at once.
fn step(writer: &mut BackupWriter, has_quorum: bool, is_last: bool) -> Result<bool, Failure> {
    let time = Timestamp::from_second(writer.store.revision().0 as i64).unwrap();

    let confirmed = has_quorum.then(|| LoadedState {
        state: writer.store.frozen(),
        time,
    });

    writer.step(
        BackupRetention {
            every: SignedDuration::from_secs(10),
            keep: SignedDuration::MAX,
        },
        confirmed,
        is_last,
    )
}

#[tokio::test]
async fn no_revision_is_missing_when_the_form_of_the_hash_changes() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();

    let dir = std::env::temp_dir().join(format!("kontiki-writer-forms-{}", std::process::id()));
    let first = write(&store).await;

    assert!(step(&mut writer_to(&store, &dir), true, true).unwrap());

    write(&store).await;
    assert_eq!(store.frozen().form(), HashForm::Sha256);
    store.raise_feature_level().await.unwrap();
    write(&store).await;

    // Also a writer that starts after the change continues the archive.
    let mut writer = writer_to(&store, &dir);
    writer.open = writer.resumed();
    assert!(step(&mut writer, false, true).unwrap());
    let last = write(&store).await;

    let confirmed = LoadedState {
        state: store.frozen(),
        time: Timestamp::now(),
    };

    assert!(writer.step(NEVER, Some(confirmed), true).unwrap());

    let [old, new] = &folder::list(&dir).unwrap()[..] else {
        panic!("no new backup has begun")
    };

    for revision in first..=last {
        assert_eq!(
            old.load(RestoreTarget::Revision(revision), Some(&keys()))
                .unwrap()
                .state
                .view()
                .revision()
                .0,
            revision
        );
    }

    assert_eq!(
        new.load(RestoreTarget::Latest, Some(&keys()))
            .unwrap()
            .state
            .form(),
        HashForm::Xxh3
    );

    std::fs::remove_dir_all(&dir).unwrap();
}

/// The archive used to go on until the next backup was due, although none of its frames could be restored.
#[tokio::test]
async fn a_new_backup_follows_damage_to_the_open_one() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();

    let step = |writer: &mut BackupWriter| {
        let confirmed = LoadedState {
            state: store.frozen(),
            time: Timestamp::from_second(store.revision().0 as i64).unwrap(),
        };

        if let Some(open) = &mut writer.open {
            open.checked = None;
        }

        assert!(writer.step(NEVER, Some(confirmed), true).unwrap());
        writer.backup().unwrap()
    };

    for damaged in ["nothing", "json", "snapshot", "archive", "verification"] {
        let dir = tempfile::tempdir().unwrap();
        let mut writer = writer_to(&store, dir.path());
        step(&mut writer);
        write(&store).await;
        let first = step(&mut writer);

        match damaged {
            "nothing" => {}
            "verification" => {
                let failure = Failure::new(FailureCode::Damaged, "a flipped bit");
                let notes = DamageNotes::new(dir.path(), &first.cluster);
                notes.record(destination::VerifiedPart::Objects, &first, Some(&failure));
            }
            extension => std::fs::write(first.archive().with_extension(extension), "x").unwrap(),
        }

        let revision = write(&store).await;
        let last = step(&mut writer);
        let loaded = last.load(RestoreTarget::Latest, Some(&keys())).unwrap();

        assert_eq!(last.name == first.name, damaged == "nothing", "{damaged}");
        assert_eq!(loaded.state.view().revision().0, revision);
    }
}

#[tokio::test]
async fn the_archive_continues_without_a_quorum_and_while_a_snapshot_is_written() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();

    let dir = std::env::temp_dir().join(format!("kontiki-writer-{}", std::process::id()));

    let end = |backup: &Backup| {
        backup
            .load(RestoreTarget::Latest, Some(&keys()))
            .unwrap()
            .state
            .view()
            .revision()
            .0
    };

    let mut writer = writer_to(&store, &dir);
    assert!(!step(&mut writer, false, true).unwrap() && !dir.exists());
    assert!(step(&mut writer, true, true).unwrap());
    let revision = write(&store).await;
    assert!(step(&mut writer, false, true).unwrap());

    let [first] = &folder::list(&dir).unwrap()[..] else {
        panic!("a backup without a quorum")
    };

    assert_eq!(end(first), revision);

    // The next backup waits while it lists the directory.
    let pipe = dir.join("slow.json");
    nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    std::fs::write(pipe.with_extension("snapshot"), "").unwrap();
    assert!(step(&mut writer, true, false).unwrap());
    let revision = write(&store).await;
    assert!(step(&mut writer, true, false).unwrap());
    assert_eq!(end(first), revision);
    std::fs::write(&pipe, "").unwrap();
    std::fs::remove_file(&pipe).unwrap();
    assert!(step(&mut writer, false, true).unwrap());
    let second = folder::list(&dir).unwrap().pop().unwrap();
    assert_eq!((second.revision, end(&second)), (revision - 1, revision));

    // A failure is reported until an archive has the changes.
    std::fs::remove_dir_all(&dir).unwrap();
    write(&store).await;
    assert!(step(&mut writer, false, false).is_err());
    assert!(!step(&mut writer, false, false).unwrap() && writer.failure().is_some());
    assert!(step(&mut writer, true, true).unwrap() && writer.failure().is_none());
    std::fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn no_file_shows_an_object_and_a_small_change_of_a_large_one_takes_little_room() {
    let (store, runtime) = new_store();
    let dir = tempfile::tempdir().unwrap();
    let mut writer = writer_to(&store, dir.path());

    let mut object = [&b"password"[..], &random_bytes(1_000_000)].concat();
    runtime.block_on(write_bytes(&store, &object));
    let backup = follow(&mut writer, NEVER);

    for number in 1..=10 {
        object[number * 1000] ^= 1;
        runtime.block_on(write_bytes(&store, &object));
        follow(&mut writer, NEVER);
    }

    for file in [backup.archive(), backup.path.with_extension("snapshot")] {
        let bytes = std::fs::read(file).unwrap();
        assert!(!bytes.windows(8).any(|window| window == b"password"));
    }

    let loaded = backup.load(RestoreTarget::Latest, Some(&keys())).unwrap();
    let archive_bytes = std::fs::metadata(backup.archive()).unwrap().len();

    assert_eq!(loaded.state.view().hash(), store.hash());
    assert!(archive_bytes < 10_000, "{archive_bytes}");
}

#[test]
fn a_backup_opens_only_with_its_key_its_description_and_its_own_frames() {
    let (store, runtime) = new_store();
    let dir = tempfile::tempdir().unwrap();
    let mut writer = writer_to(&store, dir.path());
    let backup = follow(&mut writer, NEVER);
    let start = end_of(&store.frozen());
    runtime.block_on(write(&store));
    follow(&mut writer, NEVER);

    let code = |backup: &Backup, keys: Option<&BackupKeyring>| {
        backup
            .load(RestoreTarget::Latest, keys)
            .err()
            .map(|failure| failure.code())
    };

    let foreign = BackupKeyring::new(&keys::generate_keyring());
    assert_eq!(code(&backup, Some(&keys())), None);
    assert_eq!(code(&backup, None), Some(FailureCode::Permission as u8));
    assert_eq!(code(&backup, Some(&foreign)), Some(FailureCode::Conflict as u8));

    assert_eq!(backup.compare_checksums().unwrap().revision, store.revision().0);

    let redated = Backup {
        time: Timestamp::now(),
        ..backup.clone()
    };

    assert_eq!(code(&redated, Some(&keys())), Some(FailureCode::Damaged as u8));

    // These have right checksums, and lead to the right state.
    let plain = store.frozen().frame(start, 0).unwrap();
    let mut earlier = ArchiveFrame::read(&mut &std::fs::read(backup.archive()).unwrap()[..])
        .unwrap()
        .unwrap();
    earlier.time_ms -= 1;

    for frame in [plain, earlier] {
        std::fs::write(backup.archive(), frame.encode()).unwrap();
        assert_eq!(code(&backup, Some(&keys())), Some(FailureCode::Damaged as u8));
    }

    std::fs::write(backup.path.with_extension("snapshot"), "x").unwrap();
    assert_eq!(
        backup.compare_checksums().unwrap_err().code(),
        FailureCode::Damaged as u8
    );
}

#[test]
fn an_upgraded_cluster_encrypts_after_the_commit_and_takes_a_plain_backup_only_by_its_name() {
    let (store, runtime) = new_store();
    let dir = tempfile::tempdir().unwrap();
    let keyring = Arc::new(Keyring::generate(&mut OsRandom));

    let upgraded = || {
        BackupWriter::new(
            store.clone(),
            keyring.clone(),
            writer_to(&store, dir.path()).target.clone(),
        )
    };

    let load = |from: &Path, at, keyring: &Keyring| {
        let reader = BackupReader::open(from)?.with_keys(Some(Arc::new(BackupKeyring::new(keyring))));
        reader
            .load(None, at, &|_| {})
            .map(|_| reader.unauthenticated().is_none())
    };

    let mut writer = upgraded();
    let plain = follow(&mut writer, NEVER);
    assert!(plain.key.is_none(), "an earlier version can read it");
    assert!(!load(dir.path(), RestoreTarget::Latest, &keyring).unwrap());

    // The directory looks the same after a writer of the destination has replaced all encrypted backups.
    let wary = BackupReader::open(dir.path()).unwrap().expecting_encryption(true);
    assert!(wary.load(None, RestoreTarget::Latest, &|_| {}).is_err());

    runtime.block_on(write(&store));
    runtime.block_on(store.raise_feature_level()).unwrap();
    assert!(follow(&mut writer, NEVER).key.is_some());

    let before = RestoreTarget::Time(plain.time);
    assert!(load(dir.path(), RestoreTarget::Latest, &keyring).unwrap());
    let refusal = load(dir.path(), before, &keyring).unwrap_err();
    assert!(refusal.summary().contains("is not authenticated"), "{refusal}");
    assert!(!load(&plain.path, before, &keyring).unwrap());
    assert!(
        load(&plain.path, before, &KEYRING).is_err(),
        "that cluster has always encrypted"
    );

    // Another writer of the destination adds a backup in the name of this server.
    runtime.block_on(write(&store));

    let seen = LoadedState {
        state: store.frozen(),
        time: Timestamp::now(),
    };

    let mut planted = Backup::begin(
        dir.path(),
        &seen,
        &plain.server,
        plain.history.clone().unwrap(),
        None,
    )
    .unwrap();
    planted.scheduled = true;
    publish(&planted, &[]).unwrap();

    let refusal = load(dir.path(), RestoreTarget::Latest, &keyring).unwrap_err();
    assert!(refusal.summary().contains("is not authenticated"), "{refusal}");
    assert!(
        !load(&planted.path, RestoreTarget::Latest, &keyring).unwrap(),
        "the user names it"
    );
    assert!(
        upgraded().resumed().is_none(),
        "its archive would get the changes in plain text"
    );
}

/// One object that was rewritten all the time used to fill the disk.
#[test]
fn archives_stay_within_their_budget_and_a_restore_says_what_was_given_up() {
    const BUDGET: u64 = 400_000;
    let (store, runtime) = new_store();
    let dir = tempfile::tempdir().unwrap();
    let mut writer = writer_to(&store, dir.path());
    writer.target.archives_bytes_max = BUDGET;
    let first = follow(&mut writer, NEVER);

    for _ in 0..100 {
        runtime.block_on(write_bytes(&store, &random_bytes(20_000)));
        follow(&mut writer, NEVER);

        let files = std::fs::read_dir(dir.path()).unwrap();
        let bytes: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
        assert!(bytes < BUDGET + BUDGET / 2, "{bytes}");
    }

    let reader = BackupReader::open(dir.path())
        .unwrap()
        .with_keys(Some(Arc::new(keys())));
    let revision = |at| {
        reader
            .load(None, at, &|_| {})
            .map(|loaded| loaded.state.view().revision().0)
    };

    assert_eq!(revision(RestoreTarget::Latest).unwrap(), store.revision().0);
    assert_eq!(
        revision(RestoreTarget::Revision(first.revision)).unwrap(),
        first.revision
    );

    let refusal = revision(RestoreTarget::Time(first.time + SignedDuration::from_secs(2))).unwrap_err();
    assert!(
        refusal.summary().contains("has given up the changes"),
        "{refusal}"
    );
}

/// The store of the tests does not implement the request that deletes many objects.
#[test]
fn old_backups_leave_a_bucket_or_its_refusal_is_reported() {
    let retention = BackupRetention {
        every: SignedDuration::from_secs(1),
        keep: SignedDuration::from_secs(1),
    };

    for (fault, kept) in [(StoreFault::None, 3), (StoreFault::RefusesDeletions, 5)] {
        let (store, runtime) = new_store();
        let dir = serve(fault);
        let mut writer = writer_to(&store, &dir);

        for _ in 0..5 {
            runtime.block_on(write(&store));
            follow(&mut writer, retention);
        }

        assert_eq!(folder::list(&dir).unwrap().len(), kept);
        assert_eq!(
            writer.removal_failure().is_some(),
            fault == StoreFault::RefusesDeletions
        );
    }
}

#[test]
fn the_store_of_a_verification_shares_the_objects_with_the_loaded_state() {
    let (store, runtime) = new_store();
    runtime.block_on(store.raise_feature_level()).unwrap();
    runtime.block_on(write(&store));

    let state = store.frozen();
    let bytes = |view: &raft_store::View| view.entries().next().unwrap().object.bytes.read().as_ptr();
    let before = bytes(state.view());

    let options = StoreOptions::in_memory();
    let member = options.member;
    let booting = Store::open_on(move || state.storage_in_memory(member), options, Env::system());
    let booted = runtime.block_on(booting).unwrap();

    assert_eq!(bytes(&booted.view()), before);
    assert_eq!(runtime.block_on(write(&booted)), store.revision().0 + 1);
}
