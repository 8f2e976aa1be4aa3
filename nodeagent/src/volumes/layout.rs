//! Where the volumes of a pod are in its directory. Backup tools search for the paths of the kubelet.
//!
//! ```text
//! volumes/PLUGIN/NAME          the files; NAME is that of the PersistentVolume if the volume is a claim
//! volumeDevices/PLUGIN/NAME    a link to the device of a block volume
//! claim-*/VOLUME               links that say what the pod's volume of that name has got; see [`ClaimFact`]
//! ```
//!
//! Earlier versions had every claim at `volumes/kubernetes.io~local-volume/VOLUME`, and one directory each for all disks and all
//! flexVolume drivers. A volume that is mounted at such a path stays there until its pod ends or the host restarts.
//!
//! Upstream: `pkg/kubelet/config`, `pkg/volume`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use api_objects::datasets::Dataset;
use api_objects::tree::str_at;
use json_tree::Value;
use rustix::fs::{AtFlags, CWD, StatxFlags};

use super::error::VolumeError;
use super::volume::volumes_dir;
use super::{empty_dir, may_hang, mounts};

pub(super) const LOCAL: &str = "kubernetes.io~local-volume";
pub(super) const ISCSI: &str = "kubernetes.io~iscsi";
pub(super) const FC: &str = "kubernetes.io~fc";
/// The directory in which earlier versions mounted the disks that a pod names itself.
pub(super) const EARLIER_DISKS: &str = "kubernetes.io~disk";
const DEVICES: &str = "volumeDevices";

/// A fact about a claim of a pod. It is the target of a link, which needs no block on a full disk and appears as a whole.
#[derive(Debug, Clone, Copy)]
pub(super) enum ClaimFact {
    /// The name of the PersistentVolume.
    Volume,
    /// The path on which the agent mounts the volume. It is written before the mount.
    Mount,
    /// The device, or the path on which a storage driver has published the volume. It is written afterwards.
    Link,
    /// The path of a hostPath volume.
    HostPath,
    /// The device or directory of a local volume.
    Source,
    /// The directory of the dataset of a built-in volume. It is written before the mount.
    Dataset,
    /// The path whose files do not all have the pod's group yet. A volume that is no claim can have it too.
    PendingGroup,
}

impl ClaimFact {
    fn directory(self) -> &'static str {
        match self {
            ClaimFact::Volume => "claim-volumes",
            ClaimFact::Mount => "claim-mounts",
            ClaimFact::Link => "claim-links",
            ClaimFact::HostPath => "host-paths",
            ClaimFact::Source => "local-devices",
            ClaimFact::Dataset => "claim-copies",
            ClaimFact::PendingGroup => "pending-groups",
        }
    }

    /// The targets of all records of this kind in a pod.
    fn all(self, pod_dir: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(entries(&pod_dir.join(self.directory()))?
            .iter()
            .filter_map(|link| link.read_link().ok())
            .collect())
    }
}

/// The files of one claim in the directory of a pod.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClaimFiles<'a> {
    pub(super) pod_dir: &'a Path,
    /// The name of the volume in the pod.
    pub(super) name: &'a str,
}

