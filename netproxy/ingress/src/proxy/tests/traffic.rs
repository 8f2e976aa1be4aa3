//! The annotations that direct and change requests.

use super::cluster::*;
use super::*;

const ROOT: &str = "x.example/>web";

#[tokio::test]
async fn requests_are_redirected_and_rewritten() {
    let mut cluster = IngressFixture::start().await;
    let secured = "x.example/>web y.example/>web tls";

    for (rules, annotations, request, wanted) in [
        (
            secured,
            "",
            "x.example:80/a?b|X-Forwarded-Proto: https",
            "308|Location: https://x.example/a?b\r",
        ),
        (secured, "", "y.example/", "200"),
        (secured, "ssl-redirect=false", "/", "200"),
        (ROOT, "ssl-redirect=true", "/", "200"),
        (ROOT, "force-ssl-redirect=true", "/", "308"),
        (
            ROOT,
            "permanent-redirect=https://y.example$request_uri",
            "/a?b",
            "301|Location: https://y.example/a?b\r",
        ),
        (
            ROOT,
            "permanent-redirect=https://y.example; permanent-redirect-code=308",
            "/a",
            "308|Location: https://y.example\r",
        ),
        (
            ROOT,
            "temporal-redirect=$request_uri",
            "//y.example",
            "302|Location: http://x.example//y.example\r",
        ),
        (
            ROOT,
            "temporal-redirect=/a; temporal-redirect-code=307",
            "/",
            "307",
        ),
        (
            "x.example/app>web",
            "app-root=/app",
            "/",
            "302|Location: http://x.example/app\r",
        ),
        ("x.example/app>web", "app-root=/app", "/app", "200"),
        ("x.example/app>web", "app-root=/app", "/other", "404"),
        (
            "x.example/a(/|$)(.*)>web",
            "rewrite-target=/$2",
            "/A/b%2Fc%3F?d",
            "GET /b%2Fc%3F?d ",
        ),
        (
            "x.example/a(/|$)(.*)>web",
            "rewrite-target=/$2; x-forwarded-prefix=/a",
            "/a",
            "GET / |x-forwarded-prefix=/a\n",
        ),
        ("x.example/a(/|$)(.*)>web", "rewrite-target=/$2", "/ab", "404"),
        (
            "x.example/a(.*)>web",
            "rewrite-target=/public/$1",
            "/a../secret",
            "400",
        ),
        (
            "x.example/(.*)>web",
            "rewrite-target=/?page=$1",
            "/a&admin=1?b",
            "GET /?page=a%26admin%3D1&b ",
        ),
        ("x.example/(.*)>web", "rewrite-target=/${1}b?", "/a?c", "GET /ab "),
        (
            "x.example/(.*)>web",
            "rewrite-target=https://y.example/$1",
            "/a?c",
            "302|Location: https://y.example/a?c\r",
        ),
        ("x.example/a>web", "rewrite-target=/", "/a/b", "GET / "),
        (ROOT, "rewrite-target=/", "/a/b", "GET /a/b "),
        (
            "x.example/v>web x.example/v[0-9]+$>next",
            "use-regex=true",
            "/v12",
            "from a/next|GET /v12 ",
        ),
        (
            "x.example/v>web x.example/v[0-9]+$>next",
            "use-regex=true",
            "/v1a",
            "from a/web",
        ),
        ("x.example/v[0-9]+>web", "use-regex=false", "/v1", "404"),
        (
            ROOT,
            "upstream-vhost=inner.example",
            "/",
            "\nhost=inner.example|x-forwarded-host=x.example",
        ),
    ] {
        assert_eq!(cluster.ingress("a/i", rules, annotations), "");
        expect(&cluster.get(request).await, wanted, annotations);
    }

    expect(
        &cluster.ingress("a/i", "x.example/a(?!b)>web x.example/>web tls", "use-regex=true"),
        "InvalidPath",
        "",
    );

    for (path, wanted) in [
        ("/ac", "503"),
        ("/b", "200|x-forwarded-proto=https|x-forwarded-port=443"),
    ] {
        expect(&cluster.get_secure("x.example", None, path).await, wanted, path);
    }
}

