//! Defaults of volumes.

use json_tree::{Value, json};

use super::{default_text, field_reference, resource_reference, round_quantities};
use crate::core::pod::image;
use crate::members::{change_at, change_items, present};
use crate::tree::{set, set_default, str_at};

/// The default file mode of Secrets, ConfigMaps, downward API files and projected volumes.
const FILE_MODE: i64 = 0o644;

/// The default validity of a projected service account token.
const TOKEN_SECONDS: i64 = 3600;

/// Sets the defaults of a volume. A volume without a source is an empty directory.
pub(super) fn volume(volume: &mut Value) {
    let given = volume.clone();
    let mut has_source = false;

    for (name, _) in present(&given).filter(|(name, _)| *name != "name") {
        has_source = true;
        change_at(volume, name, |source| self::source(name, source));
    }

    if !has_source {
        set(volume, "emptyDir", json!({}));
    }
}

/// Sets the defaults of the source in the spec of a PersistentVolume.
pub(crate) fn persistent(spec: &mut Value) {
    for name in ["hostPath", "iscsi", "rbd", "azureDisk", "scaleIO"] {
        change_at(spec, name, |source| self::source(name, source));
    }
}

fn source(name: &str, source: &mut Value) {
    if matches!(name, "secret" | "configMap" | "downwardAPI" | "projected") {
        set_default(source, "defaultMode", FILE_MODE);
    }

    match name {
        "hostPath" => set_default(source, "type", ""),
        "downwardAPI" => downward_items(source),
        "projected" => change_items(source, "sources", projection),
        "image" if str_at(source, "pullPolicy").is_empty() => {
            let policy = image::pull_policy(str_at(source, "reference"));
            set(source, "pullPolicy", policy);
        }
        "ephemeral" => change_at(source, "volumeClaimTemplate", claim_template),
        "iscsi" => default_text(source, "iscsiInterface", "default"),
        "rbd" => {
            default_text(source, "pool", "rbd");
            default_text(source, "user", "admin");
            default_text(source, "keyring", "/etc/ceph/keyring");
        }
        "azureDisk" => {
            set_default(source, "cachingMode", "ReadWrite");
            set_default(source, "fsType", "ext4");
            set_default(source, "readOnly", false);
            set_default(source, "kind", "Shared");
        }
        "scaleIO" => {
            default_text(source, "storageMode", "ThinProvisioned");
            default_text(source, "fsType", "xfs");
        }
        _ => {}
    }
}

fn projection(source: &mut Value) {
    change_at(source, "downwardAPI", downward_items);

    change_at(source, "serviceAccountToken", |token| {
        set_default(token, "expirationSeconds", TOKEN_SECONDS)
    });
}

fn downward_items(source: &mut Value) {
    change_items(source, "items", |item| {
        change_at(item, "fieldRef", field_reference);
        change_at(item, "resourceFieldRef", resource_reference);
    });
}

fn claim_template(claim: &mut Value) {
    set_default(claim, "metadata", json!({}));
    set_default(claim, "spec.volumeMode", "Filesystem");
    change_at(claim, "spec.resources.limits", round_quantities);
    change_at(claim, "spec.resources.requests", round_quantities);
}
