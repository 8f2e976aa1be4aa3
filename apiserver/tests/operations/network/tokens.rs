//! The requests that wait for a token webhook are shared by address.

use super::{ApiServerConfig, Client, EVERYTHING, Server, ServiceAccountSigner, TcpListener, json};
use apiserver::{ExternalAuthenticators, TokenWebhook};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use tokio::net::TcpSocket;

#[tokio::test]
async fn an_address_cannot_fill_the_memory_while_the_token_webhook_is_silent() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let authority = access::pki::CertificateAuthority::create("hook", jiff::Timestamp::now()).unwrap();
    std::fs::write(folder.path().join("ca"), authority.certificate_pem()).unwrap();
    let cluster = json!({"server": format!("https://{}/", silent.local_addr().unwrap()), "certificate-authority": "ca"});

    let file = json!({
        "current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a"}}],
        "clusters": [{"name": "a", "cluster": cluster}],
    });

    let kubeconfig = folder.path().join("hook");
    std::fs::write(&kubeconfig, file.to_string()).unwrap();

    let webhook = TokenWebhook {
        kubeconfig,
        version: "v1".to_owned(),
        cache_ttl: Duration::ZERO,
    };

    let remotes = ExternalAuthenticators::new(&[], Some(&webhook)).unwrap();

    let server = Server::start_as(
        ApiServerConfig {
            remotes,
            ..ApiServerConfig::new(ServiceAccountSigner::generate())
        },
        EVERYTHING,
    )
    .await;

    let code = async |mut client: Client, token: String| {
        client
            .send("GET /api", &[("authorization", &format!("Bearer {token}"))], "")
            .await
            .unwrap()
            .0
    };

    let eve = server.connect(&server.connector(None)).await.unwrap();
    let other = server.connect(&server.connector(None)).await.unwrap();

    // Each counts about 128 KiB, so 256 fit.
    let requests = (0..300).map(|number| {
        code(
            Client([&eve, &other][number % 2].0.clone()),
            format!("{number:0>8000}"),
        )
    });

    let mut waiting: FuturesUnordered<_> = requests.into_iter().collect();
    assert_eq!(waiting.next().await, Some(429));

    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();

    let stream = socket
        .connect(([127, 0, 0, 1], server.port).into())
        .await
        .unwrap();

    let ann = Server::begin(&server.connector(None), stream).await.unwrap();
    drop(silent);

    assert_eq!(
        code(ann, "a".to_owned()).await,
        401,
        "the webhook is asked for another address"
    );
}