#[tokio::test]
async fn bodies_are_limited_however_they_are_sent() {
    let mut cluster = IngressFixture::start().await;

    for (limit, size, status) in [
        ("1k", 1024, "200"),
        ("1k", 1025, "413"),
        ("1M", 20 << 20, "413"),
        ("0", 2 << 20, "200"),
    ] {
        assert_eq!(
            cluster.ingress("a/i", ROOT, &format!("proxy-body-size={limit}")),
            ""
        );

        for (framing, end) in [
            (format!("Content-Length: {size}||"), ""),
            (format!("Transfer-Encoding: chunked||{size:x}|"), "\r\n0\r\n\r\n"),
        ] {
            let mut stream = cluster.connect(1, 0).await;
            let request = message(&format!("PUT /|{framing}")) + &"a".repeat(size) + end;

            stream
                .write_all(request.as_bytes())
                .await
                .expect("the proxy reads a refused body too");

            expect(&rest(stream).await, status, &framing);
        }
    }

    assert_eq!(cluster.received.lock().unwrap().len(), 4);
}

/// The helper that reads a response gives up before the default limits are reached.
#[tokio::test]
async fn backends_and_uploads_have_the_time_of_the_annotations() {
    let mut cluster = IngressFixture::start().await;
    let (pausing, first) = listen().await;
    let (_silent, second) = listen().await;
    cluster.service("a/pausing", &[first]);
    cluster.service("a/silent", &[second]);

    cluster.ingress(
        "a/read",
        "x.example/never>web x.example/pause>pausing",
        "proxy-read-timeout=1",
    );

    cluster.ingress("a/send", "x.example/send>web", "proxy-send-timeout=1s");

    cluster.ingress(
        "a/connect",
        "x.example/connect>silent",
        "proxy-connect-timeout=1; backend-protocol=HTTPS; proxy-read-timeout=14",
    );

    let pause = async {
        let (mut stream, _) = pausing.accept().await.unwrap();

        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\npart")
            .await
            .unwrap();

        rest(stream).await
    };

    tokio::join!(
        cluster.check(&[("/never", "504")]),
        cluster.check(&[("PUT /send|Content-Length: 9||part", "504")]),
        cluster.check(&[("/connect", "502")]),
        cluster.check(&[("/pause", "HTTP/1.1")]),
        pause,
    );
}

#[tokio::test]
async fn backends_are_reached_with_their_protocol_and_verified_on_request() {
    let mut cluster = IngressFixture::start().await;
    cluster.secret("a/other", &[("ca.crt", &Authority::new("other").0.pem())]);
    let verified = "HTTPS; proxy-ssl-verify=on; proxy-ssl-secret=a/tls; proxy-ssl-name=backend.example";

    for (service, annotations, wanted) in [
        ("web", "GRPC", "200|GET http://x.example/ HTTP/2.0"),
        ("secure", "GRPCS", "200|GET https://x.example/ HTTP/2.0"),
        ("secure", "HTTP", "502"),
        ("web", "HTTPS", "502"),
        (
            "secure",
            &format!("{verified}; proxy-ssl-server-name=on"),
            "200|sni=backend.example certified=true",
        ),
        ("secure", "https", "200|sni=none certified=false"),
        ("secure", verified, "200|sni=none"),
        (
            "secure",
            &format!("{verified}; proxy-ssl-name=other.example"),
            "502",
        ),
        ("secure", &format!("{verified}; proxy-ssl-secret=other"), "502"),
    ] {
        assert_eq!(
            cluster.ingress(
                "a/i",
                &format!("x.example/>{service}"),
                &format!("backend-protocol={annotations}")
            ),
            ""
        );

        expect(&cluster.get("/").await, wanted, annotations);
    }
}

#[tokio::test]
async fn tls_is_passed_through_for_allowed_clients_and_own_hosts() {
    let mut cluster = IngressFixture::start().await;
    cluster.ingress("b/i", "y.example/>web", "");

    assert_eq!(
        cluster.ingress(
            "a/i",
            "x.example/>secure",
            "ssl-passthrough=true; denylist-source-range=127.0.0.2"
        ),
        ""
    );

    let response = cluster
        .get_secure("x.example", Some(cluster.authority.issue("ada")), "/")
        .await;

    expect(
        &response,
        "200|sni=x.example certified=true|lacks x-forwarded",
        "",
    );

    assert!(
        secure(cluster.connect(2, 1).await, "x.example", None)
            .await
            .is_err()
    );

    cluster.check(&[("/", "308")]).await;

    for rules in ["y.example/>secure", "*.example/>secure", "/>secure"] {
        expect(
            &cluster.ingress("a/i", rules, "ssl-passthrough=true"),
            "answers 503",
            rules,
        );

        expect(
            &cluster.get_secure("y.example", None, "y.example/").await,
            "HTTP/1.1|lacks a/secure",
            rules,
        );
    }
}

