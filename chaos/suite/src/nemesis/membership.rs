//! A further server joins and is removed again, while one of the others is cut off.

use std::path::Path;

use anyhow::{Context as _, Result};
use tests::process::Process;

use super::injection::{FaultInjection, sent_by};
use crate::history::InjectionOutcome;
use crate::testbed::shell::wait;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let bed = injection.bed;
    let servers = injection.shuffled();
    let alone = injection.note(servers[0]);
    let others = &servers[1..];

    let asked = *others
        .iter()
        .find(|host| bed.servers.contains(host))
        .context("two servers")?;

    let spare = &bed.spare;
    let data = kontiki.file(spare, "data");
    std::fs::create_dir_all(&data)?;
    let address = spare.address.to_string();
    let mut command = spare.command(tests::cluster::kontiki()?);

    command.args([
        "server",
        "--no-agent",
        "--advertise-address",
        &address,
        "--join",
        &asked.url(),
    ]);

    command
        .arg("--token-file")
        .arg(kontiki.token_file())
        .arg("--data-dir")
        .arg(&data);

    command.arg("--kubeconfig").arg(data.join("kubeconfig"));
    let remove = || kontiki.member(asked, &["remove", &address]).is_ok();

    let rules = [(alone, sent_by(others.iter().copied().chain([spare])))];

    let effect = injection.dropping(&rules, |_| {
        let log = kontiki.file(spare, "kontiki.log");
        let mut start = || Process::spawn(&mut command, &log);
        let mut server = start()?;

        let votes = || {
            kontiki
                .role(asked, spare)
                .is_ok_and(|role| role.is_some_and(|role| role != "learner"))
        };

        wait("the new server votes", || {
            // It exits while the clock of the other server is wrong.
            if !server.is_running()
                && let Ok(again) = start()
            {
                server = again;
            }

            votes()
        })
        .with_context(|| format!("the new server's last error is {:?}", last_error(&log)))?;

        Ok(if remove() {
            InjectionOutcome::Installed
        } else {
            InjectionOutcome::Indeterminate
        })
    })?;

    wait("the new server is removed", || {
        matches!(kontiki.role(asked, spare), Ok(None)) || remove()
    })?;

    std::fs::remove_dir_all(data)?;
    Ok(effect)
}

fn last_error(log: &Path) -> Option<String> {
    std::fs::read_to_string(log)
        .ok()?
        .lines()
        .rfind(|line| line.starts_with("error:"))
        .map(str::to_owned)
}
