//! TLS settings for connections to node agents and pods.
//!
//! Upstream: `pkg/kubelet/client`.

use crate::remote::tunnel::AgentTunnels;
use access::pki::{RenewableCertificate, TrustedRoots};
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// The credentials for node agents.
#[derive(Debug)]
pub struct KubeletCredentials {
    /// The client certificate. The owner of the configuration renews it.
    pub certificate: RenewableCertificate,
    /// CA certificates for the serving certificates of agents.
    pub roots: Vec<CertificateDer<'static>>,
}

/// TLS connectors for node agents and, for proxy requests, pods.
pub(crate) struct AgentConnectors {
    /// Verifies the agent's certificate and sends the client certificate. `None` if the server has no client
    /// certificate; then it cannot connect to agents.
    pub(crate) verified: Option<TlsConnector>,
    /// Accepts any certificate.
    pub(crate) unverified: TlsConnector,
    /// The authorities of `verified`.
    pub(crate) roots: TrustedRoots,
    /// The connections that nodes have opened to this server.
    pub(crate) tunnels: AgentTunnels,
}

impl AgentConnectors {
    pub(crate) fn new(kubelet: Option<&KubeletCredentials>) -> Self {
        let roots = TrustedRoots::new(kubelet.map_or(&[], |kubelet| &kubelet.roots));

        let verified = kubelet.and_then(|kubelet| {
            let config = roots.client(&kubelet.certificate);
            let config = config.inspect_err(|error| tracing::error!(%error, "cannot connect to node agents"));
            Some(TlsConnector::from(Arc::new(config.ok()?)))
        });

        let unverified = access::pki::unverified(None).expect("a client without a certificate is valid");

        Self {
            verified,
            unverified: TlsConnector::from(Arc::new(unverified)),
            roots,
            tunnels: AgentTunnels::default(),
        }
    }
}
