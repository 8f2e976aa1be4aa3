//! Finds the URL of a receiver, and sends requests to it. No error contains the URL, because its path may be a credential.

use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use access::text_file::{self, NotText};
use apiserver::receivers::{NotificationFormat, NotificationReceiver, ReceiverAddress};
use base64::Engine as _;
use controller_runtime::Client;
use dialer::proxy::{InvalidProxy, Proxies};
use json_tree::Value;
use netproxy::views::{items, text};
use reqwest::{StatusCode, Url};

use super::formats::EncodedNotification;
use kontiki_cluster::config::cluster::ClusterSettings;

const REQUEST_MAX: Duration = Duration::from_secs(10);
const ALERTS: &str = "/api/v2/alerts";
const ALERTMANAGER_PORT: u16 = 9093;
const REPLICAS_MAX: usize = 8;
/// Number of requests for one message that is redirected, as in Go.
const REQUESTS_MAX: usize = 10;

/// A receiver whose Secret has been read.
pub(super) struct ReceiverEndpoint {
    url: Url,
    pub(super) format: NotificationFormat,
    authorization: Option<String>,
    roots: Option<String>,
}

/// Why a request has not succeeded.
#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error("it answers {0}")]
    Refused(StatusCode),
    #[error("it answers {0}; give the URL that it redirects to")]
    Redirected(StatusCode),
    #[error("it does not answer within {REQUEST_MAX:?}")]
    TimedOut,
    /// The error has lost its URL.
    #[error("{}", root_cause(.0))]
    Unreached(reqwest::Error),
    #[error("the URL is not valid; it must begin with http:// or https://")]
    InvalidUrl,
    #[error("cannot read the Secret kube-system/{name}: {reason}")]
    ReadSecret { name: String, reason: ReadError },
    #[error("the Secret kube-system/{name} has no key url")]
    SecretWithoutUrl { name: String },
    #[error("cannot read the key {key} of the Secret kube-system/{name}: {why}")]
    SecretNotText {
        name: String,
        key: &'static str,
        why: NotText,
    },
    #[error("the key ca.crt of the Secret needs certificates in PEM")]
    InvalidRoots,
    #[error(transparent)]
    Proxy(InvalidProxy),
    #[error(transparent)]
    ReadService(ReadError),
    #[error("the Service has no port {0}")]
    NoSuchPort(u16),
    #[error("the Service has no ready endpoint")]
    NoEndpoint,
}

/// Why an object that describes a receiver cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the API does not answer")]
    TimedOut,
    #[error("{}", controller_runtime::failure::message(.0))]
    Api(Box<kube::Error>),
}

impl DeliveryError {
    /// Whether receivers refuse long messages in this way.
    pub(super) fn may_be_too_long(&self) -> bool {
        matches!(self, Self::Refused(status) if matches!(status.as_u16(), 400 | 413 | 422))
    }
}

impl From<reqwest::Error> for DeliveryError {
    fn from(error: reqwest::Error) -> Self {
        if error.is_timeout() {
            Self::TimedOut
        } else {
            Self::Unreached(error.without_url())
        }
    }
}

/// Reads what this server has, which also works without a quorum.
async fn read(client: &Client, path: &str, query: &str) -> Result<Value, ReadError> {
    let path = format!("{path}?resourceVersion=0{query}");
    let answer = tokio::time::timeout(REQUEST_MAX, client.get_path(&path)).await;

    match answer {
        Ok(Ok(object)) => Ok(object),
        Ok(Err(error)) => Err(ReadError::Api(Box::new(error))),
        Err(_) => Err(ReadError::TimedOut),
    }
}

impl ReceiverEndpoint {
    pub(super) async fn of(receiver: &NotificationReceiver, client: &Client) -> Result<Self, DeliveryError> {
        let (url, authorization, roots) = match &receiver.address {
            ReceiverAddress::Url(url) => (url.clone(), None, None),
            ReceiverAddress::Secret(name) => {
                let secret = read(
                    client,
                    &format!("/api/v1/namespaces/kube-system/secrets/{name}"),
                    "",
                )
                .await;

                let secret = secret.map_err(|reason| DeliveryError::ReadSecret {
                    name: name.clone(),
                    reason,
                })?;

                let value = |key: &'static str| {
                    secret_text(&secret, key).map_err(|why| DeliveryError::SecretNotText {
                        name: name.clone(),
                        key,
                        why,
                    })
                };

                let url =
                    value("url")?.ok_or_else(|| DeliveryError::SecretWithoutUrl { name: name.clone() })?;

                (url, value("authorization")?, value("ca.crt")?)
            }
        };

