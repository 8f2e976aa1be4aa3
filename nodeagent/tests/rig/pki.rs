//! Certificates for the agent's HTTPS server and its clients, and connections that present them.

use std::sync::Arc;

use nodeagent::ServerTls;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Name and group of the client certificate that the API server presents.
pub const API_SERVER: (&str, &str) = ("kube-apiserver-kubelet-client", "kubeadm:cluster-admins");

/// An authority that issues the server's and the clients' certificates.
pub struct Pki {
    authority: Issuer<'static, KeyPair>,
    authority_pem: String,
}

impl Pki {
    pub fn new() -> Self {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("parameters");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority_pem = params.self_signed(&key).expect("a certificate").pem();

        Pki {
            authority: Issuer::new(params, key),
            authority_pem,
        }
    }

    fn issue(&self, name: &str, group: &str) -> (String, String) {
        let key = KeyPair::generate().expect("a key");
        let addresses = ["172.30.0.1".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(addresses).expect("parameters");
        params.distinguished_name.push(DnType::CommonName, name);
        params.distinguished_name.push(DnType::OrganizationName, group);

        (
            params
                .signed_by(&key, &self.authority)
                .expect("a certificate")
                .pem(),
            key.serialize_pem(),
        )
    }

    pub fn server(&self) -> ServerTls {
        let (certificate_pem, key_pem) = self.issue("system:node:node-a", "system:nodes");

        ServerTls {
            certificate_pem,
            key_pem,
            client_ca_pem: self.authority_pem.clone(),
        }
    }

    /// The side of a server that accepts only clients of this authority.
    #[allow(dead_code, reason = "only tests/rig uses it")]
    pub fn demanding(&self) -> tokio_rustls::TlsAcceptor {
        let mut roots = rustls::RootCertStore::empty();

        roots
            .add(CertificateDer::from_pem_slice(self.authority_pem.as_bytes()).expect("pem"))
            .expect("a root");

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let verifier =
            rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());

        let (certificate, key) = self.issue("registry", "servers");

        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_client_cert_verifier(verifier.build().expect("a verifier"))
            .with_single_cert(
                vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("pem")],
                PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("pem"),
            );

        Arc::new(config.expect("an identity")).into()
    }

    /// Connects to `address` (`ip:port`). `who` is the name and group of the client certificate, if one is presented.
    pub async fn connect(&self, address: &str, who: Option<(&str, &str)>) -> TlsStream<TcpStream> {
        let mut roots = rustls::RootCertStore::empty();

        roots
            .add(CertificateDer::from_pem_slice(self.authority_pem.as_bytes()).expect("pem"))
            .expect("a root");

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let builder = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots);

        let config = match who {
            None => builder.with_no_client_auth(),
            Some((name, group)) => {
                let (certificate, key) = self.issue(name, group);
                let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).expect("pem");
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).expect("pem");

                builder
                    .with_client_auth_cert(vec![certificate], key)
                    .expect("an identity")
            }
        };

        let stream = TcpStream::connect(address).await.expect("the server listens");
        let host = address.split(':').next().expect("an address").to_owned();
        let name = ServerName::try_from(host).expect("a name");

        TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await
            .expect("a handshake")
    }
}
