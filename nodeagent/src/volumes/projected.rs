//! projected: several sources in one volume, among them service account tokens and certificates.
//!
//! The volume is always in memory, whatever its sources are, because tokens, keys and Secrets must not reach a disk. The
//! agent reads all sources before it writes a file, so a source that fails leaves the previous content complete.
//!
//! Upstream: `pkg/volume/projected`.

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{
    Pod, PodCertificateProjection, ServiceAccountTokenProjection, Volume as Spec, VolumeProjection,
};

use super::budget::{FileProjection, VolumePayload};
use super::content::{self, ProjectedKeys, VolumeMedium};
use super::error::VolumeContentError;
use super::{VolumeError, VolumePlugin, VolumeSetupRequest, config_map, downward_api, secret};
use crate::events::EventType;
use crate::model::spec;
use crate::objects::TokenKey;
use crate::objects::certificates::{CertificateError, CertificateSource};

/// How long a signer may take for a renewal before the pod gets a warning, as upstream.
const OVERDUE: jiff::SignedDuration = jiff::SignedDuration::from_mins(10);

pub struct ProjectedVolume;

impl VolumePlugin for ProjectedVolume {
    fn matches(&self, volume: &Spec) -> bool {
        volume.projected.is_some()
    }

    fn directory(&self) -> &'static str {
        "kubernetes.io~projected"
    }

    fn set_up<'a>(&'a self, request: VolumeSetupRequest<'a>) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(async move {
            let source = request
                .volume
                .projected
                .as_ref()
                .expect("the volume matches this type");

            let mode = content::mode(source.default_mode);
            let mut all = VolumePayload::default();

            for projection in source.sources.iter().flatten().enumerate() {
                all.extend(payload(request, projection, mode).await?);
            }

            content::write(request, VolumeMedium::Memory, &all)
        })
    }

    fn changes(&self) -> bool {
        true
    }
}

async fn payload(
    request: VolumeSetupRequest<'_>,
    (index, projection): (usize, &VolumeProjection),
    mode: i32,
) -> Result<VolumePayload, VolumeContentError> {
    if let Some(source) = &projection.config_map {
        let items = ProjectedKeys::new(source.items.as_deref(), source.optional, mode);
        return config_map::payload(request, &source.name, items).await;
    }

    if let Some(source) = &projection.secret {
        let items = ProjectedKeys::new(source.items.as_deref(), source.optional, mode);
        return secret::payload(request, &source.name, items).await;
    }

    if let Some(source) = &projection.downward_api {
        return downward_api::payload(request, source.items.as_deref(), mode);
    }

    if let Some(source) = &projection.service_account_token {
        return token(request, source, mode).await;
    }

    if let Some(source) = &projection.cluster_trust_bundle {
        let anchors = request
            .context
            .shared
            .objects
            .trust_bundles
            .anchors(source)
            .await?;

        return credentials(request, [(&source.path, anchors)], mode);
    }

    if let Some(source) = &projection.pod_certificate {
        return Box::pin(certificate(request, index, source, mode)).await;
    }

    Err(VolumeContentError::UnsupportedProjection)
}

async fn certificate(
    request: VolumeSetupRequest<'_>,
    index: usize,
    projection: &PodCertificateProjection,
    mode: i32,
) -> Result<VolumePayload, VolumeContentError> {
    let pod = request.pod;
    let shared = request.context.shared;
    let now = request.context.now;

    let source = CertificateSource {
        node: &shared.options.node_name,
        pod,
        place: (&request.volume.name, index),
        projection,
    };

    let (issued, failure) = shared
        .objects
        .certificates
        .get(source, now)
        .await
        .map_err(Box::new)?;

    let is_overdue = now.duration_since(issued.refresh_at) > OVERDUE;

    if let Some(failure) =
        failure.filter(|failure| is_overdue || matches!(failure, CertificateError::Refused { .. }))
    {
        let reason = if now > issued.expires_at {
            "CertificateExpired"
        } else {
            "CertificateOverdueForRefresh"
        };

        shared
            .recorder
            .pod(pod, EventType::Warning, reason, failure.to_string());
    }

    let files = [
        (
            &projection.credential_bundle_path,
            format!("{}{}", issued.key, issued.chain),
        ),
        (&projection.key_path, issued.key.clone()),
        (&projection.certificate_chain_path, issued.chain.clone()),
    ];

    let wanted = files
        .into_iter()
        .filter_map(|(path, text)| Some((path.as_ref()?, text)));
    credentials(request, wanted, mode)
}

