//! The envtest suites of kubebuilder projects pass with the programs of `kontiki dev assets`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use tests::cluster::kontiki;

/// The name of a compiled suite. It is in the folder of its package, because suites read files of their project.
const SUITE: &str = "suite.test";

/// Runs all suites below a folder.
pub(crate) fn pass(folder: &Path) -> Result<()> {
    let assets = assets(&[])?;
    let suites = find(folder)?;
    ensure!(!suites.is_empty(), "{} contains no {SUITE}", folder.display());

    for suite in suites {
        let package = suite.parent().context("a folder")?;

        let ended = Command::new(&suite)
            .args(["-test.v", "-test.timeout=300s", "-ginkgo.no-color"])
            .current_dir(package)
            .env("KUBEBUILDER_ASSETS", &assets)
            .output()?;

        let output = String::from_utf8_lossy(&ended.stdout);
        let errors = String::from_utf8_lossy(&ended.stderr);
        ensure!(ended.status.success(), "{}:\n{output}{errors}", package.display());

        // Ginkgo reports how many specs have run.
        let ran = output
            .lines()
            .find(|line| line.starts_with("Ran "))
            .unwrap_or_default();

        ensure!(
            !ran.is_empty() && !ran.starts_with("Ran 0"),
            "{} has checked nothing: {output}",
            package.display()
        );

        eprintln!("{}: {ran}", package.display());
    }

    Ok(())
}

/// The folder that `kontiki dev assets` prints.
pub(crate) fn assets(flags: &[&str]) -> Result<PathBuf> {
    let ended = Command::new(kontiki()?)
        .args(["dev", "assets"])
        .args(flags)
        .output()
        .context("kontiki dev assets")?;

    ensure!(
        ended.status.success(),
        "{}",
        String::from_utf8_lossy(&ended.stderr)
    );

    Ok(String::from_utf8(ended.stdout)?.trim_end().into())
}

/// The compiled suites below a folder.
pub(crate) fn find(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let read = std::fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))?;

    for entry in read {
        let entry = entry?;

        if entry.file_type()?.is_dir() {
            found.extend(find(&entry.path())?);
        } else if entry.file_name() == SUITE {
            found.push(entry.path());
        }
    }

    found.sort();
    Ok(found)
}
