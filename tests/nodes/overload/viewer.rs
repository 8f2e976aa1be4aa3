//! A viewer of one namespace with large objects. It reads them in every format, and leaves watches and lists unread.

use std::net::Ipv4Addr;

use anyhow::Result;
use http::Method;
use serde_json::json;

use super::clients::{Input, Load, NO_CONNECTION, OverloadClient, READING};
use super::cluster::{OverloadedCluster, create};

const MAPS: &str = "/api/v1/namespaces/library/configmaps";
/// The viewer opens so many connections at once that its address loses some handshakes. The other parties have another one.
const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 4);
const OBJECTS: usize = 20;
const OBJECT_BYTES: usize = 1_000_000;
const READERS: usize = 12;
/// As many as the server allows on one connection.
const STREAMS: usize = 250;
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

pub async fn prepare(cluster: &OverloadedCluster, is_full: bool) -> Result<Load> {
    let token = cluster.tenant("library", "view").await?;
    let mut admin = cluster.admin().await?;
    let (_, one) = admin.send(Method::GET, &format!("{MAPS}/one"), None).await?;
    let before = one["metadata"]["resourceVersion"].as_str().unwrap_or_default();

    for number in 0..OBJECTS {
        let large =
            json!({"metadata": {"name": format!("large-{number}")}, "data": {"a": "x".repeat(OBJECT_BYTES)}});

        create(&mut admin, MAPS, &large).await?;
    }

    let get = |name, rest: &str| Input::new(name, &format!("GET {MAPS}{rest}"));

    let reads = vec![
        get("list", ""),
        get("pretty list", "?pretty=true"),
        get("list in YAML", "").with_header("accept", "application/yaml"),
        get("list in protobuf", "").with_header("accept", "application/vnd.kubernetes.protobuf"),
        get("table", "?includeObject=Object").with_header("accept", TABLE),
        get("get", "/large-0"),
        get("list of the past", "?at=latest"),
        get("versions", "/large-0?history=versions"),
        get("blame", "/large-0?history=blame"),
        Input::new("timeline", "GET /kontiki/v1/changes?limit=5000"),
    ];

    let client = OverloadClient::of_api(cluster, vec![token]).with_source(SOURCE);
    let mut load = Load::new("viewer", &[NO_CONNECTION, 200, 429, 504]);

    if is_full {
        load.rehearse(&client, &reads).await?;
        load.unread_after = READING;
    }

    load.repeat(READERS, &client, reads.clone());
    load.repeat(READERS / 4, &client.impatient(), reads);

    let scale = if is_full { 6 } else { 1 };
    let watch = get("unread watch", "?watch=true");
    let replay = format!("?watch=true&resourceVersion={before}");
    load.hold_connections(150 * scale, &client, &watch);
    load.hold_streams([scale, STREAMS], &client, &watch);
    load.hold_streams([scale, STREAMS], &client, &get("unread changes", &replay));

    load.hold_streams(
        [scale, STREAMS],
        &client,
        &get("unread tables", "?watch=true&includeObject=Object").with_header("accept", TABLE),
    );

    load.hold_streams([scale, STREAMS / 5], &client, &get("unread get", "/large-0"));
    load.hold_connections(10 * scale, &client, &get("unread list", ""));
    Ok(load)
}
