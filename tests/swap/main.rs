//! The swap matrix: each component of upstream in the place of Kontiki's, and each of Kontiki's in an upstream cluster. Each cell
//! is a cluster of one node on a machine of its own. `parts.sh` starts the components, and `cell.sh` uses them.
//!
//! Upstream's programs come from the folder in the variable `UPSTREAM`.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, Result, ensure};
use tests::cluster::{cache, kontiki, kubectl};
use tests::hosts::Hosts;
use tests::local::Local;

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

fn play(sources: [Source; 5]) -> Result<()> {
    play_script("cell.sh", sources)
}

fn play_script(name: &str, sources: [Source; 5]) -> Result<()> {
    // The hosts of a process have the same names.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let upstream = tests::upstream::folder();
    let missing =
        (upstream.is_none() && sources.contains(&Upstream)).then(|| "UPSTREAM is not set".to_owned());
    if let Some(reason) = missing.or_else(Local::unfit) {
        skipped::report!("{reason}");
        return Ok(());
    }
    let (tests, work, hosts) = (Path::new(env!("CARGO_MANIFEST_DIR")), tempfile::tempdir()?, Hosts::make(1)?);
    let names = sources.map(|source| match source {
        BuiltIn => "built-in",
        Separate => "separate",
        Upstream => "upstream",
    });
    let mut machine = hosts
        .command(0, Path::new("sh"))
        .arg(tests.join("docs/machine.sh"))
        .arg(work.path())
        .arg(format!("swap{}-node", std::process::id()))
        .envs(PARTS.into_iter().zip(names))
        .env("PATH", format!("{}:{}", kubectl("1.36", work.path())?.display(), std::env::var("PATH")?))
        .env("ADDRESS", "10.0.0.11")
        .envs([
            ("HOME", work.path().join("home")),
            ("HELM", cache()?.join("clients/helm-4")),
            ("REPOSITORY", tests.join("..")),
            ("KONTIKI", std::path::absolute(kontiki()?)?),
            ("UPSTREAM", std::path::absolute(upstream.unwrap_or(".".into()))?),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let script = work.path().join("start");
    std::fs::write(&script, format!("exec bash tests/swap/{name} >&2\n"))?;
    writeln!(machine.stdin.take().context("a piped stdin")?, "{}", script.display())?;
    let answer = machine.wait_with_output()?.stdout;
    ensure!(answer == b"ready\nexit 0\n", "the cell failed: {}", String::from_utf8_lossy(&answer));
    Ok(())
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
    play_script("moving.sh", [Upstream; 5])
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
