//! Request-header authentication: a proxy in front of this server proves who it is with a client certificate, and names the
//! user of each request in headers.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/request/headerrequest`.

use super::TransportIdentity;
use crate::resources::request::query;
use access::UserInfo;
use access::pki::ClientCertificateVerifier;
use http::{HeaderMap, HeaderName};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::VerifierBuilderError;
use rustls::server::danger::ClientCertVerifier as _;
use std::sync::Arc;

/// Which proxies may name users, and in which headers. The first header with a value applies.
#[derive(Clone, Debug)]
pub struct RequestHeaderConfig {
    /// Authorities of the proxies' certificates.
    pub authorities: Vec<CertificateDer<'static>>,
    /// Common names of the proxies; any if empty.
    pub allowed_names: Vec<String>,
    /// Headers with the name of the user.
    pub username_headers: Vec<String>,
    /// Headers with the UID of the user.
    pub uid_headers: Vec<String>,
    /// Headers with a group of the user each.
    pub group_headers: Vec<String>,
    /// Beginnings of headers with further attributes of the user.
    pub extra_prefixes: Vec<String>,
}

impl RequestHeaderConfig {
    /// The user that the headers name, if any.
    pub(super) fn user(&self, headers: &HeaderMap) -> Option<UserInfo> {
        let all = |names: &[String]| -> Vec<String> {
            let values = names.iter().flat_map(|name| headers.get_all(name.as_str()));

            let values = values
                .filter_map(|value| value.to_str().ok())
                .filter(|value| !value.is_empty());

            values.map(str::to_owned).collect()
        };

        let mut user = UserInfo::new(all(&self.username_headers).into_iter().next()?, &[]);
        user.uid = all(&self.uid_headers).into_iter().next().unwrap_or_default();
        user.groups = all(&self.group_headers);

        for (name, value) in headers {
            if let (Some(key), Ok(value)) = (self.extra_key(name), value.to_str()) {
                user.extra.entry(key).or_default().push(value.to_owned());
            }
        }

        user.mark_authenticated();
        Some(user)
    }

    /// Whether a header is one of those that name a user.
    pub(crate) fn names_user(&self, name: &HeaderName) -> bool {
        let mut known = self
            .username_headers
            .iter()
            .chain(&self.uid_headers)
            .chain(&self.group_headers);

        known.any(|known| known.eq_ignore_ascii_case(name.as_str())) || self.extra_key(name).is_some()
    }

    /// The attribute in the name of a header.
    fn extra_key(&self, name: &HeaderName) -> Option<String> {
        let prefixes = self
            .extra_prefixes
            .iter()
            .map(|prefix| prefix.to_ascii_lowercase());

        let mut keys = prefixes.filter_map(|prefix| name.as_str().strip_prefix(&prefix).map(str::to_owned));
        let key = keys.next()?;
        Some(query::decode_path(&key).map(String::from).unwrap_or(key))
    }
}

/// Tells the certificates of proxies from those of users. A TLS server can only say that one of both is valid.
pub(crate) struct FrontProxyVerifier {
    users: ClientCertificateVerifier,
    proxies: ClientCertificateVerifier,
    settings: Arc<RequestHeaderConfig>,
}

impl FrontProxyVerifier {
    pub(crate) fn new(
        users: &[CertificateDer<'static>],
        settings: Arc<RequestHeaderConfig>,
    ) -> Result<Self, VerifierBuilderError> {
        Ok(Self {
            users: ClientCertificateVerifier::new(users)?,
            proxies: ClientCertificateVerifier::new(&settings.authorities)?,
            settings,
        })
    }

    /// The sender of a connection with this certificate chain.
    pub(crate) fn caller(&self, chain: &[CertificateDer<'static>]) -> TransportIdentity {
        let Some((leaf, others)) = chain.split_first() else {
            return TransportIdentity::Unknown;
        };

        let is_of = |verifier: &ClientCertificateVerifier| {
            verifier.verify_client_cert(leaf, others, UnixTime::now()).is_ok()
        };

        let own = if is_of(&self.users) {
            TransportIdentity::of_certificate(Some(leaf))
        } else {
            TransportIdentity::Unknown
        };

        let name = access::authn::user_of_certificate(leaf).unwrap_or_default().name;
        let allowed = &self.settings.allowed_names;

        if is_of(&self.proxies) && (allowed.is_empty() || allowed.contains(&name)) {
            return TransportIdentity::FrontProxy(Box::new(own));
        }

        own
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::pki::CertificateAuthority;
    use http::HeaderValue;

    fn settings(authority: &CertificateAuthority) -> RequestHeaderConfig {
        let one = |name: &str| vec![name.to_owned()];

        RequestHeaderConfig {
            authorities: vec![authority.certificate().clone()],
            allowed_names: one("front"),
            username_headers: one("X-Remote-User"),
            uid_headers: one("X-Remote-Uid"),
            group_headers: one("X-Remote-Group"),
            extra_prefixes: one("X-Remote-Extra-"),
        }
    }

    #[test]
    fn only_allowed_proxies_name_users() {
        let now = jiff::Timestamp::now();
        let authority = |name: &str| CertificateAuthority::create(name, now).expect("an authority");
        let users = authority("users");
        let proxies = authority("proxies");
        let known = [users.certificate().clone()];
        let all = FrontProxyVerifier::new(&known, Arc::new(settings(&proxies))).expect("authorities");

        let shown = |issuer: &CertificateAuthority, name: &str| {
            let issued = issuer.client(name, None, now).expect("a certificate");

            match all.caller(std::slice::from_ref(&issued.certificate)) {
                TransportIdentity::FrontProxy(_) => "proxy",
                TransportIdentity::Known(_) => "user",
                TransportIdentity::Unknown | TransportIdentity::Unreadable => "unknown",
            }
        };

        assert_eq!(shown(&proxies, "front"), "proxy");

        assert_eq!(
            shown(&proxies, "other"),
            "unknown",
            "its certificate names no user of this cluster"
        );

        assert_eq!(shown(&users, "front"), "user");
    }

    #[test]
    fn headers_name_a_user_with_groups_and_attributes() {
        let settings =
            settings(&CertificateAuthority::create("a", jiff::Timestamp::now()).expect("an authority"));

        let mut headers = HeaderMap::new();
        assert_eq!(settings.user(&headers), None);

        for (name, value) in [
            ("x-remote-user", "una"),
            ("x-remote-group", "a"),
            ("x-remote-group", "b"),
            ("x-remote-extra-example.org%2fscopes", "x"),
        ] {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }

        let user = settings.user(&headers).expect("a user");

        assert_eq!(
            (user.name.as_str(), user.groups),
            (
                "una",
                ["a", "b", "system:authenticated"].map(str::to_owned).to_vec()
            )
        );

        assert_eq!(user.extra["example.org/scopes"], ["x"]);
    }
}
