//! Tests of what a read costs, by the number of decoded objects: stored bytes are
//! served as they are, and every other representation is made once.

use crate::filters::authentication::{RequestOrigin, TransportIdentity};
use crate::resources::encoding::negotiate::MediaFormat;
use crate::server::chain;
use crate::{ApiServer, ApiServerConfig};
use access::seal::{Keyring, OsRandom};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use axum::body::Body;
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tower::ServiceExt as _;

pub(super) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const EVENTS: &str = "/apis/events.k8s.io/v1/namespaces/default/events";
pub(super) const JSON: &str = "application/json";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const PARTIAL: &str = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
const PARTIAL_LIST: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";

pub(super) struct MeasuredServer(pub(super) ApiServer);

impl MeasuredServer {
    pub(super) async fn start() -> Self {
        Self::on(
            Store::open(StoreOptions::in_memory(), Env::system())
                .await
                .expect("a memory store opens"),
        )
        .await
    }

    pub(super) async fn on(store: Store) -> Self {
        let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
        config.keyring = Some(Arc::new(Keyring::generate(&mut OsRandom)));
        let api = ApiServer::new(config, store);
        api.bootstrap().await;

        // APIServices are created and read in the background, that of the core group last.
        while api
            .inner
            .registered
            .load()
            .services
            .iter()
            .all(|service| &*service.name != "v1.")
        {
            tokio::time::sleep(std::time::Duration::from_millis(1)).await;
        }

        Self(api)
    }

    pub(super) async fn send(&self, method: &str, path: &str, accept: &str, body: Value) -> Body {
        let body = if body.is_null() {
            Body::empty()
        } else {
            Body::from(body.to_string())
        };

        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-type", JSON).header("accept", accept);

        let client = self
            .0
            .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

        let reply = client
            .oneshot(request.body(body).expect("a request"))
            .await
            .expect("never fails");

        assert!(reply.status().is_success(), "{method} {path}: {}", reply.status());
        reply.into_body()
    }

    async fn get(&self, path: &str, accept: &str) -> Bytes {
        let body = self.send("GET", path, accept, Value::Null).await;
        body.collect().await.expect("a whole body").to_bytes()
    }

    /// The first event of a watch that starts after a revision.
    async fn frame(&self, path: &str, accept: &str, after: u64) -> Bytes {
        let path = format!("{path}?watch=true&resourceVersion={after}");
        let mut body = self.send("GET", &path, accept, Value::Null).await;

        body.frame()
            .await
            .expect("a frame")
            .expect("frames do not fail")
            .into_data()
            .expect("data")
    }

    fn decodes(&self) -> usize {
        self.0.inner.codec.decodes.load(Ordering::Relaxed)
    }

    /// Number of trees that were made of stored bytes while `done` ran.
    async fn counted<T>(&self, done: impl Future<Output = T>) -> usize {
        let before = self.decodes();
        done.await;
        self.decodes() - before
    }
}

/// Creates three objects and returns the revision before the last one.
async fn create_three(server: &MeasuredServer, path: &str, body: impl Fn(&str) -> Value) -> u64 {
    let mut before = 0;

    for name in ["a", "b", "c"] {
        before = server.0.inner.store.view().revision().0;
        drop(server.send("POST", path, JSON, body(name)).await);
    }

    before
}

#[tokio::test]
async fn stored_bytes_are_served_without_decoding() {
    let server = MeasuredServer::start().await;
    let body = |name: &str| json!({"metadata": {"name": name}, "data": {"k": "v"}});
    let before = create_three(&server, CONFIG_MAPS, body).await;
    let one = format!("{CONFIG_MAPS}/a");

    let reads = server.counted(async {
        for accept in [JSON, PARTIAL] {
            server.get(&one, accept).await;
        }

        for path in [
            CONFIG_MAPS,
            "/api/v1/configmaps",
            &format!("{CONFIG_MAPS}?limit=1"),
        ] {
            server.get(path, JSON).await;
            server.get(path, PARTIAL_LIST).await;
        }

        for accept in [JSON, PARTIAL, MediaFormat::Protobuf.media_type()] {
            server.get(&one, accept).await;
            server.frame(CONFIG_MAPS, accept, before).await;
        }
    });

    assert_eq!(reads.await, 0);
}

