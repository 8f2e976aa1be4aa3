//! Neither the files of a pod nor the frames of a node lead outside of a volume or its repository.

use std::os::unix::fs::symlink;

use rustic_core::Id;

use super::trees::Random;
use super::*;
use crate::requests::{RepositoryFileKind, RepositoryFileName, StorageOperation, StorageRequest, hash};
use crate::tree::{self, FileChange, FileEntry, InodeStamp, TreeWriter};
use crate::volume_commands::ResticSnapshot;

/// Sends requests with their content and then `Done`, as a node without a worker.
fn request(
    site: &Site,
    rights: RepositoryAccess,
    requests: &[(usize, StorageOperation, &[u8])],
    named: Option<Id>,
) -> Result<VolumeCommandOutcome, SessionError> {
    block_on(async {
        let (server_end, mut node_end) = tokio::io::duplex(1 << 20);

        for (repository, action, content) in requests {
            let request = StorageRequest {
                repository: *repository,
                action: action.clone(),
                bytes: content.len(),
            };

            VolumeFrame::Data(serde_json::to_vec(&request).unwrap().into())
                .write(&mut node_end)
                .await
                .unwrap();

            if !content.is_empty() {
                VolumeFrame::Data(content.to_vec().into())
                    .write(&mut node_end)
                    .await
                    .unwrap();
            }
        }

        let snapshot = |id: Id| ResticSnapshot {
            id: SnapshotId::new(id.to_hex().as_str()),
            time: jiff::Timestamp::UNIX_EPOCH,
            bytes: 0,
            tags: Vec::new(),
        };

        let outcome = VolumeCommandOutcome {
            snapshots: named.map(snapshot).into_iter().collect(),
            ..VolumeCommandOutcome::default()
        };

        VolumeFrame::Control(ControlMessage::Done(outcome))
            .write(&mut node_end)
            .await
            .unwrap();

        server::serve(server_end, &storages(&[&site.repository]), rights, |_| {}).await
    })
}

#[test]
fn the_forbidden_requests_of_a_node_are_refused() {
    let site = Site::new();
    site.write("file", "content");

    let existing = RepositoryFileName {
        kind: RepositoryFileKind::Snapshot,
        id: site.back_up().0.parse().unwrap(),
    };

    let before = site.repository.files();

    let named = |kind, content: &[u8]| RepositoryFileName {
        kind,
        id: hash(content),
    };

    let large = vec![0; 100_000];

    let forbidden: [(RepositoryAccess, usize, StorageOperation, &[u8]); 11] = [
        (
            RepositoryAccess::Append,
            1,
            StorageOperation::List(RepositoryFileKind::Snapshot),
            b"",
        ),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::Remove(existing),
            b"",
        ),
        (RepositoryAccess::Append, 0, StorageOperation::Put(existing), b"x"),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::Put(named(RepositoryFileKind::Pack, b"y")),
            b"x",
        ),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::Put(named(RepositoryFileKind::Config, b"x")),
            b"x",
        ),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::Put(named(RepositoryFileKind::Key, b"x")),
            b"x",
        ),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::Put(named(RepositoryFileKind::Snapshot, &large)),
            &large,
        ),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::List(RepositoryFileKind::Key),
            b"",
        ),
        (
            RepositoryAccess::Append,
            0,
            StorageOperation::Read(existing, Some(0..1 << 40)),
            b"",
        ),
        (RepositoryAccess::Read, 0, StorageOperation::Report, b"[]"),
        (
            RepositoryAccess::Read,
            0,
            StorageOperation::Put(named(RepositoryFileKind::Pack, b"x")),
            b"x",
        ),
    ];

    // With the valid snapshot at its end, a volume command would succeed if the request before were permitted.
    let valid = (
        0,
        StorageOperation::Put(named(RepositoryFileKind::Snapshot, b"valid")),
        &b"valid"[..],
    );

    for (rights, repository, action, content) in forbidden {
        let mut requests = vec![(repository, action.clone(), content)];
        requests.extend((rights == RepositoryAccess::Append).then(|| valid.clone()));
        let result = request(&site, rights, &requests, Some(hash(b"valid")));

        assert!(
            matches!(result, Err(SessionError::Refused(_))),
            "{action:?}: {result:?}"
        );
    }

    let valid = [valid];

    for (requests, named) in [
        (&valid[..], None),
        (&valid[..], Some(hash(b"other"))),
        (&[], Some(hash(b"valid"))),
    ] {
        assert!(matches!(
            request(&site, RepositoryAccess::Append, requests, named),
            Err(SessionError::Refused(_))
        ));
    }

    assert_eq!(site.repository.files(), before);
    request(&site, RepositoryAccess::Append, &valid, Some(hash(b"valid"))).unwrap();
    assert_eq!(site.repository.count("snapshots"), 2);
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_given_up() {
    let (server_end, mut node_end) = tokio::io::duplex(1 << 20);

    assert!(matches!(
        server::serve(server_end, &[], RepositoryAccess::Read, |_| {}).await,
        Err(SessionError::Silent)
    ));

    assert_eq!(
        VolumeFrame::read(&mut node_end).await.unwrap(),
        Some(VolumeFrame::Control(ControlMessage::Alive))
    );
}

