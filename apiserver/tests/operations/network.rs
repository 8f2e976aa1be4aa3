//! What holds for clients that come over the network: the lifetime of their credentials, their share of the memory, and what
//! the audit log says about them.

mod accepting;
mod administration;
mod revocation;
mod tokens;

use self::administration::{FakeAdministration, join_token};
use super::{MAPS, TRANSACTIONS, assert_says, limited, map};
use access::pki::{CertificateAuthority, IssuedCertificate, RenewableCertificate, trusting};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups, users};
use apiserver::{ApiServer, ApiServerConfig, AuditLimits, Auditor, ServingTls};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

const EVERYTHING: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [{level: RequestResponse}]}";

struct Server {
    api: ApiServer,
    administration: Arc<FakeAdministration>,
    authority: CertificateAuthority,
    port: u16,
    folder: tempfile::TempDir,
}

struct Client(SendRequest<String>);

impl Server {
    async fn start() -> Self {
        Self::start_with(EVERYTHING).await
    }

    async fn start_with(policy: &str) -> Self {
        Self::start_as(ApiServerConfig::new(ServiceAccountSigner::generate()), policy).await
    }

    async fn start_as(mut config: ApiServerConfig, policy: &str) -> Self {
        let authority = CertificateAuthority::create("kubernetes", Timestamp::now()).expect("an authority");

        let own = authority
            .server("localhost", &["127.0.0.1".to_owned()], Timestamp::now())
            .expect("a certificate");

        let folder = tempfile::tempdir().expect("a folder");
        let client_roots = vec![authority.certificate().clone()];

        config.tls = Some(ServingTls {
            certificate: RenewableCertificate::of(&own).expect("a certificate with its key"),
            client_roots,
        });

        config.audit = Some(
            Auditor::open(Some(policy), &folder.path().join("log"), AuditLimits::default())
                .expect("an audit log"),
        );

        let administration = Arc::new(FakeAdministration::default());
        config.administration = Some(administration.clone());
        config.join_token = Some(Arc::new(|token| token == join_token("ab")));

        config.signer.wait().await.expect("a key");

        let api = ApiServer::new(
            config,
            Store::open(StoreOptions::in_memory(), Env::system())
                .await
                .expect("a store"),
        );

        api.bootstrap().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = api.clone();
        let port = listener.local_addr().expect("an address").port();
        tokio::spawn(async move { server.serve(listener).await });

        Self {
            api,
            administration,
            authority,
            port,
            folder,
        }
    }

    fn master(&self, name: &str, now: Timestamp) -> IssuedCertificate {
        self.authority
            .client(name, Some(groups::MASTERS), now)
            .expect("a certificate")
    }

    fn connector(&self, issued: Option<&IssuedCertificate>) -> TlsConnector {
        let identity = issued.map(|issued| (vec![issued.certificate.clone()], issued.key()));

        TlsConnector::from(Arc::new(
            trusting([self.authority.certificate().clone()], identity).expect("a client"),
        ))
    }

    async fn connect(&self, connector: &TlsConnector) -> Option<Client> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))
            .await
            .expect("the server listens");

        Self::begin(connector, stream).await
    }

    async fn begin(connector: &TlsConnector, stream: TcpStream) -> Option<Client> {
        let stream = connector
            .connect("127.0.0.1".try_into().expect("a name"), stream)
            .await
            .ok()?;

        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection);
        Some(Client(sender))
    }

    async fn client(&self, name: &str) -> Client {
        self.connect(&self.connector(Some(&self.master(name, Timestamp::now()))))
            .await
            .expect("a connection")
    }

    async fn audit_log(&self) -> String {
        self.api.flush_audit().await;
        std::fs::read_to_string(self.folder.path().join("log")).expect("the audit log")
    }
}

impl Client {
    /// `line` is the method and the path. `None` if the connection has failed.
    async fn begin(
        &mut self,
        line: &str,
        headers: &[(&str, &str)],
        body: String,
    ) -> Option<Response<Incoming>> {
        let (method, path) = line.split_once(' ').expect("a method and a path");

        let request = Request::builder()
            .method(method)
            .uri(format!("https://127.0.0.1{path}"));

        let request = headers
            .iter()
            .fold(request, |request, (name, value)| request.header(*name, *value));

        self.0
            .send_request(
                request
                    .header("content-type", "application/json")
                    .body(body)
                    .expect("a request"),
            )
            .await
            .ok()
    }

    async fn send(
        &mut self,
        line: &str,
        headers: &[(&str, &str)],
        body: impl ToString,
    ) -> Option<(u16, Value)> {
        let (head, body) = self.begin(line, headers, body.to_string()).await?.into_parts();
        let bytes = body.collect().await.ok()?.to_bytes();
        let text = || String::from_utf8_lossy(&bytes).into();

        Some((
            head.status.as_u16(),
            serde_json::from_slice(&bytes).unwrap_or_else(|_| text()),
        ))
    }

