//! The authority of the certificates with which the servers prove to aggregated API servers that they may name users. All
//! servers share it through a Secret. It is not the authority of the cluster, whose certificates users can request.

use crate::remote::FrontProxyCertificate;
use crate::resources::clock;
use crate::server::background::objects::ensure;
use crate::state::ApiServerState;
use access::pki::{CertificateAuthority, IssuedCertificate, KeyGeneration, KeyLineage};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::json;
use kinds::tree;
use schema::Tree;
use std::sync::Arc;

const NAMESPACE: &str = "kube-system";
const NAME: &str = "front-proxy-ca";

/// Creates the authority if there is none, and issues the certificate of this server.
pub(in crate::server::background) async fn prepare(server: &Arc<ApiServerState>) {
    // After a rotation, the owner of the server knows more than the Secret does.
    if server.front_proxy.load().is_some() {
        return;
    }

    let now = clock::now(&server.env);

    if stored(server).is_none() {
        match CertificateAuthority::create(NAME, now) {
            Ok(authority) => ensure(server, secret(authority.issued())).await,
            Err(error) => tracing::error!(%error, "cannot create the authority of the front proxy"),
        }
    }

    match stored(server).and_then(|authority| {
        FrontProxyCertificate::new(&KeyLineage::new(KeyGeneration::of(&authority)), now)
    }) {
        Some(front_proxy) => server.front_proxy.store(Some(Arc::new(front_proxy))),
        None => tracing::error!(
            "cannot use Secret {NAMESPACE}/{NAME}, so that aggregated API servers refuse this server"
        ),
    }
}

fn secret(authority: &IssuedCertificate) -> Tree {
    let encoded = |text: String| STANDARD.encode(text);

    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": {"name": NAME, "namespace": NAMESPACE},
        "data": {"tls.crt": encoded(authority.certificate_pem()), "tls.key": encoded(authority.key_pem())},
    })
}

fn stored(server: &ApiServerState) -> Option<IssuedCertificate> {
    let catalog = server.catalog();
    let kind = catalog.find("", "v1", "secrets")?;
    let entry = server.store.view().find("secrets", NAMESPACE, NAME)?.clone();
    let secret = server.codec.tree(kind, &entry, entry.revision).ok()?;

    let data = |name: &str| {
        STANDARD
            .decode(tree::at(&secret, "data")?.get(name)?.as_str()?)
            .ok()
    };

    IssuedCertificate::from_pem(&data("tls.crt")?, &data("tls.key")?)
}
