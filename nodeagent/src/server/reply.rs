//! Responses that several handlers give.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use json_tree::Value;

use crate::runtime::RuntimeError;

/// A refused request: a status and a text for the client.
#[derive(Debug)]
pub struct HttpRefusal {
    status: StatusCode,
    message: String,
}

impl HttpRefusal {
    pub fn new(status: StatusCode, message: impl Into<String>) -> Self {
        HttpRefusal {
            status,
            message: message.into(),
        }
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        HttpRefusal::new(StatusCode::NOT_FOUND, message)
    }

    pub fn bad_request(message: impl Into<String>) -> Self {
        HttpRefusal::new(StatusCode::BAD_REQUEST, message)
    }
}

impl From<RuntimeError> for HttpRefusal {
    fn from(error: RuntimeError) -> Self {
        HttpRefusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.message)
    }
}

/// The runtime's streaming server failed.
impl From<std::io::Error> for HttpRefusal {
    fn from(error: std::io::Error) -> Self {
        HttpRefusal::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    }
}

impl IntoResponse for HttpRefusal {
    fn into_response(self) -> Response {
        (self.status, self.message).into_response()
    }
}

/// An answer in JSON.
pub fn json(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], value.to_string()).into_response()
}

/// Switches the connection to another protocol.
pub fn switching(headers: &[(&str, &str)]) -> Response {
    let builder = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);

    let builder = headers
        .iter()
        .fold(builder, |builder, (name, value)| builder.header(*name, *value));

    builder
        .body(Body::empty())
        .expect("the values come from valid headers")
}
