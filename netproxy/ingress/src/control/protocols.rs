//! The protocols of listeners, and which of them can have the same port.

use json_tree::Value;
use netproxy::views::text;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerProtocol {
    Http,
    Https,
    Tls,
    Tcp,
    Udp,
}

/// Listeners can share a port if they are of one family and their hosts differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolFamily {
    Http,
    Tls,
    Tcp,
    Udp,
}

impl ListenerProtocol {
    pub fn of(listener: &Value) -> Option<Self> {
        match text(&listener["protocol"]) {
            "HTTP" => Some(Self::Http),
            "HTTPS" => Some(Self::Https),
            "TLS" => Some(Self::Tls),
            "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            _ => None,
        }
    }

    pub fn family(self) -> ProtocolFamily {
        match self {
            Self::Http => ProtocolFamily::Http,
            Self::Https | Self::Tls => ProtocolFamily::Tls,
            Self::Tcp => ProtocolFamily::Tcp,
            Self::Udp => ProtocolFamily::Udp,
        }
    }

    /// Of two listeners of one object that conflict, only one with a higher precedence is served.
    pub fn precedence(self) -> u8 {
        match self {
            Self::Http | Self::Https => 2,
            Self::Tls => 1,
            Self::Tcp | Self::Udp => 0,
        }
    }

    /// The host of a listener. Connections of TCP and UDP name none.
    pub fn host(self, listener: &Value) -> &str {
        match self {
            Self::Tcp | Self::Udp => "",
            _ => text(&listener["hostname"]),
        }
    }
}

impl ProtocolFamily {
    pub const ALL: [Self; 4] = [Self::Http, Self::Tls, Self::Tcp, Self::Udp];

    pub fn excludes(self, other: Self) -> bool {
        self != other && self != Self::Udp && other != Self::Udp
    }

    /// The group of the ListenerSets of a Gateway that have this family on the port of a listener.
    pub fn port_group(self, gateway: &str, listener: &Value) -> String {
        format!("port={gateway}/{}/{self:?}", listener["port"])
    }

    /// The group of those that also have this host.
    pub fn host_group(self, gateway: &str, listener: &Value, host: &str) -> String {
        format!("{}/{host}", self.port_group(gateway, listener))
    }
}
