//! Who may request, sign and vouch for the certificates of pods.

use super::loopback::{must, send};
use super::{NONE, assert_says, server, until};
use access::UserInfo;
use apiserver::{ApiServer, LoopbackClient};
use base64::Engine as _;
use jiff::Timestamp;
use json_tree::{Value, json};
use kinds::tree::set;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use std::time::Duration;

const CORE: &str = "/api/v1/namespaces/default";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/namespaces/default/podcertificaterequests";
const BUNDLES: &str = "/apis/certificates.k8s.io/v1/clustertrustbundles";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

pub(super) async fn with_preview() -> (ApiServer, LoopbackClient) {
    let (api, admin) = server().await;
    must(&admin, 404, "GET", BUNDLES, NONE).await;
    let settings = json!({"metadata": {"name": "kontiki-settings"}, "data": {"preview": "1.37"}});

    must(
        &admin,
        201,
        "POST",
        "/api/v1/namespaces/kube-system/configmaps",
        &settings,
    )
    .await;

    let account = api.local(UserInfo::service_account("default", "default", ""), "test");
    until(async || send(&account, "GET", BUNDLES, NONE).await.0 == 200).await;
    (api, admin)
}

/// A client who may write both kinds, and use one signer.
async fn signer(api: &ApiServer, admin: &LoopbackClient, name: &str) -> LoopbackClient {
    let groups = ["certificates.k8s.io"];
    let resources = ["clustertrustbundles", "podcertificaterequests/status"];

    let rules = json!([
        {"apiGroups": groups, "resources": resources, "verbs": ["*"]},
        {"apiGroups": groups, "resources": ["signers"], "resourceNames": [format!("example.com/{name}")], "verbs": ["sign", "attest"]},
    ]);

    must(
        admin,
        201,
        "POST",
        &format!("{RBAC}/clusterroles"),
        &json!({"metadata": {"name": name}, "rules": rules}),
    )
    .await;

    let binding = json!({"metadata": {"name": name}, "subjects": [{"kind": "User", "name": name}], "roleRef": {"kind": "ClusterRole", "name": name}});

    must(
        admin,
        201,
        "POST",
        &format!("{RBAC}/clusterrolebindings"),
        &binding,
    )
    .await;

    let user = api.local(UserInfo::authenticated(name, &[]), "test");
    until(async || send(&user, "GET", BUNDLES, NONE).await.0 == 200).await;
    user
}

