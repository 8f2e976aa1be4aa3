//! A backup shows its volumes as they were during the pause.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::trees::{Application, Random, assert_same};
use super::*;
use crate::cache::CachedStorage;
use crate::tree::FileContents;
use crate::volume_commands::ResticSnapshot;

#[test]
fn random_trees_that_keep_changing_are_restored_as_they_were_during_the_pause() {
    for seed in seeds() {
        let site = Site::new();
        Random(seed).change(&site.files, 150);
        cool_down();
        let mut application = Application::start(&site.files, seed);

        for tuning in [TUNING, REPEATING] {
            let outcome = command(&site.job(), tuning, &[&site.repository], |message| {
                application.on(message)
            })
            .unwrap();

            assert_same(
                &site.restore(&outcome.snapshots[0].id).unwrap(),
                &application.held,
                seed,
            );
        }

        assert_eq!(
            maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL))
                .unwrap()
                .snapshots
                .len(),
            2
        );
    }
}

#[test]
fn restic_checks_and_restores_a_backup() {
    let site = Site::new();
    Random(7).change(&site.files, 300);
    site.write("like-a-directory", "{\"nodes\":[]}\n");

    fs::File::create(site.files.join("sparse"))
        .unwrap()
        .write_all_at(b"x", 7 << 20)
        .unwrap();

    site.back_up();
    let mut application = Application::start(&site.files, 7);

    command(&site.job(), REPEATING, &[&site.repository], |message| {
        application.on(message)
    })
    .unwrap();

    let mut expected = std::mem::take(&mut application.held);
    drop(application);
    let target = site.empty_directory();

    if site.restic(&["check", "--read-data"])
        && site.restic(&["restore", "latest", "--target", target.to_str().unwrap()])
    {
        let mut restored = describe(&target.join("data"));

        // restic 0.14 garbles the target of a link that is not UTF-8, so these links only have to exist.
        expected.retain(|path, line| !line.contains(r#"Some("\xFF")"#) || restored.remove(path).is_none());
        assert_same(&restored, &expected, 7);
    }
}

#[test]
fn two_volumes_have_one_pause_and_one_time() {
    let a = Site::new();
    let b = Site::new();
    let mut messages = Vec::new();
    let job = backup_job(&[&a, &b], a.scratch());

    let outcome = command(&job, TUNING, &[&a.repository, &b.repository], |message| {
        if let ControlMessage::Hold | ControlMessage::Release = message {
            messages.push(message.clone());
        }

        if *message == ControlMessage::Hold {
            a.write("a", "1");
            b.write("b", "22");
        }
    });

    let [first, second] = &outcome.unwrap().snapshots[..] else {
        panic!("not two snapshots")
    };

    assert_eq!(messages, [ControlMessage::Hold, ControlMessage::Release]);
    assert_eq!((first.time, first.bytes, second.bytes), (second.time, 1, 2));

    assert_eq!(
        maintain(&b.repository, RepositoryTask::Snapshots)
            .unwrap()
            .snapshots,
        std::slice::from_ref(second)
    );

    assert_same(&a.restore(&first.id).unwrap(), &describe(&a.files), 0);
    assert_same(&b.restore(&second.id).unwrap(), &describe(&b.files), 0);
}

#[test]
fn an_unchanged_volume_costs_one_snapshot_file_and_no_scratch_space() {
    let site = Site::new();
    Random(1).change(&site.files, 100);
    site.back_up();
    let before = site.repository.files().len();

    let job = backup_job(
        &[&site],
        ScratchSpace {
            bytes_max: 0,
            ..site.scratch()
        },
    );

    command(&job, TUNING, &[&site.repository], |_| {}).unwrap();

    assert_eq!(
        (site.repository.files().len(), site.repository.count("snapshots")),
        (before + 1, 2)
    );
}

/// The files differ only in their inodes and their content, because renaming a directory leaves the ctime of its files alone.
#[test]
fn exchanged_directories_with_equal_files_are_noticed() {
    let site = Site::new();

    let times = |path: &str| {
        let metadata = site.files.join(path).metadata().unwrap();

        (
            metadata.modified().unwrap(),
            metadata.ctime(),
            metadata.ctime_nsec(),
        )
    };

    for _ in 0..1000 {
        for name in ["a/file", "b/file"] {
            let _ = fs::remove_file(site.files.join(name));
        }

        site.write("a/file", "a");
        site.write("b/file", "b");

        if times("a/file") == times("b/file") {
            break;
        }
    }

    assert_eq!(times("a/file"), times("b/file"));

    let exchange = || {
        let a = site.files.join("a");
        let b = site.files.join("b");

        rustix::fs::renameat_with(
            rustix::fs::CWD,
            a,
            rustix::fs::CWD,
            b,
            rustix::fs::RenameFlags::EXCHANGE,
        )
        .unwrap();
    };

    site.back_up();
    exchange();
    let (snapshot, expected) = site.back_up();
    assert_same(&site.restore(&snapshot).unwrap(), &expected, 0);

    let outcome = command(&site.job(), TUNING, &[&site.repository], |message| {
        (*message == ControlMessage::Hold).then(exchange).unwrap_or(())
    });

    assert_same(
        &site.restore(&outcome.unwrap().snapshots[0].id).unwrap(),
        &describe(&site.files),
        0,
    );
}

/// A directory that is away while the live pass wants its file comes back without any trace in that file's inode.
#[test]
fn a_file_that_the_live_pass_could_not_read_is_captured() {
    let site = Site::new();
    site.write("a/file", "content");
    cool_down();
    let there = site.files.join("a");
    let away = site.files.join("away");
    let mut rename = Some((there.clone(), away.clone()));

    site.repository.on_call(move |_, path| {
        rename
            .take_if(|_| path == "index")
            .map_or(Ok(()), |(a, b)| fs::rename(a, b))
    });

    let outcome = command(&site.job(), TUNING, &[&site.repository], |message| {
        if *message == ControlMessage::Hold {
            fs::rename(&away, &there).unwrap();
        }
    });

    assert_same(
        &site.restore(&outcome.unwrap().snapshots[0].id).unwrap(),
        &describe(&site.files),
        0,
    );
}

/// Only the first write to a mapped page after a sync changes the ctime.
#[test]
fn writes_to_a_mapped_file_are_noticed() {
    const SCRIPT: &str = "import mmap, sys\nfile = open(sys.argv[1], 'r+b')\npages = mmap.mmap(file.fileno(), 0)\n\
        for line in sys.stdin:\n pages[0] += 1\n print(flush=True)";

    let site = Site::new();
    site.write("mapped", [0; 4096]);
    let mut python = Command::new("python3");

    python
        .args(["-c", SCRIPT])
        .arg(site.files.join("mapped"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());

    let Ok(mut python) = python.spawn() else {
        return skipped::report!("python3 is not installed");
    };

    let mut input = python.stdin.take().unwrap();
    let mut output = BufReader::new(python.stdout.take().unwrap());

    let mut write = move || {
        writeln!(input).unwrap();
        assert_eq!(output.read_line(&mut String::new()).unwrap(), 1);
    };

    write();
    cool_down();
    let mut held = Description::new();

    let outcome = command(
        &site.job(),
        TUNING,
        &[&site.repository],
        |message| match message {
            ControlMessage::Hold => {
                write();
                held = describe(&site.files);
            }
            ControlMessage::Release => write(),
            _ => {}
        },
    );

    assert_same(
        &site.restore(&outcome.unwrap().snapshots[0].id).unwrap(),
        &held,
        0,
    );

    let (snapshot, expected) = site.back_up();
    assert_same(&site.restore(&snapshot).unwrap(), &expected, 0);
    drop(write);
    python.wait().unwrap();
}

#[test]
fn holes_and_sockets_survive_a_capture_and_a_restore() {
    let site = Site::new();
    let file = fs::File::create(site.files.join("sparse")).unwrap();
    file.set_len(20 << 20).unwrap();
    std::os::unix::net::UnixListener::bind(site.files.join("socket")).unwrap();

    let job = backup_job(
        &[&site],
        ScratchSpace {
            bytes_max: 64 << 10,
            ..site.scratch()
        },
    );

    let outcome = command(&job, TUNING, &[&site.repository], |message| {
        if *message == ControlMessage::Hold {
            file.write_all_at(b"data", 9_000_000).unwrap();
        }
    });

    let files = site.empty_directory();

    let job = WorkerJob::Restore {
        files: files.clone(),
        key: key(),
        snapshot: outcome.unwrap().snapshots[0].id.clone(),
    };

    command(&job, TUNING, &[&site.repository], |_| {}).unwrap();
    assert_same(&describe(&files), &describe(&site.files), 0);
    assert!(files.join("sparse").metadata().unwrap().blocks() <= 128);
}

/// The length of a file, and each byte that is not zero with its offset.
fn islands(path: &Path) -> (u64, Vec<(u64, u8)>) {
    let file = Arc::new(fs::File::open(path).unwrap());
    let contents = FileContents::of_copy(file.clone(), 0..file.metadata().unwrap().len());
    let mut found = Vec::new();
    let mut offset = 0;

    while let Some(data) = contents.next_data(offset).unwrap() {
        let mut bytes = vec![0; (data.end - data.start) as usize];
        contents.read(&mut bytes, data.start).unwrap();
        found.extend((data.start..).zip(bytes).filter(|(_, byte)| *byte != 0));
        offset = data.end;
    }

    (contents.bytes(), found)
}

/// If the holes were read, this test would take hours.
#[test]
fn terabytes_of_holes_are_neither_read_nor_written() {
    const MIB: u64 = 1 << 20;
    let site = Site::new();

    let files: [(&str, u64, &[u64]); 4] = [
        ("a/b/huge", 1 << 40, &[MIB - 1, 3 * MIB, 131 * MIB + 5, 1 << 39]),
        ("a/only-hole", 100 * MIB + 7, &[]),
        ("ends-with-data", 5 * MIB + 1, &[5 * MIB]),
        ("whole-blobs", 3 * MIB, &[MIB + 1]),
    ];

    for (path, length, offsets) in files {
        site.write(path, "");

        let file = fs::File::options()
            .write(true)
            .open(site.files.join(path))
            .unwrap();

        file.set_len(length).unwrap();

        offsets
            .iter()
            .for_each(|offset| file.write_all_at(b"x", *offset).unwrap());
    }

    cool_down();

    // The first backup reads the files, the second takes them from the first, and the third captures one.
    for round in 0..3 {
        let outcome = command(&site.job(), TUNING, &[&site.repository], |message| {
            if *message == ControlMessage::Hold && round == 2 {
                let file = fs::File::options()
                    .write(true)
                    .open(site.files.join("a/b/huge"))
                    .unwrap();

                file.write_all_at(b"y", (1 << 40) - 1).unwrap();
            }
        });

        let ResticSnapshot { id, bytes, .. } = outcome.unwrap().snapshots.remove(0);
        assert_eq!(bytes, files.iter().map(|(_, length, _)| length).sum::<u64>());
        let restored = site.empty_directory();

        let job = WorkerJob::Restore {
            files: restored.clone(),
            key: key(),
            snapshot: id,
        };

        command(&job, TUNING, &[&site.repository], |_| {}).unwrap();

        for (path, ..) in files {
            assert_eq!(
                islands(&restored.join(path)),
                islands(&site.files.join(path)),
                "{path} {round}"
            );
        }
    }

    assert!(site.repository.bytes() < 1 << 20);

    maintain(
        &site.repository,
        RepositoryTask::Prune {
            forget: Vec::new(),
            grace: Duration::ZERO,
        },
    )
    .unwrap();

    maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL)).unwrap();

    for number in 0..65 {
        fs::File::create(site.files.join(number.to_string()))
            .unwrap()
            .set_len(1 << 40)
            .unwrap();
    }

    let error = command(&site.job(), TUNING, &[&site.repository], |_| {})
        .unwrap_err()
        .to_string();

    assert!(error.contains("more than 64 TiB of holes"), "{error}");
}

#[test]
fn with_a_cache_the_requests_of_a_backup_do_not_grow_with_the_kept_ones() {
    let site = Site::new();
    let calls = Arc::new(AtomicUsize::new(0));
    let cache = site.empty_directory();
    let counted = calls.clone();

    site.repository.on_call(move |_, _| {
        counted.fetch_add(1, Ordering::Relaxed);
        Ok(())
    });

    let back_up = |round: usize| {
        site.write(&format!("{round}/file"), round.to_string());
        cool_down();

        let cached = Arc::new(CachedStorage::new(
            site.repository.clone(),
            cache.clone(),
            Box::new(|_| true),
        ));

        calls.store(0, Ordering::Relaxed);

        let outcome = command_with(
            &site.job(),
            TUNING,
            &[cached.clone() as Arc<dyn crate::storage::RepositoryStorage>],
            |_| {},
        )
        .unwrap();

        cached.trim();
        (calls.load(Ordering::Relaxed), outcome.snapshots[0].id.clone())
    };

    let (counts, snapshots): (Vec<_>, Vec<_>) = (0..8).map(back_up).unzip();
    assert!(counts[2..].iter().all(|count| *count == counts[1]), "{counts:?}");

    // A crash may leave files without their content.
    let cached = || {
        fs::read_dir(&cache)
            .unwrap()
            .map(|file| file.unwrap().path())
            .collect::<Vec<_>>()
    };

    cached().iter().for_each(|path| fs::write(path, "").unwrap());
    assert_same(&site.restore(&back_up(8).1).unwrap(), &describe(&site.files), 0);
    let before = cached().len();

    maintain(
        &site.repository,
        RepositoryTask::Prune {
            forget: snapshots,
            grace: Duration::ZERO,
        },
    )
    .unwrap();

    assert_same(&site.restore(&back_up(9).1).unwrap(), &describe(&site.files), 0);
    assert!(cached().len() < before - 8);
}

#[test]
fn a_capture_beyond_its_room_or_its_time_fails_and_leaves_no_snapshot() {
    let site = Site::new();

    let small = backup_job(
        &[&site],
        ScratchSpace {
            bytes_max: 1000,
            ..site.scratch()
        },
    );

    let hurried = PassThresholds {
        pause_max: Duration::ZERO,
        ..TUNING
    };

    for (job, tuning, expected) in [
        (small, TUNING, "free space on that disk"),
        (site.job(), hurried, "paused for 0 s"),
    ] {
        let result = command(&job, tuning, &[&site.repository], |message| {
            if *message == ControlMessage::Hold {
                site.write("file", [1; 2000]);
            }
        });

        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    assert_eq!(site.repository.count("snapshots"), 0);
}

#[test]
fn small_files_are_restored_with_few_requests() {
    let site = Site::new();
    (0..500).for_each(|number| site.write(&format!("{}/{number}", number % 50), number.to_string()));
    let (snapshot, expected) = site.back_up();
    let calls = Arc::new(AtomicUsize::new(0));
    let counted = calls.clone();

    site.repository.on_call(move |_, _| {
        counted.fetch_add(1, Ordering::Relaxed);
        Ok(())
    });

    assert_same(&site.restore(&snapshot).unwrap(), &expected, 0);
    assert!(calls.load(Ordering::Relaxed) < 10, "{calls:?}");
}
