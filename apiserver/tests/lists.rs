//! Tests of large lists and expired continue tokens.

use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use axum::body::Body;
use flate2::read::GzDecoder;
use http::Request;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE};
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreLimits, StoreOptions};
use std::io::Read as _;
use tower::ServiceExt as _;

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const PARTIAL_LIST: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";

async fn admin(options: StoreOptions) -> LoopbackClient {
    let store = Store::open(options, Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
    api.bootstrap().await;
    api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test")
}

async fn create(client: &LoopbackClient, name: &str, bytes: usize) {
    let body = json!({"metadata": {"name": name}, "data": {"text": "x".repeat(bytes)}});

    let request = Request::post(CONFIG_MAPS)
        .header(CONTENT_TYPE, JSON)
        .body(Body::from(body.to_string()));

    let reply = client
        .clone()
        .oneshot(request.expect("a request"))
        .await
        .expect("never fails");

    assert!(reply.status().is_success());
}

/// Returns the status code and body of a response, and the number of chunks.
async fn get(client: &LoopbackClient, path: &str, accept: &str, encoding: &str) -> (u16, Value, usize) {
    let request = Request::get(path)
        .header(ACCEPT, accept)
        .header(ACCEPT_ENCODING, encoding);

    let request = request.body(Body::empty()).expect("a request");
    let reply = client.clone().oneshot(request).await.expect("never fails");
    let code = reply.status().as_u16();

    assert_eq!(
        reply.headers().get(CONTENT_ENCODING).is_some(),
        encoding == "gzip"
    );

    let mut body = reply.into_body();
    let mut bytes = Vec::new();
    let mut parts = 0;

    while let Some(frame) = body.frame().await {
        bytes.extend_from_slice(&frame.expect("whole").into_data().expect("data"));
        parts += 1;
    }

    let mut plain = Vec::new();

    if encoding == "gzip" {
        GzDecoder::new(&*bytes).read_to_end(&mut plain).expect("gzip");
    } else {
        plain = bytes;
    }

    (code, serde_json::from_slice(&plain).expect("JSON"), parts)
}

#[tokio::test]
async fn a_large_list_is_sent_in_chunks_with_the_same_content() {
    let client = admin(StoreOptions::in_memory()).await;

    for index in 0..9 {
        create(&client, &format!("map-{index}"), 200_000).await;
    }

    for (accept, items) in [(JSON, "items"), (TABLE, "rows"), (PARTIAL_LIST, "items")] {
        let (code, plain, parts) = get(&client, CONFIG_MAPS, accept, "identity").await;

        assert_eq!(
            (code, plain[items].as_array().map(Vec::len)),
            (200, Some(9)),
            "{accept}"
        );

        assert_eq!(parts > 4, accept == JSON, "{accept} was sent in {parts} chunks");
        let (_, packed, _) = get(&client, CONFIG_MAPS, accept, "gzip").await;

        let [packed, plain] = [packed, plain].map(|mut list| {
            // The last cell is the age, which grows between the requests.
            for row in list["rows"].as_array_mut().into_iter().flatten() {
                row["cells"].as_array_mut().expect("cells").pop();
            }

            list
        });

        assert_eq!(packed, plain, "{accept}");
    }

    // A page is small and sent at once. Its items are those of the large list.
    let (_, all, _) = get(&client, CONFIG_MAPS, JSON, "identity").await;
    let (_, page, parts) = get(&client, &format!("{CONFIG_MAPS}?limit=3"), JSON, "identity").await;
    assert_eq!((parts, &page["metadata"]["remainingItemCount"]), (1, &json!(6)));

    assert_eq!(
        page["items"].as_array().expect("items")[..],
        all["items"].as_array().expect("items")[..3]
    );
}

/// With an expired token a client can start again, or continue with the current objects, as upstream.
#[tokio::test]
async fn the_refusal_of_an_expired_token_contains_a_new_one() {
    let options = StoreOptions::in_memory();

    let limits = StoreLimits {
        history_changes_max: 16,
        ..options.limits
    };

    let client = admin(StoreOptions { limits, ..options }).await;

    for name in ["a", "b", "c", "d"] {
        create(&client, name, 1).await;
    }

    let (_, page, _) = get(&client, &format!("{CONFIG_MAPS}?limit=2"), JSON, "identity").await;
    let token = page["metadata"]["continue"].as_str().expect("a token").to_owned();

    for index in 0..64 {
        create(&client, &format!("later-{index}"), 1).await;
    }

    let path = format!("{CONFIG_MAPS}?limit=2&continue={token}");
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);

    let (status, refused) = loop {
        let (code, body, _) = get(&client, &path, JSON, "identity").await;

        if code != 200 {
            break (code, body);
        }

        assert!(
            std::time::Instant::now() < deadline,
            "the history was never compacted"
        );

        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    };

    assert_eq!((status, &refused["reason"]), (410, &json!("Expired")));
    let next = refused["metadata"]["continue"].as_str().expect("another token");

    let (code, rest, _) = get(
        &client,
        &format!("{CONFIG_MAPS}?continue={next}"),
        JSON,
        "identity",
    )
    .await;

    let names: Vec<&str> = rest["items"]
        .as_array()
        .expect("items")
        .iter()
        .filter_map(|item| item["metadata"]["name"].as_str())
        .collect();

    // Items follow in the order of names: new objects are included, those of earlier pages are not.
    assert_eq!((code, names[0], names.len()), (200, "c", 66));
}

/// A list of all namespaces with a field selector for one namespace reads only that namespace.
#[tokio::test]
async fn a_namespace_can_be_selected_by_field() {
    let client = admin(StoreOptions::in_memory()).await;
    create(&client, "here", 1).await;

    let names = async |selector: &str| {
        let path = format!("/api/v1/configmaps?fieldSelector={selector}");
        let (code, list, _) = get(&client, &path, JSON, "identity").await;
        assert_eq!(code, 200, "{list}");
        let items = list["items"].as_array().expect("items").iter();

        items
            .map(|item| item["metadata"]["namespace"].to_string())
            .collect::<Vec<_>>()
    };

    assert_eq!(
        names("metadata.namespace%3Ddefault,metadata.name%3Dhere").await,
        ["\"default\""]
    );

    assert!(
        names("metadata.namespace%3Dkube-system")
            .await
            .iter()
            .all(|name| name == "\"kube-system\"")
    );

    assert!(!names("metadata.namespace!%3Ddefault").await.is_empty());

    for nowhere in [
        "metadata.namespace%3Ddefault,metadata.namespace%3Dkube-system",
        "metadata.namespace%3D",
    ] {
        assert_eq!(names(nowhere).await, Vec::<String>::new(), "{nowhere}");
    }

    let path = "/api/v1/namespaces/kube-system/configmaps?fieldSelector=metadata.namespace%3Ddefault";
    let (_, list, _) = get(&client, path, JSON, "identity").await;

    assert_eq!(
        list["items"],
        json!([]),
        "the path and the selector contradict each other"
    );
}
