//! Probes and lifecycle hooks.
//!
//! [`attempt`] runs a probe once, [`threshold`] turns a series of results into a verdict, [`task`] repeats a probe as
//! long as the container runs.
//!
//! Upstream: `pkg/kubelet/prober`.

pub mod attempt;
pub mod http;
pub mod task;
pub mod threshold;

use k8s_openapi::api::core::v1::Container;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// Resolves a port that is given as a number, or as a name in the container's specification.
pub fn port(port: &IntOrString, container: &Container) -> Result<u16, String> {
    match port {
        IntOrString::Int(number) => {
            valid_port(*number).ok_or_else(|| format!("invalid port number: {number}"))
        }
        IntOrString::String(name) => {
            named_port(name, container).ok_or_else(|| format!("couldn't find port: {name:?}"))
        }
    }
}

/// A name that no port of the container has may be a number in quotes.
fn named_port(name: &str, container: &Container) -> Option<u16> {
    for port in container.ports.iter().flatten() {
        if port.name.as_deref() == Some(name) {
            return valid_port(port.container_port);
        }
    }

    valid_port(name.parse().ok()?)
}

fn valid_port(number: i32) -> Option<u16> {
    match u16::try_from(number) {
        Ok(0) | Err(_) => None,
        Ok(port) => Some(port),
    }
}
