//! The directory of one dataset, and the changes to it. All functions block, and the caller holds the lock of the directory.
//!
//! | File | Content |
//! |---|---|
//! | `image` | the file system, called the *volume file*; without it, the data is in a plain directory |
//! | `mount/data` | the files of the pods |
//! | `mount/scratch/ID` | the files that a backup holds while they change |
//! | `mount/ballast` | takes the headroom of a filled volume file, as far as the files have not needed it |
//! | `size` | the size of the volume in bytes, as far as the volume file has grown |
//! | `changed` | when the files were last changed, as of the last deletion or retirement |
//! | `borrowed` | exists while a worker reads a deleted or retired dataset, which has its plain name for that time |
//! | `incomplete` | exists while a worker fills the dataset |
//! | `unserved` | exists from then on, until a pod gets the dataset |
//!
//! A dataset is built under the name `.new.NAME` and then renamed. The directory of a volume of the type hostPath has only
//! the files of its pods, so none of these names means anything in it.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use api_objects::datasets::Dataset;
use jiff::Timestamp;
use json_tree::Value;
use rustix::fs::FallocateFlags;
use values::mountinfo;

use super::changed;
use super::geometry::VolumeFileFormat;
use super::leases::{self, DatasetLease};
use super::root::{DeletedVolume, VolumeRoot};
use super::volume_file::{self, DatasetVolumeFile, MOUNT};
use crate::volumes::VolumeError;
use crate::volumes::error::DatasetError;

/// The prefix of a dataset that is being built.
pub(super) const NEW: &str = ".new.";
/// The prefix of a worker's scratch directory on the host's disk.
pub(super) const HOST_SCRATCH: &str = ".scratch.";
const SCRATCH: &str = "mount/scratch";
const BALLAST: &str = "mount/ballast";
/// xfs refuses a whole allocation if a part of it does not fit.
const BALLAST_STEP: u64 = 128 << 10;
const SIZE: &str = "size";
const INCOMPLETE: &str = "incomplete";
const UNSERVED: &str = "unserved";

/// Where a dataset is, or would be.
#[derive(Clone, Debug)]
pub(super) struct DatasetDirectory {
    pub(super) root: PathBuf,
    pub(super) place: Dataset,
    /// The directory below which the volumes of pods are mounted.
    pub(super) pods_dir: PathBuf,
}

/// How far a dataset has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DatasetStage {
    Absent,
    Incomplete,
    Unserved,
    /// Pods may have written to it.
    Served,
}

/// What a new dataset is made of.
#[derive(Clone, Copy, Debug)]
pub(super) struct DatasetSpec {
    /// `None` for a plain directory.
    pub(super) format: Option<VolumeFileFormat>,
    /// Whether the class has demanded the format.
    pub(super) is_demanded: bool,
    pub(super) bytes: u64,
    pub(super) stage: DatasetStage,
}

/// An existing dataset that a worker reads or fills. While this value lives, it is not unmounted, renamed or removed.
/// The scratch directories are removed after its end.
#[derive(Debug)]
pub struct OpenDataset {
    /// The directory that pods see.
    pub files: PathBuf,
    /// The size that its volume file has grown to; 0 without one.
    pub size: u64,
    /// An empty directory in the same file system, if that has reflinks.
    pub scratch: Option<PathBuf>,
    /// An empty directory on the disk of the host.
    pub host_scratch: PathBuf,
    /// How much may be written to `host_scratch`.
    pub host_scratch_bytes: u64,
    _lease: DatasetLease,
}

impl DatasetSpec {
    /// The size for which the volume file is made.
    pub(super) fn capacity(self) -> u64 {
        let filled = self.format.filter(|_| self.stage == DatasetStage::Incomplete);

        self.bytes
            .saturating_add(filled.map_or(0, |format| format.headroom(self.bytes)))
    }
}

impl Drop for OpenDataset {
    fn drop(&mut self) {
        // The sweep removes what could block: a directory with files, and the one in the volume file, which a hook may have
        // frozen.
        let _ = fs::remove_dir(&self.host_scratch);
    }
}

