//! Datasets in a temporary directory, with real loop devices and file systems.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;
use std::process::Command;

use api_objects::datasets::Dataset;
use json_tree::json;

use super::directory::{DatasetDirectory, DatasetSpec, DatasetStage};
use super::geometry::{MIB, VolumeFileFormat};
use super::room::{STORE_BYTES, VolumeDiskSpace};
use super::volume_file;
use crate::volumes::{layout, mounts};

/// A dataset whose mounts end with the test.
struct Fixture {
    dataset: DatasetDirectory,
    folder: tempfile::TempDir,
}

impl Fixture {
    fn new(format: Option<VolumeFileFormat>, mib: u64, stage: DatasetStage) -> Option<Self> {
        Self::within(tempfile::tempdir().unwrap(), format, mib, stage)
    }

    fn within(
        folder: tempfile::TempDir,
        format: Option<VolumeFileFormat>,
        mib: u64,
        stage: DatasetStage,
    ) -> Option<Self> {
        let support = volume_file::support(folder.path());

        let no_xfs =
            (format == Some(VolumeFileFormat::Xfs) && !support.has_xfs).then_some("mkfs.xfs is missing");

        if let Some(obstacle) = format.and(support.obstacle.or(no_xfs)) {
            skipped::report!("the machine cannot mount images: {obstacle}");
            return None;
        }

        let [root, pods_dir] = ["volumes", "pods"].map(|name| folder.path().join(name));
        fs::create_dir_all(pods_dir.join("v")).unwrap();

        // Tests on disks of their own get equal inodes. With one name too, each would take the other's loop device for its own.
        let place = Dataset::parse(&format!("pvc-{}_first", std::process::id())).unwrap();

        let dataset = DatasetDirectory {
            root,
            place,
            pods_dir,
        };

        let fixture = Self { dataset, folder };

        fixture
            .dataset
            .build(DatasetSpec {
                format,
                is_demanded: true,
                bytes: mib * MIB,
                stage,
            })
            .unwrap();

        Some(fixture)
    }

    fn free_mib(&self) -> u64 {
        crate::usage::disk::file_system(&self.dataset.files())
            .unwrap()
            .available
            / MIB
    }

    fn has_holes(&self) -> bool {
        self.dataset
            .extent()
            .is_some_and(|(length, allocated)| allocated < length)
    }

    fn sweep(&self) {
        self.dataset.sweep(|| self.dataset.is_used_by_pods()).unwrap();
    }

    fn devices(&self) -> usize {
        let listed = Command::new("losetup")
            .arg("-j")
            .arg(self.dataset.path().join("image"))
            .output()
            .unwrap();

        String::from_utf8_lossy(&listed.stdout).lines().count()
    }

    /// Runs a program on the mounted volume file, and returns whether it has succeeded.
    fn run(&self, program: &str, arguments: &[&str]) -> bool {
        assert!(self.dataset.is_mounted());
        let point = self.dataset.path().join("mount");

        Command::new(program)
            .args(arguments)
            .arg(point)
            .output()
            .unwrap()
            .status
            .success()
    }

    fn write(&self) {
        fs::write(self.dataset.files().join("file"), "precious").unwrap();
    }

    fn read(&self) -> String {
        fs::read_to_string(self.dataset.files().join("file")).unwrap()
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        volume_file::thaw(&self.dataset.path());
        let _ = self.dataset.detach();
        let _ = mounts::unmount_below(self.folder.path());
    }
}

#[test]
fn an_image_holds_its_size_and_little_more_and_grows() {
    for (format, mib) in [
        (VolumeFileFormat::Ext4, 1),
        (VolumeFileFormat::Ext4, 107),
        (VolumeFileFormat::Ext4, 1000),
        (VolumeFileFormat::Xfs, 1024),
    ] {
        let Some(one) = Fixture::new(Some(format), mib, DatasetStage::Served) else {
            continue;
        };

        one.write();
        let fits = |mib: u64| (mib..=mib + mib / 12 + 4).contains(&one.free_mib());
        assert!(fits(mib), "{format:?} of {mib} MiB has {}", one.free_mib());
        assert_eq!(one.dataset.length_for(mib * MIB).unwrap(), None);

        let larger = mib + 300;

        one.dataset
            .allocate(one.dataset.length_for(larger * MIB).unwrap().unwrap())
            .unwrap();

        one.dataset.grow(larger * MIB).unwrap();
        assert!(fits(larger), "{format:?} of {larger} MiB has {}", one.free_mib());

        assert_eq!(
            (one.dataset.size(), one.read(), one.has_holes()),
            (larger * MIB, "precious".into(), false)
        );
    }
}

