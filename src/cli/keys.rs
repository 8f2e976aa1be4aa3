//! The file with the keys and settings of a cluster, which opens its backups.
//!
//! A file never gets outdated by a rotation. A backup carries the later encryption keys, and its objects have the later signing keys
//! and join token, which a restored server takes over.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use access::seal::Keyring;
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use command::private_file::write_private;
use kontiki_backup::keys::{BackupKey, BackupKeyring};
use kontiki_backup::passwords::{self, DataPasswords, LaterPassword};
use kontiki_backup::request::open;
use kontiki_backup::restore::BackupKeys;
use kontiki_cluster::config::cluster::{self, ClusterSettings};
use kontiki_cluster::keys::file::KeyFile;
use kontiki_volumes::backups::RepositoryPassword;
use raft_store::View;

const KEY_FILE: &str = kontiki_cluster::keys::file::NAME;

/// The authority of the peers is not among them, so that servers of the old cluster cannot talk to a restored one.
const FILES: [&str; 6] = [
    KEY_FILE,
    "pki/ca.crt",
    "pki/ca.key",
    "pki/service-account.key",
    "join-token",
    cluster::FILE,
];

/// The generations of the authority and of the key that signs tokens, which a cluster has from its first rotation on.
const SUCCESSION: &str = "pki/succession.json";

/// The password of the backups of volumes, for restic. Kontiki also finds it in the backups of the objects.
const VOLUME_PASSWORD: &str = "volumePassword";
/// Followed by the id of a backup key: the password of the repositories whose names end with that id.
const LATER_PASSWORD: &str = "volumePassword.";

/// Present if the cluster encrypted its backups at the time of the export.
const ENCRYPTS_BACKUPS: &str = "encryptsBackups";

/// The passwords that restic needs after a replacement of the backup key. Kontiki derives them from the keys, so an export succeeds
/// while a KMS is down.
fn later_passwords(key_file: &str) -> Vec<LaterPassword> {
    match KeyFile::unlock(key_file, None) {
        Ok(file) => passwords::later(&file.keyring),
        Err(failure) => {
            tracing::warn!(
                failure = failure.summary(),
                "cannot export all passwords that restic may need for the volumes"
            );
            Vec::new()
        }
    }
}

/// The first start of a server generates the key that signs tokens after the others, while it already answers.
fn await_token_key(dir: &Path) {
    const POLLS_MAX: usize = 300;
    const POLL_EVERY: std::time::Duration = std::time::Duration::from_millis(100);

    for _ in 0..POLLS_MAX {
        if !dir.join("pki/ca.key").exists() || dir.join("pki/service-account.key").exists() {
            return;
        }

        std::thread::sleep(POLL_EVERY);
    }
}

/// The file of `kontiki backup export-keys`.
pub(super) struct ExportedKeys {
    /// The contents of [`FILES`] by name.
    files: BTreeMap<String, String>,
    /// Unlocking may need a KMS provider, so it waits for the first use.
    unlocked: OnceCell<(KeyFile, Arc<BackupKeyring>)>,
}

impl ExportedKeys {
    /// Copies the keys from the directory of a server into a file. The cluster is asked for the `password`, and whether it
    /// `encrypts_backups`, once they are read. An existing file is replaced only if it loses nothing.
    pub(super) fn export(
        dir: &Path,
        to: &Path,
        password: impl FnOnce() -> Option<RepositoryPassword>,
        encrypts_backups: impl FnOnce() -> bool,
    ) -> Result<(), Failure> {
        await_token_key(dir);
        let mut files = BTreeMap::new();

        for name in FILES.into_iter().filter(|name| *name != cluster::FILE) {
            let read = std::fs::read_to_string(dir.join(name))
                .step(&format!("cannot read {}", dir.join(name).display()));

            files.insert(
                name,
                read.map_err(|failure| {
                    failure.fix("run the command with sudo on a server, or set --data-dir")
                })?,
            );
        }

        files.insert(
            cluster::FILE,
            json_tree::json!(ClusterSettings::read(dir)?.unwrap_or_default()).to_string(),
        );

        match std::fs::read_to_string(dir.join(SUCCESSION)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            read => drop(files.insert(SUCCESSION, read.step(&format!("cannot read {SUCCESSION}"))?)),
        }

        let existing = Self::read(to).ok();
        let password = password().or_else(|| existing.as_ref()?.volume_password());
        files.extend(password.map(|password| (VOLUME_PASSWORD, password.all().first.clone())));

        let mut files: BTreeMap<String, String> = files
            .into_iter()
            .map(|(name, content)| (name.to_owned(), content))
            .collect();

        for later in later_passwords(&files[KEY_FILE]) {
            files.insert(format!("{LATER_PASSWORD}{}", later.key_id), later.text);
        }

        if existing.as_ref().is_some_and(Self::expects_encryption) || encrypts_backups() {
            files.insert(ENCRYPTS_BACKUPS.to_owned(), true.to_string());
        }

        let text = format!("{:#}\n", json_tree::json!(files));

        let is_kept = |old: Self| {
            old.files
                .iter()
                .all(|(name, content)| files.get(&**name) == Some(content))
        };

        if to.exists() && !existing.is_some_and(is_kept) {
            return Err(
                Failure::new(FailureCode::Conflict, format!("{} exists", to.display()))
                    .why("other backups may need its keys")
                    .fix("choose another file"),
            );
        }

        write_private(to, &text)
    }

    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let invalid = |why: String| {
            Failure::new(
                FailureCode::Usage,
                format!("cannot use the keys in {}", path.display()),
            )
            .why(why)
            .fix("pass the file that `kontiki backup export-keys` wrote")
        };

