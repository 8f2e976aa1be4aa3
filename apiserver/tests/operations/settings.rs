//! The settings of the cluster for node ports, tokens and Pod Security.

use super::loopback::{must, send};
use super::{NONE, assert_says, server, until};
use access::UserInfo;
use access::tokens::{DEFAULT_ISSUER, ServiceAccountSigner};
use apiserver::{ApiServer, ApiServerConfig, EmbeddingProgram, LoopbackClient};
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::BoxFuture;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::sync::Arc;

const SERVICES: &str = "/api/v1/namespaces/default/services";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";

async fn set(api: &ApiServer, name: &str, value: &str) {
    assert_eq!(
        api.change_settings(&json!({name: value})).await,
        Ok(true),
        "{name}={value}"
    );
}

fn service(name: &str, node_port: u16) -> Value {
    json!({"metadata": {"name": name}, "spec": {"type": "NodePort", "ports": [{"port": 8080, "nodePort": node_port}]}})
}

#[tokio::test]
async fn services_get_ports_of_the_range_and_keep_earlier_ones() {
    let (api, admin) = server().await;
    must(&admin, 201, "POST", SERVICES, &service("old", 30_080)).await;
    set(&api, "service-node-port-range", "10250-10251").await;
    let refused = must(&admin, 422, "POST", SERVICES, &service("new", 30_081)).await;
    assert_says(&refused, "The range of valid ports is 10250-10251");
    let refused = must(&admin, 422, "POST", SERVICES, &service("new", 10_250)).await;
    assert_says(&refused, "the nodes need this port themselves");
    let created = must(&admin, 201, "POST", SERVICES, &service("new", 0)).await;
    assert_eq!(created["spec"]["ports"][0]["nodePort"], 10_251);

    assert_says(
        &must(&admin, 500, "POST", SERVICES, &service("third", 0)).await,
        "range is full",
    );

    let old = format!("{SERVICES}/old");

    let changed = must(
        &admin,
        200,
        "PATCH",
        &old,
        &json!({"spec": {"type": "LoadBalancer"}}),
    )
    .await;

    assert_eq!(changed["spec"]["ports"][0]["nodePort"], 30_080);
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1", "ipMode": "Proxy"}]}}});
    must(&admin, 200, "PATCH", &format!("{old}/status"), &status).await;

    let why = api
        .change_settings(&json!({"service-node-port-range": "8000-9000"}))
        .await
        .unwrap_err();

    assert!(
        why.contains("the load balancer default/old has port 8080"),
        "{why}"
    );
}

#[tokio::test]
async fn tokens_of_an_earlier_issuer_are_valid_while_it_is_listed() {
    let (api, admin) = server().await;
    must(&admin, 201, "POST", ACCOUNTS, &json!({"metadata": {"name": "a"}})).await;

    let issue = async || {
        must(
            &admin,
            201,
            "POST",
            &format!("{ACCOUNTS}/a/token"),
            &json!({"spec": {}}),
        )
        .await
    };

    let is_valid = async |issued: &Value| {
        let review = json!({"spec": {"token": issued["status"]["token"]}});
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        must(&admin, 201, "POST", path, &review).await["status"]["authenticated"] == true
    };

    let old = issue().await;

    set(
        &api,
        "service-account-issuer",
        &format!("https://id.example,{DEFAULT_ISSUER}"),
    )
    .await;

    set(&api, "service-account-jwks-uri", "https://id.example/keys").await;
    let new = issue().await;

    assert_eq!(
        new["spec"]["audiences"],
        json!(["https://id.example", DEFAULT_ISSUER])
    );

    assert_eq!((is_valid(&old).await, is_valid(&new).await), (true, true));
    let document = must(&admin, 200, "GET", "/.well-known/openid-configuration", NONE).await;
    assert_eq!(document["issuer"], "https://id.example");
    assert_eq!(document["jwks_uri"], "https://id.example/keys");

    set(&api, "api-audiences", DEFAULT_ISSUER).await;
    assert_eq!((is_valid(&old).await, is_valid(&new).await), (true, true));
    set(&api, "service-account-issuer", "https://id.example").await;
    assert_eq!((is_valid(&old).await, is_valid(&new).await), (false, true));
    set(&api, "api-audiences", "api").await;
    let last = issue().await;
    assert_eq!(last["spec"]["audiences"], json!(["api"]));
    assert_eq!((is_valid(&new).await, is_valid(&last).await), (false, true));
}

