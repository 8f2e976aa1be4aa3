//! Reads and streams count against the memory of their party, and a client that does not read delays only its own party.

use super::loopback::must;
use super::wire::{NetworkedServer, request, send, whole};
use super::{MAPS, NONE, assert_says, column, map, revision, until};
use apiserver::LoopbackClient;
use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use json_tree::{Value, json};
use tower::ServiceExt as _;

const MIB: usize = 1 << 20;
const QUEUED: &str = "kontiki_watch_queued_bytes";

/// Writes ConfigMaps of a million bytes. Returns the last revision.
async fn write(admin: &LoopbackClient, count: usize, letter: &str) -> u64 {
    let mut last = 0;

    for number in 0..count {
        let path = format!("{MAPS}/m{number:02}?fieldManager=test");

        let (_, written) = super::send(
            admin,
            "APPLY",
            &path,
            &map(&format!("m{number:02}"), &letter.repeat(1_000_000)),
        )
        .await;

        last = revision(&written);
    }

    last
}

/// The next events of a watch, each as its type and the name of its object.
async fn events(body: &mut Incoming, count: usize) -> String {
    let mut bytes = Vec::new();
    let mut lines = 0;

    while lines < count {
        let piece = body
            .frame()
            .await
            .expect("the watch goes on")
            .expect("a piece")
            .into_data()
            .expect("data");

        lines += usize::from(piece.ends_with(b"\n"));
        bytes.extend_from_slice(&piece);
    }

    let short = |event: Result<Value, _>| {
        let event: Value = event.expect("JSON");

        let [word, name] = [&event["type"], &event["object"]["metadata"]["name"]]
            .map(|text| text.as_str().unwrap_or_default());

        format!("{} {name}", &word[..1])
    };

    serde_json::Deserializer::from_slice(&bytes)
        .into_iter()
        .map(short)
        .collect::<Vec<_>>()
        .join(", ")
}

/// Each watch held several encoded objects, and its seats.
#[tokio::test]
async fn watches_that_are_not_read_hold_a_position() {
    let wire = NetworkedServer::start(1 << 30).await;
    let eve = wire.account("eve").await;
    let ann = wire.account("ann").await;
    let last = write(&wire.admin, 2, "a").await;
    let mut client = wire.http2().await;
    let mut unread = Vec::new();

    for number in 0..100 {
        let from = if number % 10 == 0 { 0 } else { last };

        let opened = send(
            &mut client,
            request("GET", &eve, &format!("{MAPS}?watch=true&resourceVersion={from}")),
        )
        .await;

        assert_eq!(opened.status(), 200);
        unread.push(opened.into_body());
    }

    write(&wire.admin, 2, "b").await;
    until(async || wire.metric("kontiki_watch_lag_seconds").await >= 2).await;
    assert!((30 * MIB..34 * MIB).contains(&wire.metric(QUEUED).await));

    assert_eq!(
        send(&mut client, request("GET", &eve, &format!("{MAPS}/m00")))
            .await
            .status(),
        429
    );

    let mut other = send(
        &mut wire.http2().await,
        request("GET", &ann, &format!("{MAPS}?watch=true")),
    )
    .await
    .into_body();

    assert_eq!(events(&mut other, 2).await, "A m00, A m01");

    must(&wire.admin, 200, "DELETE", &format!("{MAPS}/m00"), NONE).await;
    let mut kept = [0, 1, 99].map(|at| unread.swap_remove(at.min(unread.len() - 1)));
    drop((unread, other));
    assert_eq!(events(&mut kept[0], 5).await, "A m00, A m01, M m00, M m01, D m00");
    assert_eq!(events(&mut kept[1], 3).await, "M m00, M m01, D m00");
    assert_eq!(events(&mut kept[2], 3).await, "M m00, M m01, D m00");
    until(async || wire.metric(QUEUED).await == 0).await;
}

#[tokio::test]
async fn the_open_requests_of_a_party_take_an_eighth_of_the_memory() {
    let wire = NetworkedServer::start(8 * MIB).await;
    let eve = wire.account("eve").await;
    let ann = wire.account("ann").await;
    let mut client = wire.http2().await;
    let mut open = Vec::new();
    let path = format!("{MAPS}?watch=true");

    let refused = loop {
        let response = send(&mut client, request("GET", &eve, &path)).await;

        if response.status() != 200 {
            break whole(response).await;
        }

        open.push(response);
    };

    assert!((30..45).contains(&open.len()), "{}", open.len());
    assert_eq!(refused.0, 429);
    assert_says(&refused.1, "too many open requests and streams");
    assert_eq!(send(&mut client, request("GET", &ann, &path)).await.status(), 200);
    drop(open);
    until(async || send(&mut client, request("GET", &eve, &path)).await.status() == 200).await;
}

/// Watches and bodies had separate shares of the memory, which several tenants could all fill.
#[tokio::test]
async fn the_watches_of_some_tenants_and_the_bodies_of_others_share_one_budget() {
    let wire = NetworkedServer::start(16 * MIB).await;
    let ann = wire.account("ann").await;
    let mut client = wire.http2().await;
    let path = format!("{MAPS}?watch=true");
    let mut open = Vec::new();

    for tenant in ["eve", "bob"] {
        let token = wire.account(tenant).await;

        loop {
            let response = send(&mut client, request("GET", &token, &path)).await;

            if response.status() != 200 {
                break;
            }

            open.push(response);
        }
    }

    let create = async |name: &str, bytes| {
        let body = Body::from(map(name, &"x".repeat(bytes)).to_string());
        let head = request("POST", &ann, MAPS).header("content-type", "application/json");
        let request = head.body(body).expect("a request");
        let response = wire.http2().await.send_request(request).await;
        response.expect("a response").status()
    };

    assert_eq!(create("large", 900_000).await, 429);
    assert_eq!(create("small", 100).await, 201);
    drop(open);
    until(async || create("large", 900_000).await == 201).await;
}

