//! Which claims the built-in provisioner accepts, and the volume that a claim gets.
//!
//! The volume controller creates empty volumes. An operation of the servers creates the volume of a claim that
//! [is filled](is_filled), after the data is on the node.

use json_tree::{Value, json};

use crate::datasets::{Dataset, FILE_SYSTEM, RECOVER};
use crate::directories::{HOSTNAME, PROVISIONED_BY, PROVISIONER, annotation};
use crate::ids::{DatasetId, VolumeName};
use crate::tree::{at, entries_at, set, str_at, strings_at};

/// The options that belong to a mount and not to its file system, so that a node can give them to each pod.
pub const MOUNT_OPTIONS: [&str; 9] = [
    "ro",
    "nosuid",
    "nodev",
    "noexec",
    "noatime",
    "nodiratime",
    "relatime",
    "strictatime",
    "nosymfollow",
];

/// Annotation of a claim: the scheduler has chosen a node, so that a volume may be created.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Annotation of a claim: the operation that restores a backup into it.
pub const FILLED_BY: &str = "kontiki.local/filled-by";
/// Annotation of a class that overrides its parameter [`RECOVER`], because parameters cannot be changed.
pub const RECOVERS: &str = "kontiki.local/recover-from-backup";

/// The parameters of a class, with their values.
const PARAMETERS: [(&str, &[&str]); 2] = [
    (FILE_SYSTEM.0, &["ext4", "xfs", "directory"]),
    (RECOVER, &["true", "false"]),
];

/// The name of the claim in the same namespace whose data a claim asks for.
pub fn clone_source(claim: &Value) -> Option<&str> {
    let source = source(claim)?;
    let is_claim = str_at(source, "apiGroup").is_empty() && source["kind"] == "PersistentVolumeClaim";
    let is_near = ["", str_at(claim, "metadata.namespace")].contains(&str_at(source, "namespace"));
    (is_claim && is_near).then(|| str_at(source, "name"))
}

fn source(claim: &Value) -> Option<&Value> {
    at(claim, "spec.dataSourceRef").or(at(claim, "spec.dataSource"))
}

/// Whether a claim asks for existing data, so that an empty volume must not be bound to it.
pub fn wants_data(claim: &Value) -> bool {
    source(claim).is_some() || annotation(claim, FILLED_BY).is_some()
}

/// Whether an operation creates the volume of a claim.
pub fn is_filled(claim: &Value) -> bool {
    clone_source(claim).is_some() || annotation(claim, FILLED_BY).is_some()
}

/// The reason why a claim gets no volume.
pub fn refusal(claim: &Value, class: &Value) -> Option<String> {
    if str_at(claim, "spec.volumeMode") == "Block" {
        return Some("built-in volumes cannot be block devices; use volumeMode Filesystem".to_owned());
    }

    if source(claim).is_some() && clone_source(claim).is_none() {
        return Some(
            "the only data source of built-in volumes is a claim in the same namespace; remove the source and copy the \
             files, or use a CSI driver"
                .to_owned(),
        );
    }

    entries_at(class, "parameters")
        .into_iter()
        .find_map(|(name, value)| {
            let (_, values) = PARAMETERS
                .iter()
                .find(|(known, values)| *known == name && !values.contains(&value))?;

            let problem = format!("is {value:?}, and must be one of {}", values.join(", "));

            Some(format!(
                "the parameter {name} {problem}; create the class again with correct parameters"
            ))
        })
}

/// A warning about a parameter or a mount option that has no effect on a new volume. It is no reason to refuse, because earlier
/// versions ignored all of them.
pub fn ignored_parameter(class: &Value, volume: &Value) -> Option<String> {
    let mut names = entries_at(class, "parameters").into_iter().map(|(name, _)| name);

    if let Some(name) = names.find(|name| PARAMETERS.iter().all(|(known, _)| known != name)) {
        return Some(format!(
            "the parameter {name} of the class is unknown and has no effect; there are {} and {RECOVER}",
            FILE_SYSTEM.0
        ));
    }

    let mut options = strings_at(class, "mountOptions")
        .into_iter()
        .flat_map(|option| option.split(','));

    if volume["spec"]["hostPath"].is_object() {
        return options.next().map(|option| {
            format!("the mount option {option} of the class has no effect on a node of an earlier version")
        });
    }

    let option = options.find(|option| !MOUNT_OPTIONS.contains(option) && *option != "rw")?;

    Some(format!(
        "the mount option {option} of the class has no effect; there are {}",
        MOUNT_OPTIONS.join(", ")
    ))
}

/// Whether the volumes of a class start elsewhere from their backups when their node is out of service.
pub fn recovers(class: &Value) -> bool {
    annotation(class, RECOVERS).or(class["parameters"][RECOVER].as_str()) == Some("true")
}

/// The value with which volumes name a node.
pub fn hostname(node: &Value) -> &str {
    node["metadata"]["labels"][HOSTNAME]
        .as_str()
        .unwrap_or(str_at(node, "metadata.name"))
}

/// Gives a claim that comes back the size of its built-in volume, if that was enlarged later. Quotas count only claims. Returns
/// whether the claim has changed.
pub fn take_size(claim: &mut Value, volume: &Value) -> bool {
    const REQUEST: &str = "spec.resources.requests.storage";
    let size = str_at(volume, "spec.capacity.storage");

    let is_larger = Dataset::of(volume).is_some()
        && values::quantity::whole(size) > values::quantity::whole(str_at(claim, REQUEST));

    if is_larger {
        set(claim, REQUEST, size);

        if let Some(capacity) = claim.pointer_mut("/status/capacity/storage") {
            *capacity = size.into();
        }
    }

    is_larger
}

