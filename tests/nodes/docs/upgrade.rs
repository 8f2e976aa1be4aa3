//! `kontiki upgrade apply` and `rollback` on installed hosts, through a real SSH server on each. `KONTIKI_DOCS_FULL` selects
//! the long story with three servers, which starts with the previous release if `OLD` names its program, and one with a witness.

use anyhow::{Context as _, Result};
use tests::cluster::cache;
use tests::hosts::Hosts;
use tests::local::LocalCluster;

use super::machine::Machine;
use super::page::CommandBlock;

const HOSTS: [&str; 4] = ["first", "worker", "second", "third"];

#[test]
fn one_command_upgrades_all_hosts_and_another_goes_back() -> Result<()> {
    if std::env::var_os("KONTIKI_DOCS_FULL").is_none() {
        let story = ["start_pod", "start_clients", "short", "back", "count_failures"];
        return play(&HOSTS[..2], &old(), &story);
    }

    let story = [
        "start_pod",
        "refusals",
        "package_failure",
        "failure",
        "resumption",
        "back",
    ];

    play(&HOSTS, &old(), &story)?;

    play(
        &["first", "worker", "second", "witness"],
        "",
        &["start_pod", "with_witness"],
    )
}

#[test]
fn clients_do_not_notice_the_upgrade_of_three_servers_or_of_one() -> Result<()> {
    if std::env::var_os("KONTIKI_DOCS_FULL").is_none() {
        skipped::report!("KONTIKI_DOCS_FULL is not set");
        return Ok(());
    }

    let story = |upgrade| ["start_clients", upgrade, "count_failures"];
    play(&["first", "second", "third"], &old(), &story("three_servers"))?;
    play(&["alone"], &old(), &story("alone"))
}

#[test]
fn an_older_cluster_keeps_its_containers_writes_history_and_backups() -> Result<()> {
    if old().is_empty() {
        skipped::report!("OLD is not set");
        return Ok(());
    }

    play_with_volumes("third")
}

#[test]
fn two_older_servers_and_a_witness_keep_the_same() -> Result<()> {
    if old().is_empty() {
        skipped::report!("OLD is not set");
        return Ok(());
    }

    play_with_volumes("witness")
}

/// Upgrade from 0.5.0: some defaults change.
#[test]
fn an_older_cluster_keeps_its_tokens_and_its_shared_hosts() -> Result<()> {
    if old().is_empty() {
        skipped::report!("OLD is not set");
        return Ok(());
    }

    let story = [
        "share_host",
        "plan_names_changes",
        "keep_sharing",
        "share_after_rollback",
        "keep_sharing",
        "commit_waits_for_nodes",
    ];

    play(&HOSTS[..2], &old(), &story)
}

/// system-upgrade-controller from the folder `PROJECTS` upgrades three servers and a worker node with the image of a release.
#[test]
fn a_plan_upgrades_servers_first_and_stops_at_a_failure() -> Result<()> {
    if std::env::var_os("PROJECTS").is_none() {
        skipped::report!("PROJECTS is not set");
        return Ok(());
    }

    let story = [
        "start_pod",
        "publish_image",
        "install_controller",
        "stop_at_failure",
        // The planted fault stops the service of a host, and its ingress with it.
        "start_clients",
        "continue_plan",
        "count_failures",
        "repeat_plan",
        "undo_plan",
    ];

    play(&["alone", "worker", "second", "third"], "", &story)
}

/// The story with pushed images, and with moves and backups of volumes.
fn play_with_volumes(third_voter: &'static str) -> Result<()> {
    let story = "start_bucket fill install_databases install_writer back_up start_load \
        begin_move forward_servers end_move begin_move forward repeat_move intact \
        back_up_again begin_move backward repeat_move uses_new_backup intact \
        forward_without_spare move_between_versions forward intact \
        commit switch_on_preview restore_volume recall restore_on_fresh_host";

    let hosts = ["first", "worker", "second", third_voter, "spare", "fresh"];
    play(&hosts, &old(), &story.split(' ').collect::<Vec<_>>())
}

fn old() -> String {
    std::env::var("OLD").unwrap_or_default()
}

/// Installs the hosts, and plays parts of upgrade.sh on the first. Without `old`, they begin with a copy of the present program.
fn play(names: &[&'static str], old: &str, story: &[&'static str]) -> Result<()> {
    let has_ssh = cache()?.join("hosts/ssh").exists();
    let lacks_ssh = || (!has_ssh).then(|| ".ci/deps hosts unpacks an SSH server".into());

    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit).or_else(lacks_ssh) {
        skipped::report!("the upgrade of all hosts ({reason})");
        return Ok(());
    }

    let folder = tempfile::tempdir()?;
    let hosts = Hosts::make(names.len())?;

    let step = |part: &str| {
        CommandBlock::new(
            0,
            format!(
                "bash tests/nodes/docs/upgrade.sh {part} '{}' '{old}'",
                folder.path().display()
            ),
            "",
        )
    };

    let mut machines = Vec::new();

    for (host, name) in names.iter().enumerate() {
        machines.push(Machine::start(&hosts, host, name, &folder.path().join(name))?);
        machines[host].play(&step("prepare")?).context(*name)?;
    }

    for part in story {
        machines[0].play(&step(part)?).context(*part)?;
    }

    if let Ok(figures) = std::fs::read_to_string(folder.path().join("clients")) {
        eprintln!("the clients on {}:\n{figures}", names.join(", "));
    }

    Ok(())
}
