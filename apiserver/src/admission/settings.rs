//! Refuses settings of the cluster that the servers would ignore.

use super::{Operation, Review};
use crate::settings::{NAME, Settings};
use crate::status::{ApiError, ApiResult};
use kinds::{field, tree};
use schema::Tree;

pub(super) fn validate(review: &Review<'_>, object: &Tree) -> ApiResult<()> {
    if !review.is_core("configmaps")
        || review.operation == Operation::Delete
        || review.context.namespace() != "kube-system"
        || tree::str_at(object, "metadata.name") != NAME
    {
        return Ok(());
    }
    let mut settings = Settings::clone(&review.context.server.settings.load());
    let refused = |(name, value)| {
        let why = settings.set(name, value).err()?;
        Some(field::invalid(&field::Path::new("data").key(name), value, why))
    };
    let errors: Vec<_> = tree::entries_at(object, "data").into_iter().filter_map(refused).collect();
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "ConfigMap", NAME, &errors)) }
}