    /// The code of a sign-in, and the header with the token of its session.
    async fn sign_in(&mut self) -> Option<(String, String)> {
        let code = self.send("POST /kontiki/v1/sign-in", &[], "").await?.1["code"]
            .as_str()?
            .to_owned();

        let (_, session) = self
            .send("POST /ui/session", &[("kontiki-code", &code)], "")
            .await?;

        Some((code, format!("Bearer {}", session["token"].as_str()?)))
    }
}

#[tokio::test]
async fn an_expired_certificate_ends_its_connections_watches_and_sessions() {
    let server = Server::start().await;
    let now = Timestamp::now();

    let lifetime = access::authn::expiry_of_certificate(&server.master("ann", now).certificate)
        .unwrap()
        .duration_since(now);

    let watch = format!("GET {MAPS}?watch=1");
    let list = format!("GET {MAPS}");

    let begin = async |seconds| {
        let issued = server.master(
            "ann",
            Timestamp::now() - lifetime + SignedDuration::from_secs(seconds),
        );

        let connector = server.connector(Some(&issued));
        let mut page = server.connect(&server.connector(None)).await?;
        let mut own = server.connect(&connector).await?;
        let (_, session) = own.sign_in().await?;

        let watches = [
            own.begin(&watch, &[], String::new()).await?,
            page.begin(&watch, &[("authorization", &session)], String::new())
                .await?,
        ];

        watches
            .iter()
            .all(|watch| watch.status() == 200)
            .then_some((connector, own, session, watches))
    };

    // On a busy machine, the first certificate can expire too early.
    let (connector, mut own, session, watches) = match begin(2).await {
        Some(begun) => begun,
        None => begin(30).await.expect("the certificate is accepted"),
    };

    for watch in watches {
        let ending = tokio::time::timeout(std::time::Duration::from_secs(120), watch.into_body().collect());
        assert!(ending.await.expect("the watch ends").is_err());
    }

    assert_eq!(own.send(&list, &[], "").await, None);
    let mut page = server.connect(&server.connector(None)).await.unwrap();

    assert_eq!(
        page.send(&list, &[("authorization", &session)], "")
            .await
            .unwrap()
            .0,
        401
    );

    // This client would resume its TLS session.
    let again = async { server.connect(&connector).await?.send(&list, &[], "").await };
    assert_eq!(again.await, None);
}

#[tokio::test]
async fn the_certificate_for_agents_is_no_credential_of_the_api() {
    let server = Server::start().await;
    let list = format!("GET {MAPS}");

    assert_eq!(
        server.client("admin").await.send(&list, &[], "").await.unwrap().0,
        200
    );

    let (code, _) = server
        .client(users::KUBELET_CLIENT)
        .await
        .send(&list, &[], "")
        .await
        .unwrap();

    assert!(matches!(code, 401 | 403), "{code}");
}

#[tokio::test]
async fn a_large_list_reaches_its_client_whole_and_the_audit_log_without_its_content() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    let maps = "/api/v1/namespaces/default/configmaps";

    for number in 0..6 {
        let map = json!({"metadata": {"name": format!("m{number}"), "labels": {"a": "b"}}, "data": {"a": "x".repeat(800_000)}});
        admin.send(&format!("POST {maps}"), &[], map).await.unwrap();
        server.api.flush_audit().await;
    }

    for (limit, is_recorded) in [(1, true), (6, false)] {
        let path = format!("{maps}?labelSelector=a&limit={limit}");
        let (_, list) = admin.send(&format!("GET {path}"), &[], "").await.unwrap();
        assert_eq!(list["items"].as_array().unwrap().len(), limit);
        let log = server.audit_log().await;

        let event = log
            .lines()
            .find(|line| line.contains(&format!("limit={limit}\"")))
            .unwrap();

        assert_eq!(event.contains("\"responseObject\""), is_recorded);

        assert_eq!(
            event.contains("\"audit.k8s.io/truncated\":\"true\""),
            !is_recorded
        );
    }
}

#[tokio::test]
async fn the_audit_log_has_no_code_and_no_token() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let (code, session) = admin.sign_in().await.unwrap();

    let (_, edit) = admin
        .send(
            "PUT /kontiki/v1/session?edit=true",
            &[("authorization", &session)],
            "",
        )
        .await
        .unwrap();

    admin
        .send(
            &format!("POST {accounts}"),
            &[],
            json!({"metadata": {"name": "robot"}}),
        )
        .await
        .unwrap();

    let (_, issued) = admin
        .send(&format!("POST {accounts}/robot/token"), &[], "{}")
        .await
        .unwrap();

    let token = issued["status"]["token"].as_str().unwrap();
    let review = json!({"spec": {"token": token}});

    admin
        .send("POST /apis/authentication.k8s.io/v1/tokenreviews", &[], review)
        .await
        .unwrap();

    admin
        .send(&format!("GET /version?access_token={token}"), &[], "")
        .await
        .unwrap();

    assert_eq!(
        admin.send("POST /kontiki/v1/keys", &[], "").await.unwrap().1,
        "t0p"
    );

    let log = server.audit_log().await;

    for secret in [
        &code,
        &session["Bearer ".len()..],
        edit["token"].as_str().unwrap(),
        token,
        "\"t0p",
    ] {
        assert!(!log.contains(secret), "{secret}");
    }

    for part in [
        "/kontiki/v1/sign-in",
        "/kontiki/v1/keys",
        "system:serviceaccount:default:robot",
    ] {
        assert!(log.contains(part), "{part}");
    }
}

