//! Installs a cluster of two hosts on each kind of host that people have. `profiles.sh` describes the hosts and the steps.
//! `KONTIKI_PROFILES` selects `all` or one of them.

use anyhow::{Context, Result};
use tests::cluster::cache;
use tests::hosts::Hosts;
use tests::local::LocalCluster;

use super::machine::Machine;
use super::page::CommandBlock;

/// Each profile, the packages that `.ci/deps hosts` unpacks for it, and whether it runs by default.
const PROFILES: [(&str, &str, bool); 7] = [
    ("debian", "", true),
    ("ubuntu", "ufw", true),
    ("docker", "", true),
    ("rhel", "firewalld", true),
    ("debian_nftables", "", false),
    ("docker_legacy", "", false),
    ("rhel_iptables", "firewalld", false),
];

/// The step of the server and that of the agent, which run side by side.
const STEPS: [[&str; 2]; 6] = [
    ["setup_server", "setup_agent"],
    ["deploy", "join"],
    ["works", "true"],
    ["reload", "reload"],
    ["works", "stays_closed"],
    ["leave", "leave"],
];

#[test]
fn clusters_work_on_each_kind_of_host() -> Result<()> {
    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("the profiles of hosts ({reason})");
        return Ok(());
    }

    let selected = std::env::var("KONTIKI_PROFILES").ok();
    let mut names = Vec::new();

    for (name, packages, is_usual) in PROFILES {
        if !selected
            .as_deref()
            .map_or(is_usual, |selected| ["all", name].contains(&selected))
        {
            continue;
        }

        if packages.is_empty() || cache()?.join("hosts").join(packages).exists() {
            names.push(name);
        } else {
            skipped::report!("the profile {name} (as root, .ci/deps hosts unpacks {packages})");
        }
    }

    if !std::path::Path::new("/lib/systemd/systemd-networkd").exists() {
        skipped::report!("the part of the profiles that needs systemd-networkd");
    }

    // More clusters at a time would wait for the CPUs.
    for names in names.chunks(4) {
        let hosts = Hosts::make(2 * names.len())?;
        let hosts = &hosts;

        let failed: Vec<String> = std::thread::scope(|scope| {
            let start = |(place, name)| scope.spawn(move || play(hosts, 2 * place, name).context(name));
            let threads: Vec<_> = names.iter().copied().enumerate().map(start).collect();

            let errors = threads
                .into_iter()
                .filter_map(|thread| thread.join().expect("no panic").err());

            errors.map(|error| format!("{error:#}")).collect()
        });

        assert!(failed.is_empty(), "{}", failed.join("\n\n"));
    }

    Ok(())
}

/// Plays a profile on the host `first` and the next one.
fn play(hosts: &Hosts, first: usize, profile: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;

    let start = |host, role: &str| {
        Machine::start(
            hosts,
            host,
            &format!("{profile}-{role}"),
            &folder.path().join(role),
        )
    };

    let mut server = start(first, "server")?;
    let mut agent = start(first + 1, "agent")?;

    let step = |name: &str| {
        CommandBlock::new(
            0,
            format!(
                "bash tests/nodes/docs/profiles.sh {profile} {name} {}",
                folder.path().display()
            ),
            "",
        )
    };

    for [of_server, of_agent] in STEPS {
        let one = step(of_server)?;
        let other = step(of_agent)?;

        let results = std::thread::scope(|scope| {
            let thread = scope.spawn(|| agent.play(&other));

            [
                server.play(&one).context(of_server),
                thread.join().expect("no panic").context(of_agent),
            ]
        });

        results.into_iter().collect::<Result<()>>()?;
    }

    Ok(())
}
