//! The only server skips revisions after a boot of its host.

use std::path::Path;

use anyhow::{Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::hosts::Hosts;
use tests::ledger::CONFIGMAPS;
use tests::server::ServerProcess;

use super::steps::{start, write, written};

pub async fn the_history_and_the_backups_span_the_skipped_revisions(
    hosts: &Hosts,
    folder: &Path,
) -> Result<()> {
    let mut server = ServerProcess::on(hosts, 0, folder, "data");
    let changed = format!("{CONFIGMAPS}/changed");
    let version = |value: &str| json!({"metadata": {"name": "changed"}, "data": {"value": value}});

    start(&mut server, None).await?;
    server.ask("backup schedule backups")?;
    server
        .must(Method::POST, CONFIGMAPS, Some(&version("before")))
        .await?;
    let before = write(&server, "deleted").await?;
    server
        .must(Method::DELETE, &format!("{CONFIGMAPS}/deleted"), None)
        .await?;

    server.kill();
    std::fs::write(server.data.join("server/last-start"), "of another boot")?;
    start(&mut server, None).await?;

    server
        .must(Method::PUT, &changed, Some(&version("after")))
        .await?;
    let after = write(&server, "booted").await?;
    ensure!(after > before + 1_000_000_000, "{before} {after}");

    let kubeconfig = format!("--kubeconfig {}", server.endpoint.kubeconfig.display());
    server.run(&format!("undelete configmap/deleted {kubeconfig}"))?;
    ensure!(written(&server).await? == "booted changed deleted");

    let value = async || -> Result<Value> {
        Ok(server.must(Method::GET, &changed, None).await?["data"]["value"].clone())
    };

    for source in ["", " --from backups"] {
        for (revision, expected) in [(before, "before"), (after, "after")] {
            server.ask(&format!("restore configmap/changed --at rev:{revision}{source}"))?;
            ensure!(value().await? == expected, "rev:{revision}{source}");
        }
    }

    server.run(&format!(
        "revert configmap/changed --to rev:{before} {kubeconfig}"
    ))?;
    ensure!(value().await? == "before");
    Ok(())
}
