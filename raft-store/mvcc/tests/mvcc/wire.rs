//! Field numbers are permanent. The golden files contain commands of every kind, encoded by the version that introduced
//! them. A difference means that this version cannot read an old log.
//!
//! A new field gets a new golden file. The old files are kept and must still be readable.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use bytes::Bytes;
use mvcc::decode::TransactionDecoder;
use mvcc::encode::FieldWriter;
use mvcc::{
    Command, CommandBody, Interest, Key, Precondition, ProposalId, Revision, StoredObject, Term, Transaction,
    WriteOperation, wire,
};
use prost::Message as _;

fn key() -> Key {
    Key::new("pods", "default", "web-0")
}

fn object() -> StoredObject {
    StoredObject {
        key: key(),
        uid: "7b1c".into(),
        version: "v1".into(),
        sealing: Some("k1".into()),
        labels: vec![("app".into(), "web".into())],
        attributes: vec![("spec.nodeName".into(), "n1".into())],
        owners: vec!["9f2e".into()],
        metadata: 10..90,
        revision_at: 11,
        bytes: r#"{"kind":"Pod"}"#.into(),
    }
}

fn every_precondition() -> Vec<Precondition> {
    let attribute = ("spec.nodeName".into(), "n1".into());

    let unchanged = |range| Precondition::Unchanged {
        range,
        since: Revision(300),
    };

    vec![
        Precondition::Absent(key()),
        Precondition::Exists(key()),
        Precondition::AtRevision(key(), Revision(300)),
        Precondition::Uid(key(), "7b1c".into()),
        Precondition::Attribute {
            key: key(),
            name: "status.phase".into(),
            value: "Active".into(),
        },
        Precondition::NamespaceEmpty {
            namespace: "default".into(),
        },
        Precondition::RangeEmpty {
            resource: "pods".into(),
            namespace: None,
        },
        Precondition::RangeEmpty {
            resource: "pods".into(),
            namespace: Some("default".into()),
        },
        unchanged(Interest::Resource("pods".into())),
        unchanged(Interest::Namespace {
            resource: "pods".into(),
            namespace: "default".into(),
        }),
        unchanged(Interest::Object(key())),
        unchanged(Interest::Attribute {
            resource: "pods".into(),
            name: attribute.0,
            value: attribute.1,
        }),
        unchanged(Interest::Owner("9f2e".into())),
    ]
}

fn command(body: CommandBody) -> Command {
    Command {
        proposal: ProposalId(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
        feature_level: 3,
        body,
    }
}

fn check(name: &str, command: &Command) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/mvcc/golden")
        .join(name);

    let written = hex(&wire::command(command).encode_to_vec());

    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &written).expect("writable");
    }

    let golden = fs::read_to_string(&path).expect("readable");
    assert_eq!(written, golden, "{name}");
    let bytes = Bytes::from(unhex(&golden));
    let read = wire::read_command(proto::store::Command::decode(bytes).expect("valid")).expect("valid");
    assert_eq!(read, *command, "{name}");
    check_direct(command, &mut TransactionDecoder::default());
}

/// A command is written and read without its message exactly as with it.
pub fn check_direct(command: &Command, reader: &mut TransactionDecoder) {
    let message = wire::command(command);
    let mut direct = Vec::new();
    let mut generated = Vec::new();
    FieldWriter::after(&mut direct).command(3, command);
    FieldWriter::after(&mut generated).generated(3, &message);
    assert_eq!(direct, generated);
    let bytes = Bytes::from(message.encode_to_vec());
    let expected = matches!(command.body, CommandBody::Transact(_)).then_some(command);
    assert_eq!(reader.read(&bytes, &bytes).as_ref(), expected);
}

fn everything() -> Transaction {
    Transaction {
        preconditions: every_precondition(),
        operations: vec![WriteOperation::Put(object()), WriteOperation::Delete(key())],
        fence: Some(Term(7)),
        origin: None,
    }
}

pub fn hex(bytes: &[u8]) -> String {
    let mut lines = String::new();

    for line in bytes.chunks(40) {
        line.iter()
            .for_each(|byte| write!(lines, "{byte:02x}").expect("a string grows"));

        lines.push('\n');
    }

    lines
}

pub fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u32> = text.chars().filter_map(|digit| digit.to_digit(16)).collect();

    digits
        .chunks(2)
        .map(|pair| u8::try_from(pair[0] * 16 + pair[1]).expect("two digits"))
        .collect()
}

#[test]
fn a_transaction_with_everything() {
    check("transaction.hex", &command(CommandBody::Transact(everything())));
}

