//! Parses CertificateSigningRequests for the controllers that approve and sign
//! them, and names what admission shares with the hosts that join.

use kinds::certificates::{request, signers};
use kinds::tree;
use schema::Tree;
use serde::{Deserialize, Serialize};

/// The groups of the users with a token for worker nodes: without and with a limit for the number of nodes.
pub const TOKEN_GROUPS: [&str; 2] = [
    "system:bootstrappers:kontiki:agents",
    "system:bootstrappers:kontiki:counted",
];

/// The annotation of a Node with the id of the key with which its host can join again.
pub const HOST_KEY: &str = "kontiki.local/host-key";
/// The ConfigMap in kube-system that has the [`ServerNames`] of each server under its member id.
pub const SERVERS: &str = "kontiki-servers";
/// A part of every refusal of a name that another host has.
pub const IS_TAKEN: &str = "belongs to another host";
/// A part of the refusals that end when the node stops being Ready.
pub const IS_READY: &str = "whose node is Ready";

/// The names of a server, which no worker node can have, and its size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerNames {
    /// The name of its node, if it has one.
    pub node: Option<String>,
    /// The host names and addresses in its certificates.
    pub names: Vec<String>,
    /// The addresses at which clients outside the cluster reach it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub external: Vec<std::net::IpAddr>,
    /// The bytes of memory that its host allows it.
    ///
    /// Upgrade from 0.5.0: its servers publish none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<u64>,
}

impl ServerNames {
    /// Reads an entry of the ConfigMap [`SERVERS`]. Its server replaces an entry that cannot be read.
    pub fn parse(text: &str) -> Self {
        serde_json::from_str(text).unwrap_or_default()
    }
}

/// A parsed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CsrToSign {
    /// Common name of the subject.
    pub common_name: String,
    /// Whether a node agent requests its client certificate in the form that is approved automatically.
    pub is_kubelet_client: bool,
    /// The host names and addresses that the certificate would be valid for.
    pub names: Vec<String>,
    /// Why the signer refuses the request; `None` if it accepts it.
    pub refusal: Option<String>,
    /// The request in DER.
    pub der: Vec<u8>,
}

/// The id of the key that has signed a request.
pub(crate) fn key_id(request: &request::VerifiedCsr) -> String {
    access::pki::RequestKey::id_in(&request.der).expect("the request was parsed before")
}

/// Parses the request of a CertificateSigningRequest and verifies that its sender has the private key.
pub fn read(csr: &Tree) -> Result<CsrToSign, String> {
    let parsed = request::parse(csr)?;
    let usages = tree::strings_at(csr, "spec.usages");
    let signer = tree::str_at(csr, "spec.signerName");
    let addresses = parsed.addresses.iter().map(ToString::to_string);

    Ok(CsrToSign {
        names: parsed.dns_names.iter().cloned().chain(addresses).collect(),
        common_name: parsed.common_name.clone(),
        is_kubelet_client: signer == signers::KUBELET_CLIENT && signers::is_kubelet_client(&parsed, &usages),
        refusal: signers::refusal(signer, &parsed, &usages),
        der: parsed.der,
    })
}
