//! What the join token opens, and what the audit log says about administrative requests.

use super::{Client, MAPS, Server};
use apiserver::{
    AdminOperation, AdminRequest, AdminResponse, ClusterAdministration, JOIN_TOKEN_USER, JoinRequest,
    JoinResponse,
};
use futures::future::BoxFuture;
use jiff::Timestamp;
use json_tree::json;
use tokio::sync::Notify;

/// Answers with a secret. It panics for the feature levels, and a restore ends when the test says so.
#[derive(Default)]
pub(super) struct FakeAdministration {
    restore_began: Notify,
    restore_may_end: Notify,
}

impl ClusterAdministration for FakeAdministration {
    fn execute(&self, request: AdminRequest) -> BoxFuture<'_, AdminResponse> {
        Box::pin(async move {
            assert_ne!(request.operation, AdminOperation::FeatureLevels, "on purpose");

            if request.operation == AdminOperation::Restore {
                self.restore_began.notify_one();
                self.restore_may_end.notified().await;
            }

            AdminResponse {
                result: Ok(json!("t0p")),
                annotations: vec![("executed".to_owned(), format!("{:?}", request.operation))],
            }
        })
    }

    fn join(&self, _: JoinRequest) -> BoxFuture<'_, JoinResponse> {
        unreachable!("no host joins in these tests")
    }
}

/// The server accepts the token with the secret `ab`.
pub(super) fn join_token(secret: &str) -> String {
    format!("KT1.{}.{}", "00".repeat(32), secret.repeat(16))
}

async fn code(client: &mut Client, line: &str, token: &str) -> u16 {
    let bearer = format!("Bearer {token}");
    client
        .send(line, &[("authorization", &bearer)], "")
        .await
        .expect("a response")
        .0
}

#[tokio::test]
async fn the_join_token_opens_only_the_administrative_endpoints() {
    let server = Server::start().await;
    let mut admin = server.client("admin").await;
    let mut client = server.connect(&server.connector(None)).await.unwrap();
    let token = join_token("ab");

    // Neither does the name of its user give the permissions of the token, nor a role for that name further ones.
    let certificate = server
        .authority
        .client(JOIN_TOKEN_USER, None, Timestamp::now())
        .unwrap();
    let mut namesake = server
        .connect(&server.connector(Some(&certificate)))
        .await
        .unwrap();
    assert_eq!(code(&mut namesake, "GET /kontiki/v1/members", "").await, 403);

    let binding = json!({
        "metadata": {"name": "token"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": JOIN_TOKEN_USER}],
    });

    let bindings = "POST /apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
    assert_eq!(admin.send(bindings, &[], binding).await.unwrap().0, 201);

    for (line, expected) in [
        ("GET /kontiki/v1/status", 200),
        ("GET /kontiki/v1/members", 200),
        ("DELETE /kontiki/v1/members/8", 200),
        ("POST /kontiki/v1/backups", 200),
        ("DELETE /kontiki/v1/members/x", 403),
        ("GET /kontiki/v1/store", 403),
        ("POST /kontiki/v1/transactions", 403),
        ("POST /kontiki/v1/sign-in", 403),
        ("GET /version", 403),
        (&format!("GET {MAPS}"), 403),
    ] {
        assert_eq!(code(&mut client, line, &token).await, expected, "{line}");
        assert_eq!(code(&mut client, line, &join_token("cd")).await, 401, "{line}");
    }

    // Node agents and other API servers ask in this way.
    let reviews = "POST /apis/authentication.k8s.io/v1/tokenreviews";
    let (_, review) = admin
        .send(reviews, &[], json!({"spec": {"token": token}}))
        .await
        .unwrap();
    assert!(review["status"]["error"].is_string(), "{review}");
}

#[tokio::test]
async fn a_restore_is_audited_although_its_client_is_lost() {
    let server = Server::start().await;
    let mut client = server.client("ann").await;

    tokio::select! {
        _ = client.send("POST /kontiki/v1/restore", &[], "{}") => panic!("the restore has not ended"),
        () = server.administration.restore_began.notified() => {}
    }

    // The server reads the reset of the first request before this one.
    client.send("GET /version", &[], "").await.unwrap();
    server.administration.restore_may_end.notify_one();

    let is_event =
        |line: &str| line.contains(r#""username":"ann""#) && line.contains(r#""executed":"Restore""#);
    crate::until(async || server.audit_log().await.lines().any(is_event)).await;
}
