//! The endpoint of restores, on a server that has a backup of the namespace `large` in the directory `backups`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{Method, Request};
use http_body_util::Full;
use serde_json::{Value, json};
use tests::server::{ServerProcess, succeed};

use super::steps;

const RESTORE: &str = "/kontiki/v1/restore";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

fn of_secret(name: &str) -> Value {
    json!({"id": "a1", "namespace": "large", "object": ["secrets", name], "at": "latest", "dryRun": true})
}

/// A failed restore used to have the status 200.
pub async fn errors_have_a_status_and_a_reason(server: &ServerProcess) -> Result<()> {
    let misspelled = json!({"id": "a1", "namespace": "large", "objekt": ["secrets", "key"], "at": "latest"});

    for (request, code, cause) in [(of_secret("none"), 404, "NotFound"), (misspelled, 400, "Usage")] {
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

pub async fn the_form_of_earlier_versions_is_served(server: &ServerProcess) -> Result<()> {
    let secret = "/api/v1/namespaces/large/secrets/key";
    server.must(Method::DELETE, secret, None).await?;

    let selection = json!({"namespace": "large", "object": ["secrets", "key"]});
    let request =
        json!({"restore": {"from": null, "at": "latest", "selection": selection, "dry_run": false}});
    let path = format!(
        "/kontiki/v1/backups?{}",
        URL_SAFE_NO_PAD.encode(request.to_string())
    );
    let answer = server.must(Method::POST, &path, None).await?;

    ensure!(answer["Ok"]["objects"]["secrets/key"] == "returns", "{answer}");
    server.must(Method::GET, secret, None).await.map(drop)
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
