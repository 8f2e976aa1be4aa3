//! The addresses that a server asks about images. The author of a pod chooses the registry, and that chooses its token service and
//! the targets of its redirects. None of them may lead to a service that trusts the host of the server.

use std::net::IpAddr;

use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// Resolves names to addresses that are neither loopback nor link-local. The names of the server's proxies may have any address.
pub(crate) struct RemoteOnly {
    pub(crate) proxies: Vec<String>,
}

impl Resolve for RemoteOnly {
    fn resolve(&self, name: Name) -> Resolving {
        let is_proxy = self.proxies.iter().any(|proxy| proxy == name.as_str());
        Box::pin(async move {
            let all = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let usable = Vec::from_iter(all.filter(|address| is_proxy || !is_local(address.ip())));
            if usable.is_empty() {
                return Err(refusal(name.as_str()).into());
            }
            Ok(Box::new(usable.into_iter()) as Addrs)
        })
    }
}

/// Decides about a request to `target`, to which a question to `source` has led. Returns whether its host may have a local
/// address, which needs both among the `named` hosts of registries.yaml.
pub(crate) fn check(named: &[String], source: &Url, target: &Url) -> Result<bool, String> {
    let host = target.host_str().unwrap_or_default();
    if target.scheme() != "https" && source.scheme() == "https" {
        return Err(format!("it refers to {host} without HTTPS"));
    }
    let is_trusted = is_named(named, source) && is_named(named, target);
    let is_local_host = match host.trim_matches(['[', ']']).parse() {
        Ok(address) => is_local(address),
        Err(_) => host.trim_end_matches('.').rsplit('.').next() == Some("localhost"),
    };
    if is_local_host && !is_trusted { Err(refusal(host)) } else { Ok(is_trusted) }
}

/// The host of a proxy, whose variable may lack the scheme.
pub(crate) fn proxy_host(proxy: &str) -> Option<String> {
    let rest = proxy.split_once("://").map_or(proxy, |(_, rest)| rest);
    Url::parse(&format!("http://{rest}")).ok()?.host_str().map(str::to_owned)
}

fn is_named(named: &[String], url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let with_port = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
    named.iter().any(|name| *name == with_port || (name == host && url.port().is_none()))
}

/// A connection to the unspecified address also reaches this host.
fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => address.is_loopback() || address.is_link_local() || address.octets()[0] == 0,
        IpAddr::V6(address) => {
            address.is_loopback() || address.is_unicast_link_local() || address.is_unspecified()
        }
    }
}

fn refusal(host: &str) -> String {
    format!(
        "{host} has a loopback or link-local address; name it and its registry in the registries.yaml of the servers"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_address_needs_an_entry_in_the_file() {
        let named = ["localhost:5000", "mirror.example"].map(str::to_owned);
        let verdict = |source: &str, target: &str| {
            check(&named, &source.parse().unwrap(), &target.parse().unwrap()).ok()
        };
        for host in "127.0.0.2 0x7f.1 0.0.0.0 169.254.1.1 [::1] [::] [fe80::1] [::ffff:127.0.0.1] a.localhost. localhost:5000".split(' ') {
            assert_eq!(verdict("https://r.example", &format!("https://{host}")), None, "{host}");
        }
        for (source, target, expected) in [
            ("https://r.example", "https://10.0.0.1", Some(false)),
            ("https://r.example", "http://r.example", None),
            ("https://r.example", "https://mirror.example", Some(false)),
            ("https://mirror.example", "https://mirror.example:443", Some(true)),
            ("https://mirror.example", "https://mirror.example:444", Some(false)),
            ("http://localhost:5000", "http://localhost:5000/token", Some(true)),
            ("http://localhost:5000", "http://localhost:5001", None),
            ("http://localhost:5001", "http://localhost:5001", None),
        ] {
            assert_eq!(verdict(source, target), expected, "{source} {target}");
        }
        assert_eq!(["http://u:p@proxy:1", "proxy:1"].map(|text| proxy_host(text).unwrap()), ["proxy"; 2]);
    }
}
