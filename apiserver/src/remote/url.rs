//! The URLs of other servers: the form in which they are requested, their logins, and the targets of redirects. Pure.

use values::percent;

/// What a URL may contain. `%` is kept, because a location is usually escaped already.
const OF_URL: &percent::AsciiSet = &percent::keeping(b"!$%&'()*+,-./:;=?@[]_~");

/// Host and port as a URL has them.
pub(crate) fn authority(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

/// Splits an authority into its decoded user and password, and its host with the port.
pub(super) fn split_login(authority: &str) -> (Option<[Vec<u8>; 2]>, &str) {
    let (login, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));

    (
        (!login.is_empty()).then(|| [user, password].map(|part| percent::decode(part).into_owned())),
        host,
    )
}

/// A URL as it may be shown.
pub(crate) fn without_login(url: &str) -> String {
    let (origin, rest) = split(url);
    let (scheme, authority) = origin.split_at(origin.find("://").map_or(0, |at| at + "://".len()));
    format!("{scheme}{}{rest}", split_login(authority).1)
}

/// Splits a URL into its scheme with the authority, and the rest.
pub(super) fn split(url: &str) -> (&str, &str) {
    let start = url.find("://").map_or(0, |at| at + "://".len());

    url.split_at(
        url[start..]
            .find(['/', '?', '#'])
            .map_or(url.len(), |at| start + at),
    )
}

/// An absolute path without empty segments, `.`, `..` and a slash at the end, as upstream's client requests it. Characters
/// that a request line cannot contain are escaped.
pub(super) fn clean(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();

    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }

    let mut clean = String::from("/");

    for letter in segments.join("/").chars() {
        if "/%$&+,:;=@".contains(letter) {
            clean.push(letter);
        } else {
            clean.push_str(&percent::component(letter.encode_utf8(&mut [0; 4])));
        }
    }

    clean
}

/// The path of a URL, without query and fragment.
pub(super) fn path(url: &str) -> &str {
    split(url).1.split(['?', '#']).next().unwrap_or_default()
}

/// The URL that the header `Location` names in the response to a request for `from`.
pub(super) fn redirected(from: &str, location: &str) -> String {
    let location = &*percent::encode(location.split('#').next().unwrap_or_default(), OF_URL);
    let origin = split(from).0;
    let own = path(from);
    let first = location.split(['/', '?']).next().unwrap_or_default();

    let url = if first.ends_with(':') {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{}:{location}", origin.split(':').next().unwrap_or_default())
    } else if location.starts_with('/') {
        format!("{origin}{location}")
    } else if first.is_empty() {
        format!("{origin}{own}{location}")
    } else {
        let (relative, query) = location.split_at(location.find('?').unwrap_or(location.len()));
        let folder = own.rsplit_once('/').map_or("", |(folder, _)| folder);
        let joined = clean(&format!("{folder}/{relative}"));

        let end = if relative.ends_with('/') && joined != "/" {
            "/"
        } else {
            ""
        };

        format!("{origin}{joined}{end}{query}")
    };

    match split(&url) {
        (origin, rest) if !rest.starts_with('/') => format!("{origin}/{rest}"),
        _ => url,
    }
}

/// Whether two URLs name the same server.
pub(super) fn is_same_origin(left: &str, right: &str) -> bool {
    server(left).is_some_and(|left| Some(left) == server(right))
}

/// Whether a URL names the host of the first one, or a subdomain. Go passes a token on to these.
pub(super) fn is_within_domain(first: &str, url: &str) -> bool {
    server(first)
        .zip(server(url))
        .is_some_and(|((_, domain, _), (_, host, _))| {
            host.strip_suffix(&domain)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        })
}

/// Whether a URL has TLS, its host in lower case, and its port.
fn server(url: &str) -> Option<(bool, String, u16)> {
    let origin: http::Uri = split(url).0.parse().ok()?;
    let is_secured = origin.scheme_str()? == "https";
    let port = origin.port_u16().unwrap_or(if is_secured { 443 } else { 80 });
    Some((is_secured, origin.host()?.to_ascii_lowercase(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_cleaned() {
        for (url, expected) in [
            ("https://h", "/"),
            ("https://h:1?", "/"),
            ("https://[::1]:1//a//b/", "/a/b"),
            ("https://h/../a/./b/../c#", "/a/c"),
            ("https://h/a b/%41:é", "/a%20b/%41:%C3%A9"),
        ] {
            assert_eq!(clean(path(url)), expected, "{url}");
        }
    }

    #[test]
    fn a_token_stays_within_its_domain() {
        for (host, expected) in [
            ("A.example:1", true),
            ("b.a.example", true),
            ("ba.example", false),
            ("example", false),
        ] {
            assert_eq!(
                is_within_domain("https://a.example/x", &format!("https://{host}/")),
                expected,
                "{host}"
            );
        }
    }

    #[test]
    fn locations_are_resolved() {
        let from = "https://h:443/a/b?timeout=1s";

        for (location, expected, is_same) in [
            ("/c/?x=1#y", "https://h:443/c/?x=1", true),
            ("../c/?x=/", "https://h:443/c/?x=/", true),
            ("?x", "https://h:443/a/b?x", true),
            ("https://H?x", "https://H/?x", true),
            ("//other/c", "https://other/c", false),
            ("https://h:444/c", "https://h:444/c", false),
            ("http://h/c", "http://h/c", false),
            ("/ä b?%20", "https://h:443/%C3%A4%20b?%20", true),
            ("https://me@h/c", "https://me@h/c", true),
            ("https://h@other/c", "https://h@other/c", false),
        ] {
            let url = redirected(from, location);
            assert_eq!((url.as_str(), is_same_origin(from, &url)), (expected, is_same));
        }
    }
}
