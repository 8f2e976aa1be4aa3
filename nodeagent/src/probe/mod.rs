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
    let number = match port {
        IntOrString::Int(number) => Some(*number),
        IntOrString::String(name) => {
            let ports = container.ports.iter().flatten();
            let mut named = ports.filter(|port| port.name.as_deref() == Some(name));

            named
                .next()
                .map(|port| port.container_port)
                .or_else(|| name.parse().ok())
        }
    };

    let number = number
        .and_then(|number| u16::try_from(number).ok())
        .filter(|number| *number > 0);

    number.ok_or_else(|| match port {
        IntOrString::Int(number) => format!("invalid port number: {number}"),
        IntOrString::String(name) => format!("couldn't find port: {name:?}"),
    })
}
