//! Which containerd an installation uses, with the machine's programs or with those in the folder `CONTAINERD`; and an
//! installation on the CRI-O in the folder `PROJECTS`.

use anyhow::Result;
use tests::hosts::Hosts;
use tests::local::LocalCluster;

use super::machine::Machine;
use super::page::CommandBlock;

#[test]
fn installations_start_their_own_containerd_or_keep_the_runtime_they_have() {
    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("the containerd of an installation ({reason})");
        return;
    }

    play().unwrap_or_else(|error| panic!("{error:#}"));
}

#[test]
fn an_installation_runs_on_cri_o() -> Result<()> {
    let Ok(projects) = std::env::var("PROJECTS") else {
        skipped::report!("PROJECTS is not set");
        return Ok(());
    };

    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("an installation on CRI-O ({reason})");
        return Ok(());
    }

    tests::local::images()?;
    let folder = tempfile::tempdir()?;
    let hosts = Hosts::make(1)?;
    let mut machine = Machine::start(&hosts, 0, "crio", &folder.path().join("crio"))?;
    let script = format!("bash tests/nodes/docs/cri-o.sh '{projects}/cri-o'");
    machine.play(&CommandBlock::new(0, script, "")?)
}

/// Plays the parts of `runtime.sh` side by side, each on its own machine.
fn play() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let programs = std::env::var("CONTAINERD").unwrap_or_default();
    let mut names = vec!["own", "foreign"];

    if !programs.is_empty() {
        names.push("series");
    }

    let hosts = Hosts::make(names.len())?;
    let mut parts = Vec::new();

    for (host, name) in names.into_iter().enumerate() {
        let machine = Machine::start(&hosts, host, name, &folder.path().join(name))?;

        parts.push((
            machine,
            CommandBlock::new(
                0,
                format!("bash tests/nodes/docs/runtime.sh {name} '{programs}'"),
                "",
            )?,
        ));
    }

    std::thread::scope(|scope| {
        let threads: Vec<_> = parts
            .iter_mut()
            .map(|(machine, step)| scope.spawn(|| machine.play(step)))
            .collect();

        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
    })
}
