//! The connections to an API server, for the command line and for components in processes of their own, and those to a
//! scheduler extender. They verify the server as upstream's clients do. The caller reads the kubeconfig and
//! adds the credentials of a request.

use super::https::{HttpsClient, authorities};
use super::proxy::EgressRoute;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::WARNING;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use rustls::ClientConfig;
use std::time::Duration;
use values::percent;

/// The connections to one API server. Clones share them.
#[derive(Clone)]
pub struct RemoteApiClient {
    url: String,
    https: HttpsClient,
}

/// A request that got no response.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {reason}")]
pub struct RemoteRequestError {
    /// The URL of the server, or that of the request if it is invalid.
    pub url: String,
    /// The cause without the URL, for a caller whose own message names the server.
    pub reason: String,
}

impl RemoteRequestError {
    fn new(url: &str, cause: &impl std::fmt::Display) -> Self {
        Self {
            url: url.to_owned(),
            reason: cause.to_string(),
        }
    }
}

impl RemoteApiClient {
    /// TLS settings that trust the authorities in `roots` (PEM), or those of the host if it is empty.
    ///
    /// # Errors
    /// The text contains no certificate.
    pub fn trusting(roots: &str) -> Result<ClientConfig, String> {
        let roots = authorities(roots).map_err(|error| error.to_string())?;
        access::pki::trusting(roots, None).map_err(|error| error.to_string())
    }

    /// A client of the server at a URL, whose certificate must have `server_name`, or the host of the URL if it is empty.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn new(url: &str, server_name: &str, tls: ClientConfig) -> Result<Self, String> {
        let https = HttpsClient::of(tls)
            .with_server_name(server_name)
            .map_err(|error| error.to_string())?;

        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            https: https.keeping_connections(),
        })
    }

    /// A client of the server at a URL that begins with `http://`.
    ///
    /// # Errors
    /// TLS cannot be initialized.
    pub fn plain(url: &str) -> Result<Self, String> {
        let https = HttpsClient::plain().map_err(|error| error.to_string())?;

        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            https: https.keeping_connections(),
        })
    }

    /// Reaches the server this way instead of directly.
    #[must_use]
    pub fn with_route(self, route: EgressRoute) -> Self {
        Self {
            https: self.https.with_route(route),
            ..self
        }
    }

    /// Posts a JSON document to a path, and reads an answer of at most `bytes_max`. It has no time limit.
    pub fn post(
        &self,
        path: &str,
        body: Bytes,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<(StatusCode, Bytes), String>> {
        let url = format!("{}{path}", self.url);
        let https = self.https.clone().with_answer_max(bytes_max);

        Box::pin(async move {
            let answer = https
                .post(&url, body, Duration::MAX)
                .await
                .map_err(|error| error.to_string())?;

            Ok((answer.status, answer.body))
        })
    }

    /// The URL of the server.
    pub fn server(&self) -> &str {
        &self.url
    }

    /// Sends a request for a path of the server, and returns when the answer begins. It has no time limit.
    pub fn stream(
        &self,
        mut request: Request<Bytes>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, RemoteRequestError>> {
        Box::pin(async move {
            let url = format!("{}{}", self.url, request.uri());
            *request.uri_mut() = url
                .parse()
                .map_err(|error| RemoteRequestError::new(&url, &error))?;

            self.https
                .stream(request)
                .await
                .map_err(|error| RemoteRequestError::new(&self.url, &error))
        })
    }

    /// Like [`Self::stream`] for a body that is produced while it is sent.
    pub fn upload(
        &self,
        mut request: Request<UnsyncBoxBody<Bytes, std::io::Error>>,
    ) -> BoxFuture<'_, Result<Response<Incoming>, RemoteRequestError>> {
        Box::pin(async move {
            let url = format!("{}{}", self.url, request.uri());
            *request.uri_mut() = url
                .parse()
                .map_err(|error| RemoteRequestError::new(&url, &error))?;

            self.https
                .upload(request)
                .await
                .map_err(|error| RemoteRequestError::new(&self.url, &error))
        })
    }

    /// A path with a query, both escaped. Parameters with empty values are left out.
    pub fn target(path: &str, query: &[(&str, &str)]) -> String {
        let path: Vec<String> = path.split('/').map(percent::component).collect();

        let pairs = query
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("{name}={}", percent::component(value)));

        format!("{}?{}", path.join("/"), pairs.collect::<Vec<_>>().join("&"))
    }

    /// The texts of the warnings in an answer.
    pub fn warnings(headers: &HeaderMap) -> Vec<String> {
        headers
            .get_all(WARNING)
            .iter()
            .map(crate::resources::encoding::reply::warning_text)
            .collect()
    }
}
