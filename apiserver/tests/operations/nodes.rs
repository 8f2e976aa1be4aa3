//! A node is trusted with its own node only, and a token for worker nodes with no name that another host has.

use super::loopback::{must, send};
use super::{NONE, assert_says, revision, server, until};
use access::pki::{CertificateRequest, RequestKey};
use access::{UserInfo, groups};
use apiserver::signing::{HOST_KEY, SERVERS, TOKEN_GROUPS};
use apiserver::{ApiServer, LoopbackClient};
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use tower::ServiceExt as _;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const NODES: &str = "/api/v1/nodes";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SYSTEM_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const CLIENT: &str = "kube-apiserver-client-kubelet";

fn key() -> RequestKey {
    RequestKey::generate().expect("a key")
}

fn request(signer: &str, node: &str, key: &RequestKey) -> Value {
    let user = format!("system:node:{node}");

    let pem = CertificateRequest::with_key(key, &user, groups::NODES, &[])
        .expect("a request")
        .request_pem;

    let spec = json!({
        "request": STANDARD.encode(pem), "signerName": format!("kubernetes.io/{signer}"),
        "usages": ["digital signature", "client auth"],
    });

    json!({"metadata": {"generateName": "csr-"}, "spec": spec})
}

fn node(api: &ApiServer, name: &str) -> LoopbackClient {
    api.local(UserInfo::node(name), "kubelet")
}