#[tokio::test]
async fn other_representations_are_made_once() {
    let server = MeasuredServer::start().await;

    let event = |name: &str| {
        json!({"metadata": {"name": name}, "reportingController": "x.example/y", "reportingInstance": "z",
            "action": "a", "reason": "r", "type": "Normal", "eventTime": "2026-01-01T00:00:00.000000Z"})
    };

    create_three(&server, CONFIG_MAPS, |name| json!({"metadata": {"name": name}})).await;

    create_three(
        &server,
        SECRETS,
        |name| json!({"metadata": {"name": name}, "data": {"k": "dg=="}}),
    )
    .await;

    create_three(&server, EVENTS, event).await;
    let protobuf = MediaFormat::Protobuf.media_type();

    // The number is that of objects decoded again after one of the three was changed.
    for (path, accept, anew) in [
        (CONFIG_MAPS, TABLE, 1),
        (SECRETS, TABLE, 2),
        (SECRETS, JSON, 0),
        (SECRETS, protobuf, 0),
        // The answer to the change has decoded it already.
        (EVENTS, JSON, 0),
        (EVENTS, TABLE, 1),
        (EVENTS, protobuf, 1),
    ] {
        let first = server.get(path, accept).await;

        let again = server.counted(async {
            let second = server.get(path, accept).await;

            // The ages in a Table change with time.
            assert!(accept == TABLE || first == second, "{path} as {accept}");
        });

        assert_eq!(again.await, 0, "{path} as {accept} is cached");
        let label = format!("{}-{}", accept.len(), path.len());

        patched(
            &server,
            &format!("{path}/a"),
            json!({"metadata": {"labels": {"for": label}}}),
        )
        .await;

        assert_eq!(
            server.counted(server.get(path, accept)).await,
            anew,
            "{path} as {accept} after a change"
        );
    }
}

async fn patched(server: &MeasuredServer, path: &str, patch: Value) {
    let request = Request::builder().method("PATCH").uri(path);
    let request = request.header("content-type", "application/merge-patch+json");
    let request = request.body(Body::from(patch.to_string())).expect("a request");

    let client = server
        .0
        .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

    let reply = client.oneshot(request).await.expect("never fails");
    assert!(reply.status().is_success(), "{path}: {}", reply.status());
}

#[tokio::test]
async fn watches_with_the_same_format_share_events() {
    let server = MeasuredServer::start().await;
    let body = |name: &str| json!({"metadata": {"name": name}, "data": {"k": "v"}});
    let before = create_three(&server, CONFIG_MAPS, body).await;
    let protobuf_partial = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";

    for accept in [
        JSON,
        PARTIAL,
        MediaFormat::Protobuf.media_type(),
        protobuf_partial,
    ] {
        let (one, other) = tokio::join!(
            server.frame(CONFIG_MAPS, accept, before),
            server.frame(CONFIG_MAPS, accept, before)
        );

        assert!(
            std::ptr::eq(one.as_ptr(), other.as_ptr()),
            "{accept}: one encoding for both"
        );
    }
}