#[tokio::test]
async fn only_the_tokens_of_pods_for_the_default_issuer_are_signed_with_ecdsa() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();
    let api = ApiServer::new(
        ApiServerConfig::new(ServiceAccountSigner::generate()),
        store.clone(),
    );
    api.bootstrap().await;
    let admin = api.local(UserInfo::authenticated("admin", &["system:masters"]), "test");

    let spec = json!({"serviceAccountName": "a", "containers": [{"name": "c", "image": "i"}]});
    let pod = json!({"metadata": {"name": "p"}, "spec": spec});
    must(&admin, 201, "POST", ACCOUNTS, &json!({"metadata": {"name": "a"}})).await;
    must(&admin, 201, "POST", "/api/v1/namespaces/default/pods", &pod).await;

    let issue = async |spec: Value| {
        let issued = must(
            &admin,
            201,
            "POST",
            &format!("{ACCOUNTS}/a/token"),
            &json!({"spec": spec}),
        )
        .await;
        issued["status"]["token"].as_str().unwrap().to_owned()
    };

    let pod = json!({"apiVersion": "v1", "kind": "Pod", "name": "p"});
    let of_pod =
        async |audiences: &[&str]| issue(json!({"boundObjectRef": pod, "audiences": audiences})).await;
    let keys = async || must(&admin, 200, "GET", "/openid/v1/jwks", NONE).await;
    let rsa_keys = keys().await;

    assert_eq!(algorithm(&of_pod(&[]).await), "RS256", "nothing is stored yet");

    let commit = async {
        until(async || {
            api.stored_settings()
                .await
                .is_some_and(|stored| stored.is_object())
        })
        .await;
        store.raise_feature_level().await.unwrap();
    };

    tokio::join!(api.keep_earlier_defaults(), commit);
    set(&api, "history-age", "1d").await;

    assert_eq!(
        api.stored_settings().await,
        Some(json!({"ecdsa-tokens": "false", "extend-token-expiration": "true", "history-age": "1d"}))
    );

    assert_eq!(
        algorithm(&of_pod(&[]).await),
        "RS256",
        "a commit changes no token"
    );

    let unset = api.change_settings(&json!({"ecdsa-tokens": null})).await;
    assert_eq!(unset, Ok(true));
    let token = of_pod(&[]).await;
    assert_eq!(algorithm(&token), "ES256");
    assert_eq!(algorithm(&of_pod(&["vault"]).await), "RS256");
    assert_eq!(algorithm(&of_pod(&[DEFAULT_ISSUER, "vault"]).await), "RS256");
    assert_eq!(algorithm(&issue(json!({})).await), "RS256");

    let document = must(&admin, 200, "GET", "/.well-known/openid-configuration", NONE).await;
    assert_eq!(
        document["id_token_signing_alg_values_supported"],
        json!(["ES256", "RS256"])
    );
    let both = keys().await;
    assert_eq!(both["keys"][0], rsa_keys["keys"][0]);
    assert_signed_by(&token, &both["keys"][1]);

    set(
        &api,
        "service-account-issuer",
        &format!("https://id.example,{DEFAULT_ISSUER}"),
    )
    .await;
    assert_eq!(algorithm(&of_pod(&[DEFAULT_ISSUER]).await), "RS256");
    assert_eq!(keys().await, rsa_keys);

    set(&api, "ecdsa-tokens", "false").await;
    let review = json!({"spec": {"token": token}});
    let review = must(
        &admin,
        201,
        "POST",
        "/apis/authentication.k8s.io/v1/tokenreviews",
        &review,
    )
    .await;
    assert_eq!(
        review["status"]["authenticated"], true,
        "running pods keep their tokens"
    );
}

fn header(token: &str) -> Value {
    let (header, _) = token.split_once('.').expect("a token");
    serde_json::from_slice(&decoded(header)).expect("JSON")
}

fn decoded(text: &str) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(text).expect("base64url")
}

fn algorithm(token: &str) -> Value {
    header(token)["alg"].clone()
}

/// Verifies a token as another system does, with nothing but the published key.
fn assert_signed_by(token: &str, key: &Value) {
    let coordinate = |name: &str| decoded(key[name].as_str().expect("a coordinate"));
    let point = [vec![4], coordinate("x"), coordinate("y")].concat();
    let (signed, signature) = token.rsplit_once('.').expect("a token");

    assert_eq!(header(token)["kid"], key["kid"]);
    assert_eq!(
        [&key["kty"], &key["crv"], &key["alg"]],
        [&json!("EC"), &json!("P-256"), &json!("ES256")]
    );

    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
        .verify(signed.as_bytes(), &decoded(signature))
        .expect("a valid signature");
}

