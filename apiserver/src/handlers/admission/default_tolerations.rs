//! Pods tolerate an unreachable or unready node for the time in the settings, unless they
//! have tolerations for these taints.
//!
//! Upstream: `plugin/pkg/admission/defaulttolerationseconds`.

use super::{AdmissionOperation, PluginRequest};
use kinds::core::pod::admission;
use schema::Tree;

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) {
    if request.is_core("pods") && request.operation != AdmissionOperation::Delete {
        admission::default_tolerations(object, request.context.server.settings.load().tolerations);
    }
}
