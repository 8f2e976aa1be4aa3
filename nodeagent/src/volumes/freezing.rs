//! Keeps a snapshot of the virtual machine from hanging it.
//!
//! Before a snapshot, qemu-ga freezes all mounts, and before version 10.0 simply in the reverse order of the table of mounts.
//! Freezing a volume file writes to its disk, so it waits for ever if that disk is frozen first. This happens whenever a later
//! mount shows a part of the disk, such as a `subPath`. Each volume file therefore gets a further mount at the end of the table,
//! which nothing uses. All functions block.

use std::path::{Path, PathBuf};

use api_objects::directories::ROOT;
use parking_lot::{Mutex, MutexGuard};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use values::mountinfo::{self, MountEntry};

/// The mount point of a volume file in the directory of its dataset.
pub const MOUNT: &str = "mount";
/// The further mount point.
const LATEST: &str = "latest";
/// Other hosts are spared the work, which grows with their volumes.
const AGENTS: [&str; 3] = ["/usr/sbin/qemu-ga", "/usr/bin/qemu-ga", "/usr/local/bin/qemu-ga"];

static ORDER: Mutex<()> = Mutex::new(());

/// Must be called after each bind mount, and regularly for those of other programs.
pub(super) fn arrange() {
    if !AGENTS.iter().any(|program| Path::new(program).exists()) {
        return;
    }

    let _held = ORDER.lock();

    let (Ok(root), Ok(table)) = (Path::new(ROOT).canonicalize(), std::fs::read(mountinfo::PATH)) else {
        return;
    };

    for directory in too_early(&table, &root) {
        remove(&directory);
        let latest = directory.join(LATEST);

        let bound =
            std::fs::create_dir_all(&latest).and_then(|()| Ok(mount_bind(directory.join(MOUNT), &latest)?));

        if let Err(error) = bound {
            tracing::warn!(%error, path = %latest.display(), "failed to reorder mounts, so a snapshot may hang this host");
        }
    }
}

/// Removes the further mount of a volume file that is about to be unmounted. It gets none until the result is dropped.
pub(super) fn release(directory: &Path) -> MutexGuard<'static, ()> {
    let held = ORDER.lock();
    remove(directory);
    held
}

/// Usually there is none.
fn remove(directory: &Path) {
    let _ = unmount(
        directory.join(LATEST),
        UnmountFlags::DETACH | UnmountFlags::NOFOLLOW,
    );

    let _ = std::fs::remove_dir(directory.join(LATEST));
}

/// The directories of the volume files that would be frozen after their disk.
fn too_early(table: &[u8], root: &Path) -> Vec<PathBuf> {
    let Some(disk) = mountinfo::containing(table, root).filter(|disk| disk.source.starts_with("/dev/"))
    else {
        return Vec::new();
    };

    let mounts: Vec<MountEntry> = mountinfo::parse(table).collect();

    let last = mounts
        .iter()
        .rposition(|mount| mount.source == disk.source)
        .unwrap_or(0);

    let (before, after) = mounts.split_at(last);

    let early = before.iter().filter(|mount| {
        mount.point.ends_with(MOUNT)
            && mount.point.ancestors().nth(2) == Some(root)
            && after.iter().all(|later| later.source != mount.source)
    });

    // A dataset that is being built has a name with a dot. Its directory is about to be renamed, and a pod mounts it next.
    let is_built = |directory: &&Path| {
        directory
            .file_name()
            .is_some_and(|name| !name.as_encoded_bytes().starts_with(b"."))
    };

    early
        .filter_map(|mount| mount.point.parent().filter(is_built))
        .map(Path::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_needs_a_mount_after_the_last_one_of_its_disk() {
        let lines = [
            ("/", "/dev/vda", &[][..]),
            ("/v/a/mount", "/dev/loop0", &[]),
            ("/v/b/mount", "/dev/loop1", &[]),
            ("/pods/1/other-disk", "/dev/vdb", &[]),
            ("/pods/1/sub-path", "/dev/vda", &["/v/a", "/v/b"]),
            ("/pods/2/claim", "/dev/loop1", &["/v/a"]),
            ("/v/a/latest", "/dev/loop0", &[]),
        ];

        let mut table = String::new();

        for (point, source, expected) in lines {
            table += &format!("1 1 8:1 / {point} rw - ext4 {source} rw\n");

            assert_eq!(
                too_early(table.as_bytes(), Path::new("/v")),
                expected.iter().map(PathBuf::from).collect::<Vec<_>>()
            );
        }
    }
}
