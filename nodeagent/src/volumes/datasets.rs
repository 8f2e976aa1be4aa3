//! Creates, mounts, enlarges and removes the datasets on this node. A *dataset* is one set of the data of a built-in volume;
//! `api_objects::datasets` describes which one a volume names. Its file system is in a *volume file*, if the node can mount one.
//!
//! Each change needs the [`DatasetLock`], and runs to its end even if the caller is cancelled. This module never asks whether a
//! pod may have the data. It only refuses to remove a dataset that a pod has ever had, and to replace a missing one by an
//! empty one.

mod changed;
pub mod deleted;
mod devices;
mod directory;
mod geometry;
mod leases;
pub mod room;
mod root;
mod shares;
#[cfg(test)]
mod tests;
mod volume_file;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_objects::datasets::{self, Dataset, FILE_SYSTEM, FIRST, VolumeSpace};
use api_objects::directories::{ROOT, USED, annotation};
use api_objects::tree::str_at;
use futures::FutureExt as _;
use jiff::Timestamp;
use json_tree::Value;
use k8s_openapi::api::core::v1::Pod;
use values::command_line;
use values::mountinfo;

pub use self::directory::OpenDataset;
use self::directory::{DatasetDirectory, DatasetSpec, DatasetStage, HOST_SCRATCH, NEW};
use self::leases::DatasetLease;
use self::room::{VolumeDiskMeter, VolumeDiskSpace};
use self::root::VolumeRoot;
use super::error::DatasetError;
use super::{VolumeError, freezing, ownership};
use crate::context::AgentContext;
use crate::locks::KeyedGuard;
use crate::usage::disk::file_system;

/// The name of the lock that is held from a look at the free space to the allocation that follows from it.
const ALLOCATION: &str = "copies";
/// Pause between two looks at the disk while a directory is filled. A fast disk takes 100 MB in that time.
const ROOM_POLL: Duration = Duration::from_millis(50);

/// The lock of a dataset, which need not exist.
pub struct DatasetLock<'a> {
    shared: &'a AgentContext,
    directory: DatasetDirectory,
    guard: KeyedGuard,
}

/// A dataset on this node.
#[derive(Clone, Debug)]
pub struct ListedDataset {
    pub place: Dataset,
    pub is_complete: bool,
    /// `None` for a plain directory.
    pub image: Option<ListedVolumeFile>,
}

/// The volume file of a dataset.
#[derive(Clone, Copy, Debug)]
pub struct ListedVolumeFile {
    /// The size of its volume.
    pub size: u64,
    /// The bytes that are not allocated, because it has been deleted before or fstrim has run.
    pub holes: u64,
}

/// A volume file whose file system a hook may freeze. While this value lives, it stays mounted, and the sweep leaves it alone.
pub struct FreezableMount {
    path: PathBuf,
    _lease: DatasetLease,
}

impl FreezableMount {
    /// `None` for a plain directory, whose file system is that of the host.
    pub fn of(place: &Dataset) -> Option<Self> {
        if !has_image(place) {
            return None;
        }

        let path = directory_without_pods(place.clone()).path();

        Some(Self {
            _lease: DatasetLease::take(&path),
            path,
        })
    }

    /// Thaws the file system if it is frozen. Needs no lock of the dataset.
    pub async fn thaw(self) {
        let thaw = move || {
            volume_file::thaw(&self.path);
            drop(self);
        };

        let _ = tasks::spawn_blocking(thaw).await;
    }
}

/// Waits for the lock of a dataset. A task must not take it twice.
pub async fn lock<'a>(shared: &'a AgentContext, place: &Dataset) -> DatasetLock<'a> {
    let guard = shared
        .locks
        .lock(&format!("{ALLOCATION}/{}", place.directory()))
        .await;

    DatasetLock {
        shared,
        directory: directory(&shared.options.pods_dir, place.clone()),
        guard,
    }
}

