//! Decides what happens to a TLS connection: which entrance has its name, and whether it is passed on or decrypted.

use std::sync::Arc;

use super::{RoutingTable, keys};
use crate::config::{INGRESS, ListenerAddress, ListenerMode};
use crate::proxy::client_tls::ClientVerifier;
use crate::proxy::rule::ActiveRule;

/// What a port of a Gateway demands of the certificates of clients.
#[derive(Clone)]
pub struct PortVerifier {
    pub verifier: Arc<ClientVerifier>,
    /// The namespace that the work of verifying counts against.
    pub namespace: Arc<str>,
}

pub struct TlsTarget {
    pub address: ListenerAddress,
    /// The rule that gets the whole connection. Without one, the connection carries requests.
    pub stream: Option<Arc<ActiveRule>>,
    /// Whether the proxy decrypts the connection for that rule.
    pub decrypts: bool,
    /// What asks for the certificate of the client.
    pub asking: Option<Arc<ClientVerifier>>,
    /// What ends the connection if that certificate is invalid.
    pub required: Option<PortVerifier>,
}

/// The request needs a connection with its own name.
pub struct Misdirected;

impl RoutingTable {
    /// `None` if a Gateway refuses the name. The Gateway API wants that done by closing, and not with an alert.
    pub fn tls_target(&self, address: &ListenerAddress, name: &str) -> Option<TlsTarget> {
        let own = self.tls_entrance(address, name)?;
        let stream = self.stream(&own, name);
        let decrypts = self.mode(&own, name) == ListenerMode::Decrypted;

        if own.0 != INGRESS {
            let lacks_certificate = !name.is_empty() && self.certificate(&own, name).is_none();

            if (decrypts && stream.is_none()) || (lacks_certificate && (decrypts || stream.is_none())) {
                return None;
            }
        }

        let required = self.port_verifier(&own);
        let others = self.candidates(address, name, false).unwrap_or_default();
        let mut entrances = std::iter::once(&own).chain(others.iter().map(|other| &other.address));

        let asking = entrances.find_map(|entrance| match self.port_verifier(entrance) {
            Some(port) => Some(port.verifier),
            None => self.verifier(entrance, name),
        });

        Some(TlsTarget {
            address: own,
            stream,
            decrypts,
            asking,
            required: required.filter(|port| !port.verifier.config.admits_invalid),
        })
    }

    /// The entrance whose certificate or route of connections a name gets. An Ingress precedes the Gateways, except with its
    /// default certificate.
    pub fn tls_entrance(&self, address: &ListenerAddress, name: &str) -> Option<ListenerAddress> {
        let Some(candidates) = self.candidates(address, name, false) else {
            return Some(address.clone());
        };

        let best = candidates.iter().find(|candidate| {
            let address = &candidate.address;
            let has_stream = self.stream(address, name).is_some();

            if address.0 == INGRESS {
                has_stream
                    || self
                        .read()
                        .get(address)
                        .is_some_and(|table| table.own_certificate(address, name).is_some())
            } else if has_stream {
                // The connection would pass the protection of the Ingress that has the host.
                candidate.namespace.is_none()
            } else {
                self.mode(address, name) == ListenerMode::Web && self.certificate(address, name).is_some()
            }
        });

        best.or(candidates.first())
            .map(|candidate| candidate.address.clone())
    }

    /// Checks that a request to a Gateway has come through the handshake of its own listener, and returns what that demands.
    /// A client that sends no name cannot do better.
    pub fn check_handshake(
        &self,
        address: &ListenerAddress,
        host: &str,
        server_name: &str,
    ) -> Result<Option<Arc<ClientVerifier>>, Misdirected> {
        let tables = self.read();

        let Some(table) = tables.get(address) else {
            return Ok(None);
        };

        let Some(listener) = table.listener(address, host).filter(|listener| listener.is_tls) else {
            return Ok(None);
        };

        let named = keys(address, server_name).find_map(|key| table.listeners.get(key));
        let is_own = server_name.is_empty() || named.is_some_and(|named| named.host == listener.host);

        if !is_own || table.certificate(address, host).is_none() {
            return Err(Misdirected);
        }

        Ok(table.port_verifier.as_ref().map(|port| port.verifier.clone()))
    }

    pub fn mode(&self, address: &ListenerAddress, name: &str) -> ListenerMode {
        let tables = self.read();
        let listener = tables
            .get(address)
            .and_then(|table| table.listener(address, name));
        listener.map_or(ListenerMode::Web, |listener| listener.mode)
    }

    fn port_verifier(&self, address: &ListenerAddress) -> Option<PortVerifier> {
        self.read().get(address)?.port_verifier.clone()
    }
}
