//! Describes a volume in requests to its driver. The paths match upstream, because drivers and backup tools rely on them.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use api_objects::tree::{entries_at, str_at, strings_at};
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Pod, Volume};
use proto::plugins::{Abilities, Code, Usage, usage};
use values::csi::digest;

use crate::AgentOptions;
use crate::model::spec;
use crate::volumes::error::CsiError;

pub(super) const DIRECTORY: &str = "kubernetes.io~csi";
/// The file beside the mount of a volume from which drivers and other tools learn what is mounted there.
pub(super) const DATA_FILE: &str = "vol_data.json";

/// A capability of a driver on a node, with the numbers of the CSI specification.
#[derive(Clone, Copy)]
pub(super) enum NodeCapability {
    Stage = 1,
    Stats = 2,
    Expand = 3,
    CountWriters = 5,
    SetGroup = 6,
}

impl NodeCapability {
    pub(super) fn is_in(self, abilities: &Abilities) -> bool {
        abilities
            .all
            .iter()
            .any(|ability| ability.call == Some(Code { value: self as i32 }))
    }
}

/// A volume of one pod.
pub(super) struct CsiVolume {
    /// The specification of the PersistentVolume. An inline volume has only the field `csi`.
    pub(super) spec: Value,
    pub(super) driver: String,
    pub(super) handle: String,
    pub(super) target: PathBuf,
    /// `None` for an inline volume.
    pub(super) staging: Option<PathBuf>,
    pub(super) read_only: bool,
}

pub(super) fn target(pod_dir: &Path, name: &str) -> PathBuf {
    pod_dir.join("volumes").join(DIRECTORY).join(name).join("mount")
}

