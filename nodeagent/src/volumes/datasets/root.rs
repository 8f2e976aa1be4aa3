//! The names of the directories with the data of volumes on this node, including deleted data. All functions block.
//!
//! A deleted dataset is the directory `.deleted.NAME.OWNER.SECOND` beside the others, and a retired one is
//! `.retired.NAME.SECOND`. Each change is therefore one rename, which survives a crash as a whole and needs no new inode on a
//! full disk.

use std::fs::{self, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use api_objects::datasets::Dataset;
use api_objects::directories::{self, USED};
use json_tree::Value;
use parking_lot::{Mutex, MutexGuard};
use values::command_line;

const DELETED: &str = ".deleted.";
const RETIRED: &str = ".retired.";
/// The prefix of a directory whose files are being removed. It never comes back.
const REMOVED: &str = ".removed.";
/// The file in a deleted or retired dataset that has its plain name while a worker reads it. It contains the name to go
/// back to.
const BORROWED: &str = "borrowed";

/// Held from a look at the directories to the rename that follows from it.
static RENAMING: Mutex<()> = Mutex::new(());

/// The directory that contains the volumes.
#[derive(Clone, Copy)]
pub(super) struct VolumeRoot<'a>(pub(super) &'a Path);

/// The data of a deleted volume, or a dataset that its volume no longer names. The oldest is the least.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeletedVolume {
    /// The second in which it was set aside.
    pub since: i64,
    pub place: Dataset,
    /// `None` for a retired dataset.
    pub owner: Option<String>,
}

impl DeletedVolume {
    fn parse(file: &str) -> Option<Self> {
        let (rest, since) = file.rsplit_once('.')?;

        let (name, owner) = match rest.strip_prefix(RETIRED) {
            Some(name) => (name, None),
            None => rest
                .strip_prefix(DELETED)?
                .split_once('.')
                .map(|(name, owner)| (name, Some(owner)))?,
        };

        Some(Self {
            since: since.parse().ok()?,
            place: Dataset::parse(name)?,
            owner: owner.map(str::to_owned),
        })
    }

    /// The name of its directory.
    pub fn file(&self) -> String {
        let name = self.place.directory();
        let since = self.since;

        match &self.owner {
            Some(owner) => format!("{DELETED}{name}.{owner}.{since}"),
            None => format!("{RETIRED}{name}.{since}"),
        }
    }

    /// Whether the volume may have this data, if it names the place.
    pub(super) fn may_go_to(&self, volume: &Value) -> bool {
        self.owner
            .as_ref()
            .is_none_or(|owner| directories::may_have(volume, owner))
    }
}