impl DatasetLock<'_> {
    /// Returns the directory to mount into a pod. The caller keeps the lock until that mount exists. `writer` is the pod,
    /// unless it only reads.
    pub async fn open_for_pod(&self, volume: &Value, writer: Option<&Pod>) -> Result<PathBuf, VolumeError> {
        let path = self.directory.files();
        let own = volume.clone();

        if self.directory.place.dataset_id.is_some() {
            self.provide(volume).await?;
        } else {
            let open = move |dataset: &DatasetDirectory| {
                dataset
                    .root()
                    .open(&dataset.place.volume, &own)
                    .map_err(VolumeError::io("open", &dataset.files()))
            };

            self.run(open).await?;
        }

        let is_for_user = writer.is_some_and(ownership::names_user);

        let open = move |dataset: &DatasetDirectory| {
            let files = dataset.files();

            if is_for_user {
                let opened = dataset.root().open_to_all(&files);
                opened.map_err(VolumeError::io("open", &files))?;
            }

            files.metadata().map_err(VolumeError::io("open", &files))
        };

        let metadata = self.run(open).await?;

        // An application that has restricted its directory may depend on the permissions in it.
        let is_open_to_all = metadata.mode() & 0o002 != 0;

        if is_open_to_all && let Some(pod) = writer {
            ownership::give_to_pod(&self.shared.recorder, &path, pod)
                .await
                .map_err(VolumeError::io("change the group of", &path))?;
        }

        Ok(path)
    }

    /// Mounts the present dataset, the deleted one, or a new one if the volume never had data.
    async fn provide(&self, volume: &Value) -> Result<(), VolumeError> {
        let own = volume.clone();

        let take_back = move |dataset: &DatasetDirectory| {
            let taken = dataset.root().take_back(&dataset.place.directory(), &own);
            taken.map_err(VolumeError::io("open", &dataset.path()))?;

            dataset.stage()
        };

        let stage = self.run(take_back).await?;

        let place = &self.directory.place;
        let bytes = datasets::bytes(volume);
        let never_had_data = place.dataset_id.as_deref() == Some(FIRST) && annotation(volume, USED).is_none();

        match stage {
            DatasetStage::Absent if never_had_data => {
                self.build(bytes, annotation(volume, FILE_SYSTEM.1), DatasetStage::Served)
                    .await?;
            }
            DatasetStage::Absent | DatasetStage::Incomplete => return Err(missing(place, volume).into()),
            DatasetStage::Unserved | DatasetStage::Served => self.mount().await?,
        }

        // Some nodes can enlarge a file system only now. The expansion of the claim reports a failure.
        if self.grow(bytes).await.is_err() {
            self.mount().await?;
        }

        let namespace = str_at(volume, "spec.claimRef.namespace").to_owned();

        self.run(move |dataset| {
            dataset.serve()?;
            deleted::note_namespace(&dataset.path(), &namespace);
            Ok(())
        })
        .await
    }

    /// Opens a complete dataset for a worker. `None` if the node does not have it.
    pub async fn open(&self) -> Result<Option<OpenDataset>, VolumeError> {
        let stage = self.run(DatasetDirectory::stage).await?;

        if matches!(stage, DatasetStage::Absent | DatasetStage::Incomplete) {
            return Ok(None);
        }

        self.mount().await?;
        self.lease().await.map(Some)
    }

    /// Opens a deleted or retired dataset for a worker, if it was last changed at this time. [`Self::give_back`] or else
    /// the sweep sets it aside again.
    pub async fn open_kept(&self, last_change: Timestamp) -> Result<Option<OpenDataset>, VolumeError> {
        if self.run(move |dataset| dataset.borrow(last_change)).await? {
            self.open().await
        } else {
            Ok(None)
        }
    }

    /// Sets aside what [`Self::open_kept`] has opened.
    pub async fn give_back(&self) -> Result<(), VolumeError> {
        self.run(DatasetDirectory::give_back).await?;
        Ok(())
    }

    /// Creates an empty dataset, which no pod gets before [`Self::complete`]. It replaces an incomplete one, a complete one
    /// only with `replace`, and never one that a pod has had.
    pub async fn create(
        &self,
        bytes: u64,
        file_system: Option<&str>,
        replace: bool,
    ) -> Result<OpenDataset, VolumeError> {
        let dataset = self.directory.place.directory();

        if self.directory.place.dataset_id.is_none() {
            return Err(DatasetError::InvalidName { dataset }.into());
        }

        if !replace && self.run(DatasetDirectory::stage).await? == DatasetStage::Unserved {
            return Err(DatasetError::Complete { dataset }.into());
        }

        self.discard().await?;
        self.build(bytes, file_system, DatasetStage::Incomplete).await?;
        self.lease().await
    }

    /// Writes the files of a new dataset to the disk, and permits its use.
    pub async fn complete(&self, opened: OpenDataset) -> Result<(), VolumeError> {
        self.run(move |dataset| {
            dataset.complete()?;

            // The lease lasts until here, also if the caller is cancelled.
            drop(opened);
            Ok(())
        })
        .await
    }

    /// Removes a dataset that no pod has ever had, if it exists.
    pub async fn discard(&self) -> Result<(), VolumeError> {
        self.run(DatasetDirectory::discard).await
    }

    /// Keeps a dataset like the data of a deleted volume, if it exists.
    pub async fn retire(&self) -> Result<(), VolumeError> {
        self.run(|dataset| dataset.retire(Timestamp::now().as_second()))
            .await
    }

    /// Keeps the dataset of a deleted volume, if it exists.
    pub async fn set_aside(&self, volume: Value) -> Result<(), VolumeError> {
        self.run(move |dataset| {
            // No pod may have had the dataset yet. The directory of a volume of the type hostPath belongs to its pods.
            if dataset.place.dataset_id.is_some() {
                deleted::note_namespace(&dataset.path(), str_at(&volume, "spec.claimRef.namespace"));
            }

            dataset.set_aside(&volume, Timestamp::now().as_second())
        })
        .await
    }

    /// Enlarges a volume file for a volume of `bytes`. A directory needs nothing.
    pub async fn grow(&self, bytes: u64) -> Result<(), VolumeError> {
        let Some(length) = self.run(move |dataset| dataset.length_for(bytes)).await? else {
            return Ok(());
        };

        self.allocate(length).await?;
        self.run(move |dataset| dataset.grow(bytes)).await
    }

    /// Tries an enlargement that is due, and returns whether only the pods that have the dataset prevent it.
    pub async fn grows_only_without_its_pods(&self, bytes: u64) -> bool {
        let length = self.run(move |dataset| dataset.length_for(bytes)).await;
        let is_due = matches!(length, Ok(Some(_)));

        if !is_due || !self.is_used_by_pods().await.unwrap_or(false) {
            return false;
        }

        let grown = self.grow(bytes).await;
        matches!(grown, Err(VolumeError::Dataset(DatasetError::GrowsLater(_))))
    }

    /// Whether the files are mounted into the directory of a pod.
    pub async fn is_used_by_pods(&self) -> Result<bool, VolumeError> {
        self.run(DatasetDirectory::is_used_by_pods).await
    }

    async fn build(
        &self,
        bytes: u64,
        file_system: Option<&str>,
        stage: DatasetStage,
    ) -> Result<(), VolumeError> {
        let format = geometry::choose(file_system, bytes, volume_file::support(&self.directory.root))?;

        let spec = DatasetSpec {
            format,
            is_demanded: file_system.is_some(),
            bytes,
            stage,
        };

        let file_bytes = format.map_or(0, |format| format.file_bytes(spec.capacity()));
        let _room = self.make_room(file_bytes).await?;

        self.run(move |dataset| dataset.build(spec)).await
    }

    async fn mount(&self) -> Result<(), VolumeError> {
        self.run(DatasetDirectory::unmount_if_broken).await?;

        // A mounted volume file is usable with the few holes that it may have, also on a full disk.
        if !self.directory.is_mounted() {
            self.fill_holes().await?;
        }

        self.run(DatasetDirectory::mount).await
    }

    async fn fill_holes(&self) -> Result<(), VolumeError> {
        self.allocate(0).await
    }

    /// Gives a volume file at least this length, and fills its holes.
    async fn allocate(&self, length: u64) -> Result<(), VolumeError> {
        let Some((present, allocated)) = self.directory.extent() else {
            return Ok(());
        };

        let missing = length.max(present) - allocated;

        if missing == 0 {
            return Ok(());
        }

        // Filling the holes of a volume file in use matters more than the distance to the threshold.
        let is_urgent = length <= present && (missing <= geometry::MIB || self.directory.is_mounted());
        let needed = if is_urgent { 0 } else { missing };
        let _room = self.make_room(needed).await?;

        self.run(move |dataset| dataset.allocate(length)).await
    }

    /// Makes sure that `bytes` are spare until the guard is dropped. Deleted data is removed only if that is enough.
    async fn make_room(&self, bytes: u64) -> Result<Option<KeyedGuard>, VolumeError> {
        if bytes == 0 {
            return Ok(None);
        }

        let meter = VolumeDiskMeter::new(self.shared).await;
        let guard = self.shared.locks.lock(ALLOCATION).await;

        // The holes that fstrim has made in mounted volume files are filled with the next sweep.
        let mut holes = 0;

        for dataset in list().unwrap_or_default() {
            if let Some(volume_file) = dataset.image
                && directory_without_pods(dataset.place).is_mounted()
            {
                holes += volume_file.holes;
            }
        }

        let room = |freed: u64| {
            let room = meter.read();

            VolumeDiskSpace {
                available: (room.available + freed).saturating_sub(holes),
                ..room
            }
        };

        let is_short = |freed: u64| room(freed).spare() < bytes;

        if is_short(0) {
            let held = deleted::on_disk(|root| Ok(root.deleted()?.iter().map(deleted::bytes).sum())).await;

            if !is_short(held.unwrap_or(0))
                && let Err(error) =
                    deleted::make_room(self.shared, "a volume needs the space", |_| is_short(0)).await
            {
                tracing::warn!(%error, "failed to remove the data of deleted volumes");
            }
        }

        let room = room(0);

        if room.spare() < bytes {
            return Err(DatasetError::NoRoom {
                needed: bytes,
                available: room.available,
                kept: room.kept(),
            }
            .into());
        }

        Ok(Some(guard))
    }

    async fn lease(&self) -> Result<OpenDataset, VolumeError> {
        let bytes = VolumeDiskMeter::new(self.shared).await.read().scratch();
        self.run(move |dataset| dataset.lease(bytes)).await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DatasetDirectory) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, VolumeError> {
        let directory = self.directory.clone();

        if !directory.place.is_valid() {
            return Err(DatasetError::InvalidName {
                dataset: directory.place.directory(),
            }
            .into());
        }

        let disk = self.shared.options.volume_disk.clone();

        let work = move || {
            if let Some(disk) = disk {
                disk.0().map_err(DatasetError::NoDisk)?;
            }

            work(&directory)
        };

        let ended = self.guard.run_to_end(async { tasks::spawn_blocking(work).await });

        ended
            .await
            .map_err(VolumeError::io("change", &self.directory.path()))?
    }
}

