//! The figures of volumes that may be on a file server. `statfs` waits for ever while that server does not answer, so each volume
//! is asked on a thread of its own, and never twice at the same time.
//!
//! Upstream: `pkg/kubelet/server/stats`, `pkg/volume`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::disk::{FsStats, file_system};

/// How long a request waits for a new answer. Each volume whose server has just gone away delays one request by this time.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// How long an answer is shown while the next one is late. It is longer than the usual intervals of scrapes.
const KEPT: Duration = Duration::from_mins(3);

/// The last answers of mounted file systems, by path. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct MountStatsCache(Arc<Mutex<BTreeMap<PathBuf, MountReading>>>);

#[derive(Debug, Default)]
struct MountReading {
    /// Whether a thread waits for the file system.
    is_pending: bool,
    last: Option<(Instant, FsStats)>,
}

impl MountStatsCache {
    /// The file system of a directory; `None` if the path is no directory, or if it has not answered recently.
    pub fn of(&self, path: &Path, now: Instant) -> Option<FsStats> {
        self.ask(path, now, WAIT_MAX, |path| {
            file_system(path).filter(|_| path.is_dir())
        })
    }

    fn ask(
        &self,
        path: &Path,
        now: Instant,
        limit: Duration,
        read: impl FnOnce(&Path) -> Option<FsStats> + Send + 'static,
    ) -> Option<FsStats> {
        if self.begin(path, now) {
            let (sender, ended) = mpsc::channel::<()>();
            let mounted = self.clone();
            let own = path.to_owned();

            // The process would wait for a thread of the runtime when it stops.
            let thread = std::thread::Builder::new()
                .name("statfs".to_owned())
                .spawn(move || {
                    let figures = read(&own);
                    mounted.end(own, figures);
                    drop(sender);
                });

            if thread.is_err() {
                self.end(path.to_owned(), None);
            }

            let _ = ended.recv_timeout(limit);
        }

        self.readings().get(path)?.recent(now)
    }

    /// Returns whether the caller has to ask the file system.
    fn begin(&self, path: &Path, now: Instant) -> bool {
        let mut readings = self.readings();
        readings.retain(|_, reading| reading.is_pending || reading.recent(now).is_some());
        !std::mem::replace(&mut readings.entry(path.to_owned()).or_default().is_pending, true)
    }

    fn end(&self, path: PathBuf, figures: Option<FsStats>) {
        let last = figures.map(|figures| (Instant::now(), figures));

        self.readings().insert(
            path,
            MountReading {
                is_pending: false,
                last,
            },
        );
    }

    fn readings(&self) -> MutexGuard<'_, BTreeMap<PathBuf, MountReading>> {
        self.0.lock()
    }
}

impl MountReading {
    fn recent(&self, now: Instant) -> Option<FsStats> {
        let (at, figures) = self.last?;
        (now.saturating_duration_since(at) < KEPT).then_some(figures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENT: Duration = Duration::from_mins(1);

    /// Each request for the summary left a thread behind, until the runtime had none for the agent's records.
    #[test]
    fn a_volume_that_hangs_takes_one_thread_and_hides_no_other_volume() {
        let mounted = MountStatsCache::default();
        let now = Instant::now();
        let dead = Path::new("/dead");
        let other = Path::new("/other");

        let figures = |used: u64| {
            Some(FsStats {
                used,
                ..FsStats::default()
            })
        };

        assert_eq!(mounted.ask(dead, now, PATIENT, move |_| figures(1)), figures(1));

        let (answer, answered) = mpsc::channel::<Option<FsStats>>();

        assert_eq!(
            mounted.ask(dead, now, Duration::ZERO, move |_| answered.recv().ok().flatten()),
            figures(1)
        );

        assert_eq!(
            mounted.ask(dead, now, PATIENT, move |_| figures(2)),
            figures(1),
            "asked twice"
        );

        assert_eq!(mounted.ask(other, now, PATIENT, move |_| figures(3)), figures(3));

        assert_eq!(
            mounted.ask(dead, Instant::now() + KEPT, PATIENT, move |_| figures(4)),
            None
        );

        answer.send(figures(5)).expect("the thread waits");

        while mounted.readings()[dead].is_pending {
            std::thread::yield_now();
        }

        assert_eq!(mounted.ask(dead, now, PATIENT, move |_| figures(6)), figures(6));
    }
}