async fn token(
    request: VolumeSetupRequest<'_>,
    source: &ServiceAccountTokenProjection,
    mode: i32,
) -> Result<VolumePayload, VolumeContentError> {
    let pod = request.pod;

    let key = TokenKey {
        namespace: spec::namespace(pod).to_owned(),
        service_account: spec::spec(pod)
            .service_account_name
            .clone()
            .unwrap_or_else(|| "default".into()),
        pod_name: spec::name(pod).to_owned(),
        pod_uid: spec::uid(pod).to_owned(),
        audience: source.audience.clone().unwrap_or_default(),
        expiration_seconds: source.expiration_seconds.unwrap_or(3600),
    };

    let token = request
        .context
        .shared
        .objects
        .token(key, request.context.now)
        .await;

    let token = token.map_err(|error| VolumeContentError::Token(Box::new(error)))?;
    credentials(request, [(&source.path, token)], mode)
}

/// The payload of credentials, each with its path.
fn credentials<'a>(
    request: VolumeSetupRequest<'_>,
    files: impl IntoIterator<Item = (&'a String, String)>,
    mode: i32,
) -> Result<VolumePayload, VolumeContentError> {
    let mut payload = VolumePayload::default();

    for (path, text) in files {
        payload.insert(request.budget, path, credential_file(request.pod, text, mode))?;
    }

    Ok(payload)
}

fn credential_file(pod: &Pod, text: String, mode: i32) -> FileProjection {
    let owner = common_user(pod);

    // The containers read the file as its owner or through fsGroup, so that other users need no permission.
    let mode = if owner.is_some() || spec::fs_group(pod).is_some() {
        0o600
    } else {
        mode
    };

    FileProjection {
        owner,
        ..content::file(text.into_bytes(), mode)
    }
}

/// The user that all containers run as, if they share one.
fn common_user(pod: &Pod) -> Option<u32> {
    let shared = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|context| context.run_as_user);

    let mut users = spec::containers(pod).map(|(_, container)| {
        container
            .security_context
            .as_ref()
            .and_then(|own| own.run_as_user)
            .or(shared)
    });

    let first = users.next()??;

    users
        .all(|user| user == Some(first))
        .then(|| u32::try_from(first).ok())
        .flatten()
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::volumes::testing::{self, VolumeFixture};

    #[tokio::test]
    async fn trust_bundles_spend_the_budget() {
        let fixture = VolumeFixture::new().await;
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let bundle = json!({"metadata": {"name": "roots"}, "spec": {"trustBundle": pem}});
        fixture
            .api
            .put("/apis/certificates.k8s.io/v1beta1/clustertrustbundles", bundle);

        // Each directory counts, so the test needs no large bundle.
        let source = |number| json!({"clusterTrustBundle": {"name": "roots", "path": format!("{}{number}", "a/".repeat(2000))}});
        let sources: Vec<_> = (0..100).map(source).collect();
        let mut objects = testing::objects(json!({}));
        objects["pod"]["spec"]["volumes"] = json!([{"name": "v", "projected": {"sources": sources}}]);

        let refusal = fixture.set_up(&objects).await.expect_err("it is too large");
        assert!(refusal.contains("exceed 256 MiB"), "{refusal}");
    }

    #[test]
    fn a_token_is_private_if_the_pod_has_a_group_or_one_user() {
        for (shared, own, expected) in [
            (json!({}), json!({}), (0o644, None)),
            (json!({}), json!({"runAsUser": 5}), (0o644, None)),
            (json!({"fsGroup": 7}), json!({}), (0o600, None)),
            (json!({"runAsUser": 5}), json!({}), (0o600, Some(5))),
            (json!({"runAsUser": 5}), json!({"runAsUser": 6}), (0o644, None)),
        ] {
            let containers = json!([{"name": "a"}, {"name": "b", "securityContext": own}]);
            let pod = json!({"spec": {"securityContext": shared, "containers": containers}});
            let file = credential_file(&json_tree::from_value(pod).expect("a pod"), String::new(), 0o644);
            assert_eq!((file.mode, file.owner), expected, "{shared} {own}");
        }
    }
}
