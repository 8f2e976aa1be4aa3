//! The user that a client certificate identifies.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/request/x509`.

use x509_parser::der_parser::oid;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::pki::hex;
use crate::user::UserInfo;

/// Returns the time until which a certificate is valid.
pub fn expiry_of_certificate(der: &[u8]) -> Option<jiff::Timestamp> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    jiff::Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()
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
