//! Blobs in a temporary directory.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};

use super::*;
use crate::folder::Backup;

fn blob(bytes: &[u8]) -> ImageBlob {
    let digest = format!(
        "sha256:{}",
        hexadecimal(digest::digest(&digest::SHA256, bytes).as_ref())
    );

    ImageBlob {
        digest,
        size: bytes.len() as u64,
    }
}

fn save(backups: &ImageBackups, blob: &ImageBlob, mut bytes: &[u8]) -> Result<(), Failure> {
    let mut writer = backups.writer(blob);

    while let Some(length) = writer.wanted() {
        writer.write(bytes.split_off(..length).unwrap().to_vec())?;
    }

    Ok(())
}

fn key(password: &str) -> ImageKey {
    ImageKey::derive(&DataPasswords::parse(password))
}

#[test]
fn a_leaked_password_opens_only_the_blobs_from_before_its_replacement() {
    let dir = tempfile::tempdir().unwrap();
    let leaked = ImageBackups::new(dir.path(), key("password"));
    let replaced = ImageBackups::new(dir.path(), key("password\nbackup2x00 later"));

    save(&leaked, &blob(b"earlier"), b"earlier").unwrap();
    save(&replaced, &blob(b"later"), b"later").unwrap();

    assert_eq!(replaced.read(&blob(b"earlier"), 0).unwrap(), b"earlier");
    assert_eq!(replaced.read(&blob(b"later"), 0).unwrap(), b"later");
    assert!(leaked.read(&blob(b"later"), 0).is_err());

    let note = ImageRestoreNote {
        destination: dir.path().to_owned(),
        key: replaced.key.clone(),
        records: BTreeSet::new(),
    };

    note.leave(dir.path()).unwrap();
    assert!(replaced.has_key(&ImageRestoreNote::read(dir.path()).unwrap().unwrap().key));
}

#[test]
fn a_blob_is_stored_encrypted_and_only_with_its_own_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let backups = ImageBackups::new(dir.path(), key("password"));
    let bytes = b"secret".repeat(PART_BYTES as usize / 6 + 1);
    let large = blob(&bytes);
    let empty = blob(b"");
    assert!(save(&backups, &large, &vec![0; bytes.len()]).is_err());

    assert!(
        backups.tree.list("").unwrap().is_empty(),
        "a node has sent other bytes"
    );

    save(&backups, &large, &bytes)
        .and(save(&backups, &empty, b""))
        .unwrap();

    assert!(
        [&large, &empty]
            .iter()
            .all(|blob| backups.stored().unwrap().has(blob) && backups.verify(blob).is_ok())
    );

    assert_eq!(
        [backups.read(&large, 0).unwrap(), backups.read(&large, 1).unwrap()].concat(),
        bytes
    );

    let mut sealed = backups.tree.read(&path(&large, 0), None).unwrap().to_vec();
    assert!(!sealed[..999].windows(6).any(|window| window == b"secret"));
    let other = ImageBackups::new(dir.path(), key("of another cluster"));
    assert!(!other.stored().unwrap().has(&large));

    sealed[99] ^= 1;
    backups.tree.put(&path(&large, 0), &sealed).unwrap();

    assert_eq!(
        backups.verify(&large).unwrap_err().code(),
        command::failure::FailureCode::Damaged as u8
    );

    backups.tree.put(&path(&large, 0), &sealed[1..]).unwrap();
    assert!(!backups.stored().unwrap().has(&large), "a copy was cut off");
}

/// The folder and the content of a blob according to docs/reference/files.md, made by another implementation.
#[test]
fn the_format_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    let backups = ImageBackups::new(dir.path(), key("password"));
    let file = format!("images/d969824b2cce9fdc/blobs/{}/0", digits(&blob(b"layer")));

    BackupFolder(dir.path().to_owned())
        .put(
            &file,
            &STANDARD
                .decode("fD/iqP11fNpe+eqBPfE9cQkzdCsDyPNNBnv3KL2Sfv80")
                .unwrap(),
        )
        .unwrap();

    assert_eq!(backups.read(&blob(b"layer"), 0).unwrap(), b"layer");
}

