//! Reads all files of a repository, for `kontiki backup verify`.

use std::io::{self, ErrorKind};

use api_objects::ids::VolumeName;
use aws_lc_rs::digest::{SHA256, digest};
use command::failure::{Failure, FailureCode};
use kontiki_backup::images::hexadecimal;
use kontiki_backup::tree::BackupFolder;
use serde::Serialize;
use volume_data::jobs::{DataSubset, RepositoryTask};

use super::password::RepositoryPassword;
use super::repository::{SNAPSHOTS, VolumeRepository};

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
            Some(password) => match self
                .with_tree(|tree| damage(tree, &["keys"], DataSubset::ALL))
                .await?
            {
                None => match self.execute(password, RepositoryTask::Verify(share)).await {
                    // A destination that does not answer is not damaged.
                    Err(failure) if failure.code() != FailureCode::Damaged as u8 => return Err(failure),
                    verified => verified.err().map(|failure| failure.summary()),
                },
                of_keys => of_keys,
            },
            None => {
                self.with_tree(move |tree| damage(tree, &["keys", SNAPSHOTS, "index", "data"], share))
                    .await?
            }
        };

        match damage {
            None => Ok(VerifiedRepository { volume: self.volume.clone(), backups, is_decrypted: password.is_some() }),
            Some(why) => Err(Failure::new(FailureCode::Damaged, format!("the backups of the volume {} are not whole", self.volume))
                .why(why)
                .fix(format!("use another copy; later backups may need the same files, so move {} away, and the next backup is a full one", self.path().display()))),
        }
    }
}

/// The first file whose name is not its checksum, or what restic needs to open the backups.
fn damage(tree: &BackupFolder, folders: &[&str], share: DataSubset) -> io::Result<Option<String>> {
    for folder in folders {
        for file in tree.list(folder)? {
            let name = file.path.rsplit('/').next().unwrap_or_default();
            let is_id = name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit());

            let is_due =
                is_id && u32::from_str_radix(&name[..8], 16).is_ok_and(|id| id % share.of == share.number);

            // A server may have removed it meanwhile.
            let content = if is_due { read(tree, &file.path)? } else { None };

            if content.is_some_and(|content| hexadecimal(digest(&SHA256, &content).as_ref()) != name) {
                return Ok(Some(format!("{} has a wrong checksum", file.path)));
            }
        }
    }

    let opens =
        tree.list(SNAPSHOTS)?.is_empty() || read(tree, "config")?.is_some() && !tree.list("keys")?.is_empty();

    Ok((!opens).then(|| "the file config or the key is missing".to_owned()))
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
            .repository(&VolumeName::new("pvc-a"))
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
    }
}
