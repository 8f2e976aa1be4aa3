//! Validation of annotations that pods interpret, some of which correspond to a field.

use json_tree::Value;

use super::mounts::relative_path;
use super::options::PodValidationOptions;
use super::scheduling;
use super::{FieldPath, walk};
use crate::field::{self, FieldError, FieldErrors};
use crate::members::only_if;
use crate::meta::annotation;
use crate::tree::{at, entries_at, map_at, str_at};

pub(crate) const MIRROR: &str = "kubernetes.io/config.mirror";
pub(crate) const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub(crate) const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub(crate) const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
pub(super) const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const LOCALHOST: &str = "localhost/";

/// Whether a pod or template has an annotation with a profile of seccomp or AppArmor.
pub(crate) fn has_profile(owner: &Value) -> bool {
    let is_profile = |name: &String| {
        name == SECCOMP_POD || name.starts_with(SECCOMP_CONTAINER) || name.starts_with(APP_ARMOR)
    };

    map_at(owner, "metadata.annotations").is_some_and(|annotations| annotations.keys().any(is_profile))
}

/// Validates the annotations that pods interpret. `owner` is the pod or template.
pub(crate) fn validate(
    owner: &Value,
    spec: &Value,
    path: &FieldPath,
    options: &PodValidationOptions,
) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if at(owner, "metadata.annotations").is_none() {
        return errors;
    }

    if let Some(mirror) = annotation(owner, MIRROR).filter(|_| str_at(spec, "nodeName").is_empty()) {
        let text = "must set spec.nodeName if mirror pod annotation is set";
        errors.push(field::invalid(&path.key(MIRROR), mirror, text));
    }

    errors.extend(tolerations(owner, path, options));

    if !options.any_deletion_cost {
        errors.extend(deletion_cost_error(owner, path));
    }

    let has_profile = has_profile(owner);
    errors.extend(only_if(has_profile, || seccomp(owner, path)));
    errors.extend(only_if(has_profile, || app_armor(owner, spec, path)));
    errors
}

fn tolerations(owner: &Value, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let Some(text) = annotation(owner, TOLERATIONS).filter(|text| !text.is_empty()) else {
        return FieldErrors::new();
    };

    match serde_json::from_str::<Vec<Value>>(text) {
        Ok(tolerations) => scheduling::tolerations(&tolerations, options, &path.child(TOLERATIONS)),
        Err(error) => field::invalid(path, TOLERATIONS, error.to_string()).into(),
    }
}

/// Returns the error in the deletion cost, if the owner has one.
pub(super) fn deletion_cost_error(owner: &Value, path: &FieldPath) -> Option<FieldError> {
    let cost = annotation(owner, DELETION_COST)?;

    let starts_well =
        cost == "0" || cost.starts_with('-') || cost.starts_with(|c: char| matches!(c, '1'..='9'));

    let good = starts_well && cost.parse::<i32>().is_ok();
    (!good).then(|| field::invalid(&path.key(DELETION_COST), cost, "must be a 32bit integer"))
}

fn seccomp(owner: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if let Some(profile) = annotation(owner, SECCOMP_POD) {
        errors.extend(seccomp_profile(profile, &path.child(SECCOMP_POD)));
    }

    for (name, profile) in entries_at(owner, "metadata.annotations") {
        if name.starts_with(SECCOMP_CONTAINER) {
            errors.extend(seccomp_profile(profile, &path.child(name)));
        }
    }

    errors
}

fn seccomp_profile(profile: &str, path: &FieldPath) -> FieldErrors {
    match profile {
        "runtime/default" | "docker/default" | "unconfined" => FieldErrors::new(),
        _ => match profile.strip_prefix(LOCALHOST) {
            Some(file) => relative_path(file, path),
            None => field::invalid(path, profile, "must be a valid seccomp profile").into(),
        },
    }
}

fn app_armor(owner: &Value, spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    for (name, profile) in entries_at(owner, "metadata.annotations") {
        let Some(container) = name.strip_prefix(APP_ARMOR) else {
            continue;
        };

        if !walk::each(spec).any(|candidate| str_at(candidate, "name") == container) {
            errors.push(field::invalid(&path.key(name), container, "container not found"));
        }

        let known =
            matches!(profile, "" | "runtime/default" | "unconfined") || profile.starts_with(LOCALHOST);

        if !known {
            let text = format!("invalid AppArmor profile name: {}", field::quote(profile));
            errors.push(field::invalid(&path.key(name), profile, text));
        }
    }

    errors
}

/// Rejects annotations that contradict the field that replaced them.
pub(super) fn match_fields(owner: &Value, spec: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if let (Some(profile), Some(text)) = (
        at(spec, "securityContext.seccompProfile"),
        annotation(owner, SECCOMP_POD),
    ) {
        let path = path.child("securityContext.seccompProfile");
        errors.extend(profile_matches("seccomp", text, profile, &path));
    }

    for (path, container) in walk::all(spec, path) {
        let name = format!("{SECCOMP_CONTAINER}{}", str_at(container, "name"));

        if let (Some(profile), Some(text)) = (
            at(container, "securityContext.seccompProfile"),
            annotation(owner, &name),
        ) {
            let path = path.child("securityContext.seccompProfile");
            errors.extend(profile_matches("seccomp", text, profile, &path));
        }
    }

    if str_at(spec, "os.name") != "windows" {
        errors.extend(app_armor_matches(owner, spec, path));
    }

    errors
}

fn app_armor_matches(owner: &Value, spec: &Value, path: &FieldPath) -> FieldErrors {
    let of_pod = at(spec, "securityContext.appArmorProfile");
    let mut errors = FieldErrors::new();

    for (path, container) in walk::all(spec, path) {
        let profile = at(container, "securityContext.appArmorProfile").or(of_pod);
        let name = format!("{APP_ARMOR}{}", str_at(container, "name"));

        if let (Some(profile), Some(text)) = (profile, annotation(owner, &name)) {
            let path = path.child("securityContext.appArmorProfile");
            errors.extend(profile_matches("apparmor", text, profile, &path));
        }
    }

    errors
}

fn profile_matches(what: &str, text: &str, profile: &Value, path: &FieldPath) -> Option<FieldError> {
    let differs = |name: &str| {
        let noun = if name == "type" { "type" } else { "profile" };

        Some(field::forbidden(
            &path.child(name),
            format!("{what} {noun} in annotation and field must match"),
        ))
    };

    match str_at(profile, "type") {
        "Unconfined" if text != "unconfined" => differs("type"),
        "RuntimeDefault" if text == "docker/default" && what == "seccomp" => None,
        "RuntimeDefault" if text != "runtime/default" => differs("type"),
        "Localhost" => match text.strip_prefix(LOCALHOST) {
            None => differs("type"),
            Some(file) if at(profile, "localhostProfile").and_then(Value::as_str) != Some(file) => {
                differs("localhostProfile")
            }
            Some(_) => None,
        },
        _ => None,
    }
}
