//! Sets the default storage class of a claim without one.
//!
//! Upstream: `plugin/pkg/admission/storage/storageclass/setdefault`.

use super::{AdmissionOperation, PluginRequest};
use kinds::core::claims;
use kinds::storage::storageclass::{self, IS_DEFAULT};
use kinds::tree;
use schema::Tree;

pub(super) fn mutate(request: &PluginRequest<'_>, object: &mut Tree) {
    if !request.is_core("persistentvolumeclaims")
        || request.operation != AdmissionOperation::Create
        || claims::class(object).is_some()
    {
        return;
    }

    let classes = request
        .objects()
        .by_attribute("storage.k8s.io", "storageclasses", IS_DEFAULT, "true");

    if let Some(class) = storageclass::choose_default(&classes) {
        tree::set(
            object,
            "spec.storageClassName",
            tree::str_at(class, "metadata.name"),
        );
    }
}
