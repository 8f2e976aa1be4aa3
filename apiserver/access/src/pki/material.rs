//! The certificates of a server, stored in a directory or held in memory.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};

use super::dates::redate;
use super::{
    CertificateAuthority, CertificateUsage, IssuedCertificate, KeyGeneration, KeyLineage, PkiError,
    RenewableCertificate, SigningLineages,
};
use crate::private_file;
use crate::user::{groups, users};

/// A certificate is renewed if it expires within this time, so that clients that use the old certificate have time to get the
/// new one.
const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 90);

/// Certificates that are older than this file are replaced by new ones.
pub const ROTATE: &str = "rotate";

/// The certificates that [`ServerCertificates`] issues.
const LEAVES: [&str; 6] = [
    "apiserver",
    "admin",
    "controller-manager",
    "scheduler",
    "apiserver-kubelet-client",
    NODE,
];

/// The server certificate of the node agent in the process of the server.
const NODE: &str = "kubelet";

/// The certificates and keys that a server needs for its API and as a client.
pub struct ServerCertificates {
    /// The authority that issued the other certificates.
    pub authority: CertificateAuthority,
    /// The same authority with its predecessors, and with the other one that is trusted during a rotation.
    pub lineage: KeyLineage,
    /// The certificate of the API server.
    pub serving: IssuedCertificate,
    /// The client certificate of the administrator.
    pub admin: IssuedCertificate,
    /// The client certificate of the controllers.
    pub controller_manager: IssuedCertificate,
    /// The client certificate of the scheduler.
    pub scheduler: IssuedCertificate,
    /// The client certificate with which the API server calls node agents.
    pub kubelet_client: IssuedCertificate,
}

/// The parts of the certificates that depend on the kind of cluster.
#[derive(Clone, Debug)]
pub struct CertificateNames {
    /// The names and addresses of the API server; see [`serving_names`].
    pub serving_names: Vec<String>,
    /// The group of the administrator.
    pub admin_group: &'static str,
}

impl CertificateNames {
    /// For `dev` and `local`: the administrator has all permissions through the group `system:masters`.
    pub fn privileged(serving_names: Vec<String>) -> CertificateNames {
        CertificateNames {
            serving_names,
            admin_group: groups::MASTERS,
        }
    }

    /// For an installed server: the administrator's permissions come from a role binding.
    pub fn installed(serving_names: Vec<String>) -> CertificateNames {
        CertificateNames {
            serving_names,
            admin_group: groups::CLUSTER_ADMINS,
        }
    }
}

/// Returns the names for the certificate of the API server: those that are the same in every cluster, and the server's
/// `own` names and addresses.
pub fn serving_names(service_address: IpAddr, domain: &str, own: &[String]) -> Vec<String> {
    let mut names: Vec<String> = ["kubernetes", "kubernetes.default", "kubernetes.default.svc"]
        .map(String::from)
        .into();

    names.push(format!("kubernetes.default.svc.{domain}"));
    names.extend(["localhost", "127.0.0.1", "::1"].map(String::from));
    names.push(service_address.to_string());

    for name in own {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }

    names
}

impl ServerCertificates {
    /// Creates certificates without writing files.
    pub fn in_memory(identity: &CertificateNames, now: Timestamp) -> Result<ServerCertificates, PkiError> {
        let authority = CertificateAuthority::create("kubernetes", now)?;
        ServerCertificates::complete(authority, identity, now, &mut |_, issue| issue())
    }

    /// Reads the certificates from `directory`. Certificates that are missing, damaged, not valid yet, expire soon, lack a
    /// name or are older than the file [`ROTATE`] are issued and written there. The key of the authority is never replaced.
    pub fn load_or_create(
        directory: &Path,
        identity: &CertificateNames,
        now: Timestamp,
    ) -> Result<ServerCertificates, PkiError> {
        let authority = match load(directory, "ca")? {
            Some(issued) => {
                CertificateAuthority::from_issued(redate(&paths(directory, "ca").0, issued, now)?)?
            }
            None => {
                let authority = CertificateAuthority::create("kubernetes", now)?;
                save(directory, "ca", authority.issued())?;
                authority
            }
        };

        let rotated = SigningLineages::read(directory)?;

        let material = ServerCertificates::complete(authority, identity, now, &mut |wanted, issue| {
            if let Some(issued) = wanted.stored(directory, now)? {
                return Ok(issued);
            }

            let issued = issue()?;
            save(directory, wanted.file, &issued)?;
            Ok(issued)
        })?;

        Ok(match rotated {
            Some(succession) => ServerCertificates {
                lineage: succession.cluster,
                ..material
            },
            None => material,
        })
    }

