//! The proxy through which this process reaches token issuers and webhooks, and the hosts that it reaches directly.
//! Like the variables that it comes from, the setting belongs to the process.
//!
//! Upstream: `golang.org/x/net/http/httpproxy`.

mod route;

use arc_swap::ArcSwapOption;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use values::cidr;

pub use route::{Proxy, Route};
pub(super) use route::{Stream, dial};

/// What no proxy can reach for this host. Clouds serve the identity of a host at a link-local address.
pub const LOCAL: &str =
    "localhost,127.0.0.0/8,::1,169.254.0.0/16,fe80::/10,fd00:ec2::254,metadata.google.internal";

static ROUTES: ArcSwapOption<Routes> = ArcSwapOption::const_empty();

/// Decides the way to a host.
pub(crate) struct Routes {
    pub(crate) proxy: Option<Proxy>,
    /// In the format of `NO_PROXY`.
    pub(crate) exceptions: String,
    /// Returns what the cluster consists of at present.
    pub(crate) cluster: Box<dyn Fn() -> Arc<Cluster> + Send + Sync>,
}

/// The hosts and networks of the cluster.
#[derive(Default)]
pub(crate) struct Cluster {
    /// Names and addresses of nodes and servers.
    pub(crate) hosts: BTreeSet<String>,
    pub(crate) ranges: Vec<String>,
}

impl Routes {
    /// Makes these the routes of the process.
    pub(crate) fn install(self) {
        ROUTES.store(Some(Arc::new(self)));
    }
}

/// Reads a variable by its name in upper case, or else in lower case, as Go's programs do.
pub fn variable(name: &str) -> Option<String> {
    let set = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    set(name).or_else(|| set(&name.to_lowercase()))
}

/// Whether a host is on this machine, belongs to the cluster of this server, or is one of its exceptions. Those of a process
/// without a server are in `NO_PROXY`.
pub fn is_direct(host: &str, port: u16) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let host = host.parse::<IpAddr>().map_or(host, |address| address.to_canonical().to_string());
    let is_in = |list: &str| list.split(',').any(|rule| covers(rule.trim(), &host, port));
    is_in(LOCAL)
        || match ROUTES.load().as_ref() {
            None => variable("NO_PROXY").is_some_and(|list| is_in(&list)),
            Some(routes) => {
                is_in(&routes.exceptions) || {
                    let cluster = (routes.cluster)();
                    cluster.hosts.contains(&host) || cluster.ranges.iter().any(|range| is_in(range))
                }
            }
        }
}

/// The proxy for a host, if it needs one.
fn for_host(host: &str, port: u16) -> Option<Proxy> {
    ROUTES.load().as_ref()?.proxy.clone().filter(|_| !is_direct(host, port))
}

/// Applies an entry of `NO_PROXY` as Go does: `*`, a range, or an address or a domain with an optional port.
fn covers(rule: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();
    if rule.contains('/') {
        return cidr::parse(rule).ok().zip(address).is_some_and(|(range, address)| range.contains(&address));
    }
    let name = match rule.rsplit_once(':').filter(|_| rule.parse::<IpAddr>().is_err()) {
        Some((name, wanted)) if wanted.is_empty() || wanted.parse() == Ok(port) => {
            name.trim_matches(['[', ']'])
        }
        Some(_) => return false,
        None => rule,
    };
    if name == "*" || address.is_some() {
        return name == "*" || name.parse().ok() == address;
    }
    let name = name.trim_start_matches('*').trim_end_matches('.').to_ascii_lowercase();
    let below = |rest: &str| name.starts_with('.') || rest.is_empty() || rest.ends_with('.');
    !name.is_empty() && host.strip_suffix(&name).is_some_and(below)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_match_as_in_go() {
        for (rule, covered, other) in [
            ("a.example", "a.example b.a.example", "ba.example example"),
            (".A.example", "b.a.example", "a.example"),
            ("*.a.example", "b.a.example", "a.example"),
            ("a.example:443", "a.example", ""),
            ("a.example.", "a.example", ""),
            ("a.example:", "a.example", ""),
            ("a.example:80", "", "a.example"),
            ("10.0.0.1", "10.0.0.1", "110.0.0.1"),
            ("0.1", "", "10.0.0.1"),
            ("10.0.0.0/9", "10.127.0.1", "10.128.0.1 a.example ::1"),
            ("::/0", "fd00::1", "10.0.0.1"),
            ("fd00:0::1", "fd00::1", "fd00::2"),
            ("[fd00::1]:443", "fd00::1", ""),
            ("10.0.0.0/33", "", "10.0.0.0"),
            ("*", "a.example 10.0.0.1", ""),
            ("", "", "a.example 10.0.0.1"),
        ] {
            assert!(covered.split_whitespace().all(|host| covers(rule, host, 443)), "{rule}");
            assert!(!other.split_whitespace().any(|host| covers(rule, host, 443)), "{rule}");
        }
        for host in ["LOCALHOST.", "127.0.0.2", "[::1]", "::ffff:127.0.0.1", "169.254.0.1"] {
            assert!(is_direct(host, 1), "{host}");
        }
    }
}
