//! The request and the response of `POST /kontiki/v1/restore`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use access::seal::Keyring;
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use restore_plan::{NamedBackup, RestoreReportRow};
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};

use super::error::RestoreError;
use crate::moment::RestoreTarget;
use crate::selection::{KeptAccess, RestoreEffect, RestoreSelection, RestoredClaim};

/// Length limit of an id, which becomes a part of the names of ConfigMaps.
const ID_LENGTH_MAX: usize = 32;

/// Restores a namespace or one object while the cluster runs. Unknown fields are refused, because a server that ignored
/// a misspelled `object` would restore the whole namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ServerRestoreRequest {
    /// The id for `kontiki volume wait`. The client chooses it, so that it knows the id also if the response is lost.
    pub id: String,
    /// The namespace that is restored, or that of the object.
    pub namespace: String,
    /// The resource and the name of a single object; `None` selects the whole namespace.
    #[serde(default)]
    pub object: Option<(String, String)>,
    /// Selects the earlier state.
    pub at: RestoreTarget,
    /// The directory or URL of the backups, or the description of one; by default where the server writes its own.
    #[serde(default)]
    pub from: Option<PathBuf>,
    /// Whether the data in the volumes is restored too.
    #[serde(default)]
    pub volumes: bool,
    /// The new claim that gets the data of the named one. No other object is written.
    #[serde(default)]
    pub into: Option<String>,
    /// Whether the effects are only reported.
    #[serde(default)]
    pub dry_run: bool,
    /// Select and open the backups of another cluster.
    #[serde(default)]
    pub keys: Option<BackupKeys>,
}

/// The parts of the file from `kontiki backup export-keys` that a running server needs. The keys that sign are not among them.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupKeys {
    /// The encryption keys, as [`Keyring::to_text`] writes them.
    pub keyring: String,
    /// The certificate of the cluster's CA in PEM. It identifies a state that has no encrypted object.
    pub authority: String,
    /// The password of the backups of volumes, for a state that is older than its Secret.
    pub volume_password: Option<String>,
}

/// The objects are restored, and the operations on the volumes exist.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerRestoreResponse {
    /// What has happened to the objects.
    pub objects: RestoreReport,
    /// What is under way for the volumes.
    pub data: RequestedData,
}

/// What a restore has written, or what a dry run would write.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreReport {
    /// The revision of the state from which the objects were taken.
    pub revision: u64,
    /// When the restored state was recorded.
    pub time: Timestamp,
    /// The revision that it was compared with.
    pub previous_revision: u64,
    /// The objects that differ, by `RESOURCE/NAME`.
    pub objects: BTreeMap<String, RestoreEffect>,
    /// What the user has to know about the result, such as data that a backup does not contain.
    pub warnings: Vec<String>,
    /// The objects that control access, and are not restored for that reason.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_access: Vec<KeptAccess>,
    /// The restored claims of built-in volumes.
    #[serde(default)]
    pub claims: Vec<RestoredClaim>,
    /// Set if the request names one backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedBackup>,
    /// The revision whose restore undoes this one. It is `previous_revision`, unless deleted claims or the whole selection have
    /// come back. Then only their data can be taken back, and it is the revision after their return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_revision: Option<u64>,
    /// Whether the name of a pushed image gets an earlier image.
    #[serde(default)]
    pub replaces_image: bool,
    /// Whether the restored revision undoes an earlier restore of data.
    #[serde(default)]
    pub is_undo: bool,
    /// The parts that need no operation on volumes.
    #[serde(default)]
    pub plan: Vec<RestoreReportRow>,
}

/// The part of a restore that concerns the data in volumes.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RequestedData {
    /// The ids of the operations.
    pub operations: Vec<String>,
    /// Lines about the claims that are enlarged, or that need no operation.
    pub notes: Vec<String>,
    /// The names of the claims that stay untouched, because they have no built-in volume.
    pub untouched: Vec<String>,
    /// The uid of the claim that was created for [`ServerRestoreRequest::into`].
    pub new_claim: Option<String>,
}

