//! The authorities of the source and its key that signs tokens, in the folders of kubeadm and k0s, or of k3s and RKE2.
//!
//! The new cluster takes these keys over, so that existing kubeconfigs, kubelets and pods keep their access. k3s and RKE2
//! have separate CAs for servers and clients; the new cluster trusts both, and signs with that of the servers.

use std::path::Path;

use access::pki::{
    CertificateAuthority, IssuedCertificate, JoinToken, KeyGeneration, KeyLineage, RenewableCertificate,
    SigningLineages, certificates, key_id,
};
use access::tokens::TokenSigningKey;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use command::private_file::write_private;
use jiff::Timestamp;
use json_tree::{Value, json};

use super::entries::{FindingTemplate, SEVERAL_CERTIFICATES, SEVERAL_KEYS, TWO_AUTHORITIES};

/// The names of the files of a distribution. Those of authorities lack `.crt` and `.key`.
struct PkiLayout {
    servers: &'static str,
    clients: &'static str,
    front_proxy: &'static str,
    tokens: &'static str,
}

const LAYOUTS: [PkiLayout; 2] = [
    PkiLayout {
        servers: "ca",
        clients: "ca",
        front_proxy: "front-proxy-ca",
        tokens: "sa.key",
    },
    PkiLayout {
        servers: "server-ca",
        clients: "client-ca",
        front_proxy: "request-header-ca",
        tokens: "service.key",
    },
];

const FIX: &str =
    "name /etc/kubernetes/pki, /var/lib/k0s/pki, or server/tls in the data directory of k3s or RKE2";

/// The CAs of the source, and its key that signs tokens.
pub struct SourcePki {
    /// The CA with which the new cluster signs certificates. Of two CAs, it is that of the servers.
    authority: CertificateAuthority,
    /// Both authorities, if clients have one of their own.
    lineage: Option<KeyLineage>,
    front_proxy: Option<CertificateAuthority>,
    tokens: TokenSigningKey,
    /// What the user has to know, with the file that it concerns.
    pub(super) remarks: Vec<(FindingTemplate, Option<String>)>,
}

impl SourcePki {
    /// Reads a folder, and checks that each key belongs to its certificate.
    pub fn read(dir: &Path) -> Result<Self, Failure> {
        let has = |name: &str| dir.join(name).with_extension("crt").exists();

        let layout = LAYOUTS.iter().find(|layout| has(layout.servers)).ok_or_else(|| {
            Failure::new(
                FailureCode::Usage,
                format!("cannot find ca.crt or server-ca.crt in {}", dir.display()),
            )
            .fix(format!("{FIX}; reading it needs sudo"))
        })?;

        let mut remarks = Vec::new();
        let mut read = |name: &str| authority(dir, name, &mut remarks);
        let authority = read(layout.servers)?;

        let clients = (layout.clients != layout.servers)
            .then(|| read(layout.clients))
            .transpose()?;

        let front_proxy = has(layout.front_proxy)
            .then(|| read(layout.front_proxy))
            .transpose()?;

        let clients = clients.filter(|clients| clients.certificate() != authority.certificate());

        let both = |clients| {
            KeyLineage::of_two(&authority, &clients).ok_or_else(|| unusable(dir, "its CAs cannot be linked"))
        };

        let lineage = clients.map(both).transpose()?;

        if lineage.is_some() {
            remarks.push((TWO_AUTHORITIES, None));
        }

        let path = dir.join(layout.tokens);
        let text = text(&path)?;

        let tokens = TokenSigningKey::from_pem(text.as_bytes())
            .ok_or_else(|| unusable(&path, "it does not begin with an RSA key"))?;

        if text.matches("-----BEGIN").count() > 1 {
            remarks.push((SEVERAL_KEYS, Some(layout.tokens.to_owned())));
        }

        Ok(Self {
            authority,
            lineage,
            front_proxy,
            tokens,
            remarks,
        })
    }

