//! The certificates of a worker node: requested through the API, stored in the data directory, and renewed while the node
//! runs. The private keys never leave the node.
//!
//! Upstream: `pkg/kubelet/certificate`, `k8s.io/client-go/util/certificate`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use access::groups;
use access::pki::{CertificateRequest, IssuedCertificate, RequestKey, is_rotated};
use apiserver::signing::{IS_READY, IS_TAKEN};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::Failure;
use command::private_file::write_private;
use controller_runtime::{ObjectPath, ResourceType};
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s::k8s_openapi::api::certificates::v1::CertificateSigningRequest;

use crate::joining::SERVING_SIGNER;

const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// How long a request may take. The next attempt is a new request.
const SIGNED_MAX: Duration = Duration::from_secs(60);
/// Interval between two checks. Sleeping until the next renewal would miss changes of the clock.
const CHECK_EVERY: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(100);
/// The part of its validity after which a certificate is renewed, in percent.
const RENEW_AFTER: i32 = 70;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeCertificateKind {
    /// The node as a client of the API.
    Client,
    /// The HTTPS server of the node agent.
    Serving,
}

/// A certificate of this node with its key, and the file that contains both.
pub(super) struct NodeCertificate {
    pub(super) issued: IssuedCertificate,
    path: PathBuf,
}

impl NodeCertificateKind {
    fn file(self) -> &'static str {
        match self {
            Self::Client => "client.pem",
            Self::Serving => "serving.pem",
        }
    }
}

impl NodeCertificate {
    /// Reads the certificate of a node from its data directory. One that is missing, unreadable or expired counts as none.
    pub(super) fn load(dir: &Path, purpose: NodeCertificateKind, now: Timestamp) -> Option<Self> {
        let path = dir.join(purpose.file());
        let pem = std::fs::read(&path).ok()?;
        let issued = IssuedCertificate::from_pem(&pem, &pem)?;
        let (_, until) = issued.validity()?;
        (until > now).then_some(Self { issued, path })
    }

    /// Requests a certificate for a new key and stores it.
    ///
    /// # Errors
    /// The API refuses the request, or does not sign it in time.
    pub(super) async fn request(
        client: &controller_runtime::Client,
        dir: &Path,
        purpose: NodeCertificateKind,
        subject: (&str, &[String]),
    ) -> Result<Self, CertificateRequestError> {
        let key =
            RequestKey::generate().map_err(|error| CertificateRequestError::Refused(error.to_string()))?;

        Self::request_for(client, dir, (purpose, &key), subject).await
    }

    /// Like [`Self::request`], for an existing key.
    pub(super) async fn request_for(
        client: &controller_runtime::Client,
        dir: &Path,
        (purpose, key): (NodeCertificateKind, &RequestKey),
        (node, names): (&str, &[String]),
    ) -> Result<Self, CertificateRequestError> {
        let user = format!("system:node:{node}");

        let request = CertificateRequest::with_key(key, &user, groups::NODES, names)
            .map_err(|error| CertificateRequestError::Refused(error.to_string()))?;

        let signing = signed(client, purpose, &request.request_pem);

        let certificate = tokio::time::timeout(SIGNED_MAX, signing)
            .await
            .map_err(|_| CertificateRequestError::TimedOut)??;

        let issued = IssuedCertificate::from_pem(certificate.as_bytes(), request.key_pem.as_bytes())
            .ok_or_else(|| {
                CertificateRequestError::Refused("the signed certificate cannot be read".to_owned())
            })?;

        let path = dir.join(purpose.file());

        // One file for both, so that a crash cannot separate them.
        write_private(&path, &format!("{certificate}{}", request.key_pem))
            .map_err(CertificateRequestError::File)?;

        Ok(Self { issued, path })
    }

    /// Waits until a certificate has to be renewed. One that is missing is due at once.
    pub(super) async fn due(current: Option<&Self>) {
        while let Some(current) = current {
            let dir = current.path.parent().unwrap_or(Path::new("/"));

            if current.renewal() <= Timestamp::now() || is_rotated(dir, &current.path) {
                return;
            }

            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    /// When the certificate is renewed.
    pub(super) fn renewal(&self) -> Timestamp {
        self.issued
            .validity()
            .map_or(Timestamp::UNIX_EPOCH, |(from, until)| renewal(from, until))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

/// When a certificate of a worker node is renewed that is valid `from` one time `until` another.
pub fn renewal(from: Timestamp, until: Timestamp) -> Timestamp {
    from + until.duration_since(from) * RENEW_AFTER / 100
}

/// Why a node has got no certificate.
#[derive(Debug)]
pub(super) enum CertificateRequestError {
    /// The request was denied or is invalid.
    Refused(String),
    /// The name of the node belongs to another host.
    NameTaken {
        /// Whether the node of that host is Ready. If this host had the name before it lost its data, that changes soon.
        is_ready: bool,
        message: String,
    },
    TimedOut,
    Api(kube::Error),
    File(Failure),
}

/// The API reports a name that is taken only in the message of its refusal.
impl From<kube::Error> for CertificateRequestError {
    fn from(error: kube::Error) -> Self {
        let message = controller_runtime::failure::message(&error);

        if message.contains(IS_TAKEN) {
            Self::NameTaken {
                is_ready: message.contains(IS_READY),
                message,
            }
        } else {
            Self::Api(error)
        }
    }
}

impl std::fmt::Display for CertificateRequestError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Refused(why) | Self::NameTaken { message: why, .. } => f.write_str(why),
            Self::TimedOut => write!(f, "the request was not approved and signed within {SIGNED_MAX:?}"),
            Self::Api(error) => f.write_str(&controller_runtime::failure::message(error)),
            Self::File(failure) => write!(f, "{failure}"),
        }
    }
}

/// Sends a request, and waits until it is signed.
async fn signed(
    client: &controller_runtime::Client,
    purpose: NodeCertificateKind,
    request: &str,
) -> Result<String, CertificateRequestError> {
    let (signer, usage) = match purpose {
        NodeCertificateKind::Client => (CLIENT_SIGNER, "client auth"),
        NodeCertificateKind::Serving => (SERVING_SIGNER, "server auth"),
    };

    let resource = ResourceType::of::<CertificateSigningRequest>();

    let object = json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"generateName": "csr-"},
        "spec": {
            "request": STANDARD.encode(request), "signerName": signer,
            "usages": ["digital signature", usage],
        },
    });

    let created = client.create(&resource, ObjectPath::COLLECTION, &object).await?;

    loop {
        let found: Value = client.get(&resource, "", &created.metadata.name).await?;

        let encoded = found["status"]["certificate"]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok());

        if let Some(pem) = encoded.and_then(|bytes| String::from_utf8(bytes).ok()) {
            return Ok(pem);
        }

        let conditions = found["status"]["conditions"].as_array().into_iter().flatten();

        if let Some(end) = conditions
            .into_iter()
            .find(|one| one["type"] == "Denied" || one["type"] == "Failed")
        {
            return Err(CertificateRequestError::Refused(
                end["message"].as_str().unwrap_or("it was denied").to_owned(),
            ));
        }

        tokio::time::sleep(POLL).await;
    }
}
