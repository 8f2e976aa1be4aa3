//! A server whose disks are not mounted. An empty directory stands for the mount point; tests/vm/disks.sh has real mounts.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use tests::hosts::Hosts;
use tests::server::ServerProcess;
use tests::wait::until;

use super::steps::{start, write, written};

pub async fn a_missing_disk_is_not_an_empty_one(hosts: &Hosts, folder: &Path) -> Result<()> {
    let mut server = ServerProcess::on(hosts, 7, folder, "data");
    let data = server.data.clone();
    let backups = folder.join("backups");
    let unmount = |dir: &Path| fs::rename(dir, dir.with_extension("disk")).and_then(|()| fs::create_dir(dir));

    // Only an empty directory can be replaced.
    let mount = |dir: &Path| fs::rename(dir.with_extension("disk"), dir);
    start(&mut server, None).await?;
    server.ask("backup schedule backups")?;
    write(&server, "first").await?;
    server.kill();
    let kubeconfig = fs::read(&server.endpoint.kubeconfig)?;

    unmount(&data).and_then(|()| unmount(&backups))?;
    server.start(None)?;
    let reason = format!("the data directory {} is missing", data.display());

    until("the server says what it waits for", async || {
        Ok(server.log().contains(&reason))
    })
    .await?;

    ensure!(
        fs::read(&server.endpoint.kubeconfig)? == kubeconfig,
        "the kubeconfig was replaced"
    );

    mount(&data)?;
    server.ready().await?;
    ensure!(written(&server).await? == "first");

    let status = || {
        let mut command = server.command(&tests::cluster::kontiki()?);

        anyhow::Ok(String::from_utf8(
            command.args(["status", "--data-dir"]).arg(&data).output()?.stdout,
        )?)
    };

    let reason = format!("the directory of backups {} is missing", backups.display());

    until("the status names the directory", async || {
        Ok(status()?.contains(&reason))
    })
    .await?;

    ensure!(
        status()?.contains(".kontiki-new"),
        "the status does not say how to start anew"
    );

    ensure!(
        server
            .ask("backup create backups")
            .is_err_and(|error| error.to_string().contains(&reason))
    );

    mount(&backups)?;
    write(&server, "second").await?;

    // The user gives up both disks.
    server.kill();
    unmount(&backups).and_then(|()| fs::write(backups.join(".kontiki-new"), ""))?;
    start(&mut server, None).await?;
    write(&server, "third").await?;
    server.kill();
    unmount(&data).and_then(|()| fs::write(data.join(".kontiki-new"), ""))?;
    start(&mut server, None).await?;
    ensure!(written(&server).await?.is_empty());
    Ok(())
}
