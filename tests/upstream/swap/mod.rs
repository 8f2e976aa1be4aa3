//! The swap matrix: each component of upstream in the place of Kontiki's, and each of Kontiki's in an upstream cluster. Each cell
//! is a cluster of one node on a machine of its own. `parts.sh` starts the components, and `cell.sh` uses them.
//! `moving.sh` and `stores.sh` move a cluster of upstream into Kontiki and out again; `kubeadm.sh` and the
//! scripts for k3s follow the report of an import.
//!
//! Upstream's programs come from the folder in the variable `UPSTREAM`.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use tests::cluster::{cache, kontiki, kubectl};
use tests::hosts::Hosts;
use tests::local::LocalCluster;

/// Where a component comes from.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// Part of `kontiki server`.
    BuiltIn,
    /// Kontiki's, in a process of its own.
    Separate,
    Upstream,
}

use Source::{BuiltIn, Separate, Upstream};

/// The variables that tell the scripts the source of each component.
const PARTS: [&str; 5] = ["API", "CONTROLLERS", "SCHEDULER", "AGENT", "PROXY"];

/// The host name and the address of each machine.
const MACHINES: [(&str, &str); 2] = [("node", "10.0.0.11"), ("worker", "10.0.0.13")];
/// Ends a script that hangs. The move takes about ten minutes.
const SCRIPT_SECONDS_MAX: u32 = 1800;

fn play(sources: [Source; 5]) -> Result<()> {
    play_scripts(&["cell.sh"], sources)
}

/// Runs each script on a machine of its own. They share the folder `SHARED`, which has two pipes.
fn play_scripts(scripts: &[&str], sources: [Source; 5]) -> Result<()> {
    // A cluster of upstream needs the CPUs of the machine.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock();
    let upstream = tests::upstream::folder();

    let missing =
        (upstream.is_none() && sources.contains(&Upstream)).then(|| "UPSTREAM is not set".to_owned());

    if let Some(reason) = missing.or_else(LocalCluster::unfit) {
        skipped::report!("{reason}");
        return Ok(());
    }

    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let work = tempfile::tempdir()?;
    let hosts = Hosts::make(scripts.len())?;

    let names = sources.map(|source| match source {
        BuiltIn => "built-in",
        Separate => "separate",
        Upstream => "upstream",
    });

    let pipes = Command::new("mkfifo")
        .args(["commands", "answers"])
        .current_dir(&work)
        .status()?;

    ensure!(pipes.success(), "cannot create the pipes");

    let path = format!(
        "{}:{}",
        kubectl("1.36", work.path())?.display(),
        std::env::var("PATH")?
    );

    let mut machines = Vec::new();

    for (host, (script, (name, address))) in scripts.iter().zip(MACHINES).enumerate() {
        let folder = work.path().join(name);
        let mut command = hosts.command(host, Path::new("sh"));

        command
            .arg(tests.join("scripts/machine.sh"))
            .arg(&folder)
            .arg(format!("{}-{name}", hosts.id()))
            .envs(PARTS.into_iter().zip(names))
            .envs([("PATH", path.as_str()), ("ADDRESS", address)])
            .envs([
                ("HOME", folder.join("home")),
                ("SHARED", work.path().to_owned()),
                ("HELM", cache()?.join("clients/helm-4")),
                ("REPOSITORY", tests.join("..")),
                ("KONTIKI", std::path::absolute(kontiki()?)?),
                (
                    "UPSTREAM",
                    std::path::absolute(upstream.clone().unwrap_or(".".into()))?,
                ),
            ]);

        machines.push((start(command, &folder, script)?, folder));
    }

    let codes: Vec<String> = machines
        .into_iter()
        .map(|(machine, folder)| finish(machine, &folder))
        .collect::<Result<_>>()?;

    ensure!(
        codes.iter().all(|code| code == "0\n"),
        "{scripts:?} ended with {codes:?}"
    );

    Ok(())
}