/// Grants verbs for a resource to the group of `user`, and waits until it has them.
async fn grant(
    admin: &LoopbackClient,
    (user, group): (&LoopbackClient, &str),
    (api_group, resource): (&str, &str),
    verbs: &[&str],
) {
    let base = "/apis/rbac.authorization.k8s.io/v1";
    let name = format!("{group}-{}", verbs[0]);
    let rules = json!([{"apiGroups": [api_group], "resources": [resource], "verbs": verbs}]);

    must(
        admin,
        201,
        "POST",
        &format!("{base}/clusterroles"),
        &json!({"metadata": {"name": name}, "rules": rules}),
    )
    .await;

    let binding = json!({
        "metadata": {"name": name}, "subjects": [{"kind": "Group", "name": group}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
    });

    must(
        admin,
        201,
        "POST",
        &format!("{base}/clusterrolebindings"),
        &binding,
    )
    .await;

    let review =
        json!({"spec": {"resourceAttributes": {"group": api_group, "resource": resource, "verb": verbs[0]}}});

    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    until(async || send(user, "POST", path, &review).await.1["status"]["allowed"] == true).await;
}

#[tokio::test]
async fn a_token_obtains_no_name_that_another_host_has() {
    let (api, admin) = server().await;
    let own = key();
    let other = key();

    for (name, ready, bound) in [
        ("up", "True", true),
        ("down", "Unknown", true),
        ("kubelet-up", "True", false),
        ("kubelet-down", "Unknown", false),
    ] {
        let metadata = json!({"name": name, "annotations": bound.then(|| json!({HOST_KEY: own.id()}))});
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});

        must(
            &admin,
            201,
            "POST",
            NODES,
            &json!({"metadata": metadata, "status": status}),
        )
        .await;
    }

    let servers = json!({"metadata": {"name": SERVERS}, "data": {"1": r#"{"node": "server"}"#}});
    must(&admin, 201, "POST", SYSTEM_MAPS, &servers).await;

    let holders = TOKEN_GROUPS.map(|group| {
        api.local(
            UserInfo::authenticated("system:bootstrap:abcdef", &[group]),
            "test",
        )
    });

    let asks = async |holder, code, name: &str, key| {
        must(holder, code, "POST", REQUESTS, &request(CLIENT, name, key)).await
    };

    for (holder, group) in holders.iter().zip(TOKEN_GROUPS) {
        grant(
            &admin,
            (holder, group),
            ("certificates.k8s.io", "certificatesigningrequests"),
            &["create"],
        )
        .await;

        for name in ["KUBERNETES.default.svc", "*.default.svc", "up.", "Up", ""] {
            assert_says(
                &asks(holder, 403, name, &other).await,
                "the name of the node is invalid",
            );
        }

        assert_says(&asks(holder, 403, "server", &own).await, "which is a server");
        assert_says(&asks(holder, 403, "up", &other).await, "kubectl delete node up");

        assert_says(
            &asks(holder, 403, "kubelet-up", &other).await,
            "whose node is Ready",
        );

        assert_says(
            &asks(holder, 403, "down", &other).await,
            "has joined with another key",
        );

        for (name, key) in [
            ("new", &other),
            ("up", &own),
            ("down", &own),
            ("kubelet-down", &other),
        ] {
            asks(holder, 201, name, key).await;
        }
    }

    let holder = &holders[0];
    must(&admin, 200, "DELETE", &format!("{NODES}/down"), NONE).await;
    asks(holder, 201, "down", &other).await;
}

#[tokio::test]
async fn a_node_requests_certificates_for_its_own_name_only() {
    let (api, _) = server().await;

    for signer in [CLIENT, "kubelet-serving"] {
        must(
            &node(&api, "a"),
            201,
            "POST",
            REQUESTS,
            &request(signer, "a", &key()),
        )
        .await;

        let refused = must(
            &node(&api, "a"),
            403,
            "POST",
            REQUESTS,
            &request(signer, "b", &key()),
        )
        .await;

        assert_says(&refused, "can only create a node CSR with CN=system:node:a");
    }
}

#[tokio::test]
async fn a_node_claims_neither_the_range_nor_the_key_of_another() {
    let (api, admin) = server().await;
    let with_key = |key: &str| json!({"annotations": {"kontiki.local/wireguard-key": key}});

    let mut first =
        json!({"metadata": with_key("first"), "spec": {"podCIDRs": ["10.244.0.0/24", "fd00::/64"]}});

    first["metadata"]["name"] = "a".into();
    must(&admin, 201, "POST", NODES, &first).await;
    let second = node(&api, "b");
    let path = format!("{NODES}/b");

    let refusals = [
        (
            json!({"podCIDR": "10.244.0.128/25"}),
            "overlaps that of node \"a\"",
        ),
        (
            json!({"podCIDRs": ["10.244.1.0/24", "fd00::/80"]}),
            "overlaps that of node \"a\"",
        ),
        (json!({"podCIDR": "10.96.0.0/24"}), "overlaps that of ServiceCIDR"),
        (json!({"podCIDR": "10.244.128.0/17"}), "is larger than /24"),
    ];

    for (spec, why) in &refusals {
        assert_says(
            &must(
                &second,
                403,
                "POST",
                NODES,
                &json!({"metadata": {"name": "b"}, "spec": spec}),
            )
            .await,
            why,
        );
    }

    must(&second, 201, "POST", NODES, &json!({"metadata": {"name": "b"}})).await;

    for (spec, why) in &refusals {
        assert_says(
            &must(&second, 403, "PATCH", &path, &json!({"spec": spec})).await,
            why,
        );
    }

    for path in [path.clone(), format!("{path}/status")] {
        let refused = must(
            &second,
            403,
            "PATCH",
            &path,
            &json!({"metadata": with_key("first")}),
        )
        .await;

        assert_says(&refused, "the WireGuard key of node \"a\"");
    }

    let own = json!({"metadata": with_key("second"), "spec": {"podCIDR": "10.244.1.0/24"}});
    must(&second, 200, "PATCH", &path, &own).await;

    must(
        &second,
        200,
        "PATCH",
        &path,
        &json!({"metadata": {"labels": {"a": "b"}}}),
    )
    .await;
}

#[tokio::test]
async fn a_node_sees_only_the_network_facts_of_the_pods_of_others() {
    let (api, admin) = server().await;
    let reader = node(&api, "a");
    grant(&admin, (&reader, groups::NODES), ("", "pods"), &["list", "watch"]).await;
    let account = json!({"metadata": {"name": "default"}});

    let before = revision(
        &must(
            &admin,
            201,
            "POST",
            "/api/v1/namespaces/default/serviceaccounts",
            &account,
        )
        .await,
    );

    for (name, node) in [("foreign", "b"), ("unbound", ""), ("own", "a")] {
        let secret = format!("secret-of-{name}");

        let container = json!({
            "name": "c", "image": secret, "env": [{"name": "A", "value": secret}],
            "ports": [{"name": "web", "containerPort": 80}],
        });

        let metadata = json!({"name": name, "labels": {"app": name}, "annotations": {"note": secret}});

        must(
            &admin,
            201,
            "POST",
            PODS,
            &json!({"metadata": metadata, "spec": {"nodeName": node, "containers": [container]}}),
        )
        .await;
    }

    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";

    let metadata = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io,\
                    application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";

    let watch = format!("watch=true&resourceVersion={before}");
    let (one, many) = metadata.split_once(',').expect("two types");
    let mut reads = vec![(&*watch, one), ("", many)];

    for accept in ["application/json", "application/vnd.kubernetes.protobuf", table] {
        reads.extend([
            ("includeObject=Object", accept),
            ("watch=true", accept),
            (&watch, accept),
        ]);
    }

    for (query, accept) in reads {
        // The administrator reads first and last, so that a shared cache would give one of them the wrong form.
        for (client, is_whole) in [(&admin, true), (&reader, false), (&admin, true)] {
            let text = read_pods(client, query, accept).await;
            let shown = ["foreign", "unbound"].map(|name| text.contains(&format!("secret-of-{name}")));
            assert_eq!(shown, [is_whole; 2], "{query} {accept}: {text}");
        }
    }

    let facts = &must(&reader, 200, "GET", "/api/v1/pods", NONE).await["items"][0];
    assert_eq!(facts["metadata"]["labels"], json!({"app": "foreign"}));
    assert_eq!(facts["spec"]["containers"][0]["ports"][0]["name"], "web");

    assert_eq!(
        (&facts["spec"]["nodeName"], revision(facts) > before),
        (&json!("b"), true)
    );

    grant(&admin, (&reader, groups::NODES), ("", "pods"), &["get"]).await;

    assert!(
        read_pods(&reader, "", "application/json")
            .await
            .contains("secret-of-foreign")
    );
}

/// Reads a list or a watch until it has shown all pods, and that of the node `a` whole.
async fn read_pods(client: &LoopbackClient, query: &str, accept: &str) -> String {
    let request = http::Request::get(format!("{PODS}?{query}"))
        .header("accept", accept)
        .body(Body::empty());

    let reply = client
        .clone()
        .oneshot(request.expect("a request"))
        .await
        .expect("never fails");

    let mut body = reply.into_body();
    let mut text = String::new();

    while !["foreign", "unbound", "secret-of-own"]
        .iter()
        .all(|part| text.contains(part))
    {
        let frame = body
            .frame()
            .await
            .unwrap_or_else(|| panic!("{query} {accept}: {text}"));

        text += &String::from_utf8_lossy(frame.expect("a frame").data_ref().expect("data"));
    }

    text
}
