//! Tests of the asynchronous phases under conflicts: a reviewer is asked again only about an object that has changed.

mod collection;
mod plugins;
mod records;

use super::AdmissionOperation;
use crate::remote::EndpointResolver;
use crate::resources::status::ApiResult;
use crate::server::chain;
use crate::state::ApiServerState;
use crate::state::reviewers::{AdmissionReviewer, ReinvocationContext, ReviewedWrite, WriteTarget};
use crate::{ApiServer, ApiServerConfig};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use axum::body::Body;
use futures::future::BoxFuture;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::json;
use raft_store::{Env, Store, StoreOptions};
use schema::Tree;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tower::ServiceExt as _;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/pots.example.com";

/// The user whose writes are reviewed.
const WRITER: &str = "writer";

/// Counts how often it is expected about the writer's objects. The first time it is expected to accept one, it patches the object at
/// `disturbs` before it answers, as another client might. It deletes a definition instead.
struct CountingReviewer {
    disturbs: &'static str,
    server: OnceLock<ApiServer>,
    mutated: AtomicUsize,
    validated: AtomicUsize,
}

impl AdmissionReviewer for CountingReviewer {
    fn mutates(&self, _: &WriteTarget<'_>) -> bool {
        true
    }

    fn validates(&self, _: &WriteTarget<'_>) -> bool {
        true
    }

    fn mutate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        mut object: Tree,
        _: Option<&'a Tree>,
        _: &'a mut ReinvocationContext,
    ) -> BoxFuture<'a, ApiResult<Tree>> {
        Box::pin(async move {
            if write.user.name == WRITER {
                self.mutated.fetch_add(1, Ordering::Relaxed);

                if !object.is_null() {
                    object["metadata"]["labels"]["reviewed"] = json!("yes");
                }
            }

            Ok(object)
        })
    }

    fn validate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        object: &'a Tree,
        _: Option<&'a Tree>,
    ) -> BoxFuture<'a, ApiResult<()>> {
        Box::pin(async move {
            if write.user.name != WRITER {
                return Ok(());
            }

            if write.target.operation != AdmissionOperation::Delete {
                assert_eq!(
                    object["metadata"]["labels"]["reviewed"], "yes",
                    "it sees what was changed"
                );
            }

            if self.validated.fetch_add(1, Ordering::Relaxed) == 0 {
                let server = self.server.get().expect("set before the first write");

                let (method, body) = match self.disturbs {
                    DEFINITION => ("DELETE", Tree::Null),
                    _ => (
                        "PATCH",
                        json!({"metadata": {"annotations": {"disturbed": "yes"}}}),
                    ),
                };

                assert_eq!(ask(server, "other", method, self.disturbs, body).await.0, 200);
            }

            Ok(())
        })
    }
}

async fn ask(server: &ApiServer, user: &str, method: &str, path: &str, body: Tree) -> (u16, Tree) {
    ask_as(
        server,
        UserInfo::authenticated(user, &[groups::MASTERS]),
        method,
        path,
        body,
    )
    .await
}

async fn ask_as(server: &ApiServer, user: UserInfo, method: &str, path: &str, body: Tree) -> (u16, Tree) {
    let media = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };

    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", media);

    let body = if body.is_null() {
        Body::empty()
    } else {
        Body::from(body.to_string())
    };

    let request = request.body(body).expect("a request");
    let client = server.local(user, "test");
    let reply = client.oneshot(request).await.expect("never fails");
    let code = reply.status().as_u16();

    let bytes = reply
        .into_body()
        .collect()
        .await
        .expect("a whole body")
        .to_bytes();

    (code, serde_json::from_slice(&bytes).unwrap_or_default())
}