        let url = Url::parse(&url)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));

        let url = url.ok_or(DeliveryError::InvalidUrl)?;

        Ok(Self {
            format: receiver.format.unwrap_or_else(|| format_of(&url)),
            url,
            authorization,
            roots,
        })
    }

    /// The host, which may be shown.
    pub(super) fn host(&self) -> &str {
        self.url.host_str().unwrap_or_default()
    }

    fn port(&self) -> u16 {
        self.url.port_or_known_default().unwrap_or_default()
    }

    /// Tells receivers apart without showing their URLs.
    pub(super) fn fingerprint(&self, cluster: &str) -> String {
        let whole = format!("{} {:?} {cluster}", self.url, self.format);
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, whole.as_bytes());
        base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(&digest.as_ref()[..9])
    }

    /// Posts a message, or calls the URL with GET.
    pub(super) async fn send(
        &self,
        message: Option<EncodedNotification>,
        client: &Client,
        cluster: &ClusterSettings,
    ) -> Result<(), DeliveryError> {
        let mut endpoints = self.endpoints(client, &cluster.cluster_domain).await?;

        if endpoints.is_empty() {
            return self.request(message.as_ref(), None).await;
        }

        // Replicas of Alertmanager do not pass alerts to each other.
        endpoints.truncate(
            if message.is_some() && self.format == NotificationFormat::Alertmanager {
                REPLICAS_MAX
            } else {
                1
            },
        );

        let requests = endpoints
            .into_iter()
            .map(|endpoint| self.request(message.as_ref(), Some(endpoint)));

        futures::future::join_all(requests)
            .await
            .into_iter()
            .reduce(Result::or)
            .unwrap_or(Ok(()))
    }

    async fn request(
        &self,
        message: Option<&EncodedNotification>,
        endpoint: Option<SocketAddr>,
    ) -> Result<(), DeliveryError> {
        let mut url = self.url.clone();
        let mut builder = self.builder(message.is_some())?;

        if let Some(endpoint) = endpoint {
            builder = builder.resolve(self.host(), endpoint).no_proxy();

            url.set_port(Some(endpoint.port()))
                .expect("a URL of HTTP has a port");
        }

        let http = builder.build()?;

        let mut request = match message {
            None => http.get(url),
            Some(EncodedNotification { headers, body }) => {
                if self.format == NotificationFormat::Alertmanager && !url.path().ends_with("/alerts") {
                    url.set_path(&format!("{}{ALERTS}", url.path().trim_end_matches('/')));
                }

                headers
                    .iter()
                    .fold(http.post(url).body(body.clone()), |request, (name, value)| {
                        request.header(*name, value)
                    })
            }
        };

        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }

        match request.send().await?.status() {
            status if status.is_success() => Ok(()),
            status if status.is_redirection() => Err(DeliveryError::Redirected(status)),
            status => Err(DeliveryError::Refused(status)),
        }
    }

    fn builder(&self, has_message: bool) -> Result<reqwest::ClientBuilder, DeliveryError> {
        let redirects = reqwest::redirect::Policy::custom(move |attempt| {
            let follows = follows(
                attempt.status().as_u16(),
                attempt.previous(),
                attempt.url(),
                has_message,
            );

            if follows { attempt.follow() } else { attempt.stop() }
        });

        let builder = reqwest::Client::builder().redirect(redirects).referer(false);

        let mut builder = builder
            .timeout(REQUEST_MAX)
            .user_agent(format!("kontiki/{}", kontiki_cluster::skew::VERSION));

        let proxies = Proxies::of_environment().only_for(&self.url);

        if let Some(roots) = &self.roots {
            let roots = reqwest::Certificate::from_pem_bundle(roots.as_bytes())
                .ok()
                .filter(|roots| !roots.is_empty());

            builder = builder.tls_certs_only(roots.ok_or(DeliveryError::InvalidRoots)?);
        } else if self.url.scheme() == "http" && proxies.urls().next().is_none() {
            // A host without any CA can still send this request.
            builder = builder.tls_certs_only([]);
        }

        proxies.apply(builder).map_err(DeliveryError::Proxy)
    }

    /// The endpoints, if the host is a Service. A server's host does not use the DNS of the cluster.
    async fn endpoints(&self, client: &Client, domain: &str) -> Result<Vec<SocketAddr>, DeliveryError> {
        let host = self.host().trim_end_matches('.');
        let host = host.strip_suffix(&format!(".{domain}")).unwrap_or(host);

        let Some((name, namespace)) = host.strip_suffix(".svc").and_then(|rest| rest.split_once('.')) else {
            return Ok(Vec::new());
        };

        let number = self.port();

        let service = read(
            client,
            &format!("/api/v1/namespaces/{namespace}/services/{name}"),
            "",
        )
        .await
        .map_err(DeliveryError::ReadService)?;

        let port = items(&service["spec"]["ports"])
            .iter()
            .find(|port| port["port"].as_u64() == Some(number.into()));

        let port = port.ok_or(DeliveryError::NoSuchPort(number))?;
        let path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");

        let slices = read(
            client,
            &path,
            &format!("&labelSelector=kubernetes.io/service-name%3D{name}"),
        )
        .await
        .map_err(DeliveryError::ReadService)?;

        let serving = serving(items(&slices["items"]), text(&port["name"]));

        if serving.is_empty() {
            Err(DeliveryError::NoEndpoint)
        } else {
            Ok(serving)
        }
    }
}

