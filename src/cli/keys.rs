//! The file with the keys and settings of a cluster, which backups do not contain.

use std::collections::BTreeMap;
use std::path::Path;

use access::seal::Keyring;
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use command::private_file::write_private;
use kontiki_backup::request::open;
use kontiki_backup::restore::BackupKeys;
use kontiki_cluster::config::cluster::{self, ClusterSettings};
use kontiki_cluster::keys::file::KeyFile;
use kontiki_volumes::backups::RepositoryPassword;
use raft_store::View;

/// The authority of the peers is not among them, so that servers of the old cluster cannot talk to a restored one.
const FILES: [&str; 6] = [
    "encryption.key",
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

/// The contents of [`FILES`] by name.
pub(super) struct ExportedKeys(BTreeMap<String, String>);

impl ExportedKeys {
    /// Copies the keys from the directory of a server into a file. `password` is called once they are read. An existing file is
    /// replaced only if it loses nothing.
    pub(super) fn export(
        dir: &Path,
        to: &Path,
        password: impl FnOnce() -> Option<RepositoryPassword>,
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
        files.extend(password.map(|password| (VOLUME_PASSWORD, password.text().to_owned())));
        let text = format!("{:#}\n", json_tree::json!(files));

        let is_kept = |Self(old): Self| {
            old.iter()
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

        Ok(Self(files))
    }

    pub(super) fn volume_password(&self) -> Option<RepositoryPassword> {
        self.0
            .get(VOLUME_PASSWORD)
            .map(|text| RepositoryPassword::new(text))
    }

    /// The ranges and the domain of the cluster.
    pub(super) fn cluster(&self) -> Result<ClusterSettings, Failure> {
        serde_json::from_str(&self.0[cluster::FILE])
            .step(&format!("cannot use {} of the keys", cluster::FILE))
    }

    pub(super) fn keyring(&self) -> Result<Keyring, Failure> {
        Ok(KeyFile::unlock(&self.0[FILES[0]], None)?.keyring)
    }

    /// What a running server needs to read the backups of this cluster.
    pub(super) fn for_server(&self) -> Result<BackupKeys, Failure> {
        Ok(BackupKeys {
            keyring: self.keyring()?.to_text(),
            authority: self.0["pki/ca.crt"].clone(),
            volume_password: self.0.get(VOLUME_PASSWORD).cloned(),
        })
    }

    /// Checks that all objects of a state can be decoded.
    pub(super) fn check(&self, view: &View) -> Result<(), Failure> {
        let keyring = Some(self.keyring()?);

        let Some(entry) = view
            .entries()
            .find(|entry| open(&entry.object, keyring.as_ref()).is_none())
        else {
            return Ok(());
        };

        Err(Failure::new(FailureCode::Conflict, format!("these keys do not decrypt {}", entry.object.key))
            .fix("pass the keys of the cluster that the data belongs to, exported after its last `kontiki secrets rotate-key`"))
    }

    pub(super) fn install(&self, dir: &Path) -> Result<(), Failure> {
        let rotated = self.0.contains_key(SUCCESSION).then_some(SUCCESSION);

        rotated
            .into_iter()
            .chain(FILES)
            .try_for_each(|name| write_private(&dir.join(name), &self.0[name]))
    }
}