#[tokio::test]
async fn pod_security_has_defaults_and_exemptions() {
    let (api, admin) = server().await;
    let folder = tempfile::tempdir().unwrap();

    let files = [
        (
            "admission.yaml",
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{name: PodSecurity, path: pods.yaml}]",
        ),
        (
            "pods.yaml",
            "apiVersion: pod-security.admission.config.k8s.io/v1\nkind: PodSecurityConfiguration
defaults: {enforce: baseline}\nexemptions: {namespaces: [exempt], usernames: [root], runtimeClasses: [vm]}",
        ),
        (
            "other.yaml",
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AdmissionConfiguration\nplugins: [{name: EventRateLimit}]",
        ),
    ];

    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }

    let why = apiserver::read_admission(&folder.path().join("other.yaml"))
        .unwrap_err()
        .to_string();

    assert!(
        why.contains("the plugin \"EventRateLimit\" cannot be configured"),
        "{why}"
    );

    set(
        &api,
        "pod-security",
        &apiserver::read_admission(&folder.path().join("admission.yaml"))
            .unwrap()
            .settings["pod-security"],
    )
    .await;

    let open = json!({"pod-security.kubernetes.io/enforce": "privileged"});

    for (name, labels) in [("plain", json!({})), ("exempt", json!({})), ("open", open)] {
        must(
            &admin,
            201,
            "POST",
            "/api/v1/namespaces",
            &json!({"metadata": {"name": name, "labels": labels}}),
        )
        .await;

        let account = json!({"metadata": {"name": "default"}});

        must(
            &admin,
            201,
            "POST",
            &format!("/api/v1/namespaces/{name}/serviceaccounts"),
            &account,
        )
        .await;
    }

    let class = json!({"metadata": {"name": "vm"}, "handler": "vm"});
    must(&admin, 201, "POST", "/apis/node.k8s.io/v1/runtimeclasses", &class).await;

    let root = api.local(
        UserInfo::authenticated("root", &[access::groups::MASTERS]),
        "test",
    );

    for (client, namespace, class, expected) in [
        (&admin, "plain", None, 403),
        (&admin, "open", None, 201),
        (&admin, "exempt", None, 201),
        (&admin, "plain", Some("vm"), 201),
        (&root, "plain", None, 201),
    ] {
        let spec =
            json!({"hostPID": true, "runtimeClassName": class, "containers": [{"name": "c", "image": "i"}]});

        let path = format!("/api/v1/namespaces/{namespace}/pods");
        let pod = json!({"metadata": {"generateName": "p"}, "spec": spec});
        let (code, answer) = send(client, "POST", &path, &pod).await;
        assert_eq!(code, expected, "{namespace} {class:?}: {answer}");

        if code == 403 {
            assert_says(&answer, "violates PodSecurity \"baseline:latest\"");
        }
    }
}

struct Member;

impl EmbeddingProgram for Member {
    fn status(&self, _: LoopbackClient) -> BoxFuture<'_, Value> {
        Box::pin(async { Value::Null })
    }

    fn namespace_status(&self, _: LoopbackClient, _: apiserver::NamespaceReader) -> BoxFuture<'_, Value> {
        Box::pin(async { Value::Null })
    }

    fn metrics(&self, _: &mut values::metrics::Scrape) {}
}

#[tokio::test]
async fn only_the_new_defaults_wait_for_the_commit() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();

    let api = ApiServer::new(
        ApiServerConfig {
            host: Some(Arc::new(Member)),
            ..ApiServerConfig::new(ServiceAccountSigner::generate())
        },
        store.clone(),
    );

    store.reach_minimum_level().await.unwrap();
    api.bootstrap().await;
    set(&api, "history-age", "1d").await;
    set(&api, "extend-token-expiration", "true").await;
    set(&api, "pod-security", "defaults: {enforce: baseline}").await;
    set(&api, "volume-backup-interval", "never").await;

    // The keys of removed settings are accepted, and keep no other setting from changing.
    for name in [
        "bind-node-names",
        "ingress-annotations",
        "ingress-shared-hosts",
        "sized-volumes",
    ] {
        set(&api, name, "false").await;
    }

    let wanted = [
        json!({"extend-token-expiration": null}),
        json!({"memory-limit": "auto"}),
    ];

    for setting in &wanted {
        let why = api.change_settings(setting).await.unwrap_err();
        assert!(why.contains("first run `kontiki upgrade commit`"), "{why}");
    }

    store.raise_feature_level().await.unwrap();

    for setting in &wanted {
        assert_eq!(api.change_settings(setting).await, Ok(true));
    }
}

#[tokio::test]
async fn an_agent_from_before_the_previous_release_is_refused() {
    let (api, admin) = server().await;
    let agent = api.local(
        UserInfo::authenticated("system:node:n", &["system:nodes"]),
        "kubelet",
    );
    let outdated = "v1.36.1+kontiki.0.4.0";
    let node = |version: &str| json!({"metadata": {"name": "n"}, "status": {"nodeInfo": {"kubeletVersion": version}}});

    let refusal = must(&agent, 403, "POST", "/api/v1/nodes", &node(outdated)).await;
    assert_says(&refusal, "no release before 0.5.0 can run beside these servers");

    // As in the data of an older cluster, or in its backup.
    let stored = must(&admin, 201, "POST", "/api/v1/nodes", &node(outdated)).await;
    let refusal = must(&agent, 403, "PUT", "/api/v1/nodes/n/status", &stored).await;
    assert_says(&refusal, "its agent runs v1.36.1+kontiki.0.4.0");

    let mut upgraded = must(&agent, 200, "PUT", "/api/v1/nodes/n", &stored).await;
    upgraded["status"]["nodeInfo"]["kubeletVersion"] = json!("v1.36.1+kontiki.0.5.0");
    must(&agent, 200, "PUT", "/api/v1/nodes/n/status", &upgraded).await;
}
