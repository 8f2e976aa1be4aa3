//! Finds the files of backups of objects that a destination has lost or truncated, by their names and sizes. All functions block.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use command::failure::{Failure, FailureCode};

use crate::bucket::Bucket;
use crate::files;
use crate::folder::{Backup, failed};
use crate::parts::ArchiveParts;
use crate::tree::BackupFolder;

/// Whether a backup has its description, its whole snapshot, and at least the first `archive_bytes` of its archive.
pub(crate) fn has_files(backup: &Backup, archive_bytes: u64) -> io::Result<bool> {
    let check = || {
        let mut description = Vec::new();
        files::open(&backup.path)?.read_to_end(&mut description)?;

        io::Result::Ok(
            serde_json::from_slice::<Backup>(&description).is_ok()
                && files::size(&backup.path.with_extension("snapshot"))? == backup.bytes
                && readable_archive_bytes(&backup.archive())? >= archive_bytes,
        )
    };

    match check() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        checked => checked,
    }
}

/// Fails if a directory has the remains of a backup that is later than all the `listed` ones. A restore does not see that backup,
/// and would take an earlier state for the latest one.
pub(super) fn check_no_later_remains(dir: &Path, listed: &[Backup]) -> Result<(), Failure> {
    let names = || {
        let mut paths = files::list(dir)?;
        let folders = BackupFolder(dir.to_owned()).folders()?;
        paths.extend(folders.iter().map(|name| dir.join(name)));
        io::Result::Ok(paths)
    };

    // A snapshot alone may be that of a backup that is being written.
    let remains: BTreeSet<String> = names()
        .map_err(|error| failed(dir, &error))?
        .iter()
        .filter(|path| {
            path.extension()
                .is_some_and(|end| end == "json" || end == "archive")
        })
        .filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()))
        .filter(|name| is_name_of_backup(name))
        .collect();

    // The names begin with the time.
    let newest = listed.iter().map(|backup| &backup.name).max();

    match remains.last() {
        Some(name) if Some(name) > newest => Err(Failure::new(
            FailureCode::Damaged,
            format!("the latest backup in {} cannot be restored", dir.display()),
        )
        .why(format!("{name}.json or {name}.snapshot is missing or damaged"))
        .fix("put the file back from another copy, or write a new backup with `kontiki backup create`")),
        _ => Ok(()),
    }
}

/// The directory is a user's, so only the exact form `DATE-TIME-MILLISECOND-SERVER` counts.
fn is_name_of_backup(name: &str) -> bool {
    let lengths = name.split('-').map(str::len).take(3);

    lengths.eq([8, 6, 3]) && name.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit())
}

/// The length of an archive that a server writes, up to its first missing part.
fn readable_archive_bytes(path: &Path) -> io::Result<u64> {
    let Some((bucket, prefix)) = Bucket::of(path)? else {
        return files::size(path);
    };

    Ok(ArchiveParts::listed(&bucket.sizes(&prefix)?).end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_remains_of_a_later_backup_count() {
        let listed = [Backup {
            name: "20260102-000000-000-1".to_owned(),
            ..Backup::default()
        }];

        for (file, is_reported) in [
            ("20260102-000000-000-1.json", false),
            ("20260101-000000-000-1.json", false),
            ("20260103-000000-000-1.snapshot", false),
            ("keys.json", false),
            ("20260103-000000-000-1.json", true),
            ("20260103-000000-000-1.archive/0000000000000000", true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            BackupFolder(dir.path().to_owned()).put(file, b"x").unwrap();

            let checked = check_no_later_remains(dir.path(), &listed);

            assert_eq!(checked.is_err(), is_reported, "{file}");
        }
    }
}
