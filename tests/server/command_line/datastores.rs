//! Writes snapshots of etcd and SQLite files of k3s for the tests of `kontiki import`. It shares no code with the reader.

use std::path::Path;

use anyhow::Result;
use sha2::{Digest as _, Sha256};

const PAGE: usize = 4096;
/// The revision before the first write.
pub const FIRST_REVISION: u64 = 5000;

/// A key with its new value; `None` deletes it. Each write has the next revision.
pub type Write = (String, Option<Vec<u8>>);

/// A protobuf field with a length.
pub fn field(number: u8, content: &[u8]) -> Vec<u8> {
    [
        &varint((u64::from(number) << 3) | 2)[..],
        &varint(content.len() as u64),
        content,
    ]
    .concat()
}

fn varint(number: u64) -> Vec<u8> {
    match number {
        0..128 => vec![number as u8],
        _ => [vec![number as u8 | 128], varint(number >> 7)].concat(),
    }
}

/// The message of an object in upstream's envelope.
pub fn enveloped(api_version: &str, kind: &str, message: &[u8]) -> Vec<u8> {
    let types = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), field(1, &types), field(2, message)].concat()
}

pub fn sqlite(path: &Path, writes: &[Write]) -> Result<()> {
    let database = rusqlite::Connection::open(path)?;

    database.execute_batch(
        "PRAGMA journal_mode = WAL; BEGIN;
         CREATE TABLE kine (id INTEGER PRIMARY KEY, name INTEGER, deleted INTEGER, create_revision INTEGER, value BLOB)",
    )?;

    let mut insert = database.prepare("INSERT INTO kine VALUES (?, ?, ?, 0, ?)")?;

    for ((key, value), id) in writes.iter().zip(FIRST_REVISION as i64 + 1..) {
        insert.execute((id, key, value.is_none(), value))?;
    }

    Ok(database.execute_batch("COMMIT")?)
}

/// The first meta page names a state without buckets, so a reader must choose the second.
pub fn snapshot(path: &Path, writes: &[Write]) -> Result<()> {
    let version = |((key, value), revision): (&Write, u64)| {
        let mark: &[u8] = if value.is_some() { b"" } else { b"t" };

        let pair = value
            .iter()
            .flat_map(|value| [vec![3 << 3], varint(revision), field(5, value)].concat());

        let pair = field(1, key.as_bytes()).into_iter().chain(pair).collect();

        (
            [&revision.to_be_bytes()[..], b"_\0\0\0\0\0\0\0\0", mark].concat(),
            pair,
        )
    };

    let versions: Vec<(Vec<u8>, Vec<u8>)> = writes.iter().zip(FIRST_REVISION + 1..).map(version).collect();
    let mut file = vec![0; 2 * PAGE];
    let mut branch = Vec::new();

    for elements in versions.chunks(8) {
        // The keys of a branch are not needed to walk through it.
        branch.extend(
            [
                [0; 8],
                append(&mut file, 2, elements.len(), &leaf(elements, 0)).to_le_bytes(),
            ]
            .concat(),
        );
    }

    let keys = append(&mut file, 1, branch.len() / 16, &branch);
    let bucket = (b"key".to_vec(), [keys.to_le_bytes(), [0; 8]].concat());

    let roots = [
        append(&mut file, 2, 0, &[]),
        append(&mut file, 2, 1, &leaf(&[bucket], 1)),
    ];

    let pages = (file.len() / PAGE) as u64;

    for (id, root) in (0..).zip(roots) {
        let small = [0xED0C_DAED, 2, PAGE as u32, 0].map(u32::to_le_bytes).concat();

        let meta = [
            small,
            [root, 0, u64::MAX, pages, id].map(u64::to_le_bytes).concat(),
        ]
        .concat();

        let sum = meta.iter().fold(14_695_981_039_346_656_037, |sum: u64, byte| {
            (sum ^ u64::from(*byte)).wrapping_mul(1_099_511_628_211)
        });

        let page = [
            &id.to_le_bytes()[..],
            &[4, 0, 0, 0, 0, 0, 0, 0],
            &meta,
            &sum.to_le_bytes(),
        ]
        .concat();

        file[id as usize * PAGE..][..page.len()].copy_from_slice(&page);
    }

    let sum = Sha256::digest(&file);
    file.extend(sum);
    Ok(std::fs::write(path, file)?)
}

fn leaf(elements: &[(Vec<u8>, Vec<u8>)], flags: usize) -> Vec<u8> {
    let mut body = vec![0; 16 * elements.len()];

    for (at, (key, value)) in (0..).step_by(16).zip(elements) {
        let head =
            [flags, body.len() - at, key.len(), value.len()].map(|number| (number as u32).to_le_bytes());

        body[at..at + 16].copy_from_slice(&head.concat());
        body.extend_from_slice(&[&key[..], value].concat());
    }

    body
}

/// Returns the id of the page.
fn append(file: &mut Vec<u8>, kind: u16, count: usize, body: &[u8]) -> u64 {
    let id = (file.len() / PAGE) as u64;
    let further = (15 + body.len()) / PAGE;
    file.extend(id.to_le_bytes());
    file.extend([kind, count as u16].map(u16::to_le_bytes).concat());
    file.extend((further as u32).to_le_bytes());
    file.extend_from_slice(body);
    file.resize(file.len().next_multiple_of(PAGE), 0);
    id
}
