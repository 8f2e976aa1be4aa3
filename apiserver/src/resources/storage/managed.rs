//! The managedFields of objects that the server updates in addition to the requested object, and the fields
//! that an update through a subresource cannot own.

use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use jiff::Timestamp;
use kinds::Subresource;
use schema::Tree;
use schema::fields::{self, FieldSet, ManagedUpdate};
use std::sync::LazyLock;

/// Records a status update of such an object.
pub(crate) fn record_status(kind: &ServedKind, manager: &str, now: Timestamp, wanted: &mut Tree, old: &Tree) {
    let write = ManagedUpdate {
        manager,
        api_version: &kind.api_version,
        subresource: Subresource::Status.as_str(),
        time: &clock::seconds(now),
        reset: reset_fields(kind, Subresource::Status),
        others: &[],
    };

    fields::update_managers(&kind.schema, Some(old), wanted, &write);
}

/// The fields that a write through this part of an object resets, so that its manager does not own them.
pub(crate) fn reset_fields(kind: &ServedKind, sub: Subresource) -> &'static FieldSet {
    /// A set that is built once.
    macro_rules! set {
        ($($path:expr),*) => {{
            static SET: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of_fields(&[$(&$path),*]));
            &*SET
        }};
    }

    // A custom resource can have the name of a built-in one.
    let plural = if kind.custom.is_some() {
        ""
    } else {
        kind.resource.plural.as_str()
    };

    match (sub, plural) {
        (Subresource::EphemeralContainers | Subresource::Resize, _) => set![],
        (Subresource::Status, "pods") => {
            set![
                ["spec"],
                ["metadata", "deletionTimestamp"],
                ["metadata", "ownerReferences"]
            ]
        }
        (Subresource::Status, "deployments") => set![["spec"], ["metadata", "labels"]],
        (Subresource::Status, "certificatesigningrequests") => set![["spec"], ["status", "conditions"]],
        (Subresource::Status, _) if kind.custom.is_some() || resets_metadata(plural) => {
            set![["spec"], ["metadata"]]
        }
        (Subresource::Status, _) => set![["spec"]],
        (Subresource::None, "certificatesigningrequests") => set![["spec"], ["status"]],
        (_, "certificatesigningrequests") => set![["spec"], ["status", "certificate"]],
        // An oversight of 1.36, which 1.37 corrects.
        (_, "podcertificaterequests") if kind.resource.version == "v1beta1" && kind.custom.is_none() => {
            set![]
        }
        _ if kind.subresource("status").is_some() => set![["status"]],
        _ => set![],
    }
}

/// Resources whose metadata a status update cannot change at all.
fn resets_metadata(plural: &str) -> bool {
    matches!(
        plural,
        "devicetaintrules"
            | "flowschemas"
            | "prioritylevelconfigurations"
            | "resourceclaims"
            | "servicecidrs"
            | "storageversionmigrations"
            | "storageversions"
            | "validatingadmissionpolicies"
            | "volumeattachments"
    )
}
