//! The bodies of the administrative endpoints. An error is a `Status`, whose field `failure` has what a command prints, and its
//! exit code.

use apiserver::{FailureStatus, failure_status};
use command::failure::{Failure, FailureCode, FailureContext as _};
use http::Response;
use hyper::body::Bytes;
use json_tree::{Value, json};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The annotation of an audit event that has the body of the request, without its keys.
pub(super) const AUDITED_REQUEST: &str = "kontiki.local/request";

/// The HTTP code and the reason for each cause. Any other one is an error of the server.
const STATUSES: [(FailureCode, u16, &str); 8] = [
    (FailureCode::Usage, 400, "BadRequest"),
    (FailureCode::Skew, 400, "BadRequest"),
    (FailureCode::Permission, 403, "Forbidden"),
    (FailureCode::NotFound, 404, "NotFound"),
    (FailureCode::Conflict, 409, "Conflict"),
    (FailureCode::Damaged, 422, "Invalid"),
    (FailureCode::Unavailable, 503, "ServiceUnavailable"),
    (FailureCode::TimedOut, 504, "Timeout"),
];

/// What a client needs of a `Status`.
#[derive(Deserialize)]
struct ReceivedStatus {
    message: String,
    /// Absent if the request has not reached the endpoint.
    failure: Option<Failure>,
}

pub(super) fn decode_request<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| {
        Failure::new(FailureCode::Skew, "the server does not understand the request")
            .why(error)
            .fix("use the kontiki program of the server")
    })
}

pub(super) fn decode_response<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).step("cannot read the answer of the server")
}

pub(super) fn status_of(failure: &Failure) -> FailureStatus {
    let known = STATUSES.iter().find(|(cause, ..)| *cause as u8 == failure.code());
    let (code, reason) = known.map_or((500, "InternalError"), |(_, code, reason)| (*code, *reason));

    let mut status: Value = failure_status(code, reason, &failure.summary(), None);
    status["failure"] = json!(failure);
    FailureStatus(status)
}

/// The failure that a response of `server` means.
pub(super) fn failure_of(server: &str, response: &Response<Bytes>) -> Failure {
    if let Ok(ReceivedStatus {
        failure: Some(failure),
        ..
    }) = serde_json::from_slice(response.body())
    {
        return failure;
    }

    let status = response.status();
    let message = message_of(response);

    match status.as_u16() {
        401 | 403 => Failure::new(FailureCode::Permission, format!("{server} refuses the user of the kubeconfig"))
            .why(message)
            .fix("use the kubeconfig of a user with the role cluster-admin, or run the command with sudo on a server"),
        404 => Failure::new(FailureCode::NotFound, format!("{server} does not offer this operation"))
            .why("it is a server of `kontiki dev`, or of another Kubernetes")
            .fix("select another cluster with --local, --context or --kubeconfig"),
        409 => Failure::new(FailureCode::Conflict, message),
        429 | 500.. => Failure::new(FailureCode::Unavailable, format!("{server} cannot carry out the request"))
            .why(message)
            .fix("see `kontiki status`"),
        _ => Failure::new(FailureCode::Other, format!("{server} refuses the request: {status}")).why(message),
    }
}

/// Why a request has failed. A proxy or a full queue answers with a text.
pub(super) fn message_of(response: &Response<Bytes>) -> String {
    match serde_json::from_slice::<ReceivedStatus>(response.body()) {
        Ok(status) => status.message,
        Err(_) => String::from_utf8_lossy(response.body()).trim().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(code: u16, body: String) -> Failure {
        failure_of("a", &Response::builder().status(code).body(body.into()).unwrap())
    }

    #[test]
    fn a_command_prints_the_failure_of_the_server() {
        for (cause, code) in [
            (FailureCode::NotFound, 404),
            (FailureCode::Permission, 403),
            (FailureCode::Damaged, 422),
            (FailureCode::Other, 500),
        ] {
            let sent = Failure::new(cause, "it failed").why("a reason").fix("a remedy");
            let FailureStatus(status) = status_of(&sent);
            assert_eq!(status["code"], json!(code));
            assert_eq!(status["message"], "it failed: a reason");

            let failure = received(code, status.to_string());
            assert_eq!(
                (failure.to_string(), failure.code()),
                (sent.to_string(), sent.code())
            );
        }
    }

    #[test]
    fn another_refusal_has_the_exit_code_of_its_cause() {
        for (code, body, cause) in [
            (
                401,
                r#"{"kind": "Status", "message": "Unauthorized"}"#,
                FailureCode::Permission,
            ),
            (
                403,
                r#"{"kind": "Status", "message": "forbidden"}"#,
                FailureCode::Permission,
            ),
            (404, "404 page not found", FailureCode::NotFound),
            (429, "Too many requests", FailureCode::Unavailable),
            (502, "Bad Gateway", FailureCode::Unavailable),
        ] {
            assert_eq!(
                received(code, body.to_owned()).code(),
                cause as u8,
                "{code} {body}"
            );
        }
    }
}