#[test]
fn an_image_grows_without_its_mount_while_another_program_looks_at_its_device() {
    let Some(one) = Fixture::new(Some(VolumeFileFormat::Ext4), 8, DatasetStage::Served) else {
        return;
    };

    one.write();

    one.dataset
        .allocate(one.dataset.length_for(40 * MIB).unwrap().unwrap())
        .unwrap();

    let mut list = Command::new("losetup");

    list.args(["--noheadings", "--raw", "--output=NAME", "-j"])
        .arg(one.dataset.path().join("image"));

    let device = File::open(String::from_utf8(list.output().unwrap().stdout).unwrap().trim()).unwrap();

    let volume_file = volume_file::DatasetVolumeFile::of(&one.dataset.path())
        .unwrap()
        .unwrap();

    assert!(volume_file.unmount().unwrap());

    let probe = std::thread::spawn(move || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        drop(device);
    });

    assert!(volume_file.grow_unmounted().unwrap());
    probe.join().unwrap();
    volume_file.mount().unwrap();
    drop(volume_file);
    assert_eq!((one.read(), one.free_mib() >= 40), ("precious".into(), true));
}

/// The outer volume file is the disk of a host: it has xfs, and its device gets sectors of 4 KiB.
#[test]
fn an_image_fills_most_of_a_host_with_xfs_and_large_sectors_and_has_direct_io() {
    let Some(host) = Fixture::new(Some(VolumeFileFormat::Xfs), 400, DatasetStage::Served) else {
        return;
    };

    host.dataset.detach().unwrap();
    let mut attach = Command::new("losetup");

    attach
        .args(["--find", "--show", "--sector-size=4096"])
        .arg(host.dataset.path().join("image"));

    let disk = String::from_utf8(attach.output().unwrap().stdout).unwrap();
    let mounted = host.dataset.mount();

    assert!(
        Command::new("losetup")
            .args(["--detach", disk.trim()])
            .status()
            .unwrap()
            .success()
    );

    mounted.unwrap();

    let folder = tempfile::tempdir_in(host.dataset.files()).unwrap();
    let one = Fixture::within(folder, Some(VolumeFileFormat::Ext4), 250, DatasetStage::Served).unwrap();
    one.write();

    one.dataset
        .allocate(one.dataset.length_for(330 * MIB).unwrap().unwrap())
        .unwrap();

    one.dataset.grow(330 * MIB).unwrap();
    assert!(one.run("fstrim", &[]) && one.has_holes());
    one.dataset.allocate(0).unwrap();
    assert_eq!((one.read(), one.has_holes()), ("precious".into(), false));

    let before = one.dataset.extent();
    assert!(one.dataset.allocate(600 * MIB).is_err());
    assert_eq!(one.dataset.extent(), before);
    assert!(host.free_mib() > 20, "a failure has left {} MiB", host.free_mib());

    let mut list = Command::new("losetup");

    list.args(["--noheadings", "--raw", "--output=DIO,AUTOCLEAR", "-j"])
        .arg(one.dataset.path().join("image"));

    assert_eq!(
        String::from_utf8(list.output().unwrap().stdout).unwrap().trim(),
        "1 1"
    );
}

/// Creates files until no block is left, the large ones last. Returns their sizes.
fn fill_up(one: &Fixture) -> Vec<u64> {
    let mut sizes = vec![8192; 300];

    sizes
        .iter()
        .enumerate()
        .for_each(|(number, bytes)| allocate(one, &number.to_string(), *bytes).unwrap());

    let last = File::create(one.dataset.files().join("last")).unwrap();
    let mut length = 0;

    for step in [16 * MIB, MIB, 4096] {
        while rustix::fs::fallocate(&last, rustix::fs::FallocateFlags::empty(), length, step).is_ok() {
            length += step;
        }
    }

    sizes.push(length);
    sizes
}

