//! Cross-origin resource sharing.

use http::header::{self, HeaderName, ORIGIN, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};

use crate::config::Cors;

/// More than a scheme, a host and a port. Each allowed origin reads the whole text.
const ORIGIN_BYTES_MAX: usize = 512;

const GRANTS: [HeaderName; 6] = [
    header::ACCESS_CONTROL_ALLOW_ORIGIN,
    header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
    header::ACCESS_CONTROL_ALLOW_METHODS,
    header::ACCESS_CONTROL_ALLOW_HEADERS,
    header::ACCESS_CONTROL_EXPOSE_HEADERS,
    header::ACCESS_CONTROL_MAX_AGE,
];

pub fn is_preflight(head: &Parts) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// The headers for the response to a request; none if its origin is not allowed.
pub fn granted(cors: &Cors, request: &HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
    let asked = |name| {
        request
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
            .unwrap_or_default()
    };

    let origin = match asked(ORIGIN) {
        // Browsers send no credentials after a literal `*`, whereas the repeated origin would let every site use them.
        _ if !cors.is_of_gateway && cors.origins.iter().any(|allowed| allowed == "*") => "*",
        origin
            if (1..=ORIGIN_BYTES_MAX).contains(&origin.len())
                && allows(cors, &origin.to_ascii_lowercase()) =>
        {
            origin
        }
        _ => return Vec::new(),
    };

    let [methods, headers] = [
        (&cors.methods, header::ACCESS_CONTROL_REQUEST_METHOD),
        (&cors.headers, header::ACCESS_CONTROL_REQUEST_HEADERS),
    ]
    .map(|(allowed, name)| {
        if cors.is_of_gateway && allowed == "*" {
            asked(name)
        } else {
            allowed
        }
    });

    let credentials = if cors.allows_credentials { "true" } else { "" };
    let age = cors.age_seconds.to_string();

    let pairs = GRANTS
        .into_iter()
        .zip([origin, credentials, methods, headers, &cors.exposed, &age]);

    pairs
        .filter(|(_, value)| !value.is_empty())
        .filter_map(|(name, value)| Some((name, value.parse().ok()?)))
        .collect()
}

/// A backend cannot allow an origin or credentials that the rule does not.
pub fn apply(granted: Vec<(HeaderName, HeaderValue)>, response: &mut HeaderMap) {
    GRANTS
        .into_iter()
        .take(2)
        .for_each(|name| drop(response.remove(name)));

    granted
        .into_iter()
        .for_each(|(name, value)| drop(response.insert(name, value)));

    response.append(VARY, HeaderValue::from_static("Origin"));
}

fn allows(cors: &Cors, origin: &str) -> bool {
    let is_of_label =
        |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || (byte == b'.' && cors.is_of_gateway);

    cors.origins.iter().any(|allowed| match allowed.split_once('*') {
        Some(("", "")) => true,
        Some((scheme, domain)) => {
            let labels = origin
                .strip_prefix(scheme)
                .and_then(|rest| rest.strip_suffix(domain));

            labels.is_some_and(|labels| !labels.is_empty() && labels.bytes().all(is_of_label))
        }
        None => allowed == origin,
    })
}