/// A server with one reviewer, a ConfigMap `old` and a counted quota `q` for ConfigMaps.
async fn start(disturbs: &'static str) -> (ApiServer, Arc<CountingReviewer>) {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let reviewer = Arc::new(CountingReviewer {
        disturbs,
        server: OnceLock::new(),
        mutated: AtomicUsize::new(0),
        validated: AtomicUsize::new(0),
    });

    let mut state = ApiServerState::new(
        ApiServerConfig::new(ServiceAccountSigner::generate()),
        store,
        Env::system(),
        chain::boxed,
    );

    state.reviewers.push(reviewer.clone());

    let server = ApiServer {
        inner: Arc::new(state),
        epoch: None,
    };

    server.bootstrap().await;
    assert!(reviewer.server.set(server.clone()).is_ok());
    let old = json!({"metadata": {"name": "old"}});
    assert_eq!(ask(&server, "other", "POST", MAPS, old).await.0, 201);
    let hard = json!({"count/configmaps": "9"});
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": hard}});
    assert_eq!(ask(&server, "other", "POST", QUOTAS, quota).await.0, 201);
    let status = json!({"status": {"hard": hard, "used": {"count/configmaps": "1"}}});

    assert_eq!(
        ask(&server, "other", "PATCH", &format!("{QUOTAS}/q/status"), status)
            .await
            .0,
        200
    );

    (server, reviewer)
}

async fn check(disturbs: &'static str, write: (&str, &str, Tree), code: u16, expected: (usize, usize)) {
    let (server, reviewer) = start(disturbs).await;
    let (method, path, body) = write;
    let (got, answer) = ask(&server, WRITER, method, path, body).await;
    assert_eq!(got, code, "{answer}");

    let counts = (
        reviewer.mutated.load(Ordering::Relaxed),
        reviewer.validated.load(Ordering::Relaxed),
    );

    assert_eq!(counts, expected, "{method} {path} while {disturbs} changes");
    let (_, disturbed) = ask(&server, "other", "GET", disturbs, Tree::Null).await;
    assert!(method == "DELETE" || disturbed["metadata"]["annotations"]["disturbed"] == "yes");
}

const OLD: &str = "/api/v1/namespaces/default/configmaps/old";
const QUOTA: &str = "/api/v1/namespaces/default/resourcequotas/q";

#[tokio::test]
async fn a_conflict_elsewhere_does_not_ask_again() {
    let new = json!({"metadata": {"generateName": "new-"}});
    check(QUOTA, ("POST", MAPS, new), 201, (1, 1)).await;
}

#[tokio::test]
async fn a_changed_object_is_reviewed_again() {
    let patch = json!({"data": {"k": "v"}});
    check(OLD, ("PATCH", OLD, patch), 200, (2, 2)).await;
    check(OLD, ("DELETE", OLD, Tree::Null), 200, (2, 2)).await;
}