/// A reference to a claim.
pub fn reference(claim: &Value) -> Value {
    let mut reference = json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1"});

    for name in ["namespace", "name", "uid", "resourceVersion"] {
        reference[name] = json!(str_at(&claim["metadata"], name));
    }

    reference
}

/// The name of the volume for a claim.
pub fn volume_name(claim: &Value) -> String {
    format!("pvc-{}", str_at(claim, "metadata.uid"))
}

/// The volume for a claim. Without a dataset, it is a directory of the type hostPath.
pub fn volume(claim: &Value, class: &Value, hostname: &str, dataset_id: Option<&str>) -> Value {
    let place = Dataset {
        volume: VolumeName::new(volume_name(claim)),
        dataset_id: dataset_id.map(DatasetId::new),
    };

    let policy = at(class, "reclaimPolicy")
        .and_then(Value::as_str)
        .unwrap_or("Delete");

    let mut volume = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": { "name": place.volume, "annotations": { PROVISIONED_BY: PROVISIONER } },
        "spec": {
            "capacity": { "storage": claim["spec"]["resources"]["requests"]["storage"] },
            "accessModes": strings_at(claim, "spec.accessModes"),
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": str_at(class, "metadata.name"),
            "volumeMode": "Filesystem",
            "claimRef": reference(claim),
        },
    });

    if let Some(file_system) = class["parameters"][FILE_SYSTEM.0].as_str() {
        volume["metadata"]["annotations"][FILE_SYSTEM.1] = file_system.into();
    }

    if let Some(options) =
        at(class, "mountOptions").filter(|options| options.is_array() && dataset_id.is_some())
    {
        volume["spec"]["mountOptions"] = options.clone();
    }

    place.assign(&mut volume, hostname);
    volume
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directories;

    #[test]
    fn a_volume_belongs_to_its_claim_and_node() {
        let claim = json!({"metadata": {"name": "data", "namespace": "a", "uid": "u"}});
        let class = json!({"metadata": {"name": "local"}, "parameters": {"fsType": "xfs"}});

        for (dataset_id, field, path) in [
            (None, "spec.hostPath.path", "/var/lib/kontiki/volumes/pvc-u"),
            (
                Some("first"),
                "spec.local.path",
                "/var/lib/kontiki/volumes/pvc-u_first/mount/data",
            ),
        ] {
            let volume = volume(&claim, &class, "h", dataset_id);
            assert_eq!(str_at(&volume, field), path);

            assert_eq!(
                (directories::claim_uid(&volume), directories::hostname(&volume)),
                ("u", "h")
            );

            assert_eq!(annotation(&volume, FILE_SYSTEM.1), Some("xfs"));
        }
    }

    #[test]
    fn a_mount_option_of_the_class_applies_or_is_named() {
        for (options, dataset_id, applied, warning) in [
            (json!(["noatime,noexec"]), Some("first"), 1, ""),
            (
                json!(["noatime", "discard"]),
                Some("first"),
                2,
                "discard of the class has no effect; there are",
            ),
            (
                json!(["noexec"]),
                None,
                0,
                "noexec of the class has no effect on a node",
            ),
        ] {
            let class = json!({"mountOptions": options});
            let volume = volume(&json!({"metadata": {"uid": "u"}}), &class, "h", dataset_id);
            assert_eq!(strings_at(&volume, "spec.mountOptions").len(), applied, "{class}");
            let found = ignored_parameter(&class, &volume).unwrap_or_default();

            assert!(
                found.contains(warning) && found.is_empty() == warning.is_empty(),
                "{found}"
            );
        }
    }

    #[test]
    fn what_cannot_be_provided_is_refused() {
        let of_claim = json!({"kind": "PersistentVolumeClaim", "name": "old"});
        let far = json!({"kind": "PersistentVolumeClaim", "name": "old", "namespace": "b"});
        let custom = json!({"apiGroup": "example.com", "kind": "PersistentVolumeClaim", "name": "old"});

        for (spec, parameters, expected) in [
            (
                json!({"accessModes": ["ReadWriteMany"]}),
                json!({"fsType": "ext4", RECOVER: "true"}),
                "",
            ),
            (json!({"dataSource": of_claim}), json!({}), ""),
            (json!({"dataSourceRef": far}), json!({}), "in the same namespace"),
            (json!({"dataSource": custom}), json!({}), "in the same namespace"),
            (json!({"volumeMode": "Block"}), json!({}), "block devices"),
            (
                json!({}),
                json!({"fsType": "zfs"}),
                "fsType is \"zfs\", and must be one of ext4, xfs",
            ),
            (json!({}), json!({RECOVER: "yes"}), "must be one of true, false"),
            (json!({}), json!({"fstype": "xfs"}), ""),
        ] {
            let claim = json!({"metadata": {"namespace": "a"}, "spec": spec});
            let found = refusal(&claim, &json!({"parameters": parameters})).unwrap_or_default();

            assert!(
                found.contains(expected) && found.is_empty() == expected.is_empty(),
                "{claim}: {found}"
            );
        }

        let warning = |name: &str| ignored_parameter(&json!({"parameters": {name: "xfs"}}), &json!({}));
        assert!(warning("fstype").is_some_and(|text| text.contains("fstype of the class is unknown")));
        assert_eq!(warning("fsType"), None);
    }
}