#[tokio::test]
async fn only_listed_origins_are_granted() {
    let mut cluster = IngressFixture::start().await;
    let preflight = |origin: &str| format!("OPTIONS /|Origin: {origin}|Access-Control-Request-Method: PUT");
    cluster.ingress("a/i", ROOT, "enable-cors=true; auth-url=http://web.a.svc/auth");
    let granted = "204|Allow-Origin: *\r|Credentials: true|Max-Age: 1728000|Methods: GET, PUT";

    cluster
        .check(&[
            (&preflight("https://a.test"), granted),
            ("/", "401|Allow-Origin: *"),
            ("OPTIONS /", "401"),
        ])
        .await;

    let annotations = "enable-cors=true; cors-allow-origin=https://a.test, https://*.b.test; cors-allow-methods=PUT; \
        cors-allow-headers=A,B; cors-expose-headers=C; cors-allow-credentials=false; cors-max-age=7";

    assert_eq!(cluster.ingress("a/i", ROOT, annotations), "");
    let granted = "204|Origin: https://a.test\r|Methods: PUT\r|Allow-Headers: A, B\r|Expose-Headers: C\r|Age: 7\r|lacks Credentials";

    cluster
        .check(&[
            (&preflight("https://a.test"), granted),
            (
                "/|Origin: https://c.b.test",
                "200|Origin: https://c.b.test\r|Vary: Origin",
            ),
        ])
        .await;

    for origin in [
        "http://a.test",
        "https://a.test.c.test",
        "https://b.test",
        "https://d.c.b.test",
        "null",
    ] {
        cluster
            .check(&[
                (&preflight(origin), "lacks Access-Control"),
                (&format!("/|Origin: {origin}"), "200|lacks Access-Control"),
            ])
            .await;
    }

    expect(
        &cluster.ingress("a/i", ROOT, "enable-cors=true; cors-allow-origin=a.test"),
        "InvalidAnnotation",
        "",
    );

    cluster
        .check(&[("/|Origin: https://c.test", "lacks Origin: *")])
        .await;
}

#[tokio::test]
async fn a_cookie_keeps_a_client_at_its_endpoint() {
    let mut cluster = IngressFixture::start().await;
    let addresses = [cluster.backend("one").await, cluster.backend("two").await];
    cluster.service("a/web", &addresses);

    cluster.ingress(
        "a/canary",
        ROOT.replace("web", "next").as_str(),
        "canary=true; canary-weight=30",
    );

    assert_eq!(
        cluster.ingress(
            "a/i",
            ROOT,
            "affinity=cookie; affinity-mode=persistent; session-cookie-expires=5"
        ),
        ""
    );

    let mut cookies = BTreeMap::new();

    for _ in 0..10 {
        let response = cluster.get("/").await;

        expect(
            &response,
            "Set-Cookie: INGRESSCOOKIE=|; Path=/; Max-Age=5; HttpOnly\r",
            "",
        );

        let word = |start| {
            response
                .split_once(start)
                .unwrap()
                .1
                .split([' ', ';'])
                .next()
                .unwrap()
                .to_owned()
        };

        cookies.insert(word("from "), format!("/|Cookie: a=b; {}", word("Set-Cookie: ")));
    }

    assert_eq!(cookies.len(), 3);

    for (name, request) in &cookies {
        cluster
            .check(&[(request.as_str(), format!("from {name}|lacks Set-Cookie").as_str()); 5])
            .await;
    }

    cluster.ingress("a/canary", "", "");

    cluster
        .check(&[(&cookies["a/next"], "200|lacks from a/next|Set-Cookie")])
        .await;

    let options = [
        "name=route",
        "path=/a",
        "max-age=9",
        "domain=x.example",
        "samesite=Lax",
        "secure=true",
    ];

    cluster.ingress(
        "a/i",
        ROOT,
        &format!(
            "affinity=cookie; session-cookie-{}",
            options.join("; session-cookie-")
        ),
    );

    cluster
        .check(&[(
            "/",
            "Set-Cookie: route=|; Path=/a; Max-Age=9; Domain=x.example; SameSite=Lax; Secure; HttpOnly",
        )])
        .await;
}

