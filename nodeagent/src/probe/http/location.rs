//! Paths of requests, and the targets of redirects.

use values::percent::{self, AsciiSet};

use super::HttpRequest;

/// What a path with a query may contain. `%` is kept, because the path may be escaped already.
const REQUEST_TARGET: &AsciiSet = &percent::keeping(b"!$%&'()*+,-./:;=?@[]_~");

/// Returns the path as it is sent: it begins with a slash, has no fragment, and contains no characters that a request line
/// does not permit.
pub fn escaped(path: &str) -> String {
    let path = path.split_once('#').map_or(path, |(path, _)| path);

    let mut escaped = if path.starts_with('/') {
        String::new()
    } else {
        "/".to_owned()
    };

    percent::push(&mut escaped, path, REQUEST_TARGET);
    escaped
}

/// Returns the target of a redirect from `target` to `location`; `None` if it is on another host or not HTTP. The location
/// can be a whole URL or relative to the current one.
pub fn resolve(target: &HttpRequest, location: &str) -> Option<HttpRequest> {
    let location = location
        .split_once('#')
        .map_or(location, |(location, _)| location);

    let (https, rest) = match location.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, rest),
            "https" => (true, rest),
            _ => return None,
        },
        _ => (target.https, location),
    };

    let Some(absolute) = rest.strip_prefix("//") else {
        return Some(HttpRequest {
            path: escaped(&join(&target.path, rest)),
            ..target.clone()
        });
    };

    let end = absolute.find(['/', '?']).unwrap_or(absolute.len());
    let (authority, path) = absolute.split_at(end);

    let authority = authority
        .rsplit_once('@')
        .map_or(authority, |(_, authority)| authority);

    let default = if https { 443 } else { 80 };

    let (host, port) = match authority.rsplit_once(':') {
        Some((host, "")) => (host, default),
        Some((host, port)) if !port.contains(']') => (host, port.parse().ok()?),
        _ => (authority, default),
    };

    let host = host.trim_start_matches('[').trim_end_matches(']');

    // The given host name belongs to the first URL.
    let headers = target
        .headers
        .iter()
        .filter(|(name, _)| !name.eq_ignore_ascii_case("host"));

    let headers = headers.cloned().collect();

    (host == target.host).then(|| HttpRequest {
        path: escaped(path),
        https,
        port,
        headers,
        ..target.clone()
    })
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text
            .chars()
            .all(|other| other.is_ascii_alphanumeric() || "+-.".contains(other))
}

/// Joins a relative reference to the current path, as RFC 3986 describes.
fn join(current: &str, reference: &str) -> String {
    let path = current.split_once('?').map_or(current, |(path, _)| path);

    if reference.is_empty() {
        return current.to_owned();
    }

    if reference.starts_with('?') {
        return format!("{path}{reference}");
    }

    let (relative, query) = reference.split_at(reference.find('?').unwrap_or(reference.len()));
    let directory = path.rfind('/').map_or("", |end| &path[..end]);

    let whole = if relative.starts_with('/') {
        relative.to_owned()
    } else {
        format!("{directory}/{relative}")
    };

    format!("{}{query}", without_dots(&whole))
}

/// Removes the segments `.` and `..`.
fn without_dots(path: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    let mut ends_with_dots = false;

    for segment in path.trim_start_matches('/').split('/') {
        ends_with_dots = matches!(segment, "." | "..");

        match segment {
            ".." => drop(kept.pop()),
            "." => {}
            _ => kept.push(segment),
        }
    }

    if ends_with_dots {
        kept.push("");
    }

    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::super::RequestPurpose;
    use super::*;

    #[test]
    fn paths_are_escaped() {
        let cases = [
            ("", "/"),
            ("healthz", "/healthz"),
            ("/a?b=c&d=%20", "/a?b=c&d=%20"),
            ("/a b#c", "/a%20b"),
            ("/ä\"<", "/%C3%A4%22%3C"),
        ];

        for (path, expected) in cases {
            assert_eq!(escaped(path), expected);
        }
    }

    /// The redirects come from `http://10.0.0.1:8080/a/b?q`. A target is `SCHEME PORT PATH`.
    #[test]
    fn redirects_on_the_same_host_are_resolved() {
        let target = HttpRequest {
            purpose: RequestPurpose::Probe,
            https: false,
            host: "10.0.0.1".into(),
            port: 8080,
            path: "/a/b?q".into(),
            headers: vec![("Host".into(), "shop".into()), ("X".into(), "1".into())],
        };

        let cases = [
            ("/x", "http 8080 /x"),
            ("x", "http 8080 /a/x"),
            ("x:8/y", ""),
            ("./x/../y?z=/..", "http 8080 /a/y?z=/.."),
            ("../..", "http 8080 /"),
            ("?r", "http 8080 /a/b?r"),
            ("#top", "http 8080 /a/b?q"),
            ("//10.0.0.1/x", "http 80 /x"),
            ("http://10.0.0.1:8080", "http 8080 /"),
            ("HTTPS://10.0.0.1?x", "https 443 /?x"),
            ("http://user@10.0.0.1:81/x", "http 81 /x"),
            ("http://0.0.0.0:8080/x", ""),
            ("http://[::1]:8080/x", ""),
            ("ftp://10.0.0.1/x", ""),
        ];

        for (location, expected) in cases {
            let found = resolve(&target, location).map_or(String::new(), |next| {
                format!(
                    "{} {} {}",
                    if next.https { "https" } else { "http" },
                    next.port,
                    next.path
                )
            });

            assert_eq!(found, expected, "{location}");
        }

        let headers = |location: &str| resolve(&target, location).map(|next| next.headers.len());
        assert_eq!(headers("/x"), Some(2));
        assert_eq!(headers("http://10.0.0.1/x"), Some(1));
    }
}
