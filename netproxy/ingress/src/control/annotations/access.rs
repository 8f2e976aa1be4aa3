//! The annotations that admit clients, and those that name Secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::ObjectKey;

use super::{AnnotationReader, line, pattern, token, tokens};
use crate::config::{
    AccessRules, BackendConfig, BackendTls, BasicAuth, ClientAuth, ExternalAuth, RateLimit, SourceRanges,
};
use crate::control::context::{CachedObject, PlanContext, PlanInputKind};
use crate::control::{plan, settings};
use crate::passwords::PasswordHash;
use crate::{certificates, template};

pub fn access(context: &PlanContext<'_>, reader: &mut AnnotationReader<'_>) -> AccessRules {
    let [allowed, former] = ["allowlist-source-range", "whitelist-source-range"]
        .map(|name| reader.parsed(name, SourceRanges::parse));

    let [unlimited, formerly] =
        ["limit-allowlist", "limit-whitelist"].map(|name| reader.parsed(name, SourceRanges::parse));

    let factor = reader
        .number("limit-burst-multiplier")
        .filter(|factor| *factor > 0)
        .unwrap_or(5);

    let rates = [("limit-rps", 1), ("limit-rpm", 60)].map(|(name, seconds): (_, u64)| {
        let count = u64::from(reader.number(name)?);

        Some(RateLimit {
            interval_ns: (seconds * 1_000_000_000).checked_div(count)?,
            burst: count * u64::from(factor),
        })
    });

    let satisfies_any = reader.one_of("satisfy", &["all", "any"]) == Some("any");

    AccessRules {
        // The solvers of cert-manager allow all addresses, and must be served by nodes of all versions.
        allowed: allowed
            .or(former)
            .filter(|ranges| satisfies_any || !ranges.contains_all()),
        denied: reader
            .parsed("denylist-source-range", SourceRanges::parse)
            .unwrap_or_default(),
        basic: basic(context, reader),
        external: external(context, reader),
        satisfies_any,
        rates: rates.into_iter().flatten().collect(),
        requests_max: reader.number("limit-connections").filter(|count| *count > 0),
        unlimited: unlimited.or(formerly).unwrap_or_default(),
    }
}

/// Reads the Secret that an annotation names. It must be in the namespace of the Ingress.
fn secret<T>(
    context: &PlanContext<'_>,
    reader: &mut AnnotationReader<'_>,
    annotation: &str,
    read: impl FnOnce(Arc<CachedObject>) -> Result<T, String>,
) -> Option<T> {
    let own = &reader.ingress.metadata.namespace;

    reader.parsed(annotation, |value| {
        let (namespace, name) = value.split_once('/').unwrap_or((own, value));

        if namespace != own {
            return Err(format!("the Secret must be in the namespace {own}"));
        }

        let found = context.get(PlanInputKind::Secret, &ObjectKey::new(own, name));
        read(found.ok_or_else(|| format!("the Secret {own}/{name:.253} does not exist"))?)
    })
}

fn basic(context: &PlanContext<'_>, reader: &mut AnnotationReader<'_>) -> Option<BasicAuth> {
    reader.one_of("auth-type", &["basic"])?;
    let is_map = reader.one_of("auth-secret-type", &["auth-file", "auth-map"]) == Some("auth-map");
    let realm = reader.parsed("auth-realm", line).unwrap_or_default();
    let users = secret(context, reader, "auth-secret", |secret| users(&secret, is_map));

    if users.is_none() && !reader.lacks_protection {
        reader.refuse("auth-type", "needs auth-secret");
    }

    Some(BasicAuth { realm, users: users? })
}

/// An error contains nothing of the Secret, because more people can read events.
fn users(secret: &CachedObject, is_map: bool) -> Result<BTreeMap<String, String>, String> {
    let lines: Vec<String> = match is_map {
        true => secret
            .data
            .keys()
            .map(|user| format!("{user}:{}", secret.decoded(user)))
            .collect(),
        false => secret.decoded("auth").lines().map(str::to_owned).collect(),
    };

    let mut users = BTreeMap::new();

    for (line, number) in lines.iter().map(|line| line.trim()).zip(1..) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let mut fields = line.split(':');

        let entry = fields
            .next()
            .zip(fields.next())
            .filter(|(_, hash)| PasswordHash::parse(hash).is_some());

        let (user, hash) = entry.ok_or_else(|| {
            format!("entry {number} of the Secret has no supported hash; create it with `htpasswd -B` and a cost of at most 12")
        })?;

        users.entry(user.to_owned()).or_insert_with(|| hash.to_owned());
    }

    if users.is_empty() {
        Err("the Secret has no users; put them into its key auth".to_owned())
    } else {
        Ok(users)
    }
}

fn external(context: &PlanContext<'_>, reader: &mut AnnotationReader<'_>) -> Option<ExternalAuth> {
    let mut is_given = false;

    let located = reader.parsed("auth-url", |url| {
        is_given = true;
        locate(context, url)
    });

    if !is_given {
        return None;
    }

    let parameter = reader
        .parsed("auth-signin-redirect-param", token)
        .unwrap_or_else(|| "rd".to_owned());

    let sign_in = reader.parsed("auth-signin", |url| {
        if url
            .split(['?', '&'])
            .skip(1)
            .any(|pair| pair.starts_with(&format!("{parameter}=")))
        {
            return template::checked(url);
        }

        let separator = if url.contains('?') { '&' } else { '?' };

        template::checked(&format!(
            "{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"
        ))
    });

    Some(ExternalAuth {
        sign_in,
        method: reader
            .one_of(
                "auth-method",
                &["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"],
            )
            .map(str::to_owned),
        return_to: reader.parsed("auth-request-redirect", template::checked),
        headers: reader
            .parsed("auth-response-headers", copied_headers)
            .unwrap_or_default(),
        always_sets_cookies: reader.flag("auth-always-set-cookie") == Some(true),
        ..located?
    })
}

