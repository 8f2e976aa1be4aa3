//! Revoked certificates and sessions on one server. tests/server/revocations has three servers, restarts and restores.

use super::{Client, MAPS, Server};
use access::authn::ClientCertificate;
use access::groups;
use access::pki::{CertificateRequest, IssuedCertificate};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";

/// A CertificateSigningRequest that is stored, and not signed yet.
struct OpenRequest {
    path: String,
    request: CertificateRequest,
}

impl Client {
    async fn must(&mut self, line: &str, body: Value) -> Value {
        let (code, answer) = self.send(line, &[], body).await.expect("a response");
        assert!(code < 300, "{line}: {answer}");
        answer
    }

    async fn revoke(&mut self, query: &str) -> Value {
        self.must(&format!("POST /kontiki/v1/revocations?{query}"), json!({}))
            .await
    }

    async fn request(&mut self, user: &str, group: &str) -> OpenRequest {
        let request = CertificateRequest::create(user, group, &[]).expect("a request");

        let spec = json!({
            "request": STANDARD.encode(&request.request_pem), "signerName": "kubernetes.io/kube-apiserver-client",
            "usages": ["digital signature", "client auth"],
        });

        let object = json!({"metadata": {"generateName": "test-"}, "spec": spec});
        let created = self.must(&format!("POST {REQUESTS}"), object).await;
        let path = format!(
            "{REQUESTS}/{}",
            created["metadata"]["name"].as_str().expect("a name")
        );
        OpenRequest { path, request }
    }
}

impl Server {
    /// Does what the controller does.
    async fn sign(&self, OpenRequest { path, request }: OpenRequest) -> IssuedCertificate {
        let mut signer = self.client("signer").await;
        let mut object = signer.must(&format!("GET {path}"), Value::Null).await;
        object["status"]["conditions"] = json!([{"type": "Approved", "status": "True"}]);
        let mut object = signer.must(&format!("PUT {path}/approval"), object).await;

        let der = apiserver::signing::read(&object).expect("a valid request").der;
        let usages = ["digital signature", "client auth"];
        let pem = self
            .authority
            .sign_request(&der, &usages, None, Timestamp::now())
            .expect("a certificate");
        object["status"]["certificate"] = STANDARD.encode(&pem).into();
        signer.must(&format!("PUT {path}/status"), object).await;

        IssuedCertificate::from_pem(pem.as_bytes(), request.key_pem.as_bytes()).expect("PEM")
    }

    async fn holder(&self, issued: &IssuedCertificate) -> Client {
        self.connect(&self.connector(Some(issued)))
            .await
            .expect("a connection")
    }

    async fn accepts(&self, issued: &IssuedCertificate) -> bool {
        let response = self.holder(issued).await.send("GET /api", &[], "").await;
        let (code, _) = response.expect("a response");
        assert!(code == 200 || code == 401, "{code}");
        code == 200
    }
}

fn id(issued: &IssuedCertificate) -> String {
    ClientCertificate::parse(&issued.certificate).expect("a user").id
}

#[tokio::test]
async fn a_revoked_certificate_ends_its_connections_watches_sessions_and_links() {
    let server = Server::start().await;
    let [lost, kept] = [(); 2].map(|()| server.master("ann", Timestamp::now()));
    let mut ann = server.holder(&lost).await;
    let mut page = server.connect(&server.connector(None)).await.unwrap();
    let (_, session) = ann.sign_in().await.unwrap();
    let session = [("authorization", &*session)];
    let link = ann.must("POST /kontiki/v1/sign-in", Value::Null).await;

    let watch = format!("GET {MAPS}?watch=1");
    let own_watch = ann.begin(&watch, &[], String::new()).await.unwrap();
    let page_watch = page.begin(&watch, &session, String::new()).await.unwrap();

    // The response reaches a client that revokes its own certificate.
    let report = ann.revoke(&format!("id={}", id(&lost))).await;
    assert_eq!(report["revoked"][0]["id"], id(&lost));

    for watch in [page_watch, own_watch] {
        assert_eq!(watch.status(), 200);
        let ending = tokio::time::timeout(std::time::Duration::from_secs(120), watch.into_body().collect());
        assert!(ending.await.expect("the watch ends").is_err());
    }

    let mut page = server.connect(&server.connector(None)).await.unwrap();
    let code = [("kontiki-code", link["code"].as_str().unwrap())];
    assert_eq!(page.send("GET /api", &session, "").await.unwrap().0, 401);
    assert_eq!(page.send("POST /ui/session", &code, "").await.unwrap().0, 401);
    assert!(!server.accepts(&lost).await);
    assert!(server.accepts(&kept).await);

    // A node agent passes on the certificate of its own client.
    for (issued, is_allowed) in [(&lost, false), (&kept, true)] {
        let spec = json!({
            "user": "ann", "groups": [groups::MASTERS], "resourceAttributes": {"verb": "get", "resource": "nodes"},
            "extra": {"kontiki.local/client-certificate": [STANDARD.encode(&issued.certificate)]},
        });

        let line = "POST /apis/authorization.k8s.io/v1/subjectaccessreviews";
        let review = server
            .client("node")
            .await
            .must(line, json!({"spec": spec}))
            .await;
        assert_eq!(review["status"]["allowed"], is_allowed);
    }
}

