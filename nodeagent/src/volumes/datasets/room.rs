//! How much of the disk the volumes may take.
//!
//! A volume file takes its whole size at once, often from the disk that also has the store and the files of pods. Volumes
//! therefore leave a margin above the threshold for eviction. Otherwise one large claim would evict pods, or make the store
//! refuse writes.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use api_objects::directories::ROOT;

use super::geometry::MIB;
use crate::context::AgentContext;
use crate::settings::{EvictionSignal, KubeletConfiguration};
use crate::usage::disk::{FsStats, file_system};

/// The free space that a store needs to accept writes: 64 MiB for its reserve, 32 MiB more, and some files of its log.
pub const STORE_BYTES: u64 = 128 * MIB;

/// The most scratch space that a worker gets from what volume files leave free.
const SCRATCH_BYTES: u64 = 256 * MIB;

/// The disk with the volumes at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeDiskSpace {
    pub available: u64,
    /// The highest threshold for eviction.
    pub threshold: u64,
    pub capacity: u64,
}

/// Measures the disk with the volumes.
pub struct VolumeDiskMeter<'a> {
    settings: &'a KubeletConfiguration,
    /// Whether the images of containers are on the same disk.
    has_images: bool,
}

impl<'a> VolumeDiskMeter<'a> {
    /// Asks the runtime where it keeps container images.
    pub async fn new(shared: &'a AgentContext) -> Self {
        let disk = shared.runtime.image_disk().await.ok().flatten();
        let images = disk.and_then(|disk| Some(PathBuf::from(disk.fs_id?.mountpoint)));

        // The device numbers differ for an overlay and the disk below it.
        let capacity = |path: &Path| file_system(path).map(|disk| disk.capacity);

        let has_images =
            images.is_none_or(|images| capacity(&images) == disk_of(ROOT).map(|own| own.capacity));

        Self {
            settings: &shared.options.kubelet,
            has_images,
        }
    }

    pub fn read(&self) -> VolumeDiskSpace {
        let FsStats {
            available, capacity, ..
        } = disk_of(ROOT).unwrap_or_default();

        VolumeDiskSpace {
            available,
            threshold: threshold(self.settings, capacity, self.has_images),
            capacity,
        }
    }
}

impl VolumeDiskSpace {
    /// What volume files leave free. The distance to the threshold keeps the next lines of a log from causing an eviction.
    pub fn kept(self) -> u64 {
        self.threshold
            .saturating_add(STORE_BYTES.max(self.capacity / 100))
    }

    /// What volume files may take.
    pub fn spare(self) -> u64 {
        self.available.saturating_sub(self.kept())
    }

    /// What one worker may write for a short time. Backups must continue on a disk whose room the volume files have taken.
    pub fn scratch(self) -> u64 {
        let margin = self.available.saturating_sub(self.threshold.max(STORE_BYTES / 2));
        (self.spare() / 2).max((margin / 4).min(SCRATCH_BYTES))
    }

    /// Whether the node is about to evict pods, or a store on this disk to refuse writes.
    pub fn is_short(self) -> bool {
        self.capacity > 0 && self.available < self.threshold.max(STORE_BYTES)
    }
}

/// Whether the volumes share their disk with the files of pods or with the default directory of the store.
pub fn is_shared(shared: &AgentContext) -> bool {
    let device = |path: &Path| path.metadata().ok().map(|file| file.dev());
    let root = Path::new(ROOT);
    let pods = &shared.options.pods_dir;
    device(root) == device(pods) || device(root) == root.parent().and_then(device)
}

/// The threshold for eviction on a disk of this capacity, and the free space that other writers must leave on it. `None` if
/// neither pods, volumes nor container images are there. As in [`VolumeDiskMeter::new`], the capacity identifies a disk.
pub fn reserve_on(capacity: u64, settings: &KubeletConfiguration, pods_dir: &Path) -> Option<(u64, u64)> {
    // Runtimes keep container images below the last one.
    let mut disks = [pods_dir, Path::new(ROOT), Path::new("/var/lib")]
        .into_iter()
        .filter_map(disk_of);

    let room = VolumeDiskSpace {
        available: 0,
        threshold: threshold(settings, capacity, true),
        capacity,
    };

    disks
        .any(|disk| disk.capacity == capacity)
        .then(|| (room.threshold, room.kept()))
}

fn threshold(settings: &KubeletConfiguration, capacity: u64, has_images: bool) -> u64 {
    let applies = |signal: EvictionSignal| {
        signal == EvictionSignal::NodeSpace || (signal == EvictionSignal::ImageSpace && has_images)
    };

    let thresholds = settings.eviction_hard.iter().chain(&settings.eviction_soft);

    thresholds
        .filter(|(signal, _)| applies(**signal))
        .map(|(_, amount)| amount.of(capacity))
        .max()
        .unwrap_or(0)
}

/// The file system that has the directory, or will have it.
fn disk_of(directory: impl AsRef<Path>) -> Option<FsStats> {
    directory.as_ref().ancestors().find_map(file_system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_stay_away_from_the_threshold_and_from_the_space_of_the_store() {
        // The capacity, the threshold and the free space in MiB.
        for (capacity, threshold, available, spare, scratch, is_short) in [
            (400, 60, 300, 112, 59, false),
            (400, 0, 128, 0, 16, false),
            (400, 0, 127, 0, 15, true),
            (100_000, 10_000, 50_000, 39_000, 19_500, false),
            (100_000, 10_000, 9_999, 0, 0, true),
        ] {
            let room = VolumeDiskSpace {
                available: available * MIB,
                threshold: threshold * MIB,
                capacity: capacity * MIB,
            };

            assert_eq!(
                (room.spare() / MIB, room.scratch() / MIB, room.is_short()),
                (spare, scratch, is_short),
                "{room:?}"
            );
        }
    }
}
