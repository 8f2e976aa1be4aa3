//! subPath: a container mounts a part of a volume.
//!
//! Containers can create links in their volumes. The kernel therefore refuses every step out of the volume while the path
//! is opened, and the open file is bind mounted in a directory that only the agent can write, so that a container cannot
//! replace the path between check and use.
//!
//! Upstream: `pkg/volume/util/subpath`.

use std::os::fd::{AsFd, OwnedFd};
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::VolumeMount;
use rustix::fs::{Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, openat2};
use rustix::io::Errno;

use super::error::SubPathError;
use super::{VolumeError, mounts};
use crate::container::expand::expand_path;

/// Directory of all subPath mounts of a pod.
pub fn directory(pod_dir: &Path) -> PathBuf {
    pod_dir.join("volume-subpaths")
}

/// Returns the part of the volume that a container mounts; `None` for the whole volume. `lookup` has the variables for
/// `subPathExpr`. The errors are those of upstream.
pub fn resolve(
    mount: &VolumeMount,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<Option<String>, SubPathError> {
    let path = match mount.sub_path_expr.as_deref() {
        Some(expression) if !expression.is_empty() => {
            expand_path(expression, lookup).map_err(SubPathError::Expand)?
        }
        _ => mount.sub_path.clone().unwrap_or_default(),
    };

    if path.starts_with('/') {
        return Err(SubPathError::Absolute { path });
    }

    if path.split('/').any(|part| part == "..") {
        return Err(SubPathError::Backstep { path });
    }

    Ok(Some(path).filter(|path| !path.is_empty()))
}

/// Bind mounts `sub_path` of the volume at `volume` on `target`, which must be below [`directory`]. `sub_path` is a
/// result of [`resolve`].
pub fn bind(volume: &Path, sub_path: &str, target: &Path) -> Result<(), VolumeError> {
    let found = open(volume, Path::new(sub_path))?;
    prepare_target(&found, target)?;
    mounts::bind_fd(&found, target)
}

/// Opens a path of a volume. Creates it as a directory if it does not exist.
fn open(volume: &Path, relative: &Path) -> Result<OwnedFd, VolumeError> {
    let root = rustix::fs::open(
        volume,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .map_err(VolumeError::io("open", volume))?;

    let open_or_make = |path: &Path| match open_beneath(&root, path, OFlags::PATH) {
        Err(Errno::NOENT) => make_beneath(&root, path).and_then(|()| open_beneath(&root, path, OFlags::PATH)),
        other => other,
    };

    let found = match open_or_make(relative) {
        Err(Errno::XDEV) => {
            without_links(volume, relative).map_or(Err(Errno::XDEV), |path| open_or_make(&path))
        }
        other => other,
    };

    found.map_err(|error| match error {
        // The same answer whether or not the target of the link exists on the node.
        Errno::XDEV => SubPathError::LeavesVolume {
            path: relative.to_owned(),
        }
        .into(),
        Errno::ROFS => SubPathError::ReadOnly {
            path: relative.to_owned(),
        }
        .into(),
        error => VolumeError::io("open", &volume.join(relative))(error),
    })
}

/// Resolves the existing part of a path if it ends inside the volume, because the kernel refuses every absolute link. The
/// result is checked like any other path when it is opened.
fn without_links(volume: &Path, relative: &Path) -> Option<PathBuf> {
    let resolve = |part| {
        Some((
            volume.join(part).canonicalize().ok()?,
            relative.strip_prefix(part).ok()?,
        ))
    };

    let (existing, missing) = relative.ancestors().find_map(resolve)?;
    let inside = existing.strip_prefix(volume.canonicalize().ok()?).ok()?;
    Some(Path::new(".").iter().chain(inside).chain(missing).collect())
}

fn open_beneath(root: &OwnedFd, relative: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    openat2(
        root.as_fd(),
        relative,
        flags | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::BENEATH,
    )
}

/// Creates the missing directories one by one and checks each step. They get the mode of the volume, so that the users
/// who may write to the volume may also write to them.
fn make_beneath(root: &OwnedFd, relative: &Path) -> Result<(), Errno> {
    let mode = Mode::from_raw_mode(fstat(root)?.st_mode & 0o7777);
    let mut walked = PathBuf::new();
    let mut parent = open_beneath(root, Path::new("."), OFlags::PATH)?;

    for part in relative.components() {
        let Component::Normal(name) = part else { continue };
        walked.push(name);

        match mkdirat(parent.as_fd(), name, Mode::RWXU) {
            Ok(()) => {
                let made = open_beneath(root, &walked, OFlags::DIRECTORY | OFlags::NOFOLLOW)?;

                // Set explicitly, because the umask restricts the mode at creation.
                fchmod(&made, mode)?;
                parent = made;
            }
            Err(Errno::EXIST) => parent = open_beneath(root, &walked, OFlags::PATH)?,
            Err(error) => return Err(error),
        }
    }

    Ok(())
}

/// Creates the mount point: a file for a file, a directory for a directory.
fn prepare_target(found: &OwnedFd, target: &Path) -> Result<(), VolumeError> {
    // The previous container of this name may have left its mount. If the file server has deleted that directory, the question
    // fails with ESTALE.
    if target.try_exists().unwrap_or(true) {
        mounts::unmount_below(target).map_err(VolumeError::io("unmount", target))?;
    }

    let metadata = fstat(found).map_err(VolumeError::io("read the metadata of", target))?;
    let is_directory = rustix::fs::FileType::from_raw_mode(metadata.st_mode).is_dir();

    if let Some(parent) = target.parent() {
        std::fs::create_dir_all(parent).map_err(VolumeError::io("create", parent))?;
    }

    // The container may have replaced a file with a directory, or the reverse, before it restarted.
    let _ = if is_directory {
        std::fs::remove_file(target)
    } else {
        std::fs::remove_dir(target)
    };

    let result = if is_directory {
        std::fs::create_dir_all(target)
    } else {
        std::fs::File::create(target).map(drop)
    };

    result.map_err(VolumeError::io("create", target))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn the_path_is_checked_after_its_expansion() {
        let mount = |path: &str, expression: &str| VolumeMount {
            sub_path: Some(path.to_owned()),
            sub_path_expr: Some(expression.to_owned()),
            ..VolumeMount::default()
        };

        let lookup = |name: &str| match name {
            "POD" => Some("web-0".to_owned()),
            "UP" => Some("..".to_owned()),
            "ROOT" => Some("/tmp".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };

        let cases = [
            (mount("", ""), Ok(None)),
            (mount("a/..b", ""), Ok(Some("a/..b"))),
            (mount("", "logs/$(POD)"), Ok(Some("logs/web-0"))),
            (mount("", "$(EMPTY)"), Err("missing value for EMPTY")),
            (mount("", "$(NOPE)/x"), Err("missing value for NOPE")),
            (
                mount("", "$(ROOT)"),
                Err("error SubPath `/tmp` must not be an absolute path"),
            ),
            (
                mount("", "a/$(UP)"),
                Err("unable to provision SubPath `a/..`: must not contain '..'"),
            ),
            (
                mount("../x", ""),
                Err("unable to provision SubPath `../x`: must not contain '..'"),
            ),
        ];

        for (mount, expected) in cases {
            let found = resolve(&mount, lookup).map_err(|error| error.to_string());
            let found = found.as_ref().map(|path| path.as_deref()).map_err(String::as_str);
            assert_eq!(found, expected, "{mount:?}");
        }
    }

    #[test]
    fn new_directories_have_the_mode_of_the_volume() {
        let volume = tempfile::tempdir().expect("a directory");
        std::fs::set_permissions(volume.path(), std::fs::Permissions::from_mode(0o2777)).expect("a mode");
        open(volume.path(), Path::new("a/b")).expect("created");

        for path in ["a", "a/b"] {
            let mode = std::fs::metadata(volume.path().join(path))
                .expect("a directory")
                .permissions()
                .mode();

            assert_eq!(mode & 0o7777, 0o2777, "{path}");
        }
    }

    #[test]
    fn links_that_leave_the_volume_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path().join("volume");
        std::fs::create_dir_all(volume.join("inside")).expect("a directory");
        std::fs::create_dir(dir.path().join("secret")).expect("a directory");
        symlink("inside", volume.join("good")).expect("a link");
        symlink("../secret", volume.join("relative")).expect("a link");
        symlink("../nothing", volume.join("dangling")).expect("a link");
        symlink("/etc", volume.join("absolute")).expect("a link");
        open(&volume, Path::new("good/new")).expect("a link that stays inside");
        assert!(volume.join("inside/new").is_dir());
        symlink(volume.join("inside"), volume.join("full")).expect("a link");
        open(&volume, Path::new("full/new")).expect("an absolute link that stays inside");
        open(&volume, Path::new("full/a/b")).expect("a new path behind such a link");
        assert!(volume.join("inside/a/b").is_dir());

        for path in [
            "relative",
            "relative/new",
            "dangling",
            "dangling/new",
            "absolute",
            "absolute/new",
        ] {
            let error = open(&volume, Path::new(path)).expect_err(path).to_string();
            assert!(error.ends_with("leads out of the volume"), "{error}");
        }

        assert!(!dir.path().join("secret/new").exists());
    }

    #[test]
    fn a_mount_point_follows_the_type_of_its_path() {
        let folder = tempfile::tempdir().expect("a directory");
        let target = folder.path().join("mounts/0");
        std::fs::write(folder.path().join("file"), "").expect("a file");

        for name in ["file", "directory", "file"] {
            prepare_target(&open(folder.path(), Path::new(name)).expect("opened"), &target).expect(name);
            assert_eq!(target.is_dir(), name == "directory");
        }
    }
}
