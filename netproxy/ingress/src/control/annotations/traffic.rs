//! The annotations that direct and change requests.

use super::{AnnotationReader, IngressAnnotations, access, line, list, pattern, token, tokens};
use crate::config::{Canary, CookieAffinity, Cors, IngressPolicy};
use crate::control::context::PlanContext;
use crate::template;

/// The defaults of ingress-nginx.
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_AGE_SECONDS: u32 = 1_728_000;

/// Takes all supported annotations. `prefers_https` is the default of `ssl-redirect`.
pub fn read(
    context: &PlanContext<'_>,
    reader: &mut AnnotationReader<'_>,
    prefers_https: bool,
) -> IngressAnnotations {
    let rewrite = reader.parsed("rewrite-target", template::checked);

    // The traits of the Ingress have these two, because they concern other Ingresses too.
    reader.flag("use-regex");
    reader.parsed("server-alias", Ok);

    let is_url = |target: &String| {
        ["http://", "https://", "$scheme"]
            .iter()
            .any(|start| target.starts_with(start))
    };

    let redirects = [
        redirect(reader, "temporal-redirect", 302),
        redirect(reader, "permanent-redirect", 301),
    ];

    let policy = IngressPolicy {
        access: access::access(context, reader),
        redirect: redirects
            .into_iter()
            .flatten()
            .next()
            .or(rewrite.clone().filter(is_url).map(|url| match url.contains('?') {
                true => (302, url.trim_end_matches('?').to_owned()),
                false => (302, url + "$is_args$args"),
            })),
        rewrite,
        prefers_https: reader.flag("ssl-redirect").unwrap_or(prefers_https),
        host: reader.parsed("upstream-vhost", template::checked),
        forwarded_prefix: reader.parsed("x-forwarded-prefix", template::checked),
        body_bytes_max: reader.parsed("proxy-body-size", bytes).filter(|bytes| *bytes > 0),
        connect_seconds: reader.parsed("proxy-connect-timeout", seconds),
        send_seconds: reader.parsed("proxy-send-timeout", seconds),
        read_seconds: reader.parsed("proxy-read-timeout", seconds),
        cors: cors(reader),
        affinity: affinity(reader),
    };

    let protocol = reader
        .one_of("backend-protocol", &["HTTP", "HTTPS", "GRPC", "GRPCS"])
        .unwrap_or("HTTP");

    let client_auth = access::client_auth(context, reader);
    let is_passthrough = reader.flag("ssl-passthrough") == Some(true);

    if is_passthrough && (policy.access.needs_requests() || client_auth.is_some()) {
        reader.refuse(
            "ssl-passthrough",
            "hides the requests from authentication and rate limits",
        );
    }

    let is_https_only = reader.take_https_only();
    let forces_redirect = reader.flag("force-ssl-redirect") == Some(true);

    IngressAnnotations {
        policy,
        client_auth: client_auth.map(Into::into),
        backend_tls: (protocol.ends_with('S') || is_passthrough)
            .then(|| access::backend_tls(context, reader)),
        is_grpc: protocol.starts_with("GRPC"),
        is_passthrough,
        forces_https: is_https_only || forces_redirect,
        app_root: reader.parsed("app-root", |path| match path.starts_with('/') && path != "/" {
            true => template::checked(path),
            false => Err("use a path below /".to_owned()),
        }),
    }
}

/// The result has no backend yet. An invalid value of `canary` must not make the Ingress take all requests.
pub fn canary(reader: &mut AnnotationReader<'_>) -> Option<Canary> {
    let warnings = reader.warnings.len();

    if reader.flag("canary") != Some(true) {
        return (reader.warnings.len() > warnings).then(Canary::default);
    }

    Some(Canary {
        header: reader.parsed("canary-by-header", token),
        header_value: reader.parsed("canary-by-header-value", line),
        header_pattern: reader.parsed("canary-by-header-pattern", pattern),
        cookie: reader.parsed("canary-by-cookie", token),
        share: (
            reader.number("canary-weight").unwrap_or(0),
            reader.number("canary-weight-total").unwrap_or(0).max(100),
        ),
        ..Canary::default()
    })
}

