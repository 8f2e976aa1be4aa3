//! What the stories do with a server. The servers of a story share a folder, which has their data, `backups` and `keys`.

use anyhow::{Context, Result};
use http::Method;
use serde_json::{Value, json};
use tests::ledger::CONFIGMAPS;
use tests::server::ServerProcess;
use tests::wait::until;

pub fn id(server: &ServerProcess) -> Result<String> {
    Ok(std::fs::read_to_string(server.data.join("server/member"))?
        .trim()
        .to_owned())
}

pub async fn start(server: &mut ServerProcess, first: Option<&ServerProcess>) -> Result<()> {
    server.start(first)?;
    server.ready().await
}

/// Replaces the data by a state from the backups, and starts.
pub async fn restore(server: &mut ServerProcess, at: &str) -> Result<()> {
    server.kill();

    if server.data.exists() {
        std::fs::remove_dir_all(&server.data)?;
    }

    server.with_data(&format!("restore --cluster --from backups --keys keys --at {at}"))?;
    start(server, None).await
}

/// The backups in the folder that the server with this id has written.
pub fn backups_of(server: &ServerProcess, id: &str) -> Result<Vec<Value>> {
    let all: Vec<Value> = serde_json::from_str(&server.run("backup list backups -o json")?)?;
    Ok(all.into_iter().filter(|backup| backup["server"] == id).collect())
}

/// Creates a ConfigMap, and waits until this server has archived it. Returns its revision.
pub async fn write(server: &ServerProcess, name: &str) -> Result<u64> {
    let created = server
        .must(
            Method::POST,
            CONFIGMAPS,
            Some(&json!({"metadata": {"name": name}})),
        )
        .await?;

    let revision: u64 = created["metadata"]["resourceVersion"]
        .as_str()
        .context("a revision")?
        .parse()?;

    let covers = |backup: &Value| {
        let reached = backup["until"]["revision"].as_u64().unwrap_or(0);

        // Other histories are a billion revisions away.
        reached
            .checked_sub(revision)
            .is_some_and(|beyond| beyond < 1_000_000)
    };

    until(&format!("{name} is archived"), async || {
        Ok(backups_of(server, &id(server)?)?.iter().any(covers))
    })
    .await?;

    Ok(revision)
}

/// The names of the ConfigMaps that the story has written.
pub async fn written(server: &ServerProcess) -> Result<String> {
    let list = server.must(Method::GET, CONFIGMAPS, None).await?;

    let names = list["items"]
        .as_array()
        .context("items")?
        .iter()
        .filter_map(|item| item["metadata"]["name"].as_str());

    Ok(names
        .filter(|name| !name.starts_with("kube-"))
        .collect::<Vec<_>>()
        .join(" "))
}
