//! Validation of a pod's volumes, which need a unique name and exactly one source.

use std::collections::{BTreeMap, BTreeSet};

use json_tree::Value;

use super::options::PodValidationOptions;
use super::{FieldPath, label, mounts, volume_sources};
use crate::field::{self, FieldError, FieldErrors};
use crate::members::present;
use crate::names::dns_subdomain;
use crate::tree::{at, list_at, str_at};

/// All sources in the order in which upstream validates them: the JSON name, the name in the error for a
/// second source, and the name in other errors. Upstream's spelling is not always the same.
const SOURCES: [(&str, &str, &str); 30] = [
    ("emptyDir", "emptyDir", "emptyDir"),
    ("hostPath", "hostPath", "hostPath"),
    ("gitRepo", "gitRepo", "gitRepo"),
    ("gcePersistentDisk", "gcePersistentDisk", "persistentDisk"),
    (
        "awsElasticBlockStore",
        "awsElasticBlockStore",
        "awsElasticBlockStore",
    ),
    ("secret", "secret", "secret"),
    ("nfs", "nfs", "nfs"),
    ("iscsi", "iscsi", "iscsi"),
    ("glusterfs", "glusterfs", "glusterfs"),
    ("flocker", "flocker", "flocker"),
    (
        "persistentVolumeClaim",
        "persistentVolumeClaim",
        "persistentVolumeClaim",
    ),
    ("rbd", "rbd", "rbd"),
    ("cinder", "cinder", "cinder"),
    ("cephfs", "cephFS", "cephfs"),
    ("quobyte", "quobyte", "quobyte"),
    ("downwardAPI", "downwarAPI", "downwardAPI"),
    ("fc", "fc", "fc"),
    ("flexVolume", "flexVolume", "flexVolume"),
    ("configMap", "configMap", "configMap"),
    ("azureFile", "azureFile", "azureFile"),
    ("vsphereVolume", "vsphereVolume", "vsphereVolume"),
    (
        "photonPersistentDisk",
        "photonPersistentDisk",
        "photonPersistentDisk",
    ),
    ("portworxVolume", "portworxVolume", "portworxVolume"),
    ("azureDisk", "azureDisk", "azureDisk"),
    ("storageos", "storageos", "storageos"),
    ("projected", "projected", "projected"),
    ("scaleIO", "scaleIO", "scaleIO"),
    ("csi", "csi", "csi"),
    ("ephemeral", "ephemeral", "ephemeral"),
    ("image", "image", "image"),
];

/// Returns the valid volumes by name, and the errors in all others.
pub(super) fn validate<'a>(
    volumes: &'a [Value],
    pod_meta: Option<&Value>,
    path: &FieldPath,
    options: &PodValidationOptions,
) -> (BTreeMap<&'a str, &'a Value>, FieldErrors) {
    let pod_name = pod_meta.map_or("", |meta| str_at(meta, "name"));

    let created: BTreeSet<String> = volumes
        .iter()
        .filter(|volume| !pod_name.is_empty() && at(volume, "ephemeral").is_some())
        .map(|volume| format!("{pod_name}-{}", str_at(volume, "name")))
        .collect();

    let mut good = BTreeMap::new();
    let mut errors = FieldErrors::new();

    for (index, volume) in volumes.iter().enumerate() {
        let path = path.index(index);
        let name = str_at(volume, "name");
        let mut own = source(volume, pod_name, &path, options);
        let name_path = path.child("name");

        if name.is_empty() {
            own.push(field::required(&name_path, ""));
        } else {
            own.extend(label(name, &name_path));
        }

        if good.contains_key(name) {
            own.push(field::duplicate(&name_path, name));
        }

        if own.is_empty() {
            good.insert(name, volume);
        }

        errors.extend(own);
        let claim = str_at(volume, "persistentVolumeClaim.claimName");

        if created.contains(claim) {
            let text = "must not reference a PVC that gets created for an ephemeral volume";

            errors.push(field::invalid(
                &path.child("persistentVolumeClaim").child("claimName"),
                claim,
                text,
            ));
        }
    }

    (good, errors)
}

fn source(volume: &Value, pod_name: &str, path: &FieldPath, options: &PodValidationOptions) -> FieldErrors {
    let mut errors = FieldErrors::new();
    let mut found = false;
    let position = |(name, _)| SOURCES.iter().position(|(known, ..)| *known == name);

    // One bit for each source, so that the few that are present are visited in the order of the table.
    let mut given = present(volume)
        .filter_map(position)
        .fold(0u32, |given, position| given | (1 << position));

    while given != 0 {
        let (name, second, own) = SOURCES[given.trailing_zeros() as usize];
        given &= given - 1;
        let source = &volume[name];

        if found {
            errors.push(field::forbidden(
                &path.child(second),
                "may not specify more than 1 volume type",
            ));
        } else {
            found = true;
            errors.extend(volume_sources::validate(name, source, &path.child(own), options));

            if name == "ephemeral" {
                errors.extend(claim_name(volume, pod_name, path));
            }
        }

        if name == "iscsi" {
            errors.extend(iscsi_name(volume, source, path));
        }
    }

    if !found {
        errors.push(field::required(path, "must specify a volume type"));
    }

    errors
}

/// Validates the name of the claim for an ephemeral volume, which consists of the names of the pod and the
/// volume.
fn claim_name(volume: &Value, pod_name: &str, path: &FieldPath) -> FieldErrors {
    let name = str_at(volume, "name");

    if pod_name.is_empty() || name.is_empty() {
        return FieldErrors::new();
    }

    let claim = format!("{pod_name}-{name}");
    let text = |text| format!("PVC name {}: {text}", field::quote(&claim));

    dns_subdomain(&claim)
        .into_iter()
        .map(|rule| field::invalid(&path.child("name"), name, text(rule)))
        .collect()
}

fn iscsi_name(volume: &Value, iscsi: &Value, path: &FieldPath) -> Option<FieldError> {
    let name = str_at(volume, "name");
    let length = name.len() + 1 + str_at(iscsi, "targetPortal").len();
    let too_long = at(iscsi, "initiatorName").is_some() && length > 64;
    too_long.then(|| field::invalid(&path.child("name"), name, volume_sources::LONG_ISCSI))
}

/// Whether a stored spec projects a token to a path that is invalid now.
pub(super) fn has_outside_token(spec: &Value) -> bool {
    list_at(spec, "volumes")
        .iter()
        .flat_map(|volume| list_at(volume, "projected.sources"))
        .filter_map(|source| at(source, "serviceAccountToken"))
        .any(|token| !mounts::unreserved_path(str_at(token, "path"), &FieldPath::root()).is_empty())
}
