//! `restore --cluster` refuses while a server of the cluster answers.

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::Value;
use tests::api::ApiAccess;
use tests::server::{LOOPBACK, ServerProcess};
use tests::wait::until;

const SYSTEM_CONFIGMAPS: &str = "/api/v1/namespaces/kube-system/configmaps";

/// The guard used to know only the endpoints in the restored state, which also lack all loopback addresses.
#[tokio::test]
async fn a_restore_finds_a_server_at_a_loopback_address_that_only_a_later_backup_has() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut server = ServerProcess::new(folder.path(), "data");
    let backups = folder.path().join("backups").display().to_string();
    let keys = folder.path().join("keys").display().to_string();
    let restored = folder.path().join("restored").display().to_string();
    let mut address = String::new();

    // Each start chooses another port.
    for _ in 0..2 {
        server.kill();
        server.serve(server.with_flags(&LOOPBACK)?)?;
        server.ready().await?;
        address = ApiAccess::read(&server.endpoint.kubeconfig)?
            .address()
            .to_string();

        until("the server has published its address and its CA", async || {
            let all = server
                .must(Method::GET, SYSTEM_CONFIGMAPS, None)
                .await?
                .to_string();
            Ok(all.contains(&format!(r#"api\":\"{address}"#)) && all.contains("kube-root-ca.crt"))
        })
        .await?;

        server.with_data(&format!("backup create {backups} --server https://{address}"))?;
    }

    server.with_data(&format!("backup export-keys {keys} --server https://{address}"))?;
    let listed: Value = serde_json::from_str(&server.run(&format!("backup list {backups} -o json"))?)?;
    let first = &listed[0]["revision"];
    let restore =
        format!("restore --cluster --from {backups} --keys {keys} --at rev:{first} --data-dir {restored}");

    let refusal = server.run(&restore).err().context("a refusal")?.to_string();
    ensure!(
        refusal.contains(&format!("its server at {address} answers")),
        "{refusal}"
    );

    server.kill();
    server.run(&restore).map(drop)
}
