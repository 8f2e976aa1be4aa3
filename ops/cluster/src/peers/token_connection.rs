//! Sends requests with a token for servers or witnesses: those of a host that joins, and those of [`super::client`].
//!
//! A joining host has no CA certificate yet, so the client verifies the server against the hash of the CA in the token. It
//! sends the token only after that handshake has succeeded, because the token can grant full control of the cluster.

use std::sync::Arc;
use std::time::Duration;

use access::pki::{JoinToken, PkiError, connect_error};
use axum::body::Body;
use command::failure::{Failure, FailureCode};
use dialer::Http1Client;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Bytes;
use rustls::CertificateError;
use rustls::pki_types::{InvalidDnsNameError, ServerName};
use tokio_rustls::TlsConnector;

use super::wire;
use crate::clock;
use crate::kubeconfig::COMMAND;
use crate::server_url::server_of;

const ATTEMPT_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(300);
const ANSWER_BYTES_MAX: usize = 32 << 20;
const CERTIFICATE_REMEDY: &str = "if its certificate lacks this address, start that server with --node-ip; if it lacks this name, with --tls-san";
const TOKEN_REMEDY: &str = "for a new server, create a token with `kontiki token create --role server`; other commands take the file join-token of a server";

/// One server, and the token for it. Each request has a connection of its own.
pub(super) struct TokenConnection {
    /// `HOST:PORT` of the API.
    server: String,
    token: JoinToken,
}

impl TokenConnection {
    /// Parses the URL of a server and a join token.
    ///
    /// # Errors
    /// The URL or the token is invalid.
    pub(super) fn new(url: &str, token: &str) -> Result<Self, Failure> {
        let server = server_of(url)?;

        let token = JoinToken::parse(token).ok_or_else(|| {
            Failure::new(FailureCode::Usage, "the token is not complete")
                .why("a token has the form KT1.HEX.HEX")
                .fix(TOKEN_REMEDY)
        })?;

        Ok(Self { server, token })
    }

    /// `HOST:PORT` of the API.
    pub(super) fn server(&self) -> &str {
        &self.server
    }

    /// The same server with another token.
    pub(super) fn with(&self, token: JoinToken) -> Self {
        Self {
            server: self.server.clone(),
            token,
        }
    }

    pub(super) fn token(&self) -> &JoinToken {
        &self.token
    }

