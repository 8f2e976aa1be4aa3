//! Writes audit events to a file, one per line, and rotates the file. A separate thread writes; requests only
//! append to a bounded buffer, so that no request waits for a disk. When its party has no room there, an
//! event is dropped and counted.
//!
//! An event costs a request one copy of its line under a short lock. The writer is woken only by the first
//! event after a write and when the buffer reaches [`GATHER_BYTES`].
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/audit/log`.

use super::buffer_shares::{BufferShares, PartyId};
use super::merge::merge;
use jiff::Timestamp;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::Duration;

/// Size limit of the buffer: about twelve thousand events, and half of them for one party.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The writer writes as soon as the buffer has this size. With a smaller value, waking the writer would cost
/// requests more than the events themselves; a larger one would only use more memory.
const GATHER_BYTES: usize = 256 << 10;
/// The writer waits at most this long for the buffer to reach [`GATHER_BYTES`].
const GATHER: Duration = Duration::from_millis(50);

/// Limits of the audit log on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuditLimits {
    /// Size at which a file is rotated.
    pub file_bytes_max: u64,
    /// Number of rotated files that are kept.
    pub backups_max: usize,
}

impl Default for AuditLimits {
    /// Files of 100 MiB as in upstream, with ten backups: about 1.1 GiB in total.
    fn default() -> Self {
        Self {
            file_bytes_max: 100 << 20,
            backups_max: 10,
        }
    }
}

/// The audit log. What was added before a drop is still written.
pub(super) struct AuditLog {
    shared: Arc<SharedLogBuffer>,
    lost: AtomicU64,
}

/// State shared by requests and the writer.
#[derive(Default)]
struct SharedLogBuffer {
    waiting: Mutex<LogBuffer>,
    /// Wakes the writer.
    added: Condvar,
    /// Wakes the callers of [`AuditLog::flush`].
    written: Condvar,
}

/// The buffer.
#[derive(Default)]
struct LogBuffer {
    lines: Vec<u8>,
    holdings: BufferShares,
    /// Number of bytes added so far, and how many of them are written.
    added: u64,
    written: u64,
    /// A caller of [`AuditLog::flush`] waits.
    urgent: bool,
    /// The log was dropped: no more events will be added.
    closed: bool,
}

impl AuditLog {
    /// Opens or creates the file, readable by its owner only.
    pub(super) fn open(path: &Path, limits: AuditLimits) -> io::Result<Self> {
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder)?;
        }

        let file = RotatingFile::open(path, limits)?;
        let shared = Arc::<SharedLogBuffer>::default();
        let writer = shared.clone();

        std::thread::Builder::new()
            .name("audit".into())
            .spawn(move || writer.write_into(file))?;

        Ok(Self {
            shared,
            lost: AtomicU64::new(0),
        })
    }

    /// Adds an event, which must end with a line feed.
    pub(super) fn add(&self, party: PartyId, event: &[u8]) {
        let mut waiting = self.shared.waiting();
        let before = waiting.lines.len();

        if !waiting.holdings.has_room(party, event.len(), WAITING_BYTES_MAX) {
            drop(waiting);
            self.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }

        waiting.lines.extend_from_slice(event);
        waiting.holdings.add(party, event.len());
        waiting.added += event.len() as u64;
        let after = waiting.lines.len();
        drop(waiting);

        if before == 0 || (before < GATHER_BYTES && after >= GATHER_BYTES) {
            self.shared.added.notify_one();
        }
    }

    /// Number of events dropped so far.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Waits until all events added so far are written. Blocks the thread.
    pub(super) fn flush(&self) {
        let mut waiting = self.shared.waiting();
        let wanted = waiting.added;
        waiting.urgent = true;
        self.shared.added.notify_one();
        let is_missing = |waiting: &mut LogBuffer| waiting.written < wanted;

        drop(
            self.shared
                .written
                .wait_while(waiting, is_missing)
                .expect(UNPOISONED),
        );
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.shared.waiting().closed = true;
        self.shared.added.notify_one();
    }
}

/// An outage of the log is over when this much was written. Small writes also succeed on a full disk, in the rest of a block.
const RECOVERED_BYTES: usize = 64 << 10;

/// Why locking cannot fail: no code panics while it holds the lock.
const UNPOISONED: &str = "no panic while the lock is held";

impl SharedLogBuffer {
    fn waiting(&self) -> MutexGuard<'_, LogBuffer> {
        self.waiting.lock().expect(UNPOISONED)
    }

    /// Runs the writer until the log is dropped.
    fn write_into(&self, mut file: RotatingFile) {
        // `Some` during an outage, with the bytes that were written since its last failure.
        let mut batch = Vec::new();
        let mut since_failure = None;

        while let Some(until) = self.gather(&mut batch) {
            since_failure = match (file.write(&batch), since_failure) {
                (Err(error), None) => {
                    tracing::error!(%error, "failed to write the audit log, dropping events until it works again");
                    Some(0)
                }
                (Err(_), Some(_)) => Some(0),
                (Ok(()), Some(bytes)) if bytes + batch.len() >= RECOVERED_BYTES => {
                    tracing::info!("the audit log is written again");
                    None
                }
                (Ok(()), bytes) => bytes.map(|bytes| bytes + batch.len()),
            };

            batch.clear();

            // Do not keep the memory that a burst needed.
            batch.shrink_to(2 * GATHER_BYTES);
            self.waiting().written = until;
            self.written.notify_all();
        }
    }

    /// Waits for events and moves them into `batch`. Returns the number of bytes added so far, up to which
    /// the log is written after this batch, or `None` if the log was dropped and everything is written.
    fn gather(&self, batch: &mut Vec<u8>) -> Option<u64> {
        let nothing =
            |waiting: &mut LogBuffer| waiting.lines.is_empty() && !waiting.urgent && !waiting.closed;

        let waiting = self.added.wait_while(self.waiting(), nothing).expect(UNPOISONED);

        let few = |waiting: &mut LogBuffer| {
            waiting.lines.len() < GATHER_BYTES && !waiting.urgent && !waiting.closed
        };

        let (mut waiting, _) = self
            .added
            .wait_timeout_while(waiting, GATHER, few)
            .expect(UNPOISONED);

        waiting.urgent = false;
        std::mem::swap(&mut waiting.lines, batch);
        waiting.holdings.clear();
        let is_done = batch.is_empty() && waiting.closed;
        (!is_done).then_some(waiting.added)
    }
}

/// A file that is renamed and replaced when it is full.
struct RotatingFile {
    path: PathBuf,
    limits: AuditLimits,
    file: File,
    bytes: u64,
    /// The thread that reduces the rotated files to their number. Events would be dropped if the writer did that.
    reducing: Option<JoinHandle<()>>,
}

impl RotatingFile {
    fn open(path: &Path, limits: AuditLimits) -> io::Result<Self> {
        let file = File::options().create(true).append(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();

        Ok(Self {
            path: path.to_owned(),
            limits,
            file,
            bytes,
            reducing: None,
        })
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        if self.bytes > 0 && self.bytes + lines.len() as u64 > self.limits.file_bytes_max {
            self.rotate()?;
        }

        self.file.write_all(lines)?;
        self.bytes += lines.len() as u64;
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let stem = self
            .path
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();

        let mut at = Timestamp::now();

        let aside = loop {
            let aside = self
                .path
                .with_file_name(format!("{stem}-{}.log", at.strftime("%Y-%m-%dT%H-%M-%S.%3f")));

            if !aside.exists() {
                break aside;
            }

            at += Duration::from_millis(1);
        };

        self.finish_reducing();
        fs::rename(&self.path, aside)?;
        *self = Self::open(&self.path, self.limits)?;

        let backups = backups(&self.path, &stem)?;
        let limits = self.limits;
        let thread = std::thread::Builder::new().name("audit-merge".into());

        self.reducing = Some(thread.spawn(move || reduce(&backups, limits))?);
        Ok(())
    }

    fn finish_reducing(&mut self) {
        // A panic has been logged, and the next rotation tries again.
        drop(self.reducing.take().map(JoinHandle::join));
    }
}

/// Merges each rotated file beyond their number into the next one.
fn reduce(backups: &[PathBuf], limits: AuditLimits) {
    let surplus = backups.len().saturating_sub(limits.backups_max);

    for (at, oldest) in backups.iter().enumerate().take(surplus) {
        if let Some(next) = backups.get(at + 1)
            && let Err(error) = merge(oldest, next, limits.file_bytes_max)
        {
            tracing::warn!(%error, file = %oldest.display(), "failed to keep the events of an old audit log");
        }

        if let Err(error) = fs::remove_file(oldest) {
            tracing::warn!(%error, file = %oldest.display(), "failed to remove an old audit log");
        }
    }
}

/// The rotated files, oldest first: their names contain the time of the rotation.
fn backups(path: &Path, stem: &str) -> io::Result<Vec<PathBuf>> {
    let start = format!("{stem}-");
    let mut found = Vec::new();

    for entry in fs::read_dir(path.parent().unwrap_or(Path::new(".")))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();

        if name.starts_with(&start) && name.ends_with(".log") {
            found.push(entry.path());
        }
    }

    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn folder(name: &str) -> PathBuf {
        let folder = std::env::temp_dir().join(format!("kontiki-audit-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&folder);
        folder
    }

    #[test]
    fn every_event_is_a_line_and_only_the_owner_can_read() {
        let folder = folder("lines");
        let path = folder.join("audit.log");
        let log = AuditLog::open(&path, AuditLimits::default()).expect("opened");

        for event in ["{\"a\":1}\n", "{\"b\":2}\n"] {
            log.add(PartyId::of("ann"), event.as_bytes());
        }

        log.flush();

        assert_eq!(
            fs::read_to_string(&path).expect("readable"),
            "{\"a\":1}\n{\"b\":2}\n"
        );

        assert_eq!(
            fs::metadata(&path).expect("there").permissions().mode() & 0o777,
            0o600
        );

        assert_eq!(log.lost(), 0);
        fs::remove_dir_all(folder).expect("removed");
    }

    #[test]
    fn a_full_file_is_rotated_and_the_oldest_is_deleted() {
        let folder = folder("rotated");
        let path = folder.join("audit.log");

        fs::create_dir_all(&folder).expect("made");

        let mut file = RotatingFile::open(
            &path,
            AuditLimits {
                file_bytes_max: 10,
                backups_max: 2,
            },
        )
        .expect("opened");

        for event in ["one-one\n", "two-two\n", "three-3\n", "four-44\n"] {
            file.write(event.as_bytes()).expect("written");
        }

        file.finish_reducing();
        assert_eq!(fs::read_to_string(&path).expect("readable"), "four-44\n");

        let texts: Vec<String> = backups(&path, "audit")
            .expect("listed")
            .iter()
            .map(|file| fs::read_to_string(file).expect("readable"))
            .collect();

        assert_eq!(texts, ["two-two\n", "three-3\n"]);
        fs::remove_dir_all(folder).expect("removed");
    }

    #[test]
    fn events_beyond_the_share_of_their_party_are_dropped_and_counted() {
        let log = AuditLog {
            shared: Arc::default(),
            lost: AtomicU64::new(0),
        };

        let event = vec![b'x'; GATHER_BYTES];

        for _ in 0..WAITING_BYTES_MAX / 2 / GATHER_BYTES {
            log.add(PartyId::of("eve"), &event);
        }

        assert_eq!(log.lost(), 0);

        for party in ["eve", "ann"] {
            log.add(PartyId::of(party), b"{}\n");
            assert_eq!(log.lost(), 1, "{party}");
        }

        // After the log is dropped, the writer writes the rest and returns.
        let folder = folder("rest");
        let path = folder.join("audit.log");
        fs::create_dir_all(&folder).expect("made");
        let shared = log.shared.clone();
        drop(log);
        shared.write_into(RotatingFile::open(&path, AuditLimits::default()).expect("opened"));

        assert_eq!(
            fs::metadata(&path).expect("there").len(),
            WAITING_BYTES_MAX as u64 / 2 + 3
        );

        fs::remove_dir_all(folder).expect("removed");
    }
}
