//! flexVolume: a program on the node mounts the volume. Drivers that attach volumes are not supported.
//!
//! Upstream: `pkg/volume/flexvolume`.

use std::path::{Path, PathBuf};

use api_objects::tree::{entries_at, str_at};
use base64::Engine as _;
use futures::future::BoxFuture;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Volume as Spec;
use serde::{Deserialize, Serialize};

use super::error::FlexError;
use super::{
    VolumeError, VolumePlugin, VolumeSetupRequest, empty_dir, labels, layout, mounts, pending_group, program,
    volumes_dir,
};
use crate::context::AgentContext;
use crate::model::spec;
use crate::state::StateRecord;

const DRIVERS: &str = "/usr/libexec/kubernetes/kubelet-plugins/volume/exec";

pub struct FlexVolume;

impl VolumePlugin for FlexVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.flex_volume.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~flexvolume"
    }

    fn path(&self, pod_dir: &Path, volume: &Spec) -> PathBuf {
        layout::inline(pod_dir, self.directory(), &json!(volume))
    }

    fn convert(&self, pod_dir: &Path, volume: &Spec) {
        let _ = std::fs::remove_dir(volumes_dir(pod_dir, self.directory()).join(&volume.name));
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(
            async move { mount(request, &json!(request.volume.flex_volume), &request.volume.name).await },
        )
    }

    fn is_read_only(&self, volume: &Spec) -> bool {
        volume
            .flex_volume
            .as_ref()
            .is_some_and(|source| source.read_only == Some(true))
    }
}

/// A volume that a driver was asked to mount. The key is `POD-UID/VOLUME`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct FlexRecord {
    driver: PathBuf,
    path: String,
}

impl StateRecord for FlexRecord {
    const KIND: &'static str = "flex";
}

/// Mounts the field `flexVolume` of the volume or persistent volume `name`, unless something is mounted at the path.
pub(super) async fn mount(
    request: VolumeSetupRequest<'_>,
    source: &Value,
    name: &str,
) -> Result<(), VolumeError> {
    let shared = request.context.shared;
    let path = request.path;

    if mounts::is_mounted(path).map_err(VolumeError::io("read the mounts of", path))? {
        return Ok(());
    }

    let driver = location(str_at(source, "driver"))?;
    let capabilities = call(&driver, &["init"]).await?["capabilities"].take();

    if capabilities["attach"] != false {
        return Err(FlexError::Attaches { driver }.into());
    }

    if source["readOnly"] != true && capabilities["selinuxRelabel"] != false {
        labels::permit(&request)?;
    }

    let options = options(request, source, name).await?.to_string();
    empty_dir::directory(path)?;

    let mounted = FlexRecord {
        driver,
        path: path.to_string_lossy().into_owned(),
    };

    shared
        .state
        .put(
            &format!("{}/{}", spec::uid(request.pod), request.volume.name),
            Some(&mounted),
        )
        .await?;

    if source["readOnly"] != true && capabilities["fsGroup"] != false {
        pending_group::note(&request)?;
    }

    call(&mounted.driver, &["mount", &mounted.path, &options]).await?;
    Ok(())
}

/// Has the drivers unmount the volumes of a pod.
pub(super) async fn release(shared: &AgentContext, pod_uid: &str) -> Result<(), VolumeError> {
    for (key, FlexRecord { driver, path }) in shared.state.all(&format!("{pod_uid}/"))? {
        let answer = call(&driver, &["unmount", &path]).await;

        // Drivers refuse what they have not mounted.
        if mounts::is_mounted(Path::new(&path)).unwrap_or(true) {
            answer?;
        }

        shared.state.put::<FlexRecord>(&key, None).await?;
    }

    Ok(())
}

/// The program of the driver `VENDOR/NAME`.
fn location(driver: &str) -> Result<PathBuf, FlexError> {
    if driver
        .split('/')
        .any(|part| part.is_empty() || part.starts_with('.'))
    {
        return Err(FlexError::InvalidDriver {
            name: driver.to_owned(),
        });
    }

    Ok(Path::new(DRIVERS)
        .join(driver.replace('/', "~"))
        .join(driver.rsplit('/').next().unwrap_or(driver)))
}

async fn call(driver: &Path, arguments: &[&str]) -> Result<Value, FlexError> {
    let output = program::output(driver.as_os_str(), arguments).await?;

    // Drivers answer on either stream.
    let printed = [output.stdout, output.stderr].concat();
    let answer: Value = serde_json::from_slice(&printed).unwrap_or_default();

    if answer["status"] == "Success" {
        return Ok(answer);
    }

    let why = answer["message"]
        .as_str()
        .or(answer["status"].as_str())
        .unwrap_or("its answer is not JSON");

    Err(FlexError::Call {
        driver: driver.to_owned(),
        operation: arguments[0].to_owned(),
        message: why.to_owned(),
    })
}

async fn options(request: VolumeSetupRequest<'_>, source: &Value, name: &str) -> Result<Value, VolumeError> {
    let pod = request.pod;

    let mut all = json!({
        "kubernetes.io/fsType": str_at(source, "fsType"),
        "kubernetes.io/readwrite": if source["readOnly"] == true { "ro" } else { "rw" },
        "kubernetes.io/pvOrVolumeName": name,
        "kubernetes.io/pod.name": pod.metadata.name,
        "kubernetes.io/pod.namespace": spec::namespace(pod),
        "kubernetes.io/pod.uid": spec::uid(pod),
        "kubernetes.io/serviceAccount.name": spec::spec(pod).service_account_name,
    });

    if let Some(group) = spec::fs_group(pod) {
        all["kubernetes.io/mounterArgs.FsGroup"] = group.to_string().into();
    }

    if let Some(secret) =
        super::secret_ref::referenced_secret(request.context.shared, pod, &source["secretRef"]).await?
    {
        // Without this rule, a driver would get any Secret.
        if secret.type_.as_deref() != Some(str_at(source, "driver")) {
            return Err(FlexError::SecretType {
                driver: source["driver"].clone(),
            }
            .into());
        }

        for (key, value) in secret.data.into_iter().flatten() {
            all[format!("kubernetes.io/secret/{key}")] =
                base64::engine::general_purpose::STANDARD.encode(value.0).into();
        }
    }

    entries_at(source, "options")
        .into_iter()
        .for_each(|(key, value)| all[key] = value.into());

    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_is_in_the_folder_of_drivers() {
        assert_eq!(
            location("example.com/lvm").ok(),
            Some(Path::new(DRIVERS).join("example.com~lvm/lvm"))
        );

        for name in ["..", "a/..", "/bin/sh", "a/"] {
            assert!(location(name).is_err(), "{name}");
        }
    }
}
