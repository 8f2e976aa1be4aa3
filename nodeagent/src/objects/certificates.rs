//! The keys and certificates of `podCertificate` sources. A key never leaves the memory of the node.
//!
//! There is no task: each setup and each update of the volume takes the next step. Updates come every minute, and the API server
//! makes a signer leave at least ten for the renewal.
//!
//! Upstream: `pkg/kubelet/podcertificate`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::failure::{is_not_found, message};
use ::controller_runtime::{Client, ResourceType};
use api_objects::pem;
use api_objects::tree::{list_at, str_at};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::ObjectPath;
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, ServiceAccount};
use parking_lot::{Mutex, MutexGuard};
use rcgen::{CertificateParams, DistinguishedName, KeyPair, RsaKeySize};

use crate::model::spec;
use crate::request::{LONG, SHORT, within};

static REQUESTS: ResourceType = ResourceType::namespaced(
    "certificates.k8s.io",
    "v1beta1",
    "podcertificaterequests",
    "PodCertificateRequest",
);

/// The pauses before the reads of a new request. Most signers answer at once, and the pod then starts without a failed mount.
const PAUSES_MS: [u64; 5] = [50, 150, 300, 500, 1000];

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("cannot request the pod's certificate: {}", message(.0))]
    Api(Box<kube::Error>),
    #[error("cannot generate the key of the pod's certificate: {0}")]
    Key(String),
    #[error("the signer {signer} has not answered the PodCertificateRequest {name} yet")]
    Pending { signer: String, name: String },
    #[error("the PodCertificateRequest {name} has the condition {outcome}: {why}")]
    Refused {
        name: String,
        outcome: String,
        why: String,
    },
}

impl From<kube::Error> for CertificateError {
    fn from(error: kube::Error) -> Self {
        Self::Api(Box::new(error))
    }
}

/// One source of a pod's volume.
#[derive(Clone, Copy)]
pub struct CertificateSource<'a> {
    pub node: &'a str,
    pub pod: &'a Pod,
    /// The name of the volume, and the index of the source.
    pub place: (&'a str, usize),
    pub projection: &'a PodCertificateProjection,
}

/// A key and its certificates in PEM.
pub struct CredentialBundle {
    pub key: String,
    pub chain: String,
    pub refresh_at: Timestamp,
    pub expires_at: Timestamp,
}

#[derive(Clone)]
struct OpenRequest {
    name: String,
    uid: String,
    key: String,
}

#[derive(Clone, Default)]
struct IssuanceState {
    issued: Option<Arc<CredentialBundle>>,
    open: Option<OpenRequest>,
}

/// By the uid of the pod, the volume and the index.
type IssuanceBySource = BTreeMap<(String, String, usize), IssuanceState>;

#[derive(Clone)]
pub struct PodCertificates {
    client: Client,
    sources: Arc<Mutex<IssuanceBySource>>,
}

