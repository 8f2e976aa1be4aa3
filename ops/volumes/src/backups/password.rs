//! The password that opens the repositories of a cluster, and the backups of its pushed images. It is in a Secret, which is
//! created once and never changed. Each replacement of the backup key adds a later one, which gets repositories of its own.
//!
//! The key of each repository is derived from the password, so a new password would open no existing backup. If the Secret is
//! missing although a volume has backups, this module fails instead of creating another one.

use access::seal::Keyring;
use api_objects::volume_backups::{SECRET, VolumeBackupStatus};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext as _};
use controller_runtime::{Client, ObjectPath, ResourceType, failure};
use json_tree::{Value, json};
use kontiki_backup::digits::hexadecimal;
use kontiki_backup::passwords::{self, DataPasswords};

use crate::inventory::{DecryptingView, PERSISTENT_VOLUMES};

const SECRETS: ResourceType = ResourceType::namespaced("", "v1", "secrets", "Secret");
const NAMESPACE: &str = "kube-system";

/// The passwords from which the key of each repository is derived. The stock restic opens a repository with one of them.
#[derive(Clone)]
pub struct RepositoryPassword(DataPasswords);

impl RepositoryPassword {
    /// The passwords from the file of the keys, or from a restore.
    pub fn new(passwords: DataPasswords) -> Self {
        Self(passwords)
    }

    /// The passwords of a state whose keys decrypt its Secret.
    pub fn in_state(state: &DecryptingView) -> Option<Self> {
        Self::of(&state.object("secrets", NAMESPACE, SECRET)?, state.keyring())
    }

    /// The passwords of a running cluster, if it has one. The later ones need its keys.
    pub async fn read(client: &Client, keyring: Option<&Keyring>) -> Result<Option<Self>, Failure> {
        match client.get::<Value>(&SECRETS, NAMESPACE, SECRET).await {
            Err(error) if failure::is_not_found(&error) => Ok(None),
            read => {
                let secret = read.step(&format!("cannot read the Secret {NAMESPACE}/{SECRET}"))?;
                Self::of(&secret, keyring).map(Some).ok_or_else(Self::missing)
            }
        }
    }

    /// As [`Self::read`]. The Secret is created unless a volume already has backups, which a new one would not open.
    pub async fn establish(client: &Client, keyring: Option<&Keyring>) -> Result<Self, Failure> {
        if let Some(password) = Self::read(client, keyring).await? {
            return Ok(password);
        }

        let volumes = client
            .list::<Value>(&PERSISTENT_VOLUMES, "", &[])
            .await
            .step("cannot list the volumes")?;

        if volumes
            .items
            .iter()
            .all(|volume| VolumeBackupStatus::of(volume).last.is_none())
        {
            let mut random = [0; 32];
            aws_lc_rs::rand::fill(&mut random).step("cannot generate a password")?;
            let data = json!({"password": STANDARD.encode(hexadecimal(&random))});
            let secret = json!({"metadata": {"name": SECRET}, "immutable": true, "data": data});

            match client
                .create(&SECRETS, ObjectPath::collection_in(NAMESPACE), &secret)
                .await
            {
                Err(error) if failure::is_already_exists(&error) => {}
                created => drop(created.step(&format!("cannot create the Secret {NAMESPACE}/{SECRET}"))?),
            }
        }

        Self::read(client, keyring).await?.ok_or_else(Self::missing)
    }

    /// The passwords in plain text.
    pub fn all(&self) -> &DataPasswords {
        &self.0
    }

    /// The first password, or the later one of a backup key.
    pub(super) fn find(&self, key_id: Option<&str>) -> Option<&str> {
        let Some(key_id) = key_id else {
            return Some(&self.0.first);
        };

        let later = self.0.later.iter().find(|password| password.key_id == key_id)?;
        Some(&later.text)
    }

    /// The failure for existing backups.
    pub(super) fn missing() -> Failure {
        Failure::new(FailureCode::Conflict, "the password of the backups of volumes is missing")
            .why(format!("there are backups, and no Secret {NAMESPACE}/{SECRET} with the key password"))
            .fix(format!(
                "take volumePassword from the file of `kontiki backup export-keys`, and run: kubectl -n {NAMESPACE} create secret generic {SECRET} --from-literal password=PASSWORD"
            ))
    }

    fn of(secret: &Value, keyring: Option<&Keyring>) -> Option<Self> {
        Some(Self(DataPasswords::new(passwords::in_secret(secret)?, keyring)))
    }
}
