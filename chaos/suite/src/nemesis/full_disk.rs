//! Another program takes all free space on a disk.

use anyhow::Result;

use super::injection::Injection;
use crate::cluster::DESTINATION;
use crate::history::Effect;
use crate::testbed::host::Host;
use crate::testbed::local::VOLUMES;

/// The data directories of servers.
pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    let victims = injection.victims();
    fill(injection, &victims, "server")
}

/// The disk with the volumes of a host.
pub fn volumes(injection: &mut Injection<'_>) -> Result<Effect> {
    injection.volume_host().map_or(Ok(Effect::Skipped), |host| fill(injection, &[host], VOLUMES))
}

/// The disk to which all servers write the backups of volumes.
pub fn destination(injection: &mut Injection<'_>) -> Result<Effect> {
    // Only the workload `records` has this disk.
    if injection.holder().is_none() {
        return Ok(Effect::Skipped);
    }
    fill(injection, &[&injection.bed.servers[0]], &format!("../{DESTINATION}"))
}

fn fill(injection: &Injection<'_>, victims: &[&Host], directory: &str) -> Result<Effect> {
    let Some(kontiki) = injection.bed.kontiki() else { return Ok(Effect::Skipped) };
    // ext4 keeps what it has allocated when the space ends.
    let fill =
        format!("if fallocate -l 1T {directory}/filler; then false; else [ -s {directory}/filler ]; fi");
    victims.iter().try_for_each(|host| kontiki.script(host, &fill))?;
    let (effect, free) = (injection.hold(), format!("rm {directory}/filler"));
    victims.iter().try_for_each(|host| kontiki.script(host, &free)).map(|()| effect)
}