impl ClaimFiles<'_> {
    pub(super) fn file(self, record: ClaimFact) -> PathBuf {
        self.pod_dir.join(record.directory()).join(self.name)
    }

    pub(super) fn get(self, record: ClaimFact) -> Option<PathBuf> {
        self.file(record).read_link().ok()
    }

    pub(super) fn set(self, record: ClaimFact, target: impl AsRef<Path>) -> Result<(), VolumeError> {
        link(target.as_ref(), &self.file(record))
    }

    /// The path that containers get.
    pub(super) fn path(self) -> PathBuf {
        let recorded = [ClaimFact::HostPath, ClaimFact::Link, ClaimFact::Mount]
            .into_iter()
            .find_map(|one| self.get(one));

        recorded
            .or_else(|| self.earlier().read_link().ok())
            .unwrap_or_else(|| self.earlier())
    }

    /// Whether the volume is mounted or is a hostPath, so that setting it up has nothing left to do.
    pub(super) fn is_mounted(self) -> Result<bool, VolumeError> {
        if self.get(ClaimFact::HostPath).is_some() && may_hang(|| self.file(ClaimFact::HostPath).exists()) {
            return Ok(true);
        }

        match self.get(ClaimFact::Mount) {
            Some(path) => is_mounted(&path),
            None => Ok(is_mounted(&self.earlier())? && !self.is_recorded(&self.earlier())?),
        }
    }

    /// Whether the pod has had the device or the volume of a storage driver.
    pub(super) fn is_linked(self) -> bool {
        self.file(ClaimFact::Link).is_symlink()
    }

    /// Whether the pod has the volume in any way. In doubt it has.
    pub(super) fn is_set_up(self) -> bool {
        self.is_linked()
            || self.file(ClaimFact::HostPath).is_symlink()
            || self.earlier().is_symlink()
            || self.is_mounted().unwrap_or(true)
    }

    /// Removes the link or the unused mount point of an earlier version, which a backup tool could take for a volume.
    pub(super) fn convert(self) -> Result<(), VolumeError> {
        let earlier = self.earlier();

        if let Ok(target) = earlier.read_link() {
            self.set(ClaimFact::Link, target)?;
            return std::fs::remove_file(&earlier).map_err(VolumeError::io("remove", &earlier));
        }

        if !self.is_recorded(&earlier)? {
            let _ = std::fs::remove_dir(earlier);
        }

        Ok(())
    }

    /// Chooses and records the mount point of the PersistentVolume `volume`. Volumes with the same claim get the same one.
    ///
    /// `is_contested` says that the pod itself has a volume of that name and plugin. Such a volume keeps the path, and so does
    /// one that an earlier version has put there.
    pub(super) fn mount_point(
        self,
        plugin: &str,
        volume: &str,
        is_contested: bool,
    ) -> Result<PathBuf, VolumeError> {
        let directory = volumes_dir(self.pod_dir, plugin);
        let usual = directory.join(volume);
        let other = directory.join(format!("{volume}~claim"));
        let is_earlier = (is_mounted(&usual)? || usual.is_symlink()) && !self.is_recorded(&usual)?;
        let path = if is_contested || is_earlier { other } else { usual };
        self.set(ClaimFact::Mount, &path)?;
        Ok(path)
    }

    /// Records the device of the PersistentVolume `volume`. It may have another name after a restart of the host.
    pub(super) fn set_device(self, plugin: &str, volume: &str, device: &Path) -> Result<(), VolumeError> {
        link(device, &self.pod_dir.join(DEVICES).join(plugin).join(volume))?;
        self.set(ClaimFact::Link, device)
    }

    /// The dataset of a built-in volume that the pod has.
    pub(super) fn place(self) -> Option<Dataset> {
        Dataset::parse(self.get(ClaimFact::Dataset)?.to_str()?)
    }

    fn earlier(self) -> PathBuf {
        volumes_dir(self.pod_dir, LOCAL).join(self.name)
    }

    /// Whether the path is the mount point of any claim of the pod.
    fn is_recorded(self, path: &Path) -> Result<bool, VolumeError> {
        let all = ClaimFact::Mount
            .all(self.pod_dir)
            .map_err(VolumeError::io("read", self.pod_dir))?;

        Ok(all.iter().any(|known| known == path))
    }
}

/// The directory for a volume of a pod, or for the specification of a PersistentVolume.
pub(super) fn plugin(volume: &Value) -> String {
    if volume["flexVolume"].is_object() {
        return str_at(volume, "flexVolume.driver").replace('/', "~");
    }

    let plugins = [
        ("csi", "kubernetes.io~csi"),
        ("nfs", "kubernetes.io~nfs"),
        ("iscsi", ISCSI),
        ("fc", FC),
    ];

    plugins
        .into_iter()
        .find(|(field, _)| volume[*field].is_object())
        .map_or(LOCAL, |(_, name)| name)
        .to_owned()
}