    /// Stores a certificate of the administrator in the place of the one in `directory`.
    pub fn store_admin(directory: &Path, admin: &IssuedCertificate) -> Result<(), PkiError> {
        save(directory, "admin", admin)
    }

    /// Reads the certificate of the administrator in `directory`, and issues none.
    pub fn stored_admin(directory: &Path) -> Result<Option<IssuedCertificate>, PkiError> {
        load(directory, "admin")
    }

    /// When the first certificate has to be renewed.
    pub fn due(&self) -> Timestamp {
        let issued = [
            &self.serving,
            &self.admin,
            &self.controller_manager,
            &self.scheduler,
            &self.kubelet_client,
        ];

        issued
            .into_iter()
            .map(renewal_of)
            .min()
            .expect("a constant number of certificates")
    }

    /// Returns the server certificate of the node agent in this process. It is stored in `directory`, if there is one.
    pub fn node_server(
        &self,
        directory: Option<&Path>,
        node: &str,
        names: &[String],
        now: Timestamp,
    ) -> Result<IssuedCertificate, PkiError> {
        let Some(directory) = directory else {
            return self.authority.node_server(node, names, now);
        };

        let name = format!("system:node:{node}");
        let authority = self.authority.certificate();

        let wanted = CertificateSpec {
            file: NODE,
            authority,
            name: &name,
            group: Some(groups::NODES),
            names,
        };

        if let Some(issued) = wanted.stored(directory, now)? {
            return Ok(issued);
        }

        let issued = self.authority.node_server(node, names, now)?;
        save(directory, NODE, &issued)?;
        Ok(issued)
    }

    fn complete(
        authority: CertificateAuthority,
        identity: &CertificateNames,
        now: Timestamp,
        obtain: &mut ObtainCertificate<'_>,
    ) -> Result<ServerCertificates, PkiError> {
        let mut get = |file, purpose, name: &str, group: Option<&str>, names: &[String]| {
            let wanted = CertificateSpec {
                file,
                authority: authority.certificate(),
                name,
                group,
                names,
            };

            obtain(&wanted, &mut || authority.issue(purpose, name, group, names, now))
        };

        let serving = get(
            "apiserver",
            CertificateUsage::Server,
            "kube-apiserver",
            None,
            &identity.serving_names,
        )?;

        let admin = get(
            "admin",
            CertificateUsage::Client,
            users::ADMIN,
            Some(identity.admin_group),
            &[],
        )?;

        let controller_manager = get(
            "controller-manager",
            CertificateUsage::Client,
            users::CONTROLLER_MANAGER,
            None,
            &[],
        )?;

        let scheduler = get("scheduler", CertificateUsage::Client, users::SCHEDULER, None, &[])?;

        let kubelet_client = get(
            "apiserver-kubelet-client",
            CertificateUsage::Client,
            users::KUBELET_CLIENT,
            Some(groups::MASTERS),
            &[],
        )?;

        let lineage = KeyLineage::new(KeyGeneration::of(authority.issued()));

        Ok(ServerCertificates {
            authority,
            lineage,
            serving,
            admin,
            controller_manager,
            scheduler,
            kubelet_client,
        })
    }
}

type ObtainCertificate<'a> = dyn FnMut(
        &CertificateSpec<'_>,
        &mut dyn FnMut() -> Result<IssuedCertificate, PkiError>,
    ) -> Result<IssuedCertificate, PkiError>
    + 'a;

/// The required content of a stored certificate. If it differs, a new certificate is issued.
pub(super) struct CertificateSpec<'a> {
    pub(super) file: &'static str,
    pub(super) authority: &'a [u8],
    pub(super) name: &'a str,
    pub(super) group: Option<&'a str>,
    pub(super) names: &'a [String],
}

impl CertificateSpec<'_> {
    /// Returns the certificate in `directory`, unless it has to be replaced. It stays there until its successor is written,
    /// so other processes always find one.
    pub(super) fn stored(
        &self,
        directory: &Path,
        now: Timestamp,
    ) -> Result<Option<IssuedCertificate>, PkiError> {
        if is_rotated(directory, &paths(directory, self.file).0) {
            return Ok(None);
        }

        // After a crash between the two writes of a renewal, the key is that of the successor.
        let is_pair = |issued: &IssuedCertificate| RenewableCertificate::of(issued).is_ok();

        match load(directory, self.file) {
            Ok(found) => Ok(found.filter(|issued| self.is_met_by(issued, now) && is_pair(issued))),
            Err(PkiError::Malformed { .. } | PkiError::Unpaired { .. } | PkiError::KeyAlone { .. }) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn is_met_by(&self, issued: &IssuedCertificate, now: Timestamp) -> bool {
        let parsed = x509_parser::parse_x509_certificate(&issued.certificate);
        let authority = x509_parser::parse_x509_certificate(self.authority);

        let Ok((_, certificate)) = parsed else {
            return false;
        };

        let Ok((_, authority)) = authority else {
            return false;
        };

        let subject = certificate.subject();

        let common_name = subject
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok());

        let groups: Vec<&str> = subject
            .iter_organization()
            .filter_map(|group| group.as_str().ok())
            .collect();

        let fresh = certificate.validity().not_after.timestamp() > (now + RENEW_BEFORE).as_second();

        fresh
            && !issued.is_early(now)
            && common_name == Some(self.name)
            && groups == self.group.as_slice()
            && certificate.issuer() == authority.subject()
            && authority_key(&certificate).is_some_and(|key| Some(key) == subject_key(&authority))
            && has_names(&certificate, self.names)
    }
}

