//! One exported file opens all later backups.
//!
//! `0.5.0.tar.gz` has a backup of format 1 and the keys that 0.5.0 has exported. Its cluster had rotated the encryption key and
//! created the Secret `first`, and its archive has the ConfigMap `archived`. Its schedule names the working directory.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::json;
use tests::hosts::Hosts;
use tests::server::{ServerProcess, succeed};
use tests::wait::until;

use super::steps::{backups_of, restore, write, written};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

/// A rotation used to make the file useless, although the backups passed their verification.
pub async fn a_file_of_the_released_version_outlasts_all_rotations(
    hosts: &Hosts,
    folder: &Path,
) -> Result<()> {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("server/backups/0.5.0.tar.gz");
    succeed(Command::new("tar").arg("-xzf").arg(released).current_dir(folder))?;

    let mut server = ServerProcess::on(hosts, 0, folder, "data");
    restore(&mut server, "latest").await?;
    write(&server, "upgraded").await?;

    let keys_of_backups = |server: &ServerProcess| -> Result<Vec<Option<String>>> {
        let backups = backups_of(server, "1")?;
        Ok(backups
            .iter()
            .map(|one| one["key"].as_str().map(str::to_owned))
            .collect())
    };

    ensure!(
        keys_of_backups(&server)? == [None, None],
        "a rollback could not read them"
    );
    server.ask("upgrade commit")?;
    until("a backup is encrypted", async || {
        Ok(keys_of_backups(&server)?.pop().flatten().is_some())
    })
    .await?;

    let with_first_key = write(&server, "committed").await?;
    server
        .must(Method::DELETE, &format!("{SECRETS}/first"), None)
        .await?;

    for command in [
        "secrets rotate-key",
        "token replace",
        "cert rotate-token-key",
        "cert rotate-token-key --finish --force",
        "cert rotate-ca",
        "cert rotate-ca --finish --force",
        "secrets rotate-key",
    ] {
        server.ask(command)?;
    }

    let secret = json!({"metadata": {"name": "last"}, "stringData": {"password": "of-last"}});
    server.must(Method::POST, SECRETS, Some(&secret)).await?;
    write(&server, "rotated").await?;

    let data = server.data.clone();
    let signing = || {
        ["pki/ca.key", "pki/service-account.key", "join-token"]
            .map(|name| std::fs::read(data.join("server").join(name)).ok())
    };
    let rotated = signing();

    server.run("backup verify backups --boot --keys keys")?;
    restore(&mut server, "latest").await?;
    until("the server signs with the last keys", async || {
        Ok(signing() == rotated)
    })
    .await
    .with_context(|| {
        let are_equal: Vec<_> = signing()
            .iter()
            .zip(&rotated)
            .map(|(now, then)| now == then)
            .collect();
        format!("the files are equal: {are_equal:?}\n{}", server.log())
    })?;
    until("the Secret is served", async || has_secret(&server, "last").await).await?;
    ensure!(written(&server).await? == "archived committed rotated upgraded");

    // The restored cluster has no history, so only the backups of format 1 keep the old keys.
    let refusal = server
        .ask("secrets prune-keys --yes")
        .err()
        .context("a refusal")?;
    ensure!(refusal.to_string().contains("still needed"), "{refusal}");
    let pruned = server.ask("secrets prune-keys --yes --ignore-backups")?;
    ensure!(pruned.matches("removed").count() == 3, "{pruned}");

    server.ask(&format!(
        "restore secret/first --from backups --at rev:{with_first_key}"
    ))?;
    ensure!(has_secret(&server, "first").await?);

    a_leaked_file_is_replaced(&mut server, folder, with_first_key).await
}

async fn a_leaked_file_is_replaced(
    server: &mut ServerProcess,
    folder: &Path,
    early_revision: u64,
) -> Result<()> {
    let last_key = |server: &ServerProcess| {
        anyhow::Ok(backups_of(server, "1")?.pop().context("a backup")?["key"].clone())
    };

    let leaked = last_key(server)?;
    server.ask("secrets rotate-key --replace-backup-key")?;
    until("a backup has the new key", async || {
        Ok(last_key(server)? != leaked)
    })
    .await?;

    let refusal = server
        .run("backup inspect backups --keys keys")
        .err()
        .context("a refusal")?;
    ensure!(
        refusal.to_string().contains("do not decrypt the backup"),
        "{refusal}"
    );

    std::fs::remove_file(folder.join("keys"))?;
    server.ask("backup export-keys keys")?;
    server.run("backup verify backups --keys keys")?;

    // The new file lacks the encryption key of that time.
    restore(server, &format!("rev:{early_revision}")).await?;
    ensure!(has_secret(server, "first").await?);
    Ok(())
}

async fn has_secret(server: &ServerProcess, name: &str) -> Result<bool> {
    let secret = server
        .must(Method::GET, &format!("{SECRETS}/{name}"), None)
        .await?;
    Ok(secret["data"]["password"].is_string())
}