pub(super) fn texts(tree: &Value, path: &str) -> HashMap<String, String> {
    entries_at(tree, path)
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

impl CsiVolume {
    pub(super) fn inline(pod: &Pod, volume: &Volume, pod_dir: &Path) -> CsiVolume {
        let spec = json!({ "csi": volume.csi });

        CsiVolume {
            driver: str_at(&spec, "csi.driver").to_owned(),
            handle: format!("csi-{}", digest(&format!("{}{}", spec::uid(pod), volume.name))),
            target: target(pod_dir, &volume.name),
            staging: None,
            read_only: spec["csi"]["readOnly"] == true,
            spec,
        }
    }

    pub(super) fn persistent(pod: &Pod, volume: &Value, options: &AgentOptions) -> CsiVolume {
        let spec = volume["spec"].clone();
        let name = str_at(volume, "metadata.name");
        let driver = str_at(&spec, "csi.driver").to_owned();
        let handle = str_at(&spec, "csi.volumeHandle").to_owned();
        let shared = options.pods_dir.join("plugins/kubernetes.io/csi");

        let (target, staging) = if spec["volumeMode"] == "Block" {
            (
                shared
                    .join("volumeDevices/publish")
                    .join(name)
                    .join(spec::uid(pod)),
                shared.join("volumeDevices/staging").join(name),
            )
        } else {
            (
                target(&options.pod_dir(spec::uid(pod)), name),
                shared.join(&driver).join(digest(&handle)).join("globalmount"),
            )
        };

        // A pod may name one claim twice, and write through only one of the names.
        let claims = spec::spec(pod)
            .volumes
            .iter()
            .flatten()
            .filter_map(|volume| volume.persistent_volume_claim.as_ref());

        let only_reads = claims
            .filter(|claim| spec["claimRef"]["name"] == claim.claim_name)
            .map(|claim| claim.read_only == Some(true))
            .min();

        let read_only = spec["csi"]["readOnly"] == true || only_reads == Some(true);

        CsiVolume {
            spec,
            driver,
            handle,
            target,
            staging: Some(staging),
            read_only,
        }
    }

    /// The path and the content of [`DATA_FILE`]. A block volume has none in the pod's directory.
    pub(super) fn data(&self, node: &str) -> Option<(PathBuf, Value)> {
        let directory = self
            .target
            .parent()
            .filter(|_| self.spec["volumeMode"] != "Block")?;

        let data = json!({
            "specVolID": directory.file_name()?.to_str()?,
            "volumeHandle": self.handle,
            "driverName": self.driver,
            "nodeName": node,
            "attachmentID": values::csi::attachment_name(&self.driver, &self.handle, node),
            "volumeLifecycleMode": if self.staging.is_some() { "Persistent" } else { "Ephemeral" },
        });

        Some((directory.join(DATA_FILE), data))
    }

    /// Empty if the volume is not staged.
    pub(super) fn staging(&self, abilities: &Abilities) -> String {
        let path = self
            .staging
            .as_ref()
            .filter(|_| NodeCapability::Stage.is_in(abilities));

        path.map(|path| path.display().to_string()).unwrap_or_default()
    }

    pub(super) fn usage(&self, pod: &Pod, abilities: &Abilities) -> Usage {
        let value = match (
            self.spec["accessModes"][0].as_str(),
            NodeCapability::CountWriters.is_in(abilities),
        ) {
            (Some("ReadOnlyMany"), _) => 3,
            (Some("ReadWriteMany"), _) => 5,
            (Some("ReadWriteOncePod"), true) => 6,
            (_, true) => 7,
            (_, false) => 1,
        };

        let group = spec::fs_group(pod).filter(|_| NodeCapability::SetGroup.is_in(abilities));

        let files = usage::Files {
            kind: str_at(&self.spec, "csi.fsType").to_owned(),
            options: strings_at(&self.spec, "mountOptions")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            group: group.map(|group| group.to_string()).unwrap_or_default(),
        };

        let is_block = self.spec["volumeMode"] == "Block";

        Usage {
            block: is_block.then_some(usage::Block {}),
            files: (!is_block).then_some(files),
            access: Some(Code { value }),
        }
    }

    /// The attributes for publishing. `settings` is the specification of the CSIDriver, or null.
    pub(super) fn attributes(&self, pod: &Pod, settings: &Value) -> HashMap<String, String> {
        let mut attributes = texts(&self.spec, "csi.volumeAttributes");

        if settings["podInfoOnMount"] == true {
            let facts = [
                ("pod.name", spec::name(pod)),
                ("pod.namespace", spec::namespace(pod)),
                ("pod.uid", spec::uid(pod)),
                (
                    "serviceAccount.name",
                    spec::spec(pod)
                        .service_account_name
                        .as_deref()
                        .unwrap_or_default(),
                ),
                ("ephemeral", if self.staging.is_none() { "true" } else { "false" }),
            ];

            attributes
                .extend(facts.map(|(name, value)| (format!("csi.storage.k8s.io/{name}"), value.to_owned())));
        }

        attributes
    }

    /// A driver must declare that it accepts inline volumes, whose attributes any author of a pod chooses.
    pub(super) fn check_mode(&self, settings: &Value) -> Result<(), CsiError> {
        let mode = if self.staging.is_some() {
            "Persistent"
        } else {
            "Ephemeral"
        };

        let modes = if settings.is_null() {
            vec!["Persistent"]
        } else {
            strings_at(settings, "volumeLifecycleModes")
        };

        if modes.contains(&mode) {
            return Ok(());
        }

        let supported = modes.into_iter().map(str::to_owned).collect();

        Err(CsiError::UnsupportedMode {
            mode,
            driver: self.driver.clone(),
            supported,
        })
    }

    /// Whether the agent gives the files to the pod's `fsGroup`.
    pub(super) fn changes_group(&self, settings: &Value, abilities: &Abilities) -> bool {
        let is_exclusive = self.staging.is_none()
            || strings_at(&self.spec, "accessModes")
                .iter()
                .any(|mode| mode.starts_with("ReadWriteOnce"));

        let is_wanted = match str_at(settings, "fsGroupPolicy") {
            "None" => false,
            "File" => true,
            _ => is_exclusive && !str_at(&self.spec, "csi.fsType").is_empty(),
        };

        is_wanted
            && !self.read_only
            && self.spec["volumeMode"] != "Block"
            && !NodeCapability::SetGroup.is_in(abilities)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(mode: &str, system: &str) -> CsiVolume {
        let spec = json!({ "accessModes": [mode], "csi": { "fsType": system } });
        let target = PathBuf::new();
        let staging = Some(PathBuf::new());

        CsiVolume {
            spec,
            driver: "d".into(),
            handle: "h".into(),
            target,
            staging,
            read_only: false,
        }
    }

    #[test]
    fn the_policy_of_the_driver_decides_about_fs_group() {
        for (policy, mode, system, expected) in [
            ("", "ReadWriteOnce", "ext4", true),
            ("", "ReadWriteOncePod", "ext4", true),
            ("", "ReadWriteOnce", "", false),
            ("", "ReadWriteMany", "ext4", false),
            ("File", "ReadWriteMany", "", true),
            ("None", "ReadWriteOnce", "ext4", false),
        ] {
            let settings = json!({ "fsGroupPolicy": policy });
            let abilities = Abilities::default();

            assert_eq!(
                source(mode, system).changes_group(&settings, &abilities),
                expected,
                "{policy} {mode} {system}"
            );

            assert!(
                !CsiVolume {
                    read_only: true,
                    ..source(mode, system)
                }
                .changes_group(&settings, &abilities)
            );
        }
    }

    #[test]
    fn a_driver_must_declare_inline_volumes() {
        let inline = CsiVolume {
            staging: None,
            ..source("", "")
        };

        let declared = json!({ "volumeLifecycleModes": ["Ephemeral"] });

        let accepts = |source: &CsiVolume| {
            [&Value::Null, &declared].map(|settings| source.check_mode(settings).is_ok())
        };

        assert_eq!(
            [accepts(&inline), accepts(&source("", ""))],
            [[false, true], [true, false]]
        );
    }
}