#[test]
fn a_blob_stays_while_any_backup_of_the_objects_may_name_it() {
    let dir = tempfile::tempdir().unwrap();
    let backups = ImageBackups::new(dir.path(), key("password"));

    let of = |letters: &str| {
        letters
            .bytes()
            .map(|letter| blob(&[letter]))
            .collect::<BTreeSet<_>>()
    };

    "abcd"
        .bytes()
        .for_each(|letter| save(&backups, &blob(&[letter]), &[letter]).unwrap());

    backups.pin("manual", &of("d")).unwrap();

    // The schedule keeps 20 seconds. `oldest` is the time of its oldest backup.
    let left = |used: &str, oldest: Option<i64>, has_manual: bool, now: i64| {
        let time = |second| Timestamp::constant(second, 0);

        let scheduled = oldest.map(|second| Backup {
            scheduled: true,
            time: time(second),
            ..Backup::default()
        });

        let manual = has_manual.then(|| Backup {
            name: "manual".to_owned(),
            ..Backup::default()
        });

        let objects: Vec<_> = scheduled.into_iter().chain(manual).collect();

        backups
            .sweep(&of(used), &objects, SignedDuration::from_secs(20), time(now))
            .unwrap();

        let stored = backups.stored().unwrap();

        "abcd"
            .chars()
            .filter(|letter| stored.has(&blob(&[*letter as u8])))
            .collect::<String>()
    };

    assert_eq!(left("a", Some(80), true, 100), "abcd");

    assert_eq!(
        left("a", Some(100), true, 999_999),
        "abcd",
        "the clock has jumped"
    );

    assert_eq!(
        left("a", None, true, 999_999),
        "abcd",
        "the backups of the objects are missing"
    );

    assert_eq!(
        left("a", Some(110), true, 115),
        "abcd",
        "the kept time has not passed"
    );

    // An image with `c` is pushed, and removed again.
    backups.mark_used(&[blob(b"c")]).unwrap();
    assert_eq!(left("a", Some(110), true, 130), "acd");
    assert_eq!(left("a", Some(140), false, 160), "ad");
    assert_eq!(left("a", Some(170), false, 190), "a");
    assert!(backups.tree.list("unused").unwrap().is_empty());
}

#[test]
fn a_damaged_blob_counts_as_missing_until_it_is_whole_again() {
    let dir = tempfile::tempdir().unwrap();
    let backups = ImageBackups::new(dir.path(), key("password"));
    let layer = blob(b"layer");
    save(&backups, &layer, b"layer").unwrap();

    let mut sealed = backups.tree.read(&path(&layer, 0), None).unwrap().to_vec();
    sealed[20] ^= 1;
    backups.tree.put(&path(&layer, 0), &sealed).unwrap();
    let mut stored = backups.stored().unwrap();

    assert!(backups.verify_and_note(&layer, &mut stored).is_err());
    assert!(!backups.stored().unwrap().has(&layer));

    save(&backups, &layer, b"layer").unwrap();
    backups.verify_and_note(&layer, &mut stored).unwrap();
    assert!(backups.stored().unwrap().has(&layer));
}

/// Each push of one tag stayed for the kept time, so one namespace could fill the destination.
#[test]
fn a_namespace_displaces_only_its_own_earlier_images() {
    const LAYER_BYTES: usize = 20_000;
    let dir = tempfile::tempdir().unwrap();
    let backups = ImageBackups::new(dir.path(), key("password"));
    let layer = |letter: char| blob(&[letter as u8; LAYER_BYTES]);
    let mut owners = backups.owners().unwrap();
    let mut stored = backups.stored().unwrap();
    let mut present = BTreeMap::new();
    backups.pin("manual", &[layer('d')].into()).unwrap();

    // Each namespace has one tag, and room for three layers.
    for (namespace, letter, expected) in [
        ("other", 'a', "a"),
        ("other", 'b', "ab"),
        ("tenant", 'a', "ab"),
        ("tenant", 'c', "abc"),
        ("tenant", 'd', "abcd"),
        ("tenant", 'e', "abcde"),
        ("tenant", 'f', "abdef"),
        ("tenant", 'g', "abdefg"),
        ("tenant", 'h', "abdfgh"),
    ] {
        let mut record = PushedImageRecord::default();
        record.image.namespace = namespace.to_owned();
        record.blobs = vec![layer(letter)];
        present.insert(namespace, record.clone());

        let quota = ImageBackupQuota {
            pushed_bytes_max: LAYER_BYTES as u64 + 1000,
            present: &present.values().cloned().collect::<Vec<_>>(),
        };

        backups.admit(&record, &quota, &mut owners, &mut stored).unwrap();
        save(&backups, &layer(letter), &[letter as u8; LAYER_BYTES]).unwrap();
        stored.add(&layer(letter));

        let listed = backups.stored().unwrap();
        let left: String = ('a'..='h').filter(|letter| listed.has(&layer(*letter))).collect();
        assert_eq!(left, expected, "{namespace} {letter}");
        assert!(backups.owners().unwrap().has_image(&record));
    }
}
