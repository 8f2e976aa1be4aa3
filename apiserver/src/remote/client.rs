//! A client of an API server for the command line and for components in processes of their own, with the address and the credentials of a kubeconfig.

use super::https::{Answer, Https, HttpsError};
use super::kubeconfig::{Remote, read_context};
use crate::files::FileError;
use crate::request::query::escape;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::{ACCEPT, HeaderValue, USER_AGENT, WARNING};
use http::{Request, Response};
use hyper::body::Incoming;
use std::path::Path;
use std::time::Duration;

/// Somewhat longer than a server takes to give up.
const ANSWER_MAX: Duration = Duration::from_secs(70);
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// The status code, the warnings and the body of an answer; or why there is none.
type Answered<'a> = BoxFuture<'a, Result<(u16, Vec<String>, Bytes), String>>;

/// A client of the API server in a kubeconfig.
#[derive(Clone)]
pub struct Client(Remote);

impl Client {
    /// Reads a kubeconfig, with its current context or another one.
    ///
    /// # Errors
    /// The file is invalid, or its user needs a program to get credentials.
    pub fn read(path: &Path, context: Option<&str>) -> Result<Self, FileError> {
        read_context(path, context).map(Self::of)
    }

    /// A client with an authority, a certificate and its key, all in PEM.
    ///
    /// # Errors
    /// One of them is invalid.
    pub fn new(url: &str, authority: &str, identity: (&str, &str)) -> Result<Self, String> {
        let https = Https::new(authority, Some(identity)).map_err(|error| error.to_string())?;
        Ok(Self::of(Remote {
            url: url.to_owned(),
            https,
            namespace: String::new(),
            roots: authority.to_owned(),
        }))
    }

    fn of(remote: Remote) -> Self {
        Self(Remote { https: remote.https.keeping_connections().with_answer_max(ANSWER_BYTES_MAX), ..remote })
    }

    /// The URL of the server.
    pub fn server(&self) -> &str {
        self.0.url.trim_end_matches('/')
    }

    /// The authorities that the client trusts, in PEM. Empty if they are those of the host.
    pub fn authority(&self) -> &str {
        &self.0.roots
    }

    /// A client for the same server that shows no credentials but those in its requests.
    #[must_use]
    pub fn anonymous(&self) -> Self {
        let https = self.0.https.anonymous(&self.0.roots).expect("these authorities were accepted before");
        Self(Remote { https, ..self.0.clone() })
    }

    /// Sends a request for a path of the server, and returns when the answer begins.
    pub fn stream(&self, mut request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Incoming>, String>> {
        Box::pin(async move {
            let url = format!("{}{}", self.server(), request.uri());
            *request.uri_mut() = url.parse().map_err(|error| format!("{url}: {error}"))?;
            let answered = tokio::time::timeout(ANSWER_MAX, self.0.https.stream(request)).await;
            let answered = answered.unwrap_or(Err(HttpsError::TimedOut(ANSWER_MAX)));
            answered.map_err(|error| format!("{}: {error}", self.server()))
        })
    }

    /// The namespace of the context.
    pub fn namespace(&self) -> &str {
        if self.0.namespace.is_empty() { "default" } else { &self.0.namespace }
    }

    /// Sends a GET request, or with a body a POST request. Parameters with empty values are left out.
    pub fn send(
        &self,
        path: &str,
        query: &[(&str, &str)],
        accept: &'static str,
        body: Option<Vec<u8>>,
    ) -> Answered<'_> {
        let path: Vec<String> = path.split('/').map(escape).collect();
        let pairs = query
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("{name}={}", escape(value)));
        let url = format!("{}{}?{}", self.server(), path.join("/"), pairs.collect::<Vec<_>>().join("&"));
        let headers = [(ACCEPT, accept), (USER_AGENT, concat!("kontiki/", env!("CARGO_PKG_VERSION")))];
        let https = self.0.https.clone().with_headers(
            headers.map(|(name, value)| (name, HeaderValue::from_static(value))).into_iter().collect(),
        );
        Box::pin(async move {
            let answered = match body {
                Some(body) => https.post(&url, body.into(), ANSWER_MAX).await,
                None => https.get(&url).await,
            };
            let Answer { status, headers, body } = answered.map_err(|error: HttpsError| error.to_string())?;
            Ok((
                status.as_u16(),
                headers.get_all(WARNING).iter().map(crate::encoding::reply::warning_text).collect(),
                body,
            ))
        })
    }
}
