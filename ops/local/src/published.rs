//! The value of `--port`: a port of this machine and what it leads to.
//!
//! Docker's form `8080:80` names the port of one container, but many pods of a cluster may have that port. The target is
//! therefore a Service or a node port, and the parser answers Docker's forms with the text that the user should write
//! instead.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The ports that Kubernetes assigns to Services of the types NodePort and LoadBalancer.
const NODE_PORTS: std::ops::RangeInclusive<u16> = 30000..=32767;

/// A port of 127.0.0.1 that is forwarded into a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct PublishedPort {
    /// The TCP port of 127.0.0.1 on which the load balancer listens.
    pub port: u16,
    pub(crate) to: PortTarget,
}

/// Where the connections of a published port go.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum PortTarget {
    /// `[NAMESPACE/]SERVICE[:PORT]`. The port is a name or a number; without one it is the Service's first port.
    Service {
        namespace: String,
        name: String,
        port: Option<String>,
    },
    /// The port that a Service has on every node.
    NodePort(u16),
}

/// The reason why a text is not a [`PublishedPort`]. Each message shows what the user should write.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishedPortError {
    #[error("expected HOST_PORT:[NAMESPACE/]SERVICE[:PORT], for example 8080:web")]
    NoHostPort,
    #[error("the port of this machine comes first: {host_port}:{service}")]
    Reversed { host_port: String, service: String },
    #[error("the Service is missing, for example {host_port}:web")]
    NoService { host_port: u16 },
    #[error("ports are published on 127.0.0.1 only; write {rest}")]
    NotLoopback { rest: String },
    #[error("only TCP ports can be published")]
    NotTcp,
    #[error(
        "{port} is a port, and a cluster has many pods with that port. Name the Service that selects them: \
         {host_port}:SERVICE, or {host_port}:SERVICE:{port} if it has several ports. This command creates a \
         Service for a Deployment named web: kubectl expose deployment web --port={port}"
    )]
    ContainerPort { host_port: u16, port: u16 },
    #[error(
        "{name:?} is not a valid name; expected HOST_PORT:[NAMESPACE/]SERVICE[:PORT], for example {host_port}:web"
    )]
    InvalidName { host_port: u16, name: String },
}

impl FromStr for PublishedPort {
    type Err = PublishedPortError;

    fn from_str(text: &str) -> Result<Self, PublishedPortError> {
        let given = on_loopback(text)?;
        let (port, target) = given.split_once(':').unwrap_or((given, ""));

        let Some(port) = port.parse().ok().filter(|port| *port != 0) else {
            let is_name = is_label(port) && port.parse::<u64>().is_err();
            if is_name && target.parse::<u16>().is_ok() {
                return Err(PublishedPortError::Reversed {
                    host_port: target.to_owned(),
                    service: port.to_owned(),
                });
            }

            return Err(PublishedPortError::NoHostPort);
        };

        if target.is_empty() {
            return Err(PublishedPortError::NoService { host_port: port });
        }

        Ok(Self {
            port,
            to: PortTarget::of(port, target)?,
        })
    }
}

/// Removes the address from Docker's form `127.0.0.1:8080:…`. It changes nothing, and other addresses are not possible.
fn on_loopback(text: &str) -> Result<&str, PublishedPortError> {
    let Some((address, rest)) = text.split_once(':') else {
        return Ok(text);
    };

    match address.parse::<std::net::Ipv4Addr>() {
        Ok(address) if address != std::net::Ipv4Addr::LOCALHOST => Err(PublishedPortError::NotLoopback {
            rest: rest.to_owned(),
        }),
        Ok(_) => Ok(rest),
        Err(_) => Ok(text.strip_prefix("localhost:").unwrap_or(text)),
    }
}

impl PortTarget {
    fn of(host_port: u16, text: &str) -> Result<Self, PublishedPortError> {
        // Docker names the protocol after the port.
        let number = text
            .strip_suffix("/tcp")
            .or(text.strip_suffix("/udp"))
            .unwrap_or(text);

        if let Ok(port) = number.parse::<u16>() {
            if text.ends_with("/udp") {
                return Err(PublishedPortError::NotTcp);
            }

            if NODE_PORTS.contains(&port) {
                return Ok(Self::NodePort(port));
            }

            return Err(PublishedPortError::ContainerPort { host_port, port });
        }

        let (path, port) = match text.split_once(':') {
            Some((path, port)) => (path, Some(port)),
            None => (text, None),
        };

        let (namespace, name) = path.split_once('/').unwrap_or(("default", path));

        for label in [namespace, name].into_iter().chain(port) {
            if !is_label(label) {
                return Err(PublishedPortError::InvalidName {
                    host_port,
                    name: label.to_owned(),
                });
            }
        }

        Ok(Self::Service {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            port: port.map(str::to_owned),
        })
    }
}

/// Whether the text can be the name of a namespace, a Service or a port.
fn is_label(text: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();

    (1..=63).contains(&text.len())
        && text.bytes().all(|byte| plain(byte) || byte == b'-')
        && text.bytes().next().is_some_and(plain)
        && text.bytes().last().is_some_and(plain)
}

impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.port, self.to)
    }
}

impl fmt::Display for PortTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NodePort(port) => write!(f, "{port}"),
            Self::Service {
                namespace,
                name,
                port: None,
            } => write!(f, "{namespace}/{name}"),
            Self::Service {
                namespace,
                name,
                port: Some(port),
            } => write!(f, "{namespace}/{name}:{port}"),
        }
    }
}

impl From<PublishedPort> for String {
    fn from(published: PublishedPort) -> Self {
        published.to_string()
    }
}

impl TryFrom<String> for PublishedPort {
    type Error = PublishedPortError;

    fn try_from(text: String) -> Result<Self, PublishedPortError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_published_port_is_parsed_from_its_own_output() {
        for (given, printed) in [
            ("8080:web", "8080:default/web"),
            ("8443:shop/front:https", "8443:shop/front:https"),
            ("80:web:8080", "80:default/web:8080"),
            ("127.0.0.1:80:web", "80:default/web"),
            ("localhost:80:web", "80:default/web"),
            ("8080:30080", "8080:30080"),
            ("8080:30080/tcp", "8080:30080"),
            ("8080:default/80", "8080:default/80"),
        ] {
            let published: PublishedPort = given.parse().expect(given);
            assert_eq!(published.to_string(), printed);
            assert_eq!(printed.parse::<PublishedPort>().as_ref(), Ok(&published));
        }
    }

    #[test]
    fn what_docker_users_type_is_explained() {
        for (given, explained) in [
            ("8080:80", "8080:SERVICE:80"),
            ("8080:80", "kubectl expose deployment web --port=80"),
            ("8080:80/tcp", "80 is a port"),
            ("8080:53/udp", "only TCP"),
            ("8080", "8080:web"),
            ("8080:", "8080:web"),
            ("web:8080", "8080:web"),
            ("0.0.0.0:8080:web", "write 8080:web"),
            ("8080:Web", "\"Web\" is not a valid name"),
            ("8080:web:http:x", "\"http:x\" is not a valid name"),
            ("", "expected HOST_PORT"),
            ("web", "expected HOST_PORT"),
            ("0:web", "expected HOST_PORT"),
            ("70000:web", "expected HOST_PORT"),
        ] {
            let error = given.parse::<PublishedPort>().expect_err(given).to_string();
            assert!(error.contains(explained), "{given}: {error}");
        }
    }
}