fn allocate(one: &Fixture, name: &str, bytes: u64) -> std::io::Result<()> {
    let file = File::create(one.dataset.files().join(name))?;

    Ok(rustix::fs::fallocate(
        &file,
        rustix::fs::FallocateFlags::empty(),
        0,
        bytes,
    )?)
}

#[test]
fn the_files_of_a_full_image_fit_into_a_new_one_that_gives_pods_no_more_room() {
    for (old, first_mib, new, mib) in [
        (VolumeFileFormat::Ext4, 8, VolumeFileFormat::Ext4, 8),
        (VolumeFileFormat::Ext4, 48, VolumeFileFormat::Ext4, 48),
        (VolumeFileFormat::Xfs, 200, VolumeFileFormat::Xfs, 200),
        (VolumeFileFormat::Xfs, 1024, VolumeFileFormat::Xfs, 1024),
        (VolumeFileFormat::Ext4, 16, VolumeFileFormat::Ext4, 900),
        (VolumeFileFormat::Ext4, 16, VolumeFileFormat::Xfs, 1024),
    ] {
        let case = format!("{old:?} of {first_mib} MiB to {new:?} of {mib} MiB");

        let Some(mut full) = Fixture::new(Some(old), first_mib, DatasetStage::Served) else {
            continue;
        };

        if let Some(length) = full.dataset.length_for(mib * MIB).unwrap() {
            full.dataset
                .allocate(length)
                .and_then(|()| full.dataset.grow(mib * MIB))
                .unwrap();
        }

        let Some(usual) = Fixture::new(Some(new), mib, DatasetStage::Served).map(|one| one.free_mib()) else {
            continue;
        };

        let most = usual.max(full.free_mib()) + mib / 500 + 1;

        for _ in 0..2 {
            let sizes = fill_up(&full);
            let bytes: u64 = sizes.iter().sum();

            assert!(
                (mib..=most).contains(&(bytes / MIB)),
                "{case}: {} MiB",
                bytes / MIB
            );

            let Some(filled) = Fixture::new(Some(new), mib, DatasetStage::Incomplete) else {
                break;
            };

            for (number, bytes) in sizes.iter().enumerate().rev() {
                allocate(&filled, &number.to_string(), *bytes).expect(&case);
            }

            filled.dataset.complete().unwrap();

            File::create(filled.dataset.files().join((sizes.len() - 1).to_string()))
                .unwrap()
                .sync_all()
                .unwrap();

            full = filled;
        }
    }
}

#[test]
fn a_deleted_image_keeps_only_its_files_and_is_allocated_again_when_it_returns() {
    let Some(one) = Fixture::new(Some(VolumeFileFormat::Ext4), 100, DatasetStage::Served) else {
        return;
    };

    one.write();
    assert!(!one.has_holes());
    let device = one.dataset.files().metadata().unwrap().dev();

    let limit = format!(
        "/sys/dev/block/7:{}/queue/discard_max_bytes",
        rustix::fs::minor(device)
    );

    let has_discards = fs::read_to_string(limit).unwrap().trim() != "0";

    let volume = json!({"spec": {"claimRef": {"uid": "a"}}});
    one.dataset.set_aside(&volume, 5).unwrap();

    let deleted = one
        .dataset
        .root
        .join(format!(".deleted.{}.a.5", one.dataset.place.directory()));

    assert_eq!(volume_file::extent(&deleted).unwrap().1 < 20 * MIB, has_discards);
    assert!(!deleted.join("mount").exists());

    assert!(
        one.dataset
            .root()
            .take_back(&one.dataset.place.directory(), &volume)
            .unwrap()
    );

    one.dataset
        .allocate(0)
        .and_then(|()| one.dataset.mount())
        .unwrap();
    assert_eq!((one.read(), one.has_holes()), ("precious".into(), false));
}

