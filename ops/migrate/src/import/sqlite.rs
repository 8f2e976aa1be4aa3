//! The SQLite file of k3s. Its table `kine` has one row for each write, and the id of the row is the revision.
//!
//! Upstream: `github.com/k3s-io/kine/pkg/drivers/generic`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rusqlite::{Connection, ErrorCode, OpenFlags};
use values::percent;

use super::entries::{FindingTemplate, LOG_DAMAGED, LOG_MISSING};
use crate::etcd::EtcdRecord;

/// An open file. All reads are in one transaction, so they see one state although k3s may be running.
pub(super) struct SqliteDatastore {
    connection: Connection,
    /// The row with the newest version of each key that exists.
    index: BTreeMap<String, i64>,
    pub(super) revision: u64,
}

/// Whether a file with this beginning is a database of SQLite.
pub(super) fn has_magic(start: &[u8]) -> bool {
    start.starts_with(b"SQLite format 3\0")
}

/// Whether the write-ahead log of a database with this beginning is missing or cut off. SQLite then shows an earlier state
/// without an error.
pub(super) fn doubt_about_log(path: &Path, start: &[u8]) -> io::Result<Option<FindingTemplate>> {
    const LOG_HEAD_BYTES: u64 = 32;
    const FRAME_HEAD_BYTES: u64 = 24;
    let mut name = path.canonicalize()?.into_os_string();
    name.push("-wal");
    let uses_log = start.get(18) == Some(&2);

    let log = match File::open(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok(uses_log.then_some(LOG_MISSING));
        }
        log => log?,
    };

    let length = log.metadata()?.len();
    let mut head = Vec::new();
    log.take(LOG_HEAD_BYTES).read_to_end(&mut head)?;

    // The head begins with a magic number, a version and the size of a page.
    let is_whole = match head.as_chunks().0 {
        [[0x37, 0x7f, 0x06, 0x82 | 0x83], _, page, ..] if length >= LOG_HEAD_BYTES => {
            (length - LOG_HEAD_BYTES).is_multiple_of(u64::from(u32::from_be_bytes(*page)) + FRAME_HEAD_BYTES)
        }
        _ => length == 0,
    };

    Ok((!is_whole).then_some(LOG_DAMAGED))
}

impl SqliteDatastore {
    /// Verifies a file and reads its keys. Damage is reported as [`ErrorKind::InvalidData`].
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let path = path.canonicalize()?;

        let has_log = ["-wal", "-journal"].into_iter().any(|suffix| {
            let mut log = path.clone().into_os_string();
            log.push(suffix);
            Path::new(&log).exists()
        });

        // Without a log, no program has the file open, and SQLite would create one beside it even for a reader.
        let mode = if has_log { "mode=ro" } else { "immutable=1" };
        let name = percent::encode(path.as_os_str().as_bytes(), percent::EVERYTHING);
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;

        let connection =
            Connection::open_with_flags(format!("file:{name}?{mode}"), flags).map_err(converted)?;

        let verdict = verify(&connection, path.metadata()?.len()).map_err(converted)?;

        if verdict != "ok" {
            return Err(io::Error::new(ErrorKind::InvalidData, verdict));
        }

        let (index, last) = index(&connection).map_err(converted)?;

        Ok(Self {
            connection,
            index,
            revision: last.try_into().unwrap_or_default(),
        })
    }

    /// The keys in ascending order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.index.keys()
    }

    pub(super) fn get(&self, key: &str) -> io::Result<EtcdRecord> {
        const ROW: &str = "SELECT create_revision, CAST(value AS BLOB) FROM kine WHERE id = ?";
        let id = *self.index.get(key).ok_or(ErrorKind::NotFound)?;

        let row = self
            .connection
            .query_row(ROW, [id], |row| Ok((row.get(0)?, row.get(1)?)));

        let (created, value): (Option<i64>, Option<Vec<u8>>) = row.map_err(converted)?;
        let revision = |id: i64| u64::try_from(id).unwrap_or_default();

        // The row that creates a key does not know its own id.
        let created = revision(created.filter(|created| *created > 0).unwrap_or(id));

        Ok(EtcdRecord {
            key: key.to_owned(),
            revision: revision(id),
            created,
            value: value.unwrap_or_default(),
        })
    }
}

/// Begins the transaction. Returns `ok`, or the first damage.
fn verify(connection: &Connection, length: u64) -> rusqlite::Result<String> {
    connection.execute_batch("BEGIN")?;
    let verdict = connection.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    let page: u32 = connection.query_row("PRAGMA page_size", [], |row| row.get(0))?;

    // SQLite reads the missing end of the last page as zeros.
    Ok(if length.is_multiple_of(page.into()) {
        verdict
    } else {
        "it is truncated: it ends within a page".to_owned()
    })
}

fn index(connection: &Connection) -> rusqlite::Result<(BTreeMap<String, i64>, i64)> {
    let mut statement = connection.prepare("SELECT id, CAST(name AS TEXT), deleted FROM kine ORDER BY id")?;
    let mut rows = statement.query([])?;
    let mut index = BTreeMap::new();
    let mut last = 0;

    while let Some(row) = rows.next()? {
        let name: String = row.get(1)?;
        let deleted: Option<i64> = row.get(2)?;
        last = row.get(0)?;

        match deleted.unwrap_or(0) {
            0 => index.insert(name, last),
            _ => index.remove(&name),
        };
    }

    Ok((index, last))
}

fn converted(error: rusqlite::Error) -> io::Error {
    match error.sqlite_error_code() {
        Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase) => io::Error::new(
            ErrorKind::InvalidData,
            format!("it is truncated, or its pages do not fit together: {error}"),
        ),
        Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked) => {
            io::Error::new(ErrorKind::ResourceBusy, "another program has locked it")
        }
        _ => io::Error::other(error),
    }
}
