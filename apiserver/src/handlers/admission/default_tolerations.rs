//! Pods tolerate an unreachable or unready node for the time in the settings, unless they
//! have tolerations for these taints.
//!
//! Upstream: `plugin/pkg/admission/defaulttolerationseconds`.

use super::{AdmissionOperation, PluginRequest};
use kinds::core::pod::admission;
use schema::Tree;

pub(super) fn mutate(review: &PluginRequest<'_>, object: &mut Tree) {
    if review.is_core("pods") && review.operation != AdmissionOperation::Delete {
        admission::default_tolerations(object, review.context.server.settings.load().tolerations);
    }
}
