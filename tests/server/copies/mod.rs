//! Copies of a cluster without nodes: `kontiki dev --from` and `restore --cluster --copy`, and the warnings of a restore without
//! that flag. `copies.sh` has the commands of a user, and `original.yaml` the objects that reach outside a cluster.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::cluster::{kontiki, kubectl};

/// A cluster that was restored for a trial used to write into the backups of its original, and the command did not say so.
#[test]
fn a_copy_has_its_own_credentials_and_touches_nothing_of_its_original() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let log = tempfile::NamedTempFile::new()?;

    let path = format!(
        "{}:{}",
        kubectl("1.36", folder.path())?.display(),
        std::env::var("PATH")?
    );

    let status = Command::new("bash")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("server/copies/copies.sh"))
        .env("PATH", path)
        .env("KONTIKI", kontiki()?)
        .current_dir(folder.path())
        .stdout(log.as_file().try_clone()?)
        .stderr(log.as_file().try_clone()?)
        .status()?;

    ensure!(
        status.success(),
        "copies.sh failed:\n{}",
        std::fs::read_to_string(log.path())?
    );

    Ok(())
}
