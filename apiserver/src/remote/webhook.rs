//! Sends reviews to a webhook of the cluster: at a URL, or through the endpoints of a Service. Connections are kept for
//! the next request.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/webhook`.

use super::https::{HttpsClient, HttpsError, HttpsResponse, RETRIES_MAX};
use super::kubeconfig::{KubeconfigUser, KubeconfigUsers};
use super::proxy::EgressRoute;
use super::services::EndpointResolver;
use super::url;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::StatusCode;
use kinds::admissionregistration::client_config::DEFAULT_PORT;
use kinds::tree;
use schema::go::quote;
use schema::{Tree, decode};
use std::sync::OnceLock;
use std::time::Duration;

/// The name by which webhooks and their logs know upstream's server.
const USER_AGENT: &str = "kube-apiserver-admission";

/// Why a webhook gave no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum WebhookError {
    /// Its configuration cannot be used.
    #[error("could not get REST client: {0}")]
    Configuration(String),
    /// The request failed, or the answer was an error.
    #[error("{0}")]
    Call(String),
}

/// A client of one webhook.
pub(crate) struct WebhookClient {
    /// PEM of the authorities for its certificate; those of the host if empty.
    authorities: String,
    place: WebhookDestination,
    /// Made for the first call, so that a broken configuration is reported there.
    https: OnceLock<Result<HttpsClient, WebhookError>>,
    /// Size limit of its answers in bytes.
    answer_max: usize,
    user: KubeconfigUser,
}

enum WebhookDestination {
    Url(String),
    Service {
        namespace: String,
        name: String,
        port: i64,
        path: String,
    },
}

impl WebhookClient {
    /// Reads a `clientConfig`.
    pub(crate) fn read(client: &Tree, answer_max: usize) -> Self {
        let text = |name: &str| tree::str_at(client, name).to_owned();
        let authorities = STANDARD.decode(text("caBundle")).unwrap_or_default();

        let place = if tree::at(client, "service").is_some() {
            WebhookDestination::Service {
                namespace: text("service.namespace"),
                name: text("service.name"),
                port: tree::int_at(client, "service.port").unwrap_or(DEFAULT_PORT),
                path: text("service.path"),
            }
        } else {
            WebhookDestination::Url(text("url"))
        };

        Self {
            authorities: String::from_utf8_lossy(&authorities).into_owned(),
            place,
            https: OnceLock::new(),
            answer_max,
            user: KubeconfigUser::default(),
        }
    }

    /// Presents the credentials that a kubeconfig has for its server.
    pub(crate) fn with_credentials(self, users: &KubeconfigUsers) -> Self {
        let server = match &self.place {
            WebhookDestination::Service {
                namespace,
                name,
                port,
                ..
            } => {
                format!("{name}.{namespace}.svc:{port}")
            }
            WebhookDestination::Url(url) => {
                let Ok(origin) = url::split(url).0.parse::<http::Uri>() else {
                    return self;
                };

                format!(
                    "{}:{}",
                    origin.host().unwrap_or_default(),
                    origin.port_u16().unwrap_or(443)
                )
            }
        };

        Self {
            user: users.of(&server).cloned().unwrap_or_default(),
            ..self
        }
    }

    /// Namespace and name of the Service, if the webhook has one.
    pub(crate) fn service(&self) -> Option<(&str, &str)> {
        match &self.place {
            WebhookDestination::Service { namespace, name, .. } => Some((namespace, name)),
            WebhookDestination::Url(_) => None,
        }
    }

