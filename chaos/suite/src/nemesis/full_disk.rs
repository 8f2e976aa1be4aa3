//! Another program takes all free space on a disk.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::cluster::DESTINATION;
use crate::history::InjectionOutcome;
use crate::testbed::host::TestbedHost;
use crate::testbed::local::VOLUMES;

/// The data directories of servers.
pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let victims = injection.victims();
    fill_on(injection, &victims, "$data")
}

/// The disk with the volumes of a host.
pub fn volumes(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    injection
        .volume_host()
        .map_or(Ok(InjectionOutcome::Skipped), |host| {
            fill_on(injection, &[host], VOLUMES)
        })
}

/// The disk to which all servers write their backups.
pub fn destination(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    // Only the workloads with volumes have this disk.
    let Some((kontiki, _)) = injection.bed.kontiki().zip(injection.holder()) else {
        return Ok(InjectionOutcome::Skipped);
    };

    fill(injection, DESTINATION, |script| kontiki.script_on_machine(script))
}

fn fill_on(
    injection: &FaultInjection<'_>,
    victims: &[&TestbedHost],
    directory: &str,
) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    fill(injection, directory, |script| {
        victims.iter().try_for_each(|host| kontiki.script(host, script))
    })
}

/// `run` runs a script wherever the directory has to be full.
fn fill(
    injection: &FaultInjection<'_>,
    directory: &str,
    run: impl Fn(&str) -> Result<()>,
) -> Result<InjectionOutcome> {
    // ext4 keeps what it has allocated when the space ends.
    run(&format!(
        "mountpoint -q {directory} && if fallocate -l 1T {directory}/filler; then false; else [ -s {directory}/filler ]; fi"
    ))?;

    let effect = injection.hold();

    // A power cut would bring the file back otherwise.
    run(&format!("rm {directory}/filler && sync -f {directory}")).map(|()| effect)
}
