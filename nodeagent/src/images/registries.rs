//! Decides where an image is pulled from, and which login each pull carries.
//!
//! containerd tries the mirrors of a registry itself, but it cannot change the name of a repository, and CRI passes one
//! login with a pull. If the mirrors of a registry need more than that, each has an alias: a host name whose only server is
//! the mirror. The agent pulls from the aliases in turn, and renames the image.
//!
//! ```text
//! docker.io/rancher/dns:1  ->  mirror-3f9c01a2b7de.kontiki.invalid/proxy/rancher/dns:1, then docker.io/rancher/dns:1
//! ```

pub mod endpoints;
mod file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use proto::cri::AuthConfig;
use regex::Regex;
use sha2::Digest as _;

use super::keyring::PullAuth;
use super::reference;

/// The key of the settings for registries that have none of their own.
pub const ANY: &str = "*";
const HUB: &str = "docker.io";
/// The host that serves the images of [`HUB`].
const HUB_SERVER: &str = "registry-1.docker.io";
const ALIAS_DOMAIN: &str = ".kontiki.invalid";

/// The content of a registries.yaml. Docker's registry has the key `docker.io`, whichever of its names the file uses.
#[derive(Clone, Default)]
pub struct RegistriesConfig {
    mirrors: BTreeMap<String, Mirrors>,
    configs: BTreeMap<String, RegistryConfig>,
}

#[derive(Clone, Default)]
struct Mirrors {
    endpoints: Vec<RegistryEndpoint>,
    /// Patterns with their replacements, the longest pattern first.
    rewrites: Vec<(Regex, String)>,
}

#[derive(Clone, Default)]
struct RegistryConfig {
    /// In the order in which they are tried.
    logins: Vec<AuthConfig>,
    tls: RegistryTls,
}

/// The address of a registry's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryEndpoint {
    /// With scheme and path, for example `https://mirror.example/v2`.
    pub url: String,
    /// The key of its settings: the host with its port.
    host: String,
}

/// How connections to a host are secured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegistryTls {
    /// The file of a private CA.
    pub authority: Option<PathBuf>,
    /// The files of a certificate and of its key.
    pub client: Option<(PathBuf, PathBuf)>,
    /// Whether every certificate is accepted.
    pub skips_verification: bool,
}

/// What containerd has to know about the host in the name of an image.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RegistryHost {
    pub mirrors: Vec<(String, RegistryTls)>,
    /// The URL that is tried last; containerd derives it from the name if it is `None`.
    pub server: Option<String>,
    pub tls: RegistryTls,
}

/// One request to the runtime.
#[derive(Clone, PartialEq)]
pub struct PullAttempt {
    pub name: String,
    /// The URL of the mirror, if `name` has its alias.
    pub mirror: Option<String>,
    pub login: Option<PullAuth>,
}

impl RegistriesConfig {
    /// Returns the pulls that are tried for an image, in order. `logins` are those of the pod for the image's registry.
    pub fn attempts(&self, full: &str, logins: &[PullAuth]) -> Vec<PullAttempt> {
        let repository = reference::repository(full);
        let listed = reference::listed(full);

        let (registry, path) = repository
            .split_once('/')
            .expect("a repository begins with its registry");

        let logins_at = |host: &str| {
            let of_pod = logins.iter().filter(|_| host == registry).cloned();

            let of_node = self.logins(host).iter().map(|auth| PullAuth {
                auth: auth.clone(),
                owner: None,
            });

            of_pod
                .chain(of_node)
                .map(|login| only_for(host, login))
                .collect::<Vec<_>>()
        };

        let mut attempts = Vec::new();
        let mut hosts = Vec::new();

        if let Some(mirrors) = self.mirrors_of(registry) {
            for endpoint in &mirrors.endpoints {
                if self.needs_aliases(mirrors) {
                    let version = &listed[repository.len()..];
                    let name = format!("{}/{}{version}", endpoint.alias(), mirrors.rewritten(path));

                    add(
                        &mut attempts,
                        &name,
                        Some(&endpoint.url),
                        logins_at(&endpoint.host),
                    );
                } else {
                    hosts.push(endpoint.host.as_str());
                }
            }
        }

        add(
            &mut attempts,
            full,
            None,
            hosts.into_iter().chain([registry]).flat_map(logins_at).collect(),
        );

        attempts
    }

