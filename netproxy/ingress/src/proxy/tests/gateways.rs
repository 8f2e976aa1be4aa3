//! Patterns, CORS, mirrors, BackendTLSPolicies and TLSRoutes of the Gateway API.

use super::cluster::*;
use super::*;

const GROUP: &str = "gateway.networking.k8s.io";

async fn gateway() -> IngressFixture {
    let mut cluster = IngressFixture::start().await;
    cluster.apply(&json!({"kind": "GatewayClass", "metadata": {"name": "c"}, "spec": {"controllerName": "kontiki.local/ingress"}}));

    let listeners = json!([
        {"name": "plain", "protocol": "HTTP", "port": 80},
        {"name": "own", "protocol": "HTTPS", "port": 443, "hostname": "x.example", "tls": {"certificateRefs": [reference("Secret", "tls")]}},
        {"name": "passed", "protocol": "TLS", "port": 443, "tls": {"mode": "Passthrough"}},
    ]);

    cluster.apply(&json!({"kind": "Gateway", "metadata": metadata("a/g"), "spec": {"gatewayClassName": "c", "listeners": listeners}}));

    cluster
        .open(&crate::control::name_of(
            crate::control::PlanInputKind::Gateway,
            &controller_runtime::ObjectKey::new("a", "g"),
        ))
        .await;

    cluster
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"group": "", "kind": kind, "name": name, "port": 80})
}

/// Applies a route with one rule, and returns its status.
fn route(cluster: &mut IngressFixture, kind: &str, service: &str, mut rule: Value) -> String {
    rule["backendRefs"] = json!([reference("Service", service)]);
    let spec = json!({"parentRefs": [{"group": GROUP, "kind": "Gateway", "name": "g"}], "hostnames": ["*.example"], "rules": [rule]});
    cluster.apply(&json!({"kind": kind, "metadata": metadata("a/r"), "spec": spec}));

    cluster.objects.outcomes[&format!("{kind}/a/r")]
        .status
        .to_string()
}

#[tokio::test]
async fn patterns_match_whole_paths_headers_parameters_and_methods() {
    let mut cluster = gateway().await;
    let pattern = |value: &str| json!({"type": "RegularExpression", "name": "n", "value": value});
    let matches = json!([{"path": pattern("/v[0-9]+")}, {"headers": [pattern("a|b")]}, {"queryParams": [pattern("c+")]}]);

    expect(
        &route(&mut cluster, "HTTPRoute", "web", json!({"matches": matches})),
        "lacks False",
        "",
    );

    let method = json!({"type": "RegularExpression", "method": "Get.*"});

    route(
        &mut cluster,
        "GRPCRoute",
        "next",
        json!({"matches": [{"method": method}]}),
    );

    cluster
        .check(&["/v12", "/\r\nN: b", "/?n=cc", "/shop.Cart/GetAll"].map(|request| (request, "200")))
        .await;

    cluster
        .check(&["/v12/a", "/V1", "/\r\nN: ab", "/?n=cd", "/shop.Cart/Put"].map(|request| (request, "404")))
        .await;

    expect(
        &route(
            &mut cluster,
            "HTTPRoute",
            "web",
            json!({"matches": [{"path": pattern("[")}]}),
        ),
        "UnsupportedValue",
        "",
    );
}

#[tokio::test]
async fn cors_repeats_what_a_wildcard_allows() {
    let mut cluster = gateway().await;
    let cors = json!({"allowOrigins": ["https://*.test"], "allowMethods": ["*"], "allowHeaders": ["*"], "allowCredentials": true});

    route(
        &mut cluster,
        "HTTPRoute",
        "web",
        json!({"filters": [{"type": "CORS", "cors": cors}]}),
    );

    cluster.check(&[
        ("OPTIONS /\r\nOrigin: https://b.a.test\r\nAccess-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: a", "204 and Origin: https://b.a.test\r and Methods: PUT\r and Headers: a\r and Credentials: true and Age: 5\r"),
        ("/\r\nOrigin: https://a.example", "200 and lacks Access-Control"),
    ]).await;
}