#[tokio::test]
async fn a_canary_gets_its_share_behind_the_protection_of_the_main_ingress() {
    let mut cluster = IngressFixture::start().await;
    cluster.ingress("b/canary", ROOT, "canary=true; canary-weight=100");
    cluster.check(&[("/", "404")]).await;
    cluster.ingress("a/main", ROOT, "denylist-source-range=127.0.0.2");

    for (annotations, request, count) in [
        ("weight=25", "/", 5),
        ("weight=250; canary-weight-total=1000", "/", 5),
        ("by-header=Try", "/|Try: always", 20),
        ("by-header=Try; canary-weight=100", "/|Try: never", 0),
        ("by-header=Try; canary-by-header-value=a", "/|Try: a", 20),
        ("by-header=Try; canary-by-header-value=a", "/|Try: always", 0),
        ("by-header=Try; canary-by-header-pattern=^a+$", "/|Try: aa", 20),
        ("by-header=Try; canary-by-header-pattern=^a+$", "/|Try: ab", 0),
        ("by-cookie=try", "/|Cookie: try=always", 20),
        ("by-cookie=try", "/|Cookie: retry=always", 0),
        ("weight=100; denylist-source-range=127.0.0.2", "/", 20),
        ("weight=100; denylist-source-range=127.0.0.1", "/", 0),
    ] {
        cluster.ingress(
            "a/canary",
            "x.example/>next",
            &format!("canary=true; canary-{annotations}"),
        );

        cluster.received.lock().unwrap().clear();
        cluster.check(&[(request, "200"); 20]).await;

        expect(
            &exchange(cluster.connect(2, 0).await, request).await,
            "403",
            annotations,
        );

        let found = cluster.count("from a/next");

        assert!(
            found.abs_diff(count) <= usize::from(count == 5),
            "{annotations}: {found}"
        );

        assert_eq!(found + cluster.count("from a/web"), 20);
    }

    expect(
        &cluster.warnings("a/main"),
        "the canary canary gets no requests",
        "",
    );
}

#[tokio::test]
async fn external_names_need_the_setting_and_never_lead_to_the_node() {
    for (mut cluster, statuses) in [
        (IngressFixture::start().await, ["503", "500"]),
        (
            IngressFixture::reaching(|address| address.is_loopback()).await,
            ["200|from outside", "200"],
        ),
    ] {
        let port = cluster.backend("outside").await.port();
        let secure = cluster.backend("a/secure").await.port();

        let external = |name: &str, port: u16| {
            let spec = json!({"type": "ExternalName", "externalName": name, "ports": [{"port": 80, "targetPort": port, "protocol": "TCP"}]});
            json!({"kind": "Service", "metadata": metadata("a/outside"), "spec": spec})
        };

        cluster.apply(&external("127.0.0.1", port));

        expect(
            &cluster.ingress("a/i", "x.example/>outside", ""),
            "ingress-external-names=true",
            "",
        );

        cluster.check(&[("/", "503")]).await;
        cluster.set(json!({"ingress-annotations": "apply", "ingress-external-names": "true"}));

        cluster.ingress(
            "a/j",
            "y.example/>web",
            &format!("auth-url=http://127.0.0.1:{port}/auth"),
        );

        cluster.ingress(
            "a/k",
            "z.example/>web",
            &format!("auth-url=https://127.0.0.1:{secure}/auth"),
        );

        cluster
            .check(&[
                ("/", statuses[0]),
                ("y.example/|Verdict: 200", statuses[1]),
                ("z.example/|Verdict: 200", "500"),
            ])
            .await;

        for (name, wanted) in [
            ("next.a.svc.cluster.local.", "from a/next"),
            ("web.b.svc.cluster.local", "503"),
        ] {
            cluster.apply(&external(name, 80));
            cluster.check(&[("/", wanted)]).await;
        }
    }
}

#[tokio::test]
async fn the_patterns_of_an_ingress_are_limited_by_their_size_and_not_by_their_number() {
    let mut cluster = IngressFixture::start().await;

    let rules: String = (0..300)
        .map(|number| format!("x.example/{number}$>web "))
        .collect();

    assert_eq!(cluster.ingress("a/i", &rules, "use-regex=true"), "");
    cluster.check(&[("/299", "200")]).await;

    let rules: String = (0..200)
        .map(|number| format!("x.example/{number}$|a{{1000}}{{60}}>web "))
        .collect();

    expect(
        &cluster.ingress("a/i", &rules, "use-regex=true"),
        "InvalidPath|64 MiB",
        "",
    );

    cluster.check(&[("/0", "200"), ("/199", "503")]).await;
}
