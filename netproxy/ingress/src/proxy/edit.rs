//! Changes the headers and URLs of messages.

use std::borrow::Cow;

use http::header::{CONTENT_LENGTH, COOKIE, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, Uri};
use values::percent;

use super::body::{FrameSource as _, ProxyBody};
use crate::config::{HeaderEdits, RouteMatch, UrlChange, ValueMatch};

/// Removes the headers that concern one connection (RFC 9110, section 7.6.1). gRPC needs `TE: trailers`.
pub fn remove_hop_headers(headers: &mut HeaderMap) {
    let mut names = Vec::new();

    for (name, value) in &*headers {
        match name.as_str() {
            "connection" => {
                let listed = items(value).filter(|item| !item.eq_ignore_ascii_case(b"keep-alive"));

                names.extend(
                    listed
                        .filter_map(|item| HeaderName::from_bytes(item).ok())
                        .filter(|name| name != HOST),
                );
            }
            "transfer-encoding" => names.push(CONTENT_LENGTH),
            "te" if value != "trailers" => {}
            "upgrade" | "proxy-authorization" | "keep-alive" | "proxy-connection" => {}
            _ => continue,
        }

        names.push(name.clone());
    }

    names.into_iter().for_each(|name| drop(headers.remove(name)));
}

/// Repairs the length and the body of a response (RFC 9110, sections 6.4.1 and 8.6). Clients of HTTP/1 overlook these mistakes,
/// but those of HTTP/2 take the whole response for malformed.
pub fn conform(method: &Method, response: &mut Response<ProxyBody>) {
    let status = response.status();
    let forbids_length = status.is_informational() || status == StatusCode::NO_CONTENT;
    let mut lengths = response.headers().get_all(CONTENT_LENGTH).into_iter();

    if forbids_length {
        response.headers_mut().remove(CONTENT_LENGTH);
    } else if let (Some(first), Some(_)) = (lengths.next().cloned(), lengths.next()) {
        // The decoders refuse lengths that differ.
        response.headers_mut().insert(CONTENT_LENGTH, first);
    }

    if forbids_length || status == StatusCode::NOT_MODIFIED {
        *response.body_mut() = ProxyBody::default();
    } else if method == Method::HEAD {
        let body = std::mem::take(response.body_mut());

        if let Some(length) = body.remaining().filter(|length| *length > 0) {
            response
                .headers_mut()
                .entry(CONTENT_LENGTH)
                .or_insert(length.into());
        }
    }
}

pub fn remove_where(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    for name in headers
        .keys()
        .filter(|name| is_unwanted(name.as_str()))
        .cloned()
        .collect::<Vec<_>>()
    {
        headers.remove(name);
    }
}

/// Whether two names of headers become the same variable in CGI, PHP or WSGI.
pub fn is_spelling_of(name: &str, other: &str) -> bool {
    let plain = |byte: u8| if byte.is_ascii_alphanumeric() { byte } else { b'-' };
    name.len() == other.len() && name.bytes().map(plain).eq(other.bytes().map(plain))
}

/// The items of a list with commas.
pub fn items(value: &HeaderValue) -> impl DoubleEndedIterator<Item = &[u8]> {
    value
        .as_bytes()
        .split(|byte| *byte == b',')
        .map(<[u8]>::trim_ascii)
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let mut pairs = headers
        .get_all(COOKIE)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));

    pairs.find_map(|pair| {
        pair.trim_ascii()
            .strip_prefix(name.as_bytes())?
            .strip_prefix(b"=")
    })
}