/// A request on its way from the endpoint to the task that executes it. That task goes on if the receivers are gone.
pub struct PendingRestore {
    /// What the client has sent.
    pub request: ServerRestoreRequest,
    /// The encryption keys of this server, as its file has them now.
    pub keyring: Keyring,
    /// Gets the line that says how far the download is.
    pub progress: watch::Sender<String>,
    /// Gets the result.
    pub response: oneshot::Sender<Result<ServerRestoreResponse, RestoreError>>,
}

impl ServerRestoreRequest {
    /// Refuses fields that do not fit together.
    pub fn check(&self) -> Result<(), Failure> {
        let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();

        if !(1..=ID_LENGTH_MAX).contains(&self.id.len()) || !self.id.bytes().all(is_plain) {
            return Err(
                Failure::new(FailureCode::Usage, "the id of the restore is invalid")
                    .fix(format!("use 1 to {ID_LENGTH_MAX} lowercase letters and digits")),
            );
        }

        let resource = self.object.as_ref().map(|(resource, _)| resource.as_str());

        if self.volumes && resource.is_some_and(|resource| resource != "persistentvolumeclaims") {
            return Err(Failure::new(
                FailureCode::Usage,
                "--volumes restores a claim, a namespace or a cluster",
            )
            .fix("name the claim as pvc/NAME, or only its namespace"));
        }

        if self.into.is_some() && (!self.volumes || resource.is_none()) {
            return Err(Failure::new(
                FailureCode::Usage,
                "--into needs --volumes and a claim",
            ));
        }

        Ok(())
    }

    /// The objects that the request is about.
    pub fn selection(&self) -> RestoreSelection {
        RestoreSelection {
            namespace: self.namespace.clone(),
            object: self.object.clone(),
            with_data: self.volumes,
        }
    }

    /// Whether the objects are written, and not only compared.
    pub fn writes_objects(&self) -> bool {
        !self.dry_run && self.into.is_none()
    }

    /// The request as JSON for a log. It says only whether there are keys.
    pub fn for_log(&self) -> String {
        let mut shown = json_tree::json!(Self {
            keys: None,
            ..self.clone()
        });

        shown["keys"] = self.keys.is_some().into();
        shown.to_string()
    }
}

impl fmt::Debug for BackupKeys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("BackupKeys").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the refusal of a request for the namespace `shop` with further fields.
    #[track_caller]
    fn check(fields: &str, expected: &str) {
        let text = format!(r#"{{"namespace": "shop", "at": "latest", {fields}}}"#);

        let refusal = match serde_json::from_str::<ServerRestoreRequest>(&text) {
            Ok(request) => request.check().err().map(|failure| failure.summary()),
            Err(error) => Some(error.to_string()),
        };

        let said = refusal.as_deref().unwrap_or("accepted");
        assert!(said.starts_with(expected), "{said}");
    }

    #[test]
    fn a_request_is_refused_unless_each_field_has_a_meaning() {
        check(r#""id": "a1""#, "accepted");
        check(r#""id": "a1", "objekt": ["secrets", "key"]"#, "unknown field");
        check(r#""id": "a-1""#, "the id");
        check(r#""id": """#, "the id");
        check(
            r#""id": "a1", "volumes": true, "object": ["pods", "web"]"#,
            "--volumes",
        );
        check(r#""id": "a1", "volumes": true, "into": "copy""#, "--into");
    }

    #[test]
    fn no_log_has_the_keys() {
        let keys = r#"{"keyring": "hidden", "authority": "", "volumePassword": "hidden"}"#;
        let text = format!(r#"{{"id": "a1", "namespace": "shop", "at": "latest", "keys": {keys}}}"#);
        let request: ServerRestoreRequest = serde_json::from_str(&text).unwrap();
        let logged = format!("{request:?} {}", request.for_log());

        assert!(logged.contains(r#""keys":true"#), "{logged}");
        assert!(!logged.contains("hidden"), "{logged}");
    }
}
