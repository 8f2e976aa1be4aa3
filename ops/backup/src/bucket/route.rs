//! The client library sends every request through the proxy of the environment. This module keeps those direct that stay
//! on the host or in the cluster.

use dialer::proxy::{HTTP_PROXY, HTTPS_PROXY, is_direct};
use futures::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};

use super::ranges::RangeCorrector;

/// The variables that the library reads, in upper or lower case.
const VARIABLES: [&str; 3] = [HTTPS_PROXY, HTTP_PROXY, "ALL_PROXY"];

#[derive(Debug)]
pub(super) struct BucketConnector;

#[derive(Debug)]
struct RoutedClients {
    direct: HttpClient,
    other: HttpClient,
}

impl HttpConnector for BucketConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(RangeCorrector(Self::routed(options)?)))
    }
}

impl BucketConnector {
    fn routed(options: &ClientOptions) -> object_store::Result<HttpClient> {
        let other = ReqwestConnector::default().connect(options)?;

        let is_set = |name: &&str| {
            std::env::var_os(name)
                .or(std::env::var_os(name.to_lowercase()))
                .is_some()
        };

        // A proxy that is set for this store alone, such as AWS_PROXY_URL, applies to all its requests.
        if !VARIABLES.iter().any(is_set) || options.get_config_value(&ClientConfigKey::ProxyUrl).is_some() {
            return Ok(other);
        }

        // Only another proxy switches off that of the environment. This one is used for no host.
        let direct = options
            .clone()
            .with_proxy_url("http://127.0.0.1:0")
            .with_proxy_excludes("*,0.0.0.0/0,::/0");

        Ok(HttpClient::new(RoutedClients {
            direct: ReqwestConnector::default().connect(&direct)?,
            other,
        }))
    }
}

impl HttpService for RoutedClients {
    fn call<'own, 'call>(
        &'own self,
        request: HttpRequest,
    ) -> BoxFuture<'call, Result<HttpResponse, HttpError>>
    where
        'own: 'call,
        Self: 'call,
    {
        let url = request.uri();

        let port = url
            .port_u16()
            .unwrap_or(if url.scheme_str() == Some("http") { 80 } else { 443 });

        let client = if is_direct(url.host().unwrap_or_default(), port) {
            &self.direct
        } else {
            &self.other
        };

        Box::pin(client.execute(request))
    }
}