#[test]
fn a_transaction_with_its_origin() {
    let user = "ann".into();
    let client = "kubectl".into();
    let request = "patch scale".into();

    let origin = Some(
        mvcc::WriteOrigin {
            time_us: 1_700_000_000_000_001,
            user,
            client,
            request,
        }
        .into(),
    );

    let transaction = Transaction {
        origin,
        ..Transaction::default()
    };

    check("origin.hex", &command(CommandBody::Transact(transaction)));
}

#[test]
fn a_compaction() {
    check("compaction.hex", &command(CommandBody::Compact(Revision(300))));
}

#[test]
fn a_raised_feature_level() {
    check(
        "raise.hex",
        &command(CommandBody::RaiseFeatureLevel {
            level: 4,
            membership: 300,
        }),
    );
}

/// The state hash covers these bytes, so members that differ here would find each other wrong.
#[test]
fn fields_are_written_as_the_generated_code_writes_them() {
    let empty = StoredObject {
        key: Key::new("", "", ""),
        uid: "".into(),
        version: "".into(),
        sealing: Some("".into()),
        labels: vec![("".into(), "".into()), ("a".into(), "".into())],
        attributes: Vec::new(),
        owners: vec!["".into()],
        metadata: 0..0,
        revision_at: 0,
        bytes: "".into(),
    };

    // Around the sizes at which a length needs another byte.
    let sized = (0..140).chain(16_280..16_400).map(|bytes| StoredObject {
        bytes: vec![7; bytes].into(),
        ..object()
    });

    let mut reader = TransactionDecoder::default();

    for (revision, object) in (0_i64..).zip(
        [
            empty,
            StoredObject {
                sealing: None,
                ..object()
            },
        ]
        .into_iter()
        .chain(sized),
    ) {
        let origin = mvcc::WriteOrigin {
            time_us: 1 - revision,
            user: "ann".into(),
            ..mvcc::WriteOrigin::default()
        };

        let operations = vec![WriteOperation::Put(object.clone())];
        let fence = Some(Term(revision.cast_unsigned()));
        let shared = Some(origin.clone().into());

        let transaction = Transaction {
            operations,
            fence,
            origin: shared,
            ..Transaction::default()
        };

        check_direct(&command(CommandBody::Transact(transaction)), &mut reader);

        let entry = mvcc::Entry::new(
            object,
            Revision(revision.cast_unsigned() << 20),
            Revision(revision.cast_unsigned()),
        );

        let message = proto::store::PastChange {
            key: Some(wire::key(&entry.object.key)),
            origin: Some(wire::origin(&origin)),
            previous: wire::entry(&entry).encode_to_vec().into(),
            ..Default::default()
        };

        let mut written = Vec::new();

        mvcc::encode::delimited(&mut written, |fields| {
            fields.key(3, &entry.object.key);
            fields.origin(5, &origin);
            fields.entry(6, &entry);
        });

        assert_eq!(written, message.encode_length_delimited_to_vec(), "{revision}");
    }
}

#[test]
fn a_changed_message_is_read_as_the_generated_code_reads_it_or_not_at_all() {
    let origin = Some(
        mvcc::WriteOrigin {
            time_us: 5,
            user: "ann".into(),
            ..mvcc::WriteOrigin::default()
        }
        .into(),
    );

    let valid = wire::command(&command(CommandBody::Transact(Transaction {
        origin,
        ..everything()
    })));

    let valid = valid.encode_to_vec();
    let mut reader = TransactionDecoder::default();
    let mut understood = 0;

    for at in 0..valid.len() {
        let replaced = (0..=255).map(|byte| [&valid[..at], &[byte], &valid[at + 1..]].concat());

        for changed in replaced.chain([valid[..at].to_vec(), [&valid[..], &valid[at..]].concat()]) {
            let changed = Bytes::from(changed);

            let Some(read) = reader.read(&changed, &changed) else {
                continue;
            };

            let message = proto::store::Command::decode(changed).expect("valid");
            assert_eq!(wire::read_command(message), Ok(read), "byte {at}");
            understood += 1;
        }
    }

    assert!(understood > valid.len(), "most letters can be replaced");
}

#[test]
fn consecutive_transactions_share_equal_strings() {
    let mut reader = TransactionDecoder::default();

    let [first, second] = ["web-0", "web-1"].map(|name| {
        let operations = vec![WriteOperation::Put(StoredObject {
            key: Key::new("pods", "default", name),
            ..object()
        })];

        let written = command(CommandBody::Transact(Transaction {
            operations,
            ..Transaction::default()
        }));

        let bytes = Bytes::from(wire::command(&written).encode_to_vec());

        let CommandBody::Transact(mut read) = reader.read(&bytes, &bytes).expect("valid").body else {
            panic!()
        };

        let Some(WriteOperation::Put(object)) = read.operations.pop() else {
            panic!()
        };

        assert_eq!(&*object.key.name, name);
        object
    });

    assert!(std::sync::Arc::ptr_eq(&first.labels[0].1, &second.labels[0].1));
}
