//! Removes duplicate owner references and warns about them. The rules are in [`kinds::meta`].

use crate::state::context::RequestContext;
use kinds::meta;
use schema::Tree;

/// Removes duplicate owner references.
pub(super) fn deduplicate(context: &RequestContext, object: &mut Tree) {
    meta::dedup_owners(object)
        .into_iter()
        .for_each(|text| context.warnings.add(text));
}

/// Removes the duplicates that a patch or mutating admission has added.
pub(super) fn deduplicate_admitted(context: &RequestContext, object: &mut Tree) {
    meta::dedup_admitted_owners(object)
        .into_iter()
        .for_each(|text| context.warnings.add(text));
}
