//! The addresses that a server asks about images. The author of a pod chooses the registry, and that chooses its token service and
//! the targets of its redirects. None of them may lead to a service that trusts the host of the server.
//!
//! The registry itself may have a private address, because the server only asks it for a manifest, as the node does. A path on
//! its own host needs a certificate for its name, so DNS cannot turn that into another service either. Any other host that it
//! names must be public: the registry chooses the whole URL, and gets a part of the response back as a token.

use std::net::IpAddr;

use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// The addresses that a request may go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AddressScope {
    Public,
    /// Also those of private networks.
    Private,
    /// Also loopback and link-local ones.
    Local,
}

/// The reason why a server does not send a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressRefusal {
    #[error("it refers to {host} without HTTPS")]
    WithoutHttps { host: String },
    #[error(
        "{host} has a private, loopback or link-local address; name it and its registry in the registries.yaml of the servers"
    )]
    NotPublic { host: String },
}

/// Resolves names to the addresses within a reach. The names of the server's proxies may have any address.
pub(crate) struct ScopedResolver {
    pub(crate) reach: AddressScope,
    pub(crate) proxies: Vec<String>,
}

impl Resolve for ScopedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let is_proxy = self.proxies.iter().any(|proxy| proxy == name.as_str());
        let reach = self.reach;

        Box::pin(async move {
            let all = tokio::net::lookup_host((name.as_str(), 0)).await?;

            let usable: Vec<_> = all
                .filter(|address| is_proxy || AddressScope::of(address.ip()) <= reach)
                .collect();

            if usable.is_empty() {
                return Err(AddressRefusal::NotPublic {
                    host: name.as_str().to_owned(),
                }
                .into());
            }

            Ok(Box::new(usable.into_iter()) as Addrs)
        })
    }
}

/// Decides about a request to `target`, to which a question to `source` has led. Returns which addresses its host may have. If
/// both are among the `named` hosts of registries.yaml, it may have any.
pub(crate) fn check(named: &[String], source: &Url, target: &Url) -> Result<AddressScope, AddressRefusal> {
    let host = target.host_str().unwrap_or_default();

    if target.scheme() != "https" && source.scheme() == "https" {
        return Err(AddressRefusal::WithoutHttps {
            host: host.to_owned(),
        });
    }

    let allowed = if is_named(named, source) && is_named(named, target) {
        AddressScope::Local
    } else if source.origin() == target.origin() {
        AddressScope::Private
    } else {
        AddressScope::Public
    };

    let needed = match host.trim_matches(['[', ']']).parse() {
        Ok(address) => AddressScope::of(address),
        Err(_) if host.trim_end_matches('.').rsplit('.').next() == Some("localhost") => AddressScope::Local,
        Err(_) => AddressScope::Public,
    };

    if needed <= allowed {
        Ok(allowed)
    } else {
        Err(AddressRefusal::NotPublic {
            host: host.to_owned(),
        })
    }
}

/// The host of a proxy, whose variable may lack the scheme.
pub(crate) fn proxy_host(proxy: &str) -> Option<String> {
    let rest = proxy.split_once("://").map_or(proxy, |(_, rest)| rest);

    Url::parse(&format!("http://{rest}"))
        .ok()?
        .host_str()
        .map(str::to_owned)
}

fn is_named(named: &[String], url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let with_port = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());

    named
        .iter()
        .any(|name| *name == with_port || (name == host && url.port().is_none()))
}

impl AddressScope {
    fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => match address.octets() {
                // A connection to the unspecified address also reaches this host.
                [0 | 127, ..] | [169, 254, ..] => Self::Local,
                // With the ranges for carriers, protocols and benchmarks, which VPNs and clusters use too.
                [10 | 224.., ..]
                | [172, 16..32, ..]
                | [192, 168, ..]
                | [100, 64..128, ..]
                | [192, 0, 0, _]
                | [198, 18 | 19, ..] => Self::Private,
                _ => Self::Public,
            },
            IpAddr::V6(address)
                if address.is_loopback() || address.is_unicast_link_local() || address.is_unspecified() =>
            {
                Self::Local
            }
            IpAddr::V6(address) => match (address.segments(), address.octets()) {
                // NAT64 leads to the IPv4 address at its end.
                ([0x64, 0xff9b, 0, 0, 0, 0, ..], [.., a, b, c, d]) => Self::of([a, b, c, d].into()),
                ([0x2000..0x4000, ..], _) => Self::Public,
                _ => Self::Private,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_name_is_checked_after_its_resolution() {
        for (reach, is_allowed) in [
            (AddressScope::Public, false),
            (AddressScope::Private, false),
            (AddressScope::Local, true),
        ] {
            let resolved = ScopedResolver {
                reach,
                proxies: Vec::new(),
            }
            .resolve("localhost".parse().unwrap())
            .await;

            assert_eq!(resolved.is_ok(), is_allowed, "{reach:?}");
        }
    }

    #[test]
    fn an_address_that_is_not_public_needs_an_entry_in_the_file() {
        let named = ["localhost:5000", "mirror.example"].map(str::to_owned);

        let verdict = |source: &str, target: &str| {
            check(&named, &source.parse().unwrap(), &target.parse().unwrap()).ok()
        };

        for host in "127.0.0.2 0x7f.1 0.0.0.0 169.254.1.1 [::1] [::] [fe80::1] [::ffff:127.0.0.1] a.localhost. localhost:5000".split(' ') {
            assert_eq!(verdict("https://r.example", &format!("https://{host}")), None, "{host}");
        }

        for host in
            "10.0.0.1 172.31.0.1 192.168.1.1 100.64.0.1 [fd00::1] [::ffff:10.0.0.1] [64:ff9b::10.0.0.1]"
                .split(' ')
        {
            let own = format!("https://{host}");
            assert_eq!(verdict("https://r.example", &own), None, "{host}");
            assert_eq!(verdict(&own, &format!("{own}:6443")), None, "{host}");

            assert_eq!(
                verdict(&own, &format!("{own}/token")),
                Some(AddressScope::Private),
                "{host}"
            );
        }

        for (source, target, expected) in [
            (
                "https://r.example",
                "https://192.0.2.1",
                Some(AddressScope::Public),
            ),
            (
                "https://r.example",
                "https://[2001:db8::1]",
                Some(AddressScope::Public),
            ),
            ("https://r.example", "http://r.example", None),
            (
                "https://r.example",
                "https://mirror.example",
                Some(AddressScope::Public),
            ),
            (
                "https://mirror.example",
                "https://mirror.example:443",
                Some(AddressScope::Local),
            ),
            (
                "https://mirror.example",
                "https://mirror.example:444",
                Some(AddressScope::Public),
            ),
            (
                "http://localhost:5000",
                "http://localhost:5000/token",
                Some(AddressScope::Local),
            ),
            ("http://localhost:5000", "http://localhost:5001", None),
            ("http://localhost:5001", "http://localhost:5001", None),
        ] {
            assert_eq!(verdict(source, target), expected, "{source} {target}");
        }

        assert_eq!(
            ["http://u:p@proxy:1", "proxy:1"].map(|text| proxy_host(text).unwrap()),
            ["proxy"; 2]
        );
    }
}
