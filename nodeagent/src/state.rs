//! The records that outlive a restart of the agent, in a small database in its data directory.
//!
//! ```text
//! format             u32      version of all records
//! <kind>/<key>       record   bincode
//! ```
//!
//! A record is durable when the function that writes it returns. sled's flush writes to the page cache only, so the file
//! is synced afterwards.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bincode::Options as _;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Version of the records. A version of the agent that changes a record increases it and converts the old records.
const FORMAT: u32 = 1;
const FORMAT_KEY: &str = "format";
/// Largest record, in bytes. Bounds the memory that decoding a damaged record takes.
const RECORD_MAX: u64 = 1 << 20;
/// sled's cache, in bytes. The records are few and small.
const CACHE_BYTES: u64 = 1 << 20;
/// sled's segment size, in bytes. It is stored in the database when that is created, and must never change.
const SEGMENT_BYTES: usize = 512 << 10;
/// Pause between two attempts to open the database.
const OPEN_PAUSE: Duration = Duration::from_millis(100);
/// Attempts without a warning. sled releases its lock on another thread, some time after a previous agent has ended.
const QUIET_ATTEMPTS: u32 = 50;

/// A type of record. Its fields are part of the stored format.
pub trait StateRecord: Serialize + DeserializeOwned + PartialEq + Send + 'static {
    /// The first part of the keys.
    const KIND: &'static str;
}

/// The reason why records cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    // The cause is part of the text, because the whole text becomes an event.
    #[error("cannot {operation} the records in {path}: {error}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    #[error("the record {key:?} in {path} is damaged: {error}")]
    Damaged {
        key: String,
        path: PathBuf,
        error: bincode::Error,
    },
    #[error(
        "the records in {path} have format {found}, but this version of the node agent supports only {FORMAT}"
    )]
    Format { found: u32, path: PathBuf },
}

impl From<StateError> for String {
    fn from(error: StateError) -> String {
        error.to_string()
    }
}

/// The open database. Clones share it.
#[derive(Clone)]
pub struct StateDb(Arc<StateDbInner>);

struct StateDbInner {
    dir: PathBuf,
    /// `None` only while it is dropped.
    database: Option<sled::Db>,
    /// The file that sled writes to, for syncing it.
    data: File,
    /// Held from reading a record to writing it.
    writing: Mutex<()>,
}

/// sled syncs when it is closed and panics if that fails. The sync is not needed.
impl Drop for StateDbInner {
    fn drop(&mut self) {
        let database = self.database.take();

        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(database))).is_err() {
            tracing::warn!(path = %self.dir.display(), "failed to sync the records of the node agent while closing them");
        }
    }
}

fn codec() -> impl bincode::Options {
    bincode::DefaultOptions::new().with_limit(RECORD_MAX)
}

impl StateDb {
    /// Opens the database, and creates it if it does not exist. Waits until that is possible, because an agent without
    /// its memory would give pods what belongs to others.
    pub async fn open(dir: &Path) -> Self {
        let mut attempts = 0;

        loop {
            let path = dir.to_owned();

            let error = match tasks::spawn_blocking(move || Self::try_open(&path)).await {
                Ok(Ok(state)) => return state,
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };

            attempts += 1;

            if attempts == QUIET_ATTEMPTS {
                tracing::error!(
                    error,
                    "the node starts no pods until the records of the node agent can be read. To start without them, \
                     move the directory away; pods can then use every image on the node without credentials"
                );
            }

            tokio::time::sleep(OPEN_PAUSE * attempts.clamp(1, QUIET_ATTEMPTS)).await;
        }
    }

    fn try_open(dir: &Path) -> Result<Self, StateError> {
        let failed = |operation| {
            let path = dir.to_owned();

            move |error: io::Error| StateError::Io {
                operation,
                path,
                error,
            }
        };

        crate::tree::private_directory(dir).map_err(failed("create the directory of"))?;
        remove_unfinished(dir).map_err(failed("clean up"))?;

        let config = sled::Config::new()
            .path(dir)
            .cache_capacity(CACHE_BYTES)
            .mode(sled::Mode::LowSpace)
            .use_compression(false)
            .flush_every_ms(None)
            .segment_size(SEGMENT_BYTES);

        let database = config.open().map_err(|error| failed("open")(error.into()))?;
        let data = File::open(dir.join("db")).map_err(failed("open"))?;

        let inner = StateDbInner {
            dir: dir.to_owned(),
            database: Some(database),
            data,
            writing: Mutex::new(()),
        };

        let state = StateDb(Arc::new(inner));

        match state.read::<u32>(FORMAT_KEY)? {
            Some(FORMAT) => Ok(state),
            Some(found) => Err(StateError::Format {
                found,
                path: dir.to_owned(),
            }),
            None => {
                state.write(FORMAT_KEY, Some(&FORMAT))?;

                // The names of the new files have to survive a power cut, too.
                durable::sync_directory(dir).map_err(failed("sync"))?;

                Ok(state)
            }
        }
    }

