//! A snapshot of etcd: a database, followed by its SHA-256.
//!
//! The bucket `key` has every version of every key since the last compaction, under its revision. A `t` after the revision marks
//! a deletion. The bucket `meta` has the revision of the compaction.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/storage/mvcc`, `go.etcd.io/etcd/etcdutl/v3/snapshot`.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use aws_lc_rs::digest::{Context, SHA256};
use prost::Message;

use super::EtcdRecord;
use super::bolt::{self, damaged};

const SUM_BYTES: u64 = 32;
/// The length of a database is a multiple of this, which tells whether a checksum follows it.
const SECTOR_BYTES: u64 = 512;
/// The length of a revision: its main part, `_`, and its position in the transaction.
const REVISION_BYTES: usize = 17;
const COMPACTION: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];

/// The buckets of a new database that a snapshot need not fill.
const EMPTY: [&str; 7] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "members",
    "members_removed",
];

/// The time for which upstream keeps Events.
pub(super) const EVENT_SECONDS: u64 = 3600;

/// The only lease in a written snapshot.
const LEASE: EtcdLease = EtcdLease {
    id: 1,
    seconds: EVENT_SECONDS,
};

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    created: u64,
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(uint64, tag = "4")]
    version: u64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
    #[prost(uint64, tag = "6")]
    lease: u64,
}

#[derive(Clone, PartialEq, Message)]
struct EtcdLease {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    seconds: u64,
}

/// An open snapshot. Only the keys are in memory.
pub struct EtcdSnapshot {
    database: bolt::BoltReader,
    /// The offset and the length of the newest version of each key that exists.
    index: BTreeMap<String, (u64, usize)>,
    pub revision: u64,
    /// False for the file `member/snap/db` of a data directory.
    pub has_checksum: bool,
}

/// Whether a file with this beginning is a snapshot.
pub fn has_magic(start: &[u8]) -> bool {
    bolt::has_magic(start)
}

impl EtcdSnapshot {
    /// Verifies a file and reads its keys. Damage is reported as [`ErrorKind::InvalidData`].
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;

        if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
            return Err(io::Error::new(ErrorKind::ResourceBusy, "a running etcd uses it"));
        }

        let length = file.metadata()?.len();
        let rest = length % SECTOR_BYTES;
        let database = bolt::BoltReader::open(file.try_clone()?, length - rest)?;

        match rest {
            0 => {}
            SUM_BYTES if database.value(length - rest, SUM_BYTES as usize)? == sum(&file, length - rest)? => {
            }
            SUM_BYTES => return Err(damaged("its checksum is wrong")),
            _ => {
                return Err(damaged(
                    "it is truncated: it ends within a page or within its checksum",
                ));
            }
        }

        let mut index = BTreeMap::new();
        let mut revision = 0;

        let has_keys = database.visit("key", &mut |version, value, offset| {
            if main_revision(version)? < revision {
                return Err(damaged("its revisions do not ascend"));
            }

            revision = main_revision(version)?;
            let key = String::from_utf8_lossy(&decoded(value)?.key).into_owned();

            match version.get(REVISION_BYTES) {
                Some(b't') => index.remove(&key),
                _ => index.insert(key, (offset, value.len())),
            };

            Ok(())
        })?;

        if !has_keys {
            return Err(damaged("it is a database of another program than etcd"));
        }

        database.visit("meta", &mut |name, value, _| {
            if COMPACTION.iter().any(|known| known.as_bytes() == name) {
                revision = revision.max(main_revision(value)?);
            }

            Ok(())
        })?;

        Ok(Self {
            database,
            index,
            revision,
            has_checksum: rest == SUM_BYTES,
        })
    }

    /// The keys in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.index.keys()
    }

    pub fn get(&self, key: &str) -> io::Result<EtcdRecord> {
        let (offset, length) = self.index.get(key).ok_or(ErrorKind::NotFound)?;

        let KeyValue {
            revision,
            created,
            value,
            ..
        } = decoded(&self.database.value(*offset, *length)?)?;

        Ok(EtcdRecord {
            key: key.to_owned(),
            revision,
            created,
            value,
        })
    }
}

/// Builds a snapshot of etcd key by key. The file is valid only after [`EtcdSnapshotWriter::finish`].
pub struct EtcdSnapshotWriter {
    database: bolt::BoltWriter,
    last: u64,
}

impl EtcdSnapshotWriter {
    /// The file must be empty, and open for reading and writing.
    pub fn new(file: File) -> Self {
        Self {
            database: bolt::BoltWriter::new(file),
            last: 0,
        }
    }