#[tokio::test]
async fn no_object_is_created_after_its_definition_was_deleted_during_admission() {
    let (server, _) = start(DEFINITION).await;

    let definition = json!({"metadata": {"name": "pots.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "pots", "kind": "Pot"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});

    let (definitions, _) = DEFINITION.rsplit_once('/').expect("a path");

    assert_eq!(
        ask(&server, "other", "POST", definitions, definition).await.0,
        201
    );

    let pots = "/apis/example.com/v1/pots";

    while ask(&server, "other", "GET", pots, Tree::Null).await.0 != 200 {
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }

    let pot = json!({"apiVersion": "example.com/v1", "kind": "Pot", "metadata": {"name": "p"}});
    let (code, answer) = ask(&server, WRITER, "POST", pots, pot).await;

    // The definition is being deleted, or is gone already.
    assert!(matches!(code, 403 | 404), "{answer}");
    assert_eq!(server.inner.store.view().count("pots.example.com", None), 0);
}

/// Only resolves the address: nothing connects to it.
#[tokio::test]
async fn a_service_is_resolved_through_its_slices_or_else_its_endpoints() {
    let (server, _) = start(OLD).await;

    let create = async |path: &str, body: Tree| {
        let (code, answer) = ask(&server, "other", "POST", path, body).await;
        assert_eq!(code, 201, "{answer}");
    };

    let state = &server.inner;
    let catalog = server.inner.catalog();

    let services = EndpointResolver {
        store: &state.store,
        codec: &state.codec,
        catalog: &catalog,
        env: &state.env,
        slices: &state.slices,
        reach: state.reach(),
    };

    let host = || {
        services
            .address("default", "s", 443)
            .map(|(host, port)| format!("{host} {port}"))
            .unwrap_or_else(|why| why)
    };

    create(
        "/api/v1/namespaces/default/services",
        json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 443}]}}),
    )
    .await;

    assert_eq!(host(), "no endpoints available for service \"s\"");

    assert_eq!(
        services.address("default", "s", 80),
        Err("no service port 80 found for service \"s\"".to_owned())
    );

    let subsets = json!([{"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 1}]}]);

    create(
        "/api/v1/namespaces/default/endpoints",
        json!({"metadata": {"name": "s"}, "subsets": subsets}),
    )
    .await;

    for (service, family, address, expected) in [
        ("other", "IPv4", "192.0.2.2", "192.0.2.1 1"),
        ("s", "IPv6", "2001:db8::1", "2001:db8::1 2"),
        ("s", "IPv4", "192.0.2.3", "192.0.2.3 2"),
    ] {
        let slice = json!({"metadata": {"generateName": "s-", "labels": {"kubernetes.io/service-name": service}},
            "addressType": family, "ports": [{"port": 2}], "endpoints": [{"addresses": [address]}]});

        create(
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
            slice,
        )
        .await;

        assert_eq!(host(), expected);
    }

    // The index follows a slice that moves to another Service, and deletions.
    let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
    let view = state.store.view();

    let moved = format!(
        "{slices}/{}",
        state.slices.of(&view, "default", "other")[0].object.key.name
    );

    let counts = || ["s", "other"].map(|name| state.slices.of(&state.store.view(), "default", name).len());
    assert_eq!(counts(), [2, 1]);
    let label = json!({"metadata": {"labels": {"kubernetes.io/service-name": "s"}}});
    assert_eq!(ask(&server, "other", "PATCH", &moved, label).await.0, 200);
    assert_eq!(counts(), [3, 0]);
    assert_eq!(ask(&server, "other", "DELETE", &moved, Tree::Null).await.0, 200);
    assert_eq!(counts(), [2, 0]);
}

/// A webhook with one replica failed while its pod was terminating. Only resolves the addresses: nothing connects to them.
#[tokio::test]
async fn terminating_endpoints_serve_while_no_other_is_ready() {
    let (server, _) = start(OLD).await;
    let state = &server.inner;
    let catalog = server.inner.catalog();

    let services = EndpointResolver {
        store: &state.store,
        codec: &state.codec,
        catalog: &catalog,
        env: &state.env,
        slices: &state.slices,
        reach: state.reach(),
    };

    let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 443}]}});

    assert_eq!(
        ask(
            &server,
            "other",
            "POST",
            "/api/v1/namespaces/default/services",
            service
        )
        .await
        .0,
        201
    );

    // Each row adds an endpoint with this port, and expects the ports of those that are used.
    for (port, [ready, serving, terminating], expected) in [
        (1, [false, false, false], vec![]),
        (2, [false, false, true], vec![]),
        (3, [false, true, true], vec![3]),
        (4, [true, true, false], vec![4]),
        (5, [true, true, false], vec![4, 5]),
    ] {
        let conditions = json!({"ready": ready, "serving": serving, "terminating": terminating});

        let slice = json!({"metadata": {"generateName": "s-", "labels": {"kubernetes.io/service-name": "s"}}, "addressType": "IPv4",
            "ports": [{"port": port}], "endpoints": [{"addresses": ["192.0.2.1"], "conditions": conditions}]});

        let slices = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
        assert_eq!(ask(&server, "other", "POST", slices, slice).await.0, 201);
        let addresses = services.addresses("default", "s", 443).unwrap_or_default();
        let mut ports: Vec<u16> = addresses.into_iter().map(|(_, port)| port).collect();
        ports.sort_unstable();
        assert_eq!(ports, expected, "{port}");
    }
}
