//! Replaces the authorities of a running server, and follows the client certificates of open connections.
//!
//! Upstream: `k8s.io/apiserver/pkg/server/dynamiccertificates`.

use crate::credentials;
use crate::filters::authentication::TransportIdentity;
use crate::remote::FrontProxyCertificate;
use crate::resources::clock;
use crate::state::{ApiServerState, ClientAuthorities};
use access::authn::ClientCertificate;
use access::credential_uses::{CredentialUse, CredentialUses};
use access::pki::{KeyGeneration, KeyLineage, RotationPhase, TrustedRoots, issuer_name};
use listener::TrackedConnection;
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

/// During a rotation, an open connection counts as a sighting of its certificate at this interval.
const SIGHTING_EVERY: Duration = Duration::from_secs(30);

pub(super) fn replace(server: &ApiServerState, cluster: &KeyLineage, front_proxy: &KeyLineage) {
    let pem = cluster.bundle();
    let roots = cluster.roots();

    if server
        .trusted
        .borrow()
        .as_ref()
        .is_some_and(|trusted| trusted.pem == pem)
    {
        return;
    }

    match FrontProxyCertificate::new(front_proxy, clock::now(&server.env)) {
        Some(front_proxy) => server.front_proxy.store(Some(Arc::new(front_proxy))),
        None => tracing::error!("cannot use the new authority of the front proxy"),
    }

    server.agents.roots.replace(&roots);
    server.sessions.set_retired(cluster.former().len());

    let trusted = ClientAuthorities {
        pem,
        roots: TrustedRoots::new(&roots),
        is_rotating: cluster.phase() != RotationPhase::Single,
        retired: cluster.former().iter().map(KeyGeneration::name).collect(),
    };

    server.trusted.send_replace(Some(Arc::new(trusted)));
}

/// The certificate of an open connection, which is followed until this is dropped.
pub(super) struct CertificateWatch {
    sighting: Option<CredentialUse>,
    sightings: CredentialUses,
    first_use: Once,
    _task: AbortOnDropHandle<()>,
}

impl CertificateWatch {
    /// Records the first request that is not a health check. A load balancer checks the health from the address that all
    /// its clients share, so its new certificate says nothing about theirs.
    pub(super) fn request(&self, path: &str) {
        let is_health = || {
            ["/readyz", "/livez", "/healthz"]
                .iter()
                .any(|start| path.starts_with(start))
        };

        if !self.first_use.is_completed() && !is_health() {
            self.first_use.call_once(|| {
                self.sighting
                    .iter()
                    .for_each(|own| self.sightings.note(own.clone()))
            });
        }
    }
}

/// Records the certificate of a user, and closes the connection when its authority is retired, until the result is dropped.
pub(super) fn follow(
    server: &ApiServerState,
    (caller, peer): (&TransportIdentity, IpAddr),
    chain: &[CertificateDer<'static>],
    connection: &TrackedConnection,
    mut trusted: watch::Receiver<Option<Arc<ClientAuthorities>>>,
) -> Option<CertificateWatch> {
    let user = caller.user()?;
    let leaf = chain.first()?;

    // A node reports its certificates in its Node object, and a revoked certificate must not hold up a rotation.
    let is_revoked = ClientCertificate::parse(leaf)
        .is_some_and(|shown| credentials::is_revoked(&server.store.view(), &shown));

    let sighting = (!user.name.starts_with("system:node:") && !is_revoked).then(|| CredentialUse {
        client: format!("user {} at {}", user.name, peer.to_canonical()),
        signer: issuer_name(leaf).unwrap_or_default(),
        expires: access::authn::expiry_of_certificate(leaf).unwrap_or(jiff::Timestamp::MAX),
        pod: None,
    });

    let sightings = server.sightings.clone();
    let chain = chain.to_vec();
    let connection = connection.clone();
    let shown = sighting.clone();

    let note = move || {
        shown
            .iter()
            .for_each(|sighting| sightings.note_connected(sighting.clone()))
    };

    note();

    let task = AbortOnDropHandle::new(tasks::spawn(async move {
        loop {
            let is_rotating = trusted
                .borrow()
                .as_ref()
                .is_some_and(|trusted| trusted.is_rotating);

            tokio::select! {
                () = tokio::time::sleep(SIGHTING_EVERY), if is_rotating => note(),
                changed = trusted.changed() => {
                    let now = trusted.borrow_and_update().clone().filter(|_| changed.is_ok());

                    if !now.is_some_and(|now| now.roots.accepts_client(&chain)) {
                        return connection.close_at(SystemTime::now());
                    }
                }
            }
        }
    }));

    Some(CertificateWatch {
        sighting,
        sightings: server.sightings.clone(),
        first_use: Once::new(),
        _task: task,
    })
}