    /// Adds a key. The revisions must ascend. If it `expires`, etcd deletes it an hour after its start.
    pub fn put(
        &mut self,
        EtcdRecord {
            key,
            revision,
            created,
            value,
        }: EtcdRecord,
        expires: bool,
    ) -> io::Result<()> {
        if revision <= self.last {
            return Err(damaged(&format!("two objects have the revision {revision}")));
        }

        self.last = revision;
        let lease = if expires { LEASE.id } else { 0 };

        let pair = KeyValue {
            key: key.into_bytes(),
            created,
            revision,
            version: 1,
            value,
            lease,
        };

        self.database
            .put(encoded_revision(revision), pair.encode_to_vec())
    }

    /// Completes the file durably. etcd continues after `revision`, and refuses every watch from an earlier one.
    pub fn finish(self, revision: u64) -> io::Result<()> {
        assert!(revision >= self.last, "no key is newer than the snapshot");
        let mut database = self.database;
        database.close_bucket("key")?;
        database.put(LEASE.id.to_be_bytes().into(), LEASE.encode_to_vec())?;
        database.close_bucket("lease")?;

        COMPACTION
            .iter()
            .try_for_each(|name| database.put(name.as_bytes().into(), encoded_revision(revision)))?;

        database.close_bucket("meta")?;
        EMPTY.iter().try_for_each(|name| database.close_bucket(name))?;
        let (file, length) = database.finish()?;
        file.write_all_at(&sum(&file, length)?, length)?;
        file.sync_all()
    }
}

fn decoded(value: &[u8]) -> io::Result<KeyValue> {
    KeyValue::decode(value).map_err(|_| damaged("a version of a key cannot be decoded"))
}

fn main_revision(bytes: &[u8]) -> io::Result<u64> {
    let main = bytes.first_chunk().filter(|_| bytes.len() >= REVISION_BYTES);

    main.map(|main| u64::from_be_bytes(*main))
        .ok_or_else(|| damaged("a revision is too short"))
}

fn encoded_revision(main: u64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &[0; 8]].concat()
}

/// The SHA-256 of the first bytes of a file.
fn sum(file: &File, length: u64) -> io::Result<Vec<u8>> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; CHUNK_BYTES as usize];

    for offset in (0..length).step_by(CHUNK_BYTES as usize) {
        let chunk = &mut buffer[..CHUNK_BYTES.min(length - offset) as usize];
        file.read_exact_at(chunk, offset)?;
        context.update(chunk);
    }

    Ok(context.finish().as_ref().to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot without its checksum, so that only the reader of the pages can notice damage.
    fn written(name: &str, count: u64) -> std::path::PathBuf {
        let path = std::env::temp_dir().join(format!("kontiki-{name}-{}", std::process::id()));

        let file = File::options()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(&path)
            .expect("a file");

        let mut writer = EtcdSnapshotWriter::new(file.try_clone().expect("a file"));

        for revision in 1..=count {
            let value = vec![b'v'; (revision * 7 % 5000) as usize];

            let record = EtcdRecord {
                key: format!("/{revision}"),
                revision,
                created: 1,
                value,
            };

            writer.put(record, false).expect("written");
        }

        writer.finish(count + 5).expect("written");
        assert!(EtcdSnapshot::open(&path).expect("a snapshot").has_checksum);

        file.set_len(file.metadata().expect("a file").len() - SUM_BYTES)
            .expect("shorter");

        path
    }

    #[test]
    fn a_tree_of_three_levels_is_read_back() {
        let path = written("levels", 1000);
        let snapshot = EtcdSnapshot::open(&path).expect("a snapshot");
        assert_eq!((snapshot.keys().count(), snapshot.revision), (1000, 1005));
        assert_eq!(snapshot.get("/700").expect("a key").value.len(), 4900);
        std::fs::remove_file(path).expect("our own file");
    }

    #[test]
    fn no_damaged_head_of_a_page_causes_a_panic() {
        let path = written("damage", 40);
        let file = File::options().write(true).open(&path).expect("a file");
        let whole = std::fs::read(&path).expect("a file");
        let mut refused = 0;

        for at in (0..whole.len()).filter(|at| at % 4096 < 48) {
            for byte in [0, 0xff] {
                file.write_all_at(&[byte], at as u64).expect("written");
                refused += usize::from(EtcdSnapshot::open(&path).is_err());
            }

            file.write_all_at(&whole[at..=at], at as u64).expect("written");
        }

        assert!(refused > 100, "{refused}");
        std::fs::remove_file(path).expect("our own file");
    }
}