impl DatasetDirectory {
    pub(super) fn root(&self) -> VolumeRoot<'_> {
        VolumeRoot(&self.root)
    }

    pub(super) fn path(&self) -> PathBuf {
        self.root.join(self.place.directory())
    }

    pub(super) fn files(&self) -> PathBuf {
        self.root.join(self.place.files())
    }

    pub(super) fn stage(&self) -> Result<DatasetStage, VolumeError> {
        let has = |path: PathBuf| path.try_exists().map_err(VolumeError::io("read", &path));

        Ok(match self.place.dataset_id {
            _ if !has(self.path())? => DatasetStage::Absent,
            Some(_) if has(self.path().join(INCOMPLETE))? => DatasetStage::Incomplete,
            Some(_) if has(self.path().join(UNSERVED))? => DatasetStage::Unserved,
            _ => DatasetStage::Served,
        })
    }

    fn volume_file(&self) -> Result<Option<DatasetVolumeFile>, VolumeError> {
        self.place
            .dataset_id
            .as_ref()
            .map_or(Ok(None), |_| DatasetVolumeFile::of(&self.path()))
    }

    /// The length of the volume file, and how much of it is allocated.
    pub(super) fn extent(&self) -> Option<(u64, u64)> {
        self.place
            .dataset_id
            .as_ref()
            .and_then(|_| volume_file::extent(&self.path()))
    }

    pub(super) fn is_mounted(&self) -> bool {
        self.extent().is_some() && volume_file::is_mounted(&self.path())
    }

    /// The size that the volume file has grown to.
    pub(super) fn size(&self) -> u64 {
        fs::read_to_string(self.path().join(SIZE))
            .ok()
            .and_then(|text| text.trim().parse().ok())
            .unwrap_or(0)
    }

    /// The length that the volume file needs for a volume of `bytes`. `None` if nothing has to grow.
    pub(super) fn length_for(&self, bytes: u64) -> Result<Option<u64>, VolumeError> {
        let is_due = self.extent().is_some() && self.size() < bytes;

        is_due
            .then(|| Ok(volume_file::format(&self.path())?.file_bytes(bytes)))
            .transpose()
    }

    /// Creates the dataset, whose volume file is then mounted. A format that the class has not demanded gives way to one
    /// that works.
    pub(super) fn build(&self, mut spec: DatasetSpec) -> Result<(), VolumeError> {
        loop {
            self.remove_unbuilt()?;

            let Err(error) = self.build_once(spec) else {
                return Ok(());
            };

            self.remove_unbuilt()?;

            spec.format = match (&error, spec.format) {
                _ if spec.is_demanded => return Err(error),
                (VolumeError::Dataset(DatasetError::NoAllocation), Some(_)) => None,
                (VolumeError::Dataset(_), Some(VolumeFileFormat::Xfs)) => Some(VolumeFileFormat::Ext4),
                _ => return Err(error),
            };

            let kind = spec.format.map_or("directory", VolumeFileFormat::name);
            tracing::warn!(%error, copy = self.place.directory(), kind, "failed to create a volume file, trying another kind");
        }
    }

    fn build_once(&self, spec: DatasetSpec) -> Result<(), VolumeError> {
        let name = format!("{NEW}{}", self.place.directory());
        let new = self.root.join(&name);

        let created =
            fs::create_dir_all(&self.root).and_then(|()| DirBuilder::new().mode(0o700).create(&new));

        created.map_err(VolumeError::io("create", &new))?;

        if let Some(format) = spec.format {
            DatasetVolumeFile::create(&new, format, spec.capacity())?;
        }

        let finish = || {
            let files = new.join(MOUNT).join("data");
            fs::create_dir_all(&files)?;
            fs::set_permissions(&files, Permissions::from_mode(0o755))?;

            if spec.stage == DatasetStage::Incomplete {
                File::create(new.join(INCOMPLETE))?;
            }

            durable::sync_directory(&files)?;
            durable::sync_directory(&new.join(MOUNT))?;
            write_size(&new, spec.bytes)?;
            self.root().rename(&name, &self.place.directory())
        };

        finish().map_err(VolumeError::io("create", &self.path()))
    }

    /// Removes what a failed or interrupted [`Self::build`] has left.
    pub(super) fn remove_unbuilt(&self) -> Result<(), VolumeError> {
        let name = format!("{NEW}{}", self.place.directory());
        DatasetVolumeFile::of(&self.root.join(&name))?.map_or(Ok(()), |volume_file| volume_file.detach())?;

        self.root()
            .remove(&name)
            .map_err(VolumeError::io("remove", &self.root.join(&name)))
    }

    /// Gives the volume file at least this length, and fills its holes.
    pub(super) fn allocate(&self, length: u64) -> Result<(), VolumeError> {
        self.volume_file()?
            .map_or(Ok(()), |volume_file| volume_file.allocate(length))
    }

    /// Makes the files available.
    pub(super) fn mount(&self) -> Result<(), VolumeError> {
        self.volume_file()?
            .map_or(Ok(()), |volume_file| volume_file.mount())?;

        self.files()
            .metadata()
            .map(drop)
            .map_err(VolumeError::io("open", &self.files()))
    }

    /// Unmounts a volume file whose file system has failed, unless it is in use. The next mount checks it, or replays its log.
    pub(super) fn unmount_if_broken(&self) -> Result<(), VolumeError> {
        let path = self.path();

        if self.is_mounted()
            && volume_file::is_broken(&path).map_err(VolumeError::io("read the mounts of", &path))?
            && !self.is_in_use()?
        {
            self.volume_file()?
                .map(|volume_file| volume_file.unmount())
                .transpose()?;
        }

        Ok(())
    }

    /// Enlarges the file system to the length of the volume file, which is enough for `bytes`.
    pub(super) fn grow(&self, bytes: u64) -> Result<(), VolumeError> {
        let Some(volume_file) = self.volume_file()? else {
            return Ok(());
        };
        volume_file.mount()?;
        let format = volume_file::format(&self.path())?;
        let length = self.extent().unwrap_or_default().0;

        if let Err(error) = volume_file.grow_mounted(format) {
            let is_grown =
                format == VolumeFileFormat::Ext4 && !self.is_in_use()? && volume_file.grow_unmounted()?;

            volume_file.mount()?;

            if !is_grown {
                return Err(error);
            }
        }

        // The new length includes no headroom.
        let ballast = self.path().join(BALLAST);

        if ballast.exists() {
            fs::remove_file(&ballast).map_err(VolumeError::io("remove", &ballast))?;
        }

        // Growing clears blocks by punching holes.
        volume_file.allocate(length)?;
        write_size(&self.path(), bytes).map_err(VolumeError::io("write to", &self.path()))
    }

    /// Records that pods may write to the dataset. From then on, only the deletion of its volume or its retirement removes
    /// it.
    pub(super) fn serve(&self) -> Result<(), VolumeError> {
        self.root()
            .end_borrowing(&self.place)
            .map_err(VolumeError::io("write to", &self.path()))?;

        let marker = self.path().join(UNSERVED);

        if self.stage()? == DatasetStage::Unserved {
            let removed = fs::remove_file(&marker).and_then(|()| durable::sync_directory(&self.path()));
            removed.map_err(VolumeError::io("remove", &marker))?;
        }

        self.root()
            .open_if_empty(&self.files())
            .map_err(VolumeError::io("open", &self.files()))
    }

    /// Opens the mounted dataset for a worker.
    pub(super) fn lease(&self, host_scratch_bytes: u64) -> Result<OpenDataset, VolumeError> {
        let lease = DatasetLease::take(&self.path());
        let private = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
        let host_scratch = self.root.join(format!("{HOST_SCRATCH}{}", lease.id));

        // A backup that changes nothing needs no scratch space, and must also work on a full disk.
        let host_scratch_bytes = private(&host_scratch).map_or(0, |()| host_scratch_bytes);

        let has_reflinks =
            self.extent().is_some() && volume_file::format(&self.path())? == VolumeFileFormat::Xfs;

        let scratch = self.path().join(SCRATCH).join(&lease.id);
        let scratch = Some(scratch).filter(|path| has_reflinks && private(path).is_ok());

        Ok(OpenDataset {
            files: self.files(),
            size: self.size(),
            scratch,
            host_scratch,
            host_scratch_bytes,
            _lease: lease,
        })
    }

    /// Writes all files to the disk, and then permits the use of the dataset.
    pub(super) fn complete(&self) -> Result<(), VolumeError> {
        let format = self
            .extent()
            .map(|_| volume_file::format(&self.path()))
            .transpose()?;

        let complete = || {
            rustix::fs::syncfs(File::open(self.files())?)?;

            if let Some(format) = format {
                self.add_ballast(format.headroom(self.size()))?;
            }

            durable::rename(&self.path().join(INCOMPLETE), &self.path().join(UNSERVED))
        };

        complete().map_err(VolumeError::io("complete", &self.path()))
    }

    /// Keeps pods out of the headroom. If they could fill it, the next move or restore would need more.
    fn add_ballast(&self, bytes: u64) -> io::Result<()> {
        let added = File::create(self.path().join(BALLAST)).and_then(|file| {
            let mut steps = 0..bytes / BALLAST_STEP;

            let allocated = steps.try_for_each(|step| {
                rustix::fs::fallocate(&file, FallocateFlags::empty(), step * BALLAST_STEP, BALLAST_STEP)
            });

            file.sync_all()?;
            Ok(allocated?)
        });

        added.or_else(|error| {
            if error.kind() == io::ErrorKind::StorageFull {
                Ok(())
            } else {
                Err(error)
            }
        })
    }

    /// Removes a dataset that no pod has ever had.
    pub(super) fn discard(&self) -> Result<(), VolumeError> {
        if self.stage()? == DatasetStage::Served {
            return Err(DatasetError::Served {
                dataset: self.place.directory(),
            }
            .into());
        }

        self.check_unused()?;
        self.volume_file()?
            .map_or(Ok(()), |volume_file| volume_file.detach())?;

        self.root()
            .remove(&self.place.directory())
            .map_err(VolumeError::io("remove", &self.path()))
    }

    pub(super) fn retire(&self, now: i64) -> Result<(), VolumeError> {
        if self.stage()? == DatasetStage::Absent {
            return Ok(());
        }

        self.check_unused()?;
        self.put_away(now)?;

        self.root()
            .retire(&self.place, now)
            .map_err(VolumeError::io("rename", &self.path()))
    }

    /// Renames the dataset of a deleted volume. A pod that was deleted by force may still have it.
    pub(super) fn set_aside(&self, volume: &Value, now: i64) -> Result<(), VolumeError> {
        if leases::cover(&self.path()) {
            return Err(DatasetError::InUse {
                dataset: self.place.directory(),
            }
            .into());
        }

        self.put_away(now)?;

        // The call is repeated if the Node object could not be written, and gives the directory a new time.
        if self.place.dataset_id.is_some()
            && self.stage()? == DatasetStage::Absent
            && let Ok(Some(kept)) = self.root().deleted_of(&self.place.directory(), volume)
        {
            let directory = self.root.join(kept.file());
            changed::record(&directory, changed::read(&directory, &kept), now);
        }

        let renamed = self.root().set_aside(&self.place.directory(), volume, now);
        renamed.map_err(VolumeError::io("rename", &self.path()))
    }

    /// Makes a deleted or retired dataset readable, if it was last changed at this time. Returns whether it is.
    pub(super) fn borrow(&self, last_change: Timestamp) -> Result<bool, VolumeError> {
        let all = self.root().kept().map_err(VolumeError::io("read", &self.root))?;

        let is_it = |(kept, file): &(DeletedVolume, String)| {
            kept.place == self.place
                && changed::read(&self.root.join(file), kept).as_millisecond() == last_change.as_millisecond()
        };

        match all
            .into_iter()
            .rfind(is_it)
            .filter(|_| self.place.dataset_id.is_some())
        {
            Some((kept, file)) if file == kept.file() => self
                .root()
                .borrow(&kept)
                .map(|()| true)
                .map_err(VolumeError::io("rename", &self.path())),
            found => Ok(found.is_some()),
        }
    }

    /// Undoes [`Self::borrow`], unless a worker still reads the dataset. Returns whether it was borrowed.
    pub(super) fn give_back(&self) -> Result<bool, VolumeError> {
        let Some(kept) = self.root().borrowed(&self.place) else {
            return Ok(false);
        };

        if !self.is_in_use()? {
            self.put_away(kept.since)?;

            self.root()
                .give_back(&kept)
                .map_err(VolumeError::io("rename", &self.path()))?;
        }

        Ok(true)
    }

    /// Unmounts the volume file for good. It keeps only the space of its files, if possible.
    fn put_away(&self, now: i64) -> Result<(), VolumeError> {
        let volume_file = self.volume_file()?;
        let is_idle = self.place.dataset_id.is_some() && !self.is_used_by_pods()?;

        // Mounting a volume file with holes could need space that the disk does not have.
        let is_safe = self.is_mounted()
            || self
                .extent()
                .is_some_and(|(length, allocated)| allocated == length);

        if is_safe
            && is_idle
            && let Some(Err(error)) = volume_file.as_ref().map(DatasetVolumeFile::trim)
        {
            tracing::warn!(%error, copy = self.place.directory(), "failed to free the unused space of a volume file");
        }

        let last_change = is_idle
            .then(|| changed::find(&self.path(), &self.files()))
            .flatten();

        volume_file.map_or(Ok(()), |volume_file| volume_file.detach())?;

        if let Some(time) = last_change {
            changed::record(&self.path(), time, now);
        }

        Ok(())
    }

    /// Removes what worker processes have left, and unmounts the volume file if nothing uses it.
    pub(super) fn sweep(
        &self,
        is_used_by_pods: impl FnOnce() -> Result<bool, VolumeError>,
    ) -> Result<(), VolumeError> {
        // The hook of a running backup may have frozen the file system, and a removal would wait for its end.
        if leases::cover(&self.path()) || self.give_back()? {
            return Ok(());
        }

        if self.stage()? == DatasetStage::Incomplete {
            return self.discard();
        }

        if !self.is_mounted() {
            return Ok(());
        }

        for left in fs::read_dir(self.path().join(SCRATCH))
            .into_iter()
            .flatten()
            .flatten()
        {
            crate::tree::remove(&left.path()).map_err(VolumeError::io("remove", &left.path()))?;
        }

        if !is_used_by_pods()? {
            self.volume_file()?
                .map(|volume_file| volume_file.unmount())
                .transpose()?;
        }

        Ok(())
    }

    fn check_unused(&self) -> Result<(), VolumeError> {
        if self.is_in_use()? {
            Err(DatasetError::InUse {
                dataset: self.place.directory(),
            }
            .into())
        } else {
            Ok(())
        }
    }

    fn is_in_use(&self) -> Result<bool, VolumeError> {
        Ok(leases::cover(&self.path()) || self.is_used_by_pods()?)
    }

    pub(super) fn is_used_by_pods(&self) -> Result<bool, VolumeError> {
        let table = fs::read(mountinfo::PATH).map_err(VolumeError::io("read", mountinfo::PATH.as_ref()))?;
        Ok(self.is_bound_in(&mountinfo::parse(&table).collect::<Vec<_>>()))
    }

    /// Whether one of the mounts of pods shows the files.
    pub(super) fn is_bound_in(&self, mounts: &[mountinfo::MountEntry]) -> bool {
        // A file system that has shut down resolves no path and shows no identity, so each mount of its device counts.
        let files = self.files().canonicalize().or_else(|error| {
            if self.is_mounted() {
                Ok(self.path().canonicalize()?.join(MOUNT))
            } else {
                Err(error)
            }
        });

        let (Ok(files), Ok(pods_dir)) = (files, self.pods_dir.canonicalize()) else {
            return false;
        };

        let own = mounts.iter().filter(|mount| files.starts_with(&mount.point));

        let source = own
            .max_by_key(|mount| mount.point.as_os_str().len())
            .map(|mount| &mount.source);

        let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));

        // The source is compared first, because a file server may not answer.
        let mut of_pods = mounts
            .iter()
            .filter(|mount| Some(&mount.source) == source && mount.point.starts_with(&pods_dir));

        let wanted = identity(&files);
        of_pods.any(|mount| identity(&mount.point).is_none_or(|found| Some(found) == wanted))
    }

    /// Unmounts the volume file in any case.
    pub(super) fn detach(&self) -> Result<(), VolumeError> {
        self.volume_file()?
            .map_or(Ok(()), |volume_file| volume_file.detach())
    }
}

fn write_size(directory: &Path, bytes: u64) -> io::Result<()> {
    /// The umask alone decides, as for the other files of the directory.
    const MODE: u32 = 0o666;

    durable::write(&directory.join(SIZE), MODE, format!("{bytes}\n"))
}
