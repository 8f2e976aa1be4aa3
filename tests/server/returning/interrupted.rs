//! An undelete that is too large for one transaction, whose server crashes. A restore writes in the same way.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::json;
use tests::api::ApiAccess;
use tests::cluster::kontiki;
use tests::server::{LOOPBACK, ServerProcess};
use tests::wait::{Wait, until};

const NAMESPACES: &str = "/api/v1/namespaces";
const SECRETS: &str = "/api/v1/namespaces/shop/secrets";
/// With a megabyte in each, they exceed one transaction.
const COUNT: usize = 19;

#[tokio::test]
async fn a_server_completes_a_large_undelete_after_its_crash() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut server = ServerProcess::new(folder.path(), "data");
    server.serve(server.with_flags(&LOOPBACK)?)?;
    server.ready().await?;

    let namespace = json!({"metadata": {"name": "shop"}});
    server.must(Method::POST, NAMESPACES, Some(&namespace)).await?;
    let data = json!({"release": "AAAA".repeat(250_000)});

    for number in 0..COUNT {
        let secret = json!({"metadata": {"name": format!("part-{number}")}, "data": data});
        server.must(Method::POST, SECRETS, Some(&secret)).await?;
    }

    server
        .must(Method::DELETE, "/api/v1/namespaces/shop", None)
        .await?;
    until("the namespace is gone", async || {
        Ok(!has_namespace(&server).await?)
    })
    .await?;

    let mut undelete = server
        .command(&kontiki()?)
        .args(["undelete", "namespace/shop", "--kubeconfig"])
        .arg(&server.endpoint.kubeconfig)
        .stdout(Stdio::null())
        .spawn()?;

    let first_part = Wait::MINUTE.every_ms(2);
    first_part
        .until("the namespace is back", async || has_namespace(&server).await)
        .await?;
    server.kill();
    undelete.wait()?;

    server.serve(server.with_flags(&LOOPBACK)?)?;
    server.ready().await?;
    let access = ApiAccess::read(&server.endpoint.kubeconfig)?;
    server.with_data(&format!("volume wait --server https://{}", access.address()))?;

    let secrets = server.must(Method::GET, SECRETS, None).await?;
    let secrets = secrets["items"].as_array().context("items")?;
    ensure!(secrets.len() == COUNT, "{} Secrets are back", secrets.len());
    ensure!(secrets.iter().all(|secret| secret["data"] == data));

    let records = server
        .must(Method::GET, "/api/v1/namespaces/kube-system/configmaps", None)
        .await?;
    ensure!(
        !records.to_string().contains("journal"),
        "a part of the journal is left"
    );
    Ok(())
}

async fn has_namespace(server: &ServerProcess) -> Result<bool> {
    let all = server.must(Method::GET, NAMESPACES, None).await?;
    Ok(all.to_string().contains("\"shop\""))
}
