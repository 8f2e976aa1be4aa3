//! The annotations that direct and change requests.

use super::cluster::*;
use super::*;

const ROOT: &str = "x.example/ to web";

#[tokio::test]
async fn requests_are_redirected_and_rewritten() {
    let mut cluster = IngressFixture::start().await;
    let secured = "x.example/ to web, y.example/ to web with tls";

    for (rules, annotations, request, wanted) in [
        (
            secured,
            "",
            "x.example:80/a?b\r\nX-Forwarded-Proto: https",
            "308 and Location: https://x.example/a?b\r",
        ),
        (secured, "", "y.example/", "200"),
        (secured, "ssl-redirect=false", "/", "200"),
        (ROOT, "ssl-redirect=true", "/", "200"),
        (ROOT, "force-ssl-redirect=true", "/", "308"),
        (
            ROOT,
            "permanent-redirect=https://y.example$request_uri",
            "/a?b",
            "301 and Location: https://y.example/a?b\r",
        ),
        (
            ROOT,
            "permanent-redirect=https://y.example; permanent-redirect-code=308",
            "/a",
            "308 and Location: https://y.example\r",
        ),
        (
            ROOT,
            "temporal-redirect=$request_uri",
            "//y.example",
            "302 and Location: http://x.example//y.example\r",
        ),
        (
            ROOT,
            "temporal-redirect=/a; temporal-redirect-code=307",
            "/",
            "307",
        ),
        (
            "x.example/app to web",
            "app-root=/app",
            "/",
            "302 and Location: http://x.example/app\r",
        ),
        ("x.example/app to web", "app-root=/app", "/app", "200"),
        ("x.example/app to web", "app-root=/app", "/other", "404"),
        (
            "x.example/a(/|$)(.*) to web",
            "rewrite-target=/$2",
            "/A/b%2Fc%3F?d",
            "GET /b%2Fc%3F?d ",
        ),
        (
            "x.example/a(/|$)(.*) to web",
            "rewrite-target=/$2; x-forwarded-prefix=/a",
            "/a",
            "GET /  and x-forwarded-prefix=/a\n",
        ),
        ("x.example/a(/|$)(.*) to web", "rewrite-target=/$2", "/ab", "404"),
        (
            "x.example/a(.*) to web",
            "rewrite-target=/public/$1",
            "/a../secret",
            "400",
        ),
        (
            "x.example/(.*) to web",
            "rewrite-target=/?page=$1",
            "/a&admin=1?b",
            "GET /?page=a%26admin%3D1&b ",
        ),
        (
            "x.example/(.*) to web",
            "rewrite-target=/${1}b?",
            "/a?c",
            "GET /ab ",
        ),
        (
            "x.example/(.*) to web",
            "rewrite-target=https://y.example/$1",
            "/a?c",
            "302 and Location: https://y.example/a?c\r",
        ),
        ("x.example/a to web", "rewrite-target=/", "/a/b", "GET / "),
        (ROOT, "rewrite-target=/", "/a/b", "GET /a/b "),
        (
            "x.example/v to web, x.example/v[0-9]+$ to next",
            "use-regex=true",
            "/v12",
            "from a/next and GET /v12 ",
        ),
        (
            "x.example/v to web, x.example/v[0-9]+$ to next",
            "use-regex=true",
            "/v1a",
            "from a/web",
        ),
        ("x.example/v[0-9]+ to web", "use-regex=false", "/v1", "404"),
        (
            ROOT,
            "upstream-vhost=inner.example",
            "/",
            "\nhost=inner.example and x-forwarded-host=x.example",
        ),
    ] {
        assert_eq!(cluster.ingress("a/i", rules, annotations), "");
        expect(&cluster.get(request).await, wanted, annotations);
    }

    expect(
        &cluster.ingress(
            "a/i",
            "x.example/a(?!b) to web, x.example/ to web with tls",
            "use-regex=true",
        ),
        "InvalidPath",
        "",
    );

    for (path, wanted) in [
        ("/ac", "503"),
        ("/b", "200 and x-forwarded-proto=https and x-forwarded-port=443"),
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
            (format!("Content-Length: {size}\r\n\r\n"), ""),
            (
                format!("Transfer-Encoding: chunked\r\n\r\n{size:x}\r\n"),
                "\r\n0\r\n\r\n",
            ),
        ] {
            let mut stream = cluster.connect(1, 0).await;
            let request = message(&format!("PUT /\r\n{framing}")) + &"a".repeat(size) + end;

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
        "x.example/never to web, x.example/pause to pausing",
        "proxy-read-timeout=1",
    );

    cluster.ingress("a/send", "x.example/send to web", "proxy-send-timeout=1s");

    cluster.ingress(
        "a/connect",
        "x.example/connect to silent",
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
        cluster.check(&[("PUT /send\r\nContent-Length: 9\r\n\r\npart", "504")]),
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
        ("web", "GRPC", "200 and GET http://x.example/ HTTP/2.0"),
        ("secure", "GRPCS", "200 and GET https://x.example/ HTTP/2.0"),
        ("secure", "HTTP", "502"),
        ("web", "HTTPS", "502"),
        (
            "secure",
            &format!("{verified}; proxy-ssl-server-name=on"),
            "200 and sni=backend.example certified=true",
        ),
        ("secure", "https", "200 and sni=none certified=false"),
        ("secure", verified, "200 and sni=none"),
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
                &format!("x.example/ to {service}"),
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
    cluster.ingress("b/i", "y.example/ to web", "");

    assert_eq!(
        cluster.ingress(
            "a/i",
            "x.example/ to secure",
            "ssl-passthrough=true; denylist-source-range=127.0.0.2"
        ),
        ""
    );

    let response = cluster
        .get_secure("x.example", Some(cluster.authority.issue("ada")), "/")
        .await;

    expect(
        &response,
        "200 and sni=x.example certified=true and lacks x-forwarded",
        "",
    );

    assert!(
        secure(cluster.connect(2, 1).await, "x.example", None)
            .await
            .is_err()
    );

    cluster.check(&[("/", "308")]).await;

    for rules in ["y.example/ to secure", "*.example/ to secure", "/ to secure"] {
        expect(
            &cluster.ingress("a/i", rules, "ssl-passthrough=true"),
            "answers 503",
            rules,
        );

        expect(
            &cluster.get_secure("y.example", None, "y.example/").await,
            "HTTP/1.1 and lacks a/secure",
            rules,
        );
    }
}

#[tokio::test]
async fn only_listed_origins_are_granted() {
    let mut cluster = IngressFixture::start().await;
    let preflight =
        |origin: &str| format!("OPTIONS /\r\nOrigin: {origin}\r\nAccess-Control-Request-Method: PUT");
    cluster.ingress("a/i", ROOT, "enable-cors=true; auth-url=http://web.a.svc/auth");
    let granted =
        "204 and Allow-Origin: *\r and Credentials: true and Max-Age: 1728000 and Methods: GET, PUT";

    cluster
        .check(&[
            (&preflight("https://a.test"), granted),
            ("/", "401 and Allow-Origin: *"),
            ("OPTIONS /", "401"),
        ])
        .await;

    let annotations = "enable-cors=true; cors-allow-origin=https://a.test, https://*.b.test; cors-allow-methods=PUT; \
        cors-allow-headers=A,B; cors-expose-headers=C; cors-allow-credentials=false; cors-max-age=7";

    assert_eq!(cluster.ingress("a/i", ROOT, annotations), "");
    let granted = "204 and Origin: https://a.test\r and Methods: PUT\r and Allow-Headers: A, B\r and Expose-Headers: C\r and Age: 7\r and lacks Credentials";

    cluster
        .check(&[
            (&preflight("https://a.test"), granted),
            (
                "/\r\nOrigin: https://c.b.test",
                "200 and Origin: https://c.b.test\r and Vary: Origin",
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
                (&format!("/\r\nOrigin: {origin}"), "200 and lacks Access-Control"),
            ])
            .await;
    }

    expect(
        &cluster.ingress("a/i", ROOT, "enable-cors=true; cors-allow-origin=a.test"),
        "InvalidAnnotation",
        "",
    );

    cluster
        .check(&[("/\r\nOrigin: https://c.test", "lacks Origin: *")])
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
            "Set-Cookie: INGRESSCOOKIE= and ; Path=/; Max-Age=5; HttpOnly\r",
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

        cookies.insert(
            word("from "),
            format!("/\r\nCookie: a=b; {}", word("Set-Cookie: ")),
        );
    }

    assert_eq!(cookies.len(), 3);

    for (name, request) in &cookies {
        cluster
            .check(
                &[(
                    request.as_str(),
                    format!("from {name} and lacks Set-Cookie").as_str(),
                ); 5],
            )
            .await;
    }

    cluster.ingress("a/canary", "", "");

    cluster
        .check(&[(&cookies["a/next"], "200 and lacks from a/next and Set-Cookie")])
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
            "Set-Cookie: route= and ; Path=/a; Max-Age=9; Domain=x.example; SameSite=Lax; Secure; HttpOnly",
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
        ("by-header=Try", "/\r\nTry: always", 20),
        ("by-header=Try; canary-weight=100", "/\r\nTry: never", 0),
        ("by-header=Try; canary-by-header-value=a", "/\r\nTry: a", 20),
        ("by-header=Try; canary-by-header-value=a", "/\r\nTry: always", 0),
        ("by-header=Try; canary-by-header-pattern=^a+$", "/\r\nTry: aa", 20),
        ("by-header=Try; canary-by-header-pattern=^a+$", "/\r\nTry: ab", 0),
        ("by-cookie=try", "/\r\nCookie: try=always", 20),
        ("by-cookie=try", "/\r\nCookie: retry=always", 0),
        ("weight=100; denylist-source-range=127.0.0.2", "/", 20),
        ("weight=100; denylist-source-range=127.0.0.1", "/", 0),
    ] {
        cluster.ingress(
            "a/canary",
            "x.example/ to next",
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
            ["200 and from outside", "200"],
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
            &cluster.ingress("a/i", "x.example/ to outside", ""),
            "ingress-external-names=true",
            "",
        );

        cluster.check(&[("/", "503")]).await;
        cluster.set(json!({"ingress-external-names": "true"}));

        cluster.ingress(
            "a/j",
            "y.example/ to web",
            &format!("auth-url=http://127.0.0.1:{port}/auth"),
        );

        cluster.ingress(
            "a/k",
            "z.example/ to web",
            &format!("auth-url=https://127.0.0.1:{secure}/auth"),
        );

        cluster
            .check(&[
                ("/", statuses[0]),
                ("y.example/\r\nVerdict: 200", statuses[1]),
                ("z.example/\r\nVerdict: 200", "500"),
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
        .map(|number| format!("x.example/{number}$ to web, "))
        .collect();

    assert_eq!(cluster.ingress("a/i", &rules, "use-regex=true"), "");
    cluster.check(&[("/299", "200")]).await;

    let rules: String = (0..200)
        .map(|number| format!("x.example/{number}$|a{{1000}}{{60}} to web, "))
        .collect();

    expect(
        &cluster.ingress("a/i", &rules, "use-regex=true"),
        "InvalidPath and 64 MiB",
        "",
    );

    cluster.check(&[("/0", "200"), ("/199", "503")]).await;
}
