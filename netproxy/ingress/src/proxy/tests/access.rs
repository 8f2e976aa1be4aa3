//! The annotations that protect.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::cluster::*;
use super::*;

const BASIC: &str = "auth-type=basic; auth-secret=users";
const ROOT: &str = "x.example/ to web";

fn login(credentials: &str) -> String {
    format!("/\r\nAuthorization: Basic {}", STANDARD.encode(credentials))
}

async fn with_users() -> IngressFixture {
    let mut cluster = IngressFixture::start().await;
    cluster.secret("a/users", &[("auth", "ada:{PLAIN}right")]);
    cluster
}

#[tokio::test]
async fn passwords_are_checked_with_each_kind_of_hash() {
    let mut cluster = IngressFixture::start().await;
    cluster.ingress("a/i", ROOT, &format!("{BASIC}; auth-realm=The \"shop\""));

    for hash in [
        "$apr1$abcd$1DzNVG00UCraAI2zF29xm.",
        "$1$abcd$7Ism0f5nZ5Dwth8v1uJ7y0",
        "$2y$04$abcdefghijklmnopqrstuuSwt.RHDLqlmzsf2LUcd1kkAvdAQxCUW",
        "{SHA}hHrGBv3JQH2gJO6hwwO+jzDofvc=",
        "{SSHA}9+Nnb7pNZl+itwHChR6rlnKKNGJzYWx0",
    ] {
        cluster.secret(
            "a/users",
            &[("auth", &format!("# users\nada:{hash}:a comment\n"))],
        );

        cluster
            .check(&[
                ("/", r#"401 and Www-Authenticate: Basic realm="The \"shop\"""#),
                (
                    &login("ada:a rather long password"),
                    "200 and lacks authorization= and lacks Www-",
                ),
                (&login("ada:a rather long passworD"), "401"),
                (&login("ada:"), "401"),
                (&login("bob:a rather long password"), "401"),
            ])
            .await;
    }

    cluster.secret("a/users", &[("ada", "{PLAIN}new")]);

    assert_eq!(
        cluster.ingress(
            "a/i",
            ROOT,
            "auth-type=basic; auth-secret=a/users; auth-secret-type=auth-map"
        ),
        ""
    );

    cluster
        .check(&[
            (&login("ada:new"), "200"),
            (&login("ada:a rather long password"), "401"),
        ])
        .await;

    cluster.objects.delete("Secret", "a", "users");
    cluster.objects.settle();
    cluster.check(&[(&login("ada:new"), "503")]).await;
}

#[tokio::test]
async fn a_protection_that_cannot_be_applied_closes_the_rules() {
    let mut cluster = with_users().await;
    cluster.secret("b/users", &[("auth", "ada:{PLAIN}right")]);

    cluster.secret(
        "a/costly",
        &[(
            "auth",
            "ada:$2y$31$abcdefghijklmnopqrstuuSwt.RHDLqlmzsf2LUcd1kkAvdAQxCUW",
        )],
    );

    cluster.ingress("a/open", ROOT, "");

    for (annotations, why) in [
        ("auth-type=digest; auth-secret=users", "use basic"),
        ("auth-type=basic", "needs auth-secret"),
        ("auth-secret=users", "UnsupportedAnnotation"),
        (
            "auth-type=basic; auth-secret=b/users",
            "must be in the namespace a",
        ),
        ("auth-type=basic; auth-secret=costly", "entry 1 and lacks abcdef"),
        ("auth-type=basic; auth-secret=tls", "has no users"),
        ("auth-tls-secret=b/users", "must be in the namespace a"),
        ("auth-tls-verify-client=on", "needs auth-tls-secret"),
        ("auth-tls-match-cn=CN=ada", "needs auth-tls-secret"),
        ("auth-url=http://localhost/auth", "ingress-external-names"),
        ("auth-url=http://$host.a.svc/auth", "its host must be"),
        ("auth-url=http://gone.a.svc/auth", "does not exist"),
        ("auth-url=http://web.a.svc/$cookie_a", "$cookie_a is unknown"),
        (
            "auth-url=http://web.a.svc/; auth-response-headers=Host",
            "only the proxy",
        ),
        ("auth-urll=http://web.a.svc/", "UnsupportedAnnotation"),
        ("whitelist-source-range=127.0.0.0/8,10.0.0/8", "10.0.0/8 is not"),
        ("denylist-source-range=all", "all is not"),
        ("limit-rps=-1", "whole number"),
        ("satisfy=some", "use all or any"),
        ("backend-protocol=FCGI", "use HTTP or"),
        (
            "backend-protocol=HTTPS; proxy-ssl-verify=on",
            "needs proxy-ssl-secret",
        ),
        (
            "backend-protocol=HTTPS; proxy-ssl-secret=b/users",
            "must be in the namespace a",
        ),
        ("ssl-passthrough=true; limit-rps=1", "hides the requests"),
        ("ssl-passthrough=true", "the path /"),
        ("configuration-snippet=deny all;", "UnsupportedAnnotation"),
        ("enable-modsecurity=true", "UnsupportedAnnotation"),
        ("ingress.kubernetes.io/auth-type=basic", "UnsupportedAnnotation"),
        ("nginx.org/basic-auth-secret=users", "UnsupportedAnnotation"),
        ("haproxy.org/allow-list=192.0.2.0/24", "UnsupportedAnnotation"),
        ("konghq.com/plugins=keys", "UnsupportedAnnotation"),
        ("other.example/auth=a", "UnsupportedAnnotation"),
        ("rewrite-target=/$cookie_a", "InvalidAnnotation"),
        ("permanent-redirect=https://$cookie_a", "InvalidAnnotation"),
        (
            "traefik.ingress.kubernetes.io/router.middlewares=a-login@kubernetescrd",
            "UnsupportedAnnotation",
        ),
        (
            "traefik.ingress.kubernetes.io/router.entrypoints=internal",
            "UnsupportedAnnotation",
        ),
    ] {
        expect(
            &cluster.ingress("a/i", "x.example/admin to web", annotations),
            &format!("answers 503 and {why}"),
            annotations,
        );

        expect(
            &cluster.get("/admin").await,
            "503 and cannot be applied",
            annotations,
        );
    }

    assert_eq!(cluster.count(""), 0);
}

#[tokio::test]
async fn annotations_that_only_tune_cause_warnings() {
    let mut cluster = with_users().await;

    let waived =
        "server-snippet=a; kontiki.local/ignore-annotations=nginx.ingress.kubernetes.io/server-snippet";

    for (annotations, count) in [
        (waived, 0),
        ("limit-rps=9; ingress.kubernetes.io/limit-rps=9", 0),
        (
            "proxy-buffering=on; enable-modsecurity=false; proxy-body-size=8MB; other.example/team=a",
            3,
        ),
    ] {
        assert_eq!(cluster.ingress("a/i", ROOT, annotations).lines().count(), count);
        cluster.check(&[("/", "200")]).await;
    }

    cluster.ingress("a/i", ROOT, &format!("{waived}; {BASIC}"));
    cluster.check(&[("/", "401")]).await;
    let many: String = (10..40).map(|at| format!("timeout{at}=b; ")).collect();

    expect(
        &cluster.ingress("a/i", ROOT, &(many + "server-snippet=a")),
        "answers 503 and 23 further annotations and timeout38, timeout39",
        "",
    );
}

#[tokio::test]
async fn a_stored_setting_of_an_earlier_version_switches_no_protection_off() {
    let mut cluster = with_users().await;
    cluster.set(json!({"ingress-annotations": "warn"}));
    cluster.ingress("a/i", ROOT, BASIC);
    cluster.check(&[("/", "401")]).await;
}

#[tokio::test]
async fn what_is_meant_for_https_is_not_served_over_http() {
    let mut cluster = IngressFixture::start().await;

    for annotation in [
        "traefik.ingress.kubernetes.io/router.entrypoints=websecure",
        "kubernetes.io/ingress.allow-http=false",
    ] {
        assert_eq!(cluster.ingress("a/i", ROOT, annotation), "");
        cluster.check(&[("/a", "308 and https://x.example/a")]).await;
        expect(
            &cluster.get_secure("x.example", None, "/").await,
            "200",
            annotation,
        );
    }

    cluster.ingress("a/i", "x.example/ to web with tls", "");
    cluster.objects.delete("Secret", "a", "tls");
    cluster.objects.settle();
    cluster.check(&[("/", "308")]).await;
}

/// Upgrade from 0.5.0.
#[tokio::test]
async fn a_protected_rule_of_the_previous_leader_has_its_backends() {
    let mut cluster = with_users().await;
    assert_eq!(cluster.ingress("a/i", "x.example/admin to next", BASIC), "");

    let backend = cluster
        .objects
        .backend_under_previous_leader("x.example", "/admin/a");

    assert_eq!(backend.as_deref(), Some("a/next"));
}

#[tokio::test]
async fn a_protected_ingress_that_outgrows_its_configuration_is_closed() {
    let mut cluster = with_users().await;
    cluster.ingress("a/open", ROOT, "");
    assert_eq!(
        cluster.ingress("a/i", "x.example/admin to next", "proxy-read-timeout=5"),
        ""
    );

    let too_many = format!("x.example/{} to web, ", "a".repeat(100_000)).repeat(11);
    expect(&cluster.ingress("a/i", &too_many, BASIC), "SyncFailed", "");
    cluster.check(&[("/admin", "503")]).await;
}

#[tokio::test]
async fn no_spelling_of_a_path_avoids_its_protection() {
    let mut cluster = with_users().await;
    cluster.ingress("a/open", ROOT, "");

    cluster.ingress(
        "a/i",
        "x.example/app/admin to web, x.example/café to web, x.example/th%C3%A9 to web",
        BASIC,
    );

    let paths = r"/app/admin //app//admin /app/./admin /x/../app/admin /app/%61dmin /app%2fadmin /app%2F.%2Fadmin /app;a=b/admin
        /app/.;/admin /app;%2fb/admin /app\admin /app%5cadmin /app/admin.php /app/admin#a /caf%C3%A9 /th%c3%a9 X.Example.:80/app/admin";

    for path in paths.split_whitespace() {
        cluster.check(&[(path, "401")]).await;
    }

    cluster
        .check(&[
            ("/x/..;/app/admin", "400"),
            ("/x%2f..%2fapp/admin", "400"),
            ("/app%00/admin", "400"),
        ])
        .await;

    cluster.ingress("a/open", "x.example/.* to web", "use-regex=true");
    cluster.check(&[("/APP/Admin", "401")]).await;
    cluster.ingress("a/open", ROOT, "limit-rps=100");
    cluster.check(&[("/app%2fadmin", "400")]).await;
    assert_eq!(cluster.count(""), 0);
    cluster
        .check(&[("/app/a%2fb;c", "200 and GET /app/a%2fb;c ")])
        .await;
}

#[tokio::test]
async fn addresses_are_allowed_and_denied() {
    let mut cluster = with_users().await;

    for (annotations, request, statuses) in [
        (
            "whitelist-source-range=10.0.0.0/8, 127.0.0.2",
            "/\r\nX-Forwarded-For: 127.0.0.2",
            ["403", "200"],
        ),
        (
            "allowlist-source-range=127.0.0.0/8; denylist-source-range=127.0.0.2/32",
            "/",
            ["200", "403"],
        ),
        (
            &format!("{BASIC}; allowlist-source-range=127.0.0.2"),
            "/",
            ["403", "401"],
        ),
        (
            &format!("{BASIC}; allowlist-source-range=127.0.0.2"),
            &login("ada:right"),
            ["403", "200"],
        ),
        (
            &format!("{BASIC}; allowlist-source-range=127.0.0.2; satisfy=any"),
            "/",
            ["401", "200"],
        ),
        (
            &format!("{BASIC}; allowlist-source-range=127.0.0.2; satisfy=any"),
            &login("ada:right"),
            ["200", "200"],
        ),
        (
            &format!("{BASIC}; denylist-source-range=127.0.0.2; satisfy=any"),
            "/",
            ["401", "401"],
        ),
    ] {
        assert_eq!(cluster.ingress("a/i", ROOT, annotations), "");

        for (client, status) in (1..).zip(statuses) {
            expect(
                &exchange(cluster.connect(client, 0).await, request).await,
                status,
                annotations,
            );
        }
    }
}

#[tokio::test]
async fn each_client_has_its_own_limits() {
    let mut cluster = IngressFixture::start().await;

    for list in ["limit-whitelist", "limit-allowlist"] {
        cluster.ingress("a/i", ROOT, "");

        assert_eq!(
            cluster.ingress(
                "a/i",
                ROOT,
                &format!("limit-rpm=1; limit-burst-multiplier=2; {list}=127.0.0.3")
            ),
            ""
        );

        for (client, last) in [(1, "503 and too many"), (2, "503"), (3, "200")] {
            for status in ["200", "200", "200", last] {
                expect(
                    &exchange(cluster.connect(client, 0).await, "/").await,
                    status,
                    list,
                );
            }
        }
    }

    cluster.ingress("a/i", ROOT, "limit-rps=1");
    let responses = futures::future::join_all((0..60).map(|_| cluster.get("/"))).await;

    assert!(
        (6..60).contains(
            &responses
                .iter()
                .filter(|response| response.contains("200 OK"))
                .count()
        )
    );

    let (listener, address) = listen().await;
    cluster.service("a/slow", &[address]);
    cluster.ingress(
        "a/i",
        "x.example/ to web, x.example/slow to slow",
        "limit-connections=1",
    );
    let first = tokio::spawn(exchange(cluster.connect(1, 0).await, "/slow"));
    let accepted = listener.accept().await.unwrap();
    cluster.check(&[("/", "503 and too many")]).await;

    expect(
        &exchange(cluster.connect(2, 0).await, "/").await,
        "200",
        "another client",
    );

    drop((listener, accepted));
    expect(&first.await.unwrap(), "502", "");
    cluster.check(&[("/", "200"), ("/", "200")]).await;
}

#[tokio::test]
async fn a_service_decides_about_each_request() {
    let mut cluster = IngressFixture::start().await;
    let url = "auth-url=http://web.b.svc.cluster.local/auth?for=$escaped_request_uri; auth-response-headers=X-User, X-Groups";
    assert_eq!(cluster.ingress("a/i", ROOT, url), "");
    let forged =
        "X-User: forged\r\nX_User: forged\r\nX-Groups: forged\r\nConnection: x-user\r\nX-Original-Url: other";

    cluster
        .check(&[
            (
                &format!("POST /a?b\r\nVerdict: 200\r\n{forged}\r\nContent-Length: 2\r\n\r\nhi"),
                "200 and from a/web and x-user=ada and body=hi and Set-Cookie: session=new and lacks forged and lacks Www-",
            ),
            ("/", "401 and Www-Authenticate: Bearer and lacks from  and lacks Set-Cookie"),
            ("/\r\nVerdict: 403", "403 and lacks from "),
            ("/\r\nVerdict: 302", "500"),
        ])
        .await;

    let asked = "GET /auth?for=%2Fa%3Fb  and x-original-url=http://x.example/a?b\n and x-original-method=POST and \nhost=web.b.svc and body=\n and lacks =other";
    expect(&cluster.received.lock().unwrap()[0], asked, "");
    let options = "auth-signin=https://$host/start; auth-signin-redirect-param=to; auth-method=POST; auth-always-set-cookie=true; auth-request-redirect=/back";
    assert_eq!(cluster.ingress("a/i", ROOT, &format!("{url}; {options}")), "");

    cluster
        .check(&[
            (
                "/a",
                "302 and Location: https://x.example/start?to=http://x.example%2Fa\r",
            ),
            ("/\r\nVerdict: 403", "403 and Set-Cookie"),
        ])
        .await;

    assert_eq!(
        ["POST /auth", "x-auth-request-redirect=/back", "from a/web"].map(|part| cluster.count(part)),
        [2, 2, 1]
    );

    cluster.service("a/down", &[]);

    for (url, status) in [
        ("http://down.a.svc", "500"),
        ("https://secure.a.svc:80/auth", "200"),
    ] {
        cluster.ingress("a/i", ROOT, &format!("auth-url={url}"));
        cluster.check(&[("/\r\nVerdict: 200", status)]).await;
    }
}

#[tokio::test]
async fn a_service_on_the_same_host_must_be_of_the_same_namespace() {
    let mut cluster = IngressFixture::start().await;
    cluster.ingress("a/i", "x.example/app to web", "auth-url=https://$host/auth/check");

    for (key, rules, status) in [
        ("a/open", ROOT, "500"),
        ("b/other", "x.example/auth to web", "500"),
        ("a/own", "x.example/auth/check to next", "200"),
    ] {
        cluster.ingress(key, rules, "");
        cluster.check(&[("/app\r\nVerdict: 200", status)]).await;
    }

    cluster.check(&[("/app", "401")]).await;
}

#[tokio::test]
async fn clients_need_a_certificate_of_the_authority() {
    let mut cluster = IngressFixture::start().await;
    let own = Authority::new("own");
    let between = cluster.authority.intermediate();
    let other = Authority::new("other");

    let revoked = rcgen::CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2020, 1, 1),
        next_update: rcgen::date_time_ymd(2999, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![rcgen::RevokedCertParams {
            serial_number: b"eve".to_vec().into(),
            revocation_time: rcgen::date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };

    cluster.secret(
        "a/ca",
        &[
            ("ca.crt", &own.0.pem()),
            ("ca.crl", &revoked.signed_by(&own.0).unwrap().pem().unwrap()),
        ],
    );

    for (options, pair, wanted) in [
        (
            "",
            Some(own.issue("ada")),
            "200 and verify=SUCCESS and subject-dn=CN=ada\n and issuer-dn=CN=own\n and lacks ssl-client-cert",
        ),
        ("", Some(own.issue("eve")), "400"),
        ("", Some(other.issue("ada")), "400"),
        ("", None, "400"),
        ("secret=tls", Some(between.issue("ada")), "200"),
        (
            "secret=tls; auth-tls-verify-depth=0",
            Some(between.issue("ada")),
            "400",
        ),
        (
            "pass-certificate-to-upstream=true",
            Some(own.issue("ada")),
            "ssl-client-cert=-----BEGIN%20CERTIFICATE-----%0A",
        ),
        ("match-cn=CN=ada$", Some(own.issue("ada")), "200"),
        ("match-cn=CN=ada$", Some(own.issue("b,CN=ada")), "403"),
        (
            "error-page=https://help.example/",
            None,
            "302 and Location: https://help.example/",
        ),
        ("verify-client=optional", None, "200 and verify=NONE"),
        ("verify-client=optional", Some(other.issue("ada")), "400"),
        (
            "verify-client=optional_no_ca",
            Some(other.issue("ada")),
            "200 and verify=FAILED",
        ),
        ("verify-client=off", None, "200 and lacks ssl-client"),
    ] {
        assert_eq!(
            cluster.ingress(
                "a/i",
                "x.example/ to web with tls",
                &format!("auth-tls-secret=a/ca; auth-tls-{options}")
            ),
            ""
        );

        let response = cluster
            .get_secure("x.example", pair, "/\r\nSsl-Client-Subject-Dn: forged")
            .await;

        expect(&response, &format!("{wanted} and lacks forged"), options);
    }
}

#[tokio::test]
async fn client_certificates_cover_the_whole_host_and_no_other() {
    let mut cluster = IngressFixture::start().await;
    let other = Authority::new("other");
    cluster.secret("b/ca", &[("ca.crt", &other.0.pem())]);
    cluster.ingress("a/second", "x.example/second to web, z.example/ to web", "");
    cluster.ingress("a/i", "x.example/ to web with tls", "auth-tls-secret=tls");
    cluster.ingress(
        "b/i",
        "y.example/ to web, z.example/b to web",
        "auth-tls-secret=ca",
    );

    for (name, pair, request, status) in [
        (
            "x.example",
            Some(cluster.authority.issue("ada")),
            "/second",
            "200",
        ),
        ("x.example", None, "/second", "400"),
        ("y.example", Some(other.issue("eve")), "/", "400"),
        ("z.example", None, "/", "421"),
        ("z.example", None, "z.example/", "200"),
    ] {
        expect(&cluster.get_secure(name, pair, request).await, status, name);
    }

    cluster
        .check(&[
            ("/", "308"),
            ("/second", "308"),
            ("/.well-known/acme-challenge/a", "400"),
        ])
        .await;

    cluster.ingress("a/i", ROOT, "auth-tls-secret=missing");
    cluster.check(&[("/second", "503"), ("z.example/", "200")]).await;
}

#[tokio::test]
async fn the_solvers_of_cert_manager_work_under_redirects_and_authentication() {
    let mut cluster = with_users().await;
    let address = cluster.backend("solver").await;
    cluster.service("a/cm-acme-http-solver-a", &[address]);
    let solver =
        |token: &str| format!("x.example/.well-known/acme-challenge/{token} to cm-acme-http-solver-a");

    assert_eq!(
        cluster.ingress(
            "a/solver",
            &solver("own"),
            "whitelist-source-range=0.0.0.0/0,::/0"
        ),
        ""
    );

    for (annotations, status) in [
        (BASIC, "401"),
        ("auth-tls-secret=tls", "400"),
        ("permanent-redirect=https://y.example", "301"),
        ("server-snippet=a", "503"),
    ] {
        let annotations =
            format!("{annotations}; force-ssl-redirect=true; rewrite-target=/b/$1; backend-protocol=HTTPS");

        cluster.ingress(
            "a/i",
            &format!("x.example/(.*) to web, {} with tls", solver("added")),
            &annotations,
        );

        for token in ["own", "added"] {
            let path = format!("/.well-known/acme-challenge/{token}");

            cluster
                .check(&[(&path, &format!("200 and from solver and GET {path} "))])
                .await;
        }

        cluster
            .check(&[("/.well-known/acme-challenge/other", status)])
            .await;
    }
}
