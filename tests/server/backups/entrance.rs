//! The endpoints of backups and restores, on a server that has a backup of the namespace `large` in the directory `backups`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Method, Request};
use http_body_util::Full;
use serde_json::{Value, json};
use tests::server::{ServerProcess, succeed};
use tests::wait::until;

use super::steps;

const BACKUPS: &str = "/kontiki/v1/backups";
const RESTORE: &str = "/kontiki/v1/restore";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

fn of_secret(name: &str) -> Value {
    json!({"id": "a1", "namespace": "large", "object": ["secrets", name], "at": "latest", "dryRun": true})
}

/// A failed restore used to have the status 200.
pub async fn errors_have_a_status_and_a_reason(server: &ServerProcess) -> Result<()> {
    let misspelled = json!({"id": "a1", "namespace": "large", "objekt": ["secrets", "key"], "at": "latest"});

    for (request, code, cause) in [(of_secret("none"), 404, "NotFound"), (misspelled, 400, "Skew")] {
        let (status, error) = server
            .api()
            .await?
            .send(Method::POST, RESTORE, Some(&request))
            .await?;
        ensure!(status == code && error["code"] == code, "{status} {error}");
        ensure!(
            error["reason"] == "NothingRestored" && error["failure"]["code"] == cause,
            "{error}"
        );
    }

    Ok(())
}

pub async fn only_an_administrator_may_restore(server: &ServerProcess) -> Result<()> {
    let accounts = "/api/v1/namespaces/large/serviceaccounts";
    let path = json!({"nonResourceURLs": [RESTORE], "verbs": ["*"]});
    let everything = json!({"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]});
    let secrets = json!({"apiGroups": [""], "resources": ["secrets"], "verbs": ["*"]});

    for (name, rules, code) in [
        ("tenant", json!([secrets, path]), 403),
        ("without-path", json!([everything]), 403),
        ("administrator", json!([everything, path]), 200),
    ] {
        let metadata = json!({"name": name});

        let binding = json!({
            "metadata": metadata,
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
            "subjects": [{"kind": "ServiceAccount", "namespace": "large", "name": name}],
        });

        for (collection, object) in [
            (accounts.to_owned(), json!({"metadata": metadata})),
            (
                format!("{RBAC}/clusterroles"),
                json!({"metadata": metadata, "rules": rules}),
            ),
            (format!("{RBAC}/clusterrolebindings"), binding),
        ] {
            server.must(Method::POST, &collection, Some(&object)).await?;
        }

        let request = Request::post(RESTORE)
            .header("impersonate-user", format!("system:serviceaccount:large:{name}"))
            .body(Full::from(of_secret("key").to_string()))?;

        let answer = server.api().await?.exchange(request).await?;
        ensure!(answer.status() == code, "{name}: {answer:?}");
    }

    Ok(())
}

/// A failed backup used to have the status 200.
pub async fn a_failed_backup_is_a_failure_in_the_audit_log(
    server: &ServerProcess,
    folder: &Path,
) -> Result<()> {
    std::fs::write(folder.join("plain-file"), "")?;
    let refusal = server
        .ask("backup create plain-file/backups")
        .err()
        .context("a refusal")?;

    let event = audit_event(server, BACKUPS, "plain-file").await?;
    let status = &event["responseStatus"];
    ensure!(event["user"]["username"] == "kontiki:join-token", "{event}");
    ensure!(
        status["status"] == "Failure" && status["code"].as_u64() >= Some(400),
        "{event}"
    );

    let what = status["failure"]["what"].as_str().context("the failure")?;
    ensure!(refusal.to_string().contains(what), "{refusal}");
    Ok(())
}

pub async fn the_audit_log_names_who_has_restored_what(server: &ServerProcess) -> Result<()> {
    server
        .must(Method::DELETE, "/api/v1/namespaces/large/secrets/key", None)
        .await?;

    let request =
        json!({"id": "audited", "namespace": "large", "object": ["secrets", "key"], "at": "latest"});
    server.must(Method::POST, RESTORE, Some(&request)).await?;

    let event = audit_event(server, RESTORE, "audited").await?;
    let written = event["annotations"]["kontiki.local/restored"].as_str();
    let written: Value = serde_json::from_str(written.context("the writes")?)?;

    ensure!(event["user"]["username"] == "kubernetes-admin", "{event}");
    ensure!(
        written["count"] == 1 && written["objects"] == json!({"secrets/key": "created"}),
        "{written}"
    );
    Ok(())
}

/// Upgrade from 0.5.0: its `upgrade apply` asks in this form.
pub async fn the_previous_release_gets_its_form(server: &ServerProcess) -> Result<()> {
    let path = format!("{BACKUPS}?{}", URL_SAFE_NO_PAD.encode(r#""report""#));
    let answer = server.must(Method::POST, &path, None).await?;
    ensure!(answer["Ok"]["last"]["name"].is_string(), "{answer}");
    Ok(())
}

/// Waits for the event of a request whose body contains `part`.
async fn audit_event(server: &ServerProcess, path: &str, part: &str) -> Result<Value> {
    let is_wanted = |event: &Value| {
        let request = event["annotations"]["kontiki.local/request"].as_str();
        event["requestURI"] == path && request.is_some_and(|request| request.contains(part))
    };

    let mut found = None;

    until("the audit log has the event", async || {
        let log = std::fs::read_to_string(server.data.join("server/audit/audit.log"))?;
        found = log
            .lines()
            .filter_map(|line| serde_json::from_str(line).ok())
            .find(is_wanted);
        Ok(found.is_some())
    })
    .await?;

    found.context("an event")
}

/// The directory has the backups of this cluster and of that in `released.tar.gz`.
pub async fn keys_select_the_backups_of_another_cluster(server: &ServerProcess, folder: &Path) -> Result<()> {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("server/backups/released.tar.gz");
    succeed(Command::new("tar").arg("-xzf").arg(released).current_dir(folder))?;

    let command = "restore configmap/restored --at latest";
    ensure!(server.ask(command).is_err(), "this cluster has never had it");
    server.ask(&format!("{command} --keys keys"))?;
    ensure!(steps::written(server).await? == "restored");

    // The keys of this cluster select its own backups.
    server.with_data("backup export-keys own-keys")?;
    let report = server.ask("restore -n large secret/key --at latest --keys own-keys --dry-run")?;
    ensure!(!report.contains("another cluster"), "{report}");

    let mut keys: Value = serde_json::from_slice(&std::fs::read(folder.join("keys"))?)?;
    keys["encryption.key"] = format!("unknown {}=\n", "A".repeat(43)).into();
    keys["pki/ca.crt"] = "unknown".into();
    std::fs::write(folder.join("wrong-keys"), keys.to_string())?;

    let refusal = server
        .ask(&format!("{command} --keys wrong-keys"))
        .err()
        .context("a refusal")?;
    ensure!(
        refusal.to_string().contains("has that state for these keys"),
        "{refusal}"
    );
    Ok(())
}
