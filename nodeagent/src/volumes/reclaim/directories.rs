//! The directories of provisioned volumes on this node, and those of deleted ones. All functions block.
//!
//! A deleted volume is the directory `.deleted.NAME.OWNER.SECOND` beside the others. Each change is therefore one rename,
//! which survives a crash as a whole and needs no new inode on a full disk.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use api_objects::directories::{self, USED};
use json_tree::Value;

const DELETED: &str = ".deleted.";
/// The prefix of a directory whose files are being removed. It never comes back.
const REMOVED: &str = ".removed.";

/// Held from a look at the directories to the rename that follows from it.
static RENAMING: Mutex<()> = Mutex::new(());

/// The directory that contains the volumes.
#[derive(Clone, Copy)]
pub(super) struct VolumeRoot<'a>(pub(super) &'a Path);

/// The data of a deleted volume. The oldest is the least.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DeletedVolume {
    /// The second in which it was set aside.
    pub(super) since: i64,
    pub(super) name: String,
    pub(super) owner: String,
}

impl DeletedVolume {
    fn parse(file: &str) -> Option<Self> {
        let parts: Vec<&str> = file.strip_prefix(DELETED)?.split('.').collect();
        let [name, owner, since] = parts[..] else { return None };
        let deleted = Self { since: since.parse().ok()?, name: name.to_owned(), owner: owner.to_owned() };
        directories::is_name(name).then_some(deleted)
    }

    fn file(&self, prefix: &str) -> String {
        format!("{prefix}{}.{}.{}", self.name, self.owner, self.since)
    }
}

impl VolumeRoot<'_> {
    /// The deleted volumes, the oldest first.
    pub(super) fn deleted(self) -> io::Result<Vec<DeletedVolume>> {
        let mut deleted: Vec<DeletedVolume> =
            self.files()?.iter().filter_map(|file| DeletedVolume::parse(file)).collect();
        deleted.sort();
        Ok(deleted)
    }

    /// The directory to mount for a volume: the present one, the deleted one, or a new one if the volume never had data.
    pub(super) fn open(self, name: &str, volume: &Value) -> io::Result<PathBuf> {
        let (_held, path) = (renaming(), self.0.join(name));
        if !self.bring_back(name, volume)? {
            if directories::annotation(volume, USED).is_some() {
                return Err(io::Error::other(format!(
                    "its data is no longer on this node; copy the files to that directory, or start with an empty one: kubectl annotate pv {name} {USED}-"
                )));
            }
            fs::create_dir_all(&path)?;
            fs::set_permissions(&path, Permissions::from_mode(0o755))?;
        }
        if path.read_dir()?.next().is_none() {
            self.open_to_all(&path)?;
        }
        Ok(path)
    }

    /// Lets every user of a pod write to a directory that only root can write, as earlier versions created them. One whose
    /// owner or mode an application has changed stays as it is.
    pub(super) fn open_to_all(self, path: &Path) -> io::Result<()> {
        let present = path.metadata()?;
        if present.mode() & 0o7777 != 0o755 || present.uid() != rustix::process::geteuid().as_raw() {
            return Ok(());
        }
        // No user of the host may reach it.
        fs::set_permissions(self.0, Permissions::from_mode(0o700))?;
        fs::set_permissions(path, Permissions::from_mode(0o777))?;
        self.sync()
    }

    /// Gives a volume its deleted directory back, unless it has one.
    pub(super) fn take_back(self, name: &str, volume: &Value) -> io::Result<()> {
        let _held = renaming();
        self.bring_back(name, volume).map(drop)
    }

    /// Renames the directory of a volume. If no pod has needed it since an earlier deletion, its time begins again.
    pub(super) fn set_aside(self, name: &str, volume: &Value, now: i64) -> io::Result<()> {
        let _held = renaming();
        if !self.bring_back(name, volume)? {
            return Ok(());
        }
        let owner = Some(directories::owner(volume)).filter(|owner| directories::is_plain(owner));
        let deleted =
            DeletedVolume { since: now, name: name.to_owned(), owner: owner.unwrap_or("unknown").to_owned() };
        self.rename(name, &deleted.file(DELETED))
    }

    /// Removes the files of a deleted volume, unless it has been taken back.
    pub(super) fn remove(self, deleted: &DeletedVolume) -> io::Result<()> {
        let held = renaming();
        match self.rename(&deleted.file(DELETED), &deleted.file(REMOVED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }
        drop(held);
        crate::tree::remove(&self.0.join(deleted.file(REMOVED)))
    }

    /// Completes removals that were interrupted.
    pub(super) fn finish(self) -> io::Result<()> {
        let files = self.files()?;
        let mut begun = files.iter().filter(|file| file.starts_with(REMOVED));
        begun.try_for_each(|file| crate::tree::remove(&self.0.join(file)))
    }

    /// Returns whether the volume has a directory afterwards.
    fn bring_back(self, name: &str, volume: &Value) -> io::Result<bool> {
        if self.0.join(name).try_exists()? {
            return Ok(true);
        }
        let is_its =
            |deleted: &DeletedVolume| deleted.name == name && directories::may_have(volume, &deleted.owner);
        let Some(deleted) = self.deleted()?.into_iter().rfind(is_its) else { return Ok(false) };
        self.rename(&deleted.file(DELETED), name).map(|()| true)
    }

    fn rename(self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))?;
        self.sync()
    }

    fn sync(self) -> io::Result<()> {
        fs::File::open(self.0)?.sync_all()
    }

    fn files(self) -> io::Result<Vec<String>> {
        match self.0.read_dir() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        }
    }
}