impl PodCertificates {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            sources: Arc::default(),
        }
    }

    /// Returns the newest credentials, and why they could not be renewed.
    pub async fn get(
        &self,
        source: CertificateSource<'_>,
        now: Timestamp,
    ) -> Result<(Arc<CredentialBundle>, Option<CertificateError>), CertificateError> {
        let id = (
            spec::uid(source.pod).to_owned(),
            source.place.0.to_owned(),
            source.place.1,
        );

        let mut progress = self.lock().entry(id.clone()).or_default().clone();

        if let Some(issued) = progress.issued.clone().filter(|issued| now < issued.refresh_at) {
            return Ok((issued, None));
        }

        let result = match (
            self.obtain(source, &mut progress.open).await.map(Arc::new),
            progress.issued.clone(),
        ) {
            (Ok(new), _) => {
                progress = IssuanceState {
                    issued: Some(new.clone()),
                    open: None,
                };

                Ok((new, None))
            }
            (Err(error), Some(old)) => Ok((old, Some(error))),
            (Err(error), None) => Err(error),
        };

        // The pod may have been forgotten meanwhile.
        self.lock().entry(id).and_modify(|known| *known = progress);
        result
    }

    pub(super) fn forget(&self, pod_uid: &str) {
        self.lock().retain(|(uid, ..), _| uid != pod_uid);
    }

    /// A refused request is repeated only when it has been deleted, which the cleaner does after 15 minutes.
    async fn obtain(
        &self,
        source: CertificateSource<'_>,
        open: &mut Option<OpenRequest>,
    ) -> Result<CredentialBundle, CertificateError> {
        if let Some(request) = open.as_ref()
            && let Some(status) = self.status(source, request).await?
        {
            return answer(source, request, &status);
        }

        let request = &*open.insert(self.create(source).await?);
        let mut status = Value::Null;

        for pause in PAUSES_MS {
            tokio::time::sleep(Duration::from_millis(pause)).await;
            status = self.status(source, request).await?.unwrap_or_default();

            if !list_at(&status, "conditions").is_empty() {
                break;
            }
        }

        answer(source, request, &status)
    }

    /// `None` if the request is gone. The node authorizer refuses the read of a missing one, so this is a list.
    async fn status(
        &self,
        source: CertificateSource<'_>,
        request: &OpenRequest,
    ) -> Result<Option<Value>, kube::Error> {
        let selector = format!("metadata.name={},spec.nodeName={}", request.name, source.node);
        let query = [("fieldSelector", selector.as_str())];

        let mut found = match within(
            SHORT,
            self.client
                .list::<Value>(&REQUESTS, spec::namespace(source.pod), &query),
        )
        .await
        {
            Err(error) if is_not_found(&error) => return Ok(None),
            listed => listed?.items,
        };

        Ok(found
            .pop()
            .filter(|object| str_at(object, "metadata.uid") == request.uid)
            .map(|object| object["status"].clone()))
    }

    async fn create(&self, source: CertificateSource<'_>) -> Result<OpenRequest, CertificateError> {
        let CertificateSource {
            node,
            pod,
            projection,
            ..
        } = source;

        let namespace = spec::namespace(pod);

        let account = spec::spec(pod)
            .service_account_name
            .as_deref()
            .unwrap_or("default");

        let of_account: Value = within(
            SHORT,
            self.client
                .get(&ResourceType::of::<ServiceAccount>(), namespace, account),
        )
        .await?;

        let of_node: Value = within(SHORT, self.client.get(&ResourceType::of::<Node>(), "", node)).await?;
        let key_type = projection.key_type.clone();

        let generated =
            tasks::spawn_blocking(move || generate(&key_type).map_err(|error| error.to_string())).await;

        let (key, stub) = generated
            .unwrap_or_else(|error| Err(error.to_string()))
            .map_err(CertificateError::Key)?;

        let owner =
            json!({ "apiVersion": "v1", "kind": "Pod", "name": spec::name(pod), "uid": spec::uid(pod) });

        let object = json!({
            "apiVersion": REQUESTS.api_version(),
            "kind": "PodCertificateRequest",
            "metadata": { "generateName": "req-", "ownerReferences": [owner] },
            "spec": {
                "signerName": projection.signer_name,
                "podName": spec::name(pod),
                "podUID": spec::uid(pod),
                "serviceAccountName": account,
                "serviceAccountUID": of_account["metadata"]["uid"],
                "nodeName": node,
                "nodeUID": of_node["metadata"]["uid"],
                "maxExpirationSeconds": projection.max_expiration_seconds,
                "stubPKCS10Request": stub,
                "unverifiedUserAnnotations": projection.user_annotations,
            },
        });

        let created = within(
            LONG,
            self.client
                .create(&REQUESTS, ObjectPath::collection_in(namespace), &object),
        )
        .await?
        .metadata;

        Ok(OpenRequest {
            name: created.name,
            uid: created.uid,
            key,
        })
    }

    fn lock(&self) -> MutexGuard<'_, IssuanceBySource> {
        self.sources.lock()
    }
}

/// The API server has checked that the certificate has the key and the times of the request.
fn answer(
    source: CertificateSource<'_>,
    request: &OpenRequest,
    status: &Value,
) -> Result<CredentialBundle, CertificateError> {
    let name = request.name.clone();

    let Some(condition) = list_at(status, "conditions").first() else {
        return Err(CertificateError::Pending {
            signer: source.projection.signer_name.clone(),
            name,
        });
    };

    if condition["type"] != "Issued" {
        let why = format!(
            "{}: {}",
            str_at(condition, "reason"),
            str_at(condition, "message")
        );

        return Err(CertificateError::Refused {
            name,
            outcome: str_at(condition, "type").to_owned(),
            why,
        });
    }

    let [refresh_at, expires_at] =
        ["beginRefreshAt", "notAfter"].map(|name| str_at(status, name).parse().unwrap_or_default());

    let chain = pem::blocks(str_at(status, "certificateChain").as_bytes())
        .iter()
        .map(ToString::to_string)
        .collect();

    Ok(CredentialBundle {
        key: request.key.clone(),
        chain,
        refresh_at,
        expires_at,
    })
}

/// Returns a key in PEM, and in base64 an empty request that it has signed.
fn generate(key_type: &str) -> Result<(String, String), rcgen::Error> {
    let key = match key_type {
        "RSA3072" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_3072),
        "RSA4096" => KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, RsaKeySize::_4096),
        "ECDSAP256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        "ECDSAP384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
        "ECDSAP521" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512),
        "ED25519" => ed25519(),
        _ => Err(rcgen::Error::KeyGenerationUnavailable),
    }?;

    let mut empty = CertificateParams::default();
    empty.distinguished_name = DistinguishedName::new();

    Ok((
        key.serialize_pem(),
        STANDARD.encode(empty.serialize_request(&key)?.der()),
    ))
}

/// rcgen would write version 2 of PKCS#8, which OpenSSL 3.0 cannot read.
fn ed25519() -> Result<KeyPair, rcgen::Error> {
    let document = aws_lc_rs::signature::Ed25519KeyPair::generate().and_then(|key| key.to_pkcs8v1());
    KeyPair::try_from(document.map_err(|_| rcgen::Error::RingUnspecified)?.as_ref())
}