    pub(super) fn generate() -> Result<Self, Failure> {
        let authority =
            CertificateAuthority::create("kubernetes", Timestamp::now()).step("cannot create a CA")?;

        let tokens = TokenSigningKey::generate().step("cannot create the key that signs tokens")?;

        Ok(Self {
            authority,
            lineage: None,
            front_proxy: None,
            tokens,
            remarks: Vec::new(),
        })
    }

    /// Refuses the keys of another cluster. `trusted` has the authorities that the pods of the source trust, if it shows them.
    pub(super) fn check(&self, trusted: &str) -> Result<(), Failure> {
        let trusted = certificates(trusted);
        let own = key_id(self.authority.certificate());

        if trusted.is_empty() || trusted.iter().any(|known| key_id(known) == own) {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            "the CA in --pki belongs to another cluster",
        )
        .why("the ConfigMap kube-system/kube-root-ca.crt of the source does not contain it")
        .fix("pass the directory from a host of the source's control plane"))
    }

    /// The Secret in which servers keep the authority of the front proxy.
    pub(super) fn front_proxy_secret(&self) -> Option<Value> {
        let issued = self.front_proxy.as_ref()?.issued();
        let certificate = STANDARD.encode(issued.certificate_pem());
        let key = STANDARD.encode(issued.key_pem());

        Some(json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
            "metadata": {"name": crate::export::FRONT_PROXY, "namespace": "kube-system"},
            "data": {"tls.crt": certificate, "tls.key": key},
        }))
    }

    /// Writes the files into the directory of a server.
    pub(super) fn install(self, dir: &Path) -> Result<(), Failure> {
        const WRITE: &str = "cannot write the keys";
        let pki = dir.join("pki");
        let issued = self.authority.issued();
        write_private(&pki.join("ca.crt"), &issued.certificate_pem())?;
        write_private(&pki.join("ca.key"), &issued.key_pem())?;

        write_private(
            &pki.join("service-account.key"),
            &self.tokens.to_pem().step(WRITE)?,
        )?;

        JoinToken::load_or_create(&dir.join("join-token"), &self.authority).step(WRITE)?;

        let Some(cluster) = self.lineage else {
            return Ok(());
        };

        let created = || CertificateAuthority::create(crate::export::FRONT_PROXY, Timestamp::now());

        let front_proxy = KeyLineage::new(KeyGeneration::of(
            self.front_proxy.map_or_else(created, Ok).step(WRITE)?.issued(),
        ));

        let tokens = KeyLineage::new(self.tokens.generation().step(WRITE)?);

        SigningLineages {
            serial: 1,
            tokens_serial: 0,
            cluster,
            front_proxy,
            tokens,
        }
        .store(&pki, None)
        .step(WRITE)
    }
}

fn authority(
    dir: &Path,
    name: &str,
    remarks: &mut Vec<(FindingTemplate, Option<String>)>,
) -> Result<CertificateAuthority, Failure> {
    let path = dir.join(format!("{name}.crt"));
    let key_path = dir.join(format!("{name}.key"));
    let certificate = text(&path)?;
    let key = text(&key_path)?;
    let issued = IssuedCertificate::from_pem(certificate.as_bytes(), key.as_bytes());
    let issued = issued.ok_or_else(|| unusable(&path, "it or its key is not complete PEM"))?;

    RenewableCertificate::of(&issued)
        .map_err(|_| unusable(&key_path, "it is not the key of the first certificate beside it"))?;

    if let Some((_, until)) = issued.validity().filter(|(_, until)| *until < Timestamp::now()) {
        return Err(unusable(&path, &format!("it has expired at {until}"))
            .fix("renew it on the source, or omit --pki"));
    }

    if certificates(&certificate).len() > 1 {
        remarks.push((SEVERAL_CERTIFICATES, Some(format!("{name}.crt"))));
    }

    CertificateAuthority::from_issued(issued).map_err(|error| unusable(&path, &with_causes(&error)))
}

fn text(path: &Path) -> Result<String, Failure> {
    access::text_file::read(path).map_err(|error| unusable(path, &with_causes(&error)))
}

fn unusable(path: &Path, why: &str) -> Failure {
    Failure::new(FailureCode::Usage, format!("cannot use {}", path.display()))
        .why(why)
        .fix(FIX)
}