#[tokio::test]
async fn a_token_is_verified_without_a_decode() {
    let server = MeasuredServer::start().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let pods = "/api/v1/namespaces/default/pods";

    drop(
        server
            .send("POST", accounts, JSON, json!({"metadata": {"name": "robot"}}))
            .await,
    );

    let pod = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "robot",
        "containers": [{"name": "c", "image": "i"}]}});

    drop(server.send("POST", pods, JSON, pod).await);
    let uid = server.get(&format!("{pods}/p"), JSON).await;
    let uid = serde_json::from_slice::<Value>(&uid).expect("JSON")["metadata"]["uid"].clone();

    let bound = json!({"spec": {"audiences": [], "boundObjectRef":
        {"kind": "Pod", "apiVersion": "v1", "name": "p", "uid": uid}}});

    let token = server
        .send("POST", &format!("{accounts}/robot/token"), JSON, bound)
        .await;

    let token = token.collect().await.expect("a whole body").to_bytes();
    let token = serde_json::from_slice::<Value>(&token).expect("JSON")["status"]["token"].clone();

    let ask = async || {
        let request = Request::get(format!("{CONFIG_MAPS}/x"));
        let header = format!("Bearer {}", token.as_str().expect("a token"));

        let request = request
            .header("authorization", header)
            .body(Body::empty())
            .expect("a request");

        let origin = RequestOrigin {
            caller: TransportIdentity::Unknown,
            peer: None,
        };

        chain::boxed(server.0.inner.clone(), origin, request)
            .await
            .expect("never fails")
            .status()
    };

    // The user is authenticated, but has no permission.
    assert_eq!(ask().await, 403);
    assert_eq!(server.counted(async { assert_eq!(ask().await, 403) }).await, 0);
    let gone = format!("{pods}/p?gracePeriodSeconds=0");
    drop(server.send("DELETE", &gone, JSON, Value::Null).await);
    assert_eq!(ask().await, 401, "the token is rejected once its pod is deleted");
}

#[tokio::test]
async fn the_permissions_of_a_node_follow_its_pods_and_read_no_others() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let server = MeasuredServer::start().await;
    let account = json!({"metadata": {"name": "app"}});

    drop(
        server
            .send(
                "POST",
                "/api/v1/namespaces/default/serviceaccounts",
                JSON,
                account,
            )
            .await,
    );

    // A pod needs the Secret of its own name.
    let create = async |name: &str, node: &str| {
        let spec = json!({
            "nodeName": node, "serviceAccountName": "app", "imagePullSecrets": [{"name": name}],
            "containers": [{"name": "c", "image": "i"}],
        });

        drop(
            server
                .send(
                    "POST",
                    PODS,
                    JSON,
                    json!({"metadata": {"name": name}, "spec": spec}),
                )
                .await,
        );
    };

    let delete = async |name: &str| {
        drop(
            server
                .send(
                    "DELETE",
                    &format!("{PODS}/{name}?gracePeriodSeconds=0"),
                    JSON,
                    Value::Null,
                )
                .await,
        );
    };

    let readable = async |node: &str| {
        let mut names = String::new();

        for name in ["a", "b", "c"] {
            let client = server.0.local(
                UserInfo::authenticated(format!("system:node:{node}").as_str(), &[groups::NODES]),
                "test",
            );

            let reply = client
                .oneshot(
                    Request::get(format!("{SECRETS}/{name}"))
                        .body(Body::empty())
                        .unwrap(),
                )
                .await;

            names.extend((reply.unwrap().status() == 404).then_some(name));
        }

        names
    };

    let decodes = || server.0.inner.codec.lean_decodes.load(Ordering::Relaxed);

    for number in 0..20 {
        create(&format!("other-{number}"), "silent").await;
    }

    create("a", "one").await;
    assert_eq!([readable("one").await, readable("two").await], ["a", ""]);
    create("b", "one").await;
    assert_eq!(readable("one").await, "ab");
    let before = decodes();
    assert!(before < 20, "{before}");
    create("c", "one").await;
    assert_eq!(decodes(), before, "a write decodes no pod");

    // Each pod has a container with the name of the last Secret.
    assert_eq!((&*readable("one").await, decodes()), ("abc", before + 1 + 1 + 3));
    delete("a").await;
    create("a", "two").await;
    assert_eq!([readable("one").await, readable("two").await], ["bc", "a"]);
    delete("b").await;
    delete("c").await;
    assert_eq!(readable("one").await, "");
    create("c", "one").await;
    assert_eq!([readable("one").await, readable("two").await], ["c", "a"]);
}
