//! Backups of real servers in a shared folder. The stories mostly wait for the schedule, so they run side by side.
//!
//! `released.tar.gz` has backups that name no history, and keys that were created for them. Its cluster wrote the ConfigMaps
//! `archived` and `abandoned`, was restored to the state between them, and wrote `restored`. Its schedule names the working directory.

mod server;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::hosts::Hosts;
use tests::wait::until;

use crate::server::Server;

#[test]
fn backups_are_ordered_by_the_log() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }
    let hosts = &Hosts::make(7)?;
    std::thread::scope(|scope| {
        let stories = [
            scope.spawn(|| play(hosts, a_server_without_a_quorum_hides_no_write)),
            scope.spawn(|| play(hosts, backups_of_a_removed_server_go)),
            scope.spawn(|| play(hosts, latest_follows_restores_and_backups_of_the_released_version)),
            scope.spawn(|| play(hosts, a_large_namespace_is_verified_and_restored)),
        ];
        stories.into_iter().try_for_each(|story| story.join().expect("the story does not panic"))
    })
}

fn play(hosts: &Hosts, story: impl AsyncFnOnce(&Hosts, &Path) -> Result<()>) -> Result<()> {
    let name = std::any::type_name_of_val(&story);
    let (folder, runtime) =
        (tempfile::tempdir()?, tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    runtime.block_on(story(hosts, folder.path())).context(name)
}

/// The last backup of the server that is cut off used to be the newest by the clock, and a restore lost the write.
async fn a_server_without_a_quorum_hides_no_write(hosts: &Hosts, folder: &Path) -> Result<()> {
    let [mut first, mut second, mut lonely] = [0, 1, 2].map(|host| Server::new(hosts, host, folder));
    first.start(None).await?;
    second.start(Some(&first)).await?;
    lonely.start(Some(&first)).await?;
    lonely.ask("backup schedule backups --every 10s")?;
    first.with_data("backup export-keys keys")?;
    lonely.ask("member transfer-leader")?;
    first.write("first").await?;
    hosts.cut(2)?;
    let confirmed = first.write("confirmed").await?;
    first.kill();
    second.kill();
    let second_of = |time: &Value| time.as_str().and_then(|time| time.get(..19)).map(str::to_owned);
    let lost =
        first.backups_of(&first.id()?)?.iter().filter_map(|one| second_of(&one["until"]["time"])).max();
    // A backup is due within this time.
    tokio::time::sleep(Duration::from_secs(11)).await;
    let last = lonely.backups_of(&lonely.id()?)?.iter().filter_map(|one| second_of(&one["time"])).max();
    ensure!(last.is_some() && last <= lost, "a server without a quorum wrote a backup");
    lonely.kill();

    let text =
        first.with_data("restore --cluster --from backups --keys keys --at latest --dry-run -o json")?;
    let restored: Value = serde_json::from_str(&text)?;
    ensure!(restored["revision"].as_u64() >= Some(confirmed), "{restored} lacks revision {confirmed}");

    lonely.with_data("recover --yes")?;
    lonely.start(None).await?;
    lonely.write("recovered").await?;
    lonely.kill();
    first.restore("latest").await?;
    let written = first.written().await?;
    ensure!(written.ends_with("recovered") && !written.contains("confirmed"), "after recover: {written}");
    Ok(())
}

async fn backups_of_a_removed_server_go(hosts: &Hosts, folder: &Path) -> Result<()> {
    let [mut first, mut former] = [3, 4].map(|host| Server::new(hosts, host, folder));
    first.start(None).await?;
    former.start(Some(&first)).await?;
    former.ask("backup schedule backups --every 10s --keep 10s")?;
    let id = former.id()?;
    first.ask(&format!("member remove {id}"))?;
    former.kill();
    ensure!(!first.backups_of(&id)?.is_empty(), "its backup is within the kept time");
    while_files(&folder.join("backups"), &format!("-{id}.")).await?;
    ensure!(!first.backups_of(&first.id()?)?.is_empty(), "the backups of the remaining server stay");
    Ok(())
}

async fn while_files(dir: &Path, part: &str) -> Result<()> {
    let is_gone = async || {
        Ok(!std::fs::read_dir(dir)?.flatten().any(|file| file.file_name().to_string_lossy().contains(part)))
    };
    until("the backups of the removed server are gone", is_gone).await
}

async fn latest_follows_restores_and_backups_of_the_released_version(
    hosts: &Hosts,
    folder: &Path,
) -> Result<()> {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("backups/released.tar.gz");
    ensure!(Command::new("tar").arg("-xzf").arg(released).current_dir(folder).status()?.success());
    let mut server = Server::new(hosts, 5, folder);
    let oldest = server.backups_of("1")?[0]["until"]["revision"].clone();
    server.restore("latest").await?;
    let second = server.write("second").await?;
    ensure!(server.written().await? == "archived restored second");

    server.restore(&format!("rev:{oldest}")).await?;
    ensure!(
        server.write("third").await? > second,
        "a client may have seen the revisions of the second history"
    );
    server.kill();
    ensure!(Command::new("cp").arg("-a").arg(server.data()).arg(folder.join("copy")).status()?.success());
    server.start(None).await?;
    for number in 0..3 {
        server.write(&format!("forgotten-{number}")).await?;
    }

    // The copy uses the revisions of these writes again.
    server.kill();
    std::fs::remove_dir_all(server.data())?;
    std::fs::rename(folder.join("copy"), server.data())?;
    let before = server.backups_of("1")?.len();
    server.start(None).await?;
    until("the copy has a backup", async || Ok(server.backups_of("1")?.len() > before)).await?;
    server.restore("latest").await?;
    let written = server.written().await?;
    ensure!(written == "abandoned archived third", "{written}");
    Ok(())
}

async fn a_large_namespace_is_verified_and_restored(hosts: &Hosts, folder: &Path) -> Result<()> {
    const CONFIGMAPS: &str = "/api/v1/namespaces/large/configmaps";
    let mut server = Server::new(hosts, 6, folder);
    server.start(None).await?;
    server.send(Method::POST, "/api/v1/namespaces", Some(&json!({"metadata": {"name": "large"}}))).await?;
    for number in 0..19 {
        let object =
            json!({"metadata": {"name": format!("part-{number}")}, "data": {"text": "x".repeat(1_000_000)}});
        server.send(Method::POST, CONFIGMAPS, Some(&object)).await?;
    }
    server
        .send(Method::POST, "/api/v1/namespaces/large/secrets", Some(&json!({"metadata": {"name": "key"}})))
        .await?;
    custom_resources(&server).await?;
    server.ask("backup create backups")?;
    let verified: Value = serde_json::from_str(&server.run("backup verify backups --boot -o json")?)?;
    let (listed, objects) = (&verified["listed"], verified["objects"].as_u64().context("a number")?);
    ensure!(
        listed["skipped"] == json!(["converted.example.com"]) && listed["objects"] == objects - 1,
        "{verified}"
    );

    let before = server.send(Method::GET, &format!("{CONFIGMAPS}/part-18"), None).await?;
    server.send(Method::DELETE, "/api/v1/namespaces/large", None).await?;
    let is_gone = async || {
        Ok(!server.send(Method::GET, "/api/v1/namespaces", None).await?.to_string().contains("\"large\""))
    };
    until("the namespace is gone", is_gone).await?;
    let report = server.ask("restore --namespace large --at latest")?;
    ensure!(report.matches("+ configmaps/part-").count() == 19, "{report}");
    for number in 0..19 {
        let after = server.send(Method::GET, &format!("{CONFIGMAPS}/part-{number}"), None).await?;
        ensure!(
            after["data"] == before["data"]
                && (number < 18 || after["metadata"]["uid"] == before["metadata"]["uid"])
        );
    }
    Ok(())
}

/// One kind can be listed. The object of the other one is in a version that is no longer served, and needs a webhook.
async fn custom_resources(server: &Server<'_>) -> Result<()> {
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let version = |name: &str, is_stored: bool| json!({"name": name, "served": is_stored, "storage": is_stored, "schema": {"openAPIV3Schema": {"type": "object"}}});
    for (plural, kind) in [("plains", "Plain"), ("converted", "Convert")] {
        let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": kind}, "versions": [version("v1", true)]});
        server
            .send(
                Method::POST,
                DEFINITIONS,
                Some(&json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec})),
            )
            .await?;
        let (path, object) = (
            format!("/apis/example.com/v1/{plural}"),
            json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": "one"}}),
        );
        until("the kind is served", async || {
            server.send(Method::POST, &path, Some(&object)).await.map(|_| true)
        })
        .await?;
    }
    let path = format!("{DEFINITIONS}/converted.example.com");
    let changed = async || {
        let mut definition = server.send(Method::GET, &path, None).await?;
        let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:6443/convert"}});
        definition["spec"]["versions"] = json!([version("v1", false), version("v2", true)]);
        definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});
        server.send(Method::PUT, &path, Some(&definition)).await.map(|_| true)
    };
    until("the definition has a webhook", changed).await
}
