//! The responses of the endpoints.

use axum::body::Body;
use http::{Response, StatusCode, header};

/// A request that has failed. The message says why, and what the user can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndpointError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl EndpointError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    pub(crate) fn response(&self) -> Response<Body> {
        let reason = self
            .status
            .canonical_reason()
            .unwrap_or_default()
            .replace(' ', "");

        let status = apiserver::failure_status(self.status.as_u16(), &reason, &self.message, None);
        let mut response = json(&status);
        *response.status_mut() = self.status;
        response
    }
}

impl std::fmt::Display for EndpointError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<kube::Error> for EndpointError {
    fn from(error: kube::Error) -> Self {
        let is_conflict = controller_runtime::failure::is_conflict(&error)
            || controller_runtime::failure::is_already_exists(&error);

        let status = if is_conflict {
            StatusCode::CONFLICT
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };

        Self::new(
            status,
            format!(
                "cannot write the record of the image: {}",
                controller_runtime::failure::message(&error)
            ),
        )
    }
}

pub(crate) fn json(value: &impl serde::Serialize) -> Response<Body> {
    let mut response = Response::new(Body::from(encoded(value)));

    response.headers_mut().insert(
        header::CONTENT_TYPE,
        header::HeaderValue::from_static("application/json"),
    );

    response
}

pub(crate) fn encoded(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("the messages have only texts as keys")
}
