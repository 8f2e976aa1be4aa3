//! The Secret with a certificate. Its annotations show whether this controller has stored that certificate.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use json_tree::{Value, json};
use netproxy::views::UntypedObject;
use sha2::{Digest as _, Sha256};
use x509_parser::extensions::GeneralName;

/// The digest of `tls.crt`. Another writer keeps the annotation when it replaces the certificate, so a mark is not enough.
const DIGEST: &str = "kontiki.local/acme-sha256";
const DIRECTORY: &str = "kontiki.local/acme-directory";

/// A chain of certificates and its key, in PEM.
#[derive(Default)]
pub struct PemKeyPair {
    pub chain: String,
    pub key: String,
}

/// What the first certificate of a chain says.
#[derive(Debug)]
pub struct LeafCertificate {
    pub hosts: BTreeSet<String>,
    /// The end of two thirds of its lifetime.
    pub renewal: Timestamp,
    pub expiry: Timestamp,
}

impl PemKeyPair {
    /// The Secret, which is also the merge patch for an earlier one.
    pub fn secret(&self, name: &str, directory: &str) -> Value {
        json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"name": name, "annotations": {DIGEST: digest(self.chain.as_bytes()), DIRECTORY: directory}},
            "data": {"tls.crt": STANDARD.encode(&self.chain), "tls.key": STANDARD.encode(&self.key)},
        })
    }
}

impl LeafCertificate {
    /// The certificate of a Secret and the directory of its authority, if this controller has stored it.
    pub fn stored_in(secret: &UntypedObject) -> Option<(Self, &str)> {
        let chain = STANDARD.decode(secret.data.get("tls.crt")?).ok()?;
        let annotations = &secret.metadata.annotations;

        annotations
            .get(DIGEST)
            .filter(|stored| **stored == digest(&chain))?;

        Some((
            Self::parse(&chain)?,
            annotations.get(DIRECTORY).map_or("", String::as_str),
        ))
    }

    pub fn parse(chain: &[u8]) -> Option<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(chain).ok()?;
        let leaf = pem.parse_x509().ok()?;
        let names = &leaf.subject_alternative_name().ok()??.value.general_names;

        let hosts = names.iter().filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_ascii_lowercase()),
            _ => None,
        });

        let start = leaf.validity().not_before.timestamp();
        let end = leaf.validity().not_after.timestamp();

        let [renewal, expiry] =
            [end - (end - start) / 3, end].map(|second| Timestamp::from_second(second).ok());

        Some(Self {
            hosts: hosts.collect(),
            renewal: renewal?,
            expiry: expiry?,
        })
    }
}

/// SHA-256 in hexadecimal digits.
pub fn digest(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}
