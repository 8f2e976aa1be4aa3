//! Validation of a container's volume mounts and block devices, and of their paths.

use std::collections::BTreeSet;

use json_tree::Value;

use super::{FieldPath, PodSpecScope};
use crate::field::{self, FieldError, FieldErrors};
use crate::members::SeenSet;
use crate::tree::{at, bool_at, by_text, list_at, str_at};

/// Validates a container's volume mounts.
pub(super) fn mounts(container: &Value, scope: &PodSpecScope<'_>, list_path: &FieldPath) -> FieldErrors {
    let [by_name, by_place] =
        ["name", "devicePath"].map(|key| by_text(list_at(container, "volumeDevices"), key));

    let mut places = SeenSet::new();
    let mut errors = FieldErrors::new();

    for (index, mount) in list_at(container, "volumeMounts").iter().enumerate() {
        let path = list_path.index(index);
        let name = str_at(mount, "name");
        let place = str_at(mount, "mountPath");

        if name.is_empty() {
            errors.push(field::required(&path.child("name"), ""));
        }

        if !scope.volumes.contains_key(name) {
            errors.push(field::not_found(&path.child("name"), name));
        }

        if place.is_empty() {
            errors.push(field::required(&path.child("mountPath"), ""));
        }

        if !places.insert(place) {
            errors.push(field::invalid(&path.child("mountPath"), place, "must be unique"));
        }

        if by_name.contains_key(name) {
            errors.push(field::invalid(
                &path.child("name"),
                name,
                "must not already exist in volumeDevices",
            ));
        }

        if by_place.contains_key(place) {
            let text = "must not already exist as a path in volumeDevices";
            errors.push(field::invalid(&path.child("mountPath"), place, text));
        }

        errors.extend(sub_paths(mount, list_path, &path));

        errors.extend(propagation(
            mount,
            container,
            &list_path.child("mountPropagation"),
        ));

        errors.extend(recursive_read_only(mount, &list_path.child("recursiveReadOnly")));
    }

    errors
}

/// As upstream, most of these errors contain the path of the list instead of the mount.
fn sub_paths(mount: &Value, list_path: &FieldPath, path: &FieldPath) -> FieldErrors {
    let sub_path = str_at(mount, "subPath");
    let expression = str_at(mount, "subPathExpr");
    let mut errors = FieldErrors::new();

    if !sub_path.is_empty() {
        errors.extend(relative_path(sub_path, &list_path.child("subPath")));
    }

    if !expression.is_empty() {
        if !sub_path.is_empty() {
            let text = "subPathExpr and subPath are mutually exclusive";
            errors.push(field::invalid(&path.child("subPathExpr"), expression, text));
        }

        errors.extend(relative_path(expression, &list_path.child("subPathExpr")));
    }

    errors
}

fn propagation(mount: &Value, container: &Value, path: &FieldPath) -> FieldErrors {
    let Some(mode) = at(mount, "mountPropagation").and_then(Value::as_str) else {
        return FieldErrors::new();
    };

    let privileged = bool_at(container, "securityContext.privileged") == Some(true);

    match mode {
        "Bidirectional" if !privileged => {
            let text = "Bidirectional mount propagation is available only to privileged containers";
            field::forbidden(path, text).into()
        }
        "Bidirectional" | "HostToContainer" | "None" => FieldErrors::new(),
        other => field::not_supported(path, other, &["Bidirectional", "HostToContainer", "None"]).into(),
    }
}

fn recursive_read_only(mount: &Value, path: &FieldPath) -> FieldErrors {
    let Some(mode) = at(mount, "recursiveReadOnly").and_then(Value::as_str) else {
        return FieldErrors::new();
    };

    let mut errors = FieldErrors::new();

    match mode {
        "Disabled" => {}
        "Enabled" | "IfPossible" => {
            if bool_at(mount, "readOnly") != Some(true) {
                errors.push(field::forbidden(
                    path,
                    "may only be specified when readOnly is true",
                ));
            }

            if !matches!(str_at(mount, "mountPropagation"), "" | "None") {
                let text = "may only be specified when mountPropagation is None or not specified";
                errors.push(field::forbidden(path, text));
            }
        }
        other => errors.push(field::not_supported(
            path,
            other,
            &["Disabled", "Enabled", "IfPossible"],
        )),
    }

    errors
}

/// Validates a container's block devices.
pub(super) fn devices(container: &Value, scope: &PodSpecScope<'_>, list_path: &FieldPath) -> FieldErrors {
    let [by_name, by_place] =
        ["name", "mountPath"].map(|key| by_text(list_at(container, "volumeMounts"), key));

    let mut names = BTreeSet::new();
    let mut places = BTreeSet::new();
    let mut errors = FieldErrors::new();

    for (index, device) in list_at(container, "volumeDevices").iter().enumerate() {
        let path = list_path.index(index);
        let name_path = path.child("name");
        let place_path = path.child("devicePath");
        let name = str_at(device, "name");
        let place = str_at(device, "devicePath");

        if name.is_empty() {
            errors.push(field::required(&name_path, ""));
        }

        if names.contains(name) {
            errors.push(field::invalid(&name_path, name, "must be unique"));
        }

        match scope.volumes.get(name) {
            None => errors.push(field::not_found(&name_path, name)),
            Some(volume)
                if at(volume, "persistentVolumeClaim")
                    .or(at(volume, "ephemeral"))
                    .is_none() =>
            {
                let text =
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";

                errors.push(field::invalid(&name_path, name, text));
            }
            Some(_) => {}
        }

        if place.is_empty() {
            errors.push(field::required(&place_path, ""));
        }

        if places.contains(place) {
            errors.push(field::invalid(&place_path, place, "must be unique"));
        }

        if no_backsteps(place, &place_path).is_some() {
            errors.push(field::invalid(
                &place_path,
                place,
                "can not contain backsteps ('..')",
            ));
        } else {
            places.insert(place);
        }

        if by_name.contains_key(name) {
            errors.push(field::invalid(
                &name_path,
                name,
                "must not already exist in volumeMounts",
            ));
        }

        if by_place.contains_key(place) {
            errors.push(field::invalid(
                &place_path,
                place,
                "must not already exist as a path in volumeMounts",
            ));
        }

        if !name.is_empty() {
            names.insert(name);
        }
    }

    errors
}

/// Validates a path below another one: it must be relative and must not contain `..`.
pub(super) fn relative_path(place: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();

    if place.starts_with('/') {
        errors.push(field::invalid(path, place, "must be a relative path"));
    }

    errors.extend(no_backsteps(place, path));
    errors
}

/// Validates that a path does not contain `..`.
pub(crate) fn no_backsteps(place: &str, path: &FieldPath) -> Option<FieldError> {
    let mut parts = place.as_bytes().split(|byte| *byte == b'/');

    parts
        .any(|part| part == b"..")
        .then(|| field::invalid(path, place, "must not contain '..'"))
}

/// Validates a path below a volume. Names that start with `..` are reserved for the kubelet.
pub(super) fn unreserved_path(place: &str, path: &FieldPath) -> FieldErrors {
    let mut errors = relative_path(place, path);

    if place.starts_with("..") && !place.starts_with("../") {
        errors.push(field::invalid(path, place, "must not start with '..'"));
    }

    errors
}
