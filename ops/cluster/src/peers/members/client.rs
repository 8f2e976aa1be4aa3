//! The client with which a command requests the pages of a server: with the join token, or as the user of a kubeconfig.

use std::time::Duration;

use command::failure::{Failure, FailureCode, FailureContext};
use http::{Method, Request, StatusCode, header};
use hyper::body::Bytes;
use json_tree::Value;
use kube::client::Body;

use crate::kubeconfig::KubeconfigClient;
use crate::peers::token_client::{TokenClient, refusal};

const RETRY_PAUSE: Duration = Duration::from_millis(300);

pub(crate) enum AdminClient {
    Token(TokenClient),
    User(Box<KubeconfigClient>),
}

impl AdminClient {
    /// Requests a page. Repeats the request while the server cannot answer it.
    pub async fn ask(&self, method: &Method, path: &str, within: Duration) -> Result<Bytes, Failure> {
        let remote = match self {
            Self::Token(client) => return client.ask(method, path, within).await,
            Self::User(remote) => remote,
        };

        let deadline = tokio::time::Instant::now() + within;

        loop {
            let (status, body) = attempt(remote, method, path, Bytes::new(), Some(within)).await?;

            if status != StatusCode::SERVICE_UNAVAILABLE || tokio::time::Instant::now() >= deadline {
                return accepted(remote.server(), status, body);
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Posts a request that may take long, and does not repeat it.
    pub(crate) async fn ask_once(&self, path: &str) -> Result<Bytes, Failure> {
        let (status, body) = self.send(&Method::POST, path, Bytes::new()).await?;
        self.accepted(status, body)
    }

    /// Sends a request once and without a time limit. Returns the status and the body of any response.
    pub(crate) async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), Failure> {
        match self {
            Self::Token(client) => client.send(method, path, body).await,
            Self::User(remote) => attempt(remote, method, path, body, None).await,
        }
    }

    /// The body of a successful response, or else the failure that the response means.
    pub(crate) fn accepted(&self, status: StatusCode, body: Bytes) -> Result<Bytes, Failure> {
        match self {
            Self::Token(_) if status == StatusCode::OK => Ok(body),
            Self::Token(client) => Err(refusal(client.server(), status, &body)),
            Self::User(remote) => accepted(remote.server(), status, body),
        }
    }
}

async fn attempt(
    remote: &KubeconfigClient,
    method: &Method,
    path: &str,
    body: Bytes,
    within: Option<Duration>,
) -> Result<(StatusCode, Bytes), Failure> {
    // A load balancer may lead the next attempt to another server.
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::CONNECTION, "close");

    let answer = remote
        .ask(
            request.body(Body::from(body)).step("cannot encode the request")?,
            within,
        )
        .await?;

    Ok((answer.status(), answer.into_body()))
}

/// The API refuses with a `Status`, and the pages with a text.
fn accepted(server: &str, status: StatusCode, body: Bytes) -> Result<Bytes, Failure> {
    let message = serde_json::from_slice::<Value>(&body)
        .ok()
        .and_then(|found| Some(found["message"].as_str()?.to_owned()));

    let text = message
        .clone()
        .unwrap_or_else(|| String::from_utf8_lossy(&body).trim().to_owned());

    Err(match status.as_u16() {
        200 => return Ok(body),
        401 if message.is_none() => {
            Failure::new(FailureCode::Skew, format!("{server} runs a version that does not accept a kubeconfig for this command"))
                .fix("run the command with sudo on a server, or upgrade the servers")
        }
        401 | 403 => Failure::new(FailureCode::Permission, format!("{server} refuses the user of the kubeconfig"))
            .why(text)
            .fix("use the kubeconfig of a user with the role cluster-admin, or run the command with sudo on a server"),
        404 => Failure::new(FailureCode::NotFound, format!("{server} does not offer this operation"))
            .why("it is a server of `kontiki dev`, of an earlier version, or of another Kubernetes")
            .fix("select another cluster with --name, --context or --kubeconfig"),
        409 => Failure::new(FailureCode::Conflict, text),
        429 | 503 => Failure::new(FailureCode::Unavailable, format!("{server} cannot carry out the request"))
            .why(text)
            .fix("see `kontiki status`"),
        _ => Failure::new(FailureCode::Other, format!("{server} refuses the request: {status}")).why(text),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_code_of_its_cause() {
        for (status, body, code) in [
            (
                401,
                "the join token is not that of this cluster\n",
                FailureCode::Skew,
            ),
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
            (409, "server 1 is the last voter", FailureCode::Conflict),
            (503, "this server is not the leader", FailureCode::Unavailable),
        ] {
            let refused = accepted("a", StatusCode::from_u16(status).expect("valid"), body.into());

            assert_eq!(
                refused.map_err(|failure| failure.code()),
                Err(code as u8),
                "{status} {body}"
            );
        }
    }
}
