//! Patterns, CORS, mirrors, BackendTLSPolicies and TLSRoutes of the Gateway API.

use super::cluster::*;
use super::*;

pub const GROUP: &str = "gateway.networking.k8s.io";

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

pub fn reference(kind: &str, name: &str) -> Value {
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
    let path = |value: &str| json!({"type": "RegularExpression", "value": value});
    let matches =
        json!([{"path": path("/v[0-9]+")}, {"headers": [pattern("a|b")]}, {"queryParams": [pattern("c+")]}]);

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
            json!({"matches": [{"path": path("[")}]}),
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

/// Applies the route `a/wide`, which gives all requests to `web`. It is older than the others.
fn wide_route(cluster: &mut IngressFixture) {
    let rules = json!([{"backendRefs": [reference("Service", "web")]}]);
    let spec = json!({"parentRefs": [{"group": GROUP, "kind": "Gateway", "name": "g"}], "hostnames": ["*.example"], "rules": rules});
    let mut metadata = metadata("a/wide");
    metadata["creationTimestamp"] = "1960-01-01T00:00:00Z".into();
    cluster.apply(&json!({"kind": "HTTPRoute", "metadata": metadata, "spec": spec}));
}

/// A refused route disappeared, and a wider one served its paths without the filter.
#[tokio::test]
async fn a_rule_that_cannot_be_served_is_closed_and_no_wider_one_gets_its_requests() {
    let mut cluster = gateway().await;
    wide_route(&mut cluster);

    let admin = json!([{"path": {"type": "PathPrefix", "value": "/admin"}}]);
    let filtered = |filter: Value| json!({"matches": admin, "filters": [filter]});
    let matching = |wanted: Value| json!({"matches": [wanted]});
    let pattern = |value: &str| matching(json!({"path": {"type": "RegularExpression", "value": value}}));
    let header = |kind: &str| matching(json!({"headers": [{"type": kind, "name": "n", "value": "(?=a)"}]}));
    let large = json!({"set": [{"name": "a", "value": "a".repeat(1 << 20)}]});

    // The rule, and the status of a request that it does not mean.
    for (rule, other) in [
        (
            filtered(json!({"type": "ExtensionRef", "extensionRef": {"name": "login"}})),
            "200",
        ),
        (
            filtered(json!({"type": "ExternalAuth", "externalAuth": {}})),
            "200",
        ),
        (filtered(json!({"type": "CORS", "cors": {"later": true}})), "200"),
        (
            filtered(json!({"type": "URLRewrite", "urlRewrite": {"path": {"type": "Later"}}})),
            "200",
        ),
        (
            filtered(json!({"type": "RequestHeaderModifier", "requestHeaderModifier": large})),
            "200",
        ),
        (json!({"matches": admin, "sessionPersistence": {}}), "200"),
        (json!({"matches": admin, "timeouts": {"request": "soon"}}), "200"),
        (pattern("/admin(?!/public).*"), "200"),
        (pattern("/admins?(?!/public).*"), "200"),
        (pattern("/a(?=b)|/admin.*"), "503"),
        (header("RegularExpression"), "200"),
        (header("Later"), "503"),
        (matching(json!({"path": {"type": "Glob", "value": "/a*"}})), "503"),
        (matching(json!({"cookies": [{"name": "a"}]})), "503"),
    ] {
        let about = format!("{:.200}", rule.to_string());
        expect(
            &route(&mut cluster, "HTTPRoute", "web", rule),
            "False and all rules answer 503",
            &about,
        );

        for path in ["/admin/a", "//admin", "/%61dmin", "/admin;a", "/admin%2Fa"] {
            expect(&cluster.get(&format!("{path}\r\nN: a")).await, "503", &about);
        }

        expect(&cluster.get("/shop").await, other, &about);
    }
}

#[tokio::test]
async fn backends_change_headers_and_another_filter_closes_only_its_rule() {
    let mut cluster = gateway().await;
    let edits = json!({"set": [{"name": "Backend", "value": "web"}]});

    let rule = |path: &str, filters: Value| {
        let mut backend = reference("Service", "web");
        backend["filters"] = filters;
        json!({"matches": [{"path": {"value": path}}], "backendRefs": [backend]})
    };

    let changes = json!([
        {"type": "RequestHeaderModifier", "requestHeaderModifier": edits},
        {"type": "ResponseHeaderModifier", "responseHeaderModifier": edits},
    ]);

    let rules = json!([
        rule("/", changes),
        rule("/admin", json!([{"type": "CORS", "cors": {}}]))
    ]);
    let spec = json!({"parentRefs": [{"group": GROUP, "kind": "Gateway", "name": "g"}], "rules": rules});
    cluster.apply(&json!({"kind": "HTTPRoute", "metadata": metadata("a/r"), "spec": spec}));

    let status = cluster.objects.outcomes["HTTPRoute/a/r"].status.to_string();
    expect(&status, "PartiallyInvalid and spec.rules[1] and lacks False", "");
    cluster
        .check(&[("/", "200 and backend=web and Backend: web"), ("/admin", "503")])
        .await;
}

#[tokio::test]
async fn a_request_is_repeated_after_a_listed_status_a_failed_connection_or_a_timeout() {
    let mut cluster = gateway().await;
    let retry = json!({"codes": [500], "attempts": 2, "backoff": "1ms"});
    route(&mut cluster, "HTTPRoute", "web", json!({"retry": retry}));

    for (status, body, attempts) in [
        ("500", "a".to_owned(), 3),
        ("503", "b".to_owned(), 1),
        ("500", "c".repeat(70_000), 1),
    ] {
        let request = format!(
            "POST /auth\r\nVerdict: {status}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        cluster.check(&[(&request, status)]).await;
        assert_eq!(cluster.count(&format!("body={body}\n")), attempts, "{status}");
    }

    let (played, address) = listen().await;
    cluster.service("a/played", &[address]);
    let retry = json!({"attempts": 10});
    route(
        &mut cluster,
        "HTTPRoute",
        "played",
        json!({"retry": retry, "timeouts": {"backendRequest": "300ms"}}),
    );

    // The backend closes the first connection, and is silent on the second.
    let _backend = AbortOnDropHandle::new(tokio::spawn(async move {
        read_head(&mut played.accept().await.unwrap().0).await;
        let _silent = played.accept().await.unwrap();

        while let Ok((mut stream, _)) = played.accept().await {
            read_head(&mut stream).await;
            let _ = stream.write_all(b"HTTP/1.1 201 Created\r\n\r\n").await;
        }
    }));

    cluster.check(&[("POST /", "201")]).await;
}
