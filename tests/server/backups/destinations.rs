//! A destination that another cluster has written to, and that loses a file.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::server::ServerProcess;
use tests::wait::until;

pub async fn a_shared_destination_loses_a_file(server: &ServerProcess, folder: &Path) -> Result<()> {
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("server/backups/released.tar.gz");
    let shared = folder.join("shared");
    std::fs::create_dir(&shared)?;

    let mut tar = Command::new("tar");
    ensure!(
        tar.arg("-xzf")
            .arg(released)
            .current_dir(&shared)
            .status()?
            .success()
    );

    let list = || -> Result<Vec<Value>> {
        Ok(serde_json::from_str(
            &server.run("backup list shared/backups -o json")?,
        )?)
    };

    let other = list()?[0]["cluster"].as_str().context("a cluster")?[..8].to_owned();
    let said = server.ask("backup schedule shared/backups")?;
    ensure!(said.contains(&format!("another cluster ({other})")), "{said}");

    let table = server.run("backup list shared/backups")?;
    ensure!(table.lines().any(|row| row.ends_with(&other)), "{table}");

    // The restore of the latest state would not see this backup any more.
    let names = list()?
        .into_iter()
        .filter_map(|backup| backup["name"].as_str().map(str::to_owned));
    let own = names.max().context("a backup")?;
    std::fs::remove_file(shared.join(format!("backups/{own}.snapshot")))?;

    until("the server has written a new backup", async || {
        Ok(list()?.iter().any(|backup| backup["name"].as_str() > Some(&own)))
    })
    .await?;

    server.with_data("backup verify shared/backups")?;
    Ok(())
}