    /// Why a copy of a cluster does not call the webhook, if it does not.
    pub(crate) fn refusal(&self, services: EndpointResolver<'_>) -> Option<&'static str> {
        self.service()
            .map_or(services.reach.refusal(), |(namespace, name)| {
                services.refusal(namespace, name)
            })
    }

    /// Posts a review and returns the body of the answer.
    pub(crate) async fn post(
        &self,
        services: EndpointResolver<'_>,
        review: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, WebhookError> {
        if let Some(why) = self.refusal(services) {
            return Err(WebhookError::Call(why.to_owned()));
        }

        let https = self
            .https
            .get_or_init(|| self.connector())
            .as_ref()
            .map_err(Clone::clone)?;

        let seconds = timeout.as_secs();

        let url = match &self.place {
            WebhookDestination::Url(url) => {
                format!(
                    "{}{}?timeout={seconds}s",
                    url::split(url).0,
                    url::clean(url::path(url))
                )
            }
            WebhookDestination::Service {
                namespace,
                name,
                port,
                path,
            } => {
                let path = url::clean(path);
                format!("https://{name}.{namespace}.svc:{port}{path}?timeout={seconds}s")
            }
        };

        let failed = |why: &dyn std::fmt::Display| WebhookError::Call(format!("Post {}: {why}", quote(&url)));
        let late = || failed(&"context deadline exceeded");

        let attempts = async {
            let mut retries = 0;

            loop {
                let answer = self
                    .ask(services, https, &url, &review)
                    .await
                    .map_err(|why| failed(&why))?;

                let Some(pause) = answer.retry_after.filter(|_| retries < RETRIES_MAX) else {
                    return Ok(answer);
                };

                retries += 1;
                tokio::time::sleep(pause).await;
            }
        };

        let answer = tokio::time::timeout(timeout, attempts)
            .await
            .unwrap_or_else(|_| Err(late()))?;

        if !answer.status.is_success() {
            return Err(WebhookError::Call(refusal(answer.status, &answer.body)));
        }

        Ok(answer.body)
    }

    fn connector(&self) -> Result<HttpsClient, WebhookError> {
        let failed = |error: HttpsError| WebhookError::Configuration(error.to_string());

        let client = self
            .user
            .certificate
            .as_ref()
            .map(|(chain, key)| (chain.as_str(), key.as_str()));

        let https = HttpsClient::new(&self.authorities, client).map_err(failed)?;
        let https = https.with_credential(self.user.credential.clone());

        let https = https
            .keeping_connections()
            .with_answer_max(self.answer_max)
            .with_user_agent(USER_AGENT);

        match &self.place {
            WebhookDestination::Url(_) => Ok(https),
            WebhookDestination::Service { namespace, name, .. } => https
                .with_route(EgressRoute::Direct)
                .with_server_name(&format!("{name}.{namespace}.svc"))
                .map_err(failed),
        }
    }

    /// An endpoint that accepts no connection is left for another one. Upstream rarely meets such an endpoint, because it keeps
    /// its connection to the cluster IP instead of choosing an endpoint for each call.
    async fn ask(
        &self,
        services: EndpointResolver<'_>,
        https: &HttpsClient,
        url: &str,
        review: &Bytes,
    ) -> Result<HttpsResponse, String> {
        let addresses = match &self.place {
            WebhookDestination::Url(_) => vec![None],
            WebhookDestination::Service {
                namespace,
                name,
                port,
                ..
            } => services
                .addresses(namespace, name, *port)?
                .into_iter()
                .map(Some)
                .collect(),
        };

        let mut failure = String::new();

        for address in addresses {
            match https.post_review(address, url, review.clone()).await {
                Err(HttpsError::Dial(why)) => failure = why,
                outcome => return outcome.map_err(|error| error.to_string()),
            }
        }

        Err(failure)
    }
}

/// Reads an answer, which must be an object of this kind in `group/version`. The error is upstream's reason.
pub(crate) fn decode_review(body: &[u8], kind: &str, group: &str, version: &str) -> Result<Tree, String> {
    if body.is_empty() {
        return Err("0-length response with status code: 200 and content type: text/plain".to_owned());
    }

    let unreadable =
        |why: &dyn std::fmt::Display| format!("couldn't get version/kind; json parse error: {why}");

    // As in upstream, an answer can also be YAML.
    let review = decode::json(body).or_else(|_| decode::yaml(body));
    let (review, _) = review.map_err(|error| unreadable(&error))?;
    let (api_version, got) = decode::type_meta(&review).map_err(|error| unreadable(&error))?;

    if got != kind {
        let article = if kind.starts_with('A') { "an" } else { "a" };
        return Err(format!("expected {article} {kind}, got kind {}", quote(got)));
    }

    if api_version != format!("{group}/{version}") {
        let got = api_version.rsplit('/').next().unwrap_or_default();

        return Err(format!(
            "converting ({got}.{kind}) to ({version}.{kind}): unknown conversion"
        ));
    }

    Ok(review)
}

/// The error for an HTTP status, in the words of Kubernetes clients.
fn refusal(status: StatusCode, body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body).trim().to_owned();

    match status.as_u16() {
        400 => "the server rejected our request for an unknown reason".to_owned(),
        401 => "the server has asked for the client to provide credentials".to_owned(),
        404 => "the server could not find the requested resource".to_owned(),
        405 => "the server does not allow this method on the requested resource".to_owned(),
        409 => "the server reported a conflict".to_owned(),
        422 => "the server rejected our request due to an error in our request".to_owned(),
        429 => "the server has received too many requests and has asked us to try again later".to_owned(),
        503 => "the server is currently unable to handle the request".to_owned(),
        504 => "the server was unable to return a response in the time allotted, but may still be processing the request".to_owned(),
        code if code >= 500 => {
            format!("an error on the server ({}) has prevented the request from succeeding", quote(&text))
        }
        code => format!("the server responded with the status code {code} but did not return more information"),
    }
}
