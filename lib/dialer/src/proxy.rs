//! Decides for all clients of this process whether a host is reached through the proxy of the environment.
//!
//! The libraries each read `NO_PROXY` in their own way, and none knows the nodes of the cluster. So no client leaves this
//! decision to its library. Like the variables that they come from, the exceptions belong to the process.
//!
//! Upstream: `golang.org/x/net/http/httpproxy`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use values::cidr;

/// The variable with the proxy for `https` URLs.
pub const HTTPS_PROXY: &str = "HTTPS_PROXY";
/// The variable with the proxy for `http` URLs.
pub const HTTP_PROXY: &str = "HTTP_PROXY";
/// The variable with the hosts that are reached directly.
pub const NO_PROXY: &str = "NO_PROXY";

/// What no proxy can reach for this host. Clouds serve the identity of a host at a link-local address.
pub const LOCAL: &str =
    "localhost,127.0.0.0/8,::1,169.254.0.0/16,fe80::/10,fd00:ec2::254,metadata.google.internal";

static OF_SERVER: ArcSwapOption<NoProxy> = ArcSwapOption::const_empty();

/// The hosts that a server reaches directly.
pub struct NoProxy {
    /// In the format of `NO_PROXY`.
    pub listed: String,
    /// Returns what the cluster consists of at present.
    pub cluster: Box<dyn Fn() -> Arc<ClusterAddresses> + Send + Sync>,
}

/// The hosts and networks of the cluster.
#[derive(Default)]
pub struct ClusterAddresses {
    /// Names and addresses of nodes and servers.
    pub hosts: BTreeSet<String>,
    /// The ranges of Services, as CIDRs.
    pub ranges: Vec<String>,
}

/// The proxies of the environment, for a client of reqwest. The default has none.
#[derive(Clone, Default)]
pub struct Proxies {
    http: Option<String>,
    https: Option<String>,
    /// Further hosts that this client reaches directly, in the format of `NO_PROXY`.
    exceptions: String,
}

/// The value of a variable names no proxy. The error lacks the value, which may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("{0} of the server is not a URL")]
pub struct InvalidProxy(&'static str);

impl NoProxy {
    /// Makes these the exceptions of the process, in place of `NO_PROXY`.
    pub fn install(self) {
        OF_SERVER.store(Some(Arc::new(self)));
    }
}

impl Proxies {
    /// Reads `HTTP_PROXY` and `HTTPS_PROXY`.
    pub fn of_environment() -> Self {
        Self {
            http: variable(HTTP_PROXY),
            https: variable(HTTPS_PROXY),
            exceptions: String::new(),
        }
    }

    /// Also reaches the hosts in a list like `NO_PROXY` directly.
    #[must_use]
    pub fn except(self, exceptions: String) -> Self {
        Self { exceptions, ..self }
    }

    /// Keeps only the proxy that a client for this URL needs, so that a mistake in another variable does not stop it.
    #[must_use]
    pub fn only_for(self, url: &reqwest::Url) -> Self {
        let needed = self.choose(url).map(str::to_owned);

        let (http, https) = if url.scheme() == "http" {
            (needed, None)
        } else {
            (None, needed)
        };

        Self { http, https, ..self }
    }

    /// Keeps only the proxy for `https` URLs.
    #[must_use]
    pub fn only_https(self) -> Self {
        Self { http: None, ..self }
    }

    /// The values of the variables that are set.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.http.iter().chain(&self.https).map(String::as_str)
    }

    /// Makes a client use these proxies, and no others.
    ///
    /// # Errors
    /// A proxy is not a URL.
    pub fn apply(&self, builder: reqwest::ClientBuilder) -> Result<reqwest::ClientBuilder, InvalidProxy> {
        for (name, url) in [(HTTP_PROXY, &self.http), (HTTPS_PROXY, &self.https)] {
            url.as_ref()
                .map(reqwest::Proxy::all)
                .transpose()
                .map_err(|_| InvalidProxy(name))?;
        }

        let proxies = self.clone();
        let choose = move |target: &reqwest::Url| proxies.choose(target).map(str::to_owned);
        Ok(builder.no_proxy().proxy(reqwest::Proxy::custom(choose)))
    }

    fn choose(&self, target: &reqwest::Url) -> Option<&str> {
        let proxy = if target.scheme() == "http" {
            &self.http
        } else {
            &self.https
        }
        .as_deref()?;

        let host = target.host_str()?;
        let port = target.port_or_known_default()?;
        (!is_direct(host, port) && !is_listed(&self.exceptions, &canonical(host), port)).then_some(proxy)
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
    let host = canonical(host);
    let is_in = |list: &str| is_listed(list, &host, port);

    is_in(LOCAL)
        || match OF_SERVER.load().as_ref() {
            None => variable(NO_PROXY).is_some_and(|list| is_in(&list)),
            Some(exceptions) => {
                is_in(&exceptions.listed) || {
                    let cluster = (exceptions.cluster)();
                    cluster.hosts.contains(&host) || cluster.ranges.iter().any(|range| is_in(range))
                }
            }
        }
}

fn canonical(host: &str) -> String {
    let host = host
        .trim_matches(['[', ']'])
        .trim_end_matches('.')
        .to_ascii_lowercase();

    host.parse::<IpAddr>()
        .map_or(host, |address| address.to_canonical().to_string())
}

fn is_listed(list: &str, host: &str, port: u16) -> bool {
    list.split(',').any(|rule| covers(rule.trim(), host, port))
}

/// Applies an entry of `NO_PROXY` as Go does: `*`, a range, or an address or a domain with an optional port.
fn covers(rule: &str, host: &str, port: u16) -> bool {
    let address = host.parse::<IpAddr>().ok();

    if rule.contains('/') {
        return cidr::parse(rule)
            .ok()
            .zip(address)
            .is_some_and(|(range, address)| range.contains(&address));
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

    let name = name
        .trim_start_matches('*')
        .trim_end_matches('.')
        .to_ascii_lowercase();

    let below = |rest: &str| name.starts_with('.') || rest.is_empty() || rest.ends_with('.');
    !name.is_empty() && host.strip_suffix(&name).is_some_and(below)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scheme_and_the_exceptions_choose_the_proxy() {
        let proxies = Proxies {
            http: Some("plain:1".into()),
            https: Some("http://[secret".into()),
            ..Proxies::default()
        };

        let proxies = proxies.except("own.invalid:443".into());

        for (target, expected) in [
            ("http://own.invalid", Some("plain:1")),
            ("https://own.invalid", None),
            ("https://own.invalid:5000", Some("http://[secret")),
            ("http://[::1]:5000", None),
        ] {
            assert_eq!(proxies.choose(&target.parse().unwrap()), expected, "{target}");
        }

        let refused = proxies.apply(reqwest::Client::builder()).unwrap_err();
        assert_eq!(refused.to_string(), "HTTPS_PROXY of the server is not a URL");

        assert!(
            proxies
                .only_for(&"http://own.invalid".parse().unwrap())
                .apply(reqwest::Client::builder())
                .is_ok()
        );
    }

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
            assert!(
                covered.split_whitespace().all(|host| covers(rule, host, 443)),
                "{rule}"
            );

            assert!(
                !other.split_whitespace().any(|host| covers(rule, host, 443)),
                "{rule}"
            );
        }

        for host in [
            "LOCALHOST.",
            "127.0.0.2",
            "[::1]",
            "::ffff:127.0.0.1",
            "169.254.0.1",
        ] {
            assert!(is_direct(host, 1), "{host}");
        }
    }
}