        let text = access::text_file::read(path).map_err(|error| invalid(with_causes(&error)))?;

        let files: BTreeMap<String, String> =
            serde_json::from_str(&text).map_err(|error| invalid(error.to_string()))?;

        FILES
            .iter()
            .find(|name| !files.contains_key(**name))
            .map_or(Ok(()), |name| Err(invalid(format!("{name} is missing"))))?;

        Ok(Self {
            files,
            unlocked: OnceCell::new(),
        })
    }

    pub(super) fn volume_password(&self) -> Option<RepositoryPassword> {
        let later = |(name, text): (&String, &String)| {
            Some(LaterPassword {
                key_id: name.strip_prefix(LATER_PASSWORD)?.to_owned(),
                text: text.clone(),
            })
        };

        // They only read, so their order does not matter.
        Some(RepositoryPassword::new(DataPasswords {
            first: self.files.get(VOLUME_PASSWORD)?.clone(),
            later: self.files.iter().filter_map(later).collect(),
        }))
    }

    /// Whether the cluster had stopped writing backups of format 1 at the time of the export.
    pub(super) fn expects_encryption(&self) -> bool {
        self.files.contains_key(ENCRYPTS_BACKUPS)
    }

    /// The ranges and the domain of the cluster.
    pub(super) fn cluster(&self) -> Result<ClusterSettings, Failure> {
        serde_json::from_str(&self.files[cluster::FILE])
            .step(&format!("cannot use {} of the keys", cluster::FILE))
    }

    /// The encryption keys of the file, and of the backups that were read with it.
    pub(super) fn keyring(&self) -> Result<Keyring, Failure> {
        Ok(self.unlocked()?.1.all())
    }

    pub(super) fn for_backups(&self) -> Result<Arc<BackupKeyring>, Failure> {
        Ok(self.unlocked()?.1.clone())
    }

    /// The key that encrypted new backups at the time of the export.
    pub(super) fn backup_key(&self) -> Result<BackupKey, Failure> {
        Ok(BackupKey::of(&self.unlocked()?.0.keyring))
    }

    /// What a running server needs to read the backups of this cluster.
    pub(super) fn for_server(&self) -> Result<BackupKeys, Failure> {
        Ok(BackupKeys {
            keyring: self.keyring()?.to_text(),
            authority: self.files["pki/ca.crt"].clone(),
            volume_password: self.files.get(VOLUME_PASSWORD).cloned(),
        })
    }

    /// Checks that all objects of a state can be decoded.
    pub(super) fn check(&self, view: &View) -> Result<(), Failure> {
        self.for_backups()?.collect_from(view);
        let keyring = Some(self.keyring()?);

        let Some(entry) = view
            .entries()
            .find(|entry| open(&entry.object, keyring.as_ref()).is_none())
        else {
            return Ok(());
        };

        Err(Failure::new(
            FailureCode::Conflict,
            format!("these keys do not decrypt {}", entry.object.key),
        )
        .fix("pass the newest file of `kontiki backup export-keys` of the cluster that the data belongs to"))
    }

    pub(super) fn install(&self, dir: &Path) -> Result<(), Failure> {
        let rotated = self.files.contains_key(SUCCESSION).then_some(SUCCESSION);

        for name in rotated.into_iter().chain(FILES).filter(|name| *name != KEY_FILE) {
            write_private(&dir.join(name), &self.files[name])?;
        }

        let completed = KeyFile {
            kms: self.unlocked()?.0.kms.clone(),
            keyring: self.keyring()?,
        };

        write_private(&dir.join(KEY_FILE), &completed.text()?)
    }

    fn unlocked(&self) -> Result<&(KeyFile, Arc<BackupKeyring>), Failure> {
        if let Some(unlocked) = self.unlocked.get() {
            return Ok(unlocked);
        }

        let file = KeyFile::unlock(&self.files[KEY_FILE], None)?;
        let for_backups = Arc::new(BackupKeyring::new(&file.keyring));
        Ok(self.unlocked.get_or_init(|| (file, for_backups)))
    }
}
