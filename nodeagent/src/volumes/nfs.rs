//! nfs: a directory of a file server. The node needs the program `mount.nfs`, which negotiates with the server.
//!
//! Upstream: `pkg/volume/nfs`.

use std::path::Path;
use std::time::Duration;

use api_objects::tree::str_at;
use futures::future::BoxFuture;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Volume as Spec;

use super::error::NfsError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest, empty_dir, mounts};

/// `mount.nfs` gives up by itself after two minutes.
const MOUNT_MAX: Duration = Duration::from_mins(3);

pub struct NfsVolume;

impl VolumePlugin for NfsVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.nfs.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~nfs"
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move { mount(&json!(request.volume.nfs), Vec::new(), request.path).await })
    }

    fn is_read_only(&self, volume: &Spec) -> bool {
        volume
            .nfs
            .as_ref()
            .is_some_and(|source| source.read_only == Some(true))
    }
}

/// Mounts the field `nfs` of a volume, unless something is mounted at the path.
pub(super) async fn mount(source: &Value, mut options: Vec<&str>, path: &Path) -> Result<(), VolumeError> {
    if mounts::is_mounted(path).map_err(VolumeError::io("read the mounts of", path))? {
        return Ok(());
    }

    let remote = match (str_at(source, "server"), str_at(source, "path")) {
        (server, _) if server.starts_with('-') => {
            return Err(NfsError::InvalidServer {
                server: server.to_owned(),
            }
            .into());
        }
        (server, export) if server.parse::<std::net::Ipv6Addr>().is_ok() => format!("[{server}]:{export}"),
        (server, export) => format!("{server}:{export}"),
    };

    options.extend((source["readOnly"] == true).then_some("ro"));
    empty_dir::directory(path)?;

    // The helper is started directly, so that it ends with the pod and cannot mount after the volume is released.
    let mut command = tokio::process::Command::new("/sbin/mount.nfs");
    command.arg(&remote).arg(path).kill_on_drop(true);

    if !options.is_empty() {
        command.arg("-o").arg(options.join(","));
    }

    let error = match tokio::time::timeout(MOUNT_MAX, command.output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();

            NfsError::Mount {
                remote,
                stderr: if stderr.is_empty() {
                    output.status.to_string()
                } else {
                    stderr
                },
            }
        }
        Ok(Err(error)) => NfsError::Spawn { remote, error },
        Err(_) => NfsError::Timeout { remote },
    };

    Err(error.into())
}
