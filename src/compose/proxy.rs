//! Applies `HTTPS_PROXY` and `NO_PROXY` to a server.
//!
//! Earlier versions ignored them for token issuers and webhooks. A proxy that cannot reach those would lock users out
//! after an upgrade, so a server that comes from such a version with `HTTPS_PROXY` set waits for the administrator.
//! Support for SOCKS came later, and has the same rule.

use std::path::Path;

use apiserver::ApiServer;
use apiserver::proxy::EgressProxy;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::proxy::{exceptions, variable};

/// A file in the data directory of a server that follows the variables. It is empty if the server has ignored SOCKS proxies.
const FOLLOWS: &str = "follows-proxy";
const WITH_SOCKS: &str = "socks5\n";
const CONSENT: &str = "KONTIKI_USE_PROXY";

/// Records that a new server follows the variables. Call it before the store is created.
pub(super) fn note_if_new(dir: &Path) {
    if !dir.join("raft").exists() {
        note(dir);
    }
}

fn note(dir: &Path) {
    if !is_noted(dir, true)
        && let Err(error) = std::fs::write(dir.join(FOLLOWS), WITH_SOCKS)
    {
        tracing::debug!(%error, "cannot record that the server follows HTTPS_PROXY");
    }
}

fn is_noted(dir: &Path, with_socks: bool) -> bool {
    std::fs::metadata(dir.join(FOLLOWS)).is_ok_and(|file| !with_socks || file.len() > 0)
}

/// Sets the proxy of the process. A value that cannot be used is no reason to keep the cluster down.
pub(super) fn apply(api: &ApiServer, dir: Option<&Path>, cluster: &ClusterSettings) {
    let proxy = variable("HTTPS_PROXY").map(|url| url.parse::<EgressProxy>());
    let is_socks = matches!(&proxy, Some(Ok(proxy)) if proxy.is_socks());

    let follows = proxy.is_none()
        || variable(CONSENT).is_some_and(|value| value == "true")
        || dir.is_none_or(|dir| is_noted(dir, is_socks));

    dir.filter(|_| follows).into_iter().for_each(note);

    let proxy = match proxy {
        None => None,
        Some(Err(why)) => {
            tracing::warn!(
                why,
                "cannot use HTTPS_PROXY, so token issuers and webhooks are reached directly"
            );

            None
        }
        Some(Ok(proxy)) if follows => {
            tracing::info!(%proxy, "token issuers and webhooks outside the cluster are reached through a proxy");
            Some(proxy)
        }
        Some(Ok(proxy)) => {
            tracing::warn!(
                %proxy,
                "this server has ignored HTTPS_PROXY for token issuers and webhooks so far, and continues to reach \
                 them directly. To use the proxy, check NO_PROXY and set {CONSENT}=true"
            );

            None
        }
    };

    apiserver::proxy::set(api, proxy, exceptions(cluster));
}
