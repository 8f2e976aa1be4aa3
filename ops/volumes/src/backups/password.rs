//! The password that opens all repositories of a cluster, and the backups of its pushed images. It is in a Secret, which is
//! created once and never changed.
//!
//! The key of each repository is derived from the password, so a new password would open no existing backup. If the Secret is
//! missing although a volume has backups, this module fails instead of creating another one.

use api_objects::ids::VolumeName;
use api_objects::volume_backups::{SECRET, VolumeBackupStatus};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext as _};
use controller_runtime::{Client, ObjectPath, ResourceType, failure};
use json_tree::{Value, json};
use kontiki_backup::digits::hexadecimal;
use kontiki_backup::images;
use volume_data::volume_commands::RepositoryKey;

use crate::inventory::{DecryptingView, PERSISTENT_VOLUMES};

const SECRETS: ResourceType = ResourceType::namespaced("", "v1", "secrets", "Secret");
const NAMESPACE: &str = "kube-system";

/// The password from which the key of each repository is derived. The stock restic opens every repository with it.
#[derive(Clone)]
pub struct RepositoryPassword(String);

impl RepositoryPassword {
    /// A password from the file of the keys.
    pub fn new(text: &str) -> Self {
        Self(text.to_owned())
    }

    /// The password in a state whose keys decrypt its Secret.
    pub fn in_state(state: &DecryptingView) -> Option<Self> {
        Self::of(&state.object("secrets", NAMESPACE, SECRET)?)
    }

    /// The password of a running cluster, if it has one.
    pub async fn read(client: &Client) -> Result<Option<Self>, Failure> {
        match client.get::<Value>(&SECRETS, NAMESPACE, SECRET).await {
            Err(error) if failure::is_not_found(&error) => Ok(None),
            read => {
                let secret = read.step(&format!("cannot read the Secret {NAMESPACE}/{SECRET}"))?;
                Self::of(&secret).map(Some).ok_or_else(Self::missing)
            }
        }
    }

    /// The password of a running cluster. It is created unless a volume already has backups, which a new one would not open.
    pub async fn establish(client: &Client) -> Result<Self, Failure> {
        if let Some(password) = Self::read(client).await? {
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

        Self::read(client).await?.ok_or_else(Self::missing)
    }

    /// The password in plain text, with which restic opens the repository of every volume.
    pub fn text(&self) -> &str {
        &self.0
    }

    /// Derives the key that opens only the repository of this volume. A node gets this key instead of the password.
    pub(super) fn key(&self, volume: &VolumeName) -> RepositoryKey {
        RepositoryKey::derive(&self.0, volume)
    }

    /// The failure for existing backups.
    pub(super) fn missing() -> Failure {
        Failure::new(FailureCode::Conflict, "the password of the backups of volumes is missing")
            .why(format!("there are backups, and no Secret {NAMESPACE}/{SECRET} with the key password"))
            .fix(format!(
                "take volumePassword from the file of `kontiki backup export-keys`, and run: kubectl -n {NAMESPACE} create secret generic {SECRET} --from-literal password=PASSWORD"
            ))
    }

    fn of(secret: &Value) -> Option<Self> {
        images::password(secret).map(Self)
    }
}