/// HTTP/2 can have one header for each cookie, and HTTP/1.1 only one for all.
pub fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers
        .get_all(COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();

    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

pub fn apply(edits: &HeaderEdits, headers: &mut HeaderMap) {
    let parsed = |pair: &ValueMatch| {
        HeaderName::try_from(&pair.name)
            .ok()
            .zip(HeaderValue::try_from(&pair.value).ok())
    };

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

/// Returns path and query in normal form (RFC 3986, section 6.2.2), so that rules see the path that a backend will see. A path
/// is refused if a backend could still find `..` in it.
pub fn normalized(uri: &Uri) -> Option<Uri> {
    let path = uri.path();

    if !path.starts_with('/') {
        return None;
    }

    if !path
        .as_bytes()
        .windows(2)
        .any(|pair| matches!(pair, [b'%', _] | [b'/' | b'.', b'.']))
    {
        return uri.path_and_query().cloned().map(Uri::from);
    }

    let path = percent::decode_only(path, |byte| {
        byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)
    });

    let mut segments = Vec::new();

    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            _ if climbs(segment) || segment.contains("%00") => return None,
            _ => segments.push(segment),
        }
    }

    segments.extend((path.ends_with("/.") || path.ends_with("/..")).then_some(""));
    with_query(&segments.join("/"), uri).parse().ok()
}

/// Whether a backend could find `..` in a path.
pub fn climbs(path: &str) -> bool {
    percent::decode_lossy(path)
        .split(['/', '\\', ';'])
        .any(|piece| piece == "..")
}

/// Replaces repeated slashes by one, as nginx and Traefik do to select a rule.
pub fn merged(path: &str) -> Cow<'_, str> {
    if !path.as_bytes().windows(2).any(|pair| pair == b"//") {
        return Cow::Borrowed(path);
    }

    let mut previous = ' ';

    path.chars()
        .filter(|next| std::mem::replace(&mut previous, *next) != '/' || *next != '/')
        .collect()
}

/// The paths that backends may take a normalized path for. The first only has no escapes. The others also have no parameters of
/// segments, as in Java, or no backslashes, as in Windows and Node.js.
pub fn other_readings(path: &str) -> Vec<String> {
    if !path.bytes().any(|byte| matches!(byte, b'%' | b';' | b'\\')) {
        return Vec::new();
    }

    let each_segment =
        |path: &str, change: fn(&str) -> &str| path.split('/').map(change).collect::<Vec<_>>().join("/");

    let bare = |path: &str| each_segment(path, |segment| segment.split(';').next().unwrap_or_default());
    let decoded = percent::decode_lossy(path);
    let slashed = decoded.replace('\\', "/");
    let bare_path = bare(path);
    let bare_slashed = bare(&slashed);

    let all: [&str; 4] = [
        &decoded,
        &percent::decode_lossy(&bare_path),
        &slashed,
        &bare_slashed,
    ];

    let mut readings = Vec::from(all.map(|path| {
        merged(&each_segment(
            path,
            |segment| if segment == "." { "" } else { segment },
        ))
        .into_owned()
    }));

    readings.dedup();
    readings
}

fn with_query(path: &str, uri: &Uri) -> String {
    let slash = if path.starts_with('/') { "" } else { "/" };

    uri.query().map_or_else(
        || format!("{slash}{path}"),
        |query| format!("{slash}{path}?{query}"),
    )
}

/// The path and query after a redirect or a rewrite.
pub fn replaced(target: &UrlChange, matched: &RouteMatch, uri: &Uri) -> String {
    let merged = merged(uri.path());

    let rest = uri
        .path()
        .strip_prefix(&matched.path)
        .or(merged.strip_prefix(&matched.path))
        .unwrap_or_default();

    let prefixed = target.path["replacePrefixMatch"]
        .as_str()
        .map(|prefix| format!("{}{rest}", prefix.trim_end_matches('/')));

    with_query(
        target.path["replaceFullPath"]
            .as_str()
            .or(prefixed.as_deref())
            .unwrap_or(uri.path()),
        uri,
    )
}

/// The beginning of the URL of a redirect, for a request with this scheme, host and port.
pub fn origin(target: &UrlChange, (scheme, host, port): (&str, &str, u16)) -> String {
    let scheme = target.scheme.as_deref().unwrap_or(scheme);
    let host = target.hostname.as_deref().unwrap_or(host);
    let usual = if scheme == "https" { 443 } else { 80 };

    match target
        .port
        .unwrap_or(if target.scheme.is_some() { usual } else { port })
    {
        port if port == usual => format!("{scheme}://{host}"),
        port => format!("{scheme}://{host}:{port}"),
    }
}
