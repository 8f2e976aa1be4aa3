//! Reads the file of `--scheduler-config`, and connects to the extenders that it names.
//!
//! Upstream: `pkg/scheduler/apis/config`, `k8s.io/kube-scheduler/extender/v1`.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use apiserver::RemoteApiClient;
use apiserver::proxy::EgressRoute;
use base64::Engine as _;
use controllers::scheduler::{ExtenderTransport, SchedulerConfig};
use futures::future::BoxFuture;
use http::Uri;
use json_tree::Value;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Size limit of an answer, which may contain thousands of Node objects.
const ANSWER_BYTES_MAX: usize = 128 << 20;

struct ExtenderClient(RemoteApiClient);

/// Reads a KubeSchedulerConfiguration. The error is a message for the user.
pub fn read(path: &str) -> Result<SchedulerConfig, String> {
    let tree =
        apiserver::read_yaml(Path::new(path)).map_err(|error| format!("{:#}", anyhow::Error::from(error)))?;

    SchedulerConfig::read(&tree, &|entry| match ExtenderClient::of(entry) {
        Ok(extender) => Ok(Arc::new(extender)),
        Err(error) => Err(format!("{error:#}")),
    })
}

impl ExtenderClient {
    fn of(entry: &Value) -> Result<ExtenderClient> {
        let url = entry["urlPrefix"].as_str().unwrap_or_default();

        match url.parse::<Uri>().unwrap_or_default().scheme_str() {
            Some("http") => {
                return RemoteApiClient::plain(url)
                    .map(ExtenderClient)
                    .map_err(anyhow::Error::msg);
            }
            Some("https") => {}
            _ => bail!("urlPrefix must be a URL that starts with http:// or https://"),
        }

        let settings = &entry["tlsConfig"];

        let certificates = |name| {
            Ok::<Vec<_>, anyhow::Error>(
                CertificateDer::pem_slice_iter(&pem(settings, name)?).collect::<Result<_, _>>()?,
            )
        };

        let client = match certificates("cert")? {
            chain if chain.is_empty() => None,
            chain => Some((
                chain,
                PrivateKeyDer::from_pem_slice(&pem(settings, "key")?)
                    .context("cannot read the key in tlsConfig")?,
            )),
        };

        let config = match certificates("ca")? {
            _ if settings["insecure"] == true => access::pki::unverified(client)?,
            roots if roots.is_empty() => {
                bail!("an https URL needs caFile, caData or insecure: true in tlsConfig")
            }
            roots => access::pki::trusting(roots, client)?,
        };

        let client = RemoteApiClient::new(url, settings["serverName"].as_str().unwrap_or_default(), config);

        Ok(ExtenderClient(
            client
                .map_err(anyhow::Error::msg)?
                .with_route(EgressRoute::of_environment()),
        ))
    }

    async fn exchange(&self, verb: &str, body: &Value) -> Result<Value> {
        let answer = self
            .0
            .post(&format!("/{verb}"), body.to_string().into(), ANSWER_BYTES_MAX)
            .await;

        let (status, body) = answer.map_err(anyhow::Error::msg)?;
        ensure!(status.is_success(), "code {}", status.as_u16());
        serde_json::from_slice(&body).context("the answer is not JSON")
    }
}

/// Without the URL, which may have a password.
impl std::fmt::Debug for ExtenderClient {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Extender")
    }
}

impl ExtenderTransport for ExtenderClient {
    fn post<'a>(&'a self, verb: &'a str, body: &'a Value) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move {
            self.exchange(verb, body)
                .await
                .map_err(|error| format!("{error:#}"))
        })
    }
}

/// The content of the field `NAMEData`, or of the file in `NAMEFile`. Empty without both.
fn pem(settings: &Value, name: &str) -> Result<Vec<u8>> {
    match (
        settings[format!("{name}Data")].as_str(),
        settings[format!("{name}File")].as_str(),
    ) {
        (Some(data), _) => base64::engine::general_purpose::STANDARD
            .decode(data)
            .with_context(|| format!("{name}Data is not base64")),
        (None, Some(path)) => Ok(access::text_file::read(Path::new(path))?.into_bytes()),
        (None, None) => Ok(Vec::new()),
    }
}
