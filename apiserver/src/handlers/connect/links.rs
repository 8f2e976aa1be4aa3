//! Makes the pages of an application work behind the proxy: their absolute links and redirects get the path
//! of the proxy as a prefix. Requests and the data of other responses are not changed.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/proxy`.

use super::html;
use super::location::StreamLocation;
use crate::filters::bodies;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use axum::body::{Body, BodyDataStream};
use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::read::{DeflateDecoder, GzDecoder};
use flate2::write::{DeflateEncoder, GzEncoder};
use futures::{StreamExt as _, stream};
use http::HeaderMap;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue,
    LOCATION,
};
use std::io::{Read as _, Write as _};
use values::percent;

/// Size of the largest HTML page whose links are changed, compressed and uncompressed. Larger pages are sent as
/// they are, because the whole page is in memory while its links are changed.
const PAGE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Number of forms in which a page is in memory at once: as it arrived, unpacked, and changed, which may be twice as long.
const PAGE_COPIES: usize = 4;

/// Sets the memory that the request keeps, or fails.
type ReserveMemory<'a> = &'a (dyn Fn(usize) -> ApiResult<()> + Sync);

/// The headers with which an application permits pages of other sites to read its answers. It does not decide
/// that for the API server.
const CORS: [HeaderName; 4] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
];

/// The path behind `/proxy` in a request path: without empty segments, and with its slash at the end. Empty if
/// there is none.
pub(super) fn path(context: &RequestContext) -> String {
    let info = &context.info;

    if info.rest.is_empty() && !info.path.ends_with('/') {
        return String::new();
    }

    let path = clean(&info.rest.join("/"));

    if info.path.ends_with('/') && !path.ends_with('/') {
        format!("{path}/")
    } else {
        path
    }
}

/// An absolute path without empty segments, `.` and `..`.
fn clean(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();

    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }

    format!("/{}", parts.join("/"))
}

/// Percent-encodes a path, but for the characters that have no meaning of their own in one.
pub(super) fn escape_path(path: &str) -> String {
    percent::encode(path, percent::PATH)
}

/// The names of an application for itself, for the client, and in the path of the proxy.
pub(super) struct LinkRewriter {
    /// The path up to `/proxy`.
    prefix: String,
    /// Host and port of the application.
    backend: String,
    /// The host that the client requested.
    client: String,
}

impl LinkRewriter {
    pub(super) fn new(context: &RequestContext, location: &StreamLocation, client: &str) -> Self {
        let path = context.info.path.trim_end_matches('/');
        let behind = context.info.rest.iter().map(|part| part.len() + 1).sum::<usize>();
        let prefix = escape_path(&path[..path.len().saturating_sub(behind)]);

        Self {
            prefix,
            backend: location.authority(),
            client: client.to_owned(),
        }
    }

    /// The path of the request, for applications that make links themselves.
    pub(super) fn forwarded_uri(&self, path: &str) -> Option<HeaderValue> {
        HeaderValue::try_from(format!("{}{}", self.prefix, escape_path(path))).ok()
    }

    /// The URL of a link that starts at the root of the application; `None` if the link stays as it is.
    fn proxied(&self, url: &str) -> Option<String> {
        let start = match (url.starts_with("//"), url.split_once("://")) {
            (true, _) => 2,
            (_, Some((scheme, _))) if scheme.bytes().all(|b| b.is_ascii_alphanumeric()) => scheme.len() + 3,
            _ => 0,
        };

        let host_end = url[start..]
            .find(['/', '?', '#'])
            .map_or(url.len(), |at| start + at);

        let (host, rest) = if start == 0 {
            ("", url)
        } else {
            (&url[start..host_end], &url[host_end..])
        };

        let is_own = host.is_empty() || host == self.backend || host == self.client;

        if !is_own || !rest.starts_with('/') {
            return None;
        }

        // The client's own name for the server stays in the link.
        let origin = if !host.is_empty() && host == self.client {
            &url[..host_end]
        } else {
            ""
        };

        let behind = rest.strip_prefix(&*self.prefix);

        if behind.is_some_and(|behind| behind.is_empty() || behind.starts_with(['/', '?', '#'])) {
            return Some(format!("{origin}{rest}"));
        }

        let (path, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));

