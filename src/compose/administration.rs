//! Access to all servers of a cluster for a program on the host of one of them, which has the keys of the administrator.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use access::pki::{Issued, client_config};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::agent::servers::{Health, Probing, Servers};
use super::agent::transport;
use crate::failure::{Code, Failure, Step};

/// How often a pause looks at the connection.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// Reaches the API through any server that answers.
pub struct Administration {
    tls: ClientConfig,
    servers: Arc<Servers>,
}

/// Checks one server. It keeps its connection between two checks.
pub struct Probe {
    servers: Arc<Servers>,
    address: String,
    connection: Probing,
}

impl Administration {
    /// Reads the keys from the data directory of a server. `servers` contains `HOST:PORT` of at least one server.
    ///
    /// # Errors
    /// The keys cannot be read.
    pub fn read(dir: &Path, servers: Vec<String>) -> Result<Self, Failure> {
        let tls = administrator_tls(dir)?;
        Ok(Self { servers: Servers::new(servers, tls.clone()), tls })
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
        self.servers.check().await;
    }

    /// A probe for one server, `HOST:PORT`.
    pub fn probe(&self, address: String) -> Probe {
        Probe { servers: Servers::new(vec![address.clone()], self.tls.clone()), address, connection: None }
    }
}

/// The TLS settings of the administrator, with the keys in the data directory of a server.
pub(super) fn administrator_tls(dir: &Path) -> Result<ClientConfig, Failure> {
    let read = |name: &str| read_key(dir, name);
    let admin = Issued::from_pem(&read("pki/admin.crt")?, &read("pki/admin.key")?)
        .ok_or("the certificate in pki/admin.crt is not valid PEM")
        .step("cannot use the keys of the administrator")?;
    let authority = CertificateDer::from_pem_slice(&read("pki/ca.crt")?)
        .step("cannot use the authority of the cluster")?;
    client_config(&authority, Some(&admin)).step("cannot use the keys of the administrator")
}

/// Reads a file that only the user of the server can read.
pub fn read_key(dir: &Path, name: &str) -> Result<Vec<u8>, Failure> {
    std::fs::read(dir.join(name)).map_err(|error| {
        Failure::new(Code::Permission, format!("cannot read {}", dir.join(name).display()))
            .why(error)
            .fix("run the command with sudo on a server of the cluster, or set --data-dir")
    })
}

impl Probe {
    /// Asks the server whether it is ready.
    pub async fn check(&mut self) -> Health {
        self.servers.probe(&self.address, &mut self.connection).await
    }

    /// Waits for `most`, or until the server closes the connection, which means that it stops.
    pub async fn pause(&self, most: Duration) {
        let end = tokio::time::Instant::now() + most;
        let is_open = || self.connection.as_ref().is_some_and(|(_, connection)| !connection.is_closed());
        let was_open = is_open();
        while tokio::time::Instant::now() < end && is_open() == was_open {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}
