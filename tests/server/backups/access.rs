//! A user leaves, and a namespace is restricted. Then the namespace and the cluster go back to the time before.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::hosts::Hosts;
use tests::server::ServerProcess;

use super::steps::{start, write, written};

const NAMESPACE: &str = "/api/v1/namespaces/default";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
const ENFORCE: &str = "pod-security.kubernetes.io/enforce";

pub async fn a_namespace_and_the_cluster_keep_their_access(hosts: &Hosts, folder: &Path) -> Result<()> {
    let mut server = ServerProcess::on(hosts, 0, folder, "data");
    start(&mut server, None).await?;
    server.ask("backup schedule backups")?;
    server.with_data("backup export-keys keys")?;

    let binding = json!({
        "metadata": {"name": "departed"}, "subjects": [{"kind": "User", "name": "departed"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "edit"},
    });

    create(&server, BINDINGS, binding).await?;
    create(&server, ACCOUNTS, json!({"metadata": {"name": "robot"}})).await?;
    let request = create(&server, &format!("{ACCOUNTS}/robot/token"), json!({"spec": {}})).await?;
    let token = &request["status"]["token"];
    ensure!(is_accepted(&server, token).await?);
    write(&server, "first").await?;
    let before = write(&server, "early").await?;

    for path in [format!("{BINDINGS}/departed"), format!("{ACCOUNTS}/robot")] {
        server.must(Method::DELETE, &path, None).await?;
    }

    create(
        &server,
        POLICIES,
        json!({"metadata": {"name": "deny"}, "spec": {"podSelector": {}}}),
    )
    .await?;
    let mut namespace = server.must(Method::GET, NAMESPACE, None).await?;
    namespace["metadata"]["labels"][ENFORCE] = json!("restricted");
    server.must(Method::PUT, NAMESPACE, Some(&namespace)).await?;
    write(&server, "late").await?;

    let report = server.ask(&format!("restore -n default --at rev:{before}"))?;
    check(&server, &report, token).await?;

    write(&server, "later").await?;
    server.kill();
    std::fs::remove_dir_all(&server.data)?;
    let report = server.with_data(&format!(
        "restore --cluster --from backups --keys keys --at rev:{before}"
    ))?;
    start(&mut server, None).await?;
    check(&server, &report, token).await?;

    // The user names the object.
    let line = report
        .lines()
        .find(|line| line.contains("/departed"))
        .context("a line")?;
    let (_, command) = line.split_once("run: kontiki ").context("a command")?;
    server.run(command)?;
    ensure!(exists(&server, &format!("{BINDINGS}/departed")).await?);
    Ok(())
}

async fn check(server: &ServerProcess, report: &str, token: &Value) -> Result<()> {
    ensure!(written(server).await? == "early first", "{report}");
    ensure!(
        !exists(server, &format!("{BINDINGS}/departed")).await?,
        "{report}"
    );
    ensure!(exists(server, &format!("{POLICIES}/deny")).await?, "{report}");
    ensure!(exists(server, &format!("{ACCOUNTS}/robot")).await?, "{report}");
    ensure!(!is_accepted(server, token).await?, "{report}");

    let namespace = server.must(Method::GET, NAMESPACE, None).await?;
    ensure!(
        namespace["metadata"]["labels"][ENFORCE] == "restricted",
        "{report}"
    );

    for command in [
        "kontiki restore -n default rolebindings.rbac.authorization.k8s.io/departed --at rev:",
        "kontiki restore namespaces/default --at rev:",
        "kubectl delete -n default networkpolicies.networking.k8s.io/deny",
    ] {
        ensure!(report.contains(command), "{report}");
    }

    Ok(())
}

async fn create(server: &ServerProcess, collection: &str, object: Value) -> Result<Value> {
    server.must(Method::POST, collection, Some(&object)).await
}

async fn exists(server: &ServerProcess, path: &str) -> Result<bool> {
    let (status, answer) = server.api().await?.send(Method::GET, path, None).await?;
    ensure!(status.is_success() || status == StatusCode::NOT_FOUND, "{answer}");
    Ok(status.is_success())
}

async fn is_accepted(server: &ServerProcess, token: &Value) -> Result<bool> {
    let review = json!({"spec": {"token": token}});
    let review = create(server, "/apis/authentication.k8s.io/v1/tokenreviews", review).await?;
    Ok(review["status"]["authenticated"] == true)
}