        let slash = if path.ends_with('/') && path.len() > 1 {
            "/"
        } else {
            ""
        };

        Some(format!("{origin}{}{}{slash}{query}", self.prefix, clean(path)))
    }

    /// Changes the links in a response. The answer to a HEAD request has no body.
    pub(super) async fn apply(
        &self,
        mut reply: ApiResponse,
        has_body: bool,
        keep: ReserveMemory<'_>,
    ) -> ApiResult<ApiResponse> {
        CORS.iter()
            .for_each(|name| drop(reply.headers_mut().remove(name)));

        let redirect = reply
            .headers()
            .get(LOCATION)
            .and_then(|value| value.to_str().ok());

        if let Some(redirect) = redirect {
            if let Some(url) = self
                .proxied(redirect)
                .and_then(|url| HeaderValue::try_from(url).ok())
            {
                reply.headers_mut().insert(LOCATION, url);
            }

            return Ok(reply);
        }

        let encoding = text(reply.headers(), CONTENT_ENCODING).to_owned();

        let is_page = text(reply.headers(), CONTENT_TYPE)
            .split(';')
            .next()
            .map(str::trim)
            == Some("text/html");

        if !has_body || !is_page || !matches!(&*encoding, "" | "gzip" | "deflate") {
            return Ok(reply);
        }

        let (mut parts, body) = reply.into_parts();
        let (page, more) = read(body, keep).await?;

        if let Some(more) = more {
            let start = stream::once(async { Ok(page) });

            return Ok(ApiResponse::from_parts(
                parts,
                Body::from_stream(start.chain(more)),
            ));
        }

        let plain_bytes_max = if encoding.is_empty() {
            page.len()
        } else {
            PAGE_BYTES_MAX
        };

        keep(PAGE_COPIES * plain_bytes_max)?;
        let changed = bodies::pass(plain_bytes_max, || self.changed(&page, &encoding));

        if changed.is_some() {
            parts.headers.remove(CONTENT_LENGTH);
        }

        let page = changed.map_or(page, Bytes::from);
        keep(page.len())?;
        Ok(ApiResponse::from_parts(parts, Body::from(page)))
    }

    /// The page with other links; `None` if it is empty, too large, or not what its headers say.
    fn changed(&self, page: &[u8], encoding: &str) -> Option<Vec<u8>> {
        let mut plain = String::new();
        let limit = PAGE_BYTES_MAX as u64 + 1;

        match encoding {
            "gzip" => GzDecoder::new(page).take(limit).read_to_string(&mut plain),
            "deflate" => DeflateDecoder::new(page).take(limit).read_to_string(&mut plain),
            _ => (&mut &*page).take(limit).read_to_string(&mut plain),
        }
        .ok()?;

        if plain.is_empty() || plain.len() > PAGE_BYTES_MAX {
            return None;
        }

        // Each link gets the prefix, so a page of short links would grow many times over.
        let added = std::cell::Cell::new(0);

        let changed = html::rewrite(&plain, |url| {
            let changed = self.proxied(url)?;
            added.set(added.get() + changed.len().saturating_sub(url.len()));
            (added.get() <= PAGE_BYTES_MAX).then_some(changed)
        });

        let changed = (added.get() <= PAGE_BYTES_MAX).then(|| changed.into_bytes())?;

        match encoding {
            "gzip" => {
                let mut writer = GzEncoder::new(Vec::new(), Compression::fast());
                writer.write_all(&changed).and_then(|()| writer.finish()).ok()
            }
            "deflate" => {
                let mut writer = DeflateEncoder::new(Vec::new(), Compression::fast());
                writer.write_all(&changed).and_then(|()| writer.finish()).ok()
            }
            _ => Some(changed),
        }
    }
}

