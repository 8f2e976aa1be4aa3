//! The identity of a client.

use api_objects::credentials::REVIEWED_CERTIFICATE;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::{Value, json};
use x509_parser::prelude::{FromDer, X509Certificate};

/// The group with all permissions in the cluster.
const MASTERS: &str = "system:masters";
/// The group of all clients with an identity.
const AUTHENTICATED: &str = "system:authenticated";
/// The name in the certificate that the API server presents to nodes.
const API_SERVER: &str = "kube-apiserver-kubelet-client";

/// A client: the subject of its certificate, or the owner of its token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthenticatedClient {
    /// The common name.
    pub name: String,
    /// The organizations, or the groups of the token's owner.
    pub groups: Vec<String>,
    /// What else the API server knows about the owner of a token, or the certificate for the API server to check.
    more: Value,
}

impl AuthenticatedClient {
    /// Reads a certificate in DER. The TLS handshake has verified it already.
    pub fn from_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let subject = certificate.subject();

        // The last of several names counts, as in the API server: a certificate must not identify two users.
        let name = subject.iter_common_name().last()?.as_str().ok()?.to_owned();

        let groups = subject
            .iter_organization()
            .filter_map(|group| group.as_str().ok())
            .map(str::to_owned);

        Some(AuthenticatedClient {
            name,
            groups: groups.collect(),
            more: json!({ "extra": { REVIEWED_CERTIFICATE: [STANDARD.encode(der)] } }),
        })
    }

    /// Reads the user in the answer of a TokenReview.
    pub(crate) fn from_review(user: &Value) -> Self {
        let groups = user["groups"].as_array().into_iter().flatten();

        AuthenticatedClient {
            name: user["username"].as_str().unwrap_or_default().to_owned(),
            groups: groups
                .filter_map(|group| group.as_str().map(str::to_owned))
                .collect(),
            more: json!({ "uid": user["uid"], "extra": user["extra"] }),
        }
    }

    /// Returns the part of a SubjectAccessReview that names the client.
    pub(crate) fn to_review(&self) -> Value {
        let mut groups = self.groups.clone();

        if !groups.iter().any(|group| group == AUTHENTICATED) {
            groups.push(AUTHENTICATED.to_owned());
        }

        let mut spec = json!({ "user": self.name, "groups": groups });

        for name in ["uid", "extra"] {
            if !self.more[name].is_null() {
                spec[name] = self.more[name].clone();
            }
        }

        spec
    }

    /// Whether the client is an API server, for itself or for a user of its proxy.
    pub(crate) fn is_server(&self) -> bool {
        self.name == API_SERVER
    }

    /// Whether the client has shown a certificate, which the cluster can revoke at any time.
    pub(crate) fn has_certificate(&self) -> bool {
        !self.more["extra"][REVIEWED_CERTIFICATE].is_null()
    }

    /// Whether the client may use every path without a review: the API server, and cluster administrators with a token.
    pub(crate) fn has_full_access(&self) -> bool {
        self.is_server() || (!self.has_certificate() && self.groups.iter().any(|group| group == MASTERS))
    }
}