/// The script runs in the background, because a machine ends its commands after five minutes.
fn start(mut machine: Command, folder: &Path, script: &str) -> Result<Child> {
    let text = format!(
        "(timeout {SCRIPT_SECONDS_MAX} bash tests/upstream/swap/{script}; echo $? >\"$HOME/code\") >&2 &\n"
    );

    std::fs::create_dir(folder)?;
    std::fs::write(folder.join("start"), text)?;
    let mut machine = machine.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;

    writeln!(
        machine.stdin.as_mut().context("a piped stdin")?,
        "{}",
        folder.join("start").display()
    )?;

    Ok(machine)
}

/// Waits for the exit code of the script, and ends the machine.
fn finish(mut machine: Child, folder: &Path) -> Result<String> {
    let code = || std::fs::read_to_string(folder.join("home/code")).unwrap_or_default();

    while code().is_empty() && machine.try_wait()?.is_none() {
        std::thread::sleep(Duration::from_millis(200));
    }

    machine.wait()?;
    Ok(code())
}

/// Needs no programs of upstream.
#[test]
fn all_components_run_in_processes_of_their_own() -> Result<()> {
    play([BuiltIn, Separate, Separate, Separate, Separate])
}

/// Shows that the machine and the scripts allow every other cell.
#[test]
fn upstream_alone() -> Result<()> {
    play([Upstream; 5])
}

#[test]
fn a_running_cluster_moves_in_and_out() -> Result<()> {
    play_scripts(&["moving.sh", "worker.sh"], [Upstream; 5])
}

#[test]
fn every_kind_moves_in_and_then_into_a_running_etcd() -> Result<()> {
    play_scripts(&["stores.sh"], [Upstream; 5])
}

/// The promises and the advice in the report of an import that need a node; see tests/server/imports.
mod imported {
    use super::*;

    #[test]
    fn a_cluster_that_kubeadm_has_founded() -> Result<()> {
        play_scripts(&["kubeadm.sh"], [Upstream; 5])
    }

    #[test]
    fn k3s_with_its_add_ons() -> Result<()> {
        play_scripts(&["k3s.sh"], [BuiltIn; 5])
    }

    #[test]
    fn k3s_with_other_add_ons() -> Result<()> {
        play_scripts(&["k3s-replaced.sh"], [BuiltIn; 5])
    }
}

mod upstream_in_kontiki {
    use super::*;

    #[test]
    fn kube_apiserver_with_etcd() -> Result<()> {
        play([Upstream, Separate, Separate, Separate, Separate])
    }

    #[test]
    fn kube_controller_manager() -> Result<()> {
        play([BuiltIn, Upstream, BuiltIn, BuiltIn, BuiltIn])
    }

    #[test]
    fn kube_scheduler() -> Result<()> {
        play([BuiltIn, BuiltIn, Upstream, BuiltIn, BuiltIn])
    }

    #[test]
    fn kubelet() -> Result<()> {
        play([BuiltIn, BuiltIn, BuiltIn, Upstream, Separate])
    }

    #[test]
    fn kube_proxy() -> Result<()> {
        play([BuiltIn, BuiltIn, BuiltIn, BuiltIn, Upstream])
    }
}

mod kontiki_in_upstream {
    use super::*;

    #[test]
    fn api_server() -> Result<()> {
        play([BuiltIn, Upstream, Upstream, Upstream, Upstream])
    }

    #[test]
    fn controllers() -> Result<()> {
        play([Upstream, Separate, Upstream, Upstream, Upstream])
    }

    #[test]
    fn scheduler() -> Result<()> {
        play([Upstream, Upstream, Separate, Upstream, Upstream])
    }

    #[test]
    fn agent() -> Result<()> {
        play([Upstream, Upstream, Upstream, Separate, Upstream])
    }

    #[test]
    fn proxy() -> Result<()> {
        play([Upstream, Upstream, Upstream, Upstream, Separate])
    }
}