fn text(headers: &HeaderMap, name: HeaderName) -> &str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Reads a page. The second part is the rest of a page that is too large, or that ends with an error.
async fn read(body: Body, keep: ReserveMemory<'_>) -> ApiResult<(Bytes, Option<BodyDataStream>)> {
    let mut page = BytesMut::new();
    let mut stream = body.into_data_stream();

    while let Some(chunk) = stream.next().await {
        match chunk {
            Ok(chunk) => page.extend_from_slice(&chunk),
            Err(error) => {
                let failed = Body::from_stream(stream::once(async { Err::<Bytes, _>(error) }));
                return Ok((page.freeze(), Some(failed.into_data_stream())));
            }
        }

        keep(page.capacity())?;

        if page.len() > PAGE_BYTES_MAX {
            return Ok((page.freeze(), Some(stream)));
        }
    }

    Ok((page.freeze(), None))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "/api/v1/namespaces/n/pods/p/proxy";

    fn links() -> LinkRewriter {
        LinkRewriter {
            prefix: PREFIX.into(),
            backend: "10.0.0.1:80".into(),
            client: "localhost:8001".into(),
        }
    }

    #[test]
    fn links_from_the_root_get_the_prefix() {
        let check = |url: &str, expect: Option<&str>| {
            assert_eq!(
                links().proxied(url),
                expect.map(|url| url.replace("P/", &format!("{PREFIX}/")))
            );
        };

        check("/", Some("P/"));
        check("/a/b/?c=/d#e", Some("P/a/b/?c=/d#e"));
        check("/../../../secrets", Some("P/secrets"));
        check("http://10.0.0.1:80/a", Some("P/a"));
        check("//10.0.0.1:80/a", Some("P/a"));
        check("http://localhost:8001/a", Some("http://localhost:8001P/a"));
        check(&format!("{PREFIX}/a"), Some("P/a"));

        for url in [
            "",
            "a",
            "a/b",
            "?a",
            "#a",
            "mailto:a@b",
            "http://other/a",
            "http://10.0.0.1:80",
            "data:,//x",
        ] {
            check(url, None);
        }
    }

    #[test]
    fn paths_are_cleaned_and_escaped() {
        for (path, expect) in [("", "/"), ("a//b", "/a/b"), ("../a/./b/..", "/a"), ("/a/", "/a")] {
            assert_eq!(clean(path), expect);
        }

        assert_eq!(escape_path("/a:b/é ?%/c"), "/a:b/%C3%A9%20%3F%25/c");
    }

    #[test]
    fn a_page_that_would_grow_too_much_stays_as_it_is() {
        let links = LinkRewriter {
            prefix: "/p".repeat(5000),
            ..links()
        };

        assert!(links.changed(&b"<a href=/>".repeat(100), "").is_some());
        assert!(links.changed(&b"<a href=/>".repeat(1000), "").is_none());
    }

    #[tokio::test]
    async fn compressed_pages_stay_compressed() {
        let page = b"<a href=\"/x\">";
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(page).expect("memory");
        let gzip = gzip.finish().expect("memory");
        let reply = ApiResponse::new(Body::from(gzip));
        let (mut parts, body) = reply.into_parts();

        parts
            .headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));

        parts
            .headers
            .insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));

        let reply = links()
            .apply(ApiResponse::from_parts(parts, body), true, &|_| Ok(()))
            .await
            .expect("there is room");

        let (page, more) = read(reply.into_body(), &|_| Ok(())).await.expect("there is room");
        assert!(more.is_none());
        let mut plain = String::new();
        GzDecoder::new(&*page).read_to_string(&mut plain).expect("gzip");
        assert_eq!(plain, format!("<a href=\"{PREFIX}/x\">"));
    }
}
