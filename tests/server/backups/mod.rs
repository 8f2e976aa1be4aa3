//! Backups of real servers in a shared folder. The stories mostly wait for the schedule, so they run side by side.
//!
//! `released.tar.gz` has backups that name no history, and keys that were created for them. Its cluster wrote the ConfigMaps
//! `archived` and `abandoned`, was restored to the state between them, and wrote `restored`. Its schedule names the working directory.

mod access;
mod boot;
mod destinations;
mod disks;
mod entrance;
mod keys;
mod running;
mod steps;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::hosts::Hosts;
use tests::ledger::CONFIGMAPS;
use tests::server::ServerProcess;
use tests::wait::until;

use self::steps::{backups_of, restore, start, write};

#[test]
fn backups_are_ordered_by_the_log() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let hosts = &Hosts::make(8)?;

    std::thread::scope(|scope| {
        let stories = [
            scope.spawn(|| play(hosts, a_server_without_a_quorum_hides_no_write)),
            scope.spawn(|| play(hosts, backups_of_a_removed_server_go)),
            scope.spawn(|| play(hosts, latest_follows_restores_and_backups_of_the_released_version)),
            scope.spawn(|| play(hosts, a_large_namespace_is_verified_and_restored)),
            scope.spawn(|| play(hosts, disks::a_missing_disk_is_not_an_empty_one)),
        ];

        stories
            .into_iter()
            .try_for_each(|story| story.join().expect("the story does not panic"))
    })
}

#[test]
fn exported_keys_open_all_later_backups() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    play(
        &Hosts::make(1)?,
        keys::a_file_of_the_released_version_outlasts_all_rotations,
    )
}

#[test]
fn the_ways_back_lead_across_a_boot() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    play(
        &Hosts::make(1)?,
        boot::the_history_and_the_backups_span_the_skipped_revisions,
    )
}

#[test]
fn going_back_does_not_bring_back_access() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    play(
        &Hosts::make(1)?,
        access::a_namespace_and_the_cluster_keep_their_access,
    )
}

fn play(hosts: &Hosts, story: impl AsyncFnOnce(&Hosts, &Path) -> Result<()>) -> Result<()> {
    let name = std::any::type_name_of_val(&story);
    let folder = tempfile::tempdir()?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    runtime.block_on(story(hosts, folder.path())).context(name)
}

/// The last backup of the server that is cut off used to be the newest by the clock, and a restore lost the write.
async fn a_server_without_a_quorum_hides_no_write(hosts: &Hosts, folder: &Path) -> Result<()> {
    let [mut first, mut second, mut lonely] =
        [0, 1, 2].map(|host| ServerProcess::on(hosts, host, folder, &format!("data-{host}")));

    start(&mut first, None).await?;
    start(&mut second, Some(&first)).await?;
    start(&mut lonely, Some(&first)).await?;
    lonely.ask("backup schedule backups --every 10s")?;
    first.with_data("backup export-keys keys")?;
    lonely.ask("member transfer-leader")?;
    write(&first, "first").await?;
    hosts.cut(2)?;
    let confirmed = write(&first, "confirmed").await?;
    first.kill();
    second.kill();
    let second_of = |time: &Value| time.as_str().and_then(|time| time.get(..19)).map(str::to_owned);

    let lost = backups_of(&first, &steps::id(&first)?)?
        .iter()
        .filter_map(|one| second_of(&one["until"]["time"]))
        .max();

    // A backup is due within this time.
    tokio::time::sleep(Duration::from_secs(11)).await;

    let last = backups_of(&lonely, &steps::id(&lonely)?)?
        .iter()
        .filter_map(|one| second_of(&one["time"]))
        .max();

    ensure!(
        last.is_some() && last <= lost,
        "a server without a quorum wrote a backup"
    );

    lonely.kill();

    let text =
        first.with_data("restore --cluster --from backups --keys keys --at latest --dry-run -o json")?;

    let restored: Value = serde_json::from_str(&text)?;

    ensure!(
        restored["revision"].as_u64() >= Some(confirmed),
        "{restored} lacks revision {confirmed}"
    );

    lonely.with_data("recover --yes")?;
    start(&mut lonely, None).await?;
    write(&lonely, "recovered").await?;
    lonely.kill();
    restore(&mut first, "latest").await?;
    let written = steps::written(&first).await?;

    ensure!(
        written.ends_with("recovered") && !written.contains("confirmed"),
        "after recover: {written}"
    );

    Ok(())
}

