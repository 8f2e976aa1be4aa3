//! Validation of a volume's source. A volume has exactly one.
//!
//! Pods support most of these sources too. This module only contains the differences.

use json_tree::{Map, Value};

use super::VolumeSpecOwner;
use crate::core::pod::validate::PodValidationOptions;
use crate::core::pod::validate::mounts::no_backsteps;
use crate::core::pod::validate::volume_sources as of_pod;
use crate::driver::driver_name;
use crate::field::{self, FieldError, FieldErrors, FieldPath};
use crate::names::{dns_label, dns_subdomain, label_rule};
use crate::tree::{at, str_at};

/// All sources in the order in which upstream validates them: the JSON name, the name in the error for a
/// second source, and the name in other errors.
const SOURCES: [(&str, &str, &str); 22] = [
    ("hostPath", "hostPath", "hostPath"),
    ("gcePersistentDisk", "gcePersistentDisk", "persistentDisk"),
    (
        "awsElasticBlockStore",
        "awsElasticBlockStore",
        "awsElasticBlockStore",
    ),
    ("glusterfs", "glusterfs", "glusterfs"),
    ("flocker", "flocker", "flocker"),
    ("nfs", "nfs", "nfs"),
    ("rbd", "rbd", "rbd"),
    ("quobyte", "quobyte", "quobyte"),
    ("cephfs", "cephFS", "cephfs"),
    ("iscsi", "iscsi", "iscsi"),
    ("cinder", "cinder", "cinder"),
    ("fc", "fc", "fc"),
    ("flexVolume", "flexVolume", "flexVolume"),
    ("azureFile", "azureFile", "azureFile"),
    ("vsphereVolume", "vsphereVolume", "vsphereVolume"),
    (
        "photonPersistentDisk",
        "photonPersistentDisk",
        "photonPersistentDisk",
    ),
    ("portworxVolume", "portworxVolume", "portworxVolume"),
    ("azureDisk", "azureDisk", "azureDisk"),
    ("scaleIO", "scaleIO", "scaleIO"),
    ("local", "local", "local"),
    ("storageos", "storageos", "storageos"),
    ("csi", "csi", "csi"),
];

/// The secrets of a CSI source that upstream validates, in its order.
const CSI_SECRETS: [&str; 4] = [
    "controllerPublishSecretRef",
    "controllerExpandSecretRef",
    "nodePublishSecretRef",
    "nodeExpandSecretRef",
];

/// The source of a volume, without the other fields of its spec.
pub(super) fn of(volume: &Value) -> Value {
    let source = |(name, ..): &(&str, &str, &str)| {
        at(volume, &format!("spec.{name}")).map(|source| ((*name).to_owned(), source.clone()))
    };

    Value::Object(SOURCES.iter().filter_map(source).collect::<Map>())
}

/// Validates the sources of a spec.
pub(super) fn validate(spec: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut found = false;

    for (name, second, own) in SOURCES {
        let Some(source) = at(spec, name) else { continue };

        // Upstream does not reject this source as a second one.
        if found && name != "flexVolume" {
            errors.push(field::forbidden(
                &path.child(second),
                "may not specify more than 1 volume type",
            ));

            continue;
        }

        found = true;
        errors.extend(source_errors(name, source, owner, &path.child(own)));

        if name == "local" && at(spec, "nodeAffinity").is_none() {
            let text = "Local volume requires node affinity";
            errors.push(field::required(&path.child("nodeAffinity"), text));
        }
    }

    if !found {
        errors.push(field::required(path, "must specify a volume type"));
    }

    errors
}

