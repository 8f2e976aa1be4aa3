//! Mount points for volumes inside a volume with generated files. Containers get such a volume read-only, so the runtime
//! cannot create them.
//!
//! Upstream: `pkg/volume/util`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use proto::cri::Mount;

use super::budget::VolumePayload;
use super::error::VolumeError;
use super::volume::is_generated;
use crate::model::spec;

/// Levels of a path in a container that gets a mount point. The updates of a volume descend into each.
const DEPTH_MAX: usize = 32;

/// The paths in a volume, relative to it, on which any container of the pod mounts something.
pub(super) fn points(pod: &Pod, volume: &str) -> BTreeSet<PathBuf> {
    let of_container = |mounts| {
        let own = inside(mounts)
            .into_iter()
            .filter(move |(outer, ..)| mounts[*outer].name == volume);

        own.map(|(.., point)| point)
    };

    mount_lists(pod).flat_map(of_container).collect()
}

/// Creates the missing mount points as directories. It runs before the files are linked, so that no point is in a version of
/// the files, which the next update removes.
pub(super) fn create(pod: &Pod, volume: &str, path: &Path, payload: &VolumePayload) -> io::Result<()> {
    // A point that replaces a key would hide that key from the other mounts of the volume.
    let is_shared = mount_lists(pod)
        .flatten()
        .filter(|mount| mount.name == volume)
        .count()
        > 1;

    let hides_key =
        |point: &PathBuf| is_shared && point.to_str().is_some_and(|key| payload.contains_key(key));

    points(pod, volume)
        .iter()
        .filter(|point| !hides_key(point))
        .try_for_each(|point| make(path, point).map(drop))
}

/// Gives each mount point of a container that is about to start the type of its source: a file or a directory. `mounts` are
/// the container's `volumeMounts` as the runtime gets them.
pub fn prepare(pod: &Pod, container: &Container, mounts: &[Mount]) -> Result<(), VolumeError> {
    let wanted = container.volume_mounts.as_deref().unwrap_or_default();

    for (outer, inner, point) in inside(wanted) {
        let mut volumes = spec::spec(pod).volumes.iter().flatten();

        if volumes.any(|volume| volume.name == wanted[outer].name && is_generated(volume)) {
            let volume = Path::new(&mounts[outer].host_path);
            let is_file = fs::metadata(&mounts[inner].host_path).is_ok_and(|source| !source.is_dir());
            adapt(volume, &point, is_file).map_err(VolumeError::io("create", &volume.join(&point)))?;
        }
    }

    Ok(())
}

fn mount_lists(pod: &Pod) -> impl Iterator<Item = &[VolumeMount]> {
    let added = spec::ephemeral(pod)
        .iter()
        .map(|container| &container.volume_mounts);

    spec::containers(pod)
        .map(|(_, container)| &container.volume_mounts)
        .chain(added)
        .flatten()
        .map(Vec::as_slice)
}

/// For each mount that is directly inside the mount of a whole volume: the index of that, its own, and the path between them.
fn inside(mounts: &[VolumeMount]) -> Vec<(usize, usize, PathBuf)> {
    let paths: Vec<PathBuf> = mounts.iter().map(|mount| clean(&mount.mount_path)).collect();
    let indexes: BTreeMap<&Path, usize> = paths.iter().map(PathBuf::as_path).zip(0..).collect();

    let nearest = |(inner, path): (usize, &PathBuf)| {
        let path = Some(path).filter(|path| path.iter().count() <= DEPTH_MAX)?;
        let outer = *path.ancestors().skip(1).find_map(|above| indexes.get(above))?;
        let point = path.strip_prefix(&paths[outer]).ok()?;
        let parts = [&mounts[outer].sub_path, &mounts[outer].sub_path_expr];
        let is_whole = parts.iter().all(|part| part.as_deref().is_none_or(str::is_empty));

        // Such names belong to the versions of the files.
        (is_whole && !point.to_string_lossy().starts_with("..")).then(|| (outer, inner, point.to_owned()))
    };

    paths.iter().enumerate().filter_map(nearest).collect()
}

/// A path in a container without `.` and `..`, relative to its root.
fn clean(path: &str) -> PathBuf {
    let mut cleaned = PathBuf::new();

    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => drop(cleaned.pop()),
            _ => {}
        }
    }

    cleaned
}

