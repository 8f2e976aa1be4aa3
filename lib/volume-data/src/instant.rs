//! Copies volumes as they were at one instant, while their application is paused only for a moment.
//!
//! 1. A *live pass* lists the files and copies them while the application runs. It is repeated if much has changed meanwhile.
//! 2. The application is paused, and the files are listed again. Those that the live pass has not copied exactly as they are now
//!    are *captured*: cloned, or copied to the host's disk.
//! 3. The application goes on, and a last pass copies the captured files.
//!
//! A file counts as unchanged if its path and its inode's fields are the same. That is certain only if every later write changes its
//! ctime. A write to a mapped page does so only if the page is clean, and two writes within a tick of the clock leave the same time.
//! A live pass therefore notes the time and then syncs the file system, which cleans all pages. A file with a ctime near or after that
//! time is *hot*, and always counts as changed.
//!
//! A snapshot by the kernel would be simpler, but needs btrfs, which synced half as fast as a directory, or device-mapper, which
//! not every host has. Freezing the file system for a whole copy would make the pause grow with the size of the volume.

mod capture;
mod listing;
mod scan;

use std::sync::Arc;
use std::time::{Duration, Instant};

use jiff::Timestamp;

use self::capture::JobCapture;
pub(crate) use self::listing::{ContentState, FileListing, ListedFile};
use self::scan::ScanMode;
use crate::failure::Result;
use crate::jobs::{PAUSE_MAX, ScratchSpace, SourceVolume};
use crate::link::WorkerPipes;
use crate::priority;
use crate::tree::TreeRoot;
use crate::volume_commands::{ControlMessage, QuiesceMode};

/// Further passes rarely shorten the pause: what changes during each of them will change during the next.
const LIVE_PASSES_MAX: usize = 4;

/// The thresholds, which tests lower.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PassThresholds {
    /// How long before a live pass a change makes a file hot. It covers file systems with times in whole seconds, and direct writes
    /// that are still under way.
    pub margin: Duration,
    /// After a shorter live pass, little can have changed.
    pub quick_pass: Duration,
    /// Changes of this size are worth another live pass.
    pub repeat_bytes: u64,
    pub pause_max: Duration,
}

/// Takes the passes of one volume.
pub(crate) trait PassCopier: Send {
    /// Brings the copy from the view of the last call to this one. A file that cannot be read is reported with [`FileListing::miss`].
    fn copy(&mut self, view: &Arc<FileListing>) -> Result<()>;
}

/// The instant that the copies show.
pub(crate) struct CopiedInstant {
    pub time: Timestamp,
    pause: Duration,
    pub warnings: Vec<String>,
}

pub(crate) struct PointInTimeCopy<'a> {
    pub link: &'a WorkerPipes,
    pub tuning: PassThresholds,
    pub scratch: &'a ScratchSpace,
    pub stillness: QuiesceMode,
}

/// A volume after its live passes.
struct PrecopiedVolume {
    view: Arc<FileListing>,
    began: Instant,
    /// What a capture would have to copy, as far as it is known.
    changed_bytes: u64,
}

impl Default for PassThresholds {
    fn default() -> Self {
        let margin = Duration::from_secs(2);
        let quick_pass = Duration::from_secs(1);

        Self {
            margin,
            quick_pass,
            repeat_bytes: 64 << 20,
            pause_max: PAUSE_MAX,
        }
    }
}

impl CopiedInstant {
    pub fn pause_ms(&self) -> u64 {
        self.pause.as_millis().try_into().unwrap_or(u64::MAX)
    }
}

