//! Unmodified clients of users against a cluster that the test starts: client-go, controller-runtime, helm 3 and 4, the
//! official Python and JavaScript clients, fabric8's for Java, and kube-rs.
//!
//! Each program has a separate folder and prints `ok NAME` after each successful check. A test fails with the first
//! difference that its program reports. With `KONTIKI_CLIENTS_ON=upstream`, the same checks run on upstream's control
//! plane (see `tests::upstream`): a check that fails there is wrong. `.ci/deps clients` installs what the programs
//! need; a missing client is skipped with a message. `CHECK=pager` runs one check of client-go.

mod helm;
mod https;
mod kube_rs;
mod kubelet;
mod program;
mod target;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use tests::cluster::{cache, kontiki};

use self::helm::Helm;
use self::target::Target;

#[test]
fn client_go() -> Result<()> {
    let Some(binary) = go_program("client-go")? else {
        return Ok(());
    };

    let mut target = Target::start()?;
    let mut command = Command::new(binary);

    if !target.restarts() {
        // After a restart, upstream does not resume watches, and it compacts its history only by time.
        command.arg("-ours=false");
    }

    program::run("client-go", &mut command, &mut target)
}

#[test]
fn controller_runtime() -> Result<()> {
    let Some(binary) = go_program("controller-runtime")? else {
        return Ok(());
    };

    program::run(
        "controller-runtime",
        &mut Command::new(binary),
        &mut Target::start()?,
    )
}

#[test]
fn next_client_go_writes_and_reads_the_kinds_of_the_preview() -> Result<()> {
    let Some(binary) = go_program("preview")? else {
        return Ok(());
    };

    let dev = tests::cluster::DevServer::start(&[])?;
    let objects = Path::new(env!("CARGO_MANIFEST_DIR")).join("upstream/recorded/gated.jsonl");
    let ended = Command::new(binary).arg(&dev.kubeconfig).arg(objects).output()?;

    anyhow::ensure!(
        ended.status.success(),
        "{}",
        String::from_utf8_lossy(&ended.stderr)
    );

    assert_eq!(String::from_utf8(ended.stdout)?.lines().count(), 8);
    Ok(())
}

/// The test suite of an operator with the programs of `kontiki dev assets`.
#[test]
fn envtest() -> Result<()> {
    let Some(binary) = go_program("envtest")? else {
        return Ok(());
    };

    let assets = Command::new(kontiki()?)
        .args(["dev", "assets"])
        .output()
        .context("kontiki dev assets")?;

    anyhow::ensure!(
        assets.status.success(),
        "{}",
        String::from_utf8_lossy(&assets.stderr)
    );

    let folder = String::from_utf8(assets.stdout)?;

    let ended = Command::new(binary)
        .env("KUBEBUILDER_ASSETS", folder.trim_end())
        .output()?;

    let output = String::from_utf8_lossy(&ended.stdout);
    eprint!("{output}");

    anyhow::ensure!(
        ended.status.success(),
        "{output}{}",
        String::from_utf8_lossy(&ended.stderr)
    );

    anyhow::ensure!(output.contains("ok stop"), "the suite did not end: {output}");
    Ok(())
}

#[test]
fn helm_3() -> Result<()> {
    helm("helm-3", Helm::Three)
}

#[test]
fn helm_4() -> Result<()> {
    helm("helm-4", Helm::Four)
}

#[test]
fn kube_rs() -> Result<()> {
    let mut target = Target::start()?;
    runtime()?.block_on(kube_rs::play(&mut target))
}

#[test]
fn python() -> Result<()> {
    let Some(packages) = fetched("python")? else {
        return Ok(());
    };

    let mut command = Command::new("python3");
    let modules = std::env::join_paths([packages, Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts")])?;

    command
        .arg("-B")
        .arg(folder("python").join("check.py"))
        .env("PYTHONPATH", modules);

    program::run("python", &mut command, &mut Target::start()?)
}

#[test]
fn javascript() -> Result<()> {
    let Some(packages) = fetched("javascript")? else {
        return Ok(());
    };

    // node only finds modules in the folder of the program.
    let beside = tempfile::tempdir()?;

    std::fs::copy(
        folder("javascript").join("check.mjs"),
        beside.path().join("check.mjs"),
    )?;

    std::os::unix::fs::symlink(packages.join("node_modules"), beside.path().join("node_modules"))?;
    let mut command = Command::new("node");
    command.arg(beside.path().join("check.mjs"));
    program::run("javascript", &mut command, &mut Target::start()?)
}

/// Only `./x test full` runs it, after `.ci/deps java`.
#[test]
fn fabric8() -> Result<()> {
    let Some(jars) = fetched("java")? else {
        return Ok(());
    };

    let mut command = Command::new("java");

    command
        .args(["-XX:TieredStopAtLevel=1", "-cp"])
        .arg(jars.join("*"))
        .arg(folder("java").join("Check.java"));

    program::run("fabric8", &mut command, &mut Target::start()?)
}

fn helm(name: &str, helm: Helm) -> Result<()> {
    let Some(binary) = fetched(name)? else {
        return Ok(());
    };

    runtime()?.block_on(helm::play(&binary, helm, &Target::start()?))
}

fn folder(client: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("server/clients")
        .join(client)
}

/// The path of a client that `.ci/deps clients` has installed.
fn fetched(name: &str) -> Result<Option<PathBuf>> {
    let path = cache()?.join("clients").join(name);

    if !path.exists() {
        skipped::report!(
            "{name} was not tested: {} does not exist (.ci/deps installs it)",
            path.display()
        );

        return Ok(None);
    }

    Ok(Some(path))
}

/// Builds a program of this folder. The build cache is kept between runs.
fn go_program(name: &str) -> Result<Option<PathBuf>> {
    let Some(go) = fetched("go")? else { return Ok(None) };
    let cache = cache()?;

    // The programs use the same modules, so each build waits for the results of the others.
    let lock = std::fs::File::open(cache.join("clients"))?;
    lock.lock().context("cannot lock the folder of the clients")?;
    let binary = cache.join("clients").join(format!("program-{name}"));

    let built = Command::new(go)
        .args(["build", "-mod=readonly", "-o"])
        .arg(&binary)
        .arg(".")
        .current_dir(folder(name))
        .env("GOMODCACHE", cache.join("go/mod"))
        .env("GOCACHE", cache.join("go/build"))
        .env("GOTOOLCHAIN", "local")
        .status()
        .context("go build")?;

    if !built.success() {
        bail!("tests/server/clients/{name} does not build");
    }

    Ok(Some(binary))
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?)
}
