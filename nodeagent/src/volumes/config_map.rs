//! configMap: the keys of a ConfigMap as files.
//!
//! Upstream: `pkg/volume/configmap`.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{ConfigMap, Volume as Spec};

use super::budget::VolumePayload;
use super::content::{self, ProjectedKeys, VolumeMedium};
use super::error::VolumeContentError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest};
use crate::model::spec;

pub struct ConfigMapVolume;

impl VolumePlugin for ConfigMapVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.config_map.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~configmap"
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move {
            let source = request
                .volume
                .config_map
                .as_ref()
                .expect("the volume matches this type");

            let mode = content::mode(source.default_mode);
            let items = ProjectedKeys::new(source.items.as_deref(), source.optional, mode);
            let payload = payload(request, &source.name, items).await?;
            content::write(request, VolumeMedium::Disk, &payload)
        })
    }

    fn changes(&self) -> bool {
        true
    }
}

/// The files of a ConfigMap in the pod's namespace.
pub async fn payload(
    request: VolumeSetupRequest<'_>,
    name: &str,
    items: ProjectedKeys<'_>,
) -> Result<VolumePayload, VolumeContentError> {
    let owner = (spec::uid(request.pod), spec::namespace(request.pod));
    let found = request.context.shared.objects.pod_config_map(owner, name).await;
    let found = found.map_err(|error| VolumeContentError::Read(Box::new(error)))?;

    let Some(ConfigMap {
        data, binary_data, ..
    }) = found
    else {
        return items.without_object("configmap", name);
    };

    let mut all: BTreeMap<String, Vec<u8>> = data
        .unwrap_or_default()
        .into_iter()
        .map(|(key, value)| (key, value.into_bytes()))
        .collect();

    all.extend(
        binary_data
            .unwrap_or_default()
            .into_iter()
            .map(|(key, value)| (key, value.0)),
    );

    items.of(request.budget, all, "config")
}