    /// Returns a record.
    pub fn get<T: StateRecord>(&self, key: &str) -> Result<Option<T>, StateError> {
        self.read(&full_key::<T>(key))
    }

    /// Returns all records whose keys begin with `prefix`, ordered by key.
    pub fn all<T: StateRecord>(&self, prefix: &str) -> Result<Vec<(String, T)>, StateError> {
        let kind = full_key::<T>("");
        let items = self.database().scan_prefix(full_key::<T>(prefix));

        items
            .map(|item| {
                let (key, value) = item.map_err(|error| self.failed("read", error))?;
                let key = String::from_utf8_lossy(&key).into_owned();
                let record = self.decode(&key, &value)?;
                Ok((key[kind.len()..].to_owned(), record))
            })
            .collect()
    }

    /// Replaces a record by the result of `change`, or removes it. Two changes of a record never overlap.
    pub async fn update<T: StateRecord>(
        &self,
        key: &str,
        change: impl FnOnce(Option<&T>) -> Option<T> + Send + 'static,
    ) -> Result<(), StateError> {
        let state = self.clone();
        let key = full_key::<T>(key);

        let work = tasks::spawn_blocking(move || {
            let _writing = state.0.writing.lock();

            let old = state.read::<T>(&key)?;
            let new = change(old.as_ref());

            if new == old {
                Ok(())
            } else {
                state.write(&key, new.as_ref())
            }
        });

        work.await
            .unwrap_or_else(|error| Err(self.failed("write", io::Error::other(error))))
    }

    /// Writes or removes a record that only one task changes at a time.
    pub async fn put<T: StateRecord>(&self, key: &str, record: Option<&T>) -> Result<(), StateError> {
        self.put_encoded(full_key::<T>(key), self.encode(record)?).await
    }

    /// Readers see the change before the first wait, so that a cancelled caller cannot overtake a later one.
    async fn put_encoded(&self, key: String, record: Option<Vec<u8>>) -> Result<(), StateError> {
        self.change(&key, record)?;
        let state = self.clone();
        let synced = tasks::spawn_blocking(move || state.sync()).await;
        synced.unwrap_or_else(|error| Err(self.failed("sync", io::Error::other(error))))
    }

    fn database(&self) -> &sled::Db {
        self.0.database.as_ref().expect("taken only when dropped")
    }

    fn read<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StateError> {
        let value = self
            .database()
            .get(key)
            .map_err(|error| self.failed("read", error))?;

        value.map(|value| self.decode(key, &value)).transpose()
    }

    fn decode<T: DeserializeOwned>(&self, key: &str, value: &[u8]) -> Result<T, StateError> {
        let damaged = |error| StateError::Damaged {
            key: key.to_owned(),
            path: self.0.dir.clone(),
            error,
        };

        codec().deserialize(value).map_err(damaged)
    }

    /// Writes or removes a record. It is durable afterwards.
    fn write<T: Serialize>(&self, key: &str, value: Option<&T>) -> Result<(), StateError> {
        self.change(key, self.encode(value)?)?;
        self.sync()
    }

    fn encode<T: Serialize>(&self, value: Option<&T>) -> Result<Option<Vec<u8>>, StateError> {
        value
            .map(|value| codec().serialize(value))
            .transpose()
            .map_err(|error| self.failed("encode", io::Error::other(error)))
    }

    fn change(&self, key: &str, value: Option<Vec<u8>>) -> Result<(), StateError> {
        let changed = match value {
            Some(value) => self.database().insert(key, value),
            None => self.database().remove(key),
        };

        changed.map(drop).map_err(|error| self.failed("write", error))
    }

    fn sync(&self) -> Result<(), StateError> {
        self.database()
            .flush()
            .map_err(|error| self.failed("write", error))?;

        self.0
            .data
            .sync_data()
            .map_err(|error| self.failed("sync", error))
    }