impl VolumeRoot<'_> {
    /// The deleted volumes, the oldest first.
    pub(super) fn deleted(self) -> io::Result<Vec<DeletedVolume>> {
        let mut deleted: Vec<DeletedVolume> = self
            .files()?
            .iter()
            .filter_map(|file| DeletedVolume::parse(file))
            .collect();

        deleted.sort();
        Ok(deleted)
    }

    /// The datasets that are neither deleted nor retired.
    pub(super) fn places(self) -> io::Result<Vec<Dataset>> {
        let mut places: Vec<Dataset> = self
            .files()?
            .iter()
            .filter_map(|file| Dataset::parse(file))
            .collect();

        places.sort();
        Ok(places)
    }

    /// The directory to mount for a volume of the type hostPath: the present one, the deleted one, or a new one if the volume
    /// never had data.
    pub(super) fn open(self, name: &str, volume: &Value) -> io::Result<PathBuf> {
        let _held = renaming();
        let path = self.0.join(name);

        if !self.bring_back(name, volume)? {
            if directories::annotation(volume, USED).is_some() {
                let command = command_line!("kubectl annotate pv {} {}-", name, USED);
                return Err(io::Error::other(format!(
                    "its data is no longer on this node; copy the files to that directory, or start with an empty one: {command}"
                )));
            }

            fs::create_dir_all(&path)?;
            fs::set_permissions(&path, Permissions::from_mode(0o755))?;
        }

        self.open_if_empty(&path).map(|()| path)
    }

    /// Lets every user of a pod write to a directory without files.
    pub(super) fn open_if_empty(self, path: &Path) -> io::Result<()> {
        if path.read_dir()?.next().is_none() {
            self.open_to_all(path)
        } else {
            Ok(())
        }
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
        durable::sync_directory(self.0)
    }

    /// Gives a volume its deleted or retired directory back, unless it has one. Returns whether it has one afterwards.
    pub(super) fn take_back(self, name: &str, volume: &Value) -> io::Result<bool> {
        let _held = renaming();
        self.bring_back(name, volume)
    }

    /// Renames the directory of a volume. If no pod has needed it since an earlier deletion, its time begins again.
    pub(super) fn set_aside(self, name: &str, volume: &Value, now: i64) -> io::Result<()> {
        let _held = renaming();

        if !self.bring_back(name, volume)? {
            return Ok(());
        }

        let owner = Some(directories::owner(volume)).filter(|owner| directories::is_plain(owner));
        let place = Dataset::parse(name).ok_or(io::ErrorKind::InvalidInput)?;

        let deleted = DeletedVolume {
            since: now,
            place,
            owner: Some(owner.unwrap_or("unknown").to_owned()),
        };

        self.rename(name, &deleted.file())
    }

    /// Renames the directory of a dataset that its volume no longer names.
    pub(super) fn retire(self, place: &Dataset, now: i64) -> io::Result<()> {
        let _held = renaming();

        self.rename(
            &place.directory(),
            &DeletedVolume {
                since: now,
                place: place.clone(),
                owner: None,
            }
            .file(),
        )
    }

    /// Gives a deleted or retired dataset its plain name, under which it can be mounted and is never removed.
    pub(super) fn borrow(self, kept: &DeletedVolume) -> io::Result<()> {
        assert!(
            kept.place.dataset_id.is_some(),
            "the directory of a volume of the type hostPath belongs to its pods"
        );

        let _held = renaming();
        let mut marker = fs::File::create(self.0.join(kept.file()).join(BORROWED))?;

        marker
            .write_all(kept.file().as_bytes())
            .and_then(|()| marker.sync_all())?;

        self.rename(&kept.file(), &kept.place.directory())
    }

    /// What a dataset was before [`Self::borrow`], if it is borrowed.
    pub(super) fn borrowed(self, place: &Dataset) -> Option<DeletedVolume> {
        place.dataset_id.as_ref()?;
        let file = fs::read_to_string(self.0.join(place.directory()).join(BORROWED)).ok()?;
        DeletedVolume::parse(&file).filter(|kept| kept.place == *place)
    }

    /// Undoes [`Self::borrow`]. The dataset keeps its owner and its time of expiry.
    pub(super) fn give_back(self, kept: &DeletedVolume) -> io::Result<()> {
        let _held = renaming();
        self.rename(&kept.place.directory(), &kept.file())?;
        fs::remove_file(self.0.join(kept.file()).join(BORROWED))
    }

    /// Makes a borrowed dataset an ordinary one, because its volume has come back and a pod gets it.
    pub(super) fn end_borrowing(self, place: &Dataset) -> io::Result<()> {
        if self.borrowed(place).is_none() {
            return Ok(());
        }

        let directory = self.0.join(place.directory());
        fs::remove_file(directory.join(BORROWED))?;
        durable::sync_directory(&directory)
    }

    /// The deleted, retired and borrowed data, the oldest first, each with the present name of its directory.
    pub(super) fn kept(self) -> io::Result<Vec<(DeletedVolume, String)>> {
        let _held = renaming();

        let found = |file: String| {
            Some((
                DeletedVolume::parse(&file).or_else(|| self.borrowed(&Dataset::parse(&file)?))?,
                file,
            ))
        };

        let mut all: Vec<_> = self.files()?.into_iter().filter_map(found).collect();
        all.sort();
        Ok(all)
    }

    /// Removes a directory in which nothing is mounted, unless it is gone or has been taken back.
    pub(super) fn remove(self, file: &str) -> io::Result<()> {
        let held = renaming();
        let removed = format!("{REMOVED}{}", jiff::Timestamp::now().as_nanosecond());

        match self.rename(file, &removed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed?,
        }

        drop(held);
        crate::tree::remove(&self.0.join(removed))?;

        // Some file systems report the space as free only after a commit.
        durable::sync_directory(self.0)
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

        let Some(deleted) = self.deleted_of(name, volume)? else {
            return Ok(false);
        };

        self.rename(&deleted.file(), name).map(|()| true)
    }

    /// The deleted directory that the volume would get back.
    pub(super) fn deleted_of(self, name: &str, volume: &Value) -> io::Result<Option<DeletedVolume>> {
        let is_its = |deleted: &DeletedVolume| deleted.place.directory() == name && deleted.may_go_to(volume);
        Ok(self.deleted()?.into_iter().rfind(is_its))
    }

    pub(super) fn rename(self, from: &str, to: &str) -> io::Result<()> {
        durable::rename(&self.0.join(from), &self.0.join(to))
    }

    pub(super) fn files(self) -> io::Result<Vec<String>> {
        match self.0.read_dir() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            entries => entries?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
                .collect(),
        }
    }
}

