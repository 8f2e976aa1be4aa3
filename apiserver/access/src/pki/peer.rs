//! The certificates with which members of the store authenticate to each other.
//!
//! They come from a separate authority. Certificates issued by the cluster's authority, for example those of nodes and
//! users, therefore do not give access to the store's peer port.

use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::CertificateDer;

use super::lineage::{certificates, subject_name};
use super::material::{CertificateSpec, load, renewal_of, save};
use super::provider;
use super::{
    CertificateAuthority, CertificateUsage, KeyGeneration, KeyLineage, PkiError, RenewableCertificate,
    SigningLineages, TrustedRoots, WitnessCertificate, hex,
};

/// The name of an authority that a rotation has created is `kontiki-peers.CLUSTER.TIME`, so the id of the cluster stays.
const SUCCESSOR: &str = "kontiki-peers.";

/// The certificate of a member and the authority that issued it.
pub struct PeerCertificates {
    cluster: String,
    roots: TrustedRoots,
    member: RenewableCertificate,
    /// When the certificate has to be renewed.
    due: Timestamp,
}

impl PeerCertificates {
    /// Reads the certificates from `directory`. `name` is part of every member's certificate. A certificate that is
    /// missing or expires soon is issued and written there. The authority is never replaced.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn load_or_create(
        directory: &Path,
        name: &str,
        now: Timestamp,
    ) -> Result<PeerCertificates, PkiError> {
        let authority = match load(directory, "peer-ca")? {
            Some(issued) => CertificateAuthority::from_issued(issued)?,
            None => {
                let authority = CertificateAuthority::create("kontiki-peers", now)?;
                save(directory, "peer-ca", authority.issued())?;
                authority
            }
        };

        let names = [name.to_owned()];

        let wanted = CertificateSpec {
            file: "peer",
            authority: authority.certificate(),
            name: "kontiki-peer",
            group: None,
            names: &names,
        };

        let member = match wanted.stored(directory, now)? {
            Some(issued) => issued,
            None => {
                let issued = authority.issue(CertificateUsage::Peer, wanted.name, None, &names, now)?;
                save(directory, wanted.file, &issued)?;
                issued
            }
        };

        let due = renewal_of(&member);
        let lineage = SigningLineages::peers(directory)?;
        let chain = [vec![member.certificate.clone()], lineage.client_issuers()].concat();
        let cluster = cluster_of(authority.certificate());
        let roots = TrustedRoots::new(&lineage.roots());

        Ok(PeerCertificates {
            cluster,
            roots,
            member: RenewableCertificate::new(chain, member.key())?,
            due,
        })
    }

    /// The certificates of a witness, which has the authorities in PEM format without their keys.
    ///
    /// # Errors
    /// There is no authority, or TLS does not accept the certificate.
    pub fn of_witness(authorities: &str, own: &WitnessCertificate) -> Result<PeerCertificates, PkiError> {
        let roots = certificates(authorities);
        let cluster = cluster_of(roots.first().ok_or(PkiError::Request)?);
        let chain = [vec![own.issued.certificate.clone()], own.issuers.clone()].concat();
        let member = RenewableCertificate::new(chain, own.issued.key())?;

        Ok(PeerCertificates {
            cluster,
            roots: TrustedRoots::new(&roots),
            member,
            due: renewal_of(&own.issued),
        })
    }

    /// Lets the new connections of a witness use these certificates.
    ///
    /// # Errors
    /// TLS does not accept the certificate.
    pub fn adopt(&self, authorities: &str, own: &WitnessCertificate) -> Result<(), PkiError> {
        self.roots.replace(&certificates(authorities));
        self.member.replace_chain(&own.issued, &own.issuers)
    }

    /// When [`PeerCertificates::renew`] has to be called for the first time.
    pub fn due(&self) -> Timestamp {
        self.due
    }

    /// Issues a new certificate if the present one expires soon, is missing, or is older than the file `rotate`. All TLS
    /// configurations of this value use it for new connections. Returns when the next certificate is due.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn renew(&self, directory: &Path, name: &str, now: Timestamp) -> Result<Timestamp, PkiError> {
        let next = PeerCertificates::load_or_create(directory, name, now)?;
        let issued = load(directory, "peer")?.ok_or(PkiError::Request)?;
        let lineage = SigningLineages::peers(directory)?;
        self.roots.replace(&lineage.roots());
        self.member.replace_chain(&issued, &lineage.client_issuers())?;
        Ok(next.due)
    }

    /// Replaces the authority and this member's certificate. Members of the old authority and of the new one refuse each
    /// other.
    ///
    /// # Errors
    /// A file cannot be read or written.
    pub fn replace(directory: &Path, name: &str, now: Timestamp) -> Result<PeerCertificates, PkiError> {
        SigningLineages::forget_peers(directory)?;

        // After a crash between the two files, they do not match. The server does not start until this is repeated.
        save(
            directory,
            "peer-ca",
            CertificateAuthority::create("kontiki-peers", now)?.issued(),
        )?;

        PeerCertificates::load_or_create(directory, name, now)
    }

    /// Creates the next authority of the same cluster.
    ///
    /// # Errors
    /// The key of the present one cannot be used.
    pub fn successor(lineage: &KeyLineage, now: Timestamp) -> Result<KeyGeneration, PkiError> {
        let cluster = cluster_id(&lineage.signing.certificate).ok_or(PkiError::Request)?;

        lineage
            .signing
            .successor(&format!("{SUCCESSOR}{cluster}.{}", now.as_millisecond()), now)
    }

    /// Returns an identifier of the cluster, which is as unique as the key of its first authority.
    pub fn cluster(&self) -> String {
        self.cluster.clone()
    }

    /// Returns the TLS configuration for calls to other members.
    ///
    /// # Errors
    /// TLS does not accept the certificate.
    pub fn client(&self) -> Result<ClientConfig, PkiError> {
        self.roots.client(&self.member)
    }

    /// Returns the TLS configuration for accepting calls, which only members can make.
    ///
    /// # Errors
    /// TLS does not accept the certificate.
    pub fn server(&self) -> Result<ServerConfig, PkiError> {
        Ok(ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(Arc::new(self.roots.clone()))
            .with_cert_resolver(Arc::new(self.member.clone())))
    }
}

/// Returns [`PeerCertificates::cluster`] for the certificate of the authority in PEM format.
pub fn cluster_id(authority: &str) -> Option<String> {
    certificates(authority).first().map(cluster_of)
}

fn cluster_of(authority: &CertificateDer<'_>) -> String {
    let name = subject_name(authority).unwrap_or_default();

    match name.strip_prefix(SUCCESSOR).and_then(|rest| rest.split_once('.')) {
        Some((cluster, _)) => cluster.to_owned(),
        None => hex(&aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, authority).as_ref()[..16]),
    }
}
