//! Changes the headers and URLs of messages.

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue, Uri};

use crate::config::{HeaderEdits, Match, Pair, UrlChange};

/// Removes the headers that concern one connection (RFC 9110, section 7.6.1). gRPC needs `TE: trailers`.
pub fn remove_hop_headers(headers: &mut HeaderMap) {
    let listed =
        headers.get_all(CONNECTION).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    for name in listed.filter_map(|name| HeaderName::from_bytes(name.trim_ascii()).ok()).collect::<Vec<_>>() {
        headers.remove(name);
    }
    if headers.remove(TRANSFER_ENCODING).is_some() {
        headers.remove(CONTENT_LENGTH);
    }
    if headers.get(TE).is_some_and(|value| value != "trailers") {
        headers.remove(TE);
    }
    for name in [
        CONNECTION,
        UPGRADE,
        PROXY_AUTHORIZATION,
        HeaderName::from_static("keep-alive"),
        HeaderName::from_static("proxy-connection"),
    ] {
        headers.remove(name);
    }
}

/// HTTP/2 can have one header for each cookie, and HTTP/1.1 only one for all.
pub fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

pub fn apply(edits: &HeaderEdits, headers: &mut HeaderMap) {
    let parsed =
        |pair: &Pair| HeaderName::try_from(&pair.name).ok().zip(HeaderValue::try_from(&pair.value).ok());
    for name in &edits.remove {
        headers.remove(name);
    }
    for (name, value) in edits.set.iter().filter_map(parsed) {
        headers.insert(name, value);
    }
    for (name, value) in edits.add.iter().filter_map(parsed) {
        headers.append(name, value);
    }
}

/// Replaces the escapes of the wanted bytes.
pub fn unescaped(text: &str, is_wanted: fn(u8) -> bool) -> String {
    let mut pieces = text.split('%');
    let mut bytes = Vec::from(pieces.next().unwrap_or_default());
    for piece in pieces {
        match piece
            .get(..2)
            .and_then(|digits| u8::from_str_radix(digits, 16).ok())
            .filter(|byte| is_wanted(*byte))
        {
            Some(byte) => bytes.extend([byte].iter().chain(&piece.as_bytes()[2..])),
            None => bytes.extend(b"%".iter().chain(piece.as_bytes())),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns path and query in normal form (RFC 3986, section 6.2.2), so that rules see the path that a backend will see. A path
/// is refused if a backend could still find `..` in it.
pub fn normalized(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    if !path.contains('%') && !path.contains("/.") && !path.contains("..") {
        return uri.path_and_query().cloned().map(Uri::from);
    }
    let path = unescaped(path, |byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte));
    let mut segments = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ if unescaped(segment, |_| true).split(['/', '\\', ';']).any(|piece| piece == "..") => {
                return None;
            }
            _ => segments.push(segment),
        }
    }
    segments.extend((path.ends_with("/.") || path.ends_with("/..")).then_some(""));
    with_query(&segments.join("/"), uri).parse().ok()
}

fn with_query(path: &str, uri: &Uri) -> String {
    let slash = if path.starts_with('/') { "" } else { "/" };
    uri.query().map_or_else(|| format!("{slash}{path}"), |query| format!("{slash}{path}?{query}"))
}

/// The path and query after a redirect or a rewrite.
pub fn replaced(target: &UrlChange, matched: &Match, uri: &Uri) -> String {
    let rest = uri.path().strip_prefix(&matched.path).unwrap_or_default();
    let prefixed = target.path["replacePrefixMatch"]
        .as_str()
        .map(|prefix| format!("{}{rest}", prefix.trim_end_matches('/')));
    with_query(target.path["replaceFullPath"].as_str().or(prefixed.as_deref()).unwrap_or(uri.path()), uri)
}

/// The beginning of the URL of a redirect, for a request with this scheme, host and port.
pub fn origin(target: &UrlChange, (scheme, host, port): (&str, &str, u16)) -> String {
    let (scheme, host) =
        (target.scheme.as_deref().unwrap_or(scheme), target.hostname.as_deref().unwrap_or(host));
    let usual = if scheme == "https" { 443 } else { 80 };
    match target.port.unwrap_or(if target.scheme.is_some() { usual } else { port }) {
        port if port == usual => format!("{scheme}://{host}"),
        port => format!("{scheme}://{host}:{port}"),
    }
}