/// Whether a certificate is valid for all these host names and addresses.
pub(super) fn has_names(certificate: &X509Certificate<'_>, names: &[String]) -> bool {
    let extension = certificate.subject_alternative_name().ok().flatten();

    let general = extension
        .map(|extension| extension.value.general_names.as_slice())
        .unwrap_or_default();

    names.iter().all(|name| match name.parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => general.contains(&GeneralName::IPAddress(&address.octets())),
        Ok(IpAddr::V6(address)) => general.contains(&GeneralName::IPAddress(&address.octets())),
        Err(_) => general.contains(&GeneralName::DNSName(name)),
    })
}

/// Returns the id of the key that signed the certificate. The signature is not verified, because only the server's user
/// can write to the directory.
fn authority_key<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    certificate
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(identifier) => {
                identifier.key_identifier.as_ref().map(|key| key.0)
            }
            _ => None,
        })
}

fn subject_key<'a>(certificate: &'a X509Certificate<'_>) -> Option<&'a [u8]> {
    certificate
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
            _ => None,
        })
}

fn paths(directory: &Path, name: &str) -> (PathBuf, PathBuf) {
    (
        directory.join(format!("{name}.crt")),
        directory.join(format!("{name}.key")),
    )
}

pub(super) fn load(directory: &Path, name: &str) -> Result<Option<IssuedCertificate>, PkiError> {
    let (certificate_path, key_path) = paths(directory, name);

    let read = |path: &PathBuf| {
        private_file::read(path).map_err(|source| PkiError::File {
            path: path.clone(),
            source,
        })
    };

    match (read(&certificate_path)?, read(&key_path)?) {
        (Some(certificate), Some(key)) => {
            IssuedCertificate::from_pem(&certificate, &key)
                .map(Some)
                .ok_or(PkiError::Malformed {
                    path: certificate_path,
                    expected: "certificate with its PKCS #8 key",
                })
        }
        (None, None) => Ok(None),
        (None, Some(_)) => Err(PkiError::KeyAlone {
            path: certificate_path,
        }),
        (Some(_), None) => Err(PkiError::Unpaired {
            path: certificate_path,
        }),
    }
}

pub(super) fn save(directory: &Path, name: &str, issued: &IssuedCertificate) -> Result<(), PkiError> {
    let (certificate_path, key_path) = paths(directory, name);

    for (path, content) in [
        (key_path, issued.key_pem()),
        (certificate_path, issued.certificate_pem()),
    ] {
        private_file::write(&path, content.as_bytes()).map_err(|source| PkiError::File { path, source })?;
    }

    Ok(())
}

/// When a certificate is renewed. One that cannot be read is renewed at once.
pub(super) fn renewal_of(issued: &IssuedCertificate) -> Timestamp {
    issued
        .validity()
        .map_or(Timestamp::UNIX_EPOCH, |(_, until)| renewal(until))
}

/// When a certificate of a server is renewed that expires at `until`.
pub fn renewal(until: Timestamp) -> Timestamp {
    until - RENEW_BEFORE
}

/// Whether a certificate of a server is older than the file [`ROTATE`].
pub fn any_rotated(directory: &Path) -> bool {
    directory.join(ROTATE).exists()
        && LEAVES
            .iter()
            .chain(&["peer"])
            .any(|name| is_rotated(directory, &paths(directory, name).0))
}

/// Whether a certificate is older than the file [`ROTATE`] in a directory.
pub fn is_rotated(directory: &Path, certificate: &Path) -> bool {
    let modified = |path: &Path| std::fs::metadata(path).and_then(|file| file.modified()).ok();

    match (modified(&directory.join(ROTATE)), modified(certificate)) {
        (Some(asked), Some(written)) => written < asked,
        _ => false,
    }
}
