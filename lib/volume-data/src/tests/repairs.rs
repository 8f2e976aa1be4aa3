//! After the destination has lost or damaged any file, the next backup can be restored.

use super::trees::Random;
use super::*;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Lost,
    Emptied,
    Truncated,
    Flipped,
}

/// The second backup has the directory `same` only from the first one.
fn with_two_backups() -> (Site, SnapshotId, SnapshotId) {
    let site = Site::new();
    let mut random = Random(0);
    site.write("same/kept", random.bytes(20_000));
    site.write("replaced", random.bytes(20_000));
    let (first, _) = site.back_up();
    site.write("replaced", random.bytes(20_000));
    let (second, _) = site.back_up();
    (site, first, second)
}

/// Returns the warnings.
fn repair(repository: &Arc<Memory>, suspects: &[&str]) -> Vec<String> {
    let task = RepositoryTask::Prepare {
        password: PASSWORD.to_owned(),
        suspects: suspects.iter().copied().map(str::to_owned).collect(),
    };

    maintain(repository, task).unwrap().warnings
}

fn verify(site: &Site) -> Result<VolumeCommandOutcome, SessionError> {
    maintain(&site.repository, RepositoryTask::Verify(DataSubset::ALL))
}

fn damage(repository: &Memory, path: &str, fault: Fault) {
    let mut content = repository.files()[path].to_vec();
    let middle = content.len() / 2;

    match fault {
        Fault::Lost => return repository.remove(path).unwrap(),
        Fault::Emptied => content.clear(),
        Fault::Truncated => content.truncate(middle),
        Fault::Flipped => content[middle] ^= 1,
    }

    repository.put(path, content.into()).unwrap();
}

/// The pack with the files of the first backup.
fn largest(repository: &Memory) -> String {
    let files = repository.files().into_iter();
    files.max_by_key(|(_, content)| content.len()).unwrap().0
}

/// The backups after the loss of a pack succeeded, and none of them could be restored.
#[test]
fn a_backup_after_damage_to_any_file_can_be_restored() {
    let (site, ..) = with_two_backups();
    let files = site.repository.files();

    // A new key file takes half a second.
    for path in files.keys().filter(|path| !path.starts_with("keys")) {
        for fault in [Fault::Lost, Fault::Emptied, Fault::Truncated, Fault::Flipped] {
            *site.repository.files.lock().unwrap() = files.clone();
            damage(&site.repository, path, fault);

            // Only a verification reads a pack that has the right size.
            let suspects = match fault {
                Fault::Flipped => vec![path.as_str()],
                _ => Vec::new(),
            };

            repair(&site.repository, &suspects);
            let (snapshot, expected) = site.back_up();
            let restored = site.restore(&snapshot);
            assert_eq!(restored.ok(), Some(expected), "{path} {fault:?}");
        }
    }
}

#[test]
fn an_intact_repository_is_not_changed_and_no_pack_is_read() {
    let (site, ..) = with_two_backups();
    let before = site.repository.files();

    site.repository.on_call(|operation, path| {
        if operation == "list" || (operation == "read" && !path.starts_with("data/")) {
            Ok(())
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    });

    assert!(repair(&site.repository, &[]).is_empty());
    assert_eq!(site.repository.files(), before);
}

#[test]
fn a_verification_names_the_backups_that_lack_data_until_the_pack_is_back() {
    let (site, first, second) = with_two_backups();
    let pack = largest(&site.repository);
    let content = site.repository.files()[&pack].clone();
    damage(&site.repository, &pack, Fault::Lost);

    let warnings = repair(&site.repository, &[]);
    assert!(warnings[0].contains(&pack), "{warnings:?}");
    site.back_up();

    // The volume still has all files of the second backup.
    let reason = verify(&site).unwrap_err().to_string();
    assert!(reason.contains("1 of 3 backups"), "{reason}");
    assert!(reason.contains(&first[..8]), "{reason}");
    site.restore(&second).unwrap();

    site.repository.put(&pack, content).unwrap();
    repair(&site.repository, &[]);
    verify(&site).unwrap();
    site.restic(&["check", "--read-data"]);
}

#[test]
fn the_intact_blobs_of_a_damaged_pack_are_kept() {
    let (site, first, _) = with_two_backups();
    let pack = largest(&site.repository);

    // Only the header at its end is cut off.
    let content = site.repository.files()[&pack].clone();
    let cut = content.slice(..content.len() - 10);
    site.repository.put(&pack, cut).unwrap();
    repair(&site.repository, &[]);

    site.restore(&first).unwrap();
    verify(&site).unwrap();
}

#[test]
fn a_restore_needs_no_index_and_a_repair_builds_it_again() {
    let (site, _, second) = with_two_backups();
    let files = site.repository.files();

    for path in files.keys().filter(|path| path.starts_with("index")) {
        for fault in [Fault::Lost, Fault::Truncated] {
            *site.repository.files.lock().unwrap() = files.clone();
            damage(&site.repository, path, fault);
            assert_eq!(site.restore(&second).unwrap(), describe(&site.files));

            assert!(repair(&site.repository, &[]).is_empty());
            verify(&site).unwrap();
        }
    }
}

#[test]
fn a_damaged_key_file_is_replaced() {
    let (site, ..) = with_two_backups();
    let files = site.repository.files();
    let key = files.keys().find(|path| path.starts_with("keys")).unwrap();
    damage(&site.repository, key, Fault::Truncated);

    repair(&site.repository, &[]);

    verify(&site).unwrap();
}

#[test]
fn the_cache_of_a_server_hides_no_truncated_file() {
    let (site, ..) = with_two_backups();
    let directory = site.empty_directory();
    let cached = crate::cache::CachedStorage::new(site.repository.clone(), directory, Box::new(|_| true));
    let (path, _) = cached.list("index").unwrap().remove(0);
    cached.read(&path, None).unwrap();

    damage(&site.repository, &path, Fault::Truncated);
    cached.list("index").unwrap();

    assert_eq!(cached.read(&path, None).unwrap(), site.repository.files()[&path]);
}
