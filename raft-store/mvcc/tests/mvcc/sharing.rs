//! Similar objects share their bytes, in memory and in records, and neither a reader nor the hash sees it.

use std::collections::BTreeSet;

use bytes::Bytes;
use mvcc::records::{self, StateHasher, StateRestorer};
use mvcc::wire::MalformedMessage;
use mvcc::{
    Command, CommandBody, Entry, FEATURE_LEVEL_MAX, HashForm, Key, ProposalId, Revision, StoreState,
    StoredObject, Term, Transaction, WriteOperation,
};
use proptest::prelude::*;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::wire::{hex, unhex};

pub fn raise(state: &mut StoreState) {
    apply(
        state,
        CommandBody::RaiseFeatureLevel {
            level: FEATURE_LEVEL_MAX,
            membership: 0,
        },
    );
}

/// Converts a state to records and back.
pub fn restarted(state: &StoreState) -> StoreState {
    restored(state, &written(state)).expect("what was written is valid")
}

fn written(state: &StoreState) -> Vec<Bytes> {
    let mut all = Vec::new();

    let Ok(()) = records::write::<std::convert::Infallible>(state, |record| {
        all.push(Bytes::copy_from_slice(record));
        Ok(())
    });

    all
}

fn restored(like: &StoreState, records: &[Bytes]) -> Result<StoreState, MalformedMessage> {
    let mut restorer = StateRestorer::new(like.feature_level());
    let (entries, changes) = records.split_at(like.view().len());
    entries.iter().try_for_each(|entry| restorer.entry(entry))?;

    changes
        .iter()
        .try_for_each(|change| restorer.change(change.clone()))?;

    restorer.finish(like.revision(), like.history().oldest())
}

fn apply(state: &mut StoreState, body: CommandBody) {
    state.apply(&Command::new(ProposalId(0), body), Term(1));
}

fn run(state: &mut StoreState, operation: WriteOperation) {
    apply(
        state,
        CommandBody::Transact(Transaction {
            operations: vec![operation],
            ..Transaction::default()
        }),
    );
}

fn compact(state: &mut StoreState) {
    apply(state, CommandBody::Compact(state.revision()));
}

fn raised() -> StoreState {
    let mut state = StoreState::default();
    raise(&mut state);
    state
}

fn object(name: &str, owner: &str, bytes: impl Into<mvcc::ObjectBytes>) -> StoredObject {
    StoredObject {
        key: Key::new("pods", "default", name),
        uid: "7b1c".into(),
        version: "v1".into(),
        sealing: None,
        labels: vec![("app".into(), "web".into())],
        attributes: vec![("spec.nodeName".into(), "n1".into())],
        owners: vec![owner.into()],
        metadata: 10..90,
        revision_at: 11,
        bytes: bytes.into(),
    }
}

fn noise(seed: impl std::fmt::Debug, len: usize) -> String {
    let blocks = (0..len.div_ceil(64)).map(|block| hex::encode(Sha256::digest(format!("{seed:?} {block}"))));

    blocks.into_iter().collect::<String>()[..len].to_owned()
}

