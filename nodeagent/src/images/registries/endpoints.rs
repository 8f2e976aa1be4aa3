//! The addresses and logins with which a server asks a registry what a name means, as a node on its host would.

use json_tree::Value;
use k8s_openapi::api::core::v1::Secret;
use proto::cri::AuthConfig;

use super::super::keyring::PullKeyring;
use super::super::reference;
use super::{RegistriesConfig, RegistryTls, server_of};

/// The name of an image in the form that runtimes list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageName {
    /// Such as `docker.io/library/busybox`.
    pub repository: String,
    /// `:TAG` or `@DIGEST`.
    pub version: String,
}

/// A registry or a mirror that may have a manifest.
#[derive(Clone)]
pub struct ManifestSource {
    /// The URL of the manifest.
    pub url: String,
    /// Whether this is the host in the name of the image. Only that one gets pull secrets.
    pub is_registry: bool,
    /// The settings for TLS.
    pub tls: RegistryTls,
    /// The logins of registries.yaml, which every pod has.
    pub logins: Vec<AuthConfig>,
}

/// An entry of a pull secret.
#[derive(Clone)]
pub struct PullLogin {
    /// The credential.
    pub login: AuthConfig,
    /// The uid of the Secret.
    pub secret: String,
    /// Equal for equal credentials in different Secrets.
    pub hash: String,
}

impl ImageName {
    /// Completes the name in a pod. `None` if it is invalid.
    pub fn parse(image: &str) -> Option<Self> {
        let full = reference::with_tag(image).filter(|full| !super::is_alias(full))?;
        let repository = reference::repository(&full);

        Some(Self {
            version: reference::listed(&full)[repository.len()..].to_owned(),
            repository,
        })
    }

    /// The entries of these Secrets for the image, in the order in which a node tries them.
    pub fn logins(&self, secrets: impl IntoIterator<Item = Value>) -> Vec<PullLogin> {
        let mut keyring = PullKeyring::default();

        for secret in secrets
            .into_iter()
            .filter_map(|secret| json_tree::from_value::<Secret>(secret).ok())
        {
            // The node reports what is wrong with a secret.
            let _ = keyring.add(&secret);
        }

        let matching = keyring.matching(&self.repository).into_iter();

        matching
            .map(|entry| PullLogin {
                login: entry.auth,
                secret: entry.source.uid,
                hash: entry.hash,
            })
            .collect()
    }
}

impl std::fmt::Display for ImageName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.repository, self.version)
    }
}

impl RegistriesConfig {
    /// The registries and mirrors that the file names, each with its port if it has one.
    pub fn named_hosts(&self) -> Vec<String> {
        let mirrors = self
            .mirrors
            .values()
            .flat_map(|mirrors| &mirrors.endpoints)
            .map(|endpoint| &endpoint.host);

        let all = self.mirrors.keys().chain(self.configs.keys()).chain(mirrors);

        all.filter(|host| *host != super::ANY)
            .map(|host| host.to_ascii_lowercase())
            .collect()
    }

    /// The mirrors of an image, and then its registry.
    pub fn manifest_sources(&self, name: &ImageName) -> Vec<ManifestSource> {
        let (registry, path) = name
            .repository
            .split_once('/')
            .expect("a repository begins with its registry");

        let version = &name.version[1..];

        let source = |host: &str, url: String| ManifestSource {
            url,
            is_registry: host == registry,
            tls: self.tls(host),
            logins: self.logins(host).to_vec(),
        };

        let mut sources = Vec::new();

        if let Some(mirrors) = self.mirrors_of(registry) {
            let path = mirrors.rewritten(path);

            for endpoint in &mirrors.endpoints {
                sources.push(source(
                    &endpoint.host,
                    format!("{}/{path}/manifests/{version}?ns={registry}", endpoint.url),
                ));
            }
        }

        let (host, _) = super::super::keyring::split_port(registry);

        let is_plain = ["localhost", "127.0.0.1", "[::1]"].contains(&host)
            && self.tls(registry) == RegistryTls::default();

        let scheme = if is_plain { "http" } else { "https" };

        sources.push(source(
            registry,
            format!("{scheme}://{}/v2/{path}/manifests/{version}", server_of(registry)),
        ));

        sources
    }
}
