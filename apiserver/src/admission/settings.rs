//! Refuses settings of the cluster that the servers would ignore, or that would hide objects.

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
    settings.gates = kinds::Gates::default();
    let refused = |(name, value)| {
        let why = settings.set(name, value).err()?;
        Some(field::invalid(&field::Path::new("data").key(name), value, why))
    };
    let mut errors: Vec<_> = tree::entries_at(object, "data").into_iter().filter_map(refused).collect();
    if let Some(why) = in_use(review, settings.gates).filter(|_| errors.is_empty()) {
        errors.push(field::forbidden(&field::Path::new("data").key("feature-gates"), why));
    }
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "ConfigMap", NAME, &errors)) }
}

/// Why gates cannot be disabled: the objects behind them could no longer be read or deleted.
fn in_use(review: &Review<'_>, gates: kinds::Gates) -> Option<String> {
    let all = review.context.catalog.kinds().iter().filter(|kind| kind.custom.is_none());
    let mut lost = all.filter(|kind| !gates.serves(&kind.resource.group, &kind.resource.version));
    let kind = lost.find(|kind| review.view.list(&kind.stored_as, None, None).next().is_some())?;
    Some(format!("delete all {} before their gate is disabled", kind.stored_as))
}