#[test]
fn a_copy_that_is_set_aside_again_keeps_the_time_of_its_last_change() {
    for format in [None, Some(VolumeFileFormat::Ext4)] {
        let Some(one) = Fixture::new(format, 1, DatasetStage::Served) else {
            return;
        };

        one.write();
        let written = one.dataset.files().metadata().unwrap().ctime();

        let [first, second] = [5, 9].map(|now| {
            one.dataset
                .set_aside(&json!({"spec": {"claimRef": {"uid": "a"}}}), now)
                .unwrap();

            let kept = &one.dataset.root().deleted().unwrap()[0];
            super::changed::read(&one.dataset.root.join(kept.file()), kept)
        });

        assert!(first.as_second() >= written);
        assert_eq!(first, second);
    }
}

#[test]
fn an_image_that_is_still_open_elsewhere_gets_no_second_device() {
    let Some(one) = Fixture::new(Some(VolumeFileFormat::Ext4), 1, DatasetStage::Served) else {
        return;
    };

    let held = File::create(one.dataset.files().join("file")).unwrap();
    one.dataset.detach().unwrap();
    one.dataset.mount().unwrap();
    held.write_all_at(b"later", 0).unwrap();
    assert_eq!((one.devices(), one.read()), (1, "later".into()));
}

#[test]
fn a_damaged_or_missing_image_is_an_error_and_no_empty_directory() {
    let Some(one) = Fixture::new(Some(VolumeFileFormat::Ext4), 1, DatasetStage::Served) else {
        return;
    };

    one.dataset.detach().unwrap();
    let path = one.dataset.path().join("image");

    File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .write_all_at(&[0; 8192], 0)
        .unwrap();

    assert!(one.dataset.mount().is_err());
    fs::remove_file(path).unwrap();
    assert!(one.dataset.mount().is_err());
    assert!(!one.dataset.files().exists());
}

#[test]
fn an_image_stays_mounted_while_a_pod_or_a_worker_has_it() {
    let Some(one) = Fixture::new(Some(VolumeFileFormat::Ext4), 1, DatasetStage::Served) else {
        return;
    };

    let point = one.dataset.pods_dir.join("v");
    rustix::mount::mount_bind(one.dataset.files(), &point).unwrap();
    one.sweep();
    assert!(one.dataset.is_mounted() && one.dataset.retire(1).is_err());
    mounts::detach(&point).unwrap();

    let opened = one.dataset.lease(0).unwrap();
    one.sweep();
    assert!(one.dataset.is_mounted() && one.dataset.retire(1).is_err());
    assert!(one.dataset.set_aside(&json!({}), 1).is_err());
    drop(opened);
    one.dataset.retire(1).unwrap();

    assert!(!volume_file::is_mounted(
        &one.dataset
            .root
            .join(format!(".retired.{}.1", one.dataset.place.directory()))
    ));

    assert_eq!(one.dataset.root().deleted().unwrap()[0].owner, None);
}

#[test]
fn only_a_copy_that_no_pod_has_had_is_removed() {
    let filled = || {
        let one = Fixture::new(None, 1, DatasetStage::Incomplete).unwrap();
        let opened = one.dataset.lease(0).unwrap();
        one.write();
        one.sweep();
        assert_eq!(one.dataset.stage().unwrap(), DatasetStage::Incomplete);
        assert!(one.dataset.discard().is_err() && opened.host_scratch.is_dir());
        one
    };

    let is_empty = |path: &Path| path.read_dir().unwrap().next().is_none();
    let abandoned = filled();
    abandoned.sweep();
    assert!(is_empty(&abandoned.dataset.root));

    let unwanted = filled();
    unwanted.dataset.complete().unwrap();
    unwanted.sweep();
    assert_eq!(unwanted.dataset.stage().unwrap(), DatasetStage::Unserved);
    unwanted.dataset.discard().unwrap();
    assert!(is_empty(&unwanted.dataset.root));

    let served = filled();
    served
        .dataset
        .complete()
        .and_then(|()| served.dataset.serve())
        .unwrap();
    assert!(served.dataset.discard().is_err());
    assert_eq!(served.read(), "precious");
}