/// The path of a volume that a pod names itself, and that earlier versions had in the directory `earlier`.
pub(super) fn inline(pod_dir: &Path, earlier: &str, volume: &Value) -> PathBuf {
    let name = str_at(volume, "name");
    let earlier = volumes_dir(pod_dir, earlier);

    // The list of the directory does not touch a file system that has stopped answering.
    let is_earlier = entries(&earlier).is_ok_and(|all| all.contains(&earlier.join(name)));

    if is_earlier {
        earlier
    } else {
        volumes_dir(pod_dir, &plugin(volume))
    }
    .join(name)
}

/// Removes the links that make a pod a user of its volumes, which must be unmounted.
pub(super) fn release(pod_dir: &Path) -> Result<(), VolumeError> {
    let records = [ClaimFact::HostPath, ClaimFact::Link, ClaimFact::Dataset].map(ClaimFact::directory);

    for directory in records
        .into_iter()
        .chain([DEVICES])
        .map(|name| pod_dir.join(name))
    {
        crate::tree::remove(&directory).map_err(VolumeError::io("remove", &directory))?;
    }

    Ok(())
}

/// The uids of the pods below `pods` that have a dataset of a built-in volume, whose files are in `files`.
pub(super) fn pods_with(pods: &Path, place: &Dataset, files: &Path) -> io::Result<BTreeSet<String>> {
    // A volume file that has shut down shows no identity. It needs none: each pod with a named dataset has a record.
    let own = identity(files).or_else(|error| {
        if place.dataset_id.is_some() {
            Ok(None)
        } else {
            Err(error)
        }
    })?;

    let mut found = BTreeSet::new();

    for pod_dir in entries(pods)? {
        let mut has = ClaimFact::Dataset
            .all(&pod_dir)?
            .contains(&place.directory().into())
            || ClaimFact::HostPath
                .all(&pod_dir)?
                .iter()
                .any(|path| path.starts_with(files));

        // Earlier versions have no record. The root of a bind mount is the same file as its source.
        for point in entries(&volumes_dir(&pod_dir, LOCAL))? {
            has |= own.is_some() && identity(&point).is_ok_and(|other| other == own);
        }

        found.extend(
            pod_dir
                .file_name()
                .filter(|_| has)
                .map(|uid| uid.to_string_lossy().into_owned()),
        );
    }

    Ok(found)
}

/// The device and the inode of a file, if it exists. A file server is not asked, because it may never answer.
fn identity(path: &Path) -> io::Result<Option<(u32, u32, u64)>> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;

    match rustix::fs::statx(CWD, path, flags, StatxFlags::INO) {
        Ok(file) => Ok(Some((file.stx_dev_major, file.stx_dev_minor, file.stx_ino))),
        Err(rustix::io::Errno::NOENT) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// The paths in a directory; none if it does not exist.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match directory.read_dir() {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(Vec::new())
        }
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

fn is_mounted(path: &Path) -> Result<bool, VolumeError> {
    mounts::is_mounted(path).map_err(VolumeError::io("read the mounts of", path))
}

