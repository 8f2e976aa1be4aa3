//! `kontiki upgrade apply` and `rollback` on installed hosts, through a real SSH server on each. `KONTIKI_DOCS_FULL` selects
//! the long story with three servers, which starts with the program in `OLD` if that is set, and one with a witness.

use anyhow::{Context as _, Result};
use tests::cluster::cache;
use tests::hosts::Hosts;
use tests::local::Local;

use super::machine::Machine;
use super::page::Step;

const HOSTS: [&str; 5] = ["first", "worker", "second", "third", "spare"];

#[test]
fn one_command_upgrades_all_hosts_and_another_goes_back() -> Result<()> {
    if std::env::var_os("KONTIKI_DOCS_FULL").is_none() {
        return play(&HOSTS[..2], &old(), &["start_pod", "short", "back"]);
    }
    let story = ["start_pod", "refusals", "package_failure", "failure", "resumption", "back"];
    play(&HOSTS[..4], &old(), &story)?;
    play(&["first", "worker", "second", "witness"], "", &["start_pod", "with_witness"])
}

#[test]
fn an_older_cluster_keeps_its_containers_writes_history_and_backups() -> Result<()> {
    if old().is_empty() {
        skipped::report!("OLD is not set");
        return Ok(());
    }
    let story = ["fill", "start_load", "forward", "backward", "forward", "commit", "switch_on", "recall"];
    play(&HOSTS, &old(), &story)
}

fn old() -> String {
    std::env::var("OLD").unwrap_or_default()
}

/// Installs the hosts, and plays parts of upgrade.sh on the first. Without `old`, they begin with a copy of the present program.
fn play(names: &[&'static str], old: &str, story: &[&'static str]) -> Result<()> {
    let has_ssh = cache()?.join("hosts/ssh").exists();
    let lacks_ssh = || (!has_ssh).then(|| ".ci/deps hosts unpacks an SSH server".into());
    if let Some(reason) = Local::unfit().or_else(Hosts::unfit).or_else(lacks_ssh) {
        skipped::report!("the upgrade of all hosts ({reason})");
        return Ok(());
    }
    let (folder, hosts) = (tempfile::tempdir()?, Hosts::make(names.len())?);
    let step = |part: &str| {
        Step::new(
            0,
            format!("bash tests/nodes/docs/upgrade.sh {part} '{}' '{old}'", folder.path().display()),
            "",
        )
    };
    let mut machines = Vec::new();
    for (host, name) in names.iter().enumerate() {
        machines.push(Machine::start(&hosts, host, name, &folder.path().join(name))?);
        machines[host].play(&step("prepare")?).context(*name)?;
    }
    story.iter().try_for_each(|part| machines[0].play(&step(part)?).context(*part))
}
