//! Pods tolerate an unreachable or unready node for the time in the settings, unless they
//! have tolerations for these taints.
//!
//! Upstream: `plugin/pkg/admission/defaulttolerationseconds`.

use super::{Operation, Review};
use kinds::core::pod::admission;
use schema::Tree;

pub(super) fn mutate(review: &Review<'_>, object: &mut Tree) {
    if review.is_core("pods") && review.operation != Operation::Delete {
        admission::default_tolerations(object, review.context.server.settings.load().tolerations);
    }
}