fn link(target: &Path, path: &Path) -> Result<(), VolumeError> {
    if path.read_link().is_ok_and(|known| known == target) {
        return Ok(());
    }

    path.parent().map_or(Ok(()), empty_dir::directory)?;
    let _ = std::fs::remove_file(path);
    std::os::unix::fs::symlink(target, path).map_err(VolumeError::io("create", path))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_claim_is_mounted_under_the_name_of_its_volume_unless_another_volume_has_that_path() {
        let folder = tempfile::tempdir().expect("a directory");

        let files = |name| ClaimFiles {
            pod_dir: folder.path(),
            name,
        };

        let point = |name, source: Value, is_contested| {
            let path = files(name)
                .mount_point(&plugin(&source), "pv", is_contested)
                .expect("recorded");

            assert_eq!(files(name).path(), path);

            path.strip_prefix(folder.path().join("volumes"))
                .expect("below it")
                .display()
                .to_string()
        };

        for (source, expected) in [
            (json!({ "local": {} }), "kubernetes.io~local-volume/pv"),
            (json!({ "nfs": {} }), "kubernetes.io~nfs/pv"),
            (json!({ "iscsi": {} }), "kubernetes.io~iscsi/pv"),
            (json!({ "fc": {} }), "kubernetes.io~fc/pv"),
            (
                json!({ "flexVolume": { "driver": "example.com/lvm" } }),
                "example.com~lvm/pv",
            ),
        ] {
            assert_eq!(
                [point("a", source.clone(), false), point("b", source, false)],
                [expected; 2]
            );
        }

        assert_eq!(
            point("a", json!({ "nfs": {} }), true),
            "kubernetes.io~nfs/pv~claim"
        );

        link(Path::new("/dev/null"), &files("pv").earlier()).expect("a link");

        assert_eq!(
            point("a", json!({ "local": {} }), false),
            "kubernetes.io~local-volume/pv~claim"
        );
    }

    #[test]
    fn the_link_and_the_unused_directories_of_an_earlier_version_give_way() {
        let folder = tempfile::tempdir().expect("a directory");

        let [linked, unmounted] = ["a", "b"].map(|name| ClaimFiles {
            pod_dir: folder.path(),
            name,
        });

        link(Path::new("/dev/null"), &linked.earlier()).expect("a link");
        std::fs::create_dir(unmounted.earlier()).expect("a directory");

        for _ in 0..2 {
            assert_eq!((linked.path(), linked.is_set_up()), ("/dev/null".into(), true));
            assert!(!unmounted.is_set_up());

            [linked, unmounted]
                .map(ClaimFiles::convert)
                .into_iter()
                .for_each(Result::unwrap);

            assert_eq!(
                entries(&volumes_dir(folder.path(), LOCAL)).expect("a list").len(),
                0
            );
        }

        let disk = json!({ "name": "d", "fc": {} });
        let earlier = volumes_dir(folder.path(), EARLIER_DISKS);

        assert_eq!(
            inline(folder.path(), EARLIER_DISKS, &disk),
            volumes_dir(folder.path(), FC).join("d")
        );

        std::fs::create_dir_all(earlier.join("d")).expect("a directory");
        assert_eq!(inline(folder.path(), EARLIER_DISKS, &disk), earlier.join("d"));
    }

    #[test]
    fn a_pod_has_a_copy_until_it_is_released() {
        let folder = tempfile::tempdir().expect("a directory");
        let place = Dataset::parse("pvc-a_first").expect("valid");
        let pod_dir = |uid| folder.path().join(uid);

        // One directory stands for the source and for the bind mount of an earlier version.
        let source = volumes_dir(&pod_dir("earlier"), LOCAL).join("v");

        for directory in [&source, &volumes_dir(&pod_dir("other"), LOCAL).join("v")] {
            std::fs::create_dir_all(directory).expect("a directory");
        }

        for (uid, dataset) in [("new", "pvc-a_first"), ("other", "pvc-a_second")] {
            ClaimFiles {
                pod_dir: &pod_dir(uid),
                name: "v",
            }
            .set(ClaimFact::Dataset, dataset)
            .expect("recorded");
        }

        let found = || {
            pods_with(folder.path(), &place, &source)
                .expect("readable")
                .into_iter()
                .collect::<Vec<_>>()
        };

        assert_eq!(found(), ["earlier", "new"]);
        release(&pod_dir("new")).expect("released");
        assert_eq!(found(), ["earlier"]);
    }
}
