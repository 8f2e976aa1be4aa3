//! Reads the Secret with the credentials of a driver or a disk.

use k8s_openapi::api::core::v1::{Pod, Secret};

use super::error::SecretRefError;
use crate::context::AgentContext;
use crate::model::spec;

/// The Secret that a source names, if it names one. Only a persistent volume can name another namespace.
pub(super) async fn referenced_secret(
    shared: &AgentContext,
    pod: &Pod,
    reference: &json_tree::Value,
) -> Result<Option<Secret>, SecretRefError> {
    let Some(name) = reference["name"].as_str() else {
        return Ok(None);
    };

    let namespace = reference["namespace"].as_str().unwrap_or(spec::namespace(pod));

    let secret = shared
        .objects
        .secret(namespace, name)
        .await
        .map_err(|error| SecretRefError::Read(Box::new(error)))?;

    secret.map(Some).ok_or_else(|| SecretRefError::NotFound {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    })
}
