//! AppArmor profiles. Annotations of the pod from older clients are converted to fields of the containers.

use json_tree::{Value, json};

use super::containers;
use super::validate::annotations::{APP_ARMOR, has_profile};
use super::validate::security::app_armor_profile;
use crate::field::FieldPath;
use crate::meta::annotation;
use crate::tree::{at, set, str_at};

/// The profile for the value of an annotation.
pub(super) fn profile_of(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({"type": "Unconfined"})),
        "runtime/default" => Some(json!({"type": "RuntimeDefault"})),
        _ => annotation
            .strip_prefix("localhost/")
            .filter(|profile| !profile.is_empty())
            .map(|profile| json!({"type": "Localhost", "localhostProfile": profile})),
    }
}

/// The warning for the annotation at `path`.
pub(super) fn deprecated(path: &FieldPath) -> String {
    format!("{path}: deprecated since v1.30; use the \"appArmorProfile\" field instead")
}

/// Copies the annotations to containers that do not set the field. Windows pods are not changed.
pub(super) fn annotations_to_fields(pod: &mut Value) {
    for (container, profile) in pending(pod) {
        let Some(profile) = profile else { continue };
        let Some(spec) = pod.get_mut("spec") else { return };

        containers::change_each(spec, |candidate| {
            if str_at(candidate, "name") == container {
                set(candidate, "securityContext.appArmorProfile", profile.clone());
            }
        });
    }
}

/// Warnings for deprecated annotations. `pod` is the object as the client sent it, before the annotations
/// were copied.
pub(super) fn warnings(pod: &Value) -> Vec<String> {
    let path = FieldPath::new("metadata.annotations");

    pending(pod)
        .into_iter()
        .map(|(container, _)| deprecated(&path.key(&format!("{APP_ARMOR}{container}"))))
        .collect()
}

/// The containers that have an annotation but no field, and the profile from the annotation, or `None` if it
/// is invalid. Annotations that repeat the profile of the pod are omitted.
fn pending(pod: &Value) -> Vec<(String, Option<Value>)> {
    let spec = at(pod, "spec").unwrap_or(&Value::Null);

    if !has_profile(pod) || str_at(spec, "os.name") == "windows" {
        return Vec::new();
    }

    let of_pod = at(spec, "securityContext.appArmorProfile");

    containers::each(spec)
        .filter(|container| at(container, "securityContext.appArmorProfile").is_none())
        .filter_map(|container| {
            let name = str_at(container, "name");
            let text = annotation(pod, &format!("{APP_ARMOR}{name}"))?;

            let profile =
                profile_of(text).filter(|profile| app_armor_profile(profile, &FieldPath::root()).is_empty());

            let differs = profile.is_none() || profile.as_ref() != of_pod;
            differs.then(|| (name.to_owned(), profile))
        })
        .collect()
}