#[tokio::test]
async fn the_items_of_a_transaction_keep_impersonator_and_source() {
    let server = Server::start().await;

    limited(
        &server.api,
        &server
            .api
            .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test"),
        &["create"],
    )
    .await;

    let mut admin = server.client("admin").await;
    let line = format!("POST {TRANSACTIONS}");
    let headers = [("impersonate-user", "create"), ("x-forwarded-for", "192.0.2.7")];

    let (code, _) = admin
        .send(&line, &headers, json!({"items": [{"create": map("one", "1")}]}))
        .await
        .unwrap();

    assert_eq!(code, 200);
    let log = server.audit_log().await;

    let event: Value = serde_json::from_str(
        log.lines()
            .find(|line| line.contains("kontiki.local/staged"))
            .unwrap(),
    )
    .unwrap();

    assert_eq!(
        json!([
            event["user"]["username"],
            event["impersonatedUser"]["username"],
            event["sourceIPs"]
        ]),
        json!(["admin", "create", ["192.0.2.7", "127.0.0.1"]])
    );

    let (_, refused) = admin
        .send(&line, &headers, json!({"items": [{"delete": map("one", "")}]}))
        .await
        .unwrap();

    assert_says(&refused, "User \"create\" cannot delete");
}

/// An item that is too deep for any tree shows which step has refused it.
#[tokio::test]
async fn an_item_is_measured_and_authorized_before_it_is_parsed() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    let line = format!("POST {TRANSACTIONS}");

    let items = |verb: &str, rest: &str| {
        let object = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"a"}},{rest}}}"#);
        format!(r#"{{"items":[{{"{verb}":{object}}}]}}"#)
    };

    let deep = |levels| {
        items(
            "create",
            &format!(r#""x":{}{}"#, "[".repeat(levels), "]".repeat(levels)),
        )
    };

    let stranger = [("impersonate-user", "stranger")];

    for (headers, body, code, text) in [
        (&stranger[..], deep(1000), 403, "cannot create"),
        (&[], deep(2 << 20), 413, "items[0] has more than 3145728 bytes"),
        (
            &[],
            items("create", r#""metadata":{"name":"b"}"#),
            400,
            "duplicate field `metadata`",
        ),
    ] {
        let (got, status) = admin.send(&line, headers, body).await.unwrap();
        assert_eq!(got, code, "{status}");
        assert_says(&status, text);
    }

    // JSON that some readers of YAML refuse.
    let escaped = items("apply", "\n\t\"data\":\t{\"a\"\n:\"\\ud83d\\ude00\\/\"}");

    assert_eq!(
        admin
            .send(&line, &[], escaped)
            .await
            .map(|(code, status)| (code, status["message"].clone())),
        Some((200, Value::Null))
    );

    assert_eq!(
        admin.send(&format!("GET {MAPS}/a"), &[], "").await.unwrap().1["data"]["a"],
        "\u{1f600}/"
    );
}

#[tokio::test]
async fn a_user_who_does_not_read_responses_gets_no_more_large_ones() {
    let server =
        Server::start_with("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: None}]}").await;

    let mut ann = server.client("ann").await;
    let large = format!("GET {MAPS}/large");

    ann.send(&format!("POST {MAPS}"), &[], map("large", &"x".repeat(1_000_000)))
        .await
        .unwrap();

    let mut unread = Vec::new();

    while let Some(response) = ann
        .begin(&large, &[], String::new())
        .await
        .filter(|response| response.status() == 200)
    {
        unread.push(response);
        assert!(unread.len() < 64);
    }

    assert!(unread.len() > 32, "{}", unread.len());

    let code = async |user, line: &str, body: Value| {
        server.client(user).await.send(line, &[], body).await.unwrap().0
    };

    assert_eq!(
        code("ann", &format!("PUT {MAPS}/large"), map("large", "")).await,
        429
    );

    assert_eq!(code("ann", &format!("POST {MAPS}"), map("small", "")).await, 201);
    assert_eq!(code("bob", &large, Value::Null).await, 200);
    drop(unread);
    super::until(async || code("ann", &large, Value::Null).await == 200).await;
}

#[tokio::test]
async fn a_panic_is_answered_and_counted() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    assert_eq!(
        admin
            .send("GET /kontiki/v1/feature-level", &[], "")
            .await
            .unwrap()
            .0,
        500
    );
    let (_, page) = admin.send("GET /metrics", &[], "").await.unwrap();

    assert!(
        page.as_str()
            .unwrap()
            .contains("kontiki_panics_total{component=\"request\"} 1\n")
    );
}
