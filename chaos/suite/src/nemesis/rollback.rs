//! A server or the witness returns with an earlier copy of its data, as after the restore of a virtual machine.

use anyhow::Result;

use super::injection::FaultInjection;
use crate::history::InjectionOutcome;

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(kontiki) = injection.bed.kontiki() else {
        return Ok(InjectionOutcome::Skipped);
    };

    let bed = injection.bed;
    let victim = injection.server();

    bed.kill(victim)?;
    kontiki.script(victim, "cp -a $data earlier")?;
    bed.start(&[victim])?;
    let effect = injection.hold();

    // The directory is a mount point. The copy is synced like a restored disk, or a later power cut would empty its files.
    bed.kill(victim)?;
    kontiki.script(
        victim,
        "find $data -mindepth 1 -delete && cp -a earlier/. $data && sync -f $data && rm -r earlier",
    )?;

    // It is ready only when it has caught up.
    bed.start(&[victim]).map(|()| effect)
}
