//! Flags of the service proxy. Their names and formats are those of kube-proxy.
//!
//! Upstream: `cmd/kube-proxy/app`.

use std::net::{IpAddr, SocketAddr};

use clap::Args;
use netproxy::{IpvsScheduler, ServiceProxySettings};

#[derive(Debug, Args)]
pub(in crate::cli) struct ProxyFlags {
    /// How IPVS selects backends, such as lc or sh.
    #[arg(long, default_value_t, value_name = "NAME")]
    ipvs_scheduler: IpvsScheduler,
    /// Hide the addresses of pods that connect to a cluster IP.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    masquerade_all: Option<bool>,
    /// Address of the proxy's health checks.
    #[arg(long, default_value_t = defaults().health_address, value_name = "IP[:PORT]", value_parser = health_address)]
    healthz_bind_address: SocketAddr,
    /// Address of the proxy's metrics.
    #[arg(long, default_value_t = defaults().metrics_address, value_name = "IP[:PORT]", value_parser = metrics_address)]
    metrics_bind_address: SocketAddr,
}

impl ProxyFlags {
    pub(in crate::cli) fn settings(&self) -> ServiceProxySettings {
        ServiceProxySettings {
            masquerades_all: self.masquerade_all.unwrap_or(false),
            scheduler: self.ipvs_scheduler,
            health_address: self.healthz_bind_address,
            metrics_address: self.metrics_bind_address,
        }
    }
}

fn defaults() -> ServiceProxySettings {
    ServiceProxySettings::default()
}

fn health_address(text: &str) -> Result<SocketAddr, String> {
    bind_address(text, defaults().health_address.port())
}

fn metrics_address(text: &str) -> Result<SocketAddr, String> {
    bind_address(text, defaults().metrics_address.port())
}

fn bind_address(text: &str, default_port: u16) -> Result<SocketAddr, String> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, default_port));
    }

    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() != 0 => Ok(address),
        _ => Err(format!(
            "write an IP address with an optional port, such as 0.0.0.0 or [::1]:{default_port}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_a_port_gets_the_default_one() {
        for (text, expected) in [
            ("0.0.0.0", "0.0.0.0:10249"),
            ("::", "[::]:10249"),
            ("192.0.2.1:9000", "192.0.2.1:9000"),
        ] {
            assert_eq!(metrics_address(text).unwrap().to_string(), expected);
        }

        for wrong in ["", "localhost", ":10249", "0.0.0.0:0", "0.0.0.0:65536"] {
            assert!(metrics_address(wrong).is_err(), "{wrong}");
        }
    }
}
