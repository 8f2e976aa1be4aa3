//! The errors of volumes with a storage driver.

use ::controller_runtime::failure;

use super::SecretRefError;
use crate::plugins::registry::PluginCallError;

/// The reason why a volume of a storage driver cannot be mounted, enlarged or released.
#[derive(Debug, thiserror::Error)]
pub enum CsiError {
    #[error("driver name {driver} not found in the list of registered CSI drivers")]
    NotRegistered { driver: String },
    #[error("{}", failure::message(.0))]
    ReadDriver(Box<kube::Error>),
    #[error("volume mode {mode:?} not supported by driver {driver} (only supports {supported:?})")]
    UnsupportedMode {
        mode: &'static str,
        driver: String,
        supported: Vec<String>,
    },
    #[error("{field}: {error}")]
    Secret {
        field: &'static str,
        error: SecretRefError,
    },
    #[error("{}", failure::message(.0))]
    Token(Box<kube::Error>),
    #[error("the volume is not attached to the node yet; see the VolumeAttachment {attachment}")]
    NotAttached { attachment: String },
    #[error("Node has reached its volume attachment limit; see the VolumeAttachment {attachment}")]
    AttachLimit { attachment: String },
    #[error(transparent)]
    Call(PluginCallError),
    #[error("cannot change the group of the volume: {0}")]
    ChangeGroup(std::io::Error),
    #[error(transparent)]
    Expand(PluginCallError),
    #[error("cannot report the volumes in use: {}", failure::message(.0))]
    ReportInUse(Box<kube::Error>),
}