fn renaming() -> MutexGuard<'static, ()> {
    RENAMING.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use api_objects::directories::{Data, KEPT};
    use json_tree::json;

    use super::*;

    fn volume(claim: &str) -> Value {
        json!({"metadata": {"name": "pvc-a", "annotations": {USED: "yes"}}, "spec": {"claimRef": {"uid": claim}}})
    }

    /// Creates the directory of the volume with a file.
    fn fill(root: VolumeRoot<'_>) {
        fs::write(root.open("pvc-a", &json!({})).unwrap().join("file"), "precious").unwrap();
    }

    fn read(root: VolumeRoot<'_>, volume: &Value) -> String {
        let read = root.open("pvc-a", volume).and_then(|path| fs::read_to_string(path.join("file")));
        read.unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn deleted_data_comes_back_for_its_owner_only() {
        let folder = tempfile::tempdir().unwrap();
        let (root, mut undeleted) = (VolumeRoot(folder.path()), volume("a"));
        fill(root);
        root.set_aside("pvc-a", &volume("a"), 5).unwrap();
        assert!(!folder.path().join("pvc-a").exists());
        assert!(read(root, &volume("stranger")).starts_with("its data is no longer on this node"));

        // The claim is undeleted and deleted again before a pod has used it.
        directories::pass_on(&mut undeleted, "second");
        root.set_aside("pvc-a", &undeleted, 9).unwrap();
        let deleted = DeletedVolume { since: 9, name: "pvc-a".into(), owner: "a".into() };
        assert_eq!(root.deleted().unwrap(), std::slice::from_ref(&deleted));
        directories::pass_on(&mut undeleted, "third");
        assert_eq!(read(root, &undeleted), "precious");
        root.remove(&deleted).unwrap();
        assert_eq!(read(root, &undeleted), "precious");

        root.set_aside("pvc-a", &undeleted, 9).unwrap();
        root.remove(&deleted).unwrap();
        assert!(read(root, &undeleted).ends_with("kubectl annotate pv pvc-a kontiki.local/used-"));
        assert!(root.files().unwrap().is_empty());
    }

    #[test]
    fn an_interrupted_removal_never_comes_back_and_other_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let root = VolumeRoot(folder.path());
        for name in [".removed.pvc-a.a.1", ".deleted.other.a.1", ".deleted.pvc-a.a", "lost+found"] {
            fs::create_dir(folder.path().join(name)).unwrap();
        }
        assert!(root.open("pvc-a", &volume("a")).is_err());
        root.finish().unwrap();
        assert_eq!((root.deleted().unwrap().len(), root.files().unwrap().len()), (0, 3));
        for name in ["", "..", "pvc-../x", "pvc-a/b", "other"] {
            assert!(!directories::is_name(name), "{name}");
        }
    }

    #[test]
    fn every_user_of_a_pod_can_write_to_a_new_directory() {
        let folder = tempfile::tempdir().unwrap();
        let (root, path) = (VolumeRoot(folder.path()), folder.path().join("pvc-a"));
        let mode = |path: &Path| path.metadata().unwrap().mode() & 0o7777;
        fill(root);
        assert_eq!([mode(root.0), mode(&path)], [0o700, 0o777]);
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        assert_eq!(mode(&root.open("pvc-a", &volume("a")).unwrap()), 0o755);
        // A directory with files is opened for a pod that is not root, unless an application has restricted it.
        for (before, after) in [(0o755, 0o777), (0o700, 0o700)] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            root.open_to_all(&path).unwrap();
            assert_eq!(mode(&path), after);
        }
    }

    #[test]
    fn the_node_object_says_whose_data_is_kept() {
        let data = |deleted: &[(&str, &str)]| {
            let node =
                json!({"metadata": {"annotations": {KEPT: directories::listing(deleted.iter().copied())}}});
            directories::data(&node, &volume("a"))
        };
        assert_eq!(data(&[]), Data::Gone);
        assert_eq!(data(&[("pvc-b", "b"), ("pvc-a", "a")]), Data::Kept);
        assert_eq!(data(&[("pvc-a", "b")]), Data::OfAnother);
        assert_eq!(data(&[("pvc-b", "b"); 200]), Data::Gone);
        assert_eq!(data(&[("pvc-b", "b"); 201]), Data::Unknown);
    }
}
