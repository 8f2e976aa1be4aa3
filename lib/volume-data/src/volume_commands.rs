//! What a server asks of a node, and what both say until it is done.
//!
//! A server opens one stream for each volume command. A node never opens one, so it reaches only the backups that a server
//! offers to it on that stream. The end of the stream cancels the volume command.

use api_objects::datasets::Dataset;
use api_objects::ids::SnapshotId;
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The path of the node's server that takes volume commands.
pub const PATH: &str = "/kontiki/volumes";
/// The value of the header `Upgrade`.
pub const PROTOCOL: &str = "kontiki-volumes.v1";

/// The first message of a stream. Each volume command can be repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum VolumeCommand {
    /// Backs up volumes at one instant. Data frames are requests to their repositories, which are numbered in this order.
    Backup(Vec<BackupSource>),
    /// Fills a new dataset from a backup. Data frames are requests to repository 0.
    Restore {
        /// The dataset to create and fill.
        target: TargetDataset,
        /// The key of this volume's repository, which opens no other one.
        key: RepositoryKey,
        /// The id of the snapshot.
        snapshot: SnapshotId,
    },
    /// Sends the files of a dataset in data frames, for the volume command `Receive` of a node.
    Send {
        /// The data to send, which its volume names.
        place: Dataset,
        /// How the last pass gets a state that does not change.
        stillness: QuiesceMode,
    },
    /// The same for a dataset that no volume names. The node keeps it as before.
    SendKept {
        /// The deleted, retired or stray data to send.
        place: Dataset,
        /// The volume command fails if its last change is another one; `None` for data that was never set aside.
        changed: Option<Timestamp>,
    },
    /// Finds [`VolumeCommandOutcome::last_change`] of the data that a volume names.
    LastChange(Dataset),
    /// Fills a new dataset from the data frames of the volume command `Send`. It is done when all files are on the disk.
    Receive(TargetDataset),
    /// Is done when no pod of the node has the data. The volume is locked before, so that none gets it afterwards.
    AwaitIdle(Dataset),
    /// Keeps a dataset that its volume no longer names like the data of a deleted volume.
    Retire(Dataset),
    /// Removes a dataset that no volume has ever named.
    Discard(Dataset),
}

/// The tag of a snapshot with the size of its volume, in bytes.
pub const SIZE_TAG: &str = "size";

/// A volume of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSource {
    /// The data to back up.
    pub place: Dataset,
    /// The key of this volume's repository, which opens no other one.
    pub key: RepositoryKey,
    /// The tags of the snapshot.
    pub tags: Vec<String>,
}

/// A dataset to create. What an earlier attempt has left is removed, unless the volume names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TargetDataset {
    /// The volume and the id that the new data gets.
    pub place: Dataset,
    /// The size of the volume.
    pub bytes: u64,
    /// The value of `api_objects::datasets::FILE_SYSTEM`; the node chooses if it is `None`.
    pub file_system: Option<String>,
}

/// How the files are kept from changing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum QuiesceMode {
    /// The node pauses the pods for a moment, as for a backup.
    Paused,
    /// The node passes [`ControlMessage::Hold`] on, and the server replies after it has stopped the pods.
    Stopped,
}

/// The master key of one repository, as 64 bytes in base64. It opens no other repository.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryKey(pub String);

/// The content of a control frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ControlMessage {
    /// From the server, once.
    Order(VolumeCommand),
    /// From a worker or node, at least every five seconds, so that silence means a lost connection.
    Progress(CommandProgress),
    /// From the server, at least every five seconds, for the same reason.
    Alive,
    /// From a worker: the files must stop changing now.
    Hold,
    /// The reply to `Hold`.
    Held,
    /// From a worker: the files may change again.
    Release,
    /// The last message of a volume command that has succeeded.
    Done(VolumeCommandOutcome),
    /// The last message of a volume command that has failed, with the reason for the user.
    Failed(String),
    /// The same from a worker of the server that has read a repository, and found that it is not whole.
    Damaged(String),
}

/// How far a volume command has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandProgress {
    /// Bytes of files that are done.
    pub bytes: u64,
    /// Bytes of all files; 0 while they are unknown. For `Send` it is what the target must hold: without holes, and with each
    /// inode once.
    pub total: u64,
}

/// The result of a volume command. Fields that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCommandOutcome {
    /// The snapshots of a backup, in the order of its volumes.
    pub snapshots: Vec<ResticSnapshot>,
    /// How long the pods were paused.
    pub pause_ms: u64,
    /// What the user should know, such as a hook that failed and was allowed to.
    pub warnings: Vec<String>,
    /// No file has changed after this time. `None` if the node cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_change: Option<Timestamp>,
}

/// One backup of one volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResticSnapshot {
    /// The id in the repository.
    pub id: SnapshotId,
    /// The instant that it shows.
    pub time: Timestamp,
    /// The size of its files.
    pub bytes: u64,
    /// Those of [`BackupSource`], sorted.
    pub tags: Vec<String>,
}

impl BackupSource {
    /// Makes the snapshot name at least this size. After a restore of the objects, a volume can be larger than the servers know,
    /// and its data would not fit into a new one of their size.
    pub fn raise_size(&mut self, bytes: u64) {
        let prefix = format!("{SIZE_TAG}=");

        for tag in &mut self.tags {
            let named = tag
                .strip_prefix(&prefix)
                .and_then(|size| size.parse::<u64>().ok());

            if named.is_some_and(|named| named < bytes) {
                *tag = format!("{prefix}{bytes}");
            }
        }
    }
}

impl RepositoryKey {
    /// The key of a volume's repository. The password is random and long, so it needs no slow hash function.
    ///
    /// Existing repositories can be opened only while this function stays as it is.
    pub fn derive(password: &str, volume: &str) -> Self {
        let password = hmac::Key::new(hmac::HMAC_SHA512, password.as_bytes());

        Self(STANDARD.encode(hmac::sign(
            &password,
            format!("kontiki volume repository {volume}").as_bytes(),
        )))
    }

    pub(crate) fn bytes(&self) -> Option<[u8; 64]> {
        STANDARD.decode(&self.0).ok()?.try_into().ok()
    }
}

impl std::fmt::Debug for RepositoryKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("RepositoryKey")
    }
}