fn copied_headers(value: &str) -> Result<Vec<String>, String> {
    let names = tokens(&value.to_ascii_lowercase())?;

    let own = [
        "connection",
        "content-length",
        "host",
        "transfer-encoding",
        "upgrade",
    ];

    match names.iter().find(|name| own.contains(&name.as_str())) {
        Some(name) => Err(format!("only the proxy sets the header {name}")),
        None => Ok(names),
    }
}

/// Finds the backend and the path of a URL. A client can never choose the address that the proxy connects to.
fn locate(context: &PlanContext<'_>, url: &str) -> Result<ExternalAuth, String> {
    let Some((scheme @ ("http" | "https"), rest)) = url.split_once("://") else {
        return Err("use a URL that begins with http:// or https://".to_owned());
    };

    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let path = template::checked(&format!("/{}", path.strip_prefix('/').unwrap_or(path)))?;

    if matches!(host, "$host" | "$http_host" | "$best_http_host") {
        return match path.split('?').next().is_some_and(|path| path.contains('$')) {
            true => Err("with $host, only the query can have further variables".to_owned()),
            false => Ok(ExternalAuth {
                path,
                ..ExternalAuth::default()
            }),
        };
    }

    let authority = host
        .parse::<http::uri::Authority>()
        .ok()
        .filter(|_| !host.contains(['$', '@']) && host.len() <= 260);

    let authority = authority.ok_or("its host must be a name, an address or $host")?;
    let name = authority.host().trim_matches(['[', ']']);

    let port = authority
        .port_u16()
        .unwrap_or(if scheme == "https" { 443 } else { 80 });

    let mut backend = match plan::service_of(name) {
        Some(key) => plan::backend(context, &key, &port.into()).map_err(|(_, why)| why)?,
        None => {
            settings::check_external_names(context)
                .map_err(|why| format!("{name} is not SERVICE.NAMESPACE.svc but an external name, {why}"))?;

            BackendConfig {
                external: Some((name.to_owned(), port)),
                ..BackendConfig::default()
            }
        }
    };

    let authorities = backend.service.is_empty().then(String::new);

    backend.tls = (scheme == "https").then(|| {
        BackendTls {
            name: name.to_owned(),
            authorities,
            ..BackendTls::default()
        }
        .into()
    });

    Ok(ExternalAuth {
        backend: Some((backend, host.to_owned())),
        path,
        ..ExternalAuth::default()
    })
}

pub fn client_auth(context: &PlanContext<'_>, reader: &mut AnnotationReader<'_>) -> Option<ClientAuth> {
    let mode = reader.one_of(
        "auth-tls-verify-client",
        &["on", "off", "optional", "optional_no_ca"],
    );

    let auth = ClientAuth {
        intermediates_max: reader.number("auth-tls-verify-depth").unwrap_or(1) as usize,
        admits_missing: matches!(mode, Some("optional" | "optional_no_ca")),
        admits_invalid: mode == Some("optional_no_ca"),
        subject: reader.parsed("auth-tls-match-cn", pattern),
        passes_certificate: reader.flag("auth-tls-pass-certificate-to-upstream") == Some(true),
        error_page: reader.parsed("auth-tls-error-page", template::checked),
        ..ClientAuth::default()
    };

    let has_subject = auth.subject.is_some();

    let auth = secret(context, reader, "auth-tls-secret", |secret| {
        let auth = ClientAuth {
            authorities: secret.decoded("ca.crt"),
            revoked: secret.decoded("ca.crl"),
            ..auth
        };

        certificates::client_verifier(&auth).map(|_| auth)
    });

    let auth = auth.filter(|_| mode != Some("off"));

    if auth.is_none() && !reader.lacks_protection {
        if has_subject {
            reader.refuse(
                "auth-tls-match-cn",
                "needs auth-tls-secret, and verification that is not off",
            );
        } else if mode.is_some_and(|mode| mode != "off") {
            reader.refuse("auth-tls-verify-client", "needs auth-tls-secret");
        }
    }

    auth
}

pub fn backend_tls(context: &PlanContext<'_>, reader: &mut AnnotationReader<'_>) -> BackendTls {
    let name = reader.parsed(
        "proxy-ssl-name",
        |name| match rustls::pki_types::ServerName::try_from(name) {
            Ok(_) => Ok(name.to_owned()),
            Err(_) => Err("use a DNS name".to_owned()),
        },
    );

    let verifies = reader.flag("proxy-ssl-verify") == Some(true);
    let sends_name = reader.flag("proxy-ssl-server-name") == Some(true);

    let read = secret(context, reader, "proxy-ssl-secret", |secret| {
        let authorities = verifies.then(|| secret.decoded("ca.crt"));

        authorities
            .as_deref()
            .map(certificates::authorities)
            .transpose()?;

        let pair = secret
            .data
            .contains_key("tls.key")
            .then(|| secret.pair().map(str::to_owned));

        pair.as_ref().map(certificates::certified).transpose()?;
        Ok((authorities, pair))
    });

    if verifies && (read.is_none() || name.is_none()) && !reader.lacks_protection {
        reader.refuse("proxy-ssl-verify", "needs proxy-ssl-secret and proxy-ssl-name");
    }

    let (authorities, pair) = read.unwrap_or_default();

    BackendTls {
        name: name.clone().filter(|_| sends_name).unwrap_or_default(),
        authorities,
        alternatives: name.into_iter().collect(),
        pair,
    }
}
