//! Renews the certificates of a server while it runs. Open connections keep the old ones; new connections get the new ones.
//!
//! The files in the folder `pki` of the data directory are the truth. `kontiki cert rotate` writes the file `rotate` there,
//! and certificates that are older are renewed too. A certificate of the administrator that is revoked is replaced at once.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use access::authn::ClientCertificate;
use access::pki::{
    CertificateNames, Kubeconfig, PeerCertificates, RenewableCertificate, ServerCertificates, any_rotated,
    kubeconfig, kubeconfig_cluster_name,
};
use apiserver::ApiServer;
use command::failure::{Failure, FailureCode, FailureContext};
use command::private_file::write_private;
use jiff::Timestamp;
use raft_store::View;
use raft_store::peers::grpc::PEER_NAME;
use tokio::sync::{mpsc, watch};

use crate::keys::signing::AdoptKeys;
use crate::succession::KeyConsumers;

/// Interval between two checks. Sleeping until the next renewal would miss changes of the clock.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Pause after the certificate of the administrator could not be replaced.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The certificates that are in use, and what they are issued for.
pub struct CertificateRenewer {
    /// The folder with the certificates. Certificates without one, and those of a server for tests, are not renewed.
    dir: Option<PathBuf>,
    identity: CertificateNames,
    serving: Option<RenewableCertificate>,
    kubelet_client: Option<RenewableCertificate>,
    peers: Option<Arc<PeerCertificates>>,
    node: Option<NodeServingCertificate>,
    /// The administrator's kubeconfig, which is written again after each renewal.
    pub kubeconfig: AdminKubeconfig,
    /// When the first certificate has to be renewed.
    due: Timestamp,
}

/// The certificate of the node agent in the process of the server.
pub struct NodeServingCertificate {
    /// The name of the node.
    pub node: String,
    /// The names and addresses in the certificate.
    pub names: Vec<String>,
    /// Gives the node agent each renewed certificate.
    pub used: watch::Sender<nodeagent::ServerTls>,
}

/// Where the kubeconfig of the administrator is, and what it says.
#[derive(Clone, Debug)]
pub struct AdminKubeconfig {
    /// The file to which the kubeconfig is written.
    pub path: PathBuf,
    /// The name of its context and of its cluster. Without one, it gets a name that no other cluster has.
    pub context: Option<String>,
    /// The address of the API server in it.
    pub public: SocketAddr,
}

impl AdminKubeconfig {
    /// Writes the file with the current certificates.
    pub fn write(&self, material: &ServerCertificates) -> Result<(), Failure> {
        let server = format!("https://{}", self.public);

        // The first authority, so that a rotation does not change the name.
        let first = material.lineage.all().next().expect("one generation signs");
        let unique = kubeconfig_cluster_name(&first.certificate, &server);
        let name = self.context.as_ref().unwrap_or(&unique);

        let text = kubeconfig(&Kubeconfig {
            cluster: name,
            user: &format!("{name}-admin"),
            server: &server,
            authority_pem: &material.lineage.bundle(),
            client: &material.admin,
        });

        write_private(&self.path, &text)
    }
}

impl CertificateRenewer {
    /// Remembers the certificates that the API server uses. `dir` contains them; without it, none is renewed.
    pub fn new(
        dir: Option<PathBuf>,
        kubeconfig: AdminKubeconfig,
        (identity, material): (CertificateNames, &ServerCertificates),
        api: &apiserver::ApiServerConfig,
    ) -> Self {
        Self {
            dir,
            identity,
            serving: api.tls.as_ref().map(|tls| tls.certificate.clone()),
            kubelet_client: api.kubelet.as_ref().map(|kubelet| kubelet.certificate.clone()),
            peers: None,
            node: None,
            kubeconfig,
            due: material.due(),
        }
    }

    /// Also renews the certificate for the connections to other servers.
    pub fn add_peers(&mut self, peers: Arc<PeerCertificates>) {
        self.due = self.due.min(peers.due());
        self.peers = Some(peers);
    }

    /// Also renews the certificate of the node agent in this process.
    pub fn add_node(&mut self, node: NodeServingCertificate) {
        self.node = Some(node);
    }

    /// The folder with the certificates.
    pub fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    /// Writes the kubeconfig at the start. If its certificate is revoked, [`Self::run`] writes it with a new one instead.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write_kubeconfig(&self, view: &View, material: &ServerCertificates) -> Result<(), Failure> {
        let is_revoked = ClientCertificate::parse(&material.admin.certificate)
            .is_some_and(|admin| apiserver::credentials::is_revoked(view, &admin));

        if is_revoked && self.dir.is_some() {
            return Ok(());
        }

