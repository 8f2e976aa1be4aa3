//! Tells a fault of this host from one of another node or of the API, and reports it for the readiness of the node.
//!
//! After a failed attempt, the probe repeats the operations that do not depend on other Node objects. Only its failure counts.

use std::io;
use std::net::Ipv4Addr;
use std::time::Instant;

use super::overlay::VxlanOverlay;
use super::reach::{PodRoute, PodTransport};
use super::table::KernelRouteTable;
use super::wireguard::WireGuard;
use super::{OwnNodeHandle, PodRoutes, RETRY, RETRY_MAX, RouteOptions, masquerade};
use crate::host::{HostFault, NetworkMechanism};
use crate::kernel::Nft;

/// A route that no node has. Its removal needs the permission to change routes, and changes nothing.
const ABSENT: PodRoute = PodRoute {
    to: std::net::IpAddr::V4(Ipv4Addr::BROADCAST),
    prefix: 32,
    via: None,
    transport: PodTransport::Direct,
};

impl PodRoutes {
    /// Repeats [`PodRoutes::new`] until it succeeds. A server without a node gives up, because it works without routes.
    pub(super) async fn open(options: RouteOptions) -> Option<Self> {
        let mut pause = RETRY;

        loop {
            let error = match Self::new(options.clone()) {
                Ok(routes) => return Some(routes),
                Err(error) => error,
            };

            tracing::error!(%error, "cannot read the addresses of this host: it has no routes to pods");
            report(options.node.as_ref()?, Some(&error));
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// Reports the result of one step of the loop. A step that only waits for the next attempt says nothing.
    pub(super) async fn report(&self, result: &io::Result<()>) {
        let Some(own) = &self.own else { return };

        // The routes are applied also if the kernel has rejected those to one node, or if the API is unreachable.
        if self.is_applied {
            report(own, None);
        } else if result.is_err() {
            report(own, self.probe().await.err().as_ref());
        }
    }

    /// Checks that this host can change routes and rules, and create the devices that it needs whatever other nodes exist.
    ///
    /// # Errors
    /// The kernel rejected a request, or a program is missing.
    pub async fn probe(&self) -> io::Result<()> {
        KernelRouteTable::open(self.devices)?.change(&[ABSENT], &[])?;

        if self.requires_vxlan() && self.needs_vxlan() {
            VxlanOverlay::ensure(&self.underlay, self.first_addresses())?;
        }

        if self.encrypts {
            WireGuard::ensure(&self.underlay, self.first_addresses()).await?;
            WireGuard::listen().await?;
        }

        Nft.check(&masquerade::table(&self.ranges, &Default::default()))
            .await
    }
}

fn report(own: &OwnNodeHandle, error: Option<&io::Error>) {
    if let Some(verdict) = &own.verdict {
        verdict.report_attempt(
            NetworkMechanism::Routes,
            error.map(HostFault::of_probe),
            Instant::now(),
        );
    }
}