/// The time after which no file of a dataset has changed. `None` if that is unknown.
pub async fn last_change(opened: OpenDataset) -> Option<Timestamp> {
    tasks::spawn_blocking(move || changed::walk(&opened.files))
        .await
        .ok()
        .flatten()
}

/// Returns when a dataset of `bytes` that is being filled must take no more of the disk. A volume file already has its
/// space.
pub async fn overflow(shared: &AgentContext, place: &Dataset, bytes: u64) -> VolumeError {
    if has_image(place) {
        return std::future::pending().await;
    }

    let meter = VolumeDiskMeter::new(shared).await;
    exhausted(|| meter.read(), bytes).await.into()
}

async fn exhausted(mut read: impl FnMut() -> VolumeDiskSpace, bytes: u64) -> DatasetError {
    let first = read();
    let mut room = first;

    while room.spare() > 0 {
        tokio::time::sleep(ROOM_POLL).await;
        room = read();
    }

    let needed = bytes
        .saturating_sub(first.available.saturating_sub(room.available))
        .max(1);

    DatasetError::NoRoom {
        needed,
        available: room.available,
        kept: room.kept(),
    }
}

/// Removes what interrupted work has left, unmounts idle volume files, and fills the holes of the others. Directories that are
/// locked are left for the next call.
pub async fn sweep(shared: &AgentContext) -> io::Result<()> {
    let files = deleted::on_disk(|root| root.files()).await?;

    let places: Vec<Dataset> = files
        .iter()
        .filter_map(|file| Dataset::parse(file.strip_prefix(NEW).unwrap_or(file)))
        .filter(|place| place.dataset_id.is_some())
        .collect();

    let table = if places.is_empty() {
        Vec::new()
    } else {
        tokio::fs::read(mountinfo::PATH).await?
    };

    let mounts = Arc::new(mountinfo::parse(&table).collect::<Vec<_>>());
    let mut result = Ok(());

    for place in places {
        let Some(dataset_lock) = lock(shared, &place).now_or_never() else {
            continue;
        };

        let mounts = Arc::clone(&mounts);
        let is_unbuilt = files.contains(&format!("{NEW}{}", place.directory()));

        let swept = dataset_lock.run(move |dataset| {
            if is_unbuilt {
                dataset.remove_unbuilt()?;
            }

            // The table is older than the lock, so only a new one can show that the dataset is idle.
            dataset.sweep(|| Ok(dataset.is_bound_in(&mounts) || dataset.is_used_by_pods()?))
        });

        // A failure does not stop the sweep of the other datasets. The first one is returned.
        result = result.and(swept.await);

        if dataset_lock.directory.is_mounted() {
            result = result.and(dataset_lock.fill_holes().await);
        }
    }

    let is_left = |file: &String| {
        file.strip_prefix(HOST_SCRATCH)
            .is_some_and(|id| !leases::exists(id))
    };

    let left: Vec<String> = files.into_iter().filter(is_left).collect();

    deleted::on_disk(move |root| {
        freezing::arrange();

        let removed = left.iter().try_for_each(|file| root.remove(file));
        let finished = root.finish();
        removed.and(finished)
    })
    .await?;

    result.map_err(io::Error::other)
}