async fn backups_of_a_removed_server_go(hosts: &Hosts, folder: &Path) -> Result<()> {
    let [mut first, mut former] =
        [3, 4].map(|host| ServerProcess::on(hosts, host, folder, &format!("data-{host}")));

    start(&mut first, None).await?;
    start(&mut former, Some(&first)).await?;
    former.ask("backup schedule backups --every 10s --keep 10s")?;

    for words in ["backups", "--every 10s", "--volumes-every 1h"] {
        let said = former.ask(&format!("backup schedule {words}"))?;

        ensure!(
            said.contains("every 10s, archives all changes, and keeps 10s"),
            "{words}: {said}"
        );
    }

    let id = steps::id(&former)?;
    first.ask(&format!("member remove {id}"))?;
    former.kill();

    ensure!(
        !backups_of(&first, &id)?.is_empty(),
        "its backup is within the kept time"
    );

    while_files(&folder.join("backups"), &format!("-{id}.")).await?;

    ensure!(
        !backups_of(&first, &steps::id(&first)?)?.is_empty(),
        "the backups of the remaining server stay"
    );

    first.ask("backup schedule --every 1h --keep 1h")?;
    destinations::a_shared_destination_loses_a_file(&first, folder).await
}

async fn while_files(dir: &Path, part: &str) -> Result<()> {
    let is_gone = async || {
        Ok(!std::fs::read_dir(dir)?
            .flatten()
            .any(|file| file.file_name().to_string_lossy().contains(part)))
    };

    until("the backups of the removed server are gone", is_gone).await
}

async fn latest_follows_restores_and_backups_of_the_released_version(
    hosts: &Hosts,
    folder: &Path,
) -> Result<()> {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("server/backups/released.tar.gz");

    ensure!(
        Command::new("tar")
            .arg("-xzf")
            .arg(released)
            .current_dir(folder)
            .status()?
            .success()
    );

    let mut server = ServerProcess::on(hosts, 5, folder, "data");
    let oldest = backups_of(&server, "1")?[0]["until"]["revision"].clone();
    restore(&mut server, "latest").await?;
    let second = write(&server, "second").await?;
    ensure!(steps::written(&server).await? == "archived restored second");

    restore(&mut server, &format!("rev:{oldest}")).await?;

    ensure!(
        write(&server, "third").await? > second,
        "a client may have seen the revisions of the second history"
    );

    server.kill();

    ensure!(
        Command::new("cp")
            .arg("-a")
            .arg(&server.data)
            .arg(folder.join("copy"))
            .status()?
            .success()
    );

    start(&mut server, None).await?;

    let mut forgotten = 0;

    for number in 0..3 {
        forgotten = write(&server, &format!("forgotten-{number}")).await?;
    }

    server.kill();
    std::fs::remove_dir_all(&server.data)?;
    std::fs::rename(folder.join("copy"), &server.data)?;
    let before = backups_of(&server, "1")?.len();
    start(&mut server, None).await?;

    // The copy used to give these revisions to other writes, and continued a watch from them.
    let watch = format!("{CONFIGMAPS}?watch=1&timeoutSeconds=1&resourceVersion={forgotten}");
    let event = server.must(Method::GET, &watch, None).await?;
    ensure!(event["object"]["code"] == 410, "{event}");

    until("the copy has a backup", async || {
        Ok(backups_of(&server, "1")?.len() > before)
    })
    .await?;

    restore(&mut server, "latest").await?;
    let written = steps::written(&server).await?;
    ensure!(written == "abandoned archived third", "{written}");
    Ok(())
}

