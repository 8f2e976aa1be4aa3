//! Reads all files of a repository, for `kontiki backup verify`.

use std::io::{self, ErrorKind};

use api_objects::ids::VolumeName;
use aws_lc_rs::digest::{SHA256, digest};
use command::failure::{Failure, FailureCode};
use kontiki_backup::digits::hexadecimal;
use kontiki_backup::tree::BackupFolder;
use serde::Serialize;
use volume_data::jobs::{DataSubset, RepositoryTask};

use super::password::RepositoryPassword;
use super::repository::{DAMAGED, SNAPSHOTS, VolumeRepository};

const PACKS: &str = "data";
/// The folders whose files are named by their checksums.
const FOLDERS: [&str; 4] = ["keys", SNAPSHOTS, "index", PACKS];

/// What a verification has found whole.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct VerifiedRepository {
    /// The name of the PersistentVolume.
    pub volume: VolumeName,
    /// The number of its backups.
    pub backups: usize,
    /// Whether the backups were decrypted and have all their data. Otherwise only the files that exist were compared with
    /// their checksums.
    pub is_decrypted: bool,
}

impl VolumeRepository {
    /// Reads a share of the data. Without a password, a missing file is not noticed.
    pub async fn verify(
        &self,
        password: Option<&RepositoryPassword>,
        share: DataSubset,
    ) -> Result<VerifiedRepository, Failure> {
        let backups = self.backup_files().await?.len();

        let damage = match password {
            Some(password) => self.damage_with(password, share).await?,
            None => self.with_tree(move |tree| damage(tree, &FOLDERS, share)).await?,
        };

        let Some(why) = damage else {
            return Ok(VerifiedRepository {
                volume: self.volume.clone(),
                backups,
                is_decrypted: password.is_some(),
            });
        };

        let what = format!("the backups of the volume {} are not whole", self.volume);

        Err(Failure::new(FailureCode::Damaged, what).why(why).fix(format!(
            "put the file back from another copy, if you have one; then run `kontiki backup create` for this place, which uploads \
             again what the volume still has; to give up a backup that stays damaged, remove its file in {}",
            self.path().join(SNAPSHOTS).display()
        )))
    }

    /// Notes the files of a share that have a wrong checksum, so that the next backup replaces them. It would not notice those that
    /// have the right size.
    pub(super) async fn note_damaged_files(&self, share: DataSubset) -> Result<(), Failure> {
        if !self.suspects().await?.is_empty() {
            return Ok(());
        }

        self.with_tree(move |tree| {
            for folder in FOLDERS {
                // Each verification reads all files but the packs.
                let share = if folder == PACKS { share } else { DataSubset::ALL };

                for path in wrong_files(tree, folder, share)? {
                    tree.put(&format!("{DAMAGED}/{path}"), b"")?;
                }
            }

            Ok(())
        })
        .await
    }

    async fn damage_with(
        &self,
        password: &RepositoryPassword,
        share: DataSubset,
    ) -> Result<Option<String>, Failure> {
        let suspects = self.suspects().await?;

        // Known damage counts, whichever share has it.
        let known = self.with_tree(move |tree| {
            for path in suspects {
                if is_wrong(tree, &path)? {
                    return Ok(Some(wrong_checksum(&path)));
                }
            }

            damage(tree, &["keys"], DataSubset::ALL)
        });

        if let Some(why) = known.await? {
            return Ok(Some(why));
        }

        match self.execute(password, RepositoryTask::Verify(share)).await {
            // A destination that does not answer is not damaged.
            Err(failure) if failure.code() != FailureCode::Damaged as u8 => Err(failure),
            verified => Ok(verified.err().map(|failure| failure.summary())),
        }
    }
}

/// The first file whose name is not its checksum, or what restic needs to open the backups.
fn damage(tree: &BackupFolder, folders: &[&str], share: DataSubset) -> io::Result<Option<String>> {
    for folder in folders {
        if let Some(path) = wrong_files(tree, folder, share)?.first() {
            return Ok(Some(wrong_checksum(path)));
        }
    }

    let opens =
        tree.list(SNAPSHOTS)?.is_empty() || read(tree, "config")?.is_some() && !tree.list("keys")?.is_empty();

    Ok((!opens).then(|| "the file config or the key is missing".to_owned()))
}

fn wrong_files(tree: &BackupFolder, folder: &str, share: DataSubset) -> io::Result<Vec<String>> {
    let mut wrong = Vec::new();

    for file in tree.list(folder)? {
        if is_in_share(name_of(&file.path), share) && is_wrong(tree, &file.path)? {
            wrong.push(file.path);
        }
    }

    Ok(wrong)
}

/// As rustic chooses the packs: by the first four bytes of the id, of which the first is the lowest.
fn is_in_share(name: &str, share: DataSubset) -> bool {
    let is_id = name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());

    is_id && u32::from_str_radix(&name[..8], 16).is_ok_and(|id| id.swap_bytes() % share.of == share.number)
}

/// A file that a server has removed meanwhile is not wrong.
fn is_wrong(tree: &BackupFolder, path: &str) -> io::Result<bool> {
    let content = read(tree, path)?;
    Ok(content.is_some_and(|content| hexadecimal(digest(&SHA256, &content).as_ref()) != name_of(path)))
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn wrong_checksum(path: &str) -> String {
    format!("{path} has a wrong checksum")
}

fn read(tree: &BackupFolder, path: &str) -> io::Result<Option<bytes::Bytes>> {
    match tree.read(path, None) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::super::repository::VolumeBackupDestination;
    use super::*;

    #[tokio::test]
    async fn a_changed_file_is_found_without_the_password() {
        let dir = tempfile::tempdir().unwrap();

        let repository = VolumeBackupDestination::new(dir.path())
            .repository(&VolumeName::new("pvc-a"), None)
            .unwrap();

        let tree = BackupFolder(repository.path().to_owned());
        let id = hexadecimal(digest(&SHA256, b"x").as_ref());

        for path in [
            "config".to_owned(),
            format!("keys/{id}"),
            format!("snapshots/{id}"),
            format!("data/2d/{id}"),
        ] {
            tree.put(&path, b"x").unwrap();
        }

        let checked = VerifiedRepository {
            volume: VolumeName::new("pvc-a"),
            backups: 1,
            is_decrypted: false,
        };

        assert_eq!(repository.verify(None, DataSubset::ALL).await.unwrap(), checked);

        let why = async || {
            repository
                .verify(None, DataSubset::ALL)
                .await
                .unwrap_err()
                .summary()
        };

        tree.remove("config").unwrap();
        assert!(why().await.ends_with("the file config or the key is missing"));
        tree.put(&format!("data/2d/{id}"), b"y").unwrap();

        assert!(
            why()
                .await
                .ends_with(&format!("data/2d/{id} has a wrong checksum"))
        );

        repository.note_damaged_files(DataSubset::ALL).await.unwrap();
        assert_eq!(repository.suspects().await.unwrap(), [format!("data/2d/{id}")]);
    }
}
