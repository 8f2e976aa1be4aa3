//! Validation of volume specs, in PersistentVolumes and inline in VolumeAttachments.

use json_tree::Value;

use super::{VolumeSpecOwner, sources};
use crate::core::claims::access_mode_errors;
use crate::core::pod::validate::scheduling::node_selector;
use crate::field::{self, BadValue, FieldError, FieldErrors, FieldPath};
use crate::names::dns_subdomain;
use crate::quantity;
use crate::tree::{at, map_at, str_at, strings_at};

/// Validates a spec.
pub(crate) fn validate(spec: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if let VolumeSpecOwner::Inline = owner {
        errors.extend(inline(spec, path));
    }

    errors.extend(access_modes(spec, &path.child("accessModes")));

    if let VolumeSpecOwner::Volume { .. } = owner {
        errors.extend(capacity(spec, &path.child("capacity")));
    }

    errors.extend(reclaim_policy(
        spec,
        owner,
        &path.child("persistentVolumeReclaimPolicy"),
    ));

    errors.extend(node_affinity(spec, owner, &path.child("nodeAffinity")));
    errors.extend(sources::validate(spec, owner, path));

    if is_root(str_at(spec, "hostPath.path")) && str_at(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
        let text = "may not be 'recycle' for a hostPath mount of '/'";

        errors.push(field::forbidden(
            &path.child("persistentVolumeReclaimPolicy"),
            text,
        ));
    }

    errors.extend(class(spec, owner, &path.child("storageClassName")));
    errors.extend(volume_mode(spec, owner, &path.child("volumeMode")));

    if let VolumeSpecOwner::Volume { .. } = owner {
        errors.extend(attributes_class(spec, path));
    }

    errors
}

const INLINE: &str = "may not be specified in the context of inline volumes";

fn inline(spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if at(spec, "claimRef").is_some() {
        errors.push(field::forbidden(&path.child("claimRef"), INLINE));
    }

    if map_at(spec, "capacity").is_some_and(|capacity| !capacity.is_empty()) {
        errors.push(field::forbidden(&path.child("capacity"), INLINE));
    }

    if at(spec, "csi").is_none() {
        errors.push(field::required(
            &path.child("csi"),
            "has to be specified in the context of inline volumes",
        ));
    }

    errors
}

fn access_modes(spec: &Value, path: &FieldPath) -> FieldErrors {
    if strings_at(spec, "accessModes").is_empty() {
        return field::required(path, "").into();
    }

    access_mode_errors(spec, path)
}

fn capacity(spec: &Value, path: &FieldPath) -> FieldErrors {
    let none = json_tree::Map::new();
    let capacity = map_at(spec, "capacity").unwrap_or(&none);
    let mut errors = FieldErrors::new();

    if capacity.is_empty() {
        errors.push(field::required(path, ""));
    }

    if !capacity.contains_key("storage") || capacity.len() > 1 {
        let value = at(spec, "capacity").cloned().unwrap_or_default();
        errors.push(field::not_supported(path, BadValue::Json(value), &["storage"]));
    }

    for (name, amount) in capacity {
        let path = path.key(name);
        let amount = quantity::of(amount);

        if amount.value() < 0 {
            errors.push(field::invalid(
                &path,
                amount.value(),
                "must be a valid resource quantity",
            ));
        }

        if amount.sign() <= 0 {
            errors.push(field::invalid(
                &path,
                amount.to_string(),
                "must be greater than zero",
            ));
        }
    }

    errors
}

fn reclaim_policy(spec: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> Option<FieldError> {
    let policies = ["Delete", "Recycle", "Retain"];

    match (str_at(spec, "persistentVolumeReclaimPolicy"), owner) {
        ("" | "Retain", _) => None,
        (_, VolumeSpecOwner::Inline) => Some(field::forbidden(
            path,
            "may only be Retain in the context of inline volumes",
        )),
        (policy, _) if policies.contains(&policy) => None,
        (policy, _) => Some(field::not_supported(path, policy, &policies)),
    }
}

fn node_affinity(spec: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> FieldErrors {
    let Some(affinity) = at(spec, "nodeAffinity") else {
        return FieldErrors::new();
    };

    let VolumeSpecOwner::Volume { any_values, .. } = owner else {
        return field::forbidden(path, INLINE).into();
    };

    match at(affinity, "required") {
        Some(selector) => node_selector(selector, any_values, &path.child("required")),
        None => field::required(&path.child("required"), "must specify required node constraints").into(),
    }
}

/// Whether an absolute path refers to the root directory after it is normalized.
fn is_root(path: &str) -> bool {
    let mut depth = 0usize;

    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => depth = depth.saturating_sub(1),
            _ => depth += 1,
        }
    }

    path.starts_with('/') && depth == 0
}

fn class(spec: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> FieldErrors {
    match (str_at(spec, "storageClassName"), owner) {
        ("", _) => FieldErrors::new(),
        (_, VolumeSpecOwner::Inline) => field::forbidden(path, INLINE).into(),
        (class, _) => field::invalid_each(path, class, dns_subdomain(class)),
    }
}

fn volume_mode(spec: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> Option<FieldError> {
    let mode = at(spec, "volumeMode").and_then(Value::as_str)?;

    match (mode, owner) {
        ("Filesystem", _) | ("Block", VolumeSpecOwner::Volume { .. }) => None,
        (_, VolumeSpecOwner::Inline) => {
            let text = "may not specify volumeMode other than Filesystem in the context of inline volumes";
            Some(field::forbidden(path, text))
        }
        (mode, _) => Some(field::not_supported(path, mode, &["Block", "Filesystem"])),
    }
}

fn attributes_class(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(class) = at(spec, "volumeAttributesClassName").and_then(Value::as_str) else {
        return FieldErrors::new();
    };

    let class_path = path.child("volumeAttributesClassName");

    let mut errors = match class {
        "" => FieldErrors::from(field::required(&class_path, "an empty string is disallowed")),
        class => field::invalid_each(&class_path, class, dns_subdomain(class)),
    };

    if at(spec, "csi").is_none() {
        let text = "has to be specified when using volumeAttributesClassName";
        errors.push(field::required(&path.child("csi"), text));
    }

    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_refer_to_the_root_are_recognized() {
        for (path, root) in [
            ("/", true),
            ("//", true),
            ("/a/..", true),
            ("/../.", true),
            ("/a", false),
            ("", false),
            (".", false),
        ] {
            assert_eq!(is_root(path), root, "{path}");
        }
    }
}