async fn a_large_namespace_is_verified_and_restored(hosts: &Hosts, folder: &Path) -> Result<()> {
    const CONFIGMAPS: &str = "/api/v1/namespaces/large/configmaps";
    let mut server = ServerProcess::on(hosts, 6, folder, "data");
    start(&mut server, None).await?;

    server
        .must(
            Method::POST,
            "/api/v1/namespaces",
            Some(&json!({"metadata": {"name": "large"}})),
        )
        .await?;

    for number in 0..19 {
        let object =
            json!({"metadata": {"name": format!("part-{number}")}, "data": {"text": "x".repeat(1_000_000)}});

        server.must(Method::POST, CONFIGMAPS, Some(&object)).await?;
    }

    server
        .must(
            Method::POST,
            "/api/v1/namespaces/large/secrets",
            Some(&json!({"metadata": {"name": "key"}})),
        )
        .await?;

    custom_resources(&server).await?;
    server.ask("backup create backups")?;
    let verified: Value = serde_json::from_str(&server.with_data("backup verify backups --boot -o json")?)?;
    let listed = &verified["listed"];
    let objects = verified["objects"].as_u64().context("a number")?;

    // The record of a certificate is stored like an object, but belongs to no kind.
    let certificates = server.must(Method::GET, "/kontiki/v1/certificates", None).await?;
    let records = certificates["items"].as_array().context("a list")?.len() as u64;

    ensure!(
        listed["skipped"] == json!(["converted.example.com"]) && listed["objects"] == objects - records - 1,
        "{verified}"
    );

    let before = server
        .must(Method::GET, &format!("{CONFIGMAPS}/part-18"), None)
        .await?;

    server
        .must(Method::DELETE, "/api/v1/namespaces/large", None)
        .await?;

    let is_gone = async || {
        Ok(!server
            .must(Method::GET, "/api/v1/namespaces", None)
            .await?
            .to_string()
            .contains("\"large\""))
    };

    until("the namespace is gone", is_gone).await?;
    let report = server.ask("restore --namespace large --at latest")?;
    ensure!(report.matches("+ configmaps/part-").count() == 19, "{report}");

    for number in 0..19 {
        let after = server
            .must(Method::GET, &format!("{CONFIGMAPS}/part-{number}"), None)
            .await?;

        ensure!(
            after["data"] == before["data"]
                && (number < 18 || after["metadata"]["uid"] == before["metadata"]["uid"])
        );
    }

    entrance::errors_have_a_status_and_a_reason(&server).await?;
    entrance::only_an_administrator_may_restore(&server).await?;
    entrance::a_failed_backup_is_a_failure_in_the_audit_log(&server, folder).await?;
    entrance::the_audit_log_names_who_has_restored_what(&server).await?;
    entrance::the_previous_release_gets_its_form(&server).await?;
    entrance::keys_select_the_backups_of_another_cluster(&server, folder).await
}

/// One kind can be listed. The object of the other one is in a version that is no longer served, and needs a webhook.
async fn custom_resources(server: &ServerProcess) -> Result<()> {
    const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let version = |name: &str, is_stored: bool| json!({"name": name, "served": is_stored, "storage": is_stored, "schema": {"openAPIV3Schema": {"type": "object"}}});

    for (plural, kind) in [("plains", "Plain"), ("converted", "Convert")] {
        let spec = json!({"group": "example.com", "scope": "Cluster", "names": {"plural": plural, "kind": kind}, "versions": [version("v1", true)]});

        server
            .must(
                Method::POST,
                DEFINITIONS,
                Some(&json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec})),
            )
            .await?;

        let path = format!("/apis/example.com/v1/{plural}");
        let object = json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": "one"}});

        until("the kind is served", async || {
            server
                .must(Method::POST, &path, Some(&object))
                .await
                .map(|_| true)
        })
        .await?;
    }

    let path = format!("{DEFINITIONS}/converted.example.com");

    let changed = async || {
        let mut definition = server.must(Method::GET, &path, None).await?;
        let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": {"url": "https://127.0.0.1:6443/convert"}});
        definition["spec"]["versions"] = json!([version("v1", false), version("v2", true)]);
        definition["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": webhook});

        server
            .must(Method::PUT, &path, Some(&definition))
            .await
            .map(|_| true)
    };

    until("the definition has a webhook", changed).await
}