/// An editor opened a list, replaced all objects, and opened the next. Each list kept its versions in memory.
#[tokio::test]
async fn versions_that_only_a_list_keeps_count_for_its_party() {
    let wire = NetworkedServer::start(64 * MIB).await;
    let eve = wire.account("eve").await;
    let mut client = wire.http2().await;
    let first = write(&wire.admin, 12, "a").await;
    let mut lists = Vec::new();

    for _ in 0..3 {
        lists.push(send(&mut client, request("GET", &eve, MAPS)).await.into_body());
    }

    let exact = format!("{MAPS}?resourceVersion={first}&resourceVersionMatch=Exact&labelSelector=none");

    for letter in ["b", "c", "d", "e", "f"] {
        write(&wire.admin, 12, letter).await;
    }

    until(async || super::send(&wire.admin, "GET", &exact, NONE).await.0 == 410).await;
    let packed = || request("GET", &eve, MAPS).header("accept-encoding", "gzip");
    until(async || send(&mut client, packed()).await.status() == 429).await;

    // The lists are counted at the same moments, a second apart.
    tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
    let read = futures::future::join_all(lists.into_iter().map(|list| list.collect())).await;

    assert!(
        read.iter().any(Result::is_err),
        "a list that is ended does not look complete"
    );

    assert!(read.iter().any(Result::is_ok), "one list fits");
}

async fn fetch(admin: &LoopbackClient, query: &str, accept: &str) -> (bool, Vec<u8>) {
    let request = http::Request::get(format!("{MAPS}?{query}"))
        .header("accept", accept)
        .body(Body::empty());

    let Ok(reply) = admin.clone().oneshot(request.expect("a request")).await;
    let is_chunked = http_body::Body::size_hint(reply.body()).exact().is_none();

    (
        is_chunked,
        reply
            .into_body()
            .collect()
            .await
            .expect("a whole body")
            .to_bytes()
            .into(),
    )
}

/// Only compact JSON was sent in chunks. The other formats took several times the size of the list.
#[tokio::test]
async fn large_lists_are_sent_in_chunks_in_every_format() {
    let (_, admin) = super::server().await;

    for number in 0..30 {
        must(
            &admin,
            201,
            "POST",
            MAPS,
            &map(
                &format!("s{number}"),
                &"\"placeholder\"\n- placeholder\n".repeat(1300),
            ),
        )
        .await;
    }

    for shape in [
        "",
        ";as=Table;g=meta.k8s.io;v=v1",
        ";as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
    ] {
        let without_ages = |text: Vec<u8>| {
            let is_age = |line: &&str| {
                line.trim_matches([' ', '-', '"', ','])
                    .strip_suffix('s')
                    .is_some_and(|number| number.parse::<u32>().is_ok())
            };

            String::from_utf8(text)
                .unwrap()
                .lines()
                .filter(|line| !is_age(line))
                .collect::<Vec<_>>()
                .join("\n")
        };

        let tree: Value =
            serde_json::from_slice(&fetch(&admin, "", &format!("application/json{shape}")).await.1).unwrap();

        for (query, media, expected) in [
            (
                "pretty=true",
                "application/json",
                serde_json::to_vec_pretty(&tree).unwrap(),
            ),
            (
                "",
                "application/yaml",
                apiserver::untrusted::yaml_of(&tree).into_bytes(),
            ),
        ] {
            // The server renews its lease meanwhile, which would change the revision of the list.
            let revision = tree["metadata"]["resourceVersion"].as_str().unwrap();
            let query = format!("{query}&resourceVersion={revision}&resourceVersionMatch=Exact");
            let (is_chunked, text) = fetch(&admin, &query, &format!("{media}{shape}")).await;

            assert!(
                is_chunked && without_ages(text) == without_ages(expected),
                "{media}{shape}"
            );
        }
    }

    write(&admin, 17, "a").await;
    let (is_chunked, bytes) = fetch(&admin, "", "application/vnd.kubernetes.protobuf").await;
    let envelope = schema::protobuf::unwrap(&bytes).unwrap();
    assert!(is_chunked && bytes == schema::protobuf::wrap("v1", "ConfigMapList", envelope.raw));
    let (_, page) = fetch(&admin, "limit=1", "application/vnd.kubernetes.protobuf").await;
    let page = schema::protobuf::unwrap(&page).unwrap().raw;

    assert_eq!(
        column(
            &schema::protobuf::decode("io.k8s.api.core.v1.ConfigMapList", page).unwrap()["items"],
            "/metadata/name"
        ),
        json!(["m00"])
    );

    // The whole list exceeds the size of a document, so its fields are only counted: the metadata, and the items.
    let mut rest = envelope.raw;
    let mut fields = 0;

    while let [_, after @ ..] = rest {
        let (digits, content) = after.split_at(after.iter().position(|byte| *byte < 0x80).unwrap() + 1);

        rest = &content[digits
            .iter()
            .rev()
            .fold(0, |length, digit| length << 7 | usize::from(digit & 0x7f))..];

        fields += 1;
    }

    assert_eq!(fields, 1 + 30 + 17);
}
