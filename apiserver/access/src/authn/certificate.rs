//! The user that a client certificate identifies.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/request/x509`.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use x509_parser::der_parser::oid;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::pki::hex;
use crate::user::UserInfo;

/// Bytes of the digest in the id of a certificate. Its issuer chooses the serial number, so a client cannot search for a collision.
const ID_BYTES: usize = 8;

/// What the cluster knows about a client certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// A digest of the signed part. The holder can derive a second valid ECDSA signature, so the whole certificate has several.
    pub id: String,
    /// The common name of the subject.
    pub user: String,
    /// The organizations of the subject.
    pub groups: Vec<String>,
    /// The common name of the issuer.
    pub authority: String,
    /// When it becomes valid. Most issuers set an earlier time than that of the signature.
    pub from: Timestamp,
    /// When it expires.
    pub expires: Timestamp,
}

impl ClientCertificate {
    /// Reads a certificate in DER. Returns `None` unless it names a user.
    pub fn parse(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let mut user = user_of_certificate(der).filter(|user| !user.name.is_empty())?;
        user.groups.retain(|group| group != crate::groups::AUTHENTICATED);

        let signed = certificate.tbs_certificate.as_ref();
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, signed);
        let issuer = certificate.issuer().iter_common_name().next();
        let validity = certificate.validity();

        Some(Self {
            id: hex(&digest.as_ref()[..ID_BYTES]),
            user: user.name,
            groups: user.groups,
            authority: issuer
                .and_then(|name| name.as_str().ok())
                .unwrap_or_default()
                .to_owned(),
            from: Timestamp::from_second(validity.not_before.timestamp()).unwrap_or(Timestamp::MIN),
            // The end of the year 9999, which stands for "never", is beyond the range of a timestamp.
            expires: Timestamp::from_second(validity.not_after.timestamp()).unwrap_or(Timestamp::MAX),
        })
    }

    /// Whether a text has the form of an id.
    pub fn is_id(text: &str) -> bool {
        text.len() == 2 * ID_BYTES && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    }
}

/// Returns the time until which a certificate is valid.
pub fn expiry_of_certificate(der: &[u8]) -> Option<Timestamp> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
}

/// Returns the user of a verified certificate: its common name is the user's name, and its organizations are the
/// groups. Returns `None` if the bytes are not a certificate, and a user without a name if the certificate has no
/// common name.
pub fn user_of_certificate(der: &[u8]) -> Option<UserInfo> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let subject = certificate.subject();

    let name = subject
        .iter_common_name()
        .last()
        .and_then(|name| name.as_str().ok())
        .unwrap_or_default();

    if name.is_empty() {
        return Some(UserInfo::default());
    }

    let organizations = subject
        .iter_organization()
        .filter_map(|group| group.as_str().ok());

    let uid = subject
        .iter_by_oid(&oid!(1.3.6.1.4.1.57683.2))
        .next()
        .and_then(|uid| uid.as_str().ok());

    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, der);

    let mut user = UserInfo {
        name: name.to_owned(),
        uid: uid.unwrap_or_default().to_owned(),
        groups: organizations.map(str::to_owned).collect(),
        ..UserInfo::default()
    };

    let credential = format!("X509SHA256={}", hex(digest.as_ref()));

    user.extra.insert(
        "authentication.kubernetes.io/credential-id".to_owned(),
        vec![credential],
    );

    user.mark_authenticated();
    Some(user)
}