#[tokio::test]
async fn the_revocation_of_a_user_ends_what_was_issued_or_requested_before_it() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    let unseen = server.master("ann", Timestamp::now() - SignedDuration::from_hours(24));
    let earlier = server.sign(admin.request("ann", "team").await).await;
    let pending = admin.request("ann", "team").await;

    admin.revoke("user=ann").await;
    let signed_late = server.sign(pending).await;
    let later = server.sign(admin.request("ann", "team").await).await;

    for issued in [&unseen, &earlier, &signed_late] {
        assert!(!server.accepts(issued).await);
    }

    assert!(server.accepts(&later).await);
    admin.revoke("user=ann").await;
    assert!(!server.accepts(&later).await);
}

#[tokio::test]
async fn only_an_administrator_revokes_and_learns_what_the_user_has_made() {
    let server = Server::start().await;
    let mut thief = server.client("thief").await;
    let keeper = server.sign(thief.request("keeper", "team").await).await;

    let binding = json!({
        "metadata": {"name": "keeper"}, "subjects": [{"kind": "User", "name": "keeper"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
    });

    let accounts = "POST /api/v1/namespaces/default/serviceaccounts";
    thief.must(&format!("POST {BINDINGS}"), binding).await;
    thief.must(accounts, json!({"metadata": {"name": "robot"}})).await;
    thief
        .must(&format!("{accounts}/robot/token"), json!({"spec": {}}))
        .await;

    for line in [
        "POST /kontiki/v1/revocations?user=admin",
        "GET /kontiki/v1/certificates",
    ] {
        assert_eq!(
            server.holder(&keeper).await.send(line, &[], "").await.unwrap().0,
            403
        );
    }

    let mut admin = server.client("admin").await;

    for (query, code) in [
        ("", 400),
        ("id=0123456789abcdef", 404),
        ("user=kube-apiserver-kubelet-client", 400),
        ("user=kubernetes-admin", 400),
    ] {
        let line = format!("POST /kontiki/v1/revocations?{query}");
        assert_eq!(admin.send(&line, &[], "").await.unwrap().0, code, "{query}");
    }

    let report = admin.revoke("user=thief").await;
    assert_eq!(report["requested"][0]["id"], id(&keeper));
    assert_eq!(report["requested"][0]["bindings"][0]["role"], "view");

    let grants = report["grants"].as_array().unwrap().iter();
    let mut names: Vec<&str> = grants.filter_map(|grant| grant["name"].as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["keeper", "robot"]);
}

#[tokio::test]
async fn the_certificates_of_a_node_end_with_it_and_its_host_can_join_again() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    admin
        .must("POST /api/v1/nodes", json!({"metadata": {"name": "one"}}))
        .await;
    let first = server
        .sign(admin.request("system:node:one", groups::NODES).await)
        .await;
    assert!(server.accepts(&first).await);

    let renewal = server
        .holder(&first)
        .await
        .request("system:node:one", groups::NODES)
        .await;
    admin.must("DELETE /api/v1/nodes/one", json!({})).await;
    let renewed = server.sign(renewal).await;
    let second = server
        .sign(admin.request("system:node:one", groups::NODES).await)
        .await;

    assert!(!server.accepts(&first).await);
    assert!(!server.accepts(&renewed).await);
    assert!(server.accepts(&second).await);
}