/// Lists the datasets that are neither deleted nor retired. Blocks briefly.
pub fn list() -> io::Result<Vec<ListedDataset>> {
    let listed = |place: Dataset| {
        let dataset = directory_without_pods(place);

        let volume_file = dataset.extent().map(|(length, allocated)| ListedVolumeFile {
            size: dataset.size(),
            holes: length - allocated,
        });

        ListedDataset {
            is_complete: !matches!(dataset.stage(), Ok(DatasetStage::Incomplete)),
            image: volume_file,
            place: dataset.place,
        }
    };

    let places = VolumeRoot(Path::new(ROOT)).places()?;
    Ok(places.into_iter().map(listed).collect())
}

/// Whether a dataset has a volume file, and therefore a file system of its own.
pub fn has_image(place: &Dataset) -> bool {
    directory_without_pods(place.clone()).extent().is_some()
}

/// Why the disk with the volumes is missing, if it is.
pub async fn missing_disk(shared: &AgentContext) -> Option<String> {
    let disk = shared.options.volume_disk.clone()?;
    tasks::spawn_blocking(move || disk.0()).await.ok()?.err()
}

/// The space that the files of a dataset take at most, if that is known without reading them. Blocks briefly.
pub fn used_bytes(shared: &AgentContext, place: &Dataset) -> Option<u64> {
    let dataset = directory_without_pods(place.clone());

    match dataset.extent() {
        Some(_) if dataset.is_mounted() => file_system(&dataset.files()).map(|disk| disk.used),
        Some((_, allocated)) => Some(allocated),
        None => Some(shared.options.metrics.sizes().volumes()?.get(place)?.used.bytes),
    }
}