fn redirect(reader: &mut AnnotationReader<'_>, name: &str, usual: u16) -> Option<(u16, String)> {
    let url = reader.parsed(name, template::checked)?;
    let code = reader.one_of(&format!("{name}-code"), &["301", "302", "303", "307", "308"]);
    Some((code.and_then(|code| code.parse().ok()).unwrap_or(usual), url))
}

fn bytes(value: &str) -> Result<u64, String> {
    let value = value.to_ascii_lowercase();
    let mut units = [("k", 10), ("m", 20), ("g", 30), ("", 0)].into_iter();

    let bytes = units.find_map(|(unit, shift)| {
        value
            .strip_suffix(unit)?
            .parse::<u64>()
            .ok()?
            .checked_mul(1 << shift)
    });

    bytes.ok_or_else(|| "use a size such as 512k, 8m or 1g, or 0 for no limit".to_owned())
}

fn seconds(value: &str) -> Result<u32, String> {
    let seconds = value
        .strip_suffix('s')
        .unwrap_or(value)
        .parse()
        .ok()
        .filter(|seconds| *seconds > 0);

    seconds.ok_or_else(|| "use a positive number of seconds".to_owned())
}

/// An invalid value switches CORS off, because the defaults allow more.
fn cors(reader: &mut AnnotationReader<'_>) -> Option<Cors> {
    reader.flag("enable-cors").filter(|is_on| *is_on)?;
    let warnings = reader.warnings.len();

    let [methods, headers, exposed] = [
        ("cors-allow-methods", CORS_METHODS),
        ("cors-allow-headers", CORS_HEADERS),
        ("cors-expose-headers", ""),
    ]
    .map(|(name, usual)| {
        reader
            .parsed(name, tokens)
            .map_or(usual.to_owned(), |names| names.join(", "))
    });

    let origins = reader.parsed("cors-allow-origin", |value| {
        let is_valid = |origin: &str| match origin.split_once("://") {
            Some((_, host)) => !host
                .strip_prefix("*.")
                .unwrap_or(host)
                .contains(['*', '/', '$', ' ']),
            None => matches!(origin, "*" | "null"),
        };

        match list(value).all(is_valid) && list(value).count() <= 256 {
            true => Ok(list(value).map(str::to_ascii_lowercase).collect()),
            false => Err("use * or at most 256 origins such as https://*.example.com".to_owned()),
        }
    });

    let cors = Cors {
        origins: origins.unwrap_or_else(|| vec!["*".to_owned()]),
        methods,
        headers,
        exposed,
        allows_credentials: reader.flag("cors-allow-credentials").unwrap_or(true),
        age_seconds: reader.number("cors-max-age").unwrap_or(CORS_AGE_SECONDS).into(),
        is_of_gateway: false,
    };

    (reader.warnings.len() == warnings).then_some(cors)
}

fn affinity(reader: &mut AnnotationReader<'_>) -> Option<CookieAffinity> {
    reader.one_of("affinity", &["cookie"])?;
    reader.one_of("affinity-mode", &["persistent"]);

    let attribute = |value: &str| {
        if value.contains(';') {
            Err("remove the semicolon".to_owned())
        } else {
            line(value)
        }
    };

    let [age, expiry] = ["session-cookie-max-age", "session-cookie-expires"].map(|name| reader.number(name));

    let attributes = [
        age.or(expiry).map(|seconds| format!("; Max-Age={seconds}")),
        reader
            .parsed("session-cookie-domain", attribute)
            .map(|domain| format!("; Domain={domain}")),
        reader
            .one_of("session-cookie-samesite", &["None", "Lax", "Strict"])
            .map(|site| format!("; SameSite={site}")),
    ];

    Some(CookieAffinity {
        cookie: reader
            .parsed("session-cookie-name", token)
            .unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
        path: reader.parsed("session-cookie-path", attribute),
        is_secure: reader.flag("session-cookie-secure") == Some(true),
        attributes: attributes.into_iter().flatten().collect(),
    })
}
