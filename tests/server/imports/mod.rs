//! The report of `kontiki import`: each promise is checked, and each piece of advice is followed. `prelude.sh` describes the
//! scripts. What needs a node or upstream's programs is in tests/upstream/swap.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::cluster::{kontiki, kubectl};

fn play(program: &str, script: &str) -> Result<()> {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let work = tempfile::tempdir()?;

    let path = format!(
        "{}:{}",
        kubectl("1.36", work.path())?.display(),
        std::env::var("PATH")?
    );

    let status = Command::new(program)
        .arg(tests.join("server/imports").join(script))
        .env("PATH", path)
        .envs([
            ("HOME", work.path().to_owned()),
            ("KONTIKI", std::path::absolute(kontiki()?)?),
            ("REPOSITORY", tests.join("..")),
        ])
        .current_dir(work.path())
        .status()?;

    ensure!(
        status.success(),
        "tests/server/imports/{script} has ended with {status}"
    );

    Ok(())
}

#[test]
fn each_sentence_of_the_report_has_a_test() -> Result<()> {
    play("python3", "covered.py")
}

#[test]
fn flags_are_read_in_every_form_and_none_is_dropped_silently() -> Result<()> {
    play("bash", "flags.sh")
}

#[test]
fn what_the_source_loses_is_reported() -> Result<()> {
    play("bash", "losses.sh")
}

#[test]
fn the_imported_server_keeps_its_protections_and_can_delete_its_objects() -> Result<()> {
    play("bash", "served.sh")
}
