//! The responses of the proxy itself.

use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, Response, StatusCode};

use super::body::ProxyBody;

pub type ProxyRefusal = (StatusCode, &'static str);

pub const INVALID: ProxyRefusal = (
    StatusCode::BAD_REQUEST,
    "the request has an invalid host, path or method\n",
);

pub const BROKEN: ProxyRefusal = (
    StatusCode::BAD_REQUEST,
    "the body of the request is incomplete or malformed\n",
);

pub const CERTIFICATE: ProxyRefusal = (
    StatusCode::BAD_REQUEST,
    "this host requires a valid client certificate\n",
);

pub const UNAUTHORIZED: ProxyRefusal = (StatusCode::UNAUTHORIZED, "authentication is required\n");
pub const FORBIDDEN: ProxyRefusal = (StatusCode::FORBIDDEN, "this client is not allowed\n");

pub const NO_RULE: ProxyRefusal = (
    StatusCode::NOT_FOUND,
    "no rule matches the host and path of this request\n",
);

pub const TOO_LARGE: ProxyRefusal = (
    StatusCode::PAYLOAD_TOO_LARGE,
    "the body of the request is too large\n",
);

pub const TOO_LONG: ProxyRefusal = (
    StatusCode::URI_TOO_LONG,
    "the rule for this request makes its URL or a header too long\n",
);

pub const MISDIRECTED: ProxyRefusal = (
    StatusCode::MISDIRECTED_REQUEST,
    "this host requires a connection of its own\n",
);

pub const NO_BACKEND: ProxyRefusal = (
    StatusCode::INTERNAL_SERVER_ERROR,
    "the rule for this request has no valid backend\n",
);

pub const UNDECIDED: ProxyRefusal = (
    StatusCode::INTERNAL_SERVER_ERROR,
    "the authentication service gave no valid answer\n",
);

pub const FAILED: ProxyRefusal = (StatusCode::BAD_GATEWAY, "the connection to the backend failed\n");

pub const NO_ENDPOINT: ProxyRefusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "the backend has no ready endpoints\n",
);

pub const BUSY: ProxyRefusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "the proxy has too many requests\n",
);

pub const COSTLY: ProxyRefusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "comparing this request with the rules of its host takes too much work; shorten it, or simplify the patterns\n",
);

pub const LIMITED: ProxyRefusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "this client has sent too many requests\n",
);

pub const CLOSED: ProxyRefusal = (
    StatusCode::SERVICE_UNAVAILABLE,
    "the rule for this request cannot be applied; see the events of its Ingress or route\n",
);

pub const LATE: ProxyRefusal = (
    StatusCode::GATEWAY_TIMEOUT,
    "the backend did not answer in time\n",
);

pub fn text(status: StatusCode, text: impl Into<bytes::Bytes>) -> Response<ProxyBody> {
    let mut response = Response::new(ProxyBody::Whole(text.into()));
    *response.status_mut() = status;

    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));

    response
}

pub fn redirect(status: u16, location: String) -> Result<Response<ProxyBody>, ProxyRefusal> {
    Response::builder()
        .status(status)
        .header(LOCATION, location)
        .body(ProxyBody::default())
        .map_err(|_| NO_BACKEND)
}

pub fn response((status, why): ProxyRefusal, is_grpc: bool) -> Response<ProxyBody> {
    const PERMISSION_DENIED: u16 = 7;
    const UNIMPLEMENTED: u16 = 12;
    const UNAVAILABLE: u16 = 14;
    const UNAUTHENTICATED: u16 = 16;

    let code = match status {
        _ if !is_grpc => return text(status, why),
        StatusCode::UNAUTHORIZED => UNAUTHENTICATED,
        StatusCode::FORBIDDEN => PERMISSION_DENIED,
        StatusCode::NOT_FOUND => UNIMPLEMENTED,
        _ => UNAVAILABLE,
    };

    let response = Response::builder()
        .header(CONTENT_TYPE, "application/grpc")
        .header("grpc-status", code);

    response
        .header("grpc-message", why.trim_end())
        .body(ProxyBody::default())
        .expect("constant headers")
}
