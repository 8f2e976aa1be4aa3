//! The changes of the [next release](crate::gates::PREVIEW) to the rules of kinds, other than new fields.
//!
//! A kind whose defaults or Table change has [another strategy](strategy). Rules that concern several kinds surround the
//! validation of the strategy: [`validating`] and [`correct`].
//!
//! Upstream: `pkg/api/pod`, `pkg/registry/core/pod`, `pkg/apis/admissionregistration/validation`.

use cel_k8s::CelRelease;
use json_tree::Value;

use crate::admissionregistration::reserved_name_error;
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::gates::{GatedBehavior, pod_spec};
use crate::tree::{at, list_at, same_at, str_at};
use crate::{FeatureGates, ResourceDescriptor, Strategy, Subresource, apiextensions, core};

/// The groups whose objects contain expressions.
const GROUPS_WITH_EXPRESSIONS: [&str; 3] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "resource.k8s.io",
];

/// The fields of a pod that name the claims of its devices. The pod cannot end properly without them.
const CLAIM_STATUSES: [&str; 3] = [
    "status.resourceClaimStatuses",
    "status.extendedResourceClaimStatus",
    "status.nodeAllocatableResourceClaimStatuses",
];

/// The strategy that replaces that of a built-in resource with these gates.
pub fn strategy(gates: FeatureGates, resource: &ResourceDescriptor) -> Option<&'static dyn Strategy> {
    match resource.stored_as.as_str() {
        "pods" => core::pod::gated_strategy(gates),
        "customresourcedefinitions.apiextensions.k8s.io" if gates.is_preview => {
            Some(apiextensions::preview_strategy())
        }
        _ => None,
    }
}

/// Runs the validation of a write with the CEL of the cluster's release. `old` is absent on create.
pub fn validating<T>(
    gates: FeatureGates,
    resource: &ResourceDescriptor,
    new: &Value,
    old: Option<&Value>,
    validate: impl FnOnce() -> T,
) -> T {
    if gates.is_preview {
        return CelRelease::Preview.apply(validate);
    }

    if !GROUPS_WITH_EXPRESSIONS.contains(&resource.group.as_str()) {
        return validate();
    }

    // An object from the time of the preview must still be able to lose its finalizers.
    let is_unchanged = old.is_some_and(|old| same_at(new, old, "spec") && same_at(new, old, "webhooks"));

    if is_unchanged {
        CelRelease::Preview.apply(validate)
    } else {
        CelRelease::Served.apply(validate)
    }
}

/// Corrects the errors of a strategy by the rules of the next release. `old` is absent on create.
pub fn correct(
    gates: FeatureGates,
    resource: &ResourceDescriptor,
    new: &Value,
    old: Option<&Value>,
    mut errors: FieldErrors,
) -> FieldErrors {
    if old.is_none()
        && resource.group == "admissionregistration.k8s.io"
        && gates.enables(GatedBehavior::ReadAdmissionManifests)
    {
        errors.extend(reserved_name_error(new));
    }

    if !gates.is_preview {
        return errors;
    }

    if resource.stored_as == "pods" {
        return errors
            .into_iter()
            .filter(|error| !is_about_valid_user(error))
            .collect();
    }

    if let Some(spec) = pod_spec(resource)
        && old.is_none_or(|old| images_without_reference(old, spec).is_empty())
    {
        errors.extend(images_without_reference(new, spec));
    }

    errors
}

/// Whether an error refuses a user in the status of a container that Linux has: its IDs have 32 bits without a sign.
fn is_about_valid_user(error: &FieldError) -> bool {
    let BadValue::Json(value) = &error.bad_value else {
        return false;
    };

    error.field.starts_with("status.")
        && error.field.ends_with(".user.linux.uid")
        && value.as_i64().is_some_and(|id| u32::try_from(id).is_ok())
}

/// The errors of the image volumes that name no image. `spec` is the path of the pod's spec in a template.
fn images_without_reference(object: &Value, spec: &str) -> FieldErrors {
    let volumes = format!("{spec}.volumes");
    let mut errors = FieldErrors::new();

    for (index, volume) in list_at(object, &volumes).iter().enumerate() {
        if at(volume, "image").is_some() && str_at(volume, "image.reference").is_empty() {
            let path = format!("{volumes}[{index}].image.reference");
            errors.push(field::required(&FieldPath::new(&path), ""));
        }
    }

    errors
}

/// The paths of the statuses of claims that an update of a pod's status would lose. Clients that do not know these fields omit
/// them, so only an empty list removes them.
pub fn omitted_claim_statuses(
    gates: FeatureGates,
    resource: &ResourceDescriptor,
    sub: Subresource,
    new: &Value,
    old: &Value,
) -> Vec<&'static str> {
    if !gates.is_preview || sub != Subresource::Status || resource.stored_as != "pods" {
        return Vec::new();
    }

    let is_omitted = |path: &&str| at(old, path).is_some() && at(new, path).is_none();
    CLAIM_STATUSES.into_iter().filter(is_omitted).collect()
}

/// Whether the next release can select a resource by a field. Stored objects have no attribute for it, so it is read from them.
pub fn is_new_selector(resource: &ResourceDescriptor, field: &str) -> bool {
    field == "spec.pool.name" && resource.stored_as == "resourceslices.resource.k8s.io"
}
