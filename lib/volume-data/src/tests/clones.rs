//! Volumes in a volume file of xfs, whose files can be cloned.

use std::os::unix::fs::FileExt as _;

use super::transfers::transfer;
use super::trees::{Random, assert_same};
use super::*;
use crate::volume_commands::QuiesceMode;

/// Unmounts when it is dropped.
struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

/// Moves the volume into a new volume file. The result must be dropped before the site.
fn mount_volume_file(site: &mut Site) -> Option<Mount> {
    let image = site.directory.path().join("image");
    let mount = site.empty_directory();
    fs::File::create(&image).unwrap().set_len(320 << 20).unwrap();
    let run = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());

    if !run(Command::new("mkfs.xfs").arg(&image))
        || !run(Command::new("mount").args(["-o", "loop"]).args([&image, &mount]))
    {
        skipped::report!("cannot mount an image of xfs");
        return None;
    }

    site.files = mount.join("data");
    fs::create_dir(&site.files).unwrap();
    Some(Mount(mount))
}

#[test]
fn changed_files_are_cloned_and_the_clones_yield_to_the_application() {
    let mut site = Site::new();

    let Some(mount) = mount_volume_file(&mut site) else {
        return;
    };

    site.write("table", Random(0).bytes(3 << 20));

    let table = fs::File::options()
        .write(true)
        .open(site.files.join("table"))
        .unwrap();

    let job = backup_job(
        &[&site],
        ScratchSpace {
            bytes_max: 0,
            ..site.scratch()
        },
    );

    let mut held = Description::new();

    let mut on = |message: &ControlMessage| match message {
        ControlMessage::Hold => {
            table.write_all_at(b"before", 5).unwrap();
            held = describe(&site.files);
        }
        ControlMessage::Release => table.write_all_at(b"after", 2 << 20).unwrap(),
        _ => {}
    };

    let outcome = command(&job, TUNING, &[&site.repository], &mut on).unwrap();
    let copy = transfer(&site, TUNING, QuiesceMode::Paused, |message, _| on(message)).unwrap();
    assert_same(&describe(&copy), &held, 0);
    let restored = site.empty_directory();

    let restore = WorkerJob::Restore {
        files: restored.clone(),
        key: key(),
        snapshot: outcome.snapshots[0].id.clone(),
    };

    command(&restore, TUNING, &[&site.repository], |_| {}).unwrap();
    let mut expected = Random(0).bytes(3 << 20);
    expected[5..11].copy_from_slice(b"before");
    assert!(fs::read(restored.join("table")).unwrap() == expected);
    assert_eq!(fs::read_dir(&mount.0).unwrap().count(), 1);

    // The worker needs the server before it reads the clone, and so waits for this callback.
    let result = command(&job, TUNING, &[&site.repository], |message| match message {
        ControlMessage::Hold => table.write_all_at(b"again", 5).unwrap(),
        ControlMessage::Release => {
            let space = rustix::fs::statvfs(&site.files).unwrap();
            let bytes = space.f_bavail * space.f_frsize - (8 << 20);
            rustix::fs::fallocate(&table, rustix::fs::FallocateFlags::KEEP_SIZE, 3 << 20, bytes).unwrap();

            while !has_empty_clone(&mount.0) {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
        _ => {}
    });

    let error = result.unwrap_err().to_string();
    assert!(error.contains("enlarge the volume"), "{error}");
    assert_eq!(site.repository.count("snapshots"), 1);
}

fn has_empty_clone(directory: &Path) -> bool {
    let mut open = fs::read_dir("/proc/self/fd")
        .unwrap()
        .flatten()
        .map(|entry| entry.path());

    open.any(|path| {
        path.read_link()
            .is_ok_and(|target| target.parent() == Some(directory))
            && path
                .metadata()
                .is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0)
    })
}

#[test]
fn a_mount_in_a_volume_is_left_out_with_a_warning() {
    let site = Site::new();
    let outside = Site::new();
    outside.write("secret", "outside");
    site.write("mounted/hidden", "inside");

    if rustix::mount::mount_bind(&outside.files, site.files.join("mounted")).is_err() {
        return skipped::report!("cannot mount a directory");
    }

    let _mount = Mount(site.files.join("mounted"));
    let outcome = command(&site.job(), TUNING, &[&site.repository], |_| {}).unwrap();
    assert!(outcome.warnings[0].contains("\"mounted\""), "{outcome:?}");
    assert_eq!(site.restore(&outcome.snapshots[0].id).unwrap().len(), 1);
}