#[tokio::test]
async fn mirrors_get_their_share_with_bodies_and_delay_no_response() {
    let mut cluster = gateway().await;
    let (_silent, address) = listen().await;
    cluster.service("a/silent", &[address]);

    let mut filters = [("next", 50), ("silent", 100), ("web", 100)]
        .map(|(name, percent)| json!({"type": "RequestMirror", "requestMirror": {"backendRef": reference("Service", name), "percent": percent}}));

    filters[2]["requestMirror"]["backendRef"]["namespace"] = "b".into();

    expect(
        &route(
            &mut cluster,
            "HTTPRoute",
            "web",
            json!({"filters": filters.to_vec()}),
        ),
        "RefNotPermitted",
        "",
    );

    for request in [
        "PUT /\r\nContent-Length: 2\r\n\r\nhi",
        "PUT /\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nh\r\n1\r\ni\r\n0\r\n\r\n",
    ] {
        cluster.check(&[(request, "200 and from a/web"); 5]).await;
    }

    until(|| cluster.count("body=hi\n") >= 15).await;

    assert_eq!(
        ["from a/next", "from b/web"].map(|part| cluster.count(part)),
        [5, 0]
    );
}

#[tokio::test]
async fn a_policy_verifies_the_backend_and_never_falls_back_to_plain_text() {
    let mut cluster = gateway().await;

    for (key, pem) in [
        ("a/own", cluster.authority.0.pem()),
        ("a/other", Authority::new("other").0.pem()),
    ] {
        cluster.apply(&json!({"kind": "ConfigMap", "metadata": metadata(key), "data": {"ca.crt": pem}}));
    }

    for (key, service, authority, host, names, status, wanted) in [
        (
            "a/p",
            "web",
            "gone",
            "backend.example",
            json!([]),
            "NoValidCACertificate and InvalidCACertificateRef",
            "500",
        ),
        (
            "a/p",
            "secure",
            "own",
            "sent.example",
            json!([{"uri": "spiffe://backend.example"}]),
            "lacks False",
            "sni=sent.example",
        ),
        (
            "a/p",
            "secure",
            "own",
            "backend.example",
            json!([{"uri": "spiffe://a"}, {"hostname": "a.example"}]),
            "lacks False",
            "502",
        ),
        (
            "a/p",
            "secure",
            "own",
            "wrong.example",
            json!([]),
            "lacks False",
            "502",
        ),
        (
            "a/p",
            "secure",
            "other",
            "backend.example",
            json!([]),
            "lacks False",
            "502",
        ),
        (
            "a/p",
            "secure",
            "own",
            "backend.example",
            json!([]),
            "ancestorRef and lacks False",
            "sni=backend.example",
        ),
        (
            "a/q",
            "secure",
            "other",
            "wrong.example",
            json!([]),
            "Conflicted",
            "200",
        ),
    ] {
        route(&mut cluster, "HTTPRoute", service, json!({}));
        let validation = json!({"hostname": host, "caCertificateRefs": [reference("ConfigMap", authority)], "subjectAltNames": names});
        let spec = json!({"targetRefs": [reference("Service", service)], "validation": validation});
        cluster.apply(&json!({"kind": "BackendTLSPolicy", "metadata": metadata(key), "spec": spec}));

        expect(
            &cluster.objects.outcomes[&format!("BackendTLSPolicy/{key}")]
                .status
                .to_string(),
            status,
            host,
        );

        expect(&cluster.get("/").await, wanted, host);
    }
}

#[tokio::test]
async fn a_tls_route_shares_a_port_with_https() {
    let mut cluster = gateway().await;
    route(&mut cluster, "HTTPRoute", "web", json!({}));

    expect(
        &route(&mut cluster, "TLSRoute", "secure", json!({})),
        "Accepted and lacks False",
        "",
    );

    for (name, wanted) in [
        ("y.example", "sni=y.example and lacks x-forwarded"),
        ("x.example", "from a/web"),
        ("y.test", "no handshake and lacks alert"),
    ] {
        expect(&cluster.get_secure(name, None, "/").await, wanted, name);
    }

    expect(
        &route(&mut cluster, "TLSRoute", "gone", json!({})),
        "BackendNotFound",
        "",
    );

    expect(
        &cluster.get_secure("y.example", None, "/").await,
        "no handshake",
        "",
    );
}
