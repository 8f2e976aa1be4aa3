//! Settings with the names of upstream's KubeletConfiguration.

use std::path::{Path, PathBuf};

use serde::Deserialize;

/// The settings of the node agent that upstream's kubelet reads from a file, too.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Kubelet {
    /// Directory with the files of the static pods.
    pub static_pod_path: Option<PathBuf>,
}

/// The reason why a file with settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Read { path: PathBuf, source: std::io::Error },
    /// The file is invalid.
    #[error("cannot use {path}: {why}")]
    #[allow(missing_docs, reason = "the field names say everything")]
    Content { path: PathBuf, why: String },
}

/// The fields of the file. Others are refused, so that no setting is without effect.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct File {
    api_version: String,
    kind: String,
    static_pod_path: Option<PathBuf>,
}

impl Kubelet {
    /// The settings of a node that shares its machine with other programs.
    pub fn of_local_node(static_pod_path: PathBuf) -> Self {
        Kubelet { static_pod_path: Some(static_pod_path) }
    }

    /// Reads a KubeletConfiguration in YAML or JSON.
    ///
    /// # Errors
    /// The file cannot be read, or contains a setting that is invalid or not supported.
    pub fn read(path: &Path) -> Result<Self, SettingsError> {
        let text =
            std::fs::read(path).map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
        Self::parse(&text).map_err(|why| SettingsError::Content { path: path.to_owned(), why })
    }

    fn parse(text: &[u8]) -> Result<Self, String> {
        let (tree, duplicates) = schema::decode::yaml(text).map_err(|error| error.to_string())?;
        if !duplicates.is_empty() {
            return Err(duplicates.join(", "));
        }
        let file: File = serde_json::from_value(tree).map_err(|error| error.to_string())?;
        if file.kind != "KubeletConfiguration" || file.api_version != "kubelet.config.k8s.io/v1beta1" {
            return Err(
                "it must begin with apiVersion: kubelet.config.k8s.io/v1beta1 and kind: KubeletConfiguration"
                    .to_owned(),
            );
        }
        if file.static_pod_path.as_ref().is_some_and(|path| !path.is_absolute()) {
            return Err("staticPodPath must be an absolute path".to_owned());
        }
        Ok(Kubelet { static_pod_path: file.static_pod_path })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(fields: &str) -> Result<Kubelet, String> {
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        Kubelet::parse(format!("{head}{fields}\n").as_bytes())
    }

    #[test]
    fn settings_have_upstreams_names() {
        let settings = parse("staticPodPath: /etc/pods").expect("valid");
        assert_eq!(settings.static_pod_path, Some("/etc/pods".into()));
        let check = |fields: &str, part: &str| {
            let why = parse(fields).expect_err("invalid");
            assert!(why.contains(part), "{fields}: {why}");
        };
        check("staticPodPath: pods", "staticPodPath must be an absolute path");
        check("color: red", "unknown field `color`, expected one of");
        check("staticPodPath: /a\nstaticPodPath: /b", "already set");
        assert!(Kubelet::parse(b"kind: Pod").is_err());
    }
}
