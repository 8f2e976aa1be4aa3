//! downwardAPI: fields of the pod as files.
//!
//! Upstream: `pkg/volume/downwardapi`.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{DownwardAPIVolumeFile, Volume as Spec};

use super::budget::VolumePayload;
use super::content::{self, VolumeMedium};
use super::error::VolumeContentError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest};
use crate::container::downward;

pub struct DownwardApiVolume;

impl VolumePlugin for DownwardApiVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.downward_api.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~downward-api"
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move {
            let source = request
                .volume
                .downward_api
                .as_ref()
                .expect("the volume matches this type");

            let payload = payload(
                request,
                source.items.as_deref(),
                content::mode(source.default_mode),
            )?;

            content::write(request, VolumeMedium::Disk, &payload)
        })
    }

    fn changes(&self) -> bool {
        true
    }
}

/// The files that `items` describe.
pub fn payload(
    request: VolumeSetupRequest<'_>,
    items: Option<&[DownwardAPIVolumeFile]>,
    mode: i32,
) -> Result<VolumePayload, VolumeContentError> {
    let pod = request.pod;
    let downward_values = request.context.downward_values;
    let mut payload = VolumePayload::default();

    for item in items.unwrap_or_default() {
        let text = match (&item.field_ref, &item.resource_field_ref) {
            (Some(field), _) => downward::field(pod, downward_values, &field.field_path),
            (None, Some(resource)) => downward::resource(pod, None, downward_values, resource),
            (None, None) => Ok(String::new()),
        };

        let text = text.map_err(VolumeContentError::DownwardApi)?;
        let file = content::file(text.into_bytes(), item.mode.unwrap_or(mode));
        payload.insert(request.budget, &item.path, file)?;
    }

    Ok(payload)
}