    /// Repeats a request while the server does not answer or cannot execute it.
    ///
    /// # Errors
    /// The server does not answer in time, refuses the request, or belongs to another cluster.
    pub(super) async fn ask(&self, method: &Method, path: &str, within: Duration) -> Result<Bytes, Failure> {
        let deadline = tokio::time::Instant::now() + within;
        let mut told = String::new();

        loop {
            let attempt =
                tokio::time::timeout(ATTEMPT_MAX.min(within), self.attempt(method, path, Bytes::new())).await;
            let has_answered = matches!(attempt, Ok(Ok(_)));
            let has_bad_certificate =
                matches!(&attempt, Ok(Err(error)) if error.certificate_problem().is_some());

            let why = match attempt {
                Ok(Ok(response)) if response.status() == StatusCode::OK => return Ok(response.into_body()),
                Ok(Ok(response)) if may_pass(response.status()) => wire::message_of(&response),
                Ok(Ok(response)) => return Err(self.refusal(&response)),
                Ok(Err(error)) if error.certificate_problem() == Some(&CertificateError::UnknownIssuer) => {
                    return Err(Failure::new(
                        FailureCode::Permission,
                        format!("the join token is not for the cluster of {}", self.server),
                    )
                    .why("the server's certificate was not issued by the CA that the token names")
                    .fix("check the address, or copy the token again"));
                }
                Ok(Err(error)) => {
                    // With a wrong clock, a valid certificate seems to be invalid.
                    if has_bad_certificate {
                        clock::check(&self.server).await?;
                    }

                    match &error {
                        AttemptError::Connect(error) => connect_error(error),
                        error => error.to_string(),
                    }
                }
                Err(_) => format!("no answer in {:?}", ATTEMPT_MAX.min(within)),
            };

            if tokio::time::Instant::now() >= deadline {
                let what = if has_answered {
                    "cannot carry out the request"
                } else {
                    "does not answer"
                };

                let failure = Failure::new(FailureCode::TimedOut, format!("{} {what}", self.server)).why(why);

                return Err(if has_bad_certificate {
                    failure.fix(CERTIFICATE_REMEDY)
                } else {
                    failure
                });
            }

            if why != told {
                tracing::info!(server = self.server, reason = why, timeout = ?within, "waiting for an answer");
                told = why;
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a request once, and returns any response.
    pub(super) async fn send(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
        within: Option<Duration>,
    ) -> Result<Response<Bytes>, Failure> {
        let silent = Failure::new(
            FailureCode::Unavailable,
            format!("{} does not answer", self.server),
        );
        let within = within.unwrap_or(Duration::MAX);

        match tokio::time::timeout(within, self.attempt(method, path, body)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(silent
                .why(error)
                .fix("start the server, or name it with --server")),
            Err(_) => Err(silent
                .why(format!("no answer in {within:?}"))
                .fix("see its log, or ask another server with --server")),
        }
    }

    /// The failure that a response means.
    pub(super) fn refusal(&self, response: &Response<Bytes>) -> Failure {
        if response.status() != StatusCode::UNAUTHORIZED {
            return wire::failure_of(&self.server, response);
        }

        Failure::new(FailureCode::Permission, "the cluster does not accept this token")
            .why("it is wrong, has expired, is used up, or was replaced with `kontiki token replace`")
            .fix(TOKEN_REMEDY)
    }

    async fn attempt(
        &self,
        method: &Method,
        path: &str,
        body: Bytes,
    ) -> Result<Response<Bytes>, AttemptError> {
        let tcp = dialer::connect(&self.server).await?;

        let host = self
            .server
            .rsplit_once(':')
            .map_or(&*self.server, |(host, _)| host);

        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;

        let tls = TlsConnector::from(Arc::new(self.token.client()?))
            .connect(name, tcp)
            .await?;

        let mut sender = Http1Client::open(tls).await?.sender;

        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, &self.server)
            .header(header::USER_AGENT, COMMAND)
            .header(header::AUTHORIZATION, format!("Bearer {}", self.token))
            .body(Body::from(body))?;

        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        Ok(Response::from_parts(
            head,
            body.map_err(AttemptError::Body)?.to_bytes(),
        ))
    }
}

/// Whether a later attempt may succeed.
fn may_pass(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

/// Why a request has got no response.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    /// The TCP connection or the TLS handshake failed.
    #[error(transparent)]
    Connect(#[from] std::io::Error),
    #[error(transparent)]
    ServerName(#[from] InvalidDnsNameError),
    #[error(transparent)]
    Token(#[from] PkiError),
    #[error(transparent)]
    Encode(#[from] http::Error),
    #[error(transparent)]
    Exchange(#[from] hyper::Error),
    #[error("{0}")]
    Body(tower::BoxError),
}

impl AttemptError {
    /// Why the certificate of the server was refused, if it was.
    fn certificate_problem(&self) -> Option<&CertificateError> {
        let Self::Connect(error) = self else { return None };

        match error.get_ref()?.downcast_ref()? {
            rustls::Error::InvalidCertificate(problem) => Some(problem),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_port_or_gets_one() {
        let token = format!("KT1.{}.{}", "ab".repeat(32), "cd".repeat(16));

        let server = |url: &str| {
            TokenConnection::new(url, &token)
                .map(|client| client.server)
                .map_err(|error| error.to_string())
        };

        for (url, expected) in [
            ("https://10.0.0.11:7443", "10.0.0.11:7443"),
            ("https://10.0.0.11", "10.0.0.11:6443"),
            ("https://[fd00::1]", "[fd00::1]:6443"),
            ("https://[fd00::1]:7443/", "[fd00::1]:7443"),
            ("https://host.example", "host.example:6443"),
        ] {
            assert_eq!(server(url), Ok(expected.to_owned()));
        }

        for wrong in [
            "http://10.0.0.11",
            "10.0.0.11:6443",
            "https://",
            "https://host/path",
        ] {
            assert!(server(wrong).is_err(), "{wrong}");
        }

        assert!(TokenConnection::new("https://host", "KT1.ab.cd").is_err());
    }
}
