//! Where the nodes of a local cluster get their images. The files of an installation on the same machine do not apply.

use std::path::PathBuf;

use kontiki_cluster::config::cluster::{ClusterFlags, ClusterSettings, RequestedSettings};
use kontiki_cluster::config::proxy;
use nodeagent::ImageFiles;

use crate::layout::HostLayout;
use crate::settings::LocalSettings;

/// Reads the variables that stand for the flags of `kontiki server`.
pub fn files() -> ImageFiles {
    let path = |name: &str| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };

    let programs =
        path("KONTIKI_IMAGE_CREDENTIAL_PROVIDER_BIN_DIR").unwrap_or(nodeagent::PROVIDERS_DIR.into());

    ImageFiles {
        registries: path("KONTIKI_PRIVATE_REGISTRY"),
        hosts: Some(nodeagent::HOSTS_DIR.into()),
        archives: path("KONTIKI_IMAGE_DIR"),
        providers: path("KONTIKI_IMAGE_CREDENTIAL_PROVIDER_CONFIG").map(|config| (config, programs)),
    }
}

/// `NO_PROXY` for the containerd of a host, if it inherits a proxy. Must be called inside the host's namespaces.
pub(crate) fn proxy_exceptions(host: &HostLayout) -> Option<(&'static str, String)> {
    let settings = LocalSettings::read(host.cluster())
        .ok()
        .filter(|_| proxy::is_set())?;

    let families = settings.ip_family.families();

    let wishes = RequestedSettings {
        flags: ClusterFlags::of_families(families),
        ..RequestedSettings::default()
    };

    let cluster = settings.copy.or_else(|| ClusterSettings::new(&wishes).ok())?;

    Some((
        "NO_PROXY",
        proxy::exceptions_of_runtime(&cluster, &host.name, host.address_in(families[0])),
    ))
}