    /// Returns the hosts that containerd needs a file for, by name.
    pub fn hosts(&self) -> BTreeMap<String, RegistryHost> {
        let mut hosts = BTreeMap::new();

        for name in self.mirrors.keys().chain(self.configs.keys()) {
            let tls = self.tls(name);

            // Without this, containerd speaks HTTP to a registry on the loopback interface.
            let is_secured = name != ANY
                && self
                    .configs
                    .get(name)
                    .is_some_and(|own| own.tls != RegistryTls::default());

            let server = is_secured.then(|| format!("https://{}/v2", server_of(name)));

            let mut host = RegistryHost {
                mirrors: Vec::new(),
                server,
                tls,
            };

            if let Some(mirrors) = self.mirrors.get(name) {
                for endpoint in &mirrors.endpoints {
                    let url = endpoint.url.clone();
                    let tls = self.tls(&endpoint.host);

                    // With TLS settings, containerd would try HTTPS first.
                    let tls = if url.starts_with("https:") {
                        tls
                    } else {
                        RegistryTls::default()
                    };

                    if self.needs_aliases(mirrors) {
                        hosts.insert(
                            endpoint.alias(),
                            RegistryHost {
                                mirrors: Vec::new(),
                                server: Some(url),
                                tls,
                            },
                        );
                    } else {
                        host.mirrors.push((url, tls));
                    }
                }
            }

            // An empty file keeps the mirrors of all registries away from this one.
            if host != RegistryHost::default() || (name != ANY && self.mirrors.contains_key(ANY)) {
                hosts.insert(name.clone(), host);
            }
        }

        hosts
    }

    /// Whether an image has settings that reach the runtime through the files of [`RegistriesConfig::hosts`].
    pub fn needs_hosts(&self, full: &str) -> bool {
        let repository = reference::repository(full);
        let registry = repository.split('/').next().unwrap_or_default();

        self.tls(registry) != RegistryTls::default()
            || self
                .mirrors_of(registry)
                .is_some_and(|mirrors| !mirrors.endpoints.is_empty())
    }

    /// Returns the logins only, for a runtime that does not read the files of [`RegistriesConfig::hosts`].
    pub fn without_mirrors(&self) -> Self {
        Self {
            mirrors: BTreeMap::new(),
            configs: self.configs.clone(),
        }
    }

    fn mirrors_of(&self, registry: &str) -> Option<&Mirrors> {
        let is_named = self.mirrors.contains_key(registry) || self.configs.contains_key(registry);
        self.mirrors.get(if is_named { registry } else { ANY })
    }

    fn needs_aliases(&self, mirrors: &Mirrors) -> bool {
        let hosts = mirrors.endpoints.iter().map(|endpoint| &endpoint.host);
        let with_login: BTreeSet<_> = hosts.filter(|host| !self.logins(host).is_empty()).collect();
        !mirrors.rewrites.is_empty() || with_login.len() > 1
    }

    fn logins(&self, host: &str) -> &[AuthConfig] {
        let config = self.configs.get(if host == HUB_SERVER { HUB } else { host });
        config.map_or(&[], |config| &config.logins)
    }

    fn tls(&self, host: &str) -> RegistryTls {
        let config = self.configs.get(host).or_else(|| self.configs.get(ANY));
        config.map(|config| config.tls.clone()).unwrap_or_default()
    }
}

impl Mirrors {
    /// Applies the first rule that matches.
    fn rewritten(&self, path: &str) -> String {
        match self.rewrites.iter().find(|(pattern, _)| pattern.is_match(path)) {
            Some((pattern, replacement)) => pattern.replace_all(path, replacement).into_owned(),
            None => path.to_owned(),
        }
    }
}

impl RegistryEndpoint {
    fn alias(&self) -> String {
        let hash: String = sha2::Sha256::digest(&self.url)[..6]
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();

        format!("mirror-{hash}{ALIAS_DOMAIN}")
    }
}

/// Whether the name of an image begins with the alias of a mirror.
pub fn is_alias(name: &str) -> bool {
    name.split_once('/')
        .is_some_and(|(host, _)| host.ends_with(ALIAS_DOMAIN))
}

/// Binds a login to a host. containerd otherwise gives it to every mirror, and to every target of a redirect, that asks.
pub fn only_for(host: &str, mut login: PullAuth) -> PullAuth {
    login.auth.server_address = format!("https://{}", server_of(host));
    login
}

fn server_of(registry: &str) -> &str {
    if registry == HUB { HUB_SERVER } else { registry }
}

/// Adds one attempt for each login, or one without a login.
fn add(attempts: &mut Vec<PullAttempt>, name: &str, mirror: Option<&String>, logins: Vec<PullAuth>) {
    let anonymous = logins.is_empty().then_some(None);

    for login in logins.into_iter().map(Some).chain(anonymous) {
        let attempt = PullAttempt {
            name: name.to_owned(),
            mirror: mirror.cloned(),
            login,
        };

        if !attempts.contains(&attempt) {
            attempts.push(attempt);
        }
    }
}