    fn failed(&self, operation: &'static str, error: impl Into<io::Error>) -> StateError {
        StateError::Io {
            operation,
            path: self.0.dir.clone(),
            error: error.into(),
        }
    }
}

fn full_key<T: StateRecord>(key: &str) -> String {
    format!("{}/{key}", T::KIND)
}

/// Removes the incomplete file that a crash leaves while sled writes its own index, because sled would report it as
/// damage. It is never needed: sled renames it after it is complete.
fn remove_unfinished(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();

        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();

        if name.starts_with("snap.") && name.ends_with(".generating") {
            std::fs::remove_file(&path)?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    use super::*;

    #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Note(u64);

    impl StateRecord for Note {
        const KIND: &'static str = "note";
    }

    /// Environment variable with the directory for the process that is killed. Only that process has it.
    const VICTIM: &str = "KONTIKI_STATE_DIR";

    #[tokio::test]
    async fn records_are_kept_changed_and_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let state = StateDb::open(dir.path()).await;

        state
            .update("a", |old| old.is_none().then_some(Note(1)))
            .await
            .expect("written");

        state.update("b", |_| Some(Note(2))).await.expect("written");
        drop(state);
        let state = StateDb::open(dir.path()).await;
        assert_eq!(state.get("a").expect("readable"), Some(Note(1)));

        state
            .update::<Note>("a", |old| old.map(|note| Note(note.0 + 9)))
            .await
            .expect("written");

        let all = [("a".to_owned(), Note(10)), ("b".to_owned(), Note(2))];
        assert_eq!(state.all::<Note>("").expect("readable"), all);
        state.update::<Note>("a", |_| None).await.expect("removed");
        assert_eq!(state.get::<Note>("a").expect("readable"), None);
        assert_eq!(state.all::<Note>("b").expect("readable"), all[1..]);
    }

    #[test]
    fn a_newer_format_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let state = StateDb::try_open(dir.path()).expect("a new database");
        state.write(FORMAT_KEY, Some(&(FORMAT + 1))).expect("written");

        // The lock is released some time after the database was dropped.
        drop(state);

        let error = loop {
            match StateDb::try_open(dir.path()) {
                Err(StateError::Io { .. }) => std::thread::sleep(OPEN_PAUSE),
                Err(error) => break error.to_string(),
                Ok(_) => panic!("a newer format was accepted"),
            }
        };

        assert!(error.contains("have format 2"), "{error}");
    }

    /// Another process writes records and reports each one that is durable, until it is killed.
    #[test]
    fn every_written_record_survives_kill_9() {
        if let Some(dir) = std::env::var_os(VICTIM) {
            return write_until_killed(Path::new(&dir));
        }

        let dir = tempfile::tempdir().expect("a directory");
        let mut expected = 0;

        for round in 1..=5 {
            let mut child = Command::new(std::env::current_exe().expect("a path"))
                .args([
                    "--exact",
                    "state::tests::every_written_record_survives_kill_9",
                    "--nocapture",
                ])
                .env(VICTIM, dir.path())
                .stdout(Stdio::piped())
                .spawn()
                .expect("a process");

            let lines = BufReader::new(child.stdout.take().expect("a piped stdout")).lines();

            let numbers = lines
                .map_while(Result::ok)
                .filter_map(|line| line.strip_prefix("durable ")?.parse().ok());

            for number in numbers {
                expected = number;

                if number >= round * 20 {
                    child.kill().expect("killed");
                }
            }

            child.wait().expect("ended");
            let state = StateDb::try_open(dir.path()).expect("a database that a killed process has left");
            let found = state.all::<Note>("").expect("readable");

            assert!(
                found
                    .iter()
                    .enumerate()
                    .all(|(index, (_, note))| note.0 == index as u64 + 1),
                "{found:?}"
            );

            assert!(
                found.len() as u64 >= expected,
                "{} of {expected} records",
                found.len()
            );

            drop(state);
        }

        assert!(expected >= 100, "{expected}");
    }

    #[allow(clippy::print_stdout, reason = "the other process reads it")]
    fn write_until_killed(dir: &Path) {
        let state = loop {
            match StateDb::try_open(dir) {
                Ok(state) => break state,
                Err(_) => std::thread::sleep(OPEN_PAUSE),
            }
        };

        for number in state.all::<Note>("").expect("readable").len() as u64 + 1..=u64::MAX {
            state
                .write(&full_key::<Note>(&format!("{number:09}")), Some(&Note(number)))
                .expect("written");

            println!("durable {number}");
        }
    }
}
