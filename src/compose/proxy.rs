//! Applies `HTTPS_PROXY` and `NO_PROXY` to a server.

use apiserver::ApiServer;
use apiserver::proxy::EgressProxy;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::proxy::{exceptions, variable};

/// Sets the proxy of the process. A value that cannot be used is no reason to keep the cluster down.
pub(super) fn apply(api: &ApiServer, cluster: &ClusterSettings) {
    let proxy = match variable("HTTPS_PROXY").map(|url| url.parse::<EgressProxy>()) {
        None => None,
        Some(Err(why)) => {
            tracing::warn!(
                why,
                "cannot use HTTPS_PROXY, so token issuers and webhooks are reached directly"
            );

            None
        }
        Some(Ok(proxy)) => {
            tracing::info!(%proxy, "token issuers and webhooks outside the cluster are reached through a proxy");
            Some(proxy)
        }
    };

    apiserver::proxy::set(api, proxy, exceptions(cluster));
}
