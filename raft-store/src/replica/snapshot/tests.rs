//! The formats of snapshots: which level writes which, and that no damage passes.

use mvcc::{Command, CommandBody, FEATURE_LEVEL_MAX, ProposalId, Term};

use super::*;
use crate::replica::backup::FrozenState;
use crate::tests::fixture::put;

fn apply(state: &mut StoreState, body: CommandBody) {
    state.apply(&Command::new(ProposalId(0), body), Term(1));
}

/// Three similar versions, of which one is only in the history.
fn state(level: u32) -> StoreState {
    let mut state = StoreState::default();

    apply(
        &mut state,
        CommandBody::RaiseFeatureLevel { level, membership: 0 },
    );

    for (number, name) in ["a", "b", "a"].into_iter().enumerate() {
        let content = format!(r#"{{"a":"{number}","b":"{}"}}"#, "x".repeat(520));
        apply(&mut state, CommandBody::Transact(put(name, &content)));
    }

    state
}

fn file(state: &StoreState) -> Vec<u8> {
    let mut file = Vec::new();

    encode(
        &SnapshotContents {
            state: state.clone(),
            last_applied: None,
            membership: Default::default(),
        },
        &mut file,
    )
    .unwrap();

    file
}

/// Whether the file is loaded, and whether it is accepted from another member.
fn accepted(file: &[u8]) -> [bool; 2] {
    let image = SnapshotBytes::Memory(Bytes::copy_from_slice(file));
    [image.load().is_ok(), image.verified().is_ok()]
}

fn correct_checksum(file: &mut [u8], form: HashForm) {
    let (body, end) = file.split_at_mut(file.len() - CHECKSUM);
    let mut checksum = Checksum::new(form);
    checksum.update(body);
    end.copy_from_slice(&checksum.value());
}

#[test]
fn the_feature_level_decides_the_format() {
    for (level, format, copies) in [(0, 1, 3), (1, 2, 3), (3, 2, 3), (4, 2, 1)] {
        let file = file(&state(level));
        let state = state(level);
        assert_eq!((file[HEAD - 1], file.len() / 520), (format, copies), "{level}");
        assert_eq!(again(&file).unwrap(), file);
        let read = SnapshotBytes::Memory(file.into()).load().unwrap().state;
        assert_eq!((read.hash(), read.feature_level()), (state.hash(), level));
        assert!(read.history().iter().eq(state.history().iter()));
    }
}

#[test]
fn no_damaged_byte_and_no_cut_passes() {
    let whole = file(&state(FEATURE_LEVEL_MAX));

    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << (at % 8);

        assert_eq!(
            [accepted(&damaged), accepted(&whole[..at])],
            [[false; 2]; 2],
            "byte {at}"
        );
    }
}

#[test]
fn the_state_hash_finds_wrong_edits_under_a_correct_checksum() {
    let mut file = file(&state(FEATURE_LEVEL_MAX));
    correct_checksum(&mut file, HashForm::Xxh3);
    assert_eq!(accepted(&file), [true; 2]);

    // The second step of `b` has one literal byte, and copies from byte 7 of `a` on.
    let step = file.windows(4).position(|head| head == [1, 0, 7, 0]).unwrap();
    assert_eq!(file[step + 6], b'1');
    file[step + 6] = b'9';
    correct_checksum(&mut file, HashForm::Xxh3);
    assert_eq!(accepted(&file), [false; 2]);
}

#[test]
fn a_form_of_the_hash_needs_its_feature_level() {
    let head = [&MAGIC[..], &[FORMAT_LEVELED]].concat();
    let old = Some(HashForm::Sha256);
    let new = Some(HashForm::Xxh3);

    for (feature_level, hash_form, form) in
        [(3, 0, old), (3, 2, None), (4, 0, old), (4, 2, new), (4, 3, None)]
    {
        let header = wire::SnapshotHeader {
            feature_level,
            hash_form,
            ..Default::default()
        };

        let read = checked_header(&head, &header.encode_to_vec()).ok();

        assert_eq!(
            read.map(|(_, checksum)| checksum.form()),
            form,
            "{feature_level} {hash_form}"
        );
    }
}

#[test]
fn an_archive_ends_where_the_level_is_raised_and_is_not_taken_for_another_history() {
    let other = state(FEATURE_LEVEL_MAX)
        .view_at(Revision(2))
        .unwrap()
        .hash()
        .to_string();

    let mut state = state(3);
    let revision = state.revision();
    let hash = state.hash();
    assert!(FrozenState(state.clone()).contradicts(revision, &other));
    assert!(FrozenState(state.clone()).contradicts(Revision(2), &hash.to_string()));

    apply(
        &mut state,
        CommandBody::RaiseFeatureLevel {
            level: FEATURE_LEVEL_MAX,
            membership: 0,
        },
    );

    let raised = FrozenState(state);
    assert!(raised.frame((revision, hash), 0).is_none());
    assert!(!raised.contradicts(revision, &hash.to_string()));
    assert!(!raised.contradicts(Revision(2), &other) && raised.contradicts(revision, &other));
}

#[test]
fn many_objects_are_read_in_order_and_only_if_complete() -> io::Result<()> {
    let mut bytes = Vec::new();

    for revision in 1..=3000 {
        let key = wire::Key {
            resource: "r".into(),
            namespace: String::new(),
            name: revision.to_string(),
        };

        let object = Some(wire::Object {
            key: Some(key),
            ..Default::default()
        });

        let entry = wire::Entry {
            object,
            revision,
            created: revision,
            ..Default::default()
        };

        write_record(&mut bytes, &entry.encode_to_vec())?;
    }

    let read = |mut bytes: &[u8], count| read_objects(&mut bytes, StateRestorer::new(0), count);

    let state = read(&bytes, 3000)?
        .finish(Revision(3000), Revision(3000))
        .map_err(invalid)?;

    assert_eq!(state.view().len(), 3000);
    assert!(read(&bytes[..bytes.len() - 1], 3000).is_err());
    assert!(read(&bytes, u64::MAX).is_err());
    Ok(())
}

#[test]
fn opening_removes_an_interrupted_snapshot_but_not_one_that_is_being_written() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let abandoned = dir.path().join(".kontiki-unfinished-1");
    let snapshot = dir.path().join("1.snapshot");
    std::fs::write(&abandoned, "half").expect("writable");

    super::write_file(&snapshot, |writer| {
        super::SnapshotStorage::in_dir(dir.path())?;
        writer.write_all(b"whole")
    })
    .expect("its file is not removed");

    assert!(!abandoned.exists());
    assert_eq!(std::fs::read(snapshot).expect("readable"), b"whole");
}