fn source_errors(name: &str, source: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> FieldErrors {
    match name {
        "iscsi" => iscsi(source, owner, path),
        "csi" => csi(source, path),
        "local" => local(source, path),
        "storageos" => storage_os(source, path),
        _ => {
            let mut errors = of_pod::validate(name, source, path, &PodValidationOptions::default());

            errors.extend(match name {
                "glusterfs" => endpoints_namespace(source, &path.child("endpointsNamespace")),
                "azureFile" => secret_namespace(source, &path.child("secretNamespace")),
                "cinder" => reference_namespace(source, path),
                _ => FieldErrors::new(),
            });

            errors
        }
    }
}

fn endpoints_namespace(source: &Value, path: &FieldPath) -> FieldErrors {
    match at(source, "endpointsNamespace").and_then(Value::as_str) {
        None => FieldErrors::new(),
        Some("") => field::invalid(
            path,
            "",
            "if the endpointnamespace is set, it must be a valid namespace name",
        )
        .into(),
        Some(name) => field::invalid_each(path, name, label_rule(name, false)),
    }
}

fn secret_namespace(source: &Value, path: &FieldPath) -> FieldErrors {
    let empty = at(source, "secretNamespace").is_some() && str_at(source, "secretNamespace").is_empty();
    empty.then(|| field::required(path, "")).into_iter().collect()
}

/// Requires the namespace of a secret, because a PersistentVolume has none.
fn reference_namespace(source: &Value, path: &FieldPath) -> FieldErrors {
    let missing = at(source, "secretRef").is_some() && str_at(source, "secretRef.namespace").is_empty();

    missing
        .then(|| field::required(&path.child("secretRef").child("namespace"), ""))
        .into_iter()
        .collect()
}

fn local(source: &Value, path: &FieldPath) -> FieldErrors {
    match str_at(source, "path") {
        "" => field::required(&path.child("path"), "").into(),
        local => no_backsteps(local, &path.child("path")).into_iter().collect(),
    }
}

fn storage_os(source: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = of_pod::validate("storageos", source, path, &PodValidationOptions::default());
    errors.extend(reference_namespace(source, path));
    errors
}

fn iscsi(source: &Value, owner: VolumeSpecOwner<'_>, path: &FieldPath) -> FieldErrors {
    let portal = str_at(source, "targetPortal");
    let mut errors = FieldErrors::new();

    if portal.is_empty() {
        errors.push(field::required(&path.child("targetPortal"), ""));
    }

    let volume = if let VolumeSpecOwner::Volume { name, .. } = owner {
        name
    } else {
        ""
    };

    let initiator = at(source, "initiatorName").and_then(Value::as_str);

    if initiator.is_some() && volume.len() + 1 + portal.len() > 64 {
        errors.push(field::invalid(
            &path.child("targetportal"),
            portal,
            of_pod::LONG_ISCSI,
        ));
    }

    match str_at(source, "iqn") {
        "" => errors.push(field::required(&path.child("iqn"), "")),
        name => errors.extend(iscsi_name(name, &path.child("iqn"))),
    }

    errors.extend(of_pod::iscsi_access(source, path));

    if at(source, "secretRef").is_some() && str_at(source, "secretRef.name").is_empty() {
        errors.push(field::required(&path.child("secretRef").child("name"), ""));
    }

    errors.extend(initiator.and_then(|name| iscsi_name(name, &path.child("initiatorname"))));
    errors
}

/// For PersistentVolumes, all invalid names have the same error text.
fn iscsi_name(name: &str, path: &FieldPath) -> Option<FieldError> {
    of_pod::iscsi_name(name, path).map(|_| field::invalid(path, name, "must be valid format"))
}

fn csi(source: &Value, path: &FieldPath) -> FieldErrors {
    let mut errors = driver_name(str_at(source, "driver"), &path.child("driver"));

    if str_at(source, "volumeHandle").is_empty() {
        errors.push(field::required(&path.child("volumeHandle"), ""));
    }

    for name in CSI_SECRETS {
        let Some(secret) = at(source, name) else { continue };
        let path = path.child(name);

        for (part, rule) in [
            ("name", dns_subdomain as fn(&str) -> Vec<String>),
            ("namespace", dns_label as fn(&str) -> _),
        ] {
            let value = str_at(secret, part);
            let path = path.child(part);

            if value.is_empty() {
                errors.push(field::required(&path, ""));
            } else {
                errors.extend(field::invalid_each(&path, value, rule(value)));
            }
        }
    }

    errors
}
