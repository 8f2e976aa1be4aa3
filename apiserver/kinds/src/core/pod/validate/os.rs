//! Validation of fields that the pod's operating system does not support.

use json_tree::Value;

use super::{FieldPath, walk};
use crate::field::{self, FieldErrors};
use crate::tree::{at, bool_at, list_at, str_at};

/// Fields of a pod that Windows does not support, in the order in which they are reported.
const POD_NOT_ON_WINDOWS: [&str; 15] = [
    "securityContext.appArmorProfile",
    "securityContext.seLinuxOptions",
    "hostUsers",
    "hostPID",
    "hostIPC",
    "securityContext.seccompProfile",
    "securityContext.fsGroup",
    "securityContext.fsGroupChangePolicy",
    "securityContext.sysctls",
    "shareProcessNamespace",
    "securityContext.runAsUser",
    "securityContext.runAsGroup",
    "securityContext.supplementalGroups",
    "securityContext.supplementalGroupsPolicy",
    "securityContext.seLinuxChangePolicy",
];

/// Fields of a container's security context that Windows does not support.
const CONTAINER_NOT_ON_WINDOWS: [&str; 10] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];

/// Rejects fields that the pod's operating system does not support. All are accepted if it is not specified.
pub(super) fn validate(spec: &Value, path: &FieldPath) -> FieldErrors {
    let Some(os) = at(spec, "os") else {
        return FieldErrors::new();
    };

    match str_at(os, "name") {
        "linux" => not_on_linux(spec, path),
        "windows" => not_on_windows(spec, path),
        "" => field::required(&path.child("os").child("name"), "").into(),
        other => field::not_supported(&path.child("os"), other, &["linux", "windows"]).into(),
    }
}

fn not_on_linux(spec: &Value, path: &FieldPath) -> FieldErrors {
    let text = "windows options cannot be set for a linux pod";

    let forbidden =
        |path: FieldPath| field::forbidden(&path.child("securityContext").child("windowsOptions"), text);

    let has_options = |owner: &Value| at(owner, "securityContext.windowsOptions").is_some();
    let mut errors: FieldErrors = has_options(spec).then(|| forbidden(*path)).into_iter().collect();

    errors.extend(
        walk::all(spec, path)
            .filter(|(_, owner)| has_options(owner))
            .map(|(path, _)| forbidden(path)),
    );

    errors
}

fn not_on_windows(spec: &Value, path: &FieldPath) -> FieldErrors {
    let text = "cannot be set for a windows pod";

    let is_set = |name: &str| match at(spec, name) {
        Some(Value::Bool(value)) if matches!(name, "hostPID" | "hostIPC") => *value,
        Some(_) if name.ends_with("sysctls") => !list_at(spec, name).is_empty(),
        other => other.is_some(),
    };

    let mut errors: FieldErrors = POD_NOT_ON_WINDOWS
        .iter()
        .filter(|name| is_set(name))
        .map(|name| field::forbidden(&path.child(name), text))
        .collect();

    for (path, container) in walk::all(spec, path) {
        let Some(context) = at(container, "securityContext") else {
            continue;
        };

        let path = path.child("securityContext");

        let set = CONTAINER_NOT_ON_WINDOWS
            .iter()
            .filter(|name| at(context, name).is_some());

        errors.extend(set.map(|name| field::forbidden(&path.child(name), text)));
    }

    errors
}

/// On Windows, either all containers of a pod or none must be host processes.
pub(super) fn host_process(spec: &Value, path: &FieldPath) -> FieldErrors {
    let of_pod = bool_at(spec, "securityContext.windowsOptions.hostProcess");
    let mut errors = FieldErrors::new();
    let mut containers = 0;
    let mut host_processes = 0;

    for (path, container) in walk::all(spec, path) {
        let own = bool_at(container, "securityContext.windowsOptions.hostProcess");
        containers += 1;
        host_processes += i32::from(own.or(of_pod) == Some(true));

        if let (Some(of_pod), Some(own)) = (of_pod, own)
            && of_pod != own
        {
            let path = path.child("securityContext.windowsOptions.hostProcess");
            let text = format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
            errors.push(field::invalid(&path, own, text));
        }
    }

    if host_processes == 0 {
        return errors;
    }

    if host_processes != containers {
        let text =
            "If pod contains any hostProcess containers then all containers must be HostProcess containers";

        errors.push(field::invalid(path, "", text));
    }

    if bool_at(spec, "hostNetwork") != Some(true) {
        let text = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(field::invalid(&path.child("hostNetwork"), false, text));
    }

    errors
}
