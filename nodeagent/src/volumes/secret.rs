//! secret: the keys of a Secret as files in memory.
//!
//! Upstream: `pkg/volume/secret`.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Secret, Volume as Spec};

use super::budget::VolumePayload;
use super::content::{self, ProjectedKeys, VolumeMedium};
use super::error::VolumeContentError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest};
use crate::model::spec;

pub struct SecretVolume;

impl VolumePlugin for SecretVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.secret.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~secret"
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move {
            let source = request
                .volume
                .secret
                .as_ref()
                .expect("the volume matches this type");

            let mode = content::mode(source.default_mode);
            let items = ProjectedKeys::new(source.items.as_deref(), source.optional, mode);
            let name = source.secret_name.as_deref().unwrap_or_default();
            let payload = payload(request, name, items).await?;
            content::write(request, VolumeMedium::Memory, &payload)
        })
    }

    fn changes(&self) -> bool {
        true
    }
}

/// The files of a Secret in the pod's namespace.
pub async fn payload(
    request: VolumeSetupRequest<'_>,
    name: &str,
    items: ProjectedKeys<'_>,
) -> Result<VolumePayload, VolumeContentError> {
    let owner = (spec::uid(request.pod), spec::namespace(request.pod));
    let found = request.context.shared.objects.pod_secret(owner, name).await;
    let found = found.map_err(|error| VolumeContentError::Read(Box::new(error)))?;

    let Some(Secret { data, .. }) = found else {
        return items.without_object("secret", name);
    };

    items.of(
        request.budget,
        data.unwrap_or_default()
            .into_iter()
            .map(|(key, value)| (key, value.0))
            .collect(),
        "secret",
    )
}