fn renaming() -> MutexGuard<'static, ()> {
    RENAMING.lock()
}

#[cfg(test)]
mod tests {
    use api_objects::directories::{DeletedDataState, KEPT};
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
        let read = root
            .open("pvc-a", volume)
            .and_then(|path| fs::read_to_string(path.join("file")));

        read.unwrap_or_else(|error| error.to_string())
    }

    #[test]
    fn deleted_data_comes_back_for_its_owner_only() {
        let folder = tempfile::tempdir().unwrap();
        let root = VolumeRoot(folder.path());
        let mut undeleted = volume("a");
        fill(root);
        root.set_aside("pvc-a", &volume("a"), 5).unwrap();
        assert!(!folder.path().join("pvc-a").exists());
        assert!(read(root, &volume("stranger")).starts_with("its data is no longer on this node"));

        // The claim is undeleted and deleted again before a pod has used it.
        directories::pass_on(&mut undeleted, "second");
        root.set_aside("pvc-a", &undeleted, 9).unwrap();

        let deleted = DeletedVolume {
            since: 9,
            place: Dataset::parse("pvc-a").unwrap(),
            owner: Some("a".into()),
        };

        assert_eq!(root.deleted().unwrap(), std::slice::from_ref(&deleted));
        directories::pass_on(&mut undeleted, "third");
        assert_eq!(read(root, &undeleted), "precious");
        root.remove(&deleted.file()).unwrap();
        assert_eq!(read(root, &undeleted), "precious");

        root.set_aside("pvc-a", &undeleted, 9).unwrap();
        root.remove(&deleted.file()).unwrap();
        assert!(read(root, &undeleted).ends_with("kubectl annotate pv pvc-a kontiki.local/used-"));
        assert!(root.files().unwrap().is_empty());
    }

    #[test]
    fn a_borrowed_copy_stays_listed_and_cannot_expire() {
        let folder = tempfile::tempdir().unwrap();
        let root = VolumeRoot(folder.path());
        let place = Dataset::parse("pvc-a_first").unwrap();

        let kept = DeletedVolume {
            since: 5,
            place: place.clone(),
            owner: Some("a".into()),
        };

        fs::create_dir(folder.path().join(kept.file())).unwrap();
        root.borrow(&kept).unwrap();

        assert_eq!(
            (root.deleted().unwrap(), root.kept().unwrap()),
            (vec![], vec![(kept.clone(), place.directory())])
        );

        root.give_back(&root.borrowed(&place).unwrap()).unwrap();
        assert_eq!(root.deleted().unwrap(), std::slice::from_ref(&kept));

        // Its volume comes back meanwhile.
        root.borrow(&kept).unwrap();
        assert!(root.take_back(&place.directory(), &volume("a")).unwrap());
        root.end_borrowing(&place).unwrap();
        assert_eq!((root.borrowed(&place), root.kept().unwrap()), (None, vec![]));
    }

    #[test]
    fn an_interrupted_removal_never_comes_back_and_other_files_stay() {
        let folder = tempfile::tempdir().unwrap();
        let root = VolumeRoot(folder.path());

        for name in [
            ".removed.pvc-a.a.1",
            ".deleted.other.a.1",
            ".deleted.pvc-a.a",
            "lost+found",
        ] {
            fs::create_dir(folder.path().join(name)).unwrap();
        }

        assert!(root.open("pvc-a", &volume("a")).is_err());
        root.finish().unwrap();

        assert_eq!(
            (root.deleted().unwrap().len(), root.files().unwrap().len()),
            (0, 3)
        );

        for name in ["", "..", "pvc-../x", "pvc-a/b", "other"] {
            assert!(!directories::is_name(name), "{name}");
        }
    }

    #[test]
    fn every_user_of_a_pod_can_write_to_a_new_directory() {
        let folder = tempfile::tempdir().unwrap();
        let root = VolumeRoot(folder.path());
        let path = folder.path().join("pvc-a");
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

        assert_eq!(data(&[]), DeletedDataState::Gone);
        assert_eq!(data(&[("pvc-b", "b"), ("pvc-a", "a")]), DeletedDataState::Kept);
        assert_eq!(data(&[("pvc-a", "b")]), DeletedDataState::Overwritten);
        assert_eq!(data(&[("pvc-b", "b"); 200]), DeletedDataState::Gone);
        assert_eq!(data(&[("pvc-b", "b"); 201]), DeletedDataState::Unknown);
    }
}
