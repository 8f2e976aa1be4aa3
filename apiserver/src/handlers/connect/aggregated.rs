//! Forwards requests for the group versions of other servers. The user is authenticated and authorized at this point, and
//! headers tell the other server who it is.
//!
//! Upstream: `k8s.io/kube-aggregator/pkg/apiserver`.

use super::transport::{client_host, is_redirect, tunnelled};
use crate::remote::{ApiService, BackendClient, EndpointResolver};
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::state::context::RequestContext;
use access::UserInfo;
use axum::body::Body;
use http::header::{
    AUTHORIZATION, CONNECTION, HOST, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::{HeaderMap, Request, Response, Uri};
use std::sync::Arc;
use values::percent;

/// The prefix of the headers that name the user. Those of the client are removed.
const IDENTITY: &str = "x-remote-";

/// Headers about a single connection.
const OF_CONNECTION: [HeaderName; 3] = [
    CONNECTION,
    TRANSFER_ENCODING,
    HeaderName::from_static("keep-alive"),
];

/// Forwards a request to the server of an APIService.
pub(crate) async fn serve(
    context: &RequestContext,
    service: &ApiService,
    mut request: Request<Body>,
) -> ApiResponse {
    let unavailable = || reply::text(503, "service unavailable\n");

    let Some(remote) = service.remote.as_ref().filter(|remote| remote.is_available) else {
        return unavailable();
    };

    let backend = match &remote.backend {
        Ok(backend) => backend,
        Err(why) => return reply::text(500, format!("{why}\n")),
    };

    let server = &context.server;

    let services = EndpointResolver {
        slices: &server.slices,
        reach: server.reach(),
        store: &server.store,
        codec: &server.codec,
        catalog: &context.catalog,
        env: &server.env,
    };

    let address = match services.address(&remote.namespace, &remote.service, remote.port) {
        Ok(address) => address,
        Err(why) => {
            tracing::warn!(service = %service.name, %why, "cannot reach an aggregated API server");
            return unavailable();
        }
    };

    let upgrades = request.headers().contains_key(UPGRADE);
    let client = upgrades.then(|| hyper::upgrade::on(&mut request));
    let host = client_host(&request);
    let (mut parts, body) = request.into_parts();
    parts.headers = headers(&parts.headers, &context.user, upgrades);
    forwarded(&mut parts.headers, &host, &parts.uri);
    super::note_client(context, &mut parts.headers);

    // The audit logs of both servers then have the same id.
    parts.headers.insert("audit-id", context.audit_id.clone());

    let target = parts
        .uri
        .path_and_query()
        .map_or("/", |target| target.as_str())
        .to_owned();

    let request = outgoing(parts.method, &target, &address, parts.headers, body);

    let sent = match request {
        Ok(request) => backend.send(&address, request).await,
        Err(error) => Err(error.to_string()),
    };

    match sent {
        // The client would follow it with its credentials (CVE-2022-3172).
        Ok(response) if is_redirect(&response) => reply::text(
            502,
            "the aggregated API server has answered with a redirect, which is not permitted\n",
        ),
        Ok(response) => returned(tunnelled(client, response)),
        Err(why) => reply::text(503, format!("error trying to reach service: {why}\n")),
    }
}

/// Asks the server of an APIService as a member of `system:masters`.
pub(crate) async fn ask(
    backend: &Arc<BackendClient>,
    address: &(String, u16),
    target: &str,
    accept: &str,
) -> Result<Response<hyper::body::Incoming>, String> {
    let aggregator = UserInfo::new("system:kube-aggregator", &[access::groups::MASTERS]);
    let mut headers = headers(&HeaderMap::new(), &aggregator, false);

    headers.insert(
        http::header::ACCEPT,
        HeaderValue::from_str(accept).map_err(|error| error.to_string())?,
    );

    headers.insert(
        http::header::USER_AGENT,
        HeaderValue::from_static("kube-aggregator"),
    );

    let request = outgoing(http::Method::GET, target, address, headers, Body::empty());

    backend
        .send(address, request.map_err(|error| error.to_string())?)
        .await
}

fn outgoing(
    method: http::Method,
    target: &str,
    (host, port): &(String, u16),
    headers: HeaderMap,
    body: Body,
) -> http::Result<Request<Body>> {
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host.clone()
    };

    let mut request = Request::builder().method(method).uri(target).body(body)?;
    *request.headers_mut() = headers;

    request
        .headers_mut()
        .insert(HOST, HeaderValue::try_from(format!("{host}:{port}"))?);

    Ok(request)
}

/// The headers of the client without its credentials, and those that name the user.
fn headers(sent: &HeaderMap, user: &UserInfo, upgrades: bool) -> HeaderMap {
    let is_dropped = |name: &HeaderName| {
        let of_connection = OF_CONNECTION.contains(name) || *name == UPGRADE || *name == TE;

        *name == AUTHORIZATION
            || *name == HOST
            || name.as_str().starts_with("impersonate-")
            || name.as_str().starts_with(IDENTITY)
            || (!upgrades && of_connection)
    };

    let mut headers = HeaderMap::new();

    for (name, value) in sent.iter().filter(|(name, _)| !is_dropped(name)) {
        headers.append(name.clone(), value.clone());
    }

    let mut add = |name: &str, value: &str| {
        let name = HeaderName::try_from(format!("{IDENTITY}{name}"));

        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            headers.append(name, value);
        }
    };

    add("user", &user.name);

    if !user.uid.is_empty() {
        add("uid", &user.uid);
    }

    user.groups.iter().for_each(|group| add("group", group));

    for (key, values) in &user.extra {
        let name = format!("extra-{}", escaped(key));
        values.iter().for_each(|value| add(&name, value));
    }

    headers
}

/// A key in the name of a header: lower case, with `%XX` for what names of headers cannot contain.
fn escaped(key: &str) -> String {
    const HEADER_NAME: &percent::AsciiSet = &percent::keeping(b"!#$&'*+-.^_`|~");
    percent::encode(key.to_ascii_lowercase(), HEADER_NAME)
}

/// Tells the other server what the client has asked for.
fn forwarded(headers: &mut HeaderMap, host: &str, uri: &Uri) {
    for (name, value) in [
        ("x-forwarded-host", host),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-uri", uri.path()),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            headers.insert(name, value);
        }
    }
}

/// The response without the headers of the connection to the other server.
fn returned(mut reply: ApiResponse) -> ApiResponse {
    if reply.status() != http::StatusCode::SWITCHING_PROTOCOLS {
        for name in OF_CONNECTION {
            reply.headers_mut().remove(name);
        }
    }

    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_name_the_user_and_hide_its_credentials() {
        let mut sent = HeaderMap::new();

        for (name, value) in [
            ("authorization", "Bearer secret"),
            ("x-remote-user", "root"),
            ("x-remote-extra-a", "b"),
            ("impersonate-user", "una"),
            ("connection", "close"),
            ("accept", "application/json"),
        ] {
            sent.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
        }

        let mut user = UserInfo::new("una", &["a", "b"]);

        user.extra
            .insert("example.org/Scopes".to_owned(), vec!["x".to_owned()]);

        let headers = headers(&sent, &user, false);

        let mut shown: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
            .collect();

        shown.sort();

        let expect = [
            "accept: application/json",
            "x-remote-extra-example.org%2fscopes: x",
            "x-remote-group: a",
            "x-remote-group: b",
            "x-remote-user: una",
        ];

        assert_eq!(shown, expect);
    }
}
