//! hostPath: a path of the node.
//!
//! Upstream: `pkg/volume/hostpath`.

use std::fs::Permissions;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{HostPathVolumeSource, Volume as Spec};

use super::error::HostPathError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest, may_hang};

pub struct HostPathVolume;

impl VolumePlugin for HostPathVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.host_path.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~host-path"
    }

    /// The path of the source: the volume has no directory of its own.
    fn path(&self, _: &Path, volume: &Spec) -> PathBuf {
        volume
            .host_path
            .as_ref()
            .map(|source| PathBuf::from(&source.path))
            .unwrap_or_default()
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        let source = request
            .volume
            .host_path
            .as_ref()
            .expect("the volume matches this type");

        Box::pin(std::future::ready(check(source)))
    }
}

/// Checks that the path has the requested type, and creates it if the type permits that.
pub fn check(source: &HostPathVolumeSource) -> Result<(), VolumeError> {
    match source.type_.as_deref().unwrap_or_default() {
        "" => Ok(()),
        wanted => may_hang(|| check_type(source, wanted)),
    }
}

fn check_type(source: &HostPathVolumeSource, wanted: &str) -> Result<(), VolumeError> {
    let path = Path::new(&source.path);
    let kind = std::fs::metadata(path).ok().map(|metadata| metadata.file_type());

    let is = |ok: bool, expected: &'static str| -> Result<(), VolumeError> {
        if ok {
            return Ok(());
        }

        Err(HostPathError::WrongType {
            path: source.path.clone(),
            expected,
        }
        .into())
    };

    match wanted {
        "DirectoryOrCreate" => {
            if kind.is_none() {
                create_directory(path)?;
            }

            is(path.is_dir(), "a directory")
        }
        "FileOrCreate" => {
            if kind.is_none() {
                create_file(path)?;
            }

            is(path.is_file(), "a file")
        }
        "Directory" => is(kind.is_some_and(|kind| kind.is_dir()), "a directory"),
        "File" => is(kind.is_some_and(|kind| kind.is_file()), "a file"),
        "Socket" => is(kind.is_some_and(|kind| kind.is_socket()), "a socket file"),
        "CharDevice" => is(
            kind.is_some_and(|kind| kind.is_char_device()),
            "a character device",
        ),
        "BlockDevice" => is(kind.is_some_and(|kind| kind.is_block_device()), "a block device"),
        other => Err(HostPathError::UnknownType {
            name: other.to_owned(),
        }
        .into()),
    }
}

fn create_directory(path: &Path) -> Result<(), VolumeError> {
    std::fs::create_dir_all(path).map_err(VolumeError::io("create", path))?;

    std::fs::set_permissions(path, Permissions::from_mode(0o755))
        .map_err(VolumeError::io("change the mode of", path))
}

fn create_file(path: &Path) -> Result<(), VolumeError> {
    // Another pod may have created the file in the meantime.
    std::fs::File::options()
        .create(true)
        .append(true)
        .open(path)
        .map_err(VolumeError::io("create", path))?;

    std::fs::set_permissions(path, Permissions::from_mode(0o644))
        .map_err(VolumeError::io("change the mode of", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_decides_what_must_exist_and_what_is_created() {
        let folder = tempfile::tempdir().expect("a directory");

        for (name, kind, expected) in [
            ("a/b", "", true),
            ("a/b", "Directory", false),
            ("a/b", "FileOrCreate", false),
            ("a/b", "DirectoryOrCreate", true),
            ("a/b", "Directory", true),
            ("a/b", "FileOrCreate", false),
            ("a/c", "File", false),
            ("a/c", "FileOrCreate", true),
            ("a/c", "File", true),
            ("a/c", "DirectoryOrCreate", false),
            ("a/c", "Socket", false),
            ("/dev/null", "CharDevice", true),
            ("/dev/null", "BlockDevice", false),
        ] {
            let path = folder.path().join(name).display().to_string();

            assert_eq!(
                check(&HostPathVolumeSource {
                    path,
                    type_: Some(kind.into())
                })
                .is_ok(),
                expected,
                "{name} {kind}"
            );
        }
    }
}
