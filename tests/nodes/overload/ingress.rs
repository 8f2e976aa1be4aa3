//! The Ingresses of a tenant with costly patterns, and clients that send long paths through them or do not read large responses.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, Result};
use http::Method;
use serde_json::{Value, json};
use tests::api::ApiConnection;
use tests::wait::until;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::clients::{Input, Load, NO_CONNECTION, OverloadClient};
use super::cluster::{OverloadedCluster, create};

const NAMESPACE: &str = "shop";
const LARGE_BYTES: usize = 64 << 20;
/// As many as the proxy allows on one connection.
const STREAMS: usize = 128;
/// The proxy may refuse a request that is too costly in any way.
const EXPECTED: [u16; 10] = [NO_CONNECTION, 200, 400, 404, 414, 429, 431, 500, 503, 504];

pub async fn prepare(cluster: &OverloadedCluster, is_full: bool) -> Result<Load> {
    let mut api = cluster.connect(&cluster.tenant(NAMESPACE, "edit").await?).await?;
    let address = publish(cluster, NAMESPACE).await?;
    let slow: Vec<String> = (0..20).map(|number| format!("/.*a.{{1000}}c{number}")).collect();

    for (host, annotation, value, paths) in [
        (
            "groups",
            "rewrite-target",
            "/$1".to_owned(),
            vec![format!("/{}", "(a?)".repeat(5000))],
        ),
        ("slow", "use-regex", "true".to_owned(), slow),
        (
            "copies",
            "rewrite-target",
            format!("/{}", "$1".repeat(16)),
            vec!["/([ab]+)".to_owned()],
        ),
    ] {
        let mut ingress = ingress(host, &paths);

        ingress["metadata"]["annotations"] =
            json!({format!("nginx.ingress.kubernetes.io/{annotation}"): value});

        create_ingress(&mut api, NAMESPACE, &ingress).await?;

        until("the patterns are served", async || {
            Ok(status(address, host, "/ready").await? != 404)
        })
        .await?;
    }

    // The letters have no period, so that a lazy automaton keeps finding new states.
    let letter = |number: u64| {
        if (number.pow(3) % 1_000_003).is_multiple_of(4) {
            'b'
        } else {
            'a'
        }
    };

    let long = format!("GET /{}", (0..30_000).map(letter).collect::<String>());

    let costly = vec![
        Input::new("many groups", &format!("GET /{}", "a".repeat(200))).with_header("host", "groups.example"),
        Input::new("many patterns", &long).with_header("host", "slow.example"),
        Input::new("many copies", &long).with_header("host", "copies.example"),
    ];

    let client = OverloadClient::plain(address);
    let mut load = Load::new("ingress", &EXPECTED);
    load.repeat(9, &client, costly.clone());
    load.repeat(6, &client.impatient(), costly);
    let large = Input::new("unread response", "GET /large").with_header("host", "shop.example");
    let scale = if is_full { 8 } else { 1 };
    load.hold_connections(200 * scale, &client, &large);
    load.hold_streams([scale, STREAMS], &client, &large);
    Ok(load)
}

/// Serves `NAMESPACE.example` from a backend in this process. Returns the address of the proxy once it does.
pub async fn publish(cluster: &OverloadedCluster, namespace: &str) -> Result<SocketAddr> {
    let mut admin = cluster.admin().await?;

    // An endpoint may not be a loopback address, so the backend has that of the node.
    let (_, node) = admin.send(Method::GET, "/api/v1/nodes/server-0", None).await?;

    let own = node["status"]["addresses"][0]["address"]
        .as_str()
        .context("the address of the node")?;

    let backend = TcpListener::bind((own, 0)).await?;

    let slice = json!({
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}}, "addressType": "IPv4",
        "ports": [{"name": "", "port": backend.local_addr()?.port()}], "endpoints": [{"addresses": [own]}],
    });

    tokio::spawn(async move {
        while let Ok((stream, _)) = backend.accept().await {
            tokio::spawn(answer(stream));
        }
    });

    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});

    create(
        &mut admin,
        &format!("/api/v1/namespaces/{namespace}/services"),
        &service,
    )
    .await?;

    create(
        &mut admin,
        &format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"),
        &slice,
    )
    .await?;

    create_ingress(&mut admin, namespace, &ingress(namespace, &["/".to_owned()])).await?;
    let mut address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));

    until("the host is served", async || {
        let (_, entrance) = admin
            .send(
                Method::GET,
                "/api/v1/namespaces/kontiki-ingress/services/ingress",
                None,
            )
            .await?;

        let http = entrance["spec"]["ports"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|port| port["port"] == 80);

        address.set_port(
            http.and_then(|port| port["nodePort"].as_u64())
                .context("no node port")?
                .try_into()?,
        );

        Ok(status(address, namespace, "/").await? == 200)
    })
    .await?;

    Ok(address)
}

/// Sends a request for `HOST.example` on a new connection.
pub async fn status(proxy: SocketAddr, host: &str, path: &str) -> Result<u16> {
    let mut stream = TcpStream::connect(proxy).await?;
    let mut response = String::new();
    let head = format!("GET {path} HTTP/1.1\r\nHost: {host}.example\r\nConnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    stream.read_to_string(&mut response).await?;
    Ok(response.get(9..12).context("no response")?.parse()?)
}

fn ingress(host: &str, paths: &[String]) -> Value {
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let path = |kind, path: &str| json!({"path": path, "pathType": kind, "backend": backend});

    let paths: Value = paths
        .iter()
        .map(|one| path("ImplementationSpecific", one))
        .chain([path("Exact", "/ready")])
        .collect();

    json!({"metadata": {"name": host}, "spec": {"rules": [{"host": format!("{host}.example"), "http": {"paths": paths}}]}})
}

async fn create_ingress(api: &mut ApiConnection, namespace: &str, ingress: &Value) -> Result<Value> {
    create(
        api,
        &format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses"),
        ingress,
    )
    .await
}

/// The backend answers `/large` with a large body, and everything else with none.
async fn answer(stream: TcpStream) -> Result<()> {
    static PIECE: [u8; 1 << 16] = [b'x'; 1 << 16];
    let mut stream = BufReader::new(stream);

    loop {
        let mut head = String::new();

        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }

        let bytes = if head.starts_with("GET /large ") {
            LARGE_BYTES
        } else {
            0
        };

        stream
            .write_all(format!("HTTP/1.1 200 OK\r\nContent-Length: {bytes}\r\n\r\n").as_bytes())
            .await?;

        for _ in 0..bytes / PIECE.len() {
            stream.write_all(&PIECE).await?;
        }
    }
}