/// Creates a node, an account and a pod of this name, and returns the request that the node would send.
async fn request_of(admin: &LoopbackClient, name: &str, key: &KeyPair) -> Value {
    let create = async |path: &str, spec: Value| {
        must(
            admin,
            201,
            "POST",
            path,
            &json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await["metadata"]["uid"]
            .clone()
    };

    let source = json!({"podCertificate": {"signerName": "example.com/right", "keyType": "ECDSAP256", "keyPath": "k"}});

    let pod = json!({
        "nodeName": name, "serviceAccountName": name, "containers": [{"name": "c", "image": "i"}],
        "volumes": [{"name": "v", "projected": {"sources": [source]}}],
    });

    let node = create("/api/v1/nodes", json!({})).await;
    let account = create(&format!("{CORE}/serviceaccounts"), Value::Null).await;
    let pod = create(&format!("{CORE}/pods"), pod).await;

    let stub = CertificateParams::default()
        .serialize_request(key)
        .expect("a request");

    json!({"metadata": {"name": name}, "spec": {
        "signerName": "example.com/right", "nodeName": name, "nodeUID": node, "podName": name, "podUID": pod,
        "serviceAccountName": name, "serviceAccountUID": account,
        "stubPKCS10Request": base64::engine::general_purpose::STANDARD.encode(stub.der()),
    }})
}

/// The status with a certificate. The times are minutes from now.
pub(super) fn issued(key: &KeyPair, [start, refresh, end]: [i64; 3]) -> Value {
    let now = Timestamp::now().as_second();

    let date = |minutes: i64| {
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs((now + 60 * minutes).unsigned_abs())
    };

    let text = |minutes: i64| {
        Timestamp::from_second(now + 60 * minutes)
            .expect("a time")
            .to_string()
    };

    let mut params = CertificateParams::default();
    params.not_before = date(start);
    params.not_after = date(end);

    json!({"status": {
        "conditions": [{"type": "Issued", "status": "True", "reason": "Issued", "message": "", "lastTransitionTime": text(0)}],
        "certificateChain": params.self_signed(key).expect("a certificate").pem(),
        "notBefore": text(start), "beginRefreshAt": text(refresh), "notAfter": text(end),
    }})
}

#[tokio::test]
async fn a_node_requests_and_reads_only_the_certificates_that_its_pods_mount() {
    let (api, admin) = with_preview().await;
    let key = KeyPair::generate().unwrap();
    let own = request_of(&admin, "east", &key).await;
    let foreign = request_of(&admin, "west", &key).await;

    let node = api.local(
        UserInfo::authenticated("system:node:east", &["system:nodes"]),
        "test",
    );

    for (fields, why) in [
        (&["nodeName", "nodeUID"][..], "not the requesting node"),
        (&["nodeUID"], "spec.nodeUID"),
        (
            &["podName", "podUID", "serviceAccountName", "serviceAccountUID"],
            "does not run on the node",
        ),
        (&["podUID"], "spec.podUID"),
        (
            &["serviceAccountName", "serviceAccountUID"],
            "another service account",
        ),
        (&["serviceAccountUID"], "spec.serviceAccountUID"),
    ] {
        let mut request = own.clone();

        fields
            .iter()
            .for_each(|field| request["spec"][*field] = foreign["spec"][*field].clone());

        assert_says(&must(&node, 403, "POST", REQUESTS, &request).await, why);
    }

    let mut request = own.clone();
    set(&mut request, "spec.signerName", "example.com/wrong");

    assert_says(
        &must(&node, 403, "POST", REQUESTS, &request).await,
        "no volume with a certificate",
    );

    must(&node, 201, "POST", REQUESTS, &own).await;
    must(&admin, 201, "POST", REQUESTS, &foreign).await;
    let of = |name: &str| format!("?fieldSelector=spec.nodeName%3D{name}");

    for (end, code) in [
        ("/east", 200),
        ("/west", 403),
        ("", 403),
        (&of("east"), 200),
        (&of("west"), 403),
    ] {
        must(&node, code, "GET", &format!("{REQUESTS}{end}"), NONE).await;
    }

    must(
        &node,
        403,
        "PATCH",
        &format!("{REQUESTS}/east/status"),
        &issued(&key, [0, 30, 60]),
    )
    .await;
}

#[tokio::test]
async fn only_the_signer_answers_and_only_once_with_a_certificate_that_fits() {
    let (api, admin) = with_preview().await;
    let key = KeyPair::generate().unwrap();
    let right = signer(&api, &admin, "right").await;
    let wrong = signer(&api, &admin, "wrong").await;

    must(
        &admin,
        201,
        "POST",
        REQUESTS,
        &request_of(&admin, "east", &key).await,
    )
    .await;

    let status = format!("{REQUESTS}/east/status");

    for (user, answer, why) in [
        (&wrong, issued(&key, [0, 30, 60]), "is not permitted to"),
        (
            &right,
            issued(&KeyPair::generate().unwrap(), [0, 30, 60]),
            "not issued to the requested public key",
        ),
        (&right, issued(&key, [-6, 30, 60]), "within 5 minutes"),
        (&right, issued(&key, [0, 30, 59]), ">= 1 hour"),
        (
            &right,
            issued(&key, [0, 30, 1441]),
            "<= spec.maxExpirationSeconds (86400)",
        ),
        (&right, issued(&key, [0, 9, 60]), "after status.notBefore"),
        (&right, issued(&key, [0, 51, 60]), "before status.notAfter"),
    ] {
        assert_says(&must(user, 422, "PATCH", &status, &answer).await, why);
    }

    let stable = must(&right, 200, "PATCH", &status, &issued(&key, [0, 30, 60])).await;

    assert_says(
        &must(&right, 422, "PATCH", &status, &issued(&key, [0, 30, 70])).await,
        "immutable after",
    );

    let beta = must(&admin, 200, "GET", &status.replace("/v1/", "/v1beta1/"), NONE).await;

    assert_eq!(
        [&stable["apiVersion"], &beta["apiVersion"]],
        ["certificates.k8s.io/v1", "certificates.k8s.io/v1beta1"]
    );

    assert_eq!(
        [&stable, &beta].map(|one| one["spec"].get("pkixPublicKey").is_some()),
        [false, true]
    );

    assert_eq!(
        (&stable["metadata"], &stable["status"]),
        (&beta["metadata"], &beta["status"])
    );
}

#[tokio::test]
async fn a_bundle_has_only_cas_and_needs_the_permission_of_its_signer() {
    let (api, admin) = with_preview().await;
    let right = signer(&api, &admin, "right").await;
    let wrong = signer(&api, &admin, "wrong").await;

    let [ca, leaf] = [IsCa::Ca(BasicConstraints::Unconstrained), IsCa::NoCa].map(|is_ca| {
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().pem()
    });

    let bundle = |signer: &str, text: &str| json!({"metadata": {"name": "example.com:right:a"}, "spec": {"signerName": signer, "trustBundle": text}});

    for (code, signer, text, why) in [
        (403, "example.com/right", ca.clone(), "not permitted to attest"),
        (422, "example.com/wrong", ca.clone(), "must be named with prefix"),
        (422, "", ca.clone(), "without signer name"),
        (
            422,
            "example.com/right",
            format!("{ca}{leaf}"),
            "entry 1 does not have the CA bit",
        ),
        (
            422,
            "example.com/right",
            ca.repeat(2),
            "duplicate trust anchor (indices [0 1])",
        ),
        (
            422,
            "example.com/right",
            "-----BEGIN A-----\n".repeat(50_000),
            "at least one trust anchor",
        ),
    ] {
        assert_says(
            &must(&wrong, code, "POST", BUNDLES, &bundle(signer, &text)).await,
            why,
        );
    }

    must(&right, 201, "POST", BUNDLES, &bundle("example.com/right", &ca)).await;
    let one = format!("{BUNDLES}/example.com:right:a");

    must(
        &wrong,
        403,
        "PATCH",
        &one,
        &json!({"metadata": {"labels": {"live": "true"}}}),
    )
    .await;

    let settings = "/api/v1/namespaces/kube-system/configmaps/kontiki-settings";
    let off = json!({"data": null});

    assert_says(
        &must(&admin, 422, "PATCH", settings, &off).await,
        "delete all clustertrustbundles",
    );

    must(&admin, 200, "DELETE", &one, NONE).await;
    must(&admin, 200, "PATCH", settings, &off).await;
}