        self.kubeconfig.write(material)
    }

    /// Renews certificates for as long as it is polled. It also takes the steps of rotations, so that no renewal reads half
    /// of one.
    pub async fn run(mut self, users: KeyConsumers, mut adoptions: mpsc::Receiver<AdoptKeys>) {
        let Some(dir) = self.dir.clone() else { return };
        let mut attempts = controller_runtime::panics::PanicBackoff::of("certificate-renewal");
        let mut checked = Timestamp::now();

        loop {
            // At the times at which Leases are renewed, so that an idle server wakes up once for both.
            tokio::select! {
                () = tokio::time::sleep(apiserver::until_renewal(Timestamp::now(), CHECK_EVERY)) => {}
                () = admin_revoked(users.api(), &dir) => match self.replace_admin(users.api(), &dir).await {
                    // The renewal writes the kubeconfig.
                    Ok(()) => self.due = Timestamp::MIN,
                    Err(failure) => {
                        tracing::warn!(%failure, "cannot replace the revoked certificate of the administrator, retrying");
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                },
                Some((state, answer)) = adoptions.recv() => {
                    let adopting = async { users.adopt(&dir, &state, || self.renew(&dir, Timestamp::now())) };

                    if let Some(adopted) = attempts.run("", adopting).await {
                        // The server may be stopping.
                        let _ = answer.send(adopted.map(|due| self.due = due));
                    }
                }
            }

            let now = Timestamp::now();

            // After the clock was set back, the certificates may not be valid yet.
            if now < std::mem::replace(&mut checked, now) {
                self.due = Timestamp::MIN;
            }

            if now < self.due && !any_rotated(&dir) {
                continue;
            }

            let Some(renewed) = attempts.run("", async { self.renew(&dir, now) }).await else {
                continue;
            };

            match renewed {
                Ok(due) => {
                    self.due = due;
                    tracing::info!(next = %due, "renewed the certificates of this server");
                }
                Err(failure) => {
                    tracing::error!(%failure, "cannot renew the certificates of this server, retrying");
                }
            }
        }
    }

    /// The record comes first: without it, the revocation of the user would also apply to the new certificate.
    async fn replace_admin(&self, api: &ApiServer, dir: &Path) -> Result<(), Failure> {
        let what = "cannot issue a certificate";
        let now = Timestamp::now();
        let material = self.load(dir, now)?;
        let group = Some(self.identity.admin_group);
        let admin = material
            .authority
            .client(access::users::ADMIN, group, now)
            .step(what)?;
        let described = ClientCertificate::parse(&admin.certificate).expect("it was issued for a user");

        api.record_issued(described).await.step(what)?;
        ServerCertificates::store_admin(dir, &admin).step(what)
    }

    /// Renews what is due, and returns when the next certificate is.
    fn renew(&self, dir: &Path, now: Timestamp) -> Result<Timestamp, Failure> {
        let what = "cannot renew a certificate";

        let material = self.load(dir, now)?;

        for (used, issued, issuers) in [
            (
                &self.serving,
                &material.serving,
                material.lineage.server_issuers(),
            ),
            (
                &self.kubelet_client,
                &material.kubelet_client,
                material.lineage.client_issuers(),
            ),
        ] {
            used.as_ref()
                .map_or(Ok(()), |used| used.replace_chain(issued, &issuers))
                .step(what)?;
        }

        let mut due = material.due();

        if let Some(peers) = &self.peers {
            due = due.min(peers.renew(dir, PEER_NAME, now).step(what)?);
        }

        if let Some(node) = &self.node {
            let issued = material
                .node_server(Some(dir), &node.node, &node.names, now)
                .step(what)?;

            node.used.send_replace(server_tls(&issued, &material));
        }

        self.kubeconfig.write(&material)?;
        Ok(due)
    }

    /// Reads the certificates, and issues those that are due.
    fn load(&self, dir: &Path, now: Timestamp) -> Result<ServerCertificates, Failure> {
        // Without both files of an authority, a new one would be created.
        let authorities = ["ca.crt"]
            .into_iter()
            .chain(self.peers.as_ref().map(|_| "peer-ca.crt"));

        if let Some(lost) = authorities.map(|name| dir.join(name)).find(|path| !path.exists()) {
            return Err(
                Failure::new(FailureCode::Conflict, format!("{} is missing", lost.display()))
                    .fix("copy it from another server of the cluster, or from a copy of the data directory"),
            );
        }

        ServerCertificates::load_or_create(dir, &self.identity, now).step("cannot renew a certificate")
    }
}

/// Returns when the certificate of the administrator in a folder is revoked.
async fn admin_revoked(api: &ApiServer, dir: &Path) {
    let stored = ServerCertificates::stored_admin(dir).ok().flatten();

    match stored.and_then(|admin| ClientCertificate::parse(&admin.certificate)) {
        Some(admin) => api.until_revoked(admin).await,
        None => std::future::pending().await,
    }
}

/// The TLS settings of the node agent in the process of the server.
pub fn server_tls(
    issued: &access::pki::IssuedCertificate,
    material: &ServerCertificates,
) -> nodeagent::ServerTls {
    nodeagent::ServerTls {
        certificate_pem: issued.certificate_pem(),
        key_pem: issued.key_pem(),
        client_ca_pem: material.lineage.bundle(),
    }
}