#[test]
fn the_files_of_a_pod_in_an_old_directory_are_never_taken_for_markers() {
    let mut one = Fixture::new(None, 1, DatasetStage::Served).unwrap();
    one.dataset.place.dataset_id = None;
    fs::create_dir(one.dataset.path()).unwrap();

    ["incomplete", "unserved", "image"]
        .iter()
        .for_each(|name| fs::write(one.dataset.path().join(name), "").unwrap());

    one.sweep();

    assert_eq!(
        (one.dataset.stage().unwrap(), one.dataset.extent()),
        (DatasetStage::Served, None)
    );

    assert!(one.dataset.mount().is_ok() && one.dataset.discard().is_err());
}

#[test]
fn a_failed_file_system_is_mounted_anew_when_its_last_pod_has_gone() {
    let shutdown = ("xfs_io", ["-x", "-c", "shutdown -f"]);

    for (format, (program, arguments), by_sweep) in [
        (VolumeFileFormat::Xfs, shutdown, true),
        (VolumeFileFormat::Xfs, shutdown, false),
        (
            VolumeFileFormat::Ext4,
            ("mount", ["-n", "-o", "remount,ro"]),
            false,
        ),
    ] {
        let Some(one) = Fixture::new(Some(format), 200, DatasetStage::Served) else {
            continue;
        };

        let point = one.dataset.pods_dir.join("v");
        let is_broken = || volume_file::is_broken(&one.dataset.path()).unwrap();
        one.write();

        File::open(one.dataset.files().join("file"))
            .unwrap()
            .sync_all()
            .unwrap();

        one.dataset.unmount_if_broken().unwrap();
        rustix::mount::mount_bind(one.dataset.files(), &point).unwrap();
        assert!(!is_broken() && one.run(program, &arguments));
        one.sweep();
        one.dataset.unmount_if_broken().unwrap();

        assert!(
            is_broken() && one.dataset.is_mounted() && one.dataset.is_used_by_pods().unwrap(),
            "{format:?}"
        );

        layout::pods_with(
            &one.dataset.pods_dir.join("pods"),
            &one.dataset.place,
            &one.dataset.files(),
        )
        .unwrap();

        mounts::detach(&point).unwrap();

        if by_sweep {
            one.sweep()
        } else {
            one.dataset.unmount_if_broken().unwrap()
        }

        assert!(!one.dataset.path().join("mount").try_exists().unwrap());
        one.dataset.mount().unwrap();
        assert_eq!((one.read(), is_broken()), ("precious".into(), false));
        one.write();
    }
}

#[test]
fn nothing_waits_for_an_image_that_the_hook_of_a_backup_has_frozen() {
    let Some(one) = Fixture::new(Some(VolumeFileFormat::Xfs), 200, DatasetStage::Served) else {
        return;
    };

    let ended = one.dataset.lease(0).unwrap();
    let running = one.dataset.lease(0).unwrap();
    let scratch = ended.scratch.clone().unwrap();
    assert!(one.run("fsfreeze", &["-f"]));

    std::thread::scope(|scope| {
        let (done, is_done) = std::sync::mpsc::channel();
        let one = &one;

        scope.spawn(move || {
            drop(ended);
            one.sweep();
            done.send(())
        });

        let waited = is_done.recv_timeout(std::time::Duration::from_mins(1));
        volume_file::thaw(&one.dataset.path());
        assert!(!one.run("fsfreeze", &["-u"]), "it was still frozen");
        waited.unwrap();
    });

    assert!(scratch.exists());
    drop(running);
    one.dataset.sweep(|| Ok(true)).unwrap();
    assert!(!scratch.exists() && one.dataset.is_mounted());
}

#[tokio::test(start_paused = true)]
async fn filling_a_directory_ends_at_the_space_of_the_store_also_without_a_threshold() {
    let mut free = (0..=30).rev().map(|mib| STORE_BYTES - 10 * MIB + mib * MIB);

    let read = || VolumeDiskSpace {
        available: free.next().unwrap(),
        threshold: 0,
        capacity: 400 * MIB,
    };

    let error = super::exhausted(read, 50 * MIB).await.to_string();

    assert!(
        error.contains("needs 30 MiB more, 128 MiB are free, and 128 MiB must stay free"),
        "{error}"
    );
}