fn adapt(volume: &Path, point: &Path, is_file: bool) -> io::Result<()> {
    let path = volume.join(point);

    match make(volume, point)? {
        Some(present) if present.is_dir() && is_file => {
            fs::remove_dir(&path)?;
            fs::File::create(path).map(drop)
        }
        Some(present) if present.is_file() && !is_file => {
            fs::remove_file(path)?;
            make(volume, point).map(drop)
        }
        _ => Ok(()),
    }
}

/// Creates the missing directories of a point, and returns its type. It follows no link to the files, and returns `None` if the
/// way leads through one: a running container may have its mount there.
fn make(volume: &Path, point: &Path) -> io::Result<Option<fs::FileType>> {
    let mut path = volume.to_owned();
    let mut found = None::<fs::FileType>;

    for name in point {
        if found.is_some_and(|kind| !kind.is_dir()) {
            return Ok(None);
        }

        path.push(name);

        match fs::create_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755)))?,
        }

        found = Some(path.symlink_metadata()?.file_type());
    }

    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use jiff::Timestamp;
    use json_tree::{Value, json};

    use super::*;
    use crate::volumes::atomic;
    use crate::volumes::budget::FileProjection;

    fn pod(mounts: &[(&str, &str)]) -> Pod {
        let mounts: Vec<Value> = mounts
            .iter()
            .map(|(name, at)| json!({ "name": name, "mountPath": at }))
            .collect();

        let spec = json!({
            "containers": [{ "name": "a", "volumeMounts": mounts }],
            "volumes": [{ "name": "outer", "configMap": { "name": "x" } }],
        });

        json_tree::from_value(json!({ "spec": spec })).expect("a pod")
    }

    fn write(pod: &Pod, dir: &Path, second: i64, keys: &[&str]) {
        let file = || FileProjection {
            data: second.to_string().into_bytes(),
            mode: 0o644,
            owner: None,
        };

        let payload: VolumePayload = keys.iter().map(|key| ((*key).to_owned(), file())).collect();
        create(pod, "outer", dir, &payload).expect("created");
        let now = Timestamp::from_second(second).expect("a time");
        atomic::write(dir, &payload, &points(pod, "outer"), now, || Ok(())).expect("written");
    }

    #[test]
    fn only_mounts_directly_inside_the_volume_need_a_point() {
        let inner = [
            "/c/a",
            "/c/a/twice",
            "/c/a-b/",
            "c/./x/y",
            "/cd",
            "/c/../out",
            "/c/z/../w",
            "/c/..data",
        ];

        let mounts: Vec<_> = inner
            .iter()
            .map(|path| ("inner", *path))
            .chain([("outer", "/c/")])
            .collect();

        assert_eq!(
            points(&pod(&mounts), "outer"),
            ["a", "a-b", "w", "x/y"].map(PathBuf::from).into()
        );
    }

    #[test]
    fn points_have_the_type_of_their_source_and_outlast_updates() {
        let folder = tempfile::tempdir().expect("a directory");
        let dir = folder.path();
        let pod = pod(&[("outer", "/c"), ("inner", "/c/sub/dir"), ("inner", "/c/file")]);
        write(&pod, dir, 1, &["file", "sub/gone", "sub/key"]);
        let sources = [dir, Path::new("/"), Path::new("/dev/null")];

        let mounts = sources.map(|path| Mount {
            host_path: path.display().to_string(),
            ..Mount::default()
        });

        prepare(&pod, &spec::main_containers(&pod)[0], &mounts).expect("prepared");

        let points = || {
            let found = ["sub/dir", "file"].map(|name| dir.join(name).symlink_metadata().expect(name));
            found.map(|point| (point.ino(), point.is_dir(), point.is_file()))
        };

        let before = points();
        assert!(before[0].1 && before[1].2, "{before:?}");
        write(&pod, dir, 2, &["sub/key", "sub/new/key"]);
        let read = |name: &str| fs::read_to_string(dir.join(name)).expect(name);

        assert_eq!(
            (read("sub/key"), read("sub/new/key"), points()),
            ("2".into(), "2".into(), before)
        );

        assert!(!dir.join("sub/gone").is_symlink());
        write(&pod, dir, 3, &[]);

        assert_eq!(
            (points(), dir.join("sub").read_dir().expect("a list").count()),
            (before, 1)
        );
    }

    #[test]
    fn a_point_hides_no_key_from_another_mount() {
        let folder = tempfile::tempdir().expect("a directory");

        write(
            &pod(&[("outer", "/c"), ("inner", "/c/key"), ("outer", "/whole")]),
            folder.path(),
            1,
            &["key"],
        );

        assert_eq!(
            fs::read_to_string(folder.path().join("key")).expect("the key"),
            "1"
        );
    }
}
