//! Servers lose power: their file systems drop everything that was not synced.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;
use crate::testbed::shell::wait;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let victims = injection.stopped();

    victims
        .iter()
        .try_for_each(|host| kontiki.script(host, "xfs_io -x -c shutdown $data"))?;

    victims.iter().try_for_each(|host| injection.bed.kill(host))?;
    let effect = injection.hold();

    for host in &victims {
        // The last threads of the process may still have files open.
        wait("the disk is unmounted", || {
            kontiki.script(host, "umount $data").is_ok()
        })?;

        wait("the disk is released", || {
            kontiki.script(host, "[ -z \"$(losetup -j disk)\" ]").is_ok()
        })?;

        kontiki.script(host, "mount -o loop disk $data")?;
    }

    injection.bed.start(&victims).map(|()| effect)
}
