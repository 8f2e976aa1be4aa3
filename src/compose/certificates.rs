//! Signs certificates and tokens for the controllers, which decide what is signed.
//!
//! Upstream: `pkg/controller/certificates/signer`.

use std::fmt;
use std::sync::Arc;

use access::pki::CertificateAuthority;
use access::tokens::BoundObjectRef;
use access::tokens::legacy::SecretClaims;
use apiserver::signing;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controllers::{CsrAuthority, CsrContents, TokenGenerator};
use jiff::Timestamp;
use json_tree::Value;

/// Reads and signs CertificateSigningRequests with the cluster's authority.
pub(super) struct AuthoritySigner(pub(super) Arc<CertificateAuthority>);

impl fmt::Debug for AuthoritySigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}

impl CsrAuthority for AuthoritySigner {
    fn read(&self, csr: &Value) -> Result<CsrContents, String> {
        let request = signing::read(csr)?;

        Ok(CsrContents {
            common_name: request.common_name,
            is_kubelet_client: request.is_kubelet_client,
            refusal: request.refusal,
        })
    }

    fn sign(&self, csr: &Value, now: Timestamp) -> Result<String, String> {
        let request = signing::read(csr)?;

        let usages = csr["spec"]["usages"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();

        let usages: Vec<&str> = usages.iter().filter_map(Value::as_str).collect();
        let seconds = csr["spec"]["expirationSeconds"].as_i64();
        let pem = self.0.sign_request(&request.der, &usages, seconds, now);

        pem.map(|pem| STANDARD.encode(pem))
            .map_err(|error| error.to_string())
    }
}

/// Signs tokens of service accounts that are stored in Secrets.
pub(super) struct TokenSigner(pub(super) access::tokens::ServiceAccountSigner);

impl fmt::Debug for TokenSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSigner")
    }
}

impl TokenGenerator for TokenSigner {
    fn token(&self, namespace: &str, (name, uid): (&str, &str), secret: &str, id: &str) -> Option<String> {
        let account = BoundObjectRef {
            name: name.to_owned(),
            uid: uid.to_owned(),
        };

        let claims = SecretClaims::new(namespace, &account, secret).with_id(id);
        self.0.key().map(|key| key.sign_legacy(&claims))
    }

    fn is_retired(&self, token: &str) -> bool {
        self.0.is_retired(token)
    }
}
