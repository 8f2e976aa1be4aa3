//! Access to all servers of a cluster for a program on the host of one of them, which has the keys of the administrator.
//!
//! The keys are replaceable because servers renew the administrator's certificate and rotate the CA while a long-running
//! caller, such as the load balancer of a local cluster, is connected. TLS presents a certificate only in the handshake, so
//! new keys also need new connections.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use access::pki::{IssuedCertificate, RenewableCertificate, TrustedRoots, certificates};
use command::failure::{Failure, FailureCode, FailureContext};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;

use crate::servers::{ProbeConnection, ProbeResponse, ServerPool};
use crate::transport;

/// How often a pause looks at the connection.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Reaches the API through any server that answers.
pub struct AdminAccess {
    tls: ClientConfig,
    servers: Arc<ServerPool>,
    roots: TrustedRoots,
    identity: RenewableCertificate,
    /// The certificate in `identity`.
    certificate: watch::Sender<CertificateDer<'static>>,
}

/// Checks one server. It keeps its connection between two checks.
pub struct ServerProbe {
    servers: Arc<ServerPool>,
    address: String,
    connection: ProbeConnection,
    certificate: watch::Receiver<CertificateDer<'static>>,
}

impl AdminAccess {
    /// Reads the keys from the data directory of a server. `servers` contains `HOST:PORT` of at least one server.
    ///
    /// # Errors
    /// The keys cannot be read.
    pub fn read(dir: &Path, servers: Vec<String>) -> Result<Self, Failure> {
        const WHAT: &str = "cannot use the keys of the administrator";
        let (admin, authorities) = keys(dir)?;
        let roots = TrustedRoots::new(&authorities);
        let identity = RenewableCertificate::of(&admin).step(WHAT)?;
        let tls = roots.client(&identity).step(WHAT)?;
        let certificate = watch::Sender::new(admin.certificate);

        Ok(Self {
            servers: ServerPool::new(servers, tls.clone()),
            tls,
            roots,
            identity,
            certificate,
        })
    }

    /// Uses the keys in the data directory of a server from now on. If they are new, all connections are made again.
    ///
    /// # Errors
    /// The keys cannot be read, for example while the server replaces them. The present ones stay in use.
    pub fn reload(&self, dir: &Path) -> Result<(), Failure> {
        let (admin, authorities) = keys(dir)?;

        if *self.certificate.borrow() != admin.certificate {
            self.identity
                .replace(&admin)
                .step("cannot use the keys of the administrator")?;

            self.roots.replace(&authorities);
            self.certificate.send_replace(admin.certificate);
            self.servers.reconnect();
        }

        Ok(())
    }

    /// An API client with the permissions of the administrator.
    pub fn client(&self) -> kube::Client {
        transport::client(&self.servers, "kontiki", None)
    }

    /// Replaces the list of servers.
    pub fn set_servers(&self, servers: Vec<String>) {
        self.servers.set_known(servers);
    }

    /// Gives up a server that does not answer, for as long as this is polled.
    pub async fn check(&self) {
        let mut certificate = self.certificate.subscribe();

        loop {
            // The check keeps a connection of its own.
            tokio::select! {
                () = self.servers.check() => {}
                _ = certificate.changed() => {}
            }
        }
    }

    /// A probe for one server, `HOST:PORT`.
    pub fn probe(&self, address: String) -> ServerProbe {
        let servers = ServerPool::new(vec![address.clone()], self.tls.clone());

        ServerProbe {
            servers,
            address,
            connection: None,
            certificate: self.certificate.subscribe(),
        }
    }
}

/// The certificate of the administrator and the authority, from the data directory of a server.
fn keys(dir: &Path) -> Result<(IssuedCertificate, Vec<CertificateDer<'static>>), Failure> {
    let read = |name: &str| read_key(dir, name);

    let admin = IssuedCertificate::from_pem(&read("pki/admin.crt")?, &read("pki/admin.key")?)
        .ok_or("the certificate in pki/admin.crt is not valid PEM")
        .step("cannot use the keys of the administrator")?;

    let authorities = certificates(&String::from_utf8_lossy(&read("pki/ca.crt")?));

    authorities
        .first()
        .ok_or("pki/ca.crt contains no certificate")
        .step("cannot use the cluster CA")?;

    Ok((admin, authorities))
}

/// Reads a file that only the user of the server can read.
pub fn read_key(dir: &Path, name: &str) -> Result<Vec<u8>, Failure> {
    std::fs::read(dir.join(name)).map_err(|error| {
        Failure::new(
            FailureCode::Permission,
            format!("cannot read {}", dir.join(name).display()),
        )
        .why(error)
        .fix("run the command with sudo on a server of the cluster, or set --data-dir")
    })
}

impl ServerProbe {
    /// Asks the server whether it is ready.
    pub async fn check(&mut self) -> ProbeResponse {
        if self.certificate.borrow_and_update().has_changed() {
            self.connection = None;
        }

        self.servers.probe(&self.address, &mut self.connection).await
    }

    /// Waits for `most`, or until the server closes the connection, which means that it stops.
    pub async fn pause(&self, most: Duration) {
        let end = tokio::time::Instant::now() + most;

        let is_open = || {
            self.connection
                .as_ref()
                .is_some_and(|(_, connection)| !connection.is_closed())
        };

        let was_open = is_open();

        while tokio::time::Instant::now() < end && is_open() == was_open {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}