#[test]
fn no_step_writes_outside_of_the_volume() {
    let site = Site::new();
    site.write("secret", "outside");
    let before = describe(&site.files);

    let stamp = InodeStamp {
        mode: 0o777,
        user: rustix::process::getuid().as_raw(),
        group: rustix::process::getgid().as_raw(),
        ..InodeStamp::default()
    };

    let entry = |path: &str, kind| FileEntry {
        path: path.to_owned().into(),
        kind,
        stamp,
        attributes: Vec::new(),
    };

    let link = |path: &str, to: &Path| {
        FileChange::Create(
            entry(
                path,
                tree::FileEntryKind::Symlink(to.display().to_string().into()),
            ),
            Some((0, path.len() as u64)),
        )
    };

    let secret = site.files.join("secret");
    let mut writer = TreeWriter::new(&site.empty_directory()).unwrap();

    for step in [
        link("directory", &site.files),
        link("file", &secret),
        FileChange::Create(entry("fifo", tree::FileEntryKind::Fifo), None),
    ] {
        writer.apply(step).unwrap();
    }

    for path in [
        "../volume/secret",
        secret.to_str().unwrap(),
        "directory/secret",
        "directory/new",
        "./a",
        "a//b",
        "..",
        "a\0b",
    ] {
        let steps = [
            FileChange::Create(entry(path, tree::FileEntryKind::File), None),
            FileChange::Patch(entry(path, tree::FileEntryKind::File)),
            FileChange::Directory(path.to_owned().into()),
            FileChange::Remove(path.to_owned().into()),
            FileChange::Link(path.to_owned().into(), (0, 4)),
            FileChange::Complete(entry(path, tree::FileEntryKind::Directory)),
        ];

        steps
            .into_iter()
            .for_each(|step| assert!(writer.apply(step).is_err(), "{path}"));
    }

    for path in ["directory", "file", "fifo"] {
        assert!(
            writer
                .apply(FileChange::Patch(entry(path, tree::FileEntryKind::File)))
                .is_err(),
            "{path}"
        );

        assert!(
            writer
                .apply(FileChange::Complete(entry(path, tree::FileEntryKind::Directory)))
                .is_err(),
            "{path}"
        );
    }

    for step in [
        FileChange::Create(entry("file", tree::FileEntryKind::File), None),
        FileChange::Data(0, "x".into()),
        FileChange::Close,
        FileChange::Remove("directory".into()),
    ] {
        writer.apply(step).unwrap();
    }

    assert_eq!(describe(&site.files), before);
    assert!(TreeWriter::new(&site.files).is_err_and(|error| error.to_string().contains("not empty")));
}

/// The live pass has listed a file, and finds a link to the outside or a FIFO in its place when it opens it.
#[test]
fn a_backup_opens_nothing_but_the_files_that_it_has_listed() {
    let site = Site::new();
    let outside = Site::new();
    outside.write("file", Random(0).bytes(200_000));

    ["directory/file", "file", "fifo"]
        .into_iter()
        .for_each(|path| site.write(path, vec![0; 200_000]));

    cool_down();
    let mut roots = Some((site.files.clone(), outside.files.clone()));

    site.repository.on_call(move |_, path| {
        let Some((inside, outside)) = roots.take_if(|_| path == "index") else {
            return Ok(());
        };

        fs::remove_dir_all(inside.join("directory"))
            .and_then(|()| symlink(&outside, inside.join("directory")))?;

        fs::remove_file(inside.join("file"))
            .and_then(|()| symlink(outside.join("file"), inside.join("file")))?;

        fs::remove_file(inside.join("fifo"))?;

        Ok(rustix::fs::mkfifoat(
            rustix::fs::CWD,
            inside.join("fifo"),
            rustix::fs::Mode::RWXU,
        )?)
    });

    let (snapshot, expected) = site.back_up();
    assert_eq!(site.restore(&snapshot).unwrap(), expected);
    assert!(site.repository.bytes() < 20_000);
}

#[test]
fn a_tree_that_is_too_deep_fails_with_its_path() {
    let site = Site::new();
    site.write(&format!("{}file", "d/".repeat(255)), "content");
    let (snapshot, expected) = site.back_up();
    assert_eq!(site.restore(&snapshot).unwrap(), expected);
    site.write(&format!("{}file", "d/".repeat(256)), "content");

    let error = command(&site.job(), TUNING, &[&site.repository], |_| {})
        .unwrap_err()
        .to_string();

    assert!(
        error.contains("d/d/d") && error.contains("more than 256 directories"),
        "{error}"
    );
}