/// A pod that is created (stage 0), bound (1) or running (2). Its owner decides its spec.
fn pod(owner: usize, number: usize, stage: usize) -> StoredObject {
    let members = |part: &str, seed: usize, count: usize| {
        (0..count)
            .map(|at| format!(r#""{part}{at}":"{}","#, noise((part, seed, at), 20)))
            .collect::<String>()
    };

    let name = format!("web-{owner}-{}", noise(number, 5));
    let own = |len| noise((owner, number, len), len);

    let node = if stage > 0 {
        format!(r#""nodeName":"node-{}","#, number * 7)
    } else {
        String::new()
    };

    let (managed, status) = if stage > 1 {
        (members("f:status", 0, 20), members("status", 0, 20))
    } else {
        Default::default()
    };

    let text = format!(
        r#"{{"metadata":{{{}{managed}"name":"{name}","uid":"{}"}},"spec":{{{}{node}{}"volume":"token-{}"}},"status":{{"id":"{}",{status}"ip":"10.0.{number}.2"}}}}"#,
        members("f:spec", 0, 30),
        own(36),
        members("env", owner, 20),
        members("probe", owner, 10),
        own(5),
        own(64),
    );

    object(&name, &format!("owner-{owner}"), text)
}

/// The bytes that the objects take, in percent of their size.
fn percent(state: &StoreState) -> usize {
    let sum = |len: fn(&mvcc::ObjectBytes) -> usize| {
        state
            .view()
            .entries()
            .map(|entry| len(&entry.object.bytes))
            .sum::<usize>()
    };

    100 * sum(mvcc::ObjectBytes::own_len) / sum(mvcc::ObjectBytes::len)
}

fn assert_same(one: &StoreState, other: &StoreState) {
    assert!(one.view().entries().eq(other.view().entries()));
    assert!(one.history().iter().eq(other.history().iter()));

    assert_eq!(
        (one.hash(), one.view().bytes()),
        (other.hash(), other.view().bytes())
    );
}

#[test]
fn pods_of_a_template_share_their_bytes_and_only_the_new_format_shows_it() {
    let mut state = StoreState::default();

    for (stage, number, owner) in (0..3 * 40 * 2).map(|at| (at / 80, at / 2 % 40, at % 2)) {
        let pod = pod(owner, number, stage);
        run(&mut state, WriteOperation::Put(pod.clone()));
        assert_eq!(state.view().entry(&pod.key).unwrap().object, pod);
    }

    assert!(percent(&state) <= 8, "{}", percent(&state));

    let whole = written(&state);

    let generated = state
        .view()
        .entries()
        .map(|entry| mvcc::wire::entry(entry).encode_to_vec());

    assert!(
        generated
            .zip(&whole)
            .all(|(generated, record)| generated == *record)
    );

    for change in &whole[state.view().len()..] {
        let message = proto::store::Change::decode(change.clone()).unwrap();
        assert_eq!(message.encode_to_vec(), *change);

        for version in message.entry.into_iter().chain(message.previous) {
            let version = proto::store::Entry::decode(version).unwrap();
            assert_eq!((version.base_distance, version.is_base), (0, false));
        }
    }

    assert_same(&restarted(&state), &state);
    assert!(percent(&restarted(&state)) <= 8);

    raise(&mut state);
    let size = |records: &[Bytes]| records.iter().map(Bytes::len).sum::<usize>();
    let again = restarted(&state);

    assert!(
        6 * size(&written(&state)) < size(&whole),
        "{} of {}",
        size(&written(&state)),
        size(&whole)
    );

    assert_same(&again, &state);
    assert!(percent(&again) <= 8);
    assert_eq!(written(&again), written(&state));
}

#[test]
fn records_have_nothing_of_a_deleted_base() {
    let mut state = raised();

    let with = |name: &str, password: &str| {
        object(
            name,
            "o",
            format!(r#"{{"a":"{password}","b":"{}"}}"#, noise(0, 900)),
        )
    };

    run(&mut state, WriteOperation::Put(with("first", "hunter2")));
    run(&mut state, WriteOperation::Put(with("second", "other")));

    run(
        &mut state,
        WriteOperation::Delete(Key::new("pods", "default", "first")),
    );

    let has_it = |state: &StoreState| written(state).concat().windows(7).any(|part| part == b"hunter2");
    assert!(has_it(&state) && percent(&state) < 10);
    compact(&mut state);
    assert!(!has_it(&state));
}

#[test]
fn a_base_outside_of_the_window_is_neither_used_nor_accepted() {
    for (between, distance) in [(1023, 1024), (1024, 0)] {
        let mut state = raised();
        let similar = |name| object(name, "o", format!(r#"{{"a":"{name}","b":"{}"}}"#, noise(0, 2000)));
        run(&mut state, WriteOperation::Put(similar("a")));
        run(&mut state, WriteOperation::Put(similar("z")));

        for number in 0..between {
            run(
                &mut state,
                WriteOperation::Put(object(
                    &format!("n{number:04}"),
                    "p",
                    format!("{number:04}").repeat(128),
                )),
            );
        }

        compact(&mut state);
        let mut records = written(&state);
        assert_eq!(restored(&state, &records).unwrap().hash(), state.hash());
        let last = proto::store::Entry::decode(records.pop().unwrap()).unwrap();
        assert_eq!(last.base_distance, distance);

        records.push(
            proto::store::Entry {
                base_distance: 1025,
                ..last
            }
            .encode_to_vec()
            .into(),
        );

        assert_eq!(
            restored(&state, &records).err(),
            Some(MalformedMessage {
                what: "the base of an entry is missing"
            })
        );
    }
}

#[test]
fn every_damaged_byte_of_an_edited_record_is_refused_or_changes_the_hash() {
    let mut state = raised();
    (0..2).for_each(|number| run(&mut state, WriteOperation::Put(pod(0, number, 1))));
    compact(&mut state);
    let records = written(&state);

    assert_eq!(
        proto::store::Entry::decode(records[1].clone())
            .unwrap()
            .base_distance,
        1
    );

    for (at, bit) in (0..records[1].len()).flat_map(|at| [(at, 1), (at, 0x10), (at, 0x80)]) {
        let mut damaged = records[1].to_vec();
        damaged[at] ^= bit;
        let damaged = [records[0].clone(), damaged.into()];
        let mut hasher = StateHasher::new(HashForm::Xxh3);

        let hash = damaged
            .iter()
            .try_for_each(|record| hasher.entry(record))
            .map(|()| hasher.hash());

        if let Ok(read) = restored(&state, &damaged) {
            assert_eq!(hash, Ok(read.hash()), "byte {at}");

            // Only a copy of no bytes may begin anywhere.
            assert_eq!(
                read.hash() == state.hash(),
                read.view().entries().eq(state.view().entries()),
                "byte {at}"
            );
        } else {
            assert_ne!(hash, Ok(state.hash()), "byte {at}");
        }
    }
}

/// Members of all versions and all backups depend on these values.
#[test]
fn the_forms_of_the_hash_do_not_change() {
    let stored = Entry::new(
        object("web-0", "9f2e", "x".repeat(2000)),
        Revision(300),
        Revision(7),
    );

    let mut header = mvcc::wire::entry(&stored);
    let content = std::mem::take(&mut header.object.as_mut().unwrap().bytes);

    let sha256 = Sha256::new()
        .chain_update(header.encode_length_delimited_to_vec())
        .chain_update(content)
        .finalize();

    let mut state = StoreState::restored(3, Revision(300), Revision(300), [stored.into()], []);
    assert_eq!(state.hash().to_bytes()[..], sha256[..]);
    assert_eq!(state.hash().to_string().len(), 64);
    raise(&mut state);
    assert_eq!(state.hash().to_string(), "b6ddd948330e762ca95a289a67dd7a37");

    assert_eq!(
        state.hashed_in(HashForm::Sha256).hash().to_bytes()[..],
        sha256[..]
    );
}

/// The file has the records of the version that introduced edits, and is never written again. Later versions may choose other edits.
#[test]
fn golden_records_with_edits_are_read() {
    let mut state = raised();
    let text = |own: &str| format!(r#"{{"a":"{own}","b":"{}","c":"{own}{own}"}}"#, noise(0, 512));

    for (name, own) in [("a", "1"), ("b", "22"), ("c", ""), ("a", "333")] {
        run(&mut state, WriteOperation::Put(object(name, "o", text(own))));
    }

    run(
        &mut state,
        WriteOperation::Delete(Key::new("pods", "default", "c")),
    );

    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/mvcc/golden/edits.hex");

    if std::env::var_os("UPDATE").is_some() && !path.exists() {
        let records: Vec<_> = written(&state).iter().map(|record| hex(record)).collect();
        std::fs::write(&path, records.join("\n")).unwrap();
    }

    let golden = std::fs::read_to_string(path).unwrap();

    let read = restored(
        &state,
        &golden
            .split("\n\n")
            .map(|record| unhex(record).into())
            .collect::<Vec<_>>(),
    )
    .unwrap();

    assert_same(&read, &state);
}

#[test]
fn the_hash_covers_every_field() {
    let changes: [fn(&mut StoredObject); 15] = [
        |_| (),
        |object| object.key.resource = "nodes".into(),
        |object| object.key.namespace = "other".into(),
        |object| object.key = Key::new("pods", "defaulta", ""),
        |object| object.uid = "other".into(),
        |object| object.version = "v2".into(),
        |object| object.sealing = Some("".into()),
        |object| object.labels[0].0 = "other".into(),
        |object| object.attributes[0].1 = "other".into(),
        |object| object.labels.append(&mut object.attributes),
        |object| object.sealing = object.owners.pop(),
        |object| object.metadata.start += 1,
        |object| object.metadata.end += 1,
        |object| object.revision_at += 1,
        |object| object.bytes = "[]".into(),
    ];

    let versions = changes
        .map(|change| (change, 2, 1))
        .into_iter()
        .chain([(changes[0], 3, 1), (changes[0], 2, 2)]);

    let hashes: BTreeSet<_> = versions
        .map(|(change, revision, created)| {
            let mut object = object("a", "o", "{}");
            change(&mut object);
            let entry = Entry::new(object, Revision(revision), Revision(created));

            StoreState::restored(FEATURE_LEVEL_MAX, Revision(3), Revision(3), [entry.into()], [])
                .hash()
                .to_bytes()
        })
        .collect();

    assert_eq!(hashes.len(), 17);
}

#[test]
fn the_largest_shared_object_and_the_next_size_are_read_back() {
    let mut state = raised();

    for (len, is_shared) in [(65_535, true), (65_536, false)] {
        for last in *b"12" {
            let text = [vec![b'x'; len - 1], vec![last]].concat();
            run(&mut state, WriteOperation::Put(object("a", "o", text.clone())));
            assert_eq!(*state.view().entries().next().unwrap().object.bytes.read(), *text);
        }

        assert_eq!(percent(&state) == 0, is_shared);
    }

    assert_same(&restarted(&state), &state);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, failure_persistence: None, ..ProptestConfig::default() })]

    /// Each version replaces a part of the previous one with bytes from a small alphabet, so that texts align by chance too.
    #[test]
    fn every_part_of_every_version_is_read_as_it_was_written(
        splices in prop::collection::vec((any::<usize>(), 0_usize..60, "[ab\",]{0,60}", any::<[usize; 2]>()), 1..12),
        first in "[ab\",]{700,900}",
    ) {
        let mut state = raised();
        let mut text = first.into_bytes();

        for (number, (at, removed, inserted, range)) in splices.into_iter().enumerate() {
            let at = at % (text.len() + 1);
            text.splice(at..text.len().min(at + removed), inserted.into_bytes());
            let put = object(&(number % 2).to_string(), "o", text.clone());
            run(&mut state, WriteOperation::Put(put.clone()));
            let stored = state.view().entry(&put.key).unwrap();
            let [one, other] = range.map(|at| at % (text.len() + 1));
            let range = one.min(other)..one.max(other);
            prop_assert_eq!(&*stored.object.bytes.read_part(range.clone()), &text[range]);
            prop_assert_eq!(&**stored, &Entry::new(put, stored.revision, stored.created));
        }

        assert_same(&restarted(&state), &state);
    }
}
