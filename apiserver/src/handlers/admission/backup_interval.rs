//! Refuses a claim with an interval for backups that the servers would not understand.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::status::{ApiError, ApiResult};
use api_objects::directories::annotation;
use api_objects::volume_backups::{INTERVAL, interval};
use kinds::{field, tree};
use schema::Tree;

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if !request.is_core("persistentvolumeclaims") || request.operation == AdmissionOperation::Delete {
        return Ok(());
    }

    // A stored value must not keep a claim from being bound or deleted.
    let before = old.and_then(|old| annotation(old, INTERVAL));

    let Some(text) = annotation(object, INTERVAL).filter(|text| before != Some(text)) else {
        return Ok(());
    };

    interval(text).map(drop).map_err(|why| {
        let path = field::FieldPath::new("metadata.annotations");
        let error = field::invalid(&path.key(INTERVAL), text, why.to_string());

        ApiError::invalid(
            "",
            "PersistentVolumeClaim",
            tree::str_at(object, "metadata.name"),
            &[error],
        )
    })
}
