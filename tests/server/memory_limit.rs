//! A server whose objects exceed the memory limit, as after a move to a smaller host, starts and lets them be deleted.

use std::process::Command;

use anyhow::{Result, ensure};
use http::Method;
use serde_json::json;
use tests::api::ApiAccess;
use tests::cluster::{DevServer, kontiki};
use tests::server::succeed;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn a_server_over_its_limit_starts_and_deletes() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let start = || DevServer::with_data(Command::new(kontiki()?), &data, folder.path(), &[]);
    let map = |name: &str, bytes| json!({"metadata": {"name": name}, "data": {"a": "x".repeat(bytes)}});

    let dev = start()?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;

    for name in ["a", "b"] {
        ensure!(api.send(Method::POST, MAPS, Some(&map(name, 900_000))).await?.0 == 201);
    }

    let limit = ["config", "set", "memory-limit=1Mi", "--kubeconfig"];
    succeed(Command::new(kontiki()?).args(limit).arg(&dev.kubeconfig))?;
    dev.kill()?;

    let dev = start()?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    ensure!(api.send(Method::POST, MAPS, Some(&map("c", 1))).await?.0 == 507);
    ensure!(api.send(Method::DELETE, MAPS, None).await?.0 == 200);
    ensure!(api.send(Method::POST, MAPS, Some(&map("c", 1))).await?.0 == 201);
    Ok(())
}
