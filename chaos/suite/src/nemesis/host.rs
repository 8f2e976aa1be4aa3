//! Faults of a whole host that holds the volumes of the workload `records` or `status`, or may get them.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::injection::{DropRule, FaultInjection, sent_by};
use crate::cluster::AdminCommands as _;
use crate::history::{EntryOutcome, HistoryFact, InjectionOutcome, VolumeSubcommand};
use crate::testbed::host::TestbedHost;

/// A recovery is refused until the node is NotReady, which takes up to a minute.
const RECOVERY_MAX: Duration = Duration::from_secs(100);
const RETRY: Duration = Duration::from_secs(3);
/// The exit code of a recovery that has skipped claims without a backup.
const INCOMPLETE: i32 = 3;

/// The host reaches no other host of the cluster. Its pods keep running.
pub fn cut_off(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(host) = injection.volume_host() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let others = || {
        injection
            .bed
            .nodes()
            .chain(&injection.bed.witness)
            .filter(|other| *other != host)
    };

    let mut rules: Vec<DropRule<'_>> = others().map(|other| (other, sent_by([host]))).collect();
    rules.push((host, sent_by(others())));
    injection.dropping(&rules, |injection| Ok(injection.hold()))
}

/// The host loses power: its containers end, and its disks drop everything that was not synced.
pub fn power_cut(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some((kontiki, host)) = injection.bed.kontiki().zip(injection.volume_host()) else {
        return Ok(InjectionOutcome::Skipped);
    };

    kontiki.cut_power(host)?;
    let effect = injection.hold();
    injection.bed.start(&[host]).map(|()| effect)
}

/// The host with the volumes loses power, and an administrator recovers them elsewhere. Then it returns with its old copies.
pub fn lost(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some((kontiki, host)) = injection.bed.kontiki().zip(injection.holder()) else {
        return Ok(InjectionOutcome::Skipped);
    };

    kontiki.cut_power(injection.note(host))?;

    // An administrator learns of the loss from the status.
    let is_judged = injection.judged.is_some();

    if is_judged {
        injection.hold();
    }

    // The kernel of the test still answers for the host, which one without power would not.
    let bed = injection.bed;
    let others = bed.servers.iter().filter(|server| *server != host);
    let rules: Vec<DropRule<'_>> = others.map(|server| (server, sent_by([host]))).collect();
    let outcome = injection.dropping(&rules, |injection| recover(injection, host))?;

    if !is_judged {
        injection.hold();
    } else if outcome == InjectionOutcome::Installed {
        // The status would report the old copy until an administrator removes it.
        kontiki.remove_volumes(host)?;
    }

    bed.start(&[host]).map(|()| outcome)
}

/// Repeats `kontiki volume recover` until it succeeds.
fn recover(injection: &FaultInjection<'_>, host: &TestbedHost) -> Result<InjectionOutcome> {
    let bed = injection.bed;
    let history = injection.history;

    let server = bed
        .servers
        .iter()
        .position(|server| server != host)
        .unwrap_or_default();

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let began = history.now();
    let deadline = Instant::now() + RECOVERY_MAX;
    let mut outcome = EntryOutcome::Unknown;

    while outcome != EntryOutcome::Ok && Instant::now() < deadline {
        std::thread::sleep(RETRY);

        let exit = runtime.block_on(
            bed.console()
                .run(server, &["volume", "recover", "--from-node", &host.name]),
        );

        outcome = if exit.code == Some(INCOMPLETE) {
            EntryOutcome::Ok
        } else {
            exit.outcome()
        };

        history.observe(HistoryFact::Request(exit.text));
    }

    history.since(began, outcome, HistoryFact::Operated(VolumeSubcommand::Recover));

    if outcome == EntryOutcome::Ok {
        Ok(InjectionOutcome::Installed)
    } else {
        Ok(InjectionOutcome::Indeterminate)
    }
}
