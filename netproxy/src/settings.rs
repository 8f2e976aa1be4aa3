//! The settings of the service proxy that have the names and defaults of kube-proxy's flags.
//!
//! Upstream: `pkg/proxy/apis/config`.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::str::FromStr;

/// The default port of `/healthz` and `/livez`.
pub(crate) const HEALTH_PORT: u16 = 10_256;
/// The default port of `/metrics`.
const METRICS_PORT: u16 = 10_249;

/// How the proxy of one node differs from the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServiceProxySettings {
    /// Whether pods, too, get the address of their node when they connect to a cluster IP.
    pub masquerades_all: bool,
    /// How IPVS selects backends.
    pub scheduler: IpvsScheduler,
    /// Where `/healthz` and `/livez` are served.
    pub health_address: SocketAddr,
    /// Where `/metrics` and the pages for debugging are served.
    pub metrics_address: SocketAddr,
}

impl Default for ServiceProxySettings {
    fn default() -> Self {
        Self {
            masquerades_all: false,
            scheduler: IpvsScheduler::default(),
            health_address: (Ipv4Addr::UNSPECIFIED, HEALTH_PORT).into(),
            metrics_address: (Ipv4Addr::LOCALHOST, METRICS_PORT).into(),
        }
    }
}

/// An algorithm with which IPVS selects a backend. Each is a kernel module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpvsScheduler(&'static str);

impl IpvsScheduler {
    /// Those that kube-proxy documents, except `dh`. It would refuse all connections while its one backend is being drained.
    const NAMES: [&str; 10] = ["rr", "wrr", "lc", "wlc", "sed", "nq", "sh", "mh", "lblc", "lblcr"];

    /// The name in the kernel and on the command line.
    pub fn name(self) -> &'static str {
        self.0
    }
}

impl Default for IpvsScheduler {
    fn default() -> Self {
        Self("rr")
    }
}

impl fmt::Display for IpvsScheduler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0)
    }
}

impl FromStr for IpvsScheduler {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let known = Self::NAMES.into_iter().find(|name| *name == text);
        known
            .map(Self)
            .ok_or_else(|| format!("expected one of {}", Self::NAMES.join(", ")))
    }
}