/// Why the new volumes of this host are directories without a size limit, if they are.
pub fn obstacle_to_sized_volumes() -> Option<&'static str> {
    volume_file::obstacle(Path::new(ROOT), rustix::process::geteuid().is_root())
}

/// What the node reports. `loose` is the space that deleted data and plain directories take.
pub fn space(room: VolumeDiskSpace, datasets: &[ListedDataset], loose: u64) -> VolumeSpace {
    let mut holes = 0;
    let mut sizes = 0;

    for volume_file in datasets.iter().filter_map(|dataset| dataset.image) {
        holes += volume_file.holes;
        sizes += volume_file.size;
    }

    let free = (room.available + loose).saturating_sub(room.kept() + holes);
    let bytes = geometry::sizes_within(free) + sizes;

    VolumeSpace {
        bytes,
        has_volume_files: volume_file::support(Path::new(ROOT)).obstacle.is_none(),
    }
}

/// Unmounts all volume files, which frees their loop devices. No agent may run.
pub fn unmount_all() -> Result<(), VolumeError> {
    let root = Path::new(ROOT);
    let files = VolumeRoot(root).files().map_err(VolumeError::io("read", root))?;

    for file in files {
        let Some(place) = Dataset::parse(file.strip_prefix(NEW).unwrap_or(&file)) else {
            continue;
        };

        let dataset = directory_without_pods(place);
        dataset.remove_unbuilt()?;
        dataset.detach()?;
    }

    Ok(())
}

fn directory(pods_dir: &Path, place: Dataset) -> DatasetDirectory {
    DatasetDirectory {
        root: ROOT.into(),
        place,
        pods_dir: pods_dir.to_owned(),
    }
}

/// For callers that never ask which pods have the dataset.
fn directory_without_pods(place: Dataset) -> DatasetDirectory {
    let no_pods_dir = Path::new("");
    directory(no_pods_dir, place)
}

fn missing(place: &Dataset, volume: &Value) -> DatasetError {
    let namespace = str_at(volume, "spec.claimRef.namespace");
    let claim = str_at(volume, "spec.claimRef.name");

    let mut advice = format!(
        "restore it with `{}`",
        command_line!(
            "kontiki restore --volumes --at TIME pvc/{} -n {}",
            claim,
            namespace
        )
    );

    if place.dataset_id.as_deref() == Some(FIRST) {
        let command = command_line!("kubectl annotate pv {} {}-", place.volume.as_str(), USED);
        advice += &format!(", or start with an empty one: {command}");
    }

    DatasetError::Missing {
        path: Path::new(ROOT).join(place.directory()),
        advice,
    }
}