/// The endpoints that the cluster IP leads to: the ready ones, or else those that still serve while they terminate.
fn serving(slices: &[Value], port_name: &str) -> Vec<SocketAddr> {
    let mut ready = Vec::new();
    let mut draining = Vec::new();

    for slice in slices {
        let port = items(&slice["ports"])
            .iter()
            .find(|port| text(&port["name"]) == port_name);

        let Some(port) = port.and_then(|port| u16::try_from(port["port"].as_u64()?).ok()) else {
            continue;
        };

        for endpoint in items(&slice["endpoints"]) {
            let Ok(address) = text(&endpoint["addresses"][0]).parse::<IpAddr>() else {
                continue;
            };

            let conditions = &endpoint["conditions"];

            if conditions["ready"] != false {
                ready.push(SocketAddr::new(address, port));
            } else if conditions["terminating"] == true && conditions["serving"] != false {
                draining.push(SocketAddr::new(address, port));
            }
        }
    }

    let mut serving = if ready.is_empty() { draining } else { ready };
    serving.sort_unstable();
    serving
}

/// Whether a redirect is followed. Other codes than 307 and 308 would repeat a message as a GET, which looks like a success.
/// Another server must get neither the findings nor the credential.
fn follows(code: u16, previous: &[Url], next: &Url, has_message: bool) -> bool {
    previous.len() < REQUESTS_MAX
        && (!has_message || matches!(code, 307 | 308))
        && previous.iter().all(|url| url.origin() == next.origin())
}

fn format_of(url: &Url) -> NotificationFormat {
    let host = url.host_str().unwrap_or_default();

    if url.path().ends_with(ALERTS) || url.port() == Some(ALERTMANAGER_PORT) || host.contains("alertmanager")
    {
        NotificationFormat::Alertmanager
    } else if host == "hooks.slack.com" {
        NotificationFormat::Slack
    } else if host.contains("ntfy") {
        NotificationFormat::Ntfy
    } else {
        NotificationFormat::Json
    }
}

/// The value of a key of a Secret, which is often the content of a file.
fn secret_text(secret: &Value, key: &str) -> Result<Option<String>, NotText> {
    let encoded = secret["data"][key].as_str();

    match encoded.and_then(|encoded| base64::engine::general_purpose::STANDARD.decode(encoded).ok()) {
        Some(bytes) => Ok(Some(text_file::decode(&bytes)?.trim().to_owned())),
        None => Ok(None),
    }
}

/// The last cause of an error says most.
fn root_cause(error: &reqwest::Error) -> String {
    let chain = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    chain.last().map(ToString::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_keep_the_message_and_the_server() {
        for (code, requests, next, has_message, expected) in [
            (308, 1, "https://a.example/b", true, true),
            (302, 1, "https://a.example/b", true, false),
            (302, 9, "https://a.example/b", false, true),
            (302, 10, "https://a.example/b", false, false),
            (307, 1, "http://a.example/b", true, false),
            (307, 1, "https://b.example/b", true, false),
        ] {
            let previous = vec![Url::parse("https://a.example/a").unwrap(); requests];

            assert_eq!(
                follows(code, &previous, &Url::parse(next).unwrap(), has_message),
                expected,
                "{code} {next}"
            );
        }
    }

    #[test]
    fn terminating_endpoints_serve_while_no_other_is_ready() {
        let slice = |port: u16, ready: bool, serving: bool| {
            let conditions = json_tree::json!({"ready": ready, "serving": serving, "terminating": !ready});
            json_tree::json!({"ports": [{"port": port}], "endpoints": [{"addresses": ["192.0.2.1"], "conditions": conditions}]})
        };

        let slices = [
            slice(1, false, false),
            slice(2, false, true),
            slice(3, true, true),
        ];

        let ports = |count: usize| {
            serving(&slices[..count], "")
                .iter()
                .map(SocketAddr::port)
                .collect::<Vec<_>>()
        };

        assert_eq!([1, 2, 3].map(ports), [vec![], vec![2], vec![3]]);
    }

    #[test]
    fn the_url_decides_the_format() {
        for (url, format) in [
            ("http://192.0.2.1:9093", NotificationFormat::Alertmanager),
            (
                "https://watch.example/am/api/v2/alerts",
                NotificationFormat::Alertmanager,
            ),
            (
                "http://alertmanager-operated.monitoring.svc",
                NotificationFormat::Alertmanager,
            ),
            (
                "https://hooks.slack.com/services/a/b/c",
                NotificationFormat::Slack,
            ),
            ("https://ntfy.example/topic", NotificationFormat::Ntfy),
            ("https://chat.example/hooks/ntfy", NotificationFormat::Json),
        ] {
            assert_eq!(format_of(&Url::parse(url).unwrap()), format, "{url}");
        }
    }
}