impl PointInTimeCopy<'_> {
    /// Copies each source with the copier at the same position.
    pub fn run(&self, sources: &[&SourceVolume], copiers: &mut [impl PassCopier]) -> Result<CopiedInstant> {
        let lives = priority::lowered(|| self.live_passes(sources, copiers))?;

        let capture = match self.stillness {
            QuiesceMode::Paused => Some(self.prepare_capture(sources, &lives)?),
            QuiesceMode::Stopped => None,
        };

        self.link.hold()?;
        let time = Timestamp::now();
        let began = Instant::now();
        let views = self.still_views(&lives, capture, began)?;
        let pause = began.elapsed();

        let mut finish = || {
            let mut changed = views
                .iter()
                .zip(&mut *copiers)
                .filter(|(view, _)| view.summary.differs);

            changed.try_for_each(|(view, copier)| view.check(copier.copy(view)))
        };

        match self.stillness {
            QuiesceMode::Paused => self
                .link
                .say(ControlMessage::Release)
                .and_then(|()| priority::lowered(finish))?,
            QuiesceMode::Stopped => finish()?,
        }

        Ok(CopiedInstant {
            time,
            pause,
            warnings: views.iter().flat_map(|view| view.summary.warning()).collect(),
        })
    }

    fn live_passes(
        &self,
        sources: &[&SourceVolume],
        copiers: &mut [impl PassCopier],
    ) -> Result<Vec<PrecopiedVolume>> {
        let mut lives = Vec::new();

        for (source, copier) in sources.iter().zip(&mut *copiers) {
            let began = Instant::now();
            let view = self.live_view(&Arc::new(TreeRoot::open(&source.files)?), None)?;
            copier.copy(&view)?;

            lives.push(PrecopiedVolume {
                changed_bytes: view.summary.hot_bytes,
                view,
                began,
            });
        }

        for pass in 1..=LIVE_PASSES_MAX {
            let mut is_repeated = false;

            for (live, copier) in lives.iter_mut().zip(&mut *copiers) {
                if let Some((view, began)) = self.survey(live)?.filter(|_| pass < LIVE_PASSES_MAX) {
                    copier.copy(&view)?;

                    *live = PrecopiedVolume {
                        changed_bytes: view.summary.hot_bytes,
                        view,
                        began,
                    };

                    is_repeated = true;
                }
            }

            if !is_repeated {
                break;
            }
        }

        Ok(lives)
    }

    /// Returns a new view if another live pass is worth it. Its sync also spares the pause from writing the files that it clones.
    fn survey(&self, live: &mut PrecopiedVolume) -> Result<Option<(Arc<FileListing>, Instant)>> {
        /// A file takes as long to capture as this many bytes.
        const BYTES_OF_A_FILE: u64 = 32 << 10;
        /// A move sends only the changed blocks of a hot file. After this many quick passes, these are worth sending.
        const LONG_PASS: u32 = 10;
        let began = Instant::now();
        let lasted = live.began.elapsed();

        if lasted < self.tuning.quick_pass {
            return Ok(None);
        }

        let view = self.live_view(&live.view.root, Some(&live.view))?;
        let summary = &view.summary;
        live.changed_bytes = summary.new_bytes + summary.hot_bytes;
        let is_long = self.stillness == QuiesceMode::Stopped && lasted > self.tuning.quick_pass * LONG_PASS;

        let gain = summary.new_bytes
            + summary.new_files * BYTES_OF_A_FILE
            + if is_long { summary.hot_bytes } else { 0 };

        Ok((gain >= self.tuning.repeat_bytes).then_some((view, began)))
    }

    fn live_view(&self, root: &Arc<TreeRoot>, previous: Option<&FileListing>) -> Result<Arc<FileListing>> {
        let hot_since = Timestamp::now() - self.tuning.margin;
        root.sync()?;

        scan::scan(
            root,
            &self.scratch.directory,
            previous,
            ScanMode::Live {
                hot_since,
                margin: self.tuning.margin,
            },
        )
    }

    /// Fails before the pause if the capture is known to be too large.
    fn prepare_capture(&self, sources: &[&SourceVolume], lives: &[PrecopiedVolume]) -> Result<JobCapture> {
        let capture = JobCapture::new(self.scratch, sources)?;

        let copied = lives
            .iter()
            .enumerate()
            .filter(|(volume, _)| !capture.can_clone(*volume));

        capture.check_room(copied.map(|(_, live)| live.changed_bytes).sum())?;
        Ok(capture)
    }

    fn still_views(
        &self,
        lives: &[PrecopiedVolume],
        mut capture: Option<JobCapture>,
        began: Instant,
    ) -> Result<Vec<Arc<FileListing>>> {
        let mut views = Vec::new();

        for (volume, live) in lives.iter().enumerate() {
            let mode = match &mut capture {
                Some(capture) => ScanMode::Paused(capture.of_volume(volume, began, self.tuning.pause_max)),
                None => ScanMode::Stopped,
            };

            views.push(scan::scan(
                &live.view.root,
                &self.scratch.directory,
                Some(&live.view),
                mode,
            )?);
        }

        Ok(views)
    }
}
